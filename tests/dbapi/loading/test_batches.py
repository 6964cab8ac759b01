"""How a load divides its source into transactions, and what it does if members refuse one."""

from __future__ import annotations

import random
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import pairwise

import pytest

import dqlite_dbapi
from dqlite_dbapi import OperationalError
from dqlite_dbapi.cli.csv_load.loader import import_csv
from dqlite_dbapi.loading.resumable import ResumableLoad
from dqlite_dbapi.loading.sqlite_source import Table
from dqlite_dbapi.options import parse
from dqlite_dbapi.snapshot import restore
from dqlite_node import LocalCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

KEYED = "CREATE TABLE t (id TEXT PRIMARY KEY, v)"
INDEXED = "CREATE TABLE t (id TEXT, v); CREATE INDEX by_id ON t (id)"
ANY_SIZE = 10**9  #: as `batch`, it asks for several transactions without limiting them
BATCH = 1100  #: more rows of `fill` than fit into 1 MiB


class Stop(Exception):
    pass


def fill(source, schema, count, size=1000):
    """Write rows of `size` bytes with random keys."""
    draw = random.Random(1)
    source.executescript(schema)
    rows = ((draw.randbytes(200).hex(), "v" * (size - 400)) for _ in range(count))
    source.executemany("INSERT INTO t VALUES (?, ?)", rows)
    source.commit()
    return source


def run(target, sql):
    with closing(dqlite_dbapi.connect(target, autocommit=True)) as connection:
        cursor = connection.execute(sql)
        return cursor.fetchall() if cursor.description else None


def waiting_writers(client, target):
    return sum(lock.waiting for lock in client.write_locks() if lock.database == target.database)


def transactions(function, target, source, batch=ANY_SIZE):
    """Restore, and return the rows of each transaction. None is open during `progress`."""
    seen = [0]

    def progress(done, _total):
        assert run(target, "SELECT count(*) FROM t") == [(done,)]
        seen.append(done)

    function(target, source, progress=progress, check=True, batch=batch)
    return [after - before for before, after in pairwise(seen)]


# -- sizes


def test_transactions_grow_for_a_table_with_keys(copies, target, source):
    sizes = transactions(copies.restore, target, fill(source, KEYED, 14_000))
    assert len(sizes) == 3
    assert max(sizes) > 5 * BATCH


def test_batch_limits_the_rows_of_a_transaction(target, source):
    assert max(transactions(restore, target, fill(source, KEYED, 9000), batch=2500)) == 2500


def test_a_large_transaction_is_not_held_in_memory(target, source):
    fill(source, KEYED, 640, size=50_000)
    tracemalloc.start()
    try:
        largest = max(transactions(restore, target, source))
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 12e6 < largest * 50_000


def test_a_transaction_ends_early_for_a_writer_that_waits(single, target, source, monkeypatch):
    monkeypatch.setattr("dqlite_dbapi.loading.batches._MAX_HOLD", 0)
    fill(source, KEYED, 9000)
    writes = []

    def queue_writer():
        """Called while the source is read, so also while a transaction is open."""
        if not writes and any(lock.database == target.database for lock in client.write_locks()):
            patient = parse(target, busy_timeout=60, timeout=120)
            writes.append(pool.submit(run, patient, "CREATE TABLE n AS SELECT count(*) FROM t"))
            wait_until(lambda: waiting_writers(client, target))

    with dqlite_dbapi.Client(single.addresses) as client, ThreadPoolExecutor(1) as pool:
        source.set_progress_handler(queue_writer, 500)
        restore(target, source, batch=ANY_SIZE)
        writes[0].result()
    [(count,)] = run(target, "SELECT * FROM n")
    assert count < 5 * BATCH  # else the third transaction would end at about 8,000


