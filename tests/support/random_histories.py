"""Random revisions for one table, as applications write them for Alembic on SQLite.

Each revision is made up from what SQLAlchemy reflects on SQLite at that point of the history. Its
objects are created when it runs, so that it can run on two databases.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Any

import sqlalchemy as sa

Make = Callable[[], Any]
#: Types with three values each. Only the text "x" cannot become a number.
TYPES: list[tuple[Make, list[Any]]] = [
    (sa.Integer, [1, 2, 3]),
    (sa.BigInteger, [3, 2, 1]),
    (sa.Float, [1.0, 2.0, 3.0]),
    (sa.Text, ["1", "2", "x"]),
    (partial(sa.String, 20), ["2", "3", "1"]),
    (partial(sa.Enum, "1", "2", "3", "x", create_constraint=True), ["1", "2", "3"]),
]
CONVENTION = {"fk": "to_%(referred_table_name)s_%(column_0_name)s", "uq": "one_%(column_0_name)s"}


class History:
    """Makes up the revisions of the table t, which may refer to the table p."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self._numbers = count()
        self._table = sa.Table("t", sa.MetaData())
        self._free: list[str] = []  # the columns that this revision has not named yet
        self._calls: list[Callable[[Any], Any]] = []
        self._arguments: dict[str, Make] = {}

    def _name(self, prefix: str) -> str:
        return f"{prefix}{next(self._numbers)}"

    def _maybe(self, value: Any, chance: float = 0.5) -> Any:
        return value if self.random.random() < chance else None

    def first(self) -> Callable[[Any], None]:
        """Return the revision that creates the tables, with three rows."""
        chance = self.random
        types = {self._name("c"): chance.choice(TYPES) for _ in range(chance.randint(3, 5))}
        parts = [partial(sa.Column, "id", sa.Integer, primary_key=True)]
        for name, (kind, _) in types.items():
            options = {"nullable": chance.random() < 0.7, "server_default": self._maybe("2", 0.2)}
            parts.append(lambda n=name, k=kind, o=options: sa.Column(n, k(), **o))
        parts += [self._constraint(name) for name in chance.sample(list(types), 3)]
        indexed = chance.choice(list(types))
        options = {"sqlite_autoincrement": self._maybe(True)}
        rows = [{name: values[n] for name, (_, values) in types.items()} for n in range(3)]

        def upgrade(op: Any) -> None:
            op.create_table("p", sa.Column("id", sa.Integer, primary_key=True))
            op.execute("INSERT INTO p VALUES (1), (2), (3)")
            op.bulk_insert(op.create_table("t", *(part() for part in parts), **options), rows)
            op.create_index("ix", "t", [indexed])

        return upgrade

    def _constraint(self, column: str) -> Make:
        name = self._maybe(self._name("k"))
        action = self._maybe("CASCADE")
        return self.random.choice([
            partial(sa.CheckConstraint, f"{column} <> {self._name('1')}0", name=name),
            partial(sa.UniqueConstraint, column, name=name),
            partial(sa.ForeignKeyConstraint, [column], ["p.id"], name=name, ondelete=action),
        ])  # fmt: skip

    def following(self, table: sa.Table) -> Callable[[Any], None]:
        """Return a revision with one batch for `table`."""
        self._table = table
        chance = self.random
        self._free = [column.name for column in table.columns if column.name != "id"]
        chance.shuffle(self._free)
        calls = self._calls = []
        arguments = self._arguments = {}
        kinds = [
            self._add_column, self._add_column, self._drop_column, self._add_again, self._rename,
            self._set_type, self._set_type, self._set_null, self._set_default, self._add_constraint,
            self._add_constraint, self._drop_constraint, self._add_index, self._drop_index,
            self._set_key, self._table_args, self._reflect_args, self._copy_from, self._convention,
        ]  # fmt: skip
        for _ in range(chance.randint(1, 4)):
            chance.choice(kinds if self._free else [self._add_column])()
        if chance.random() < 0.15:
            arguments["recreate"] = lambda: "always"

        def upgrade(op: Any) -> None:
            with op.batch_alter_table("t", **{k: make() for k, make in arguments.items()}) as batch:
                for call in calls:
                    call(batch)

        return upgrade

    def _call(self, method: str, *args: Any, **options: Any) -> None:
        self._calls.append(lambda batch: getattr(batch, method)(*args, **options))

    def _add_column(self, name: str | None = None) -> None:
        name = name or self._name("c")
        kind, values = self.random.choice(TYPES[:-1])
        options = {
            "default": self.random.choice([None, values[0], lambda: values[1], sa.func.abs(-3)]),
            "server_default": self.random.choice([None, None, "1", sa.text("2")]),
            "nullable": self.random.random() < 0.7,
            "index": self._maybe(True, 0.2),
        }
        self._calls.append(lambda batch: batch.add_column(sa.Column(name, kind(), **options)))

    def _drop_column(self) -> None:
        self._call("drop_column", self._free.pop())

    def _add_again(self) -> None:
        name = self._free[-1]
        self._drop_column()
        self._add_column(name)

    def _rename(self) -> None:
        self._call("alter_column", self._free.pop(), new_column_name=self._name("c"))

    def _set_type(self) -> None:
        name = self._free.pop()
        (kind, _) = self.random.choice(TYPES)
        old = self._maybe(self._table.c[name].type)
        self._calls.append(lambda b: b.alter_column(name, type_=kind(), existing_type=old))

    def _set_null(self) -> None:
        name = self._free.pop()
        self._call("alter_column", name, nullable=not self._table.c[name].nullable)

    def _set_default(self) -> None:
        self._call("alter_column", self._free.pop(), server_default=self._maybe("3"))

    def _add_constraint(self) -> None:
        column = self._free.pop()
        name = self._name("k")
        kind = self.random.choice(["check", "unique", "key"])
        if kind == "check":
            self._call("create_check_constraint", name, f"{column} <> {self._name('1')}0")
        elif kind == "unique":
            self._call("create_unique_constraint", name, [column])
        elif not self._table.c[column].foreign_keys:  # of two, Alembic later keeps either
            self._call("create_foreign_key", name, "p", [column], ["id"], ondelete="SET NULL")

    def _drop_constraint(self) -> None:
        names = sorted(str(each.name) for each in self._table.constraints if each.name)
        if names:
            self._call("drop_constraint", self.random.choice(names))

    def _add_index(self) -> None:
        self._call("create_index", self._name("i"), [self._free.pop()], unique=self._maybe(True))

    def _drop_index(self) -> None:
        names = sorted(str(index.name) for index in self._table.indexes)
        if names:
            self._call("drop_index", self.random.choice(names))

    def _set_key(self) -> None:
        if self.random.random() < 0.5:
            self._call("create_primary_key", self._name("k"), ["id", self._free.pop()])
        else:
            self._call("alter_column", "id", type_=sa.String(36))

    def _table_args(self) -> None:
        name = self._free.pop()
        if not self._table.c[name].foreign_keys:
            make = self._constraint(name)
            self._arguments["table_args"] = lambda: [make()]

    def _reflect_args(self) -> None:
        column = self._table.c[self._free.pop()]
        nullable = self.random.random() < 0.5
        self._arguments["reflect_args"] = lambda: [
            sa.Column(column.name, column.type, nullable=nullable, primary_key=column.primary_key)
        ]

    def _copy_from(self) -> None:
        table = self._table
        is_unique = self.random.random() < 0.5

        def copy() -> sa.Table:
            made = table.to_metadata(sa.MetaData())
            for index in made.indexes:
                index.unique = is_unique
            return made

        self._arguments["copy_from"] = copy

    def _convention(self) -> None:
        self._arguments["naming_convention"] = lambda: CONVENTION
