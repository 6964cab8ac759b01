"""Warnings that are logged once."""

import pytest

from dqlite_dbapi.util.log_once import MAX_KEYS, warn_once


@pytest.fixture
def logger(request):
    """The name of a new logger, which no earlier test can have disabled."""
    return request.node.name


def logged(caplog, logger):
    return [record.getMessage() for record in caplog.records if record.name == logger]


def test_a_warning_is_repeated_only_with_other_values(caplog, logger, tmp_path):
    first, second = tmp_path / "a", tmp_path / "b"
    for file in (first, second, first):
        warn_once(logger, "%s is ignored", file)
    assert logged(caplog, logger) == [f"{first} is ignored", f"{second} is ignored"]


def test_warnings_with_one_key_are_logged_once_for_each_owner(caplog, logger):
    for seen in (set(), set()):
        warn_once(logger, "first", key="cause", seen=seen)
        warn_once(logger, "second", key="cause", seen=seen)
    assert logged(caplog, logger) == ["first", "first"]


def test_memory_does_not_grow_with_ever_new_warnings(caplog, logger):
    seen = set()
    for number in range(MAX_KEYS + 2):
        warn_once(logger, "%d", number, seen=seen)
    assert len(seen) <= MAX_KEYS
    assert len(logged(caplog, logger)) == MAX_KEYS + 2