def csv_commits(target, tmp_path, schema, monkeypatch):
    """Load 9 MB into a table with a key, and return the rows of each transaction."""
    file = tmp_path / "t.csv"
    file.write_text("id,v\n" + "".join(f"k{n},{'v' * 990}\n" for n in range(9000)), "ascii")
    with closing(dqlite_dbapi.connect(target)) as connection:
        connection.executescript(schema)

    seen = [0]
    advance = ResumableLoad.advance

    def counting(load, *arguments):
        yield from advance(load, *arguments)
        seen.append(load.state.position)

    monkeypatch.setattr(ResumableLoad, "advance", counting)
    assert import_csv(target, file, "t").rows == 9000
    return [after - before for before, after in pairwise(seen)]


@pytest.mark.parametrize(
    ("other_data", "seconds", "grows"),
    [
        ("", 1e-9, True),
        ("CREATE TABLE other (a)", 1e9, True),
        ("CREATE TABLE other (a)", 1e-9, False),
        ("INSERT INTO t VALUES ('earlier', 'row')", 1e-9, False),
    ],
)
def test_beside_other_data_a_csv_load_grows_only_while_its_transactions_are_short(
    target, tmp_path, monkeypatch, other_data, seconds, grows
):
    monkeypatch.setattr("dqlite_dbapi.loading.batches._MAX_HOLD", seconds)
    sizes = csv_commits(target, tmp_path, f"{KEYED}; {other_data}", monkeypatch)
    assert (max(sizes) > BATCH) == grows


def test_beside_other_data_a_csv_load_gives_way_to_a_writer_at_once(
    single, target, tmp_path, monkeypatch
):
    monkeypatch.setattr("dqlite_dbapi.loading.batches._MAX_HOLD", 1e9)
    patient = parse(target, busy_timeout=60, timeout=120)
    execute_many = ResumableLoad.execute_many
    writes = []

    def with_a_waiting_writer(load, *arguments):
        yield from execute_many(load, *arguments)
        writes.append(pool.submit(run, patient, "INSERT INTO other VALUES (1)"))
        wait_until(lambda: waiting_writers(client, target))

    monkeypatch.setattr(ResumableLoad, "execute_many", with_a_waiting_writer)
    with dqlite_dbapi.Client(single.addresses) as client, ThreadPoolExecutor(1) as pool:
        sizes = csv_commits(target, tmp_path, f"{KEYED}; CREATE TABLE other (a)", monkeypatch)
    assert max(sizes) < BATCH
    assert [write.exception() for write in writes] == [None] * len(sizes)


# -- interruptions


@pytest.mark.parametrize("mishaps", [["request"], ["answer"], ["request", "answer"]], ids="-".join)
@pytest.mark.usefixtures("no_receipts")
def test_a_large_transaction_whose_commit_is_lost_is_applied_once(
    copies, proxy, database, source, mishaps
):
    fill(source, KEYED, 7000)
    pending = list(mishaps)
    seen = []

    def progress(done, _total):
        seen.append(done)
        if done > BATCH and pending:
            proxy.mishaps.append(pending.pop(0))

    target = parse([proxy.address], database)
    loaded = copies.restore(target, source, progress=progress, check=True, batch=ANY_SIZE)
    assert loaded.rows == 7000
    assert pending == proxy.mishaps == []
    assert seen == sorted(set(seen))


@pytest.mark.parametrize(
    ("made", "record"),
    [
        ("", "7, '4298a705ef80b08d6267696393f48871'"),
        ("CREATE INDEX by_v ON t (v);", "8, 'b504d5ae6499d0bc89652c2524ca216e'"),
    ],
    ids=["small", "large, with the indexes first"],
)
def test_a_restore_that_an_earlier_release_began_is_completed(target, source, made, record):
    """The records are those that 0.6.0 and 0.7.0 leave after five rows."""
    begun = """
        CREATE TABLE t (id TEXT PRIMARY KEY, v); CREATE TABLE empty (a);
        INSERT INTO t VALUES ('a', 1.5), ('b', 'x' || char(0)), ('c', CAST(x'ff' AS TEXT)),
            ('d', x'00'), ('é', NULL);"""
    rest = "INSERT INTO t VALUES ('f', 6), ('g', 7); CREATE INDEX by_v ON t (v)"
    source.executescript(begun + rest)
    with closing(dqlite_dbapi.connect(target)) as connection:
        connection.executescript(
            f"{begun} {made} CREATE TABLE dqlite_load (id INTEGER PRIMARY KEY, position, digest);"
            f" INSERT INTO dqlite_load VALUES (1, {record})"
        )

    assert restore(target, source, check=True) == ({"t": 7, "empty": 0}, True, 0)
    assert run(target, "SELECT count(v) FROM t INDEXED BY by_v") == [(6,)]


