"""Whichever file of a member is damaged, a restore gives the right pages or names the file."""

from __future__ import annotations

import os
import random
import re

import pytest

from dqlite_dbapi.wire.log import COMMAND, PAGE, Entry, encode_segment
from dqlite_node.archive.restore_points import NEWEST, Stamp
from dqlite_node.data.checkpoint import apply as base_module
from dqlite_node.data.history import log_scan, old_pages
from dqlite_node.data.history import store as history_module
from dqlite_node.data.log.repair import repair_log
from dqlite_node.data.log.segments import closed_segments
from dqlite_node.errors import ArchiveError, FileDamaged, NodeStartError
from dqlite_node.restore.database_builder import Builder, Survey
from tests.node.archive.made_up import Log, Pages, base_of, follow, member, restored
from tests.support.logs import page

pytestmark = pytest.mark.slow

#: One file of each kind, by a pattern and its place among those that match.
KINDS = {
    "mark": ("base/mark", 0),
    "committed": ("base/committed", 0),
    "pages": ("base/0", 0),
    "sums": ("base/0.sums", 0),
    "applied segment": ("0*-*", 0),
    "last segment": ("0*-*", -1),
    "open segment": ("open-1", 0),
    "last open segment": ("open-2", 0),
    "large step": ("history/*.before", 0),
    "step": ("history/*.before", -2),
    "kept log": ("history/*.log", 1),
    "kept parts": ("history/*.parts", -1),
    "removed": ("history/*.removed", 0),
    "removed sums": ("history/*.removed.sums", 0),
    "landmarks": ("history/*.landmarks", -1),
    "clock": ("history/all.clock", 0),
    "limit": ("history/all.limit", 0),
}


@pytest.fixture(autouse=True)
def small(monkeypatch):
    """Steps of one segment; no syncs and no pauses."""
    for name in ("fsync", "fdatasync"):
        monkeypatch.setattr(os, name, lambda _file: None)
    monkeypatch.setattr(base_module, "BATCH_BYTES", 1)
    monkeypatch.setattr(old_pages, "MAX_UNCHUNKED", 8 * PAGE)
    monkeypatch.setattr(history_module, "MAX_COPIED", 4 * PAGE)
    monkeypatch.setattr(log_scan, "POLL_INTERVAL", 0)


@pytest.fixture
def log(tmp_path):
    return Log(tmp_path / "member", segment=1000)


@pytest.fixture
def base(log):
    """A base with two databases, whose first entries are gone."""
    base = base_of(log)
    log.commit("app", 12)
    log.commit("old", 6)
    step(log, base)
    base.history.discard()
    log.states = {log.stamp: log.files}
    return base


def step(log, base):
    log.close()
    follow(base, log)


def remove(log, name):
    log.files = {each: pages for each, pages in log.files.items() if each != name}
    log.add(name, {1: page(1, 0, 0)})


def leave_open(log, name):
    """Write what is not in a segment yet as an open one, with a batch for each entry."""
    entries = [Entry(0, term, COMMAND, memoryview(data)) for term, _, data in log._entries]
    (log.directory / name).write_bytes(encode_segment(entries) + bytes(3 * PAGE))
    log._entries = []


def write(log, count=2):
    for _ in range(count):
        log.commit("app", 12, 2)


@pytest.fixture
def killed(log, base):
    """The log of a killed member that has a file of each kind."""
    log.migrate("app", 12)
    step(log, base)
    write(log)
    step(log, base)
    remove(log, "old")
    step(log, base)
    write(log)
    step(log, base)
    base.history._write_reason("it was cut")
    write(log)
    log.close()
    assert base.follow(log.index, lag=0)
    write(log)
    log.close()
    for name in ("open-1", "open-2"):
        write(log)
        leave_open(log, name)
    base.note_committed(log.index)
    return log


def flipped(content, at, bit=0):
    return content[:at] + bytes([content[at] ^ 1 << bit]) + content[at + 1 :]


def flip(path, at):
    path.write_bytes(flipped(path.read_bytes(), at))


def outcome(call, *arguments):
    try:
        return call(*arguments)
    except ArchiveError as error:
        return error


def assert_right_or_named(log, name, moments):
    """Return whether all moments were restored."""
    results = [outcome(restored, member(log), at) for at in moments]
    for at, result in zip(moments, results, strict=True):
        if isinstance(result, ArchiveError):
            assert name in result.message
        else:
            assert result == log.states[min(at, log.stamp)]
    is_whole = not any(isinstance(each, ArchiveError) for each in results)
    checked = outcome(member(log).check)
    assert name in checked.message if isinstance(checked, ArchiveError) else is_whole
    return is_whole


