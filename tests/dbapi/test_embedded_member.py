"""URLs with `dir`: when the member starts and stops, and what its options may be."""

from __future__ import annotations

import asyncio
import gc
import multiprocessing
import shutil
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

import dqlite_dbapi
import dqlite_dbapi.aio
from dqlite_dbapi import (
    InterfaceError,
    NotSupportedError,
    OperationalError,
    embedded_member,
    parse_options,
)
from dqlite_dbapi.aio.pool import AsyncConnectionPool
from dqlite_dbapi.core import locks
from dqlite_dbapi.pool import ConnectionPool
from dqlite_dbapi.protocol.leader.search import LeaderSearch
from dqlite_dbapi.snapshot import dump
from dqlite_node import App, NodeStartError
from dqlite_node.embedded_member import SharedMember
from tests.support.directories import member_pid, url_in
from tests.support.waiting import wait_until


def add(connection, *values):
    connection.execute("CREATE TABLE IF NOT EXISTS t (a)")
    connection.executemany("INSERT INTO t VALUES (?)", [(value,) for value in values])
    connection.commit()


def rows(connection):
    return [value for (value,) in connection.execute("SELECT a FROM t").fetchall()]


# -- options


@pytest.mark.parametrize(
    ("query", "words"),
    [
        ("dir=", "path of a directory"),
        ("dir=a&dir=b", "given twice"),
        ("dir=a&host=h:1", "cannot be combined with h:1"),
        ("dir=a&node_store=f", "cannot be combined with node_store"),
        ("address=h:9001", "needs the option dir"),
        ("functions=django", "needs the option dir"),
        ("dir=a&cluster=h:9001", "needs the option address"),
        ("dir=a&bind_address=h:9001", "needs the option address"),
        ("dir=a&tls_ca=c&tls_cert=d", "needs the option address"),
        ("dir=a&address=h:9001&ssl=true", "needs tls_ca and tls_cert"),
        ("dir=a&functions=f=math:sqrt", "cannot load code"),
        ("dir=a&functions=django&functions=math", "cannot load code"),
        ("dir=a&extensions=x.so", "cannot load code"),
        ("dir=a&member_options=x", "pass it as a keyword"),
        ("dir=a&voters=5", "member_options"),
    ],
)
def test_invalid_or_conflicting_dir_url_is_refused(query, words):
    with pytest.raises(InterfaceError, match=words):
        parse_options(f"dqlite:///shop?{query}")


