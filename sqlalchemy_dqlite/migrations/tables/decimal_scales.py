"""Lets the rounding in CHECKs and generated columns follow the scales that a batch leaves."""

from __future__ import annotations

from dataclasses import replace

from dqlite_dbapi.sql.ddl import Definition, columns_of
from dqlite_dbapi.sql.identifiers import fold
from dqlite_dbapi.sql.rounding import scales_of, with_rounding, without_rounding

from .apply_operations import Change


def follow_scales(change: Change, before: Definition, *, only_marked: bool) -> None:
    """Write the rounding of each clause that has one, is new, or uses a column with a new scale.

    Other clauses stay as they are, like all that a batch does not name. `only_marked`: add no new
    rounding, as for `sqlite+dqlite://`.
    """
    table = change.table
    scales, old_scales = scales_of(table.columns), scales_of(before.columns)
    changed = {
        fold(column.name)
        for column in table.columns
        if scales.get(fold(column.name)) != old_scales.get(fold(column.source or ""))
    }
    names = change.columns.final_names
    old = {clause.renamed(names, table.name).text for clause, _ in before.clauses("CHECK", "AS")}

    for clause, column in list(table.clauses("CHECK", "AS")):
        used = {*map(fold, columns_of(clause, column)), fold(column.name if column else "")}
        is_new = clause in change.added or clause.text not in old
        is_marked = without_rounding(clause.text) != clause.text
        if not is_marked and (only_marked or not (is_new or used & changed)):
            continue
        generated = column.name if column and clause.kind == "AS" else None
        text = with_rounding(clause.text, scales, generated)
        if text != clause.text:
            new = replace(clause, text=text)
            table.exchange(clause, new)
            change.added[:] = [new if each is clause else each for each in change.added]