def test_without_damage_each_restore_point_is_restored(killed):
    assert assert_right_or_named(killed, "no file", [*killed.states, NEWEST])


@pytest.mark.parametrize("kind", KINDS)
def test_damaged_file_restores_correctly_or_is_named_in_the_error(killed, kind):
    """`make damage` flips more bits, in the files of a real member."""
    pattern, place = KINDS[kind]
    path, chance = sorted(killed.directory.glob(pattern))[place], random.Random(kind)
    name, content = str(path.relative_to(killed.directory)), path.read_bytes()
    used, moments = len(content.rstrip(b"\0")), [*killed.states, NEWEST]
    listed = Survey.of(member(killed).periods(99))
    flips = [flipped(content, chance.randrange(used), chance.randrange(8)) for _ in range(5)]
    cuts = [content[:at] for at in sorted({0, 8, used // 2, used // PAGE * PAGE, used - 1})]
    for damaged in (*flips, *cuts):
        path.write_bytes(damaged)
        assert_right_or_named(killed, name, [moments[0], chance.choice(moments[1:-1]), NEWEST])
        history = member(killed)
        found = outcome(lambda each: Survey.of(each.periods(99)), history)
        errors = [found] if isinstance(found, ArchiveError) else history.damage
        assert found == listed or any(name in each.message for each in errors)


@pytest.mark.parametrize("kind", sorted(KINDS.keys() - {"large step"}))
def test_restore_with_a_missing_file_is_correct_or_names_the_file(killed, kind):
    """Without the oldest step, the history only begins later."""
    pattern, place = KINDS[kind]
    path = sorted(killed.directory.glob(pattern))[place]
    path.unlink()
    name = str(path.relative_to(killed.directory))
    if kind == "open segment":  # only its successor is left to be named
        name = "open-2"
    elif kind == "last open segment":
        name = "open-1"
    elif re.search(r"\d-\d+(\.log|\.parts)?$", name):
        name = f"{path.name[:16]}-*"
    if kind == "kept parts":  # as the oldest of the log, it is listed no longer
        first = member(killed).periods(1)[0].first
        killed.states = {at: files for at, files in killed.states.items() if at >= first}
    assert_right_or_named(killed, name, [*killed.states, NEWEST])


def test_restore_points_before_damage_in_the_log_are_restored(killed):
    path = killed.directory / "open-2"
    flip(path, len(path.read_bytes().rstrip(b"\0")) - 1)
    *_, before, last = killed.states
    assert restored(member(killed), before) == killed.states[before]
    with pytest.raises(FileDamaged, match=f"open-2 is damaged.*--at stamp:{before} is the last"):
        restored(member(killed), last)


def test_damage_in_the_checkpointed_log_does_not_affect_later_restore_points(killed, caplog):
    path = closed_segments(killed.directory)[0].path
    flip(path, 100)
    assert restored(member(killed), killed.stamp) == killed.files
    assert f"{path} is damaged" in caplog.text


@pytest.mark.parametrize("is_torn", [False, True])
def test_torn_last_write_is_dropped_but_a_flipped_bit_is_an_error(killed, is_torn, caplog):
    """An interrupted write lacks its last sectors, and was never acknowledged."""
    (killed.directory / "base" / "committed").unlink()
    path = killed.directory / "open-2"
    content = path.read_bytes()
    end = len(content.rstrip(b"\0"))
    if is_torn:
        path.write_bytes(content[: (end - 1) // 512 * 512].ljust(len(content), b"\0"))
        assert restored(member(killed), NEWEST) == list(killed.states.values())[-2]
        assert "open-2 ends in an incomplete write" in caplog.text
    else:
        flip(path, end - 1)
        with pytest.raises(FileDamaged, match="open-2 is damaged"):
            restored(member(killed), NEWEST)


def zeroed(content, first, last):
    return content[:first] + bytes(len(content[first:last])) + content[last:]


#: What a power cut leaves of a write that begins 24 bytes before the end of a block.
TEARS = {
    "only half of its header": lambda content, border: zeroed(content, border, len(content)),
    "not its first sector": lambda content, border: zeroed(content, border - 24, border),
    "not its second block": lambda content, border: zeroed(content, border, border + PAGE),
    "not a later block": lambda content, border: zeroed(content, border + PAGE, border + 2 * PAGE),
    "the file has not grown": lambda content, border: content[: border + 2 * PAGE],
}


@pytest.mark.parametrize("goes_on", [False, True])
@pytest.mark.parametrize("tear", TEARS)
def test_restore_and_start_treat_a_torn_log_alike(log, base, tear, goes_on):
    """The next segment begins only when a write has ended, so then it was damaged later."""
    log.commit("app", 12, 1)
    before, [(term, _, data)] = log.files, log._entries
    log._entries = [(term, COMMAND, data.ljust(2 * PAGE - 24 - 8 - 32, b"\0"))]
    log.commit("app", 12, 6)
    leave_open(log, "open-1")
    path = log.directory / "open-1"
    path.write_bytes(TEARS[tear](path.read_bytes(), 2 * PAGE))
    (log.directory / "open-3").write_bytes(bytes(4 * PAGE))
    if goes_on:
        write(log)
        leave_open(log, "open-2")
        with pytest.raises(FileDamaged, match="open-1 is damaged"):
            restored(member(log), NEWEST)
        with pytest.raises(NodeStartError, match="open-1 is damaged"):
            repair_log(log.directory, base.checkpoint.index, 0)
    else:
        assert restored(member(log), NEWEST) == before
        repair_log(log.directory, base.checkpoint.index, 0)
        assert restored(member(log), NEWEST) == before


def test_zeros_within_a_transaction_do_not_end_an_open_segment(log, base):
    pages = {1: page(1, 700, 0), **dict.fromkeys(range(2, 701), bytes(PAGE))}
    log._apply("app", pages, 700)
    log.add("app", pages)
    log.commit("old", 2)
    leave_open(log, "open-1")
    assert restored(member(log), NEWEST) == log.files


@pytest.mark.parametrize("in_parts", [False, True])
def test_a_damaged_page_that_the_log_replaces_is_not_needed(log, base, in_parts):
    flip(base.folder / "0", 3 * PAGE)
    before = log.stamp
    (log.migrate if in_parts else log.commit)("app", 12)
    log.close()
    assert restored(member(log), log.stamp) == log.files
    for moment in (before, log.stamp - 1):
        with pytest.raises(FileDamaged, match="base/0 is damaged: page 4 of database 'app'"):
            restored(member(log), moment)


def test_damaged_page_is_rebuilt_from_an_older_state_and_the_log(log, base):
    log.commit("app", 12)
    step(log, base)
    flip(base.folder / "0", 3 * PAGE)
    assert restored(member(log), NEWEST) == log.files


def test_complete_log_restores_despite_a_damaged_checkpoint_record(log):
    base = base_of(log)
    write(log)
    step(log, base)
    flip(base.folder / "mark", 30)
    assert restored(member(log), NEWEST) == log.files


def only(name, log, moment):
    """Restore one database."""

    sink = Pages()
    member(log).restore(Stamp(moment), Builder(lambda each: sink if each == name else None, str))
    return sink.getvalue()


def test_overwritten_damaged_page_breaks_only_earlier_restores_of_its_database(log, base):
    before = log.stamp
    flip(base.folder / "0", 3 * PAGE)
    log.commit("app", 12)
    log.commit("old", 6)
    step(log, base)
    assert only("old", log, before) == b"".join(log.states[before]["old"])
    assert restored(member(log), before + 10) == log.states[before + 10]
    for call in (lambda: restored(member(log), before), member(log).check):
        with pytest.raises(FileDamaged, match=r"\.before is damaged: page 4 of database 'app'"):
            call()


def test_restore_of_a_truncated_dropped_database_names_the_missing_page(log, base, monkeypatch):
    monkeypatch.setattr(history_module, "MAX_COPIED", 99 * PAGE)
    before = log.stamp
    os.truncate(base.folder / "1", 2 * PAGE)
    remove(log, "old")
    step(log, base)
    with pytest.raises(FileDamaged, match="page 3 of database 'old'"):
        restored(member(log), before)


def test_a_damaged_segment_leaves_a_gap_in_the_history(log, base):
    before = log.stamp
    write(log)
    step(log, base)
    write(log)
    log.close()
    assert base.follow(log.index, lag=0)
    flip(closed_segments(log.directory)[0].path, 100)
    lost = log.stamp - 10
    write(log)
    step(log, base)
    for moment in (before, before + 10, log.stamp - 10):
        assert restored(member(log), moment) == log.states[moment]
    with pytest.raises(FileDamaged, match="its log lacks entries between 5 and 6"):
        restored(member(log), lost)


def test_damaged_clock_file_is_rebuilt_from_the_log(log, base):
    write(log)
    step(log, base)
    flip(log.directory / "history" / "all.clock", 20)
    write(log)
    step(log, base)
    assert member(log).check()
    assert all(restored(member(log), at) == files for at, files in log.states.items())
