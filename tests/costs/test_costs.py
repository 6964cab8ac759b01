"""Everyday jobs, and what each may cost. These are counts, so the machine's speed does not matter.

| count | what it is |
|---|---|
| `connections` | connections that open the database |
| `requests` | messages that clients send on these; most wait for a round trip |
| `received_bytes` | the responses to them |
| `entries` | entries of the log, which each member has to store |
| `data_entries` | the same without barriers, which are empty |
| `rounds` | rounds of replication, one after another; each waits for a network and a disk |
| `replicated_bytes` | these entries, as the leader sends them to one follower |
| `catch_up_bytes` | entries, as the leader sends them to a follower that is behind, with all repetitions |
| `listed_databases` | databases in a member's listings of its files |
| `compared_rows` | rows of the tables that `undo` compares |
| `tokens` | tokens that the client makes of SQL text |
| `definition_scans` | passes over all clauses of a table's definition |
| `sql_length` | characters of a compiled statement |
| `compiler_calls` | calls of the dialect's functions while it is compiled |
| `buffer_bytes` | a member's buffers for large messages |
| `cache_bytes` | the size to which SQLite's own cache of a connection may grow |

A limit has to be less than twice its count at the largest size, so that a doubling fails.
"""

# ruff: noqa: E501 - one line for each job
from __future__ import annotations

import asyncio
from contextlib import ExitStack

import pytest
from sqlalchemy.util.concurrency import greenlet_spawn

from tests.costs.jobs import (
    commands,
    compiling,
    databases,
    followers,
    loads,
    memory,
    migrations,
    orm,
    parsing,
    scripts,
    writers,
)
from tests.costs.limits import Cost, flat, linear
from tests.costs.sites import Pair, Site

pytestmark = pytest.mark.slow

#: A busy machine can add to a count, as when a slow connect makes the driver try a second one.
ATTEMPTS = 3

NO_COMMIT = {"entries": flat(0)}
ONE_COMMIT = {"entries": flat(1), "rounds": flat(1)}
EACH_COMMITS = {"entries": linear(1), "rounds": linear(1)}
SMALL_COMMITS = {**EACH_COMMITS, "replicated_bytes": linear(350)}
ROWS_IN_ONE_COMMIT = {**ONE_COMMIT, "replicated_bytes": linear(16, plus=500)}
#: A run's lock costs barriers too. Their number depends on how long the leader has had its role.
ONE_UPGRADE = {"connections": flat(1), "data_entries": flat(1)}

FEW, TABLES, ROWS, CLIENTS = (1, 10), (3, 30), (100, 1000), (1, 16)
DUMPS = (300, 3000)
LOADED = (5000, 50_000)

