"""Adds to reflection what SQLAlchemy's regular expressions miss in a stored CREATE TABLE.

Those are the expressions of computed columns, and keys that are declared within a column: the only
form in which `ALTER TABLE ADD COLUMN` can add one.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from sqlalchemy.engine import Connection, reflection

from dqlite_dbapi.sql import quoted, single_tokens
from dqlite_dbapi.sql.ddl import Clause, Column, Definition, columns_of
from dqlite_dbapi.sql.identifiers import fold, items, parentheses, unquoted
from dqlite_dbapi.sql.rounding import without_rounding
from dqlite_dbapi.sql.virtual_tables import TableKinds

from ..common.clock import DEFAULT_NOW
from ..common.key_names import postgresql_names
from ..common.meaning import meaning_of
from .indexes import AS_STORED, IndexReflection

if TYPE_CHECKING:
    from sqlalchemy.engine.interfaces import ReflectedColumn

_IS_VIRTUAL = "type = 'table' AND ifnull(rootpage, 0) = 0"


class DqliteReflection(IndexReflection):
    """Completes SQLAlchemy's reflection from the stored definition of a table."""

    @reflection.cache
    def get_columns(
        self, connection: Connection, table_name: str, schema: str | None = None, **kw: Any
    ) -> list[ReflectedColumn]:
        """List columns, each computed one with exactly its expression.

        The default for `now()` is shown as `CURRENT_TIMESTAMP`, which any database knows.
        """
        columns: list[ReflectedColumn] = super().get_columns(connection, table_name, schema, **kw)  # type: ignore[no-untyped-call]
        for column in columns if meaning_of(self).translates_ddl else ():
            if f"({column['default']})" == DEFAULT_NOW:
                column["default"] = "CURRENT_TIMESTAMP"
        computed = {each["name"]: each["computed"] for each in columns if "computed" in each}
        if computed:
            sql = self._get_table_sql(connection, table_name, schema=schema, **kw)
            for name, expression in _expressions(sql):
                computed[name]["sqltext"] = without_rounding(expression)
        return columns

    @reflection.cache
    def get_foreign_keys(
        self, connection: Connection, table_name: str, schema: str | None = None, **kw: Any
    ) -> Any:
        """List foreign keys, with the name and the options of `column REFERENCES ...`."""
        reflected = super().get_foreign_keys(connection, table_name, schema, **kw)  # type: ignore[no-untyped-call]
        keys = [dict(key) for key in reflected]
        bare = [key for key in keys if key["name"] is None and not key["options"]]
        named = {key["name"] for key in keys} - {None}

        stored = self._clauses("FOREIGN", connection, table_name, schema, kw) if bare else []
        for clause, column in stored:
            names = [*map(fold, columns_of(clause, column)), fold(clause.parent[0])]
            if clause.name in named:
                continue
            for key in bare:
                if [*map(fold, key["constrained_columns"]), fold(key["referred_table"])] == names:
                    key.update(name=clause.name, options=_options(clause))
                    bare.remove(key)
                    break
        return self._named(keys, "FOREIGN", connection, table_name, schema, kw)

    @reflection.cache
    def get_pk_constraint(
        self, connection: Connection, table_name: str, schema: str | None = None, **kw: Any
    ) -> Any:
        """Describe the primary key."""
        key = dict(super().get_pk_constraint(connection, table_name, schema, **kw))  # type: ignore[no-untyped-call]
        if key["constrained_columns"]:
            self._named([key], "PRIMARY", connection, table_name, schema, kw)
        return key

    @reflection.cache
    def get_unique_constraints(
        self, connection: Connection, table_name: str, schema: str | None = None, **kw: Any
    ) -> Any:
        """List UNIQUE constraints, including those like `mail VARCHAR(80) UNIQUE`."""
        reflected = super().get_unique_constraints(connection, table_name, schema, **kw)  # type: ignore[no-untyped-call]
        keys = [dict(key) for key in reflected]
        for clause, column in self._clauses("UNIQUE", connection, table_name, schema, kw):
            if column is None:
                continue
            existing = next((key for key in keys if key["column_names"] == [column.name]), None)
            if existing is None:
                keys.append({"name": clause.name, "column_names": [column.name]})
            elif existing["name"] is None:
                existing["name"] = clause.name
        return self._named(keys, "UNIQUE", connection, table_name, schema, kw)

    def _named(
        self, keys: Any, kind: str, connection: Connection, table: str, schema: str | None, kw: Any
    ) -> Any:
        """Give the keys without a name those of PostgreSQL, by which a revision can drop them.

        Autogenerate does not get these: its revisions also run on a SQLite file.
        """
        unnamed = [key for key in keys if key["name"] is None]
        as_stored = AS_STORED in (kw.get("info_cache") or ())
        if not unnamed or as_stored or not meaning_of(self).translates_ddl:
            return keys
        sql = self._get_table_sql(connection, table, schema=schema, **kw) or ""
        if not sql.startswith("CREATE TABLE"):
            return keys
        stored = Definition.parse(table, sql)
        names = postgresql_names(stored)
        for clause, column in stored.clauses(kind):
            parent = clause.parent[0] if kind == "FOREIGN" else ""
            wanted = [*map(fold, [*columns_of(clause, column), parent])]
            for key in unnamed:
                columns = key.get("constrained_columns") or key["column_names"]
                if [*map(fold, [*columns, key.get("referred_table", "")])] == wanted:
                    key["name"] = names.get(clause, clause.name)
                    unnamed.remove(key)
                    break
        return _by_name(keys, table)

    @reflection.cache
    def get_check_constraints(
        self, connection: Connection, table_name: str, schema: str | None = None, **kw: Any
    ) -> Any:
        """List CHECK constraints as the program wrote them, without our rounding of decimals."""
        reflected = super().get_check_constraints(connection, table_name, schema, **kw)  # type: ignore[no-untyped-call]
        checks = [{**each, "sqltext": without_rounding(each["sqltext"])} for each in reflected]
        return _by_name(checks, table_name) if meaning_of(self).translates_ddl else checks

    @reflection.cache
    def get_table_names(
        self, connection: Connection, schema: str | None = None, *args: Any, **kw: Any
    ) -> list[str]:
        """List tables, without the shadow tables that hold the data of virtual tables.

        They are written through their virtual table, and dropped with it.
        """
        names = super().get_table_names(connection, schema, *args, **kw)  # type: ignore[no-untyped-call]
        shadows = table_kinds(connection, schema).shadows
        return [name for name in names if fold(name) not in shadows]

    def _clauses(
        self, kind: str, connection: Connection, table: str, schema: str | None, kw: dict[str, Any]
    ) -> list[tuple[Clause, Column | None]]:
        """Return the constraints of one kind, each with the column that declares it, if any."""
        sql = self._get_table_sql(connection, table, schema=schema, **kw) or ""
        word = "REFERENCES" if kind == "FOREIGN" else kind
        if not sql.startswith("CREATE TABLE") or word not in sql.upper():
            return []
        return list(Definition.parse(table, sql).clauses(kind))


