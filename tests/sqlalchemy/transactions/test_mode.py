"""A connection commits when its settings say so, whatever came before.

Seeded sequences of steps are judged by what a second connection sees. `SEEDS=1000` runs more.
"""

from __future__ import annotations

import os
import random
from contextlib import closing, suppress
from typing import NamedTuple

import pytest
import sqlalchemy as sa
from alembic.util import CommandError
from sqlalchemy.orm import sessionmaker

import dqlite_dbapi
from sqlalchemy_dqlite import run_transaction
from tests.support import recipes
from tests.support.migrations import run_revisions

SEEDS = int(os.environ.get("SEEDS", "24"))
SCHEMES = ["dqlite", "dqlite+aio", "sqlite+dqlite", "sqlite+aiodqlite"]
STEPS = 8
LEVELS = ["AUTOCOMMIT", "SERIALIZABLE", "READ COMMITTED", "READ UNCOMMITTED"]
MODES = ["deferred", "immediate", "exclusive", "concurrent"]
ATTRIBUTES = {
    "autocommit": [True, False, -1],
    "isolation_level": [None, "", "DEFERRED", "IMMEDIATE", "EXCLUSIVE"],
}
REFUSED = [
    {"isolation_level": "SNAPSHOT"},
    {"isolation_level": "AUTOCOMMIT", "dqlite_begin": "soon"},
    {"isolation_level": "SERIALIZABLE", "dqlite_read_only": "yes"},
    {"isolation_level": "SNAPSHOT", "dqlite_read_only": True, "dqlite_begin": "immediate"},
]

pytestmark = pytest.mark.oldest


class Behaviour(NamedTuple):
    level: str
    write: str  #: what a rollback leaves of it
    ddl: str
    overlap: tuple[bool, bool, bool]  #: see `Program.overlap`
    savepoint_locks: bool


class Program:
    """A connection, with the steps that a program can take on it."""

    def __init__(self, engine, other, chance):
        self.engine, self.other, self.chance = engine, other, chance
        self.levels = LEVELS if engine.name == "sqlite" else [*LEVELS, "REPEATABLE READ"]
        self.connection = engine.connect()
        self.as_new = self.behaviour()

    @property
    def driver(self):
        return self.connection.connection.dbapi_connection

    # -- what a second connection sees

    def behaviour(self):
        seen = Behaviour(
            self.connection.get_isolation_level(),
            self.rolled_back("INSERT INTO log VALUES (1)", "DELETE FROM log"),
            self.rolled_back("CREATE TABLE new (x)", "DROP TABLE new"),
            self.overlap(),
            self.savepoint_locks(),
        )
        reports_autocommit = seen.level == "AUTOCOMMIT"
        assert reports_autocommit == (self.driver.isolation_level is None), seen
        assert seen.write != ("undone" if reports_autocommit else "stored"), seen
        if self.engine.name == "dqlite" and seen.level in ("SERIALIZABLE", "REPEATABLE READ"):
            has_other_written, has_read_changed, has_committed = seen.overlap
            assert not has_read_changed, seen
            assert not (has_other_written and has_committed), seen
        if self.connection.get_execution_options().get("dqlite_exactly_once"):
            # The member decides whether a concurrent transaction keeps the lock after its token.
            return seen._replace(overlap=seen.overlap[0] and seen.overlap[2], savepoint_locks=None)
        return seen

    def rolled_back(self, sql, clean_up):
        try:
            self.connection.exec_driver_sql(sql)
        except sa.exc.OperationalError as error:
            return error.orig.message
        finally:
            self.connection.rollback()
        with suppress(dqlite_dbapi.OperationalError):  # no such table
            if self.other.execute(clean_up).rowcount != 0:
                return "stored"
        return "undone"

    def overlap(self):
        """Whether the other can write after a read, the next read differs, and a write commits."""
        read = sa.text("SELECT n FROM stock")
        first = self.connection.scalar(read)
        has_other_written = self.other_writes()
        has_changed = False
        try:
            has_changed = self.connection.scalar(read) != first
            self.connection.exec_driver_sql("UPDATE stock SET n = ?", (first - 1,))
            self.connection.commit()
        except sa.exc.OperationalError:
            self.connection.rollback()
            return has_other_written, has_changed, False
        return has_other_written, has_changed, True

    def savepoint_locks(self):
        self.connection.begin_nested()
        is_locked = not self.other_writes()
        self.connection.rollback()
        return is_locked

    def other_writes(self):
        try:
            self.other.execute("UPDATE stock SET n = n - 1")
        except dqlite_dbapi.Busy:
            return False
        return True

    # -- steps that choose

    def set_level(self):
        level = self.chance.choice(self.levels)
        spelled = self.chance.choice([level, level.lower(), level.replace(" ", "_")])
        self.connection.execution_options(isolation_level=spelled)
        assert self.connection.get_isolation_level() == level

    def set_option(self):
        choices = [{"dqlite_begin": mode} for mode in MODES]
        for name in ("dqlite_read_only", "dqlite_exactly_once"):
            choices += [{name: True}, {name: False}]
        self.connection.execution_options(**self.chance.choice(choices))

    def set_attribute(self, name=None):
        name = name or self.chance.choice([*ATTRIBUTES])
        value = self.chance.choice(ATTRIBUTES[name])
        setattr(self.driver, name, value)
        assert getattr(self.driver, name) == value

    # -- steps that change nothing

    def write_back_attribute(self):
        name = self.chance.choice([*ATTRIBUTES])
        saved = getattr(self.driver, name)
        if self.chance.random() < 0.7:
            self.set_attribute(name)
        setattr(self.driver, name, saved)

    def write_back_level(self):
        saved = self.connection.get_isolation_level()
        if self.chance.random() < 0.7:
            self.set_level()
        self.connection.execution_options(isolation_level=saved)

    def refused_value(self):
        with pytest.raises(sa.exc.ArgumentError):
            self.connection.execution_options(**self.chance.choice(REFUSED))

    def refused_in_a_transaction(self):
        options = self.chance.choice(
            [{"isolation_level": "AUTOCOMMIT"}, {"dqlite_read_only": True}]
        )
        with self.connection.begin(), pytest.raises(sa.exc.InvalidRequestError):
            self.connection.execution_options(**options)

    def invalidate(self):
        if self.chance.random() < 0.3:
            self.connection.connection.invalidate()
        self.connection.invalidate()

    def disconnect(self):
        self.driver.close()
        with pytest.raises(sa.exc.DBAPIError) as caught:
            self.connection.exec_driver_sql("SELECT 1")
        assert caught.value.connection_invalidated
        self.connection.rollback()

    def reflect(self):
        bind = self.chance.choice([self.engine, self.connection])
        assert "stock" in sa.inspect(bind).get_table_names()
        self.connection.rollback()

    def run_transaction(self):
        def work(target):
            if self.chance.random() < 0.3:
                target.invalidate()
            target.execute(sa.text("UPDATE stock SET n = n + 1"))

        bind = self.chance.choice([self.engine, self.connection])
        with suppress(sa.exc.SQLAlchemyError):  # AUTOCOMMIT is refused, and read-only fails
            run_transaction(self.chance.choice([bind, sessionmaker(bind)]), work)
        self.connection.rollback()

    def migrate(self):
        def revision(op):
            op.execute("UPDATE stock SET n = n + 1")
            with op.get_context().autocommit_block():
                op.execute("UPDATE stock SET n = n + 1")

        self.other.execute("DROP TABLE IF EXISTS alembic_version")
        is_read_only = self.connection.get_execution_options().get("dqlite_read_only")
        with suppress(
            *(sa.exc.DBAPIError, CommandError, dqlite_dbapi.Error) if is_read_only else ()
        ):
            run_revisions(self.connection, [revision])
            self.connection.commit()
        self.connection.rollback()

    def return_to_pool(self):
        self.connection.close()
        self.connection = self.engine.connect()


