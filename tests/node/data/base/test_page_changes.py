"""The base follows large transactions: whole or not at all, and without holding their pages."""

from __future__ import annotations

import os
import shutil
from collections import Counter
from unittest.mock import Mock

import pytest

from dqlite_dbapi.wire.log import (
    COMMAND,
    PAGE,
    ChunkTracker,
    Entry,
    MissingChunks,
    read_transaction,
)
from dqlite_node import NodeStartError
from dqlite_node.data.base.page_changes import PageNumbers
from dqlite_node.data.checkpoint import apply as base_module
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.history.store import History
from dqlite_node.data.log.segments import CHUNK_WINDOW, closed_segments, infer_committed
from dqlite_node.data.offline.salvage_log import drop_damaged
from tests.support.allocations import allocates_less_than
from tests.support.killed import killed_at
from tests.support.logs import MadeLog, command, page, random_log

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _without_syncs(monkeypatch):
    """They would take most of the time. `make outages` cuts the power."""
    monkeypatch.setattr(os, "fsync", lambda _file: None)
    monkeypatch.setattr(os, "fdatasync", lambda _file: None)


def pages(path):
    content = path.read_bytes()
    return tuple(content[at : at + PAGE] for at in range(0, len(content), PAGE))


def databases(base):
    return {
        name: pages(base.folder / str(place))
        for name, place in base.checkpoint.file_numbers.items()
    }


def follow(base, committed):
    while base.follow(committed, lag=0):
        pass


def one_large(size=40, part=2):
    log = MadeLog()
    log.write("a", 3)
    log.begin("a", size, part=part)
    while log.open:
        log.write("b", 2)
        log.go_on()
    return log


@pytest.mark.parametrize("seed", range(8))
def test_checkpoint_contains_exactly_the_transactions_up_to_its_index(seed, tmp_path):
    log, base = random_log(seed), Base(tmp_path)
    log.save(tmp_path, seed % 4 * 3 + 1)
    for committed in range(len(log.entries) + 1):
        follow(base, committed)
        assert base.checkpoint.index == base.checkpoint.begun <= committed
        assert databases(base) == log.states[base.checkpoint.index]
    assert base.checkpoint.index == len(log.entries)
    assert not base.accept_damage()


@pytest.mark.parametrize("seed", range(8))
def test_one_checkpoint_gives_the_same_file_numbers_as_many(seed, tmp_path):
    log, whole, stepped = random_log(seed), Base(tmp_path / "1"), Base(tmp_path / "2")
    log.save(tmp_path / "1", 1000)
    log.save(tmp_path / "2", 1)
    assert whole.follow(len(log.entries), lag=0)
    for committed in range(len(log.entries) + 1):
        follow(stepped, committed)
    assert whole.checkpoint == stepped.checkpoint
    assert databases(whole) == log.databases


def test_checkpoint_reads_each_segment_of_a_large_transaction_only_twice(tmp_path, monkeypatch):
    log, base, reads = one_large(), Base(tmp_path), Counter()
    segments = log.save(tmp_path, 4)
    read = base_module.read_segment
    monkeypatch.setattr(base_module, "read_segment", lambda it: reads.update([it]) or read(it))
    for segment in segments[:-1]:
        for _ in range(3):
            assert not base.follow(segment.last, lag=0)
        assert base.next_needed == segment.last + 1
    assert base.follow(segments[-1].last, lag=0)
    assert not base.next_needed
    assert list(reads.values()) == [2] * len(segments)


def test_memory_does_not_grow_with_a_transaction(tmp_path):
    log, base = one_large(4000, part=50), Base(tmp_path)
    log.save(tmp_path, 4)
    with allocates_less_than(4000 * PAGE / 6):
        follow(base, len(log.entries))
    assert databases(base) == log.databases


def test_checkpoint_killed_at_any_system_call_is_repaired(tmp_path, monkeypatch):
    """The next start has the databases of one entry, even if it knows of no committed one."""
    log = random_log(1, 24)
    log.save(tmp_path, 6)
    calls = [(os, name) for name in ("pwrite", "ftruncate", "open", "replace", "rename", "unlink")]
    number, is_done = 0, False
    while not is_done:
        number += 1
        shutil.rmtree(tmp_path / "base", ignore_errors=True)
        base = Base(tmp_path)
        with killed_at(number, calls, monkeypatch):
            for segment in closed_segments(tmp_path):
                follow(base, segment.last)
            is_done = True
        base = Base(tmp_path)
        base.repair()
        assert databases(base) == log.states[base.checkpoint.index], f"killed before call {number}"
        follow(base, len(log.entries))
        assert databases(base) == log.databases
    assert number > 30


