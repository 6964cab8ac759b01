"""When a transaction begins follows from the values that a connection shows."""

from __future__ import annotations

from itertools import product

import pytest

from dqlite_dbapi.core.begin_policy import BeginPolicy
from dqlite_dbapi.options import BEGIN_MODES, parse

AUTOCOMMIT = [("autocommit", value) for value in (True, False, -1)]
LEVELS = [("isolation_level", value) for value in (None, "", "DEFERRED", "IMMEDIATE")]
ASSIGNMENTS = AUTOCOMMIT + LEVELS
AT_CONNECT = [
    dict(filter(None, given))
    for given in product(
        [None, *AUTOCOMMIT], [None, *LEVELS], [None, *(("begin", mode) for mode in BEGIN_MODES)]
    )
]


def assign(policy, name, value):
    return getattr(policy, f"with_{name}")(value)


def behaviour(policy):
    return policy.kinds, policy.kinds and policy.mode


def reachable(options):
    """Return all policies to which assignments can lead."""
    found = new = {BeginPolicy.of(parse("dqlite://h/app", **options))}
    while new := {assign(each, *step) for each in new for step in ASSIGNMENTS} - found:
        found = found | new
    return found


def test_equal_attributes_mean_equal_behaviour():
    for options in AT_CONNECT:
        seen = {}
        for policy in reachable(options):
            shown = policy.autocommit, policy.isolation_level
            assert seen.setdefault(shown, behaviour(policy)) == behaviour(policy), options
            assert (policy.isolation_level is None) == (not policy.kinds)


@pytest.mark.slow
def test_restoring_an_attribute_restores_both_attributes():
    for options in AT_CONNECT:
        for policy, (name, value) in product(reachable(options), ASSIGNMENTS):
            saved = getattr(policy, name)
            restored = assign(assign(policy, name, value), name, saved)
            assert restored.autocommit == policy.autocommit, (options, policy, value)
            assert restored.isolation_level == policy.isolation_level, (options, policy, value)


def test_option_begin_includes_reads_again_after_the_level_is_restored(connect):
    connection = connect(begin="immediate")
    connection.isolation_level = None
    connection.isolation_level = "IMMEDIATE"
    connection.execute("SELECT 1").fetchall()
    assert connection.in_transaction
