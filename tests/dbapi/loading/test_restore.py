"""Loading SQLite files and SQL text into a cluster, sync and asyncio, on real members."""

from __future__ import annotations

import asyncio
import gc
import sqlite3
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, suppress
from itertools import count

import pytest

import dqlite_dbapi
import dqlite_dbapi.aio.snapshot
import dqlite_dbapi.snapshot
from dqlite_dbapi import (
    DataError,
    InterfaceError,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
)
from dqlite_dbapi.options import parse
from tests.support.copies import asyncio_functions, blocking_functions, file_with_vat
from tests.support.everything import VALUES, content
from tests.support.leaders import no_handover_wait

pytestmark = pytest.mark.slow


def _content_of(target):
    with closing(dqlite_dbapi.connect(target)) as connection:
        found = content(connection.execute)
        connection.rollback()
        assert connection.execute("PRAGMA integrity_check").fetchone() == ("ok",)
        return found


# -- what is kept


@pytest.mark.usefixtures("way")
def test_restore_preserves_schema_and_rows(copies, target, full, full_path):
    loaded = copies.restore(target, full_path, check=True)
    assert _content_of(target) == content(full.execute)
    assert loaded.tables["plain"] == len(VALUES) + 2
    assert loaded.tables["words"] == 2
    assert loaded.rows == sum(loaded.tables.values())
    assert (loaded.resumed, loaded.violations) == (False, 0)


def test_pages_keep_a_stored_generated_value(copies, target, tmp_path):
    copies.restore(target, file_with_vat(tmp_path / "old.db", 0.48), check=True)
    with closing(dqlite_dbapi.connect(target)) as connection:
        assert connection.execute("SELECT * FROM sale").fetchall() == [(2.5, 0.48)]


def test_rows_change_a_stored_generated_value_only_on_request(copies, target, tmp_path):
    old = file_with_vat(tmp_path / "old.db", 0.48)
    with pytest.raises(DataError, match=r'column "vat" of table sale.*recompute=True'):
        copies.restore(target, old, batch=10)
    assert copies.restore(target, old, check=True, recompute=True).resumed
    with closing(dqlite_dbapi.connect(target)) as connection:
        assert connection.execute("SELECT * FROM sale").fetchall() == [(2.5, 0.47)]

    new = file_with_vat(tmp_path / "new.db", 0.47)
    assert copies.restore(target, new, overwrite=True, batch=10).rows


def test_load_leaves_generated_values_to_the_members(copies, target):
    table = "CREATE TABLE sale (net, vat AS (round(net * 0.19, 2)) STORED);"
    assert copies.load(target, f"{table} INSERT INTO sale VALUES (2.5);", check=True).rows == 1


@pytest.mark.usefixtures("way")
def test_restore_leaves_the_source_connection_unchanged(copies, target, full):
    full.row_factory = sqlite3.Row
    full.text_factory = bytes
    copies.restore(target, full, check=True)
    assert not full.in_transaction
    assert (full.row_factory, full.text_factory) == (sqlite3.Row, bytes)
    full.row_factory, full.text_factory = None, str
    full.execute("SELECT 1")
    assert _content_of(target) == content(full.execute)


def test_restore_with_batch_size_one_copies_everything(copies, target, full, full_path):
    copies.restore(target, full_path, batch=1)
    assert _content_of(target) == content(full.execute)


def test_dump_and_restore_round_trip(copies, target, full, single, database, tmp_path, full_path):
    copies.restore(target, full_path)
    copies.dump(target, tmp_path / "back.db")
    other = parse(single.addresses, f"_{database}")
    copies.restore(other, tmp_path / "back.db", check=True)
    assert _content_of(other) == content(full.execute)


@pytest.mark.parametrize("columns", [1, 40, 300, 2000])
@pytest.mark.usefixtures("way")
def test_wide_and_narrow_tables_are_restored(copies, target, source, columns):
    names = ", ".join(f"c{number}" for number in range(columns))
    source.execute(f"CREATE TABLE t ({names})")
    places = ", ".join("?" * columns)
    rows = [[f"{row}'{number}" for number in range(columns)] for row in range(30)]
    source.executemany(f"INSERT INTO t VALUES ({places})", rows)
    source.commit()
    assert copies.restore(target, source, check=True).rows == 30


