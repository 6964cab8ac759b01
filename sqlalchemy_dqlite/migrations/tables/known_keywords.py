"""Validates the operations and keywords of a batch, so that none is silently ignored."""

from __future__ import annotations

from collections.abc import Sequence

from alembic.util import CommandError
from sqlalchemy.engine import Dialect

from ..common.log import log
from ..common.strict_mode import follows_sqlite, refuse
from .column_resolution import Operation

_POSITION = ("insert_before", "insert_after")
#: SQLite stores no comments, so these operations have nothing to do.
COMMENTS = ("create_table_comment", "drop_table_comment", "create_column_comment")
_KEYWORDS: dict[str, tuple[str, ...]] = {
    "add_column": ("if_not_exists", "inline_references", "inline_primary_key", *_POSITION),
    "alter_column": (
        *("name", "type_", "nullable", "server_default", "autoincrement", "comment"),
        *("dqlite_using", "postgresql_using"),
    ),
    "drop_column": ("if_exists",),
    "add_constraint": (),
    "drop_constraint": ("if_exists",),
    "create_index": ("if_not_exists",),
    "drop_index": ("if_exists",),
    **dict.fromkeys(COMMENTS, ()),
}
#: Revisions pass these to `alter_column` and `drop_column`, where Alembic ignores them on every
#: database. Each has what to write instead.
_IGNORED = {
    **dict.fromkeys(
        ("default", "onupdate", "server_onupdate", "doc", "info"), "Set it in the model"
    ),
    **dict.fromkeys(_POSITION, 'Pass partial_reordering and recreate="always" to the batch'),
    **dict.fromkeys(("nullable", "server_default", "type_"), "Remove it"),
    "type": "Write type_",
    "unique": "Call create_unique_constraint() or drop_constraint()",
    "index": "Call create_index() or drop_index()",
    "primary_key": "Call create_primary_key() or drop_constraint()",
}
_OTHER_DIALECTS = ("postgresql_", "mysql_", "mariadb_", "mssql_", "oracle_")


def check(dialect: Dialect, table: str, operations: Sequence[Operation]) -> None:
    """Raise `CommandError` for an unknown operation or keyword; warn of one without effect."""
    for method, _, options in operations:
        if method not in _KEYWORDS:
            raise CommandError(
                f"cannot change {table}: a batch on dqlite does not support the operation"
                f" {method}. Call it outside the batch, or write its SQL with op.execute()"
            )

        for keyword, value in options.items():
            # `existing_*` only describes the column, and the stored definition does that better.
            is_known = keyword in ("schema", *_KEYWORDS[method]) or keyword.startswith("existing_")
            if value is None or is_known or keyword.startswith(_OTHER_DIALECTS):
                continue

            is_ignored = follows_sqlite(dialect) and not keyword.startswith("dqlite_")
            if not (is_ignored or keyword in _IGNORED or keyword.startswith("sqlite_")):
                refuse(
                    dialect,
                    f"cannot change {table}: {method}() on dqlite does not support the keyword"
                    f" {keyword}",
                    "Correct or remove it; if it is new in Alembic, upgrade dqlite-python",
                )
                continue

            hint = _IGNORED.get(keyword, "Remove it, or make that change with op.execute()")
            log.warning("%s has no effect in %s() of %s. %s", keyword, method, table, hint)
