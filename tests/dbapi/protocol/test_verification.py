"""Who differs from whom, by the checksums of the members."""

from __future__ import annotations

import pytest

from dqlite_dbapi.protocol.verification import judge, name_databases


def judged(voters, **copies):
    """Each copy has one letter for each database; `-` if it lacks that."""
    checksums = {
        address: {f"db{at}": letter for at, letter in enumerate(copy) if letter != "-"}
        for address, copy in copies.items()
    }
    return judge(7, checksums, list(voters), dict.fromkeys({*voters} - {*copies}, "it is down"))


@pytest.mark.parametrize(
    ("voters", "copies", "differing"),
    [
        ("abc", {"a": "xx", "b": "xx", "c": "xx"}, {}),
        ("abc", {"a": "xy", "b": "xx", "c": "xx"}, {"a": ("db1",)}),
        ("abc", {"a": "x-", "b": "xx", "c": "xx"}, {"a": ("db1",)}),
        ("abc", {"a": "xx", "b": "x-", "c": "x-"}, {"a": ("db1",)}),
        ("abc", {"a": "yx", "b": "xy", "c": "xx"}, {"a": ("db0",), "b": ("db1",)}),
        ("abc", {"a": "x", "b": "x", "s": "y"}, {"s": ("db0",)}),
        ("abc", {"a": "x", "b": "x", "c": "y", "s": "y", "t": "y"}, dict.fromkeys("cst", ("db0",))),
    ],
)
def test_a_majority_of_the_voters_decides_for_each_database(voters, copies, differing):
    found = judged(voters, **copies)
    assert (found.differing, found.undecided) == (differing, {})
    assert found.has_differences == bool(differing)


@pytest.mark.parametrize(
    ("voters", "copies", "groups"),
    [
        ("a", {"a": "x", "s": "y"}, ["a", "s"]),
        ("a", {"a": "x", "s": "x", "t": "y"}, ["as", "t"]),
        ("ab", {"a": "x", "b": "y"}, ["a", "b"]),
        ("abc", {"a": "x", "b": "y", "c": "z"}, ["a", "b", "c"]),
        ("abc", {"a": "x", "b": "y", "s": "y"}, ["a", "bs"]),
        ("abcde", {"a": "x", "b": "x", "c": "y"}, ["ab", "c"]),
    ],
)
def test_differing_copies_stay_undecided_without_a_majority_of_voters(voters, copies, groups):
    found = judged(voters, **copies)
    assert (found.differing, found.undecided) == ({}, {"db0": tuple(map(tuple, groups))})
    assert "nothing is replaced" in found.describe_undecided()


def test_equal_copies_are_not_verified_while_a_member_is_missing():
    found = judged("abc", a="x", b="x")
    assert (found.has_differences, found.is_verified) == (False, False)


def test_long_list_of_databases_is_shortened_in_messages():
    assert name_databases("a") == "database 'a'"
    assert name_databases("abcdefg") == "databases 'a', 'b', 'c', 'd', 'e' and 2 more"
