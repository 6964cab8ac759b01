"""Random tables with all that SQLite offers, and random batches that change them.

A `Schema` is a model that shares no code with the product. It writes its own CREATE statements,
before and after a batch. In its SQL, `{3}` stands for the column with the number 3.
"""

from __future__ import annotations

import random
import re
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import sqlalchemy as sa

NAMES = [
    "a", "b", "Mail", "key", "end", "text", "length", "nocase", "desc", "order", "check",
    "two words", 'say "x"', "it's", "a,b)", "Ärger", "ärger", ":on", "50%", "-- x", "a`b", "oid",
]  # fmt: skip
RESERVED = {"order", "check"}
TYPES = ["INTEGER", "TEXT", "REAL", "INT", "VARCHAR(20)", "NUMERIC(10, 2)", "UNSIGNED BIG INT", ""]
STRICT_TYPES = ["INTEGER", "TEXT", "REAL", "INT", "ANY"]
NEW_TYPES = {
    "INTEGER": sa.Integer(), "TEXT": sa.Text(), "REAL": sa.REAL(), "VARCHAR(30)": sa.String(30),
}  # fmt: skip
#: A change of type converts values only from one of these kinds to another.
KINDS = {
    "INTEGER": "integer", "INT": "integer", "UNSIGNED BIG INT": "integer", "": None,
    "TEXT": "text", "VARCHAR(20)": "text", "VARCHAR(30)": "text",
    "REAL": "number", "NUMERIC(10, 2)": "number", "ANY": "number",
}  # fmt: skip
DEFAULTS = ["7", "-1", "'3'", "(2 + 3)", "(abs(-4))", "NULL", """'{"on" :true}, -- ('"""]
CONFLICTS = ["", "", " ON CONFLICT IGNORE", " ON CONFLICT REPLACE"]
ACTIONS = ["", " ON DELETE CASCADE", " ON DELETE SET NULL ON UPDATE CASCADE"]
CHECKS = [
    "{0} <> 13", "length({0}) < 4", "{0} COLLATE nocase <> 'X)'",
    "CAST({0} AS text) NOT IN ('8', ':x')",
    "CASE WHEN {0} IS NULL THEN 1 ELSE {0} NOT LIKE '9%' END", "{0} IS NOT 5 OR {1} IS NOT NULL",
]  # fmt: skip
VALUES = [*range(1, 40), None, None, None, "x)", "ab", "AB", "Ab ", "long text", 2.5]


def quote(name: str) -> str:
    """Quote a name."""
    return '"' + name.replace('"', '""') + '"'


@dataclass
class Column:
    """A column; `value` is the SQL of its values in terms of the table before the batch."""

    name: str
    type: str
    clauses: dict[str, str] = field(default_factory=dict)
    value: str | None = None
    comment: str = ""


@dataclass
class Part:
    """A constraint, index, view or trigger. `inline` is a constraint's text within its column."""

    kind: str
    name: str | None
    sql: str
    inline: str | None = None
    alias: str | None = None

    @property
    def columns(self) -> list[int]:
        """The numbers of the columns that it names."""
        return list(dict.fromkeys(map(int, re.findall(r"\{(\d+)\}", self.sql))))


