"""Records the FOR UPDATE clauses of a statement, which `for_update` then carries out."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from sqlalchemy import CompoundSelect

from ...common import internals

if TYPE_CHECKING:
    from sqlalchemy import FromClause, GenerativeSelect
    from sqlalchemy.sql.compiler import SQLCompiler

#: Marks the LIMIT of each SELECT with SKIP LOCKED, and is replaced if all rows are locked.
SKIPPING_LIMIT = "LIMIT /* SKIP LOCKED */"


@dataclass
class RowLocks:
    """What the FOR UPDATE clauses of one statement ask for."""

    #: What they want if rows are locked: "wait", "fail" or "skip".
    if_locked: set[str] = field(default_factory=set)
    #: What the SELECTs with SKIP LOCKED read.
    skips_in: list[FromClause] = field(default_factory=list)


def record(compiler: SQLCompiler, select: GenerativeSelect, locks: RowLocks) -> str:
    """Add a SELECT's clause to `locks`, and return the SQL that stands for it."""
    if not _skips(compiler, select):
        clause = internals.for_update_of(select)
        locks.if_locked.add("fail" if clause is not None and clause.nowait else "wait")
        return ""

    locks.if_locked.add("skip")
    locks.skips_in += compiler.stack[-1]["asfrom_froms"]
    return "" if internals.has_limit(select) else f"\n {SKIPPING_LIMIT} -1"


def marked(compiler: SQLCompiler, select: GenerativeSelect, limit: str) -> str:
    """Return the LIMIT clause of a SELECT, with the mark if the SELECT skips locked rows."""
    return limit.replace("LIMIT", SKIPPING_LIMIT, 1) if _skips(compiler, select) else limit


def _skips(compiler: SQLCompiler, select: GenerativeSelect) -> bool:
    """Whether a SELECT has SKIP LOCKED, and may have a LIMIT: a part of a UNION may not."""
    for_update = internals.for_update_of(select)
    if for_update is None or not for_update.skip_locked:
        return False
    return not any(isinstance(each["selectable"], CompoundSelect) for each in compiler.stack[-2:-1])