# fmt: off
#: These jobs run with the blocking driver and with asyncio.
COSTS = [
    # Connecting
    Cost(scripts.connect_and_query, FEW, connections=linear(1), requests=linear(5), **NO_COMMIT),
    Cost(scripts.connect_and_write, FEW, connections=linear(1), requests=linear(7), **EACH_COMMITS),
    Cost(orm.first_query_of_an_engine, FEW, connections=linear(1), requests=linear(6), **NO_COMMIT),
    Cost(orm.queries_without_a_pool, FEW, connections=linear(1), requests=linear(5), **NO_COMMIT),

    # Cursors
    Cost(scripts.queries, FEW, requests=linear(1), received_bytes=linear(64), **NO_COMMIT),
    Cost(scripts.statements_with_aware_times, FEW, requests=linear(1, plus=1), **NO_COMMIT),
    Cost(scripts.fetch_row_by_row, ROWS, requests=flat(1), received_bytes=linear(25, plus=100)),
    Cost(scripts.autocommit_writes, FEW, requests=linear(1), **SMALL_COMMITS),
    Cost(scripts.write_and_commit, FEW, requests=linear(2), **SMALL_COMMITS),
    Cost(scripts.concurrent_write_and_commit, FEW, requests=linear(2), **SMALL_COMMITS),
    Cost(scripts.concurrent_write_with_unordered_keys, FEW, requests=linear(2), **SMALL_COMMITS),
    Cost(scripts.create_table_and_commit, FEW, requests=linear(2), **EACH_COMMITS),
    Cost(scripts.concurrent_create_table_and_commit, FEW, requests=linear(2), **EACH_COMMITS),
    Cost(scripts.concurrent_create_table_with_unordered_keys, FEW, requests=linear(2), **EACH_COMMITS),
    Cost(scripts.writes_in_a_transaction_block, FEW, requests=linear(1, plus=2), **ONE_COMMIT),
    Cost(scripts.executemany_and_commit, ROWS, requests=flat(3), **ROWS_IN_ONE_COMMIT),
    Cost(scripts.script_in_a_transaction, ROWS, requests=flat(3), **ROWS_IN_ONE_COMMIT),

    # Batches; a request has room for 126 statements.
    Cost(scripts.batch, (12, 126), requests=flat(1), **ONE_COMMIT),
    Cost(scripts.batch, (127, 1000), requests=linear(1 / 126, plus=2), **ROWS_IN_ONE_COMMIT),
    Cost(scripts.batch_in_an_open_transaction, (12, 126, 127, 1000), requests=linear(1 / 126, plus=2), **NO_COMMIT),

    # REPLACE and DROP TABLE, which the member keeps from child rows
    Cost(scripts.first_replace, (1,), requests=flat(1), **ONE_COMMIT),
    Cost(scripts.autocommit_replaces, FEW, requests=linear(1), **EACH_COMMITS),
    Cost(scripts.replace_and_commit, FEW, requests=linear(2), **EACH_COMMITS),
    Cost(scripts.concurrent_replace_and_commit, FEW, requests=linear(2), **EACH_COMMITS),
    Cost(scripts.batch_of_replaces, (12, 125), requests=flat(1), **ONE_COMMIT),
    Cost(scripts.autocommit_replaces_of_a_parent, FEW, requests=linear(1), **EACH_COMMITS),
    Cost(scripts.replaces_of_a_parent_in_a_transaction, FEW, requests=linear(1, plus=1), **ONE_COMMIT),
    Cost(scripts.script_of_replaces, (10, 100), requests=flat(1), **ONE_COMMIT),
    Cost(scripts.drop_table_and_commit, FEW, requests=linear(2), **EACH_COMMITS),

    # The driver's pool
    Cost(scripts.fill_a_pool, CLIENTS, connections=linear(1), requests=linear(4), **NO_COMMIT),
    Cost(scripts.pooled_queries, FEW, connections=flat(0), requests=linear(1), **NO_COMMIT),
    Cost(scripts.pooled_writes, FEW, connections=flat(0), requests=linear(2), **SMALL_COMMITS),

    # The ORM, with SQLAlchemy's pool
    Cost(orm.sessions_that_get, FEW, connections=flat(0), requests=linear(1), **NO_COMMIT),
    Cost(orm.sessions_that_get_change_and_commit, FEW, connections=flat(0), requests=linear(3), **SMALL_COMMITS),
    Cost(orm.statements_with_aware_times, FEW, requests=linear(1, plus=1), **NO_COMMIT),
    Cost(orm.searches_for_the_text_of_a_uuid, FEW, requests=linear(1, plus=1), **NO_COMMIT),
    Cost(orm.commit_new_objects, ROWS, requests=flat(2), **ROWS_IN_ONE_COMMIT),
    Cost(orm.commit_new_objects_with_keys, ROWS, requests=flat(3), **ROWS_IN_ONE_COMMIT),
    Cost(orm.commit_changed_objects, ROWS, requests=flat(4), **ROWS_IN_ONE_COMMIT),
    Cost(orm.insert_a_list_of_rows, ROWS, requests=flat(3), **ROWS_IN_ONE_COMMIT),

    # Whole schemas; each table has an index.
    Cost(orm.create_all, TABLES, requests=linear(2, plus=2), **ONE_COMMIT),
    Cost(orm.create_all_with_nothing_to_do, TABLES, requests=flat(1), **NO_COMMIT),
    Cost(orm.drop_all, TABLES, requests=linear(1, plus=6), **ONE_COMMIT),
    Cost(orm.reflect, TABLES, requests=flat(14), received_bytes=linear(3000, plus=1000), **NO_COMMIT),
    Cost(orm.reflect_one_table_of_many, TABLES, requests=flat(11), received_bytes=flat(3000)),

    # Alembic
    Cost(migrations.check, TABLES, requests=flat(21), received_bytes=linear(3000, plus=2000), **NO_COMMIT),
    Cost(migrations.upgrade_with_nothing_to_do, FEW, requests=flat(11), received_bytes=flat(1200), data_entries=flat(0)),
    Cost(migrations.revisions_that_create_a_table, FEW, requests=linear(5, plus=23), **ONE_UPGRADE),
    Cost(migrations.revisions_that_add_a_column, FEW, requests=linear(13, plus=23), **ONE_UPGRADE),
    Cost(migrations.add_a_column_beside_views, FEW, requests=linear(2, plus=36), **ONE_UPGRADE),
    Cost(migrations.rebuild_one_table_of_many, FEW, requests=flat(48), **ONE_UPGRADE),
    Cost(migrations.revisions_after_cleaned_parents, FEW, requests=linear(46, plus=28), **ONE_UPGRADE),
    Cost(migrations.revision_that_creates_triggers, TABLES, requests=linear(4, plus=27), received_bytes=linear(1000, plus=3000)),
]