class Store:
    """Checks the files at each call: a page changes only after `hold`, and is right at `settle`."""

    def __init__(self, log):
        self.log, self.base, self.settled = log, None, {}
        self.files = {}  # by name: the open file, and the pages that are not held

    def check(self):
        for file, unheld in self.files.values():
            for number, content in unheld.items():
                assert os.pread(file.fileno(), PAGE, (number - 1) * PAGE) == content

    def hold(self, database, numbers, size):
        self.check()
        unheld = self.files[database][1]
        for number in [*numbers, *(each for each in unheld if size and each > size)]:
            unheld.pop(number, None)

    def settle(self, database, path, entry):
        self.check()
        assert self.settled.get(database, 0) < entry <= self.base.checkpoint.index
        self.settled[database] = entry
        assert pages(path) == self.log.states[self.base.checkpoint.index][database]
        if database in self.files:
            self.files[database][0].close()
        self.files[database] = path.open("rb"), dict(enumerate(pages(path), 1))


@pytest.mark.parametrize("seed", range(4))
def test_page_store_stays_consistent_through_checkpoints(seed, tmp_path):
    log = random_log(seed)
    store = Store(log)
    base = store.base = Base(tmp_path, store=store)
    for segment in log.save(tmp_path, 5):
        follow(base, segment.last)
        store.check()
    for file, _ in store.files.values():
        file.close()
    assert set(log.databases) <= set(store.settled)


def test_transaction_whose_last_chunks_are_lost_is_not_applied(tmp_path):
    log = one_large()
    segments = log.save(tmp_path, 2)
    base = Base(tmp_path)
    follow(base, 2)
    os.truncate(tmp_path / segments[-2].name, 100)
    assert drop_damaged(tmp_path)
    base.note_committed(segments[-3].last)
    base.repair()
    assert databases(base) == log.states[2]


def test_checkpoint_fails_if_the_first_chunk_of_a_transaction_is_missing(tmp_path):
    log = one_large()
    del log.entries[2]
    log.save(tmp_path, 100)
    with pytest.raises(NodeStartError, match="lacks entries of the log before"):
        Base(tmp_path).follow(len(log.entries), lag=0)
    assert not Base(tmp_path).checkpoint.begun


def test_commit_index_is_inferred_from_chunks_in_the_log(tmp_path):
    log = MadeLog()
    log.begin("a", 100)
    log.go_on(CHUNK_WINDOW - 1)
    log.save(tmp_path, 1)
    assert not infer_committed(closed_segments(tmp_path))
    log.go_on(5)
    log.elect()
    log.save(tmp_path, 1)
    assert infer_committed(closed_segments(tmp_path)) == 1 + 5


def test_segments_stay_for_a_member_that_catches_up(tmp_path, monkeypatch):
    log, base = one_large(), Base(tmp_path, kept_log=1)
    log.save(tmp_path, 4)
    follow(base, len(log.entries))
    base.drop_segments(held=8)
    assert closed_segments(tmp_path)[0].first == 5
    monkeypatch.setattr(base_module, "MAX_HELD", 0)  # then it is as much as the databases have
    base.drop_segments(held=8)
    assert 5 < closed_segments(tmp_path)[0].first < len(log.entries) - 8
    base.drop_segments()
    assert len(closed_segments(tmp_path)) == 1


def test_segment_stays_until_all_its_entries_are_checkpointed(tmp_path):
    log, base = MadeLog(), Base(tmp_path, kept_log=0)
    for size in range(2, 7):
        log.write("a", size)
    log.save(tmp_path, 3)
    base.note_committed(5)
    base.repair()
    assert base.checkpoint.index == 5

    base.drop_segments()
    assert [(each.first, each.last) for each in closed_segments(tmp_path)] == [(4, 6)]
    follow(base, 6)
    assert databases(base) == log.databases


def test_folder_is_synced_between_replacing_a_file_and_recording_that(tmp_path, monkeypatch):
    """Otherwise a power cut could leave the new record with the dropped database's file."""
    log, base, synced = MadeLog(), Base(tmp_path), []
    log.write("a", 5)
    log.remove("a")
    log.write("b", 2)
    log.save(tmp_path, 2)
    follow(base, 2)

    def sync(path):
        synced.append((path, base.checkpoint.index, pages(base.folder / "0")))

    monkeypatch.setattr(base_module, "sync", sync)
    follow(base, 4)
    assert (base.folder, 2, log.databases["b"]) in synced


