"""After an operator's choice, the archive's name means that side for all times. Logs are made up.

The sides share the commit at timestamp 10. The main line (member 1) goes on at 20 and 40,
`branch-1` (member 2) at 30 and 50, and `branch-2` (member 3) at 35. A commit stores its timestamp.
"""

from __future__ import annotations

import pytest

from dqlite_dbapi.wire.log import PAGE, Transaction
from dqlite_node.archive.base_backups import remove_older
from dqlite_node.archive.branches import Forked, add_branch, branches, close_branches
from dqlite_node.archive.objects import Cluster, Previous, Start, Term, segment_name
from dqlite_node.archive.owner import Ownership, assign
from dqlite_node.archive.peer_queries import Peers
from dqlite_node.archive.restore_points import NEWEST
from dqlite_node.data.log.packed_segment import PackedSegment
from dqlite_node.errors import ArchiveError
from dqlite_node.restore.archive_reader import Archive
from tests.node.archive.made_up import follow, restored
from tests.node.archive.test_damage import write

TIMES = (10, 25, 32, 45, 55)
MAIN_LINE, FIRST_BRANCH, SECOND_BRANCH = (
    [10, 20, 20, 40, 40],
    [10, 10, 30, 30, 50],
    [10] * 3 + [35] * 2,
)


def store(contents, generation, member, stamps, start=None):
    """Store a generation that has the log from its first entry on."""
    start = start or Start(1, stamps[0], 0, 0)
    contents.put_term(generation, Term(1, Cluster((member,), member), start, Previous(40)))
    contents.begin(generation, start)
    for entry, at in enumerate(stamps, 1):
        page = {1: memoryview(bytes([at % 256]) * PAGE)}
        transactions = [Transaction("app", page, 1, entry, at)]
        segment = PackedSegment(entry, entry, transactions, {"bytes": 0, "parts": 0})
        contents.put(segment_name(generation, entry), *segment.encode())


def commits(location, times=TIMES):
    """Return the last commit that a restore gives for each timestamp."""
    return [restored(Archive(str(location)), at)["app"][0][0] for at in times]


@pytest.fixture
def archive(folder):
    archive = Archive(str(folder))
    store(archive, 1, 1, [10, 20, 40])
    for member, stamps in ((2, [10, 30, 50]), (3, [10, 35])):
        store(archive.branch(add_branch(archive, 10)), 1, member, stamps)
    return archive


def take_over(archive, member=2):
    """The cluster of `branch-1` begins a generation, which repeats a commit, and commits at 60."""
    archive.put_owner(2, member)
    store(archive, 2, member, [10, 30, 50, 60], Start(1, 50, 0, 0))
    close_branches(archive, 1)


@pytest.mark.slow
def test_restore_follows_the_most_recently_chosen_branch_at_once(archive, folder):
    with pytest.raises(Forked):
        commits(folder)
    for name, member, expected in (
        ("branch-1", 2, FIRST_BRANCH),
        ("branch-2", 3, SECOND_BRANCH),
        ("branch-0", 1, MAIN_LINE),
        ("branch-1", 2, FIRST_BRANCH),
    ):
        assign(archive, member, name)
        assert commits(folder, (*TIMES, NEWEST)) == [*expected, expected[-1]]
        assert archive.source().ids == (member,)
        assert archive.check()


@pytest.mark.slow
@pytest.mark.parametrize("member", [2, 7], ids=["same id", "new id"])
def test_each_branch_still_restores_its_own_commits_after_the_takeover(archive, folder, member):
    assign(archive, 2, "branch-1")
    take_over(archive, member)
    assert commits(folder, (*TIMES, 60, NEWEST)) == [*FIRST_BRANCH, 60, 60]
    assert commits(folder / "branch-0", (*TIMES, NEWEST)) == [*MAIN_LINE, 60]
    assert commits(folder / "branch-1") == FIRST_BRANCH
    assert commits(folder / "branch-2") == SECOND_BRANCH
    for name in ("branch-1", "branch-2"):
        with pytest.raises(ArchiveError, match="was closed"):
            commits(folder / name, [NEWEST])


def test_abandoned_side_is_refused_if_the_time_of_the_forks_end_is_damaged(archive, folder):
    assign(archive, 2, "branch-1")
    take_over(archive)
    closed_at = folder / "branch-1/closed-at"
    closed_at.write_bytes(b"damage")
    assert commits(folder) == FIRST_BRANCH
    with pytest.raises(ArchiveError, match=r"branch-1/closed-at.*remove that object"):
        commits(folder / "branch-0")

    closed_at.unlink()
    assert commits(folder / "branch-0", [45]) == [40]