def table_kinds(connection: Connection, schema: str | None) -> TableKinds:
    """Return the virtual tables of a schema, and their shadow tables."""
    prefix = quoted(schema or "main")
    master = f"{prefix}.sqlite_master"
    # Of other tables only the names matter, and only if they could be shadow tables.
    query = (
        f"SELECT name, CASE WHEN {_IS_VIRTUAL} THEN sql ELSE '' END FROM {master}"  # noqa: S608
        f" WHERE type = 'table' AND EXISTS (SELECT 1 FROM {master} WHERE {_IS_VIRTUAL})"
    )
    tables = [(name, sql) for name, sql in connection.exec_driver_sql(query)]
    return TableKinds.of(tables, lambda: connection.exec_driver_sql(f"PRAGMA {prefix}.table_list"))


def _expressions(sql: str) -> Iterator[tuple[str, str]]:
    """Yield the computed columns of a CREATE TABLE, each with its expression as it is written."""
    for item in items(next(parentheses(single_tokens(sql)))):
        for number, token in enumerate(item):
            if token.upper == "AS" and token.depth == item[0].depth:
                inner = next(parentheses(item[number:]))
                yield unquoted(item[0]), sql[inner[0].start : inner[-1].end]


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


def _by_name(constraints: Any, table: str) -> Any:
    """Sort constraints as PostgreSQL does, where a missing name would begin with the table's."""
    return sorted(constraints, key=lambda each: each["name"] or f"{table}_")
