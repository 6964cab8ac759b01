"""Random models that change step by step, and what SQLite says and does with their schema."""

from __future__ import annotations

import copy
import random
import re
from dataclasses import dataclass, field
from datetime import date, datetime, time, timedelta
from typing import Any
from uuid import UUID

import sqlalchemy as sa

import dqlite_dbapi

_ID = "9b2f6c1e-7a44-4d0b-8f31-5c2e9d7a1b60"
_RANDOM_ID = 'text("gen_random_uuid()")'
#: By a column's first letter: types that convert to each other, defaults, and the value of a row.
FAMILIES: dict[str, tuple[list[str], list[str], Any]] = {
    "n": (["Integer", "BigInteger", "Numeric(10, 2)", "Float", "Text"], ['"7"', 'text("-3")'], int),
    "s": (["String(40)", "Text"], ['"it\'s"', '""', '"50%\\t:a"'], "Text {}".format),
    "b": (["Boolean"], ['"true"', "false()"], lambda n: n % 2 == 0),
    "u": (["Uuid", "String(36)"], [_RANDOM_ID, repr(_ID)], lambda n: UUID(int=n << 124)),
    "d": (["Date", "DateTime"], ["func.now()", '"2026-01-02"'], lambda n: date(2026, 1, n)),
    "t": (["Time"], ['"09:00"', "func.now()"], time),
    "i": (["Interval"], ['"30 minutes"'], timedelta),
}  # fmt: skip
#: What the constant defaults mean.
_CONSTANTS = {
    '"7"': 7, 'text("-3")': -3, '"it\'s"': "it's", '""': "", '"50%\\t:a"': "50%\t:a",
    '"true"': True, "false()": False, repr(_ID): UUID(_ID), '"2026-01-02"': date(2026, 1, 2),
    '"09:00"': time(9), '"30 minutes"': timedelta(minutes=30), "None": None,
}  # fmt: skip
#: The arguments of an index on the columns `a` and `b`.
_INDEXES = [
    "a", "a, b", "a, unique=True", "a.desc()", "b, a.desc()", "func.lower(a)",
    "func.lower(a), unique=True", "func.coalesce(a, ''), b", "collate(cast(a, Text), 'NOCASE')",
    "a, sqlite_where=b.is_not(None)", "a, unique=True, sqlite_where=text('id > 1')",
    "text(a.name + ' DESC')", "text(a.name + ' COLLATE NOCASE')",
]  # fmt: skip
_CHANGES = [
    "add", "drop", "type", "type", "default", "null", "index", "index", "unindex", "unique", "key",
    "reindex", "table",
]  # fmt: skip
#: The families whose types store a value in different forms.
_CONVERTED = "uudn"
ROWS = 3


@dataclass
class Table:
    """Columns as type, default and whether they are nullable; the other parts by their names."""

    columns: dict[str, tuple[str, str, bool]] = field(default_factory=dict)
    indexes: dict[str, tuple[str, str, str]] = field(default_factory=dict)
    uniques: dict[str, str] = field(default_factory=dict)
    #: The column `up` refers to this table, with this ON DELETE.
    key: tuple[str, str | None] | None = None


