"""How much memory a member has, and how it divides it."""

from __future__ import annotations

import re
from contextlib import closing
from pathlib import Path

import pytest

import dqlite_dbapi
from dqlite_node import LocalCluster, NodeError, NodeStartError
from dqlite_node.process import memory_budget
from dqlite_node.process.memory_budget import CACHE_VARIABLE, MIB, divide

pytestmark = [pytest.mark.slow, pytest.mark.spawn]


@pytest.fixture(autouse=True)
def no_variable(monkeypatch):
    monkeypatch.delenv(CACHE_VARIABLE, raising=False)


@pytest.mark.parametrize(("total", "cache"), [(4, 1), (100, 12), (512, 64), (65536, 1024)])
def test_default_cache_size_depends_on_total_memory(total, cache):
    assert divide(total * MIB, None, None).cache == cache * MIB


def test_statement_memory_is_what_remains_after_the_cache():
    assert divide(1000 * MIB, 300 * MIB, None) == (300 * MIB, 250 * MIB, 500 * MIB)
    assert divide(10_000 * MIB, 9000 * MIB, 20 * MIB) == (9000 * MIB, 20 * MIB, 1250 * MIB)


def test_statements_get_only_what_the_stacks_leave():
    whole = divide(512 * MIB, None, None)
    beside_stacks = divide(512 * MIB, None, None, heap=362 * MIB)
    assert beside_stacks == whole._replace(statements=whole.statements - 150 * MIB)


def test_budget_covers_the_stacks_of_a_member_under_a_process_limit():
    limit = ["prlimit", f"--data={512 * MIB}"]
    with LocalCluster(1, secret="hush" * 8, launcher=limit) as cluster:
        with closing(
            dqlite_dbapi.connect(cluster.addresses, "app", **cluster.client_options)
        ) as db:
            db.execute("CREATE TABLE t (a)")  # starts the pool
        status = Path(f"/proc/{cluster.members[0].pid}/status").read_text()
    mapped, used = (
        int(re.search(rf"{name}:\s+(\d+)", status)[1]) for name in ("VmData", "RssAnon")
    )
    pool = 12 * memory_budget.STACK
    assert pool < (mapped - used) * 1024 < pool + memory_budget.OTHER_STACKS


def test_cache_size_option_overrides_the_environment(monkeypatch):
    monkeypatch.setenv(CACHE_VARIABLE, str(2 * MIB))
    assert divide(512 * MIB, None, None).cache == 2 * MIB
    assert divide(512 * MIB, 3 * MIB, None).cache == 3 * MIB


@pytest.mark.parametrize("text", ["64M", "0", "-1", "4096"])
def test_invalid_cache_size_in_the_environment_is_refused(monkeypatch, text):
    monkeypatch.setenv(CACHE_VARIABLE, text)
    with pytest.raises(NodeError, match=f"{CACHE_VARIABLE} must be .* not '{text}'"):
        divide(512 * MIB, None, None)


def test_cache_too_large_for_the_memory_limit_prevents_the_start(make_node):
    node = make_node(cache_size=4000 * MIB, launcher=["prlimit", f"--data={4096 * MIB}"])
    with pytest.raises(NodeStartError, match=r"4,194,304,000 bytes.*4,294,967,296.*--cache-size"):
        node.start()


def write_group(folder, **files):
    folder.mkdir(parents=True, exist_ok=True)
    stat = "inactive_file 30\nactive_file 20\nhierarchical_memory_limit 1000\n"
    stat += "total_inactive_file 30\ntotal_active_file 20\n"
    for name, text in {"current": "900", "usage_in_bytes": "900", "stat": stat, **files}.items():
        (folder / f"memory.{name}").write_text(text)


@pytest.mark.parametrize(
    ("groups", "folder", "limit"),
    [
        ("0::/books\n", "books", "max"),
        ("0::/books\n", "books", "high"),
        ("0::/shop.slice/books\n", "shop.slice", "max"),
        ("0::/\n", "", "max"),
        ("4:memory:/books\n1:cpu:/\n0::/\n", "memory/books", "max"),
        ("4:memory:/docker/1234\n", "memory", "max"),
        ("4:memory:/docker/1234/books\n", "memory/books", "max"),
    ],
    ids=[
        *("service", "MemoryHigh", "slice", "container", "version 1", "version 1 in a container"),
        "version 1, a service in a container",
    ],
)
def test_cgroup_memory_limit_is_detected(tmp_path, groups, folder, limit):
    write_group(tmp_path / folder, **{"max": "max", "high": "max", limit: "1000"})
    assert list(memory_budget._group_memory(groups, tmp_path)) == [(1000, 150)]
    assert not list(memory_budget._group_memory(groups, tmp_path / "elsewhere"))


def test_kernel_caches_in_a_cgroup_count_as_free_memory(tmp_path):
    stat = "inactive_file 30\nactive_file 20\nslab_reclaimable 700\n"
    write_group(tmp_path, max="1000", stat=stat)
    write_group(tmp_path / "memory", **{"kmem.usage_in_bytes": "700"})
    assert list(memory_budget._group_memory("4:memory:/\n0::/\n", tmp_path)) == [(1000, 850)] * 2


def test_the_cache_of_zfs_is_free_down_to_its_minimum(monkeypatch, tmp_path):
    (tmp_path / "proc/spl/kstat/zfs").mkdir(parents=True)
    (tmp_path / "proc/meminfo").write_text("MemTotal: 100 kB\nMemAvailable: 1 kB\n")
    (tmp_path / "proc/spl/kstat/zfs/arcstats").write_text(
        "9 1 0x01 147 39984 1 2\nname type data\nc_min 4 1024\nsize 4 51200\n"
    )
    monkeypatch.setattr(memory_budget, "Path", lambda name: tmp_path / name.lstrip("/"))
    assert list(memory_budget.measure()) == [(102400, 51200)]


def test_memory_is_measured_even_if_proc_is_hidden(monkeypatch, tmp_path):
    total = next(memory_budget.measure())[0]
    monkeypatch.setattr(memory_budget, "Path", lambda name: tmp_path / name.lstrip("/"))
    assert list(memory_budget.measure()) == [(total, total)]