@pytest.mark.usefixtures("way")
def test_restore_merges_transaction_tokens_of_source_and_target(copies, target, source):
    with closing(dqlite_dbapi.connect(target)) as connection:
        dqlite_dbapi.run_transaction(connection, lambda db: db.execute("SELECT 1"))
        ddl = connection.execute(
            "SELECT sql FROM sqlite_master WHERE name = 'dqlite_transactions'"
        ).fetchone()[0]
    source.execute(ddl)
    source.execute("INSERT INTO dqlite_transactions VALUES (x'77', NULL, 1)")
    source.commit()
    copies.restore(target, source)
    with closing(dqlite_dbapi.connect(target)) as connection:
        tokens = connection.execute("SELECT count(*) FROM dqlite_transactions").fetchone()
    assert tokens == (2,)


@pytest.mark.usefixtures("way")
def test_missing_collation_fails_before_the_target_is_overwritten(copies, target, source):
    source.create_collation("unicase", lambda a, b: (a > b) - (a < b))
    source.executescript("CREATE TABLE t (a); CREATE INDEX i ON t (a COLLATE unicase)")
    copies.load(target, "CREATE TABLE t (a); INSERT INTO t VALUES (1);")
    with pytest.raises(OperationalError, match="unicase"):
        copies.restore(target, source, overwrite=True)
    with closing(dqlite_dbapi.connect(target)) as connection:
        assert connection.execute("SELECT a FROM t").fetchall() == [(1,)]


def test_rows_that_break_foreign_keys_are_reported(copies, target, source):
    source.executescript("CREATE TABLE a (id INTEGER PRIMARY KEY, b REFERENCES a)")
    source.execute("INSERT INTO a VALUES (1, 99)")
    source.commit()
    assert copies.restore(target, source).violations == 1


def test_empty_source_restores_no_tables(copies, target, source):
    assert copies.restore(target, source).tables == {}


@pytest.mark.parametrize(
    "script",
    [
        "CREATE TABLE gone (a INTEGER PRIMARY KEY AUTOINCREMENT); DROP TABLE gone",
        "CREATE VIRTUAL TABLE f USING fts5(a); INSERT INTO f VALUES ('b');"
        " CREATE VIRTUAL TABLE v USING fts5vocab(f, row)",
        "CREATE TABLE gone (a); CREATE VIEW v AS SELECT a FROM gone;"
        " CREATE TRIGGER i INSTEAD OF INSERT ON v BEGIN SELECT 1; END; DROP TABLE gone",
    ],
    ids=["a dropped table with AUTOINCREMENT", "a vocabulary", "a trigger on a broken view"],
)
@pytest.mark.usefixtures("way")
def test_unusual_schemas_are_restored(target, source, script):
    source.executescript(script)
    query = "SELECT name, sql FROM sqlite_master WHERE name NOT LIKE 'sqlite%' ORDER BY name"
    for _ in range(2):
        dqlite_dbapi.snapshot.restore(target, source, check=True, overwrite=True)
        with closing(dqlite_dbapi.connect(target)) as connection:
            assert connection.execute(query).fetchall() == source.execute(query).fetchall()


@pytest.mark.usefixtures("way")
def test_converters_of_the_source_change_nothing(target):
    detects = sqlite3.PARSE_DECLTYPES | sqlite3.PARSE_COLNAMES
    with closing(sqlite3.connect(":memory:", detect_types=detects)) as source:
        source.execute('CREATE TABLE t (a DATE, "b [date]")')
        source.execute("INSERT INTO t VALUES ('2026-01-02', '2026-01-03')")
        source.commit()
        dqlite_dbapi.snapshot.restore(target, source)
    with closing(dqlite_dbapi.connect(target)) as connection:
        rows = connection.execute("SELECT * FROM t").fetchall()
    assert rows == [("2026-01-02", "2026-01-03")]


# -- what is refused


def test_batch_size_zero_is_refused(target, source):
    with pytest.raises(InterfaceError):
        dqlite_dbapi.snapshot.restore(target, source, batch=0)