def test_damage_is_named_with_its_branch(archive, folder):
    """The main line has an intact object of the same name."""
    assign(archive, 2, "branch-1")
    name = segment_name(1, 2)
    (folder / "branch-1" / name).write_bytes(b"damage")
    with pytest.raises(ArchiveError, match=f"^branch-1/{name} is damaged"):
        Archive(str(folder)).check()


def test_history_lists_the_chosen_side_and_names_the_others(archive, caplog):
    assign(archive, 2, "branch-1")
    take_over(archive)
    assert [each[:2] for each in archive.periods(20)] == [(10, 10), (11, 50), (50, 60)]
    named = [each.rpartition("/")[2] for each in caplog.messages if "was forked" in each]
    assert sorted(named) == ["branch-0", "branch-2"]


def test_branch_choice_recorded_by_0_4_0_is_honoured(archive, folder):
    archive.put_owner(2, 2)
    assert commits(folder) == FIRST_BRANCH
    take_over(archive)
    archive.store.remove(["branch-1/kept", "branch-2/kept"])
    assert commits(folder) == FIRST_BRANCH


def test_later_owner_assignment_does_not_change_the_chosen_branch(archive, folder):
    assign(archive, 1, "branch-0")
    assign(archive, 2)
    store(archive, 2, 2, [10, 30, 50, 60], Start(1, 60, 0, 0))
    assert commits(folder) == MAIN_LINE


def test_branch_choice_is_void_if_another_cluster_begins_the_generation(archive, folder):
    assign(archive, 2, "branch-1")
    store(archive, 2, 1, [10, 20, 40, 60], Start(1, 60, 0, 0))
    with pytest.raises(Forked):
        commits(folder, [NEWEST])


def test_restore_to_a_time_only_on_the_abandoned_branch_is_refused(folder):
    archive = Archive(str(folder))
    store(archive, 1, 1, [10, 20, 40])
    store(archive.branch(add_branch(archive, 10)), 1, 2, [10, 30], Start(1, 30, 0, 0))
    assign(archive, 2, "branch-1")
    assert commits(folder, (10, 30)) == [10, 30]
    with pytest.raises(ArchiveError, match="branch-0 has the side that was given up"):
        commits(folder, [25])


@pytest.mark.parametrize(("since", "begins"), [(10, 11), (30, 10)], ids=["right", "too late"])
def test_fork_recorded_by_0_4_0_restores_the_chosen_branch(folder, since, begins):
    archive = Archive(str(folder))
    store(archive, 1, 1, [10, 20, 40])
    archive.put("branch-1/since", b"%d" % since)
    store(archive.branch("branch-1"), 1, 2, [10, 30, 50], Start(1, begins, 0, 0))
    assign(archive, 2, "branch-1")
    assert commits(folder) == FIRST_BRANCH


def test_unknown_fork_point_makes_restores_of_the_shared_past_fail_with_advice(folder, caplog):
    archive = Archive(str(folder))
    store(archive, 1, 1, [10, 20, 40])
    store(archive.branch(add_branch(archive, 0)), 1, 2, [10, 30], Start(1, 30, 0, 0))
    assign(archive, 2, "branch-1")
    with pytest.raises(ArchiveError, match=r"may have been forked .* past that both sides share"):
        commits(folder, [10])
    archive.periods(0)
    assert "any past that both sides share" in caplog.text


def test_empty_generation_restores_the_last_commit_of_the_chosen_branch(archive, folder):
    assign(archive, 2, "branch-1")
    store(archive, 2, 2, [], Start(4, 51, 3, 50))
    close_branches(archive, 1)
    assert commits(folder, [NEWEST]) == [50]


def test_retention_keeps_the_chosen_branch_until_a_base_backup_replaces_it(archive, folder):
    assign(archive, 2, "branch-1")
    store(archive, 2, 2, [], Start(4, 51, 3, 50))  # without a base, it replaces nothing yet
    close_branches(archive, 1)
    remove_older(archive, NEWEST)
    assert commits(folder, (32, 45, 50)) == [30, 30, 50]


def test_a_secured_branch_makes_the_restored_member_secured(archive):
    archive.branch("branch-1").mark_secured()
    assert not archive.is_secured()
    assign(archive, 2, "branch-1")
    assert archive.is_secured()


def test_keeping_the_main_line_deletes_nothing(archive, requests):
    assert assign(archive, 1, "branch-0")
    assert "remove" not in dict(requests)


@pytest.mark.slow
def test_shared_past_stays_restorable_after_a_checkpoint_beyond_the_fork(
    log, folder, make_writer, monkeypatch
):
    monkeypatch.setattr(Peers, "cluster", lambda _: Cluster((2,), 2))
    write(log, make_writer())
    archive, common, files = Archive(str(folder)), log.stamp, log.files
    store(archive, 2, 9, [common + 1])
    log.commit("app", 2)
    log.close()
    writer = make_writer()
    follow(writer._checkpointer.base, log)
    write(log, writer)
    assign(archive, 2, "branch-1")
    assert restored(archive, common) == files


