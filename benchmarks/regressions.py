"""Finds the rows in which this checkout is slower than the baseline (`--compare`).

A report has in `compared` the labels to compare, by the key of their case. `repeated` has the
figures of a second measurement, for the cases that had lost in the first.
"""

from __future__ import annotations

import statistics
from collections.abc import Iterator
from operator import truediv
from pathlib import Path
from typing import Any, NamedTuple

from rich.markup import escape
from rich.table import Table

from benchmarks.contestants import BUILT, AbsentError, baseline_of
from benchmarks.key_cases import KEYS
from tests.releases import builds

MAX_LOSS = 0.15
HEADS = ("case", "contestant", "speed, new/old", "range of the rounds", "measured again", "result")


class Speed(NamedTuple):
    """How fast this checkout is, as a multiple of the baseline; and its range over the rounds."""

    ratio: float
    lowest: float
    highest: float

    @property
    def has_lost(self) -> bool:
        """Whether it has lost more than `MAX_LOSS`."""
        return self.ratio < 1 - MAX_LOSS


class Missing(NamedTuple):
    """Why a row has no `Speed`."""

    reason: str
    is_baseline: bool = False  #: whether it is the baseline that has failed


class Row(NamedTuple):
    """One contestant in one case."""

    key: str
    label: str
    first: Speed | Missing
    second: Speed | Missing | None

    @property
    def has_lost(self) -> bool:
        """Whether it has lost, and no second measurement shows that this was noise."""
        last = self.second if isinstance(self.second, Speed) else self.first
        return all(isinstance(each, Speed) and each.has_lost for each in (self.first, last))

    @property
    def has_failed(self) -> bool:
        """Whether it fails the comparison. Only a row of no key case may be new to the baseline."""
        if isinstance(self.first, Missing):
            return not self.first.is_baseline or self.key in KEYS
        return self.has_lost

    @property
    def remark(self) -> str:
        """What a reader has to know about it, if anything."""
        if isinstance(self.first, Missing):
            what = "the baseline cannot run it" if self.first.is_baseline else "not measured"
            return f"{what}: {self.first.reason}"
        return f"has lost {1 - self.first.ratio:.0%}" if self.has_lost else ""


def last_release() -> Path:
    """Build the last release, and return a folder that serves as its checkout."""
    if reason := builds.missing_history(builds.LAST.commit):
        raise AbsentError(reason)
    folder = BUILT / f"release-{builds.LAST.version}"
    builds.interpreter(builds.LAST, folder / ".venv")
    return folder


def _of_times(new: list[float], old: list[float]) -> Speed:
    """Compare round by round, as the goals do."""
    ratios = list(map(truediv, old, new, strict=False))
    return Speed(statistics.median(ratios), min(ratios), max(ratios))


def _of_rates(new: list[float], old: list[float]) -> Speed:
    """Compare the means. A median would hide the rounds that have a checkpoint."""
    ratios = list(map(truediv, new, old, strict=False))
    return Speed(statistics.mean(new) / statistics.mean(old), min(ratios), max(ratios))


def _speed(figures: dict[str, Any], key: str, label: str) -> Speed | Missing | None:
    """Return the result for one row, or None if its case was not measured."""
    if (case := (figures["cases"] | figures["writers"]).get(key)) is not None:
        sides, errors = case["contestants"], case["absent"]
    elif (sides := (figures["modelled"] | figures["commits"]).get(key)) is not None:
        if "error" in sides:
            return Missing(sides["error"], sides.get("in_baseline", False))
        errors = {}
    else:
        return None

    old = baseline_of(label)
    for name in (label, old):
        if name in errors or name not in sides:
            reason = errors.get(name) or errors.get("all") or f"{name} is absent"
            return Missing(reason, is_baseline=name == old and name in errors)

    compare = _of_times if key in figures["cases"] else _of_rates
    return compare(sides[label]["rounds"], sides[old]["rounds"])


def rows(report: dict[str, Any]) -> Iterator[Row]:
    """Yield every row that was chosen, whether it was measured or not."""
    for key, labels in report["compared"].items():
        left_out = Missing(report["absent"].get(key, "the run was stopped"))
        for label in labels:
            first = _speed(report, key, label) or left_out
            yield Row(key, label, first, _speed(report["repeated"], key, label))


def render(found: list[Row]) -> Table:
    """Return the table of all rows."""
    table = Table(*HEADS)
    for row in found:
        first, second = row.first, row.second
        table.add_row(
            row.key,
            row.label,
            f"{first.ratio:.2f}" if isinstance(first, Speed) else "",
            f"{first.lowest:.2f} to {first.highest:.2f}" if isinstance(first, Speed) else "",
            f"{second.ratio:.2f}" if isinstance(second, Speed) else "",
            escape(row.remark),
        )
    return table