@pytest.mark.usefixtures("way")
def test_non_empty_target_needs_overwrite(copies, target, source, full, full_path):
    source.execute("CREATE TABLE other AS SELECT 1 AS a")
    source.commit()
    copies.restore(target, full_path)
    with pytest.raises(ProgrammingError):
        copies.restore(target, source)
    assert _content_of(target) == content(full.execute)
    copies.restore(target, source, overwrite=True)
    with closing(dqlite_dbapi.connect(target)) as connection:
        tables = connection.execute("SELECT name FROM sqlite_master").fetchall()
        assert [name for (name,) in tables if not name.startswith("sqlite_")] == ["other"]
    copies.restore(target, full_path, overwrite=True)
    assert _content_of(target) == content(full.execute)


@pytest.mark.release
@pytest.mark.usefixtures("way")
def test_very_large_index_is_restored(target, source):
    """Members do not take an index of 70 MB in one transaction."""
    source.execute("CREATE TABLE t (a)")
    source.execute("CREATE INDEX i ON t (a)")
    numbers = str(list(range(700)))
    source.execute("INSERT INTO t SELECT randomblob(100000) FROM json_each(?)", (numbers,))
    source.commit()
    assert dqlite_dbapi.snapshot.restore(target, source).rows == 700


def test_utf16_source_is_restored_and_passes_the_check(copies, target, source):
    """The rows are compared by their text, not by its bytes."""
    source.execute("PRAGMA encoding = 'UTF-16be'")
    source.execute("CREATE TABLE t (a, b)")
    values = [("tea", "größe 名"), ("", None), (b"\0\1", 5), (0.5, "\U0001f600")]
    source.executemany("INSERT INTO t VALUES (?, ?)", values)
    source.commit()
    assert copies.restore(target, source, check=True).rows == len(values)


@pytest.mark.usefixtures("way")
def test_missing_function_warns_and_missing_collation_fails(target, source, caplog):
    source.create_function("title_key", 1, str.lower)
    source.create_collation("unicase", lambda a, b: (a > b) - (a < b))
    source.executescript(
        "CREATE TABLE book (title, sort); INSERT INTO book (title) VALUES ('Emma');"
        "CREATE TRIGGER i AFTER INSERT ON book BEGIN UPDATE book SET sort = title_key(title); END;"
        "CREATE VIEW keys AS SELECT title_key(title) FROM book"
    )
    dqlite_dbapi.snapshot.restore(target, source)
    told = [record.getMessage() for record in caplog.records if "title_key" in record.getMessage()]
    assert sum("book" in text for text in told) == 1
    assert sum("keys" in text for text in told) == 1
    source.execute("CREATE TABLE shelf (title COLLATE unicase)")
    with pytest.raises(OperationalError) as caught:
        dqlite_dbapi.snapshot.restore(target, source, overwrite=True)
    assert "shelf" in str(caught.value)


def test_restore_is_refused_in_an_open_transaction(
    driver_connect, copies_of_driver, target, source
):
    with closing(driver_connect(target)) as connection:
        connection.execute("CREATE TABLE t (a)")
        with pytest.raises(ProgrammingError):
            copies_of_driver.restore(connection, source)
        connection.rollback()
        copies_of_driver.restore(connection, source)


@pytest.fixture
def copies_of_driver(request, driver_connect):
    if driver_connect is dqlite_dbapi.connect:
        return blocking_functions()
    return asyncio_functions(request.getfixturevalue("loop_thread"))


def test_missing_or_invalid_source_file_is_refused(copies, target, tmp_path):
    with pytest.raises(InterfaceError):
        copies.restore(target, tmp_path / "missing.db")
    (tmp_path / "junk.db").write_bytes(b"junk" * 2000)
    with pytest.raises(DataError):
        copies.restore(target, tmp_path / "junk.db")


def test_contentless_full_text_table_is_refused(copies, target, source):
    source.execute("CREATE VIRTUAL TABLE t USING fts5(a, content='')")
    with pytest.raises(NotSupportedError):
        copies.restore(target, source)
    assert not source.in_transaction
    assert source.text_factory is str