def test_adopting_a_snapshot_discards_the_history_of_the_old_files(tmp_path, monkeypatch):
    monkeypatch.setattr(base_module, "check_database", lambda *_: None)
    log, own, leader = one_large(), tmp_path / "own", tmp_path / "leader"
    log.save(own, 2)
    base = Base(own, 0, History(own, None, 0))
    follow(base, 2)
    base.drop_segments()
    assert list(own.glob("history/0*"))

    log.save(leader, 100)
    follow(Base(leader), len(log.entries))
    Base(leader).write_snapshot()
    for path in leader.glob("snapshot-*"):
        shutil.copy(path, own)
    assert base.adopt_snapshot()
    assert databases(base) == log.databases
    assert not list(own.glob("history/0*"))


def test_snapshot_is_adopted_only_after_the_member_has_loaded_it(tmp_path, monkeypatch):
    """Until then the store reads the old files."""
    monkeypatch.setattr(base_module, "check_database", lambda *_: None)
    log, store = one_large(), Mock()
    base, last = Base(tmp_path, store=store), len(log.entries)
    log.save(tmp_path, 100)
    follow(Base(tmp_path), last)
    assert base.write_snapshot() == last
    shutil.rmtree(base.folder)
    assert not base.adopt_snapshot(last - 1)
    assert base.adopt_snapshot(last)
    assert databases(base) == log.databases
    settled = {each.args for each in store.settle.call_args_list}
    assert settled == {("a", base.folder / "0", last), ("b", base.folder / "1", last)}


@pytest.mark.parametrize("has_whole_log", [True, False])
def test_damaged_files_are_deleted_only_if_the_log_can_rebuild_them(tmp_path, has_whole_log):
    log, base = one_large(), Base(tmp_path)
    first, *_ = log.save(tmp_path, 4)
    follow(base, len(log.entries))
    if not has_whole_log:
        (tmp_path / first.name).unlink()
    with (base.folder / "0").open("r+b") as file:
        os.pwrite(file.fileno(), b"other", 5 * PAGE)
    damaged = databases(base)

    assert base.accept_damage() == ([] if has_whole_log else ["page 6 of database 'a'"])
    follow(base, len(log.entries))
    assert databases(base) == (log.databases if has_whole_log else damaged)


def test_a_damaged_page_gets_into_no_snapshot(tmp_path):
    """A member of another program could not notice it."""
    log, base = one_large(), Base(tmp_path)
    log.save(tmp_path, 100)
    follow(base, len(log.entries))
    with (base.folder / "0").open("r+b") as file:
        os.pwrite(file.fileno(), b"other", 5 * PAGE)
    with pytest.raises(NodeStartError, match="base/0 is damaged"):
        base.write_snapshot()
    assert not list(tmp_path.glob("snapshot-*"))


def entry(index, *arguments, **options):
    return Entry(index, 1, COMMAND, memoryview(command(*arguments, **options)))


def test_chunk_number_is_ignored_in_an_entry_without_a_timestamp():
    found = read_transaction(entry(1, "a", {2: page(2, 0, 0)}, 7, commits=False, at=0))
    assert (found.chunk, found.commits) == (0, True)


def test_assembled_transaction_takes_the_database_size_from_its_first_chunk():
    assembly = ChunkTracker()
    assert assembly.read(entry(4, "a", {1: page(1, 9, 0)}, 1, commits=False)) is None
    assert assembly.read(entry(5, "b", {2: page(2, 0, 0)})).chunks == ()
    assert assembly.first == 4
    last, parts = assembly.read(entry(6, "a", {9: page(9, 0, 0)}, 2))
    assert (last.size, list(last.pages), parts, assembly.first) == (9, [9], [4], 0)
    with pytest.raises(MissingChunks, match="3 chunks, but the log has only 1"):
        assembly.read(entry(7, "a", {9: page(9, 0, 0)}, 3))


def test_page_numbers_are_a_sorted_set():
    numbers = PageNumbers([70_000, 8, 1, 7, 8])
    assert (list(numbers), len(numbers)) == ([1, 7, 8, 70_000], 4)
    assert [each in numbers for each in (7, 9, 10**9)] == [True, False, False]


@pytest.mark.parametrize("left", [None, 0, 2])
def test_checkpoint_refuses_a_truncated_file_instead_of_padding_it(tmp_path, monkeypatch, left):
    log, base, suspect = MadeLog(), Base(tmp_path), Mock()
    monkeypatch.setattr(base_module, "suspect", suspect)
    log.write("a", 5)
    first = len(log.entries)
    log.write("a", 6)
    log.save(tmp_path, 1)
    follow(base, first)
    for path, size in ((base.folder / "0", PAGE), (base.folder / "0.sums", 4)):
        path.unlink() if left is None else os.truncate(path, left * size)
    with pytest.raises(NodeStartError, match="or truncated"):
        follow(base, len(log.entries))
    assert base.checkpoint.begun == first
    suspect.assert_called_once_with(0, 1)
