"""What a member concludes from a comparison, and what follows from the state of a copy."""

from __future__ import annotations

import pytest

from dqlite_dbapi import Profile, Verification
from dqlite_dbapi.protocol.profile import CopyState
from dqlite_dbapi.protocol.verification import UNSUPPORTED, judge
from dqlite_node.cluster.replica.trust_rules import (
    conclude,
    ends_wait,
    is_source,
    is_suspect,
    regains_vote,
    status_of_copy,
)
from dqlite_node.data.resync_request import ResyncRequest
from dqlite_node.data.verification_result import CopyStatus, read_copy_status, write_copy_status

EARLIER = CopyStatus("the copies differ")


def test_resync_sources_must_match_the_majority_in_all_databases():
    found = Verification(1, tuple("abcs"), differing={"a": ("x",), "b": ("y",), "s": ("x",)})
    assert conclude(found, "a", {*"abc"}, CopyStatus()).replacement.sources == ("c",)
    assert conclude(found, "c", {*"abc"}, EARLIER) == CopyStatus()


def test_no_replica_is_replaced_if_each_differs_in_some_database():
    found = Verification(1, tuple("abc"), differing={"a": ("x",), "b": ("y",), "c": ("z",)})
    finding = conclude(found, "a", {*"abc"}, CopyStatus())
    assert (finding.is_withheld, finding.replacement) == (False, None)
    assert "nothing is replaced" in finding.trouble


def test_no_replica_is_replaced_while_another_database_has_no_majority():
    groups = {"y": (("a",), ("b",), ("c",))}
    found = Verification(1, tuple("abc"), differing={"a": ("x",)}, undecided=groups)
    assert conclude(found, "a", {*"abc"}, CopyStatus())[1:3] == (True, None)
    assert conclude(found, "b", {*"abc"}, CopyStatus())[1:3] == (False, None)


@pytest.mark.parametrize(
    ("compared", "skipped", "expected"),
    [
        ("a", "bc", EARLIER),
        ("bc", "a", EARLIER),
        ("ab", "c", CopyStatus()),
        ("abc", "", CopyStatus()),
    ],
)
def test_a_difference_is_not_forgotten_because_a_member_is_silent(compared, skipped, expected):
    found = Verification(1, tuple(compared), dict.fromkeys(skipped, "it is down"))
    assert conclude(found, "a", {*"abc"}, EARLIER) == expected


@pytest.mark.parametrize(("skipped", "abstains"), [("c", True), ("", False)])
def test_a_member_abstains_until_all_copies_are_equal(skipped, abstains):
    compared = tuple(sorted({*"abc"} - {*skipped}))
    found = Verification(1, compared, dict.fromkeys(skipped, "it is down"))
    assert conclude(found, "a", {*"abc"}, CopyStatus(abstains=True)).abstains is abstains


def test_stored_copy_status_omits_the_resync_request(tmp_path):
    write_copy_status(tmp_path, CopyStatus("it differs", True, ResyncRequest("it differs", ("b",))))
    assert read_copy_status(tmp_path) == CopyStatus("it differs", True)
    (tmp_path / "base/finding").write_text("{")
    assert "cannot be read" in read_copy_status(tmp_path).trouble
    write_copy_status(tmp_path, CopyStatus())
    assert list((tmp_path / "base").iterdir()) == []


def test_a_difference_that_no_majority_decides_lasts_while_a_voter_is_away():
    before = CopyStatus("the copies differ", is_undecided=True, abstains=True)
    without_voter = Verification(1, tuple("ab"), {"c": "it is down"})
    assert conclude(without_voter, "a", {*"abc"}, before) == before
    without_standby = Verification(1, tuple("abc"), {"s": "it is a plain libdqlite member"})
    assert conclude(without_standby, "a", {*"abc"}, before) == CopyStatus(abstains=True)


def compared(**copies):
    """The voters are a, b and c; those without a copy are down."""
    checksums = {address: {"app": each} for address, each in copies.items()}
    return judge(1, checksums, "abc", dict.fromkeys({*"abc"} - {*copies}, "it is down"))


@pytest.mark.parametrize(
    "later", [compared(a="y", b="x"), compared(a="y", b="y"), Verification(1, ("a",))]
)
def test_only_the_other_voters_can_clear_an_outvoted_copy(later, tmp_path):
    write_copy_status(
        tmp_path, conclude(compared(a="y", b="x", c="x"), "a", {*"abc"}, CopyStatus())
    )
    finding = conclude(later, "a", {*"abc"}, read_copy_status(tmp_path))
    assert (finding.state, finding.outvoted_in) == (CopyState.DIFFERS, ("app",))
    assert finding.replacement is None
    assert conclude(compared(a="x", b="x", c="x"), "a", {*"abc"}, finding) == CopyStatus()


@pytest.mark.parametrize(
    ("own", "has_say"),
    [
        (Profile(abstains=True), False),
        (Profile(outvoted_in=("app",)), False),
        (Profile(outvoted_in=("other",)), True),
    ],
)
def test_an_unconfirmed_or_outvoted_copy_outvotes_no_other(own, has_say):
    checksums = {"a": {"app": "y"}, "b": {"app": "y"}, "c": {"app": "x"}}
    found = judge(1, checksums, "abc", {}, lambda at, name: at != "a" or own.has_say(name))
    assert ("c" in found.differing, "app" in found.undecided) == (has_say, not has_say)


def test_a_new_copy_is_confirmed_only_if_its_source_has_just_won_a_vote():
    assert status_of_copy(Profile(), is_verified=True).state is CopyState.CONFIRMED
    assert status_of_copy(Profile(), is_verified=False).state is CopyState.UNCONFIRMED
    assert status_of_copy(Profile(abstains=True), is_verified=True).state is CopyState.UNCONFIRMED


def test_only_the_leader_may_be_copied_during_a_dispute():
    assert [is_source(Profile("a", is_undecided=True), each) for each in "ab"] == [True, False]
    assert not is_source(Profile("a", is_withheld=True), "a")


def test_startup_comparison_waits_only_for_voters_that_could_decide_it():
    assert ends_wait(compared(a="x", b="x"), "a", {*"abc"})
    assert not ends_wait(compared(a="y", b="x"), "a", {*"abc"})
    assert not ends_wait(compared(b="x", c="x"), "a", {*"abc"})
    assert ends_wait(Verification(1, ("a",), dict.fromkeys("bc", UNSUPPORTED)), "a", {*"abc"})
    assert ends_wait(Verification(1, ("a",), {"s": "it is down"}), "a", {"a"})


def test_a_started_member_is_suspect_only_if_it_is_alone_and_another_voter_may_lead():
    dispute = compared(a="y", b="x")
    assert is_suspect(dispute, "a", {*"abc"}, lambda _: Profile())
    assert not is_suspect(dispute, "a", {*"abc"}, lambda _: Profile(is_suspect=True))
    assert not is_suspect(dispute, "a", {"a"}, lambda _: Profile())
    assert not is_suspect(compared(a="y", b="x", s="y"), "a", {*"abc"}, lambda _: Profile())


def test_new_replica_regains_its_vote_only_by_matching_confirmed_voters():
    found = Verification(1, tuple("abc"), {"s": "it is down"})
    assert regains_vote(found, "a", {*"abc"}, lambda _: Profile())
    assert not regains_vote(found, "a", {*"abc"}, lambda at: Profile(abstains=at == "b"))
    assert not regains_vote(compared(a="y", b="x", c="x"), "a", {*"abc"}, lambda _: Profile())
