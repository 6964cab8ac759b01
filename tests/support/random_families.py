"""Random histories that write rows between schema changes, on tables with cascades and triggers.

Each row has a name of its own, by which a test can tell whose child it is, whatever its key.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from itertools import count

import sqlalchemy as sa
from alembic.operations import Operations

#: The parent of each table: a chain whose top refers to itself.
PARENTS = {"a": "a", "b": "a", "c": "b"}
_ACTIONS = ["CASCADE", "CASCADE", "SET NULL", "SET DEFAULT"]


class Family:
    """The tables and revisions for one seed."""

    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)
        self._numbers = count(10)

    def schema(self) -> Iterator[str]:
        """Yield the statements that create and fill the tables."""
        pick = self._random.choice
        for table, parent in PARENTS.items():
            yield (
                f"CREATE TABLE {table} (id INTEGER PRIMARY KEY, name TEXT UNIQUE, note TEXT,"
                f" up INTEGER, FOREIGN KEY (up) REFERENCES {parent} (id)"
                f" ON DELETE {pick(_ACTIONS)} ON UPDATE {pick(_ACTIONS)})"
            )
            for n in (1, 2, 3):
                up = pick(["NULL", "NULL", *range(1, n if table == parent else 4)])
                yield f"INSERT INTO {table} VALUES ({n}, '{table}{n}', NULL, {up})"
        yield "CREATE TABLE jobs (n)"
        yield (
            "CREATE TRIGGER purge AFTER INSERT ON jobs"
            f" BEGIN DELETE FROM {pick('ab')} WHERE id = new.n; END"
        )

    def revision(self) -> Callable[[Operations], None]:
        """Return a revision that writes, changes a table, and may write again."""
        pick = self._random.choice
        before = self._writes()
        after = pick([[], [], self._writes()])
        table = pick("abc")
        column = f"extra{next(self._numbers)}"
        rebuilds = pick([False, True])

        def upgrade(op: Operations) -> None:
            for sql in before:
                op.execute(sql)
            # On SQLite, the rebuild of a parent would delete all its children.
            is_rebuilt = rebuilds and hasattr(op.get_bind().dialect, "is_dqlite")
            with op.batch_alter_table(table, recreate="always" if is_rebuilt else "auto") as batch:
                batch.add_column(sa.Column(column, sa.Integer))
            for sql in after:
                op.execute(sql)

        return upgrade

    def any_revision(self) -> Callable[[Operations], None]:
        """Return a `revision`, or one that changes triggers, replaces a table or adds children."""
        pick = self._random.choice
        table = pick("abc")
        n = pick([1, 2, 3])
        number = next(self._numbers)
        child = pick("bc")
        name = f"{table}_stamp"
        parent = PARENTS[child]
        drop = f"DROP TRIGGER IF EXISTS {name}"
        trigger = (
            f"CREATE TRIGGER {name} AFTER UPDATE OF note ON {table} BEGIN"
            f" UPDATE {table} SET note = note || '+{pick('12')}' WHERE id = new.id; END"
        )
        columns = "id INTEGER PRIMARY KEY, name TEXT UNIQUE, note TEXT"
        copy = [
            f"CREATE TABLE copy ({columns}, up REFERENCES {parent})",
            f"INSERT INTO copy SELECT id, name, note, {pick(['up', n])} FROM {child}",
            f"DROP TABLE {child}",
            "DROP TRIGGER IF EXISTS purge",
            f"ALTER TABLE copy RENAME TO {child}",
        ]
        swap = [
            f"UPDATE {child} SET up = 3 - up WHERE up < 3",
            f"UPDATE {parent} SET id = -id WHERE id < 3",
            f"UPDATE {parent} SET id = 3 + id WHERE id < 0",
        ]
        statements = pick(
            [
                [trigger],
                [drop, trigger],
                [trigger.replace(name, f"stamp{number}"), f"DROP TRIGGER {name}"],
                [f"UPDATE {table} SET note = '{number}'"],
                [f"UPDATE {table} SET name = name || '!'"],
                [f"UPDATE {table} SET up = {n}"],
                [f"INSERT INTO {table} (name, up) VALUES ('new{number}', {n})"],
                copy,
                swap,
            ]
        )

        def upgrade(op: Operations) -> None:
            for sql in statements:
                op.execute(sql)

        return pick([upgrade, upgrade, self.revision()])

    def _writes(self) -> list[str]:
        pick = self._random.choice
        table = pick("abc")
        n = pick([1, 2, 3])
        number = next(self._numbers)

        into = f"INTO {table} (id, name) VALUES"
        its_name = f"'{table}{n}'"
        delete = f"DELETE FROM {table} WHERE id = {n}"
        new = f"{into} ({n}, 'new{number}')"
        children = [child for child, parent in PARENTS.items() if parent == table]
        detach = [f"UPDATE {child} SET up = NULL WHERE up = {n}" for child in children]

        return pick(
            [
                [delete],
                [delete, f"INSERT {new}"],
                [delete, f"INSERT {new}", *detach],
                [delete, f"REPLACE {into} ({n}, {its_name})"],
                [f"REPLACE {into} ({n}, {its_name})"],
                [f"REPLACE {into} ({number}, {its_name})", f"REPLACE {new}"],
                [f"INSERT INTO jobs VALUES ({n})", f"REPLACE {new}"],
                [f"INSERT {into} ({number}, 'new{number}')"],
                [f"UPDATE {table} SET note = '{number}'"],
                [f"UPDATE {table} SET id = {number} WHERE id = {n}", f"INSERT {new}"],
                [
                    f"UPDATE {table} SET id = -id WHERE id < 3",
                    f"UPDATE {table} SET id = 3 + id WHERE id < 0",
                ],
            ]
        )
