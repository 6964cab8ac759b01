"""The cases and the tables of the workloads that others defined, and of typed rows."""

from __future__ import annotations

from collections.abc import Sequence

from benchmarks.emulation import Conditions
from benchmarks.measurement import CONCURRENT, OURS, POSTGRES, Case, Summary, rate_cells

_TYPED = {
    f"modelled-typed-{way.lower()}-{work}-{rows}": Case(
        f"{way}: {work} {rows:,}", f"invoices-{way.lower()}-{work}-{rows}", seconds=0.5
    )
    for way in ("Core", "ORM")
    for work, sizes in (("read", (1, 100, 1000)), ("add", (1, 1000)))
    for rows in sizes
}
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
    **_TYPED,
}
HEADS = (
    *("modelled on", "dqlite, a second", "PostgreSQL, a second", "ratio"),
    *("lowest and highest ratio", "dqlite's retries in 100"),
)


def tables(summary: Summary) -> dict[str, tuple[Sequence[str], list[list[str]]]]:
    """Heads and rows of the tables that have any, by the names of their marks in a page."""
    rows = [
        [
            CASES[key].title + mode,
            *rate_cells(sides[name], sides.get(POSTGRES)),
            f"{sides[name]['retries'] * 100:.0f}",
        ]
        for key, sides in summary.items()
        for name, mode in ((OURS, ""), (CONCURRENT, ", `begin=concurrent`"))
        if name in sides and key not in _TYPED
    ]
    typed = [
        [CASES[key].title, *rate_cells(sides[OURS], sides.get(POSTGRES))]
        for key, sides in summary.items()
        if OURS in sides and key in _TYPED
    ]
    every = {"modelled": (HEADS, rows), "typed": (("rows in a call", *HEADS[1:-1]), typed)}
    return {name: table for name, table in every.items() if table[1]}