#: What these jobs cost does not depend on the driver, so one is enough.
COSTS_IN_MEMBERS = [
    Cost(writers.small_commits, CLIENTS, requests=linear(1), entries=flat(2), rounds=flat(2)),
    Cost(writers.bulk_commits, CLIENTS, requests=linear(1), entries=linear(1), rounds=flat(1)),
    Cost(databases.commits_beside_other_databases, (5, 50), listed_databases=flat(0)),
    Cost(followers.catch_up, (15, 150), catch_up_bytes=linear(10_000)),
    Cost(loads.restore_by_pages, LOADED, requests=linear(1 / 1500, plus=14), replicated_bytes=linear(550)),
    Cost(loads.restore_with_indexes, LOADED, requests=linear(1 / 3000, plus=24), replicated_bytes=linear(500)),
    Cost(loads.restore_with_unique_columns, LOADED, requests=linear(1 / 2000, plus=45), replicated_bytes=linear(900)),
    Cost(loads.restore_without_rowid, LOADED, requests=linear(1 / 2000, plus=45), replicated_bytes=linear(900)),
    Cost(loads.csv_into_unique_columns, LOADED, requests=linear(1 / 1000, plus=60), replicated_bytes=linear(900)),
    Cost(memory.uploads_that_wait_for_the_write_lock, (4, 16), buffer_bytes=flat(10**7)),
    Cost(memory.connections_after_a_large_value, (2, 20), buffer_bytes=flat(7 << 20)),
    Cost(memory.scan_with_a_large_cache_size, (64, 4000), cache_bytes=flat(2 << 20)),

    # Commands; 1,000 INSERTs are read ahead. A busy member ends some requests early.
    Cost(commands.sql_with_a_dump, DUMPS, requests=linear(0.002, plus=13), **ONE_COMMIT),
    Cost(commands.verbose_sql_with_a_dump, DUMPS, requests=linear(0.003, plus=16), **ONE_COMMIT),
    Cost(commands.shell_with_a_dump, DUMPS, requests=linear(0.002, plus=13), **ONE_COMMIT),
    Cost(commands.shell_that_reads_a_dump, DUMPS, requests=linear(0.002, plus=13), **ONE_COMMIT),
    Cost(commands.undo_beside_an_untouched_table, DUMPS, compared_rows=flat(10)),

    # Parsing in the client
    Cost(parsing.add_a_column, (10, 100), tokens=linear(18, plus=200), definition_scans=flat(14)),
    Cost(parsing.different_updates_in_a_migration, (10, 100), tokens=linear(20)),
    Cost(parsing.equal_updates_in_a_migration, (10, 100), tokens=flat(0)),
    Cost(parsing.insert_rows_with_nulls, DUMPS, tokens=linear(0.01, plus=10)),

    # Compiling, at two depths and two widths
    Cost(compiling.chained_ctes, (2, 8), sql_length=linear(200, plus=200), compiler_calls=linear(750, plus=300)),
    Cost(compiling.nested_amounts, (2, 8), sql_length=linear(60, plus=100), compiler_calls=linear(300, plus=400)),
    Cost(compiling.nested_extremes_of_times, (2, 4), sql_length=linear(13_000), compiler_calls=linear(200, plus=300)),
    Cost(compiling.many_sums, (12, 120), sql_length=linear(130), compiler_calls=linear(500)),
    Cost(compiling.many_times, (12, 120), sql_length=linear(1500), compiler_calls=linear(280)),
]
# fmt: on


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    with ExitStack() as stack:
        with pytest.MonkeyPatch.context() as patch:
            patch.delenv("DQLITE_PART_PAGES", raising=False)  # SMALL=1 splits entries
            members = Pair(stack, tmp_path_factory.mktemp("costs"))
        yield members


@pytest.mark.parametrize(
    ("cost", "driver"),
    [(cost, "blocking") for cost in COSTS + COSTS_IN_MEMBERS] + [(cost, "aio") for cost in COSTS],
    ids=str,
)
def test_a_job_stays_within_its_limits(pair, tmp_path, cost, driver):
    def measure(size):
        for _ in range(ATTEMPTS):
            with ExitStack() as stack:
                site = Site(stack, pair, tmp_path, is_asyncio=driver == "aio")
                cost.job(site, size)
            if cost.allows(size, site.counts):
                break
        return site.counts

    def measure_all():
        return {size: measure(size) for size in cost.sizes}

    measured = asyncio.run(greenlet_spawn(measure_all)) if driver == "aio" else measure_all()
    if faults := cost.faults(measured):
        pytest.fail("\n".join(faults), pytrace=False)
