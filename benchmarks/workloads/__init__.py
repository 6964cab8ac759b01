"""Workloads modelled on TPC-C, sysbench, TechEmpower and MagicStack's pgbench, and some of our own.

The former follow the published descriptions, but are scaled down, so they give no official results.
The same code runs on dqlite and on PostgreSQL. A module has the functions `load(database)`, which
makes its tables, and `audit(database)`, which checks them and counts the work that they have kept.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from types import ModuleType
from typing import Any, NamedTuple

from benchmarks.workloads import (
    invoices,
    jobs,
    orders,
    pgbench,
    plain,
    sales,
    sysbench,
    techempower,
    tpcc,
    tpcc_tables,
)
from benchmarks.workloads.inserts import Inserter


class Workload(NamedTuple):
    """Tables, and the clients that work on them.

    Without `tasks`, each process calls `client(database, number)` for its blocking operation. With
    them, `client(connection)` is the operation, and so many tasks share a pool of asyncio.
    """

    tables: ModuleType
    client: Callable[..., Any]
    warm_up: int  #: operations of each process before the first turn
    commits: int = 1  #: of an operation; 0 if it only reads
    processes: int = 1
    tasks: int = 0
    autocommit: bool = False
    tries_concurrent: bool = False  #: it also runs with `begin=concurrent`
    options: str = ""  #: the query of dqlite's URL


_pooled = partial(Workload, warm_up=160, tasks=32, autocommit=True)
_reads = partial(_pooled, commits=0)
_inserts = partial(Workload, warm_up=10, processes=16)
_queue = partial(Workload, jobs, warm_up=8, commits=2, processes=8)


def _invoices(rows: int, *, by_orm: bool, writes: bool = False) -> Workload:
    clerk = partial(invoices.Clerk, rows=rows, by_orm=by_orm, writes=writes)
    return Workload(invoices, clerk, warm_up=20, commits=int(writes))


WORKLOADS = {
    "techempower-single": _reads(techempower, techempower.single),
    "techempower-queries": _reads(techempower, techempower.queries),
    "techempower-updates": _pooled(techempower, techempower.updates),
    "pgbench-narrow": _reads(pgbench, pgbench.narrow),
    "pgbench-wide": _reads(pgbench, pgbench.wide),
    "pgbench-blobs": _reads(pgbench, pgbench.blobs),
    "pgbench-batch": _pooled(pgbench, pgbench.batch, warm_up=32),
    "queue": _queue(jobs.worker),
    "queue-autocommit": _queue(partial(jobs.worker, autocommit=True)),
    "sysbench": Workload(sysbench, sysbench.read_write, warm_up=80, tasks=8, tries_concurrent=True),
    "tpcc": Workload(tpcc_tables, tpcc.Terminal, warm_up=46, processes=8, tries_concurrent=True),
    "orders-1": _inserts(orders, partial(Inserter, orders), processes=1),
    "orders-16": _inserts(orders, partial(Inserter, orders)),
    "orders-autocommit": _inserts(orders, partial(Inserter, orders, autocommit=True)),
    "plain": _inserts(plain, partial(Inserter, plain)),
    "plain-concurrent": _inserts(plain, partial(Inserter, plain), options="begin=concurrent"),
    "bulk": _inserts(plain, partial(Inserter, plain, autocommit=True, rows=100)),
    "sale": _inserts(sales, sales.Seller),
    "sale-concurrent": _inserts(sales, sales.Seller, options="begin=concurrent&ordered_keys=false"),
    "sale-batch": _inserts(sales, partial(sales.Seller, batches=True)),
    **{
        f"invoices-{way}-{work}-{rows}": _invoices(rows, by_orm=way == "orm", writes=work == "add")
        for way in ("core", "orm")
        for work, sizes in (("read", (1, 100, 1000)), ("add", (1, 1000)))
        for rows in sizes
    },
}
