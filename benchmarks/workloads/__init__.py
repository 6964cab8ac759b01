"""Workloads modelled on TPC-C, sysbench, TechEmpower and MagicStack's pgbench, and a job queue.

They are written from the published descriptions, and scaled down, so they give no official results.
The same code runs on dqlite and on PostgreSQL. A module has the functions `load(database)`, which
makes its tables, and `audit(database)`, which checks them and counts the work that they have kept.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from types import ModuleType
from typing import Any, NamedTuple

from benchmarks.workloads import jobs, pgbench, sysbench, techempower, tpcc, tpcc_tables


class Workload(NamedTuple):
    """One row of the comparison.

    Without `tasks`, each process calls `client(database, number)` for its blocking operation. With
    them, `client(connection)` is the operation, and so many tasks share a pool of asyncio.
    """

    title: str
    tables: ModuleType
    client: Callable[..., Any]
    warm_up: int  #: operations of each process before the first turn
    processes: int = 1
    tasks: int = 0
    autocommit: bool = False
    tries_concurrent: bool = False  #: it also runs with `begin=concurrent`


_pooled = partial(Workload, warm_up=160, tasks=32, autocommit=True)
_tpcc = partial(Workload, tables=tpcc_tables, warm_up=46, processes=8, tries_concurrent=True)

WORKLOADS = {
    "techempower-single": _pooled("TechEmpower: one query", techempower, techempower.single),
    "techempower-queries": _pooled("TechEmpower: 20 queries", techempower, techempower.queries),
    "techempower-updates": _pooled("TechEmpower: 20 updates", techempower, techempower.updates),
    "pgbench-narrow": _pooled("pgbench: 1,000 rows of one number", pgbench, pgbench.narrow),
    "pgbench-wide": _pooled("pgbench: 600 rows of 12 columns", pgbench, pgbench.wide),
    "pgbench-blobs": _pooled("pgbench: 100 BLOBs of 1 kB", pgbench, pgbench.blobs),
    "pgbench-batch": _pooled("pgbench: insert 1,000 rows", pgbench, pgbench.batch, warm_up=32),
    "queue": Workload("a job queue with SKIP LOCKED", jobs, jobs.Worker, warm_up=8, processes=8),
    "sysbench": Workload(
        "sysbench: read and write",
        sysbench,
        sysbench.read_write,
        warm_up=80,
        tasks=8,
        tries_concurrent=True,
    ),
    "tpcc-local": _tpcc("TPC-C", client=tpcc.Terminal),
    "tpcc-distant": _tpcc(
        "TPC-C, 1 ms before each statement", client=partial(tpcc.Terminal, delay=0.001), warm_up=23
    ),
}
