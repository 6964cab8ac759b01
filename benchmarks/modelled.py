"""The cases and the table of the workloads that others defined."""

from __future__ import annotations

from collections.abc import Sequence

from benchmarks.emulation import Conditions
from benchmarks.measurement import CONCURRENT, OURS, POSTGRES, Case, Summary, rate_cells

#: By their keys for `--case`.
CASES = {
    "modelled-techempower-single": Case("TechEmpower: one query", "techempower-single"),
    "modelled-techempower-queries": Case("TechEmpower: 20 queries", "techempower-queries"),
    "modelled-techempower-updates": Case("TechEmpower: 20 updates", "techempower-updates"),
    "modelled-pgbench-narrow": Case("pgbench: 1,000 rows of one number", "pgbench-narrow"),
    "modelled-pgbench-wide": Case("pgbench: 600 rows of 12 columns", "pgbench-wide"),
    "modelled-pgbench-blobs": Case("pgbench: 100 BLOBs of 1 kB", "pgbench-blobs"),
    "modelled-pgbench-batch": Case("pgbench: insert 1,000 rows", "pgbench-batch"),
    "modelled-queue": Case("a job queue with SKIP LOCKED", "queue"),
    "modelled-sysbench": Case("sysbench: read and write", "sysbench"),
    "modelled-tpcc-local": Case("TPC-C", "tpcc"),
    "modelled-tpcc-distant": Case(
        "TPC-C, round trips of 1 ms", "tpcc", Conditions(round_trip=0.001)
    ),
}
HEADS = (
    *("modelled on", "dqlite, a second", "PostgreSQL, a second", "ratio"),
    *("lowest and highest ratio", "dqlite's retries in 100"),
)


def tables(summary: Summary) -> dict[str, tuple[Sequence[str], list[list[str]]]]:
    """Heads and rows of the table, if it has any, by the name of its mark in a page."""
    rows = [
        [
            CASES[key].title + mode,
            *rate_cells(sides[name], sides.get(POSTGRES)),
            f"{sides[name]['retries'] * 100:.0f}",
        ]
        for key, sides in summary.items()
        for name, mode in ((OURS, ""), (CONCURRENT, ", `begin=concurrent`"))
        if name in sides
    ]
    return {"modelled": (HEADS, rows)} if rows else {}
