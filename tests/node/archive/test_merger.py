"""Merging of small segments, request by request. Logs are made up."""

from __future__ import annotations

import logging
import random
from contextlib import closing
from itertools import count

import pytest

from dqlite_dbapi.wire.log import PAGE, Elapsed, Transaction
from dqlite_node.archive import merger as merger_module
from dqlite_node.archive import writer as writer_module
from dqlite_node.archive.base_backups import remove_older
from dqlite_node.archive.generation import JUMPS, WRITER, Generation
from dqlite_node.archive.merger import GenerationMerger, Merger, remove_if_merged
from dqlite_node.archive.objects import Checksums, Position, Start, index_of, last_of, segment_name
from dqlite_node.archive.restore_points import NEWEST, Stamp
from dqlite_node.archive.store import FolderStore
from dqlite_node.archive.store_watch import StoreWatch
from dqlite_node.data.history.clock_jumps import MAX_JUMPS, Tick, jumps_in
from dqlite_node.data.log.packed_segment import PackedSegment
from dqlite_node.errors import ArchiveError, FileDamaged
from dqlite_node.restore.archive_reader import Archive
from dqlite_node.restore.database_builder import Builder
from dqlite_node.restore.replay import Mismatch
from tests.node.archive.made_up import FIRST_STAMP, Pages, check, follow, restored, store_base
from tests.node.archive.test_damage import refusals, write
from tests.support.allocations import allocates_less_than
from tests.support.killed import Killed
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

KEPT, GROUP = 2, 4
HOUR = 3600 * 10**6
#: The simulated bucket takes minutes for the thousands of requests of some tests.
SLOW_BUCKET = [pytest.mark.release, pytest.mark.timeout(600)]
in_both_stores = pytest.mark.parametrize(
    "archive", ["folder", pytest.param("bucket", marks=SLOW_BUCKET)], indirect=True
)


@pytest.fixture(autouse=True)
def early(monkeypatch):
    monkeypatch.setattr(merger_module, "KEPT_SEGMENTS", KEPT)
    monkeypatch.setattr(merger_module, "MAX_SEGMENTS", GROUP)
    monkeypatch.setattr(merger_module, "TRUSTED_FOR", 0)
    monkeypatch.setattr("os.fsync", lambda _file: None)


@pytest.fixture
def archive(request, tmp_path):
    """An empty, encrypted archive."""
    (tmp_path / "key").write_text("0f" * 32)
    return Archive(
        str(request.getfixturevalue(getattr(request, "param", "folder"))), tmp_path / "key"
    )


@pytest.fixture
def new_writer(make_writer, archive, monkeypatch):
    monkeypatch.setattr(writer_module, "MAX_LARGE", 100 * PAGE)  # one segment for each step

    def new_writer():
        writer = make_writer()
        writer._archive = reopened(archive)
        return writer

    return new_writer


@pytest.fixture
def writer(log, new_writer):
    """It has stored two groups of segments and those that stay, with landmarks and checksums."""
    writer = new_writer()
    write(log, writer, 2 * GROUP + KEPT)
    return writer


def reopened(archive):
    return Archive(archive.location, archive.key_file)


def merge(archive):
    merger = GenerationMerger(reopened(archive), 1)
    while merger.merge_next():
        pass


def objects(archive, kind=""):
    return archive.store.names(f"000001/{kind}/" if kind else "000001/")


def contents(archive):
    return {name: archive.store.read(name) for name in objects(archive)}


def reset(archive, wanted):
    """Make the generation consist of these objects."""
    present = objects(archive)
    archive.store.remove([each for each in present if each not in wanted])
    for name in wanted.keys() - present:
        archive.store.create(name, wanted[name])


def landmarks(archive):
    return sorted(each for period in archive.periods(1000) for each in period.landmarks)


def before_requests(archive, monkeypatch, act):
    """Call `act` before each request to the store, and before each object of a removal."""

    def preceded(request):
        def call(*arguments):
            act()
            return request(*arguments)

        return call

    store = archive.store
    for name in ("create", "read", "names", "sizes"):
        monkeypatch.setattr(store, name, preceded(getattr(store, name)))
    remove = preceded(store.remove)
    monkeypatch.setattr(store, "remove", lambda names: [remove([each]) for each in names])