def test_a_path_is_made_absolute_each_time_it_is_parsed(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("DQLITE_URL", "dqlite://elsewhere/other")
    for folder in (tmp_path, tmp_path.parent):
        monkeypatch.chdir(folder)
        assert parse_options("dqlite:///shop?dir=data").dir == str(folder / "data")
    assert parse_options("dqlite:///shop?dir=~/a b").dir == str(tmp_path / "a b")
    assert parse_options(dir=tmp_path) == parse_options(url_in(tmp_path, "main"))


@pytest.mark.slow
@pytest.mark.parametrize("wrong", [{"voters": 2}, {"colour": 1}, {"address": "h:1"}])
def test_a_wrong_option_of_the_member_is_refused(data_dir, wrong):
    with pytest.raises(dqlite_dbapi.Error, match=next(iter(wrong))):
        dqlite_dbapi.connect(url_in(data_dir), member_options=wrong)


@pytest.mark.slow
def test_dir_url_outside_linux_fails_with_instructions(data_dir, monkeypatch):
    monkeypatch.setattr(sys, "platform", "darwin")
    with pytest.raises(NotSupportedError, match="only on Linux") as caught:
        dqlite_dbapi.connect(f"dqlite:///shop?dir={data_dir}")
    page = (Path(__file__).parents[2] / "docs" / "guide" / "install.md").read_text("utf-8")
    command, url = caught.value.hint.split("`")[1], caught.value.hint.split()[-1]
    assert f"\n{command}\ndqlite-py sql {url} " in page


@pytest.mark.slow
def test_a_missing_package_is_named(data_dir, monkeypatch):
    monkeypatch.setitem(sys.modules, "dqlite_node.embedded_member", None)
    with pytest.raises(NotSupportedError, match="needs the package dqlite_node"):
        dqlite_dbapi.connect(url_in(data_dir))


def test_dir_url_in_a_frozen_executable_suggests_a_service(data_dir, monkeypatch):
    monkeypatch.setitem(sys.modules, "dqlite_node.embedded_member", None)
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    with pytest.raises(NotSupportedError, match=r"frozen program.*dqlite_node run"):
        dqlite_dbapi.connect(url_in(data_dir))


@pytest.mark.slow
def test_create_false_and_dump_create_no_data_directory(data_dir, tmp_path):
    with pytest.raises(OperationalError, match="data does not exist"):
        dqlite_dbapi.connect(url_in(data_dir), create=False)
    with pytest.raises(OperationalError, match="data does not exist"):
        dump(url_in(data_dir), tmp_path / "copy.db")
    assert not data_dir.exists()


@pytest.mark.slow
def test_a_member_that_cannot_start_is_an_error_of_the_driver(driver_connect, data_dir):
    data_dir.write_text("a file")
    with pytest.raises(OperationalError, match=str(data_dir)) as raised:
        driver_connect(url_in(data_dir))
    assert isinstance(raised.value.__cause__, NodeStartError)


# -- start and stop


@pytest.mark.slow
def test_the_last_close_stops_the_member_and_a_copy_has_the_rows(driver_connect, data_dir):
    shop, other = driver_connect(url_in(data_dir)), driver_connect(url_in(data_dir, "other"))
    add(shop, 1)
    shop.close()
    add(other, 2)
    other.close()
    assert member_pid(data_dir) is None
    copy = shutil.copytree(data_dir, data_dir.with_name("100% a+b&c ü"))
    with closing(driver_connect(url_in(copy))) as connection:
        assert rows(connection) == [1]


@pytest.mark.slow
def test_two_directories_have_their_own_members_and_locks(data_dir, monkeypatch):
    monkeypatch.setattr(locks, "_orphaned", forgotten := {})
    urls = [url_in(data_dir / name) for name in "ab"]
    assert all(dqlite_dbapi.connect(url).acquire_lock("job", blocking=False) for url in urls)
    gc.collect()
    for url in urls:
        with closing(dqlite_dbapi.connect(url)) as connection:
            assert not connection.acquire_lock("job", blocking=False)
    for _, runner in forgotten.values():
        runner.close()
    forgotten.clear()


@pytest.mark.slow
def test_a_program_that_connects_again_and_again_keeps_its_member(data_dir):
    pids = []
    for number in range(20):
        with closing(dqlite_dbapi.connect(url_in(data_dir))) as connection:
            add(connection, number)
            pids.append(member_pid(data_dir))
    assert set(pids[2:]) == {member_pid(data_dir)}
    data_dir.rename(data_dir.with_name("old"))
    with closing(dqlite_dbapi.connect(url_in(data_dir))) as connection:
        add(connection, "new")
        assert rows(connection) == ["new"]
    assert member_pid(data_dir) is None


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_number_of_unused_members_left_running_is_limited(data_dir, monkeypatch):
    monkeypatch.setattr(embedded_member, "_MAX_UNUSED", 1)
    folders = [data_dir / name for name in "abc"]
    for folder in folders:
        add(dqlite_dbapi.connect(url_in(folder)), 1)
        gc.collect()
    assert [member_pid(folder) is not None for folder in folders] == [False, True, True]


@pytest.mark.slow
@pytest.mark.parametrize("kind", [ConnectionPool, AsyncConnectionPool])
def test_a_pool_keeps_its_member_until_it_is_closed(kind, data_dir, loop_thread):
    pool = loop_thread.call(kind, url_in(data_dir), min_size=0, max_size=1)
    pids = set()
    for _ in range(2):
        connection = pool.getconn()
        connection.close()
        pool.putconn(connection)
        pids.add(member_pid(data_dir))
    assert len(pids - {None}) == len(pids) == 1
    pool.close()
    assert member_pid(data_dir) is None


@pytest.mark.slow
def test_the_event_loop_runs_while_the_member_starts_and_stops(data_dir, monkeypatch):
    threads = []
    for name in ("start", "close"):
        real = getattr(SharedMember, name)

        def noted(*arguments, method=real):
            threads.append(threading.current_thread())
            return method(*arguments)

        monkeypatch.setattr(SharedMember, name, noted)

    async def main():
        connecting = dqlite_dbapi.aio.connect(url_in(data_dir))
        assert not data_dir.exists()
        async with (
            connecting as connection,
            dqlite_dbapi.aio.AsyncClient(connection.options) as client,
        ):
            assert (await client.health()).leader == connection.server.address

    asyncio.run(main())
    assert threads
    assert threading.current_thread() not in threads
    assert member_pid(data_dir) is None


@pytest.mark.slow
def test_threads_that_connect_at_once_all_find_the_member(data_dir):
    def find(_):
        hold = embedded_member.MemberHold(connection.options)
        hold.start_blocking(time.monotonic() + 60)
        hold.close()
        return embedded_member.store_of(connection.options).candidates()

    interval = sys.getswitchinterval()
    with (
        closing(dqlite_dbapi.connect(url_in(data_dir))) as connection,
        ThreadPoolExecutor(4) as threads,
    ):
        sys.setswitchinterval(1e-5)
        try:
            assert set(threads.map(find, range(4000))) == {(connection.server.address,)}
        finally:
            sys.setswitchinterval(interval)


def _add_and_close(inherited, url):
    inherited.close()
    with closing(dqlite_dbapi.connect(url)) as connection:
        add(connection, "child")


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_shares_the_member_and_does_not_stop_it(data_dir):
    with closing(dqlite_dbapi.connect(url := url_in(data_dir))) as connection:
        pid = member_pid(data_dir)
        child = multiprocessing.get_context("fork").Process(
            target=_add_and_close, args=(connection, url)
        )
        child.start()
        child.join()
        assert (child.exitcode, rows(connection), member_pid(data_dir)) == (0, ["child"], pid)


@pytest.mark.slow
def test_pool_starts_its_member_on_construction(data_dir):
    with closing(ConnectionPool(url_in(data_dir), min_size=0, max_size=1)):
        assert member_pid(data_dir) is not None


@pytest.mark.slow
def test_second_process_connects_without_heavy_imports(data_dir):
    code = (
        "import sys, dqlite_dbapi; dqlite_dbapi.connect(sys.argv[1]).close(); print(*sys.modules)"
    )
    with closing(dqlite_dbapi.connect(url_in(data_dir))):
        loaded = subprocess.check_output([sys.executable, "-c", code, url_in(data_dir)], text=True)
    assert not {"yaml", "cffi", "_cffi_backend", "asyncio", "ssl"} & set(loaded.split())


# -- addresses


@pytest.mark.slow
def test_single_member_grows_to_three_through_url_options(data_dir, addresses):
    with closing(dqlite_dbapi.connect(url_in(data_dir / "0"))) as connection:
        add(connection, "alone")
    for number, address in enumerate(addresses):
        url = url_in(data_dir / str(number), address=address, cluster=",".join(addresses))
        with closing(dqlite_dbapi.connect(url, connect_timeout=60)) as connection:
            add(connection, number)
    with dqlite_dbapi.Client(url_in(data_dir / "2")) as client:
        wait_until(lambda: [member.role for member in client.cluster()] == [0, 0, 0])
    App(data_dir / "0").close()
    assert member_pid(data_dir / "0") is None
    with closing(dqlite_dbapi.connect(url)) as connection:
        assert rows(connection) == ["alone", 0, 1, 2]


@pytest.mark.slow
def test_two_directories_with_data_are_not_merged(data_dir, addresses):
    for name in "01":
        with closing(dqlite_dbapi.connect(url_in(data_dir / name))) as connection:
            add(connection, name)
    first, second = (
        url_in(data_dir / name, address=addresses[int(name)], cluster=",".join(addresses))
        for name in "01"
    )
    with closing(dqlite_dbapi.connect(first)) as connection:
        with pytest.raises(OperationalError) as raised:
            dqlite_dbapi.connect(second)
        assert all(address in str(raised.value) for address in addresses[:2])
        assert rows(connection) == ["0"]


@pytest.mark.slow
def test_url_with_only_dir_uses_the_tls_settings_of_the_member(
    driver_connect, data_dir, addresses, certificates
):
    address, files = addresses[0], certificates.options("member")
    with closing(driver_connect(url_in(data_dir, address=address, **files))) as first:
        add(first, 1)
        with closing(driver_connect(url_in(data_dir))) as second:
            assert rows(second) == [1]
        with pytest.raises(OperationalError):
            dqlite_dbapi.connect(address, connect_timeout=0.2)


@pytest.mark.slow
def test_a_search_follows_a_member_that_restarts_with_an_address(
    driver_connect, data_dir, addresses, monkeypatch
):
    find, plan_restart = LeaderSearch.find, SharedMember._plan_restart
    has_restarted = threading.Event()

    def find_after_the_restart(*arguments):
        monkeypatch.setattr(LeaderSearch, "find", find)
        stack.enter_context(App(data_dir, addresses[0]))
        has_restarted.set()
        return find(*arguments)

    def notice_the_stop_late(member):
        has_restarted.wait()
        return plan_restart(member)

    monkeypatch.setattr(SharedMember, "_plan_restart", notice_the_stop_late)
    with ExitStack() as stack:
        stack.callback(has_restarted.set)
        add(stack.enter_context(closing(driver_connect(url_in(data_dir)))), 1)
        monkeypatch.setattr(LeaderSearch, "find", find_after_the_restart)
        worker = stack.enter_context(closing(driver_connect(url_in(data_dir), connect_timeout=60)))
        assert (rows(worker), worker.server.address) == ([1], addresses[0])
