"""The cases and tables of small commits on emulated disks and networks: rates, and their costs."""

from __future__ import annotations

from collections.abc import Sequence

from benchmarks.emulation import FLUSH, LOCAL, VOLUME
from benchmarks.measurement import BASELINE, OURS, POSTGRES, Case, Figures, Summary, rate_cells
from benchmarks.workloads import WORKLOADS

_CONDITIONS = {"local": LOCAL, "flush": FLUSH, "volume": VOLUME}
#: The title, the workload, and its conditions.
_ROWS = (
    ("orders, INSERT and commit, 1 client", "orders-1", ("flush", "volume")),
    ("orders, INSERT and commit, 16 clients", "orders-16", ("local",)),
    ("orders, autocommit, 16 clients", "orders-autocommit", ("flush", "volume")),
    ("a plain table, INSERT and commit, 16 clients", "plain", ("flush",)),
    ("a plain table, `begin=concurrent`, 16 clients", "plain-concurrent", ("flush",)),
    ("a plain table, 100 rows in autocommit, 16 clients", "bulk", ("flush",)),
    ("the job queue, 8 workers", "queue", ("flush",)),
    ("the job queue, UPDATE ... RETURNING in autocommit", "queue-autocommit", ("flush",)),
    ("a sale, four writes and commit, 16 clients", "sale", ("flush",)),
    ("a sale, `begin=concurrent&ordered_keys=false`", "sale-concurrent", ("flush",)),
    ("a sale, `execute_batch` or psycopg's pipeline", "sale-batch", ("flush",)),
    ("TechEmpower: 20 updates", "techempower-updates", ("flush",)),
)
#: By their keys for `--case`.
CASES = {
    f"commits-{workload}-{name}": Case(f"{title}; {name}", workload, _CONDITIONS[name], seconds=3)
    for title, workload, names in _ROWS
    for name in names
}

SIDES = {OURS: "dqlite", BASELINE: "baseline", POSTGRES: "PostgreSQL"}
RATE_HEADS = (
    *("work; disk and network", "dqlite, a second", "PostgreSQL, a second", "ratio"),
    *("lowest and highest ratio", "99th percentile in ms: dqlite, PostgreSQL"),
)
#: By the name of a counter: its heading, the factor to that unit, and the decimals.
COSTS = {
    "flushes": ("flushes", 1, 2),
    "disk_bytes": ("kB to the leader's disk", 1e-3, 1),
    "follower_bytes": ("kB to a follower", 1e-3, 1),
    "cpu": ("servers' processor time, µs", 1e6, 0),
}
COST_HEADS = (
    *("for one commit", "side"),
    *(heading for heading, _, _ in COSTS.values()),
    "checkpoints in all turns",
)


def _rate_row(case: Case, ours: Figures, theirs: Figures | None) -> list[str]:
    latencies = ", ".join(f"{side['p99'] * 1e3:.1f}" for side in (ours, theirs) if side)
    return [case.title, *rate_cells(ours, theirs), latencies]


def _cost_row(case: Case, name: str, side: Figures) -> list[str]:
    commits = WORKLOADS[case.workload].commits
    row = [case.title if name == OURS else "", SIDES[name]]
    for counter, (_, factor, decimals) in COSTS.items():
        cost = side["costs"].get(counter)
        row.append("" if cost is None else f"{cost * factor / commits:,.{decimals}f}")
    return [*row, "" if name == POSTGRES else str(side["checkpoints"])]


def tables(
    summary: Summary, *, with_baseline: bool = False
) -> dict[str, tuple[Sequence[str], list[list[str]]]]:
    """Heads and rows of the tables, if they have any, by the name of their mark in a page."""
    names = [name for name in SIDES if with_baseline or name != BASELINE]
    rates = []
    costs = []
    for key, sides in summary.items():
        if OURS in sides:
            rates.append(_rate_row(CASES[key], sides[OURS], sides.get(POSTGRES)))
            costs += [_cost_row(CASES[key], name, sides[name]) for name in names if name in sides]

    return {"commits": (RATE_HEADS, rates), "commit costs": (COST_HEADS, costs)} if rates else {}
