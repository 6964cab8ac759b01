"""Reflects the keys that are declared within a column, where SQLAlchemy's patterns miss them.

`ALTER TABLE ADD COLUMN` can add a foreign key only in that form.
"""

from __future__ import annotations

from typing import Any

from sqlalchemy.dialects.sqlite.base import SQLiteDialect
from sqlalchemy.engine import Connection, reflection

from .schema_changes.definition import Clause, Definition
from .schema_changes.text import fold


class InlineKeys(SQLiteDialect):
    """Completes SQLAlchemy's reflection from the stored definition of a table."""

    @reflection.cache
    def get_foreign_keys(
        self, connection: Connection, table_name: str, schema: str | None = None, **kw: Any
    ) -> Any:
        """List foreign keys, with the name and the options of `column REFERENCES ...`."""
        found = super().get_foreign_keys(connection, table_name, schema, **kw)  # type: ignore[no-untyped-call]
        keys = [dict(key) for key in found]
        bare = [key for key in keys if key["name"] is None and not key["options"]]
        inline = self._inline("FOREIGN", connection, table_name, schema, kw) if bare else []
        for clause, column in inline:
            for key in bare:
                is_of_column = key["constrained_columns"] == [column]
                if is_of_column and fold(key["referred_table"]) == fold(clause.parent[0]):
                    key.update(name=clause.name, options=_options(clause))
                    bare.remove(key)
                    break
        return keys

    @reflection.cache
    def get_unique_constraints(
        self, connection: Connection, table_name: str, schema: str | None = None, **kw: Any
    ) -> Any:
        """List UNIQUE constraints, including those like `mail VARCHAR(80) UNIQUE`."""
        found = super().get_unique_constraints(connection, table_name, schema, **kw)  # type: ignore[no-untyped-call]
        keys = [dict(key) for key in found]
        for clause, column in self._inline("UNIQUE", connection, table_name, schema, kw):
            same = next((key for key in keys if key["column_names"] == [column]), None)
            if same is None:
                keys.append({"name": clause.name, "column_names": [column]})
            elif same["name"] is None:
                same["name"] = clause.name
        return keys

    def _inline(
        self, kind: str, connection: Connection, table: str, schema: str | None, kw: dict[str, Any]
    ) -> list[tuple[Clause, str]]:
        """The clauses of one kind that stand within a column, each with the column's name."""
        sql = self._get_table_sql(connection, table, schema=schema, **kw) or ""  # type: ignore[no-untyped-call]
        word = "REFERENCES" if kind == "FOREIGN" else kind
        if not sql.startswith("CREATE TABLE") or word not in sql.upper():
            return []
        found = Definition.parse(table, sql).clauses(kind)
        return [(clause, column.name) for clause, column in found if column is not None]


def _options(key: Clause) -> dict[str, Any]:
    """The actions and the time of the check of a foreign key, as SQLAlchemy lists them."""
    words = [*(token.upper for token in key.body), "", ""]
    options: dict[str, Any] = {}
    for number, word in enumerate(words):
        if word in ("DELETE", "UPDATE") and words[number + 1] != "NO":
            size = 2 if words[number + 1] == "SET" else 1
            options[f"on{word.lower()}"] = " ".join(words[number + 1 : number + 1 + size])
        elif word == "DEFERRABLE":
            options["deferrable"] = words[number - 1] != "NOT"
            if words[number + 1] == "INITIALLY":
                options["initially"] = words[number + 2]
    return options