CHOOSING = [Program.set_level, Program.set_option, Program.set_attribute]
NEUTRAL = [
    *(Program.write_back_attribute, Program.write_back_level, Program.refused_value),
    *(Program.refused_in_a_transaction, Program.invalidate, Program.disconnect, Program.reflect),
    *(Program.run_transaction, Program.migrate),
]


def random_engine(make_engine, chance):
    def pick(name, values):
        return {name: chance.choice(values)} if chance.random() < 0.5 else {}

    given = {**pick("autocommit", ATTRIBUTES["autocommit"]), **pick("begin", MODES)}
    if chance.random() < 0.5:
        given |= pick("isolation_level", ATTRIBUTES["isolation_level"])
    options = pick("isolation_level", LEVELS)
    engine = make_engine(connect_args=given, pool_use_lifo=True, **options)
    if chance.random() < 0.3:
        recipes.enforce_foreign_keys(engine)
    return engine.execution_options(**pick("isolation_level", LEVELS))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("scheme", "seed"), [(SCHEMES[seed % len(SCHEMES)], seed) for seed in range(SEEDS)]
)
def test_behaviour_follows_from_the_settings_alone(make_engine, url, scheme, seed):
    chance = random.Random(seed)
    with closing(dqlite_dbapi.connect(url, autocommit=True, busy_timeout=0)) as other:
        other.executescript(
            "CREATE TABLE log (x); CREATE TABLE stock (n); INSERT INTO stock VALUES (100)"
        )
        program = Program(random_engine(make_engine, chance), other, chance)
        try:
            before, taken = program.as_new, []
            for _ in range(STEPS):
                step = chance.choice([*CHOOSING, *CHOOSING, *NEUTRAL, Program.return_to_pool])
                taken.append(step.__name__)
                step(program)
                after = program.behaviour()
                if step not in CHOOSING:
                    assert after == (before if step in NEUTRAL else program.as_new), taken
                before = after
        finally:
            program.connection.close()