class Model:
    """The tables `a`, `b` and `c`, each a child of the one before it; `c` comes and goes."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.count = 0
        self.tables = {"a": Table(), "b": Table(key=("a", "CASCADE"))}
        #: The columns that have another value in each row.
        self.filled: set[str] = set()
        for table in self.tables.values():
            self._populate(table)
            self.filled |= {*table.columns}
        self.first = {*self.filled}

    @property
    def column_names(self) -> set[str]:
        """The columns of all tables, without the keys."""
        return {name for table in self.tables.values() for name in table.columns}

    def _name(self, prefix: str) -> str:
        self.count += 1
        return f"{prefix}{self.count}"

    def _populate(self, table: Table) -> None:
        self._add_column(table, self.random.choice(_CONVERTED))
        for _ in range(2):
            self._add_column(table)
        self._add_index(table, may_be_unique=True)

    def _add_column(self, table: Table, family: str = "") -> None:
        family = family or self.random.choice([*FAMILIES])
        kinds, defaults, _ = FAMILIES[family]
        default = self.random.choice([*defaults, "None"])
        nullable = default == "None" or self.random.random() < 0.5
        table.columns[self._name(family)] = self.random.choice(kinds), default, nullable

    def _add_index(self, table: Table, *, may_be_unique: bool = False, name: str = "") -> None:
        a, b = self.random.sample([*table.columns], 2)
        forms = [f for f in _INDEXES if may_be_unique or a in self.filled or "unique" not in f]
        table.indexes[name or self._name("ix")] = self.random.choice(forms), a, b

    def changed(self) -> Model:
        """Return a model with a change of type, and a few others that autogenerate can see."""
        new = copy.deepcopy(self)
        table = new.tables[new.random.choice("aab")]
        column, (kind, *rest) = next(iter(table.columns.items()))
        other = new.random.choice([each for each in FAMILIES[column[0]][0] if each != kind])
        table.columns[column] = (other, *rest)
        for _ in range(new.random.randint(1, 3)):
            new._change(new.random.choice([*new.tables]))
        return new

    def _change(self, name: str) -> None:
        pick, table = self.random.choice, self.tables[name]
        column = pick([*table.columns])
        kind, default, nullable = table.columns[column]
        kinds, defaults, _ = FAMILIES[column[0]]
        match pick(_CHANGES):
            case "add":
                self._add_column(table)
            case "drop" if column in [*table.columns][2:] and (nullable or default != "None"):
                del table.columns[column]
                table.indexes = {k: v for k, v in table.indexes.items() if column not in v}
                table.uniques = {k: v for k, v in table.uniques.items() if column != v}
            case "type":
                table.columns[column] = pick(kinds), default, nullable
            case "default":
                table.columns[column] = kind, pick([*defaults, "None"]), nullable
            case "null" if column in self.filled:
                table.columns[column] = kind, default, not nullable
            case "index":
                self._add_index(table)
            case "reindex" if table.indexes:
                self._add_index(table, name=pick([*table.indexes]))
            case "unindex" if table.indexes:
                del table.indexes[pick([*table.indexes])]
            case "unique" if table.uniques:
                del table.uniques[pick([*table.uniques])]
            case "unique" if column in self.filled:
                table.uniques[self._name("uq")] = column
            case "key" if name != "a":
                parent = chr(ord(name) - 1)
                table.key = pick([None, (parent, None), (parent, "CASCADE"), (parent, "SET NULL")])
            case "table" if self.tables.pop("c", None) is None:
                self.tables["c"] = Table(key=("b", "CASCADE"))
                self._populate(self.tables["c"])

    def code(self, name: str, metadata: str = "sa.MetaData()") -> str:
        """Return the Python expression of a table with all its parts, for a revision."""
        table = self.tables[name]
        parts = ["Column('id', Integer, primary_key=True)", "Column('up', Integer)"]
        for column, (kind, default, nullable) in table.columns.items():
            options = f"server_default={default}, nullable={nullable}"
            parts.append(f"({column} := Column({column!r}, {kind}, {options}))")
        parts += [f"UniqueConstraint({c!r}, name={n!r})" for n, c in table.uniques.items()]
        for index, (form, a, b) in table.indexes.items():
            arguments = re.sub(r"\bb\b", b, re.sub(r"\ba\b", a, form))
            parts.append(f"Index({index!r}, {arguments})")
        if table.key:
            parent, action = table.key
            options = f"name='fk_{name}', ondelete={action!r}"
            parts.append(f"ForeignKeyConstraint(['up'], ['{parent}.id'], {options})")
        listed = re.sub(
            r"(?<![\w.'\"])(?=(?:[A-Z][a-z]\w+|func|text|false|cast|collate)\b)",
            "sa.",
            ", ".join(parts),
        )
        listed = re.sub(r"sa\.(None|True|False)\b", r"\1", listed)
        return f"sa.Table({name!r}, {metadata}, {listed})"

    def metadata(self) -> sa.MetaData:
        """Return the tables."""
        metadata = sa.MetaData()
        for name in self.tables:
            eval(self.code(name, "metadata"), {"sa": sa, "metadata": metadata})  # noqa: S307
        return metadata

    def fill(self, connection: sa.Connection) -> None:
        """Give each table of the first model some rows."""
        for table in self.metadata().sorted_tables:
            rows = [{"id": n, "up": n} for n in range(1, ROWS + 1)]
            for row in rows:
                for column in table.c[2:]:
                    value = FAMILIES[column.name[0]][2](row["id"])
                    if isinstance(column.type, sa.Boolean):
                        self.filled.discard(column.name)
                    row[column.name] = str(value) if isinstance(column.type, sa.String) else value
            indexes = self.tables[table.name].indexes
            is_narrow = any("unique" in form and a[0] == "b" for form, a, _ in indexes.values())
            connection.execute(table.insert(), rows[:2] if is_narrow or table.name == "b" else rows)

    def check_values(self, connection: sa.Connection, *, has_rows: bool = True) -> None:
        """Search for the first rows and for the defaults, by values that Python computes."""
        for table in self.metadata().sorted_tables:
            ids = connection.scalars(sa.select(table.c.id)).all()
            for column in table.c[2:]:
                for row in ids if has_rows and column.name in self.first else ():
                    value = _as_type(FAMILIES[column.name[0]][2](row), column)
                    test = column == value
                    if column.name[0] == "n" and isinstance(value, str):  # it may have been a float
                        test = column.in_([value, f"{value}.0"])
                    found = sa.select(test).where(table.c.id == row)
                    assert connection.scalar(found), (column, column.type, row)
                _check_default(connection, column, self.tables[table.name].columns[column.name][1])


def _as_type(value: Any, column: sa.Column[Any]) -> Any:
    if isinstance(column.type, sa.DateTime):
        return datetime.combine(value, time())
    return str(value) if isinstance(column.type, sa.String) else value


def _check_default(connection: sa.Connection, column: sa.Column[Any], default: str) -> None:
    """Store the column's default in a table of its own, and read it with the column's type."""
    about = "SELECT type, dflt_value FROM pragma_table_info(?) WHERE name = ?"
    declared, sql = connection.exec_driver_sql(about, (column.table.name, column.name)).one()
    if default == "None":
        assert sql is None, column
        return

    connection.exec_driver_sql(f"CREATE TABLE probe (v {declared} DEFAULT ({sql}))")
    connection.exec_driver_sql("INSERT INTO probe DEFAULT VALUES")
    stored = sa.table("probe", sa.column("v", column.type)).c.v
    value = connection.scalar(sa.select(stored))
    if default in _CONSTANTS:
        assert value == _as_type(_CONSTANTS[default], column), (column, sql)
    elif default == _RANDOM_ID:
        assert value == _as_type(UUID(str(value)), column), (column, sql)
    assert connection.scalar(sa.select(stored == value)), (column, sql)
    connection.exec_driver_sql("DROP TABLE probe")


_OBJECTS = "SELECT type, name, tbl_name FROM sqlite_master WHERE name NOT LIKE 'sqlite%'"
_ABOUT = [
    """SELECT name, type, "notnull", pk FROM pragma_table_xinfo(?)""",
    'SELECT "table", "from", "to", on_update, on_delete FROM pragma_foreign_key_list(?)',
    """SELECT iif(origin = 'c', i.name, origin), "unique", partial, seqno, x.name, "desc",
    upper(coll) FROM pragma_index_list(?) AS i, pragma_index_xinfo(i.name) AS x""",
    "SELECT sql LIKE '%AUTOINCREMENT%' FROM sqlite_master WHERE name = ?",
]


def schema_of(connection: dqlite_dbapi.Connection) -> dict[str, Any]:
    """Return what SQLite's pragmas say, the expressions of indexes, and what the defaults give."""
    ask = connection.execute
    found: dict[str, Any] = {}
    for kind, name, table in ask(f"{_OBJECTS} AND tbl_name != 'alembic_version'").fetchall():
        found[name] = [kind, table]
        if kind != "table":
            [(sql,)] = ask("SELECT sql FROM sqlite_master WHERE name = ?", (name,)).fetchall()
            found[name].append(re.sub(r'[\s"()]', "", sql).lower())
            continue

        found[name] += [sorted(ask(sql, (name,)).fetchall(), key=repr) for sql in _ABOUT]
        defaults = (
            "SELECT name, type, dflt_value FROM pragma_table_info(?) WHERE dflt_value NOTNULL"
        )
        for column, declared, sql in ask(defaults, (name,)).fetchall():
            is_number = re.search("INT|NUM|FLO|BOOL", declared)
            [(value,)] = ask(f"SELECT CAST({sql} AS {'REAL' if is_number else 'TEXT'})").fetchall()
            is_constant = not re.search("CURRENT|'now'|random", sql)
            found[f"{name}.{column}"] = value if is_constant else form_of(value)
    return found


def rows_of(connection: dqlite_dbapi.Connection, varying: set[str]) -> dict[str, Any]:
    """Return all rows by table and column; of the columns in `varying`, only the form."""
    found = {}
    for kind, name, _ in connection.execute(_OBJECTS).fetchall():
        if kind in ("table", "view"):
            cursor = connection.execute(f"SELECT * FROM {name} ORDER BY 1")
            rows = cursor.fetchall()
            for at, (column, *_) in enumerate(cursor.description or ()):
                show = form_of if column in varying else repr
                found[f"{name}.{column}"] = [show(row[at]) for row in rows]
    return found


def form_of(value: object) -> str:
    """Return what all the values of a clock or of a random UUID have in common."""
    return re.sub("[0-9a-f]", "0", str(value))
