"""Prevents triggers that a batch has preserved from changing rows unnoticed.

A revision for SQLite counts on its triggers being gone after a batch: it fills a column, and then
creates them again. With the dialects named `sqlite`, they are suspended until the run ends, but
only inside its transactions, so that they keep firing for other clients.

Otherwise they fire, and a revision that creates one again gets a warning or an error.
"""

# ruff: noqa: S608 - names are quoted
from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from itertools import product
from typing import TYPE_CHECKING, Any

from sqlalchemy.engine import Dialect

from dqlite_dbapi.core.control import PROCEED, Steps
from dqlite_dbapi.errors import SQLITE_ERROR, IntegrityError, OperationalError
from dqlite_dbapi.sql import Kind, Statement, quoted
from dqlite_dbapi.sql.identifiers import fold, literal, names_in
from dqlite_dbapi.sql.names import scan

from ..common.log import log
from ..common.strict_mode import OPT_OUT, follows_sqlite, is_strict, refuse
from .recreated_objects import CreateDDL, find_replaced, parse_create, replacing
from .trigger_suspension import SUSPENDED, may_fire, resumed, suspended, verb
from .unfinished import Unfinished

if TYPE_CHECKING:
    from alembic.operations.batch import BatchOperationsImpl

_TRIGGERS = "SELECT sql FROM main.sqlite_master WHERE type = 'trigger' AND {} ORDER BY rowid"
_MAY_BE_SUSPENDED = f"instr(sql, {literal(SUSPENDED)})"
_VIRTUAL = "SELECT name FROM main.sqlite_master WHERE type = 'table' AND rootpage = 0"


