"""Removes the unnamed constraints that a revision replaces.

Alembic cannot drop such a constraint on SQLite, and its rebuild loses an unnamed CHECK. So
revisions state the new rule and do not mention the old one, which must not stay in force beside it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from itertools import dropwhile, groupby

from dqlite_dbapi.sql.ddl import Clause, Column, Definition, columns_of
from dqlite_dbapi.sql.identifiers import fold, unquoted

from ..common.log import log


def used_by(clause: Clause, column: Column | None = None) -> set[str]:
    """Return the folded names of the columns that a constraint covers."""
    return set(map(fold, columns_of(clause, column)))


def is_same_key(old: Clause, column: Column | None, new: Clause) -> bool:
    """Whether two keys cover the same columns, whatever their names and actions."""
    if old.kind != new.kind or new.kind not in ("PRIMARY", "UNIQUE", "FOREIGN"):
        return False
    if [*map(fold, columns_of(old, column))] != [*map(fold, columns_of(new, None))]:
        return False
    if new.kind != "FOREIGN":
        return old.has("COLLATE") == new.has("COLLATE")
    first, second = ([fold(unquoted(token)) for token in key.parent[1]] for key in (old, new))
    is_same_parent = fold(old.parent[0]) == fold(new.parent[0])
    return is_same_parent and (first == second or not first or not second)


def remove_keys(table: Definition, new: Clause, added: Collection[Clause]) -> None:
    """Remove the keys without a name that `new` restates, apart from those in `added`."""
    for old, column in list(table.clauses("UNIQUE", "FOREIGN")):
        if old.name is None and old not in added and is_same_key(old, column, new):
            table.exchange(old)
            report = log.info if _actions(old) == _actions(new) else log.warning
            report("in %s, %s replaces %s", table.name, new.text, old.text)


def _actions(key: Clause) -> list[str]:
    """What follows the columns of a key, such as ON DELETE CASCADE."""
    words = (token.upper for token in key.body)
    return list(dropwhile(lambda word: word not in ("ON", "NOT", "DEFERRABLE"), words))


def remove_checks(
    table: Definition, is_replaced: Callable[[set[str]], bool], added: Collection[Clause], by: str
) -> None:
    """Remove each CHECK without a name for whose columns `is_replaced` is true, and log that."""
    for old, column in list(table.clauses("CHECK")):
        used = used_by(old, column)
        is_new = old in added or (column is not None and column.source is None)
        if old.name is None and not is_new and used and is_replaced(used):
            table.exchange(old)
            if all(old.meaning != clause.meaning for clause in added):
                log.warning("in %s, %s replaces %s", table.name, by, old.text)


def remove_widened(table: Definition, new: Clause, added: Collection[Clause]) -> None:
    """Remove each CHECK without a name whose condition `new` repeats as one side of an OR."""
    sides = _alternatives(new)
    for old, _ in list(table.clauses("CHECK")):
        if old.name is None and old not in added and _alternatives(old) < sides:
            table.exchange(old)
            log.info("in %s, %s replaces %s", table.name, new.text, old.text)


def _alternatives(check: Clause) -> set[tuple[str, ...]]:
    """The words of a CHECK's condition between its ORs, without parentheses."""
    words = (word for word in check.meaning[1:] if word not in ("(", ")"))
    return {tuple(side) for is_or, side in groupby(words, "or".__eq__) if not is_or}


def in_list_checks(table: Definition, column: Column) -> list[tuple[Clause, int]]:
    """Return each `CHECK (column IN (...))` without a name, and the length of its longest value."""
    checks = []
    for check, _ in table.clauses("CHECK"):
        listed = check.body[5:-2]
        is_list = check.meaning[:5] == ("check", "(", fold(column.name), "in", "(")
        is_only_term = listed and len(check.references) == 1 and all(t.depth > 1 for t in listed)
        if check.name is None and is_list and is_only_term:
            checks.append((check, max(len(unquoted(token)) for token in listed)))
    return checks