@pytest.mark.slow
@pytest.mark.parametrize("has_checkpoint", [False, True], ids=["log", "history"])
@pytest.mark.parametrize(("rounds", "delay"), [(1, 5), (6, 5), (6, 13)])
def test_unarchived_commit_is_not_mistaken_for_the_shared_past(
    log, folder, make_writer, monkeypatch, rounds, delay, has_checkpoint
):
    monkeypatch.setattr(Peers, "cluster", lambda _: Cluster((2,), 2))
    write(log, make_writer(), rounds)
    archive, common = Archive(str(folder)), log.stamp

    # A copy continues the generation, before or after this cluster's next commit at `common + 10`.
    for entry, at in enumerate((common + delay, common + 14, common + 15), log.index + 1):
        transactions = [Transaction("other", {2: memoryview(bytes(PAGE))}, None, entry, at)]
        segment = PackedSegment(entry, entry, transactions, {"bytes": 0, "parts": 0})
        archive.put(segment_name(1, entry), *segment.encode())
    log.commit("app", 2)
    old_entries = log.index
    log.commit("app", 3)
    log.close()

    writer = make_writer()
    writer._ownership.old_entries = old_entries
    if has_checkpoint:
        follow(writer._checkpointer.base, log)
    write(log, writer)
    assign(archive, 2, "branch-1")
    parted = common + min(delay, 10)
    assert restored(archive, common) == restored(archive, parted - 1) == log.states[common]
    if has_checkpoint:
        with pytest.raises(ArchiveError, match="branch-0 has the side that was given up"):
            restored(archive, parted)
    else:
        assert restored(archive, parted) == log.states[parted - parted % 10]


@pytest.fixture
def chosen(log, folder, make_writer, monkeypatch):
    """An archive whose `branch-1` has `log`, and was kept. All clusters have the member 2."""
    monkeypatch.setattr(Peers, "cluster", lambda _: Cluster((2,), 2))
    archive = Archive(str(folder))
    store(archive, 1, 2, [10, 20, 40])
    log.commit("app", 2)
    write(log, make_writer())
    assign(archive, 2, "branch-1")
    return archive


@pytest.mark.slow
def test_clone_with_the_same_ids_cannot_take_over_the_chosen_branch(
    log, folder, chosen, make_writer
):
    store(chosen.branch(add_branch(chosen, 10)), 1, 2, [10, 35])
    assign(chosen, 2, "branch-2")
    make_writer()._write()
    assert (chosen.generations(), commits(folder, [NEWEST])) == ([1], [35])


@pytest.mark.slow
def test_the_next_run_ends_a_fork_whose_takeover_was_interrupted(
    log, chosen, make_writer, monkeypatch
):
    with monkeypatch.context() as patch:
        patch.setattr(Ownership, "end_fork", lambda *_: None)
        make_writer()._write()
    assert not branches(chosen)[0].closed
    write(log, make_writer())
    assert restored(chosen, NEWEST) == log.files


@pytest.mark.parametrize("was_closed", [False, True], ids=["open", "closed"])
def test_branch_that_is_added_after_a_choice_needs_a_new_choice(archive, folder, was_closed):
    if was_closed:
        assign(archive, 1, "branch-0")
    assign(archive, 2, "branch-1")
    store(archive.branch(add_branch(archive, 10)), 1, 4, [10, 30, 50, 70])
    for read in (archive.check, lambda: commits(folder, [NEWEST])):
        with pytest.raises(Forked, match="branch-3"):
            read()

    for member, name, newest in ((2, "branch-1", 50), (4, "branch-3", 70)):
        assign(archive, member, name)
        assert commits(folder, [NEWEST]) == [newest]


def test_empty_branch_that_a_choice_has_given_up_is_not_used_again(archive):
    assert add_branch(archive, 10) == add_branch(archive, 10) == "branch-3"
    assign(archive, 2, "branch-1")
    assert add_branch(archive, 10) == "branch-4"


@pytest.mark.slow
@pytest.mark.parametrize("has_begun", [False, True], ids=["before", "during"])
def test_takeover_by_the_chosen_cluster_does_not_give_a_newer_branch_up(
    log, chosen, make_writer, monkeypatch, has_begun
):
    if has_begun:
        with monkeypatch.context() as patch:
            patch.setattr(Ownership, "end_fork", lambda *_: None)
            make_writer()._write()
    store(chosen.branch(add_branch(chosen, 10)), 1, 4, [10, 35])
    write(log, make_writer())
    with pytest.raises(Forked, match="branch-2"):
        restored(chosen, NEWEST)