class BatchTracker:
    """Tracks the batches and writes of one migration. All names are case-folded.

    `run` returns the rows of a statement on the migration's connection; `run_steps` runs steps.
    """

    def __init__(
        self,
        run: Callable[[str], list[Any]],
        run_steps: Callable[[Steps[None]], None],
        dialect: Dialect,
    ) -> None:
        self._run_steps = run_steps
        self.run = run
        self.dialect = dialect
        self.unfinished = Unfinished(run, dialect)
        self.changed_tables: set[str] = set()  #: by an operation, in a batch or not
        #: The triggers that would be gone on SQLite, by name.
        self.kept: dict[str, CreateDDL] = {}
        self.paused: set[str] = set()  #: the triggers that were suspended since `finish`
        self.has_suspended = False  #: whether `suspend` is in effect in the open transaction
        self.is_shared = False  #: whether commits leave it in effect, for a second connection
        self._rebuilt: set[str] = set()  # the tables that Alembic would have rebuilt
        self._copied: set[str] = set()  # those of them with `copy_from`
        self._writes: dict[str, set[str]] = defaultdict(set)  # by table, their words and columns
        self._revision_writes: dict[str, set[str]] = defaultdict(set)  # of the current revision
        self._replaced: set[str] = set()  # the triggers that an equal one has replaced
        self._fired: dict[object, CreateDDL] = {}  # by meaning: kept, fired, and dropped IF EXISTS
        self._added: list[CreateDDL] = []  # the new triggers that replace none
        self.is_own = False  #: whether statements are ours, and not the revision's

    def begin_revision(self) -> None:
        """Reset the state, so that the next revision behaves as if it ran alone."""
        self._revision_writes.clear()
        self._fired.clear()
        if not follows_sqlite(self.dialect):
            self.kept.clear()

    @contextmanager
    def batch(self, table: str, options: BatchOperationsImpl | None) -> Iterator[Unfinished]:
        """Enclose the statements that change a table.

        `options` has the arguments of `batch_alter_table` if Alembic would rebuild it, else None.
        """
        table = fold(table)
        self.changed_tables.add(table)
        if options is not None:
            self._rebuilt.add(table)
            if options.copy_from is not None:
                self._copied.add(table)
            if all(fold(each.table) != table for each in self.kept.values()):
                self._writes.pop(table, None)  # these fire the triggers on SQLite too
                self._revision_writes.pop(table, None)
        if self.paused:  # a renamed column has to reach the UPDATE OF of a suspended trigger too
            self._run_steps(self.resume(table))

        self.is_own = True
        try:
            yield self.unfinished
        finally:
            self.is_own = False
            self.has_suspended = False
            self.is_shared = False

        if options is not None:
            stored = _parse_rows(self.run(_TRIGGERS.format(_is_on(table))))
            self.kept |= {fold(each.name): each for each in stored}

    def suspend(self) -> Steps[None]:
        """Suspend the kept triggers, except those that update a full-text table."""
        if self.has_suspended or self.is_own or not (self.kept and follows_sqlite(self.dialect)):
            return
        virtual = {fold(name) for (name,) in (yield _VIRTUAL)}
        is_kept = f"name COLLATE NOCASE IN ({', '.join(map(literal, self.kept))})"
        rows = yield _TRIGGERS.format(is_kept)

        # Parsing is slow, and most of them are still as the last call has left them.
        paused = (each for name, each in self.kept.items() if name in self.paused)
        unchanged = {each.sql for each in paused if each.is_suspended}
        for each in _parse_rows([row for row in rows if row[0] not in unchanged]):
            if not virtual & scan(each.sql).written:
                yield from self._redefine(each, suspended(resumed(each.sql)))
        self.has_suspended = True

    @property
    def needs_sharing(self) -> bool:
        """Whether a second connection would fire triggers that are gone on SQLite."""
        return bool(self.kept) and follows_sqlite(self.dialect) and not self.is_shared

    def share(self) -> Steps[None]:
        """Let the commits of this revision store the triggers as suspended."""
        yield from self.suspend()
        self.is_shared = True
        if names := [each.name for each in self.kept.values() if each.is_suspended]:
            log.warning(
                "a batch loses these triggers on SQLite, so they now fire for no connection: %s."
                " If this run is killed, they stay suspended until a run succeeds",
                ", ".join(names),
            )

    def resume(self, table: str | None = None) -> Steps[None]:
        """Let the suspended triggers fire again, also those of an earlier run that was killed."""
        self.has_suspended = False
        self.is_shared = False
        where = _MAY_BE_SUSPENDED if table is None else f"{_is_on(table)} AND {_MAY_BE_SUSPENDED}"
        for each in _parse_rows((yield _TRIGGERS.format(where))):
            if each.is_suspended:
                yield from self._redefine(each, resumed(each.sql))

    def finish(self) -> None:
        """Resume the triggers, and warn of those that have missed writes or are now doubled."""
        self._run_steps(self.resume())
        for name, each in self.kept.items():
            if name in self.paused and may_fire(each.sql, self._writes[fold(each.table)]):
                log.warning(
                    "trigger %s has not fired for the migration's writes to %s, since a batch"
                    " loses it on SQLite. It fires again from now on",
                    each.name,
                    each.table,
                )
        self.paused = set()

        added, self._added = self._added, []
        for new, old in product(added, self.kept.values()):
            same_verb = verb(new.sql) == verb(old.sql)
            if same_verb and fold(new.table) == fold(old.table) and fold(new.name) not in self.kept:
                message = "trigger %s, which a batch loses on SQLite, fires beside the new %s"
                log.warning(message, old.name, new.name)

    def execute(self, statement: Statement) -> Steps[None]:
        """Run a statement of the program that may change rows or tables."""
        new = parse_create(statement.text)
        if new is not None:
            yield from self._create(new)
            return

        if statement.verb == "DROP" and not self.is_own:
            names = names_in(statement.text) - {"drop", "if", "exists", "main"}
            for name, kept in list(self.kept.items()):
                if names in ({"trigger", name}, {"table", fold(kept.table)}):
                    del self.kept[name]
                    has_fired = may_fire(kept.sql, self._writes[fold(kept.table)])
                    if has_fired and "exists" in names_in(statement.text):
                        self._fired[kept.meaning] = kept
            if any(names == {"trigger", name} for name in self._replaced):
                return

        if statement.verb == "ALTER" and not self.is_own:
            yield from self._alter()
            self.unfinished.note_ddl(statement.text)
            return

        is_write = statement.kind is Kind.WRITE and not self.is_own
        write = scan(statement.text if is_write else "")
        tables, words, columns = write.written, write.keywords, write.assigned
        try:
            yield PROCEED
        except IntegrityError as error:
            is_rebuilt = self._rebuilt & tables or (self._rebuilt and self.is_own)
            if is_rebuilt and follows_sqlite(self.dialect) and error.message.startswith("CHECK"):
                error.hint = f"if this CHECK has no name, a batch loses it on SQLite. {OPT_OUT}"
            raise
        if statement.verb == "DROP" and not self.is_own:
            self.unfinished.note_ddl(statement.text)
        names = {*columns, *map(fold, words)}
        for table, writes in product(tables, (self._writes, self._revision_writes)):
            writes[table] |= names

    def _alter(self) -> Steps[None]:
        """Run an ALTER TABLE, without the suspended triggers that SQLite objects to."""
        while True:
            try:
                yield PROCEED
            except OperationalError as error:
                for each in self.kept.values():
                    head = f"error in trigger {each.name}"
                    is_named = error.message.startswith((f"{head}: ", f"{head} after "))
                    if is_named and each.is_suspended:
                        yield self.drop_broken(each.name, error.message)
                        break
                else:
                    raise
            else:
                return

    def drop_broken(self, name: str, reason: str) -> str:
        """Log that a kept trigger is broken, and return the statement that drops it."""
        message = "trigger %s no longer works (%s), and is dropped as on SQLite: %s"
        log.warning(message, name, reason, resumed(self.kept.pop(fold(name)).sql))
        return f"DROP TRIGGER main.{quoted(name)}"

    def _create(self, new: CreateDDL) -> Steps[None]:
        old = yield from find_replaced(new)
        if new.kind == "trigger" and not self.is_own:
            old = old or (yield from self._find_equivalent(new))
            kept = self.kept.pop(fold((old or new).name), None)
            if fired := self._fired.pop(new.meaning, None):
                yield from self._require_not_fired(fired)
            elif former := old or kept:  # IF NOT EXISTS leaves an equal one in place
                yield from self._require_not_fired(former)
                self._replaced.add(fold(former.name))
            elif follows_sqlite(self.dialect):
                self._added.append(new)
            self._replaced.discard(fold(new.name))

        if old is not None and old.is_unique and not new.is_unique and is_strict(self.dialect):
            lost_in = self._rebuilt if old.is_always_lost else self._copied
            if fold(new.table) not in lost_in:
                hint = f"it is UNIQUE, and the new one is not: drop it first. {OPT_OUT}"
                raise OperationalError(
                    f"index {new.name} already exists", code=SQLITE_ERROR, hint=hint
                )

        yield from replacing(old, new)
        if old is not None and old.meaning != new.meaning and not old.is_suspended:
            log.warning("the new %s %s replaces this one: %s", new.kind, new.name, old.sql)
        elif old is not None:
            log.info("the new %s %s replaces the former one", new.kind, new.name)

    def _find_equivalent(self, new: CreateDDL) -> Steps[CreateDDL | None]:
        """Return the kept trigger that `new` restores under another name."""
        for old in _parse_rows((yield _TRIGGERS.format(_is_on(new.table)))):
            if old.meaning == new.meaning and fold(old.name) != fold(new.name):
                if fold(old.name) in self.kept or old.is_suspended:
                    return old
                log.warning("trigger %s equals %s, so both fire: drop one", new.name, old.name)
        return None

    def _require_not_fired(self, old: CreateDDL) -> Steps[None]:
        """Refuse a trigger that may have changed its table in this revision; warn of any other."""
        table = fold(old.table)
        if not may_fire(old.sql, self._writes[table]):
            return

        problem = (
            f"the revision creates trigger {old.name} again, but batches keep triggers on dqlite,"
            f" so it was in force for the migration's writes to {old.table}"
        )
        hint = "Drop the trigger before these writes"
        is_recent = may_fire(old.sql, self._revision_writes[table])
        if not is_recent or table not in scan(old.sql).written:
            log.warning("%s. %s, if it must not fire for them", problem, hint)
        elif (yield f"SELECT 1 FROM {quoted(old.table)} LIMIT 1"):
            refuse(self.dialect, problem, hint)

    def _redefine(self, old: CreateDDL, sql: str) -> Steps[None]:
        new = replace(old, sql=sql)
        self.kept[fold(old.name)] = new
        self.paused.add(fold(old.name))
        if new != old:
            yield from replacing(old, new, sql)


def _is_on(table: str) -> str:
    """Return the condition for a table's triggers. `tbl_name` is spelled as in each of them."""
    return f"tbl_name = {literal(table)} COLLATE NOCASE"


def _parse_rows(rows: list[Any]) -> list[CreateDDL]:
    return [parsed for (sql,) in rows if (parsed := parse_create(sql)) is not None]