# -- limits


@pytest.fixture(scope="module")
def limited_member():
    with LocalCluster(1, max_transaction_size=1 << 20) as cluster:
        yield cluster


@pytest.fixture
def limited(limited_member, database):
    """A database that refuses transactions above 1 MiB."""
    return parse(limited_member.addresses, database)


def test_a_refused_transaction_is_split(copies, limited, source):
    assert copies.restore(limited, fill(source, KEYED, 3000), check=True).rows == 3000


def test_a_refused_transaction_of_a_csv_file_is_split(limited, tmp_path):
    file = tmp_path / "t.csv"
    file.write_text("id,v\n" + "".join(f"k{n},{'v' * 900}\n" for n in range(2000)), "ascii")
    run(limited, KEYED)
    assert import_csv(limited, file, "t").rows == 2000
    assert run(limited, "SELECT count(*), sum(length(v)) FROM t") == [(2000, 2000 * 900)]


def test_a_row_above_the_limit_is_refused_after_the_rows_before_it(limited, source):
    fill(source, KEYED, 50).execute("INSERT INTO t VALUES ('large', zeroblob(2e6))")
    with pytest.raises(OperationalError, match="max_transaction_size"):
        restore(limited, source)
    assert run(limited, "SELECT count(*) FROM t") == [(50,)]


def test_an_index_above_the_limit_is_restored(copies, limited, source):
    copies.restore(limited, fill(source, INDEXED, 3000), check=True)
    assert run(limited, "SELECT count(id) FROM t INDEXED BY by_id") == [(3000,)]


def test_data_is_not_replaced_by_more_than_one_transaction_takes(copies, limited, source):
    run(limited, "CREATE TABLE t AS SELECT 'old'")
    with pytest.raises(OperationalError, match="max_transaction_size") as caught:
        copies.restore(limited, fill(source, INDEXED, 3000), overwrite=True)
    assert "drop-database" in caught.value.hint
    assert run(limited, "SELECT * FROM t") == [("old",)]


@pytest.mark.parametrize(
    ("of_members", "of_client"),
    [({}, {"timeout": 2}), ({"statement_timeout": 1}, {})],
    ids=["timeout", "statement_timeout"],
)
@pytest.mark.usefixtures("way")
def test_an_index_that_takes_longer_than_a_time_limit_is_restored(source, of_members, of_client):
    source.create_function("slow", 1, lambda _seconds: None, deterministic=True)
    source.executescript("CREATE TABLE t (a); CREATE INDEX i ON t (slow(a))")
    source.executemany("INSERT INTO t VALUES (?)", [(0.01,)] * 220)
    source.commit()
    with LocalCluster(1, functions=["slow/1/deterministic=time:sleep"], **of_members) as cluster:
        assert restore(parse(cluster.addresses, "app", **of_client), source).rows == 220
        found = run(parse(cluster.addresses, "app"), "SELECT name FROM pragma_index_list('t')")
    assert found == [("i",)]


def test_rows_are_restored_if_their_index_and_their_comparison_take_too_long(source, monkeypatch):
    monkeypatch.setattr(Table, "compare", "SELECT slow(a), v FROM t NOT INDEXED")
    source.create_function("slow", 1, lambda _seconds: None, deterministic=True)
    source.executescript("CREATE TABLE t (a, v); CREATE INDEX i ON t (slow(a))")
    source.executemany("INSERT INTO t VALUES (0.01, randomblob(30000))", [()] * 150)
    functions = ["slow/1/deterministic=time:sleep"]
    with LocalCluster(1, functions=functions, statement_timeout=1) as cluster:
        assert (
            restore(parse(cluster.addresses, "app"), source, recompute=True, check=True).rows == 150
        )