class Schema:
    """A table with a parent, a child, indexes, views and triggers."""

    def __init__(self, seed: int) -> None:
        self.random = chance = random.Random(seed)
        self.table = chance.choice(["t", "Order", 'odd "t" (x)'])
        self.is_strict = chance.random() < 0.2
        self.free = chance.sample(NAMES, len(NAMES))
        self.columns = {n: self._column(n) for n in range(chance.randint(3, 6))}
        self.dropped: dict[int, str] = {}
        self.parts: list[Part] = []
        self.has_rowid = True
        self._add_key()
        if chance.random() < 0.35:
            number = len(self.columns)
            kind = chance.choice(["STORED", "VIRTUAL", ""])
            head = chance.choice(["AS", "GENERATED ALWAYS AS"])
            clause = f"{head} (length({{{chance.randrange(number)}}}) + 1) {kind}"
            self.columns[number] = Column(self.free.pop(), "INTEGER", {"AS": clause})
        for number in range(chance.randint(0, 4)):
            self._add_constraint(f"c {number}" if chance.random() < 0.6 else None)
        for number in range(chance.randint(0, 4)):
            self._add_object(f"o{number}")

    def _column(self, number: int) -> Column:
        chance = self.random
        name = self.free.pop()
        column = Column(name, chance.choice(STRICT_TYPES if self.is_strict else TYPES))
        column.value = quote(name)
        column.comment = chance.choice(["", "", f" -- it's {number}, (\n", f" /* {number}) */\n"])
        choices = {
            "COLLATE": f"COLLATE {chance.choice(['NOCASE', 'rtrim'])}",
            "DEFAULT": f"DEFAULT {chance.choice(DEFAULTS[:-1] if self.is_strict else DEFAULTS)}",
            "NOT NULL": chance.choice(["NOT NULL", "constraint nn not null"])
            + chance.choice(CONFLICTS),
        }
        for kind in chance.sample(list(choices), 3):
            if chance.random() < 0.25:
                column.clauses[kind] = choices[kind]
        return column

    def _add_key(self) -> None:
        kind = self.random.choice(["none", "rowid", "counter", "one", "two"])
        name = self.random.choice([None, "pk"])
        if kind in ("rowid", "counter"):
            self.columns[0].type = "INTEGER"
            inline = "PRIMARY KEY AUTOINCREMENT" if kind == "counter" else "primary key"
            self.parts.append(Part("PRIMARY", name, "PRIMARY KEY ({0})", inline))
        elif kind != "none":
            if "INT" in self.columns[0].type.split():  # as on SQLite, a batch makes that INTEGER
                self.columns[0].type = "TEXT"
            listed = "{0}" if kind == "one" else "{0} DESC, {1}"
            conflict = self.random.choice(CONFLICTS)
            self.parts.append(Part("PRIMARY", name, f"PRIMARY KEY ({listed}){conflict}"))
            self.has_rowid = self.random.random() < 0.5

    def _add_constraint(self, name: str | None) -> None:
        chance = self.random
        first, second = (f"{{{n}}}" for n in chance.sample(self.plain, 2))
        kind = chance.choice(["UNIQUE", "CHECK", "FOREIGN"])
        is_inline = chance.random() < 0.5

        if kind == "CHECK":
            sql = f"CHECK ({chance.choice(CHECKS).format(first, second)})"
            inline = sql
        elif kind == "UNIQUE":
            listed = (
                first if is_inline else chance.choice([first, f"{first} COLLATE nocase, {second}"])
            )
            inline = "UNIQUE" + chance.choice(CONFLICTS)
            sql = inline.replace("UNIQUE", f"UNIQUE ({listed})")
        else:
            inline = f"REFERENCES {chance.choice(['parent', 'uncle (id)'])}{chance.choice(ACTIONS)}"
            inline += chance.choice(["", " NOT DEFERRABLE", " DEFERRABLE INITIALLY DEFERRED"])
            sql = f"FOREIGN KEY ({first}) {inline}"

        part = Part(kind, name, sql, inline if is_inline else None)
        if not self.has_key_on(part):
            self.parts.append(part)
        if name is None and kind != "CHECK":
            names = [self.columns[n].name for n in part.columns]
            parent = [inline.split()[1]] if kind == "FOREIGN" else []
            part.alias = "_".join(["fk" if parent else "uq", self.table, *names, *parent])

    def has_key_on(self, new: Part) -> bool:
        """Whether a key repeats another one; SQLite refuses those with different ON CONFLICT."""
        kinds = {"UNIQUE": ("UNIQUE", "PRIMARY"), "FOREIGN": ("FOREIGN",)}.get(new.kind, ())
        return any(
            (part.kind in kinds and part.columns == new.columns)
            and ("uncle" in part.sql) == ("uncle" in new.sql)
            for part in self.parts
        )

    def _add_object(self, name: str) -> None:
        one, two = (f"{{{n}}}" for n in self.random.sample(self.plain, 2))
        table = quote(self.table)
        log = f"INSERT INTO log SELECT '{name}',"
        kind, sql = self.random.choice([
            ("INDEX", f"INDEX {name} ON {table} ({one} COLLATE nocase DESC)"),
            ("INDEX", f"UNIQUE INDEX {name} ON {table} ({one}, {two})"),
            ("INDEX", f"UNIQUE INDEX {name} ON {table} (lower({one})) WHERE {one} <> ' :no'"),
            ("VIEW", f"VIEW {name} (x, y) AS SELECT {one}, {two} || '' FROM {table}"),
            ("VIEW", f"VIEW {name} AS SELECT count(*) FROM {table} WHERE {one} = 'ab'"),
            ("TRIGGER", f"TRIGGER {name} AFTER INSERT ON {table} BEGIN {log} new.{one}; END"),
            ("TRIGGER", f"TRIGGER {name} BEFORE UPDATE OF {one} ON {table} BEGIN {log} 0; END"),
            ("TRIGGER", f"TRIGGER {name} DELETE ON parent BEGIN {log} {one} FROM {table}; END"),
        ])  # fmt: skip
        self.parts.append(Part(kind, name, f"CREATE {sql}"))

    @property
    def plain(self) -> list[int]:
        """The numbers of the columns that are not computed."""
        return [n for n, column in self.columns.items() if "AS" not in column.clauses]

    def filled(self, sql: str, *, is_random: bool = True) -> str:
        """Return `sql` with the names of columns, quoted in any of SQLite's ways."""

        def written(match: re.Match[str]) -> str:
            number = int(match[1])
            name = self.columns[number].name if number in self.columns else self.dropped[number]
            ways = [quote(name), quote(name), "`" + name.replace("`", "``") + "`", f"[{name}]"]
            if name.isalpha() and name not in RESERVED:
                ways += [name, name]
            return self.random.choice(ways) if is_random else ways[0]

        return re.sub(r"\{(\d+)\}", written, sql)

    def tables(self) -> list[str]:
        """Return the statements that create the tables and indexes."""
        inline: dict[int, str] = dict.fromkeys(self.columns, "")
        constraints = []
        for part in self.parts:
            head = f"CONSTRAINT {quote(part.name)} " if part.name else ""
            if part.inline:
                inline[part.columns[0]] += f" {head}{part.inline}"
            elif not part.sql.startswith("CREATE"):
                constraints.append((head + part.sql, ""))

        lines = [
            (f"{{{n}}} {c.type} {' '.join(c.clauses.values())}{inline[n]}", c.comment)
            for n, c in self.columns.items()
        ] + constraints
        body = "".join(f" {text},{comment}" for text, comment in lines[:-1]) + "".join(lines[-1])
        options = ["STRICT"] * self.is_strict + ["WITHOUT ROWID"] * (not self.has_rowid)

        statements = [
            "CREATE TABLE parent (id INTEGER PRIMARY KEY)",
            "CREATE TABLE uncle (id INTEGER PRIMARY KEY)",
            "CREATE TABLE log (name, value)",
            f"CREATE TABLE child (up REFERENCES {quote(self.table)} ({{0}}) ON DELETE CASCADE)"
            if any(part.kind == "PRIMARY" and part.columns == [0] for part in self.parts)
            else "CREATE TABLE child (up)",
            f"CREATE TABLE {quote(self.table)} ({body}) {', '.join(options)}",
            *(part.sql for part in self.parts if part.kind == "INDEX"),
        ]
        return [self.filled(sql) for sql in statements]

    def dependents(self) -> list[str]:
        """Return the statements that create the views and triggers."""
        return [self.filled(part.sql) for part in self.parts if part.kind in ("VIEW", "TRIGGER")]


