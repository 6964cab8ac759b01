"""The table that compares this checkout with the one of `--baseline`."""

from __future__ import annotations

from collections.abc import Sequence
from types import ModuleType
from typing import Any

from benchmarks import measurement, writers
from benchmarks.measurement import Figures, rate, rate_cells

HEADS = (
    *("case", "this checkout, a second", "baseline, a second", "ratio", "lowest and highest ratio"),
    "ratio to PostgreSQL: this, baseline",
    "99th percentile in ms: this, baseline",
    "ratio of the members' processor time",
)


def _row(key: str, ours: Figures, baseline: Figures, postgres: Figures | None) -> list[str]:
    both = (ours, baseline)
    return [
        key,
        *rate_cells(ours, baseline),
        ", ".join(f"{rate(side) / rate(postgres):.2f}" for side in both) if postgres else "",
        ", ".join(f"{side['p99'] * 1e3:.1f}" for side in both),
        f"{ours['costs']['cpu'] / baseline['costs']['cpu']:.2f}" if "costs" in ours else "",
    ]


def _rows(cases: dict[str, dict[str, Figures]], names: ModuleType) -> list[list[str]]:
    """`names`: the module that has measured the cases, and names their contestants."""
    return [
        _row(key, sides[names.OURS], sides[names.BASELINE], sides.get(names.POSTGRES))
        for key, sides in cases.items()
        if names.OURS in sides and names.BASELINE in sides
    ]


def tables(report: dict[str, Any]) -> dict[str, tuple[Sequence[str], list[list[str]]]]:
    """Heads and rows of the table, if it has any."""
    cells = {key: cell["contestants"] for key, cell in report["writers"].items()}
    rows = _rows(cells, writers) + _rows(report["modelled"] | report["commits"], measurement)
    return {"baseline": (HEADS, rows)} if rows else {}