# -- interruptions


def test_cancelled_script_load_leaves_no_temporary_file(target, tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    script = ["CREATE TABLE t (a);", *["INSERT INTO t VALUES (1);"] * 2000]

    async def main():
        for number in range(100):
            loading = asyncio.ensure_future(dqlite_dbapi.aio.snapshot.load(target, script))
            await asyncio.sleep(number * 0.0001)
            loading.cancel()
            with pytest.raises(asyncio.CancelledError):
                await loading

    asyncio.run(main())  # which waits for the threads
    assert list(tmp_path.iterdir()) == []


@pytest.fixture
def big(source):
    source.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, v)")
    source.executemany("INSERT INTO t VALUES (?, ?)", [(n, "v" * 50) for n in range(2000)])
    source.execute("CREATE TABLE u AS SELECT id * 2 AS a FROM t")
    source.commit()
    return source


class _Stop(Exception):
    pass


def _stop_at(limit):
    def progress(done, total):
        assert total == 4000
        if done >= limit:
            raise _Stop

    return progress


def test_interrupted_restore_begins_again(copies, target, big):
    for limit in (300, 2500):
        with pytest.raises(_Stop):
            copies.restore(target, big, batch=200, progress=_stop_at(limit))
    seen = []
    loaded = copies.restore(
        target, big, batch=150, check=True, progress=lambda done, _: seen.append(done)
    )
    assert loaded.resumed
    assert loaded.tables == {"t": 2000, "u": 2000}
    assert seen[0] < 300
    with closing(dqlite_dbapi.connect(target)) as connection:
        found = connection.execute("SELECT count(*), count(DISTINCT a) FROM u").fetchone()
        names = connection.execute("SELECT name FROM sqlite_master ORDER BY 1").fetchall()
    assert found == (2000, 2000)
    assert names == [("t",), ("u",)]


def test_interrupted_restore_of_another_source_needs_overwrite(copies, target, big):
    with pytest.raises(_Stop):
        copies.restore(target, big, batch=200, progress=_stop_at(300))
    big.execute("UPDATE t SET v = 'changed' WHERE id = 7")
    big.commit()
    with pytest.raises(ProgrammingError):
        copies.restore(target, big)
    loaded = copies.restore(target, big, overwrite=True, check=True)
    assert (loaded.rows, loaded.resumed) == (4000, False)


@pytest.mark.parametrize(
    "change",
    [
        "INSERT INTO t VALUES (5000, 'mine')",
        "UPDATE t SET v = 'mine' WHERE id = 1",
        "ALTER TABLE t ADD COLUMN mine",
        "CREATE TABLE mine (a)",
    ],
)
def test_beginning_again_drops_no_change_of_another_program(target, big, change):
    with pytest.raises(_Stop):
        dqlite_dbapi.snapshot.restore(target, big, batch=200, progress=_stop_at(300))
    with closing(dqlite_dbapi.connect(target, autocommit=True)) as connection:
        connection.execute(change)
        with pytest.raises(ProgrammingError, match="not empty"):
            dqlite_dbapi.snapshot.restore(target, big)
        found = "SELECT 1 FROM t WHERE v = 'mine' UNION SELECT 1 FROM sqlite_master"
        assert connection.execute(f"{found} WHERE sql LIKE '%mine%'").fetchall() == [(1,)]


def test_overwrite_restarts_an_interrupted_restore(copies, target, big):
    with pytest.raises(_Stop):
        copies.restore(target, big, batch=200, progress=_stop_at(300))
    with closing(dqlite_dbapi.connect(target, autocommit=True)) as connection:
        connection.execute("UPDATE t SET v = 'changed'")
        assert not copies.restore(target, big, overwrite=True).resumed
        found = connection.execute("SELECT count(*) FROM t WHERE v = 'changed'")
        assert found.fetchone() == (0,)


def test_restore_fails_when_another_one_has_begun_again(copies, target, big):
    def overtake(_done, _total):
        with suppress(_Stop):
            dqlite_dbapi.snapshot.restore(target, other, batch=200, progress=_stop_at(1))

    with closing(sqlite3.connect(":memory:", check_same_thread=False)) as other:
        big.backup(other)
        with pytest.raises(OperationalError, match="another load"):
            copies.restore(target, big, batch=200, progress=overtake)
        assert dqlite_dbapi.snapshot.restore(target, other, check=True).resumed