class Changes:
    """Random operations, applied to a `Schema` and recorded as calls for a batch.

    `is_impossible` says that the changed schema names a column that it no longer has. `losses`
    are conditions for rows with a value that a change of type would destroy.
    """

    def __init__(self, schema: Schema) -> None:
        self.schema = schema
        self.random = schema.random
        self.calls: list[Callable[[Any], Any]] = []
        self.is_impossible = False
        self.losses: list[str] = []
        self.recreate = "always" if self.random.random() < 0.2 else "auto"

        #: The names by which operations call the columns, which are those before the batch.
        self._keys = {number: column.name for number, column in schema.columns.items()}
        self._touched: set[int] = set()
        self._doomed: list[int] = []
        self._is_pinned = {0} if any(part.kind == "PRIMARY" for part in schema.parts) else set()

        kinds = [
            self._add_column, self._drop_column, self._rename, self._swap, self._take_name,
            self._set_null, self._set_type, self._set_default, self._add_constraint,
            self._drop_constraint, self._drop_constraint, self._add_index, self._drop_index,
        ]  # fmt: skip
        while not self.calls:
            for _ in range(self.random.randint(1, 4)):
                self.random.choice(kinds)()

        for number in self._doomed:
            self._remove(number)

    def _call(self, method: str, *args: Any, **options: Any) -> None:
        self.calls.append(lambda batch: getattr(batch, method)(*args, **options))

    def _pick(self) -> int:
        number = self.random.choice([n for n in self.schema.plain if n not in self._doomed])
        self._touched.add(number)
        return number

    def _add_column(self) -> None:
        schema = self.schema
        chance = self.random
        declared = chance.choice(list(NEW_TYPES)[: 3 if schema.is_strict else 4])
        column = Column(schema.free.pop(), declared)
        options = {}
        more = []
        number = 100 + len(self._keys)
        if chance.random() < 0.15:
            source = self._pick()
            is_stored = chance.random() < 0.5
            column.clauses["AS"] = f"AS (length({{{source}}})){' STORED' * is_stored}"
            more.append(lambda: sa.Computed(self._text(f"length({{{source}}})"), is_stored))
        elif chance.random() < 0.6:
            default = chance.choice(DEFAULTS[:5])
            column.clauses["DEFAULT"] = f"DEFAULT {default}"
            options["server_default"] = sa.text(default)
        if chance.random() < (0.5 if options else 0.05):
            column.clauses["NOT NULL"] = "NOT NULL"
            options["nullable"] = False
        if not more and chance.random() < 0.25:
            sql = f"FOREIGN KEY ({{{number}}}) REFERENCES parent (id) ON DELETE CASCADE"
            schema.parts.append(Part("FOREIGN", None, sql))
            more.append(lambda: sa.ForeignKey("parent.id", ondelete="CASCADE"))
        order = list(schema.columns.items())
        place = {}
        at = len(order)
        if self.recreate == "always" and chance.random() < 0.5:
            at = chance.randrange(len(order))
            place["insert_before"] = self._keys[order[at][0]]
        schema.columns = dict([*order[:at], (number, column), *order[at:]])
        name = self._keys[number] = column.name
        self._touched.add(number)

        def add(batch: Any) -> None:
            made = sa.Column(name, NEW_TYPES[declared], *(make() for make in more), **options)
            batch.add_column(made, **place)

        self.calls.append(add)

    def _text(self, sql: str) -> Any:
        """SQL with the final names of columns."""
        return sa.text(self.schema.filled(sql, is_random=False).replace(":", r"\:"))

    def _drop_column(self) -> int | None:
        keys = {n for part in self.schema.parts if part.kind == "PRIMARY" for n in part.columns}
        # Without a column oid, SQLite takes that name for the rowid, and its users still work.
        keys |= {n for n, name in self._keys.items() if name == "oid"}
        numbers = [n for n in self.schema.columns if n not in self._touched | keys]
        if not numbers or len(self.schema.plain) - len(self._doomed) < 3:
            return None
        number = self.random.choice(numbers)
        self._doomed.append(number)
        self._touched.add(number)
        self._call("drop_column", self._keys[number])
        return number

    def _remove(self, number: int) -> None:
        """Drop a column, with the keys that have it and all that is only about dropped ones."""
        schema = self.schema
        schema.dropped[number] = schema.columns.pop(number).name
        for other, column in schema.columns.items():
            uses_it = f"{{{number}}}" in column.clauses.get("AS", "")
            self.is_impossible |= uses_it and other not in self._doomed
        for part in [part for part in schema.parts if number in part.columns]:
            schema.parts.remove(part)
            goes_along = bool(part.inline) and part.columns[0] in self._doomed
            is_shared = not set(part.columns) <= set(self._doomed) and not goes_along
            self.is_impossible |= part.kind in ("VIEW", "TRIGGER")
            self.is_impossible |= is_shared and part.kind in ("INDEX", "CHECK") and bool(part.name)

    def _set_name(self, number: int, name: str) -> None:
        self.schema.columns[number].name = name
        self._call("alter_column", self._keys[number], new_column_name=name)

    def _unrenamed(self) -> list[int]:
        columns = self.schema.columns
        return [n for n in columns if n not in self._doomed and columns[n].name == self._keys[n]]

    def _rename(self) -> None:
        for number in self.random.sample(self._unrenamed(), min(1, len(self._unrenamed()))):
            self._touched.add(number)
            self._set_name(number, self.schema.free.pop())

    def _swap(self) -> None:
        if len(self._unrenamed()) > 1:
            first, second = self.random.sample(self._unrenamed(), 2)
            self._touched |= {first, second}
            self._set_name(first, self._keys[second])
            self._set_name(second, self._keys[first])

    def _take_name(self) -> None:
        """Drop a column and give its name to another, which its views and triggers then use."""
        dropped = self._drop_column()
        others = [n for n in self._unrenamed() if n in self.schema.plain]
        if dropped is not None and others:
            number = self.random.choice(others)
            self._touched.add(number)
            self._set_name(number, self._keys[dropped])
            for part in self.schema.parts:
                if part.kind in ("VIEW", "TRIGGER"):
                    part.sql = part.sql.replace(f"{{{dropped}}}", f"{{{number}}}")

    def _set_null(self) -> None:
        number = self._pick()
        clauses = self.schema.columns[number].clauses
        nullable = self.random.random() < (0.8 if "NOT NULL" in clauses else 0.2)
        if nullable:
            clauses.pop("NOT NULL", None)
        else:
            clauses.setdefault("NOT NULL", "NOT NULL")
        self._call("alter_column", self._keys[number], nullable=nullable)

    def _set_type(self) -> None:
        number = self._pick()
        column = self.schema.columns[number]
        if number in self._is_pinned:
            return
        declared = self.random.choice(list(NEW_TYPES)[: 3 if self.schema.is_strict else 4])
        if column.value and KINDS[column.type] != KINDS[declared]:
            if KINDS[declared] != "text":
                self.losses.append(f"CAST({column.value} AS TEXT) GLOB '*[^0-9.-]*'")
            if KINDS[declared] == "integer":
                self.losses.append(f"CAST({column.value} AS REAL) <> CAST({column.value} AS INT)")
            column.value = f"CAST({column.value} AS {declared})"
        column.type = declared
        self._call("alter_column", self._keys[number], type_=NEW_TYPES[declared])

    def _set_default(self) -> None:
        number = self._pick()
        default = self.random.choice([None, *DEFAULTS[:5]])
        self.schema.columns[number].clauses["DEFAULT"] = f"DEFAULT {default}" if default else ""
        self._call("alter_column", self._keys[number], server_default=default and sa.text(default))

    def _add_constraint(self) -> None:
        first = self._pick()
        second = self._pick()
        name = f"new {len(self.calls)}"
        condition = self.random.choice(CHECKS).format(f"{{{first}}}", f"{{{second}}}")
        key = [self._keys[first]]
        kind = self.random.choice(["CHECK", "CHECK", "UNIQUE", "FOREIGN"])

        part = Part(kind, name, {
            "CHECK": f"CHECK ({condition})",
            "UNIQUE": f"UNIQUE ({{{first}}})",
            "FOREIGN": f"FOREIGN KEY ({{{first}}}) REFERENCES uncle (id) ON DELETE SET NULL",
        }[kind])  # fmt: skip
        if self.schema.has_key_on(part):
            return
        self.schema.parts.append(part)

        if kind == "CHECK":
            for old in [p for p in self.schema.parts if p.kind == kind and p.name is None]:
                if set(old.columns) == set(part.columns):
                    self.schema.parts.remove(old)
            self.calls.append(lambda b: b.create_check_constraint(name, self._text(condition)))
        elif kind == "UNIQUE":
            self._call("create_unique_constraint", name, key)
        else:
            self._call("create_foreign_key", name, "uncle", key, ["id"], ondelete="SET NULL")

    def _take_part(self, *kinds: str) -> Part | None:
        parts = [p for p in self.schema.parts if p.kind in kinds and (p.name or p.alias)]
        part = self.random.choice(parts) if parts else None
        if part is not None:
            self.schema.parts.remove(part)
        return part

    def _drop_constraint(self) -> None:
        if part := self._take_part("CHECK", "UNIQUE", "FOREIGN"):
            self._call("drop_constraint", part.name or part.alias)

    def _add_index(self) -> None:
        number = self._pick()
        name = f"ix{len(self.calls)}"
        is_unique = self.random.random() < 0.3
        table = quote(self.schema.table)
        sql = f"CREATE {'UNIQUE ' * is_unique}INDEX {name} ON {table} ({{{number}}})"
        self.schema.parts.append(Part("INDEX", name, sql))
        self._call("create_index", name, [self._keys[number]], unique=is_unique)

    def _drop_index(self) -> None:
        if part := self._take_part("INDEX"):
            self._call("drop_index", part.name)