def at_request(number, archive, monkeypatch, act):
    """Call `act` before one request; return a list that is empty until then."""
    numbers, acted = count(1), []

    def act_once():
        if next(numbers) == number:
            acted.append(number)
            act()

    before_requests(archive, monkeypatch, act_once)
    return acted


def kill():
    raise Killed


def damage(archive, name):
    content = archive.store.read(name)
    archive.store.remove([name])
    archive.store.create(name, content[:-1])


@in_both_stores
def test_each_commit_is_restored_and_verified_from_fewer_objects(archive, log, writer):
    notable = landmarks(archive)
    merge(archive)
    kinds = ("log", "landmarks", "checksums", "merged", "merged-landmarks")
    assert [len(objects(archive, each)) for each in kinds] == [KEPT, KEPT, KEPT + 2, 2, 2]
    assert landmarks(archive) == notable
    assert archive.check() == len(objects(archive)) + 1
    check(archive, log)
    for stamp in filter(log.states.get, log.states):
        with closing(Builder(lambda _: Pages(), print)) as copy:
            archive.restore(Stamp(stamp), copy)
        assert copy.compared >= copy.reached.entry
        assert not copy.unverified


@in_both_stores
def test_merge_killed_at_any_request_loses_nothing_and_is_finished_later(
    archive, log, writer, monkeypatch
):
    """The next leader completes the work."""
    before, notable = contents(archive), landmarks(archive)
    merge(archive)
    after = objects(archive)
    for number in count(1):
        reset(archive, before)
        killed = reopened(archive)
        at_request(number, killed, monkeypatch, kill)
        try:
            GenerationMerger(killed, 1).merge_next()
            break
        except Killed:
            pass
        for stamp in (log.chance.choice([*log.states]), log.stamp):
            assert restored(archive, stamp) == log.states[stamp]
        assert landmarks(archive) == notable
        assert archive.check()
        merge(archive)
        assert objects(archive) == after
    assert number > 4 * GROUP


