"""Plans the ALTER TABLE statements that change a table without a rebuild."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.ddl import Clause, Column, Definition, columns_of
from dqlite_dbapi.sql.identifiers import fold, normalized, parentheses

#: The first version of SQLite that can drop a column safely.
DROPS_COLUMNS = (3, 35, 5)
#: The first that can add and drop NOT NULL and CHECK.
ALTERS_CONSTRAINTS = (3, 53)


class NeedsRebuildError(Exception):
    """ALTER TABLE cannot make a change; the argument says which."""


class Step(NamedTuple):
    """One action of an ALTER TABLE: the SQL after the table's name.

    For a new constraint, `violation` is true of the rows that break it, and `failure` the message.
    """

    sql: str
    violation: str | None = None
    failure: str = ""


class Plan(NamedTuple):
    """Statements, and the definition that they result in."""

    steps: list[Step]
    result: Definition


def plan(old: Definition, new: Definition, version: tuple[int, ...]) -> Plan:
    """Return the statements for SQLite `version`, or raise `NeedsRebuildError`.

    The `source` of a column of `new` is its name in `old`, which must be its name in `new`, too.
    """
    new = _with_inline_constraints(new)
    kept = [column for column in new.columns if column.source is not None]
    kept_names = {fold(column.name) for column in kept}
    before = [column for column in old.columns if fold(column.name) in kept_names]
    if [c.name for c in before] != [c.name for c in new.columns[: len(kept)]]:
        raise NeedsRebuildError("change the order of columns")
    if old.option_set != new.option_set:
        raise NeedsRebuildError("change STRICT or WITHOUT ROWID")

    drops, adds = _constraint_steps(old, None, old.constraints, new.constraints)
    for source, target in zip(before, kept, strict=True):
        if normalized(source.type) != normalized(target.type):
            raise NeedsRebuildError(f"change the type of {target.name}")
        more_drops, more_adds = _constraint_steps(old, target, source.clauses, target.clauses)
        drops += more_drops
        adds += more_adds
    if (drops or adds) and version < ALTERS_CONSTRAINTS:
        raise NeedsRebuildError("change a constraint before SQLite 3.53")

    # From the last to the first, since a computed column mostly follows the ones it uses.
    for column in reversed([each for each in old.columns if fold(each.name) not in kept_names]):
        if version < DROPS_COLUMNS or column.find("PRIMARY") or column.find("UNIQUE"):
            raise NeedsRebuildError(f"drop the column {column.name}")
        drops.append(Step(f"DROP COLUMN {column.head}"))
    for column in new.columns[len(kept) :]:
        if column.find("PRIMARY") or column.find("UNIQUE"):
            raise NeedsRebuildError(f"add the key {column.name}")
        drops.append(Step(f"ADD COLUMN {column.text}"))
    return Plan(drops + adds, new)


def needs_empty_table(column: Column) -> bool:
    """Whether SQLite adds a column only to an empty table, since it would have to fill it."""
    if any(clause.body[-1].upper == "STORED" for clause in column.find("AS")):
        return True
    for clause in column.find("DEFAULT"):
        value = [token for token in clause.body[1:] if token.text not in ("(", ")")]
        if value[0].text in ("+", "-"):
            del value[0]
        if value[0].upper != "CAST" and (len(value) > 1 or value[0].upper.startswith("CURRENT_")):
            return True
        if value[0].kind == "word" and value[0].upper not in ("NULL", "TRUE", "FALSE", "CAST"):
            return next(parentheses(clause.body), None) is not None  # a function without arguments
    return False


def _with_inline_constraints(table: Definition) -> Definition:
    """Move foreign keys and checks of one new column into it, where ADD COLUMN accepts them."""
    table = table.renamed({})
    for clause in list(table.constraints):
        used = {table.column(name) for name in columns_of(clause, None)}
        column = used.pop() if len(used) == 1 else None
        if column is None or column.source is not None or clause.kind not in ("CHECK", "FOREIGN"):
            continue

        text = clause.text
        if clause.kind == "FOREIGN":
            at = next(n for n, token in enumerate(clause.body) if token.upper == "REFERENCES")
            text = text[: clause.body[0].start] + clause.text_from(at)
        table.exchange(clause)
        column.clauses.append(replace(clause, text=text, lead=" ", trail=""))
    return table


def _constraint_steps(
    table: Definition, column: Column | None, old: Sequence[Clause], new: Sequence[Clause]
) -> tuple[list[Step], list[Step]]:
    """The statements that remove and that add clauses of a column, or constraints of the table."""
    drops = []
    adds = []

    for clause in _missing(old, new):
        if clause.kind == "NOT NULL" and column is not None:
            drops.append(Step(f"ALTER COLUMN {column.head} DROP NOT NULL"))
        elif clause.kind == "CHECK" and clause.name and _is_unique(table, clause.name):
            drops.append(Step(f"DROP CONSTRAINT {quoted(clause.name)}"))
        else:
            raise NeedsRebuildError(f"remove {_describe(clause, column)}")

    for clause in _missing(new, old):
        if clause.kind == "NOT NULL" and column is not None:
            failure = f"NOT NULL constraint failed: {table.name}.{column.name}"
            sql = f"ALTER COLUMN {column.head} SET {clause.text_from(0)}"
            adds.append(Step(sql, f"{quoted(column.name)} IS NULL", failure))
        elif clause.kind == "CHECK" and column is None:
            tokens = next(parentheses(clause.body))
            condition = clause.text[tokens[0].start : tokens[-1].end]
            failure = f"CHECK constraint failed: {clause.name or condition}"
            adds.append(Step(f"ADD {clause.text}", f"NOT ({condition})", failure))
        else:
            raise NeedsRebuildError(f"add {_describe(clause, column)}")
    return drops, adds


def _is_unique(table: Definition, name: str) -> bool:
    """Whether exactly one constraint of the table has this name."""
    return sum(fold(clause.name or "") == fold(name) for clause, _ in table.clauses()) == 1


def _missing(clauses: Sequence[Clause], others: Sequence[Clause]) -> list[Clause]:
    """Return those of `clauses` that are not in `others`."""
    rest = [(fold(clause.name or ""), clause.meaning) for clause in others]
    missing = []
    for clause in clauses:
        if (fold(clause.name or ""), clause.meaning) in rest:
            rest.remove((fold(clause.name or ""), clause.meaning))
        else:
            missing.append(clause)
    return missing


def _describe(clause: Clause, column: Column | None) -> str:
    label = {"PRIMARY": "PRIMARY KEY", "FOREIGN": "FOREIGN KEY"}.get(clause.kind, clause.kind)
    if clause.name is not None:
        return f"the {label} constraint {clause.name}"
    return f"the {label} of {', '.join(columns_of(clause, column)) or 'the table'}"