def test_restore_fails_if_rows_are_deleted_meanwhile(copies, target, big):
    def meddle(done, total):
        if done == total:
            with closing(dqlite_dbapi.connect(target, autocommit=True)) as connection:
                connection.execute("DELETE FROM t WHERE id < 10")

    with pytest.raises(DataError):
        copies.restore(target, big, batch=5000, progress=meddle)
    assert copies.restore(target, big, overwrite=True).rows == 4000


def test_check_detects_values_changed_during_the_restore(copies, target, big):
    def meddle(done, total):
        if done == total:
            with closing(dqlite_dbapi.connect(target, autocommit=True)) as connection:
                connection.execute("UPDATE t SET v = 'x' WHERE id = 9")

    with pytest.raises(DataError):
        copies.restore(target, big, batch=5000, progress=meddle, check=True)


def test_restore_fails_if_another_load_moves_its_progress_record(copies, target, big):
    def meddle(done, total):
        if done >= 1000:
            with closing(dqlite_dbapi.connect(target, autocommit=True)) as connection:
                connection.execute("UPDATE dqlite_load SET position = 1")

    with pytest.raises(OperationalError):
        copies.restore(target, big, batch=500, progress=meddle)


def test_restore_survives_handovers_and_a_failover(copies, victims, database, big):
    target = parse(victims.addresses, database)
    pending, batches = [], count(1)

    def transfer():
        with suppress(OperationalError), no_handover_wait():  # while a follower is behind
            client.transfer()

    def progress(done, total):
        """The next batches meet what another thread does."""
        number = next(batches)
        if number in (10, 20, 30, 40):
            pending.append(disturber.submit(transfer))
        elif number == 50:
            pending.append(disturber.submit(lambda: victims.kill(victims.leader_index())))
        elif number == 70:
            wait(pending)

    with dqlite_dbapi.Client(victims.addresses) as client, ThreadPoolExecutor(1) as disturber:
        loaded = copies.restore(target, big, batch=50, check=True, progress=progress)
    assert [each.result() for each in pending] == [None] * 5
    assert loaded.rows == 4000
    with closing(dqlite_dbapi.connect(target)) as connection:
        found = connection.execute("SELECT count(*), count(DISTINCT a) FROM u").fetchone()
        assert found == (2000, 2000)


def test_cancelled_restore_begins_again(target, big):
    async def main():
        task = asyncio.ensure_future(
            dqlite_dbapi.aio.snapshot.restore(
                target, big, batch=50, progress=lambda done, _: done > 1000 and task.cancel()
            )
        )
        with pytest.raises(asyncio.CancelledError):
            await task
        return await dqlite_dbapi.aio.snapshot.restore(target, big, check=True)

    loaded = asyncio.run(main())
    assert loaded.resumed
    assert loaded.rows == 4000


@pytest.mark.release
def test_the_event_loop_runs_on_while_values_are_compared(target, source, request):
    gc.disable()  # a collection may take longer than any round
    request.addfinalizer(gc.enable)
    source.execute("CREATE TABLE t (a)")
    source.executemany("INSERT INTO t VALUES (?)", [(number,) for number in range(30_000)])
    source.commit()
    rounds = []  # seconds of computing between two turns of another task

    async def count_rounds():
        begun = time.thread_time()
        while True:
            await asyncio.sleep(0)
            rounds.append(time.thread_time() - begun)
            begun += rounds[-1]

    async def main():
        counting = asyncio.ensure_future(count_rounds())
        await dqlite_dbapi.aio.snapshot.restore(target, source, check=True, recompute=True)
        counting.cancel()

    asyncio.run(main())
    assert max(rounds) < sum(rounds) / 10


def test_interrupted_script_load_begins_again(copies, target, big):
    lines = list(big.iterdump())
    with pytest.raises(_Stop):
        copies.load(target, lines, batch=100, progress=_stop_at(500))
    assert copies.load(target, lines).resumed
