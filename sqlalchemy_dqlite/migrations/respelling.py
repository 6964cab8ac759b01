"""Makes the time columns of 0.8.0 uniform."""

from __future__ import annotations

from typing import Any

from sqlalchemy import DateTime, util
from sqlalchemy.exc import IntegrityError

from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.ddl import UTC_MARK, Column
from dqlite_dbapi.sql.identifiers import fold
from dqlite_dbapi.sql.stored_tables import StoredTable

from ..common.meaning import POSTGRESQL
from ..types.colspecs import REFLECTED_TYPES, stored_type
from ..types.times import has_iso_format
from .common.log import log
from .conversion.sql import let

_MARKED = "SELECT name, sql FROM sqlite_master WHERE type = 'table' AND instr(sql, ?) ORDER BY name"


def respell_times(op: Any) -> list[str]:
    """Make all time columns that hold UTC uniform, in an Alembic revision.

    Their times get six places and lose their offsets, and a default of `CURRENT_TIMESTAMP` gets
    milliseconds. Each table is rebuilt once, and no trigger runs. A table is left as it is, with a
    warning, if one of the values is no time, or if a unique index has one instant twice. A column
    whose model has a `storage_format` of its own stays too. With another database than
    `dqlite://`, this does nothing.

    Args:
        op: Alembic's `op`.

    Returns:
        The names of the tables that were left.

    Raises:
        CommandError: Alembic is writing a script, with `--sql`.
    """
    from alembic.util import CommandError  # only now: the package exports this without Alembic

    context = op.get_context()
    if getattr(context.dialect, "meaning", None) is not POSTGRESQL:
        return []
    if context.as_sql:
        raise CommandError("respell_times() has to read the tables: run it without --sql")

    dialect = context.dialect
    # Otherwise a column could become uniform, and keep values that are not.
    was_strict, dialect.strict_migrations = dialect.strict_migrations, True
    try:
        stored = op.get_bind().exec_driver_sql(_MARKED, (UTC_MARK.strip(),)).all()
        return [name for name, sql in stored if not _respell(op, name, sql)]
    finally:
        dialect.strict_migrations = was_strict


def _respell(op: Any, name: str, sql: str) -> bool:
    """Rebuild one table, if it needs that. Return False if it is left."""
    from alembic.util import CommandError

    from .common.strict_mode import OPT_OUT

    own = _with_own_format(op.get_context(), name)
    columns = [
        column
        for key, column in StoredTable(name, sql, is_view=False).columns.items()
        if column.is_utc and not column.is_uniform and key not in own
    ]
    if not columns:
        return True
    try:
        with op.get_bind().begin_nested(), op.batch_alter_table(name, recreate="always") as batch:
            for column in columns:
                type_ = REFLECTED_TYPES.get(column.type.upper(), DateTime)
                batch.alter_column(column.name, type_=type_, dqlite_using=_value_of(column))
    except (IntegrityError, CommandError) as error:
        reason = str(getattr(error, "orig", error)).replace(OPT_OUT, "").strip()
        log.warning("%s keeps its spellings, until you repeat this step: %s", name, reason)
        return False
    return True


def _with_own_format(context: Any, name: str) -> set[str]:
    """Return the columns of a table whose models write another text, as without microseconds."""
    return {
        fold(column.name)
        for metadata in util.to_list(context.opts.get("target_metadata") or [])
        for table in metadata.tables.values()
        if fold(table.name) == fold(name)
        for column in table.c
        if not has_iso_format(stored_type(column.type, context.dialect))
    }


def _value_of(column: Column) -> str | None:
    """Return SQL that writes an offset as `+02:00`. PostgreSQL exports it as `+02`."""
    if column.find("AS"):
        return None
    name = quoted(column.name)
    joined = (
        f"replace(replace(replace(replace({name}, 'UTC', 'Z'), ' Z', 'Z'), ' +', '+'), ' -', '-')"
    )
    return let(
        "CASE WHEN v GLOB '*:*[+-][0-9][0-9]' THEN v || ':' || '00'"
        " WHEN v GLOB '*:*[+-][0-9][0-9][0-9][0-9]'"
        " THEN substr(v, 1, length(v) - 2) || ':' || substr(v, -2) ELSE v END",
        v=f"iif(typeof({name}) = 'text', {joined}, {name})",
    )