@pytest.mark.parametrize(
    ("archive", "reader"),
    [
        *(("folder", each) for each in ("restore", "check", "history")),
        pytest.param("bucket", "restore", marks=SLOW_BUCKET),
    ],
    indirect=["archive"],
)
def test_concurrent_merge_does_not_disturb_a_reader(
    archive, log, writer, monkeypatch, caplog, reader
):
    before, notable = contents(archive), landmarks(archive)
    stamp = [*log.states][len(log.states) // 2]
    for number in count(1):
        reset(archive, before)
        read = reopened(archive)
        acted = at_request(number, read, monkeypatch, lambda: merge(archive))
        if reader == "restore":
            assert restored(read, stamp) == log.states[stamp]
        elif reader == "check":
            assert read.check()
        else:
            assert landmarks(read) == notable
        if not acted:
            break
        wait_until(lambda: len(objects(archive, "log")) == KEPT, 60)  # in a prefetching thread
    assert number > 2 * GROUP
    assert not [each for each in caplog.records if each.levelno >= logging.WARNING]


def test_overlapping_merges_by_two_leaders_keep_the_archive_intact(
    archive, log, writer, monkeypatch
):
    def merge_fewer():
        with monkeypatch.context() as patch:
            patch.setattr(merger_module, "MAX_BYTES", 24 * PAGE)
            merge(archive)

    before, notable, has_overlapped = contents(archive), landmarks(archive), False
    for number in count(1):
        reset(archive, before)
        stalled = reopened(archive)
        acted = at_request(number, stalled, monkeypatch, merge_fewer)
        GenerationMerger(stalled, 1).merge_next()
        if not acted:
            break
        firsts = [*map(index_of, objects(archive, "merged"))]
        has_overlapped |= len(set(firsts)) < len(firsts)
        assert restored(archive, log.stamp) == log.files
        assert landmarks(archive) == notable
        assert archive.check()
    assert has_overlapped


@pytest.mark.parametrize(
    ("archive", "rounds"),
    [
        ("folder", 3),
        pytest.param("folder", 40, marks=pytest.mark.release),
        pytest.param("bucket", 3, marks=SLOW_BUCKET),
    ],
    indirect=["archive"],
)
def test_leftover_segments_after_a_merge_do_not_affect_restores(archive, log, writer, rounds):
    """As in a copy of the archive that was made meanwhile."""
    before, notable = contents(archive), landmarks(archive)
    merge(archive)
    after, chance = contents(archive), random.Random(rounds)
    for _ in range(rounds):
        reset(archive, after | {name: before[name] for name in before if chance.random() < 0.5})
        check(archive, log)
        assert landmarks(archive) == notable
        assert archive.check()


def test_merging_around_large_transactions_and_base_backups_keeps_restores_right(
    archive, log, new_writer, monkeypatch
):
    """Some segments are too large to be merged, and some transactions are abandoned."""
    monkeypatch.setattr(merger_module, "MAX_SMALL", 700)
    writer = new_writer()
    for _ in log.work(8):
        if log.chance.random() < 0.7:
            log.close()
            writer = new_writer() if log.chance.random() < 0.2 else writer
            writer._write()
            if log.chance.random() < 0.2:
                store_base(log, writer)
            merge(archive)
    writer._write()
    assert len(objects(archive, "merged")) > 2
    assert index_of(objects(archive, "log")[0]) < index_of(objects(archive, "merged")[-1])
    assert archive.check()
    check(archive, log)


def test_large_segments_are_not_read(archive, writer, monkeypatch):
    monkeypatch.setattr(merger_module, "MAX_SMALL", 100)
    monkeypatch.setattr(archive.store, "read", pytest.fail)
    assert not GenerationMerger(archive, 1).merge_next()


def test_memory_is_bounded_however_well_segments_compress(archive, monkeypatch):
    monkeypatch.setattr(merger_module, "MAX_SEGMENTS", 40)
    monkeypatch.setattr(merger_module, "MAX_BYTES", 1 << 20)
    pages = dict.fromkeys(range(1, 129), memoryview(bytes(PAGE)))
    for entry in range(1, 60):
        segment = PackedSegment(entry, entry, [Transaction("app", pages, 128, entry, entry)], {})
        archive.put(segment_name(1, entry), *segment.encode())
    with allocates_less_than(5 << 20):
        merge(archive)
    assert {last_of(each) - index_of(each) + 1 for each in objects(archive, "merged")} == {2}


# --- damage ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("how", ["damaged", "missing"])
def test_merging_skips_a_lost_segment_and_the_check_still_reports_it(archive, log, writer, how):
    name = objects(archive, "log")[1]
    damage(archive, name) if how == "damaged" else archive.store.remove([name])
    store_base(log, writer)  # so the newest state does not need it
    refused = refusals(archive, log)
    for _ in range(2):  # as short runs do, which remember nothing
        GenerationMerger(archive, 1).merge_next()
    assert index_of(objects(archive, "merged")[-1]) > index_of(name)
    assert refusals(archive, log).keys() == refused.keys()
    with pytest.raises(FileDamaged, match=name):
        archive.check()


@pytest.mark.parametrize(("number", "has_base"), [(0, False), (GROUP, False), (1, True)])
@pytest.mark.parametrize("how", ["damaged", "missing"])
def test_segment_lost_after_the_newest_base_backup_begins_a_generation(
    archive, log, new_writer, monkeypatch, caplog, how, number, has_base
):
    writer = new_writer()
    if has_base:
        write(log, writer, GROUP)
        store_base(log, writer)
    write(log, writer, 3 * GROUP + KEPT)
    name = objects(archive, "log")[number + GROUP * has_base]
    damage(archive, name) if how == "damaged" else archive.store.remove([name])
    merge(archive)  # a leader that is killed before it acts

    monkeypatch.setattr(StoreWatch, "open", lambda *_: archive)
    for _ in range(3):
        writer._merger._step()
        write(log, writer)
    assert archive.generations() == [1, 2]
    [warning] = [each.getMessage() for each in caplog.records if each.levelno >= logging.WARNING]
    assert name in warning
    if has_base:  # the new generation's first one
        store_base(log, writer, follows=False)
    newest = max(log.states)
    assert restored(archive, newest) == log.states[newest]


@pytest.mark.parametrize("kind", ["merged", "merged-landmarks"])
def test_originals_are_kept_if_the_merged_object_reads_back_damaged(
    archive, log, writer, monkeypatch, kind
):
    before, notable, create = objects(archive), landmarks(archive), archive.store.create
    monkeypatch.setattr(
        archive.store,
        "create",
        lambda name, content: create(name, content[:-1] if f"/{kind}/" in name else content),
    )
    assert GenerationMerger(archive, 1).merge_next()
    assert set(before) < set(objects(archive))
    check(archive, log)
    assert landmarks(archive) == notable
    with pytest.raises(FileDamaged, match=objects(archive, kind)[0]):
        archive.check()


@pytest.mark.parametrize("how", ["damaged", "shorter than its name"])
def test_leftover_segments_stay_if_their_merged_segment_is_unusable(archive, log, writer, how):
    before = contents(archive)
    small = objects(archive, "log")[:GROUP]
    merge(archive)
    reset(archive, before | contents(archive))
    name = objects(archive, "merged")[0]
    if how == "damaged":
        damage(archive, name)
    else:
        archive.store.remove([name])
        archive.put(name, archive.get(small[0]))

    for each in small:
        remove_if_merged(archive, 1, index_of(each))
    assert objects(archive, "log")[:GROUP] == small
    assert restored(archive, log.stamp) == log.files


def test_damaged_merged_segment_breaks_restores_until_the_next_base_backup(archive, log, writer):
    store_base(log, writer)
    merge(archive)
    name = objects(archive, "merged")[1]
    damage(archive, name)
    errors = refusals(archive, log)
    assert [*errors] == [*log.states][index_of(name) - 1 : -1]
    assert all(name in each.message for each in errors.values())


def test_merge_keeps_intact_checksums_instead_of_damaged_ones(archive, writer):
    names = objects(archive, "checksums")
    damage(archive, names[GROUP - 1])
    merge(archive)
    assert objects(archive, "checksums")[0] == names[GROUP - 2]


def test_a_leader_continues_after_a_merged_segment(archive, log, writer, new_writer):
    """A lifecycle rule deletes the newest small segments first, since they were stored earlier."""
    merge(archive)
    archive.store.remove(objects(archive, "log"))
    write(log, new_writer())
    assert archive.generations() == [1]
    check(archive, log)


# --- stores and writers ---------------------------------------------------------------------------


def test_nothing_is_deleted_before_the_store_lists_the_merged_segment(archive, writer, monkeypatch):
    before, names = objects(archive), archive.store.names
    with monkeypatch.context() as patch:
        patch.setattr(archive.store, "names", lambda *at: [] if "merged" in at[0] else names(*at))
        with pytest.raises(ArchiveError, match="does not list"):
            GenerationMerger(archive, 1).merge_next()
    assert set(before) < set(objects(archive))


@pytest.mark.parametrize("how", ["refuses", "ignores"])
def test_a_store_that_does_not_delete_gets_one_merged_segment(
    archive, log, writer, monkeypatch, caplog, how
):
    """Each leader tries again, ever more rarely, and none warns."""

    def remove(_names):
        if how == "refuses":
            raise ArchiveError("Access Denied")

    monkeypatch.setattr(archive.store, "remove", remove)
    monkeypatch.setattr(StoreWatch, "open", lambda *_: archive)
    monkeypatch.setattr(merger_module, "MIN_RETRY_DELAY", 0.001)
    for _ in range(2):
        merger = Merger(writer._settings, lambda: writer._position)
        merger.start()
        merger.await_turn(lambda: None)
        wait_until(lambda merger=merger: merger._retry_delay > 0.02, 60)
        merger.stop()
        assert merger._task.join(60)
    assert len(objects(archive, "merged")) == 1
    assert not [each for each in caplog.records if each.levelno >= logging.WARNING]
    check(archive, log)


def test_the_store_is_asked_only_when_merging_is_due(archive, writer, monkeypatch):
    merge(archive)
    position, requests = Position(1, Start(1, 1, 0, 0), 1, segments=KEPT + GROUP - 1), []
    before_requests(archive, monkeypatch, lambda: requests.append(position.segments))
    monkeypatch.setattr(StoreWatch, "open", lambda *_: archive)
    merger = Merger(writer._settings, lambda: position)
    for _ in range(GROUP + 2):
        merger._step()
        position = position._replace(segments=position.segments + 1)
    assert sorted(set(requests)) == [KEPT + GROUP, KEPT + 2 * GROUP]


@in_both_stores
@pytest.mark.parametrize("stalls", ["before its step", "in its request"])
def test_stalled_leader_does_not_recreate_a_segment_that_was_merged(
    archive, log, new_writer, monkeypatch, stalls
):
    stalled = new_writer()
    write(log, stalled)
    log.commit("app", 3)
    log.close()
    store, create = stalled._archive.store, stalled._archive.store.create

    def succeed():
        write(log, new_writer(), 2 * GROUP)
        merge(archive)

    def create_late(name, content):
        if "/log/" in name and not objects(archive, "merged"):
            succeed()
        return create(name, content)

    if stalls == "before its step":
        succeed()
        monkeypatch.setattr(store, "create", pytest.fail)
    else:
        monkeypatch.setattr(store, "create", create_late)
    stalled._write()
    assert stalled._position is None
    assert index_of(objects(archive, "log")[0]) > last_of(objects(archive, "merged")[-1])
    check(archive, log)


def test_stalled_leader_does_not_delete_its_large_unmerged_segment(
    archive, log, new_writer, monkeypatch
):
    """Its successor has merged only later ones."""
    monkeypatch.setattr(merger_module, "MAX_SMALL", 2000)
    stalled = new_writer()
    write(log, stalled)
    log.commit("app", 90)
    log.close()
    name, create = segment_name(1, log.index), stalled._archive.store.create

    def answer_late(created, content):
        is_new = create(created, content)
        if created == name:
            write(log, new_writer(), 2 * GROUP)
            merge(archive)
        return is_new

    monkeypatch.setattr(stalled._archive.store, "create", answer_late)
    stalled._write()
    assert stalled._position is None
    assert objects(archive, "log")[0] == name
    check(archive, log)


def test_segments_that_overlap_are_applied_once_and_kept(archive, log, writer):
    """A stalled leader of an earlier release does not know that its name was freed."""
    names = objects(archive, "log")
    entries = [each for part in Generation(archive, 1).segments(0) for each in part.transactions]
    first, last = index_of(names[1]) + 1, index_of(names[3])
    archive.put(
        segment_name(1, first), *PackedSegment(first, last, entries[first - 1 : last], {}).encode()
    )
    check(archive, log)
    merge(archive)
    assert objects(archive, "merged")
    check(archive, log)


def test_the_audit_does_not_take_merged_segments_for_lost(archive, log, writer):
    merge(archive)
    assert Generation(archive, 1).can_restore(writer._position)
    store_base(log, writer)
    write(log, writer, 2 * GROUP)
    merge(archive)
    remove_older(archive, log.stamp / 1e6)
    assert Generation(archive, 1).can_restore(writer._position)


# --- retention ------------------------------------------------------------------------------------


@in_both_stores
def test_merged_segments_expire(archive, log, writer):
    store_base(log, writer)
    since, index = log.stamp, log.index
    write(log, writer, 2 * GROUP)
    merge(archive)
    remove_older(archive, since / 1e6)
    for kind in ("merged", "merged-landmarks"):
        oldest = objects(archive, kind)[0]
        assert index_of(oldest) <= index < last_of(oldest)
    assert archive.check()
    check(archive, log, since)
    with pytest.raises(ArchiveError, match="does not reach back"):
        restored(archive, FIRST_STAMP + 10)


def test_retention_removes_merged_objects_left_by_an_earlier_release(archive, log, writer):
    """It removes only the kinds that it knows."""
    merge(archive)
    writer._position = writer._begin(writer._archive, 2, writer._own_end(), log.stamp)
    write(log, writer)
    archive.store.remove([each for each in objects(archive) if "/merged" not in each])
    archive.store.remove(["generation/000001"])
    remove_older(archive, log.stamp / 1e6)
    assert not objects(archive)


# --- delete markers -------------------------------------------------------------------------------


def forbid_listing_merged_ranges(archive, monkeypatch):
    """Fail at a listing that would pass delete markers in a bucket with versioning."""
    merged_until = last_of(objects(archive, "merged")[-1])
    real = FolderStore.names

    def names(store, prefix, after="", limit=None):
        if prefix.endswith(("/log/", "/checksums/", "/landmarks/")):
            assert after >= f"{prefix}{merged_until:016}"
        return real(store, prefix, after, limit)

    monkeypatch.setattr(FolderStore, "names", names)


@pytest.mark.parametrize("state", ["no base", "base", "expired"])
def test_regular_work_and_the_newest_restore_list_no_merged_range(
    archive, log, writer, new_writer, monkeypatch, state
):
    if state != "no base":
        store_base(log, writer)
    cutoff = (log.stamp if state == "expired" else FIRST_STAMP + 20) / 1e6
    write(log, writer, 2 * GROUP)
    merge(archive)
    remove_older(archive, cutoff)

    forbid_listing_merged_ranges(archive, monkeypatch)
    assert Generation(archive, 1).can_restore(writer._position)
    remove_older(archive, cutoff)
    write(log, new_writer())
    assert restored(archive, NEWEST) == log.files


def test_large_first_segment_needs_no_listing_and_expires(archive, log, new_writer, monkeypatch):
    monkeypatch.setattr(merger_module, "MAX_SMALL", 2000)
    writer = new_writer()
    log.commit("app", 90)
    write(log, writer)
    store_base(log, writer)
    since = log.stamp
    write(log, writer, GROUP + KEPT)
    merge(archive)
    assert segment_name(1, 1) in objects(archive)

    with monkeypatch.context() as patch:
        forbid_listing_merged_ranges(archive, patch)
        assert Generation(archive, 1).has_whole_log
        assert restored(archive, NEWEST) == log.files
    remove_older(archive, since / 1e6)
    assert segment_name(1, 1) not in objects(archive)


@pytest.fixture
def large_segments(archive, log, writer, monkeypatch):
    """The names of three among merged ones. The first has the entries around the only base."""
    monkeypatch.setattr(merger_module, "MAX_SMALL", 2000)
    names = [segment_name(1, writer._position.next)]
    log.commit("app", 90)
    follow(writer._checkpointer.base, log)
    write(log, writer, 1 + GROUP)
    store_base(log, writer, follows=False)
    for small_count in (0, 2 * GROUP + KEPT):
        names.append(segment_name(1, writer._position.next))
        log.commit("app", 90)
        write(log, writer, 1 + small_count)
    merge(archive)
    assert objects(archive, "log")[:3] == names
    return names


@pytest.mark.usefixtures("large_segments")
def test_large_segments_between_merged_ones_need_no_listing(archive, log, writer, monkeypatch):
    remove_older(archive, log.stamp / 1e6)
    forbid_listing_merged_ranges(archive, monkeypatch)
    assert Generation(archive, 1).can_restore(writer._position)
    remove_older(archive, log.stamp / 1e6)
    assert restored(archive, NEWEST) == log.files


@pytest.mark.usefixtures("large_segments")
def test_many_large_segments_are_listed(archive, log, monkeypatch):
    for module in ("objects", "generation"):
        monkeypatch.setattr(f"dqlite_node.archive.{module}.MAX_READS_BY_NAME", 1)
    assert restored(archive, NEWEST) == log.files


def test_loss_of_a_large_segment_between_merged_ones_is_found(archive, large_segments):
    name = large_segments[1]
    damage(archive, name)
    with pytest.raises(FileDamaged, match=name):
        restored(archive, NEWEST)
    archive.store.remove([name])
    with pytest.raises(FileDamaged, match=f"{name} is missing"):
        restored(archive, NEWEST)


def begin_generation(number, log, writer):
    writer._position = writer._begin(writer._archive, number, writer._own_end(), log.stamp)
    write(log, writer)


def test_folder_of_an_expired_generation_is_not_listed(
    archive, log, writer, new_writer, monkeypatch
):
    """MinIO names a folder that has only delete markers."""
    begin_generation(2, log, writer)
    remove_older(archive, log.stamp / 1e6)
    real = FolderStore.names

    def names(store, prefix, after="", limit=None):
        assert prefix not in ("000001/", "000001/log/", "000001/checksums/")
        return real(store, prefix, after, limit)

    monkeypatch.setattr(FolderStore, "names", names)
    monkeypatch.setattr(FolderStore, "folders", lambda _: ["000001", "000002"])
    write(log, new_writer())
    remove_older(archive, log.stamp / 1e6)
    assert restored(archive, NEWEST) == log.files


def test_generation_without_records_counts_while_it_can_be_restored(archive, log, writer):
    begin_generation(2, log, writer)
    archive.store.remove(["generation/000001", *objects(archive, "term")])
    assert archive.generations() == [1, 2]
    archive.store.remove([segment_name(1, 1)])
    assert archive.generations() == [2]

    begin_generation(3, log, writer)
    remove_older(archive, log.stamp / 1e6)
    assert not objects(archive)


def test_newest_restore_falls_back_on_the_checksums_of_merged_ranges(archive, log, writer):
    merge(archive)
    archive.store.remove(objects(archive, "checksums")[-KEPT:])
    with closing(Builder(lambda _: Pages(), print)) as copy:
        archive.restore(Stamp(NEWEST), copy)
    assert copy.compared == last_of(objects(archive, "merged")[-1])

    archive.put_checksums(1, Checksums(log.index, log.index, {"app": 1}))
    with pytest.raises(Mismatch, match="before it"):
        restored(archive, NEWEST)


# --- short runs -----------------------------------------------------------------------------------


def store_runs(archive, offsets, longest=0):
    """Store one segment for each run of a script, whose clock has an offset from its timestamps."""
    archive.begin(1, Start(1, FIRST_STAMP, 0, 0))
    tick, known = Tick(FIRST_STAMP, 0), []
    for entry, offset in enumerate(offsets, 1):
        at = tick.at + (48 if entry == longest else 1) * HOUR
        pages = {1: memoryview(bytes(PAGE))}
        commit = Transaction("app", pages, 1, entry, at, offset=offset, elapsed=Elapsed.UNKNOWN)
        jumps, tick = jumps_in([commit], tick)
        archive.put_jumps(1, jumps)
        known = [*known, *jumps][-MAX_JUMPS:]
        meta = {JUMPS: known, WRITER: (f"host-{entry // 2}", at - entry % 2 * HOUR)}
        archive.put(segment_name(1, entry), *PackedSegment(entry, entry, [commit], meta).encode())


def test_merge_drops_restart_records_but_keeps_the_longest_downtime(archive, monkeypatch):
    monkeypatch.setattr(merger_module, "MAX_SEGMENTS", 50)
    store_runs(archive, [0] * (100 + KEPT), longest=20)
    merge(archive)
    jumps = Generation(archive, 1).jumps
    assert len(jumps) == 2 * (MAX_JUMPS + 1) + KEPT
    assert max(each.step for each in jumps) == 48 * HOUR


@pytest.mark.parametrize("ahead", range(10, 30, 2))
def test_merge_preserves_commit_times_when_a_clock_was_ahead(archive, monkeypatch, ahead):
    monkeypatch.setattr(merger_module, "MAX_SEGMENTS", 20)
    offsets = [0] * (ahead + 2) + [-47 * HOUR] * (60 - ahead)
    store_runs(archive, offsets, longest=ahead)
    before = Generation(archive, 1).timeline
    merge(archive)
    after = Generation(archive, 1).timeline
    assert len(after.jumps) < len(before.jumps)
    assert after.wrong == before.wrong != []
    stamps = [each.at for each in before.jumps]
    assert [*map(after.time, stamps)] == [*map(before.time, stamps)]


def test_merge_preserves_which_member_wrote_each_entry(archive):
    store_runs(archive, [0] * (2 * GROUP + KEPT))
    entries = range(1, 2 * GROUP + KEPT + 1)
    before = [Generation(archive, 1).writer(each) for each in entries]
    merge(archive)
    assert len(objects(archive, "merged")) == 2
    assert [Generation(archive, 1).writer(each) for each in entries] == before
