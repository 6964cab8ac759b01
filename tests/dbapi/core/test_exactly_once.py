"""Exactly once, against a model of a cluster that loses answers and applies requests late."""

from __future__ import annotations

import sqlite3
import time
from contextlib import closing, suppress

import pytest
from hypothesis import find, given, settings
from hypothesis import strategies as st

from dqlite_dbapi.core.exactly_once import (
    DDL,
    Policy,
    TransactionAttempts,
    TransactionToken,
    resolve,
)
from dqlite_dbapi.errors import (
    Busy,
    CommitUnknown,
    Error,
    InterfaceError,
    NotLeader,
    OperationalError,
    ProgrammingError,
)
from dqlite_dbapi.sql.statement import lookup
from tests.support.commitmodel import COMMITS, Member, World

WORK = lookup("INSERT INTO work VALUES (1)")


def run(attempts: TransactionAttempts, member: Member, function=None):
    """What `run_transaction` does, without sockets."""
    world = member.world
    function = function or (lambda: world.drive(member.perform(WORK)))
    while True:
        try:
            world.drive(attempts.begin(member))
            function()
            world.drive(attempts.finish(member))
        except Error as error:
            if attempts.failed(member, error):
                world.drive(member.rollback())
            pause = attempts.pause(error)
            if pause is None:
                raise
            world.now += pause
        else:
            return


def violation(schedule) -> str | None:
    """Run one transaction under `schedule`; what was promised and not kept, None if all was."""
    commits, begins, arrivals, deadline = schedule
    world = World(commits, begins, arrivals)
    with closing(world.state):
        member = Member(world)
        try:
            run(TransactionAttempts(Policy(deadline=deadline), world.clocks), member)
            promised = 1
        except CommitUnknown as unknown:
            token = TransactionToken.parse(unknown.token)
            for attr in ("commits", "begins"):
                setattr(world, attr, iter(()))
            forever = (token, 3600.0, world.clocks, world.now + 60)
            promised = int(world.drive(resolve(member, *forever)))
        except Error as error:
            promised = 0 if error.is_retryable else -1
        world.deliver_all()
        done = world.done()
        return None if done == promised else f"promised {promised}, done {done}"


SCHEDULES = st.tuples(
    st.lists(st.sampled_from(COMMITS), max_size=8),
    st.lists(st.booleans(), max_size=8),
    st.lists(st.booleans(), max_size=16),
    st.sampled_from([0.02, 0.2, 60.0]),
)


@pytest.mark.slow
@settings(max_examples=500)
@given(SCHEDULES)
def test_any_fault_schedule_applies_once_or_reports_the_outcome(schedule):
    assert violation(schedule) is None


def assume(was_applied):
    def mutant(database, token, keep, clocks, give_up):
        yield from ()
        return was_applied

    return mutant


def only_look(database, token, keep, clocks, give_up):
    look = lookup("SELECT fence FROM dqlite_transactions WHERE token = ?")
    try:
        found = yield from database.perform(look, (token.key,))
    except OperationalError:
        return False
    return bool(found.rows)


def look_or_insert(database, token, keep, clocks, give_up):
    if (yield from only_look(database, token, keep, clocks, give_up)):
        return True
    with suppress(CommitUnknown):
        return (yield from resolve(database, token, keep, clocks, clocks.monotonic()))
    return False


@pytest.mark.slow
@pytest.mark.parametrize("mutant", [assume(False), assume(True), only_look, look_or_insert])
def test_model_checker_catches_broken_outcome_resolution(monkeypatch, mutant):
    monkeypatch.setattr("dqlite_dbapi.core.exactly_once.resolve", mutant)
    settled = find(SCHEDULES, lambda schedule: violation(schedule) is not None)
    assert violation(settled) is not None


# --- one step at a time ---------------------------------------------------------------------------


@pytest.fixture
def world():
    made = World()
    with closing(made.state):
        yield made


@pytest.fixture
def member(world):
    return Member(world)


def script(world, *commits, begins=()):
    world.commits, world.begins = iter(commits), iter(begins)


def attempts(world, **policy):
    return TransactionAttempts(Policy(**policy), world.clocks)


def rows(world):
    """How many transactions and how many fences have left a row."""
    return world.state.execute(
        "SELECT count(*) - count(fence), count(fence) FROM dqlite_transactions"
    ).fetchone()


@pytest.mark.parametrize(
    ("commits", "left"),
    [
        (["ok"], (1, 0)),
        (["answer lost"], (1, 0)),
        (["request lost"], (1, 1)),
        (["late"], (1, 1)),
        (["request lost", "answer lost"], (1, 1)),
        (["late", "request lost", "answer lost"], (1, 1)),
        (["late", "late", "late", "late"], (1, 1)),
        (["refused", "busy"], (1, 0)),
    ],
)
def test_token_table_records_applied_and_blocked_attempts(world, member, commits, left):
    script(world, *commits)
    run(attempts(world), member)
    world.deliver_all()
    assert (world.done(), rows(world)) == (1, left)


def test_late_commit_is_blocked_after_its_retry_has_applied(world, member):
    script(world, "late")
    run(attempts(world), member)
    assert len(world.late) == 1
    world.deliver()
    assert (world.done(), rows(world)) == (1, (1, 1))


def test_commit_unknown_is_raised_without_exactly_once(world, member):
    script(world, "answer lost")
    with pytest.raises(CommitUnknown) as caught:
        run(attempts(world, exactly_once=False), member)
    assert caught.value.token is None
    with pytest.raises(sqlite3.OperationalError):
        rows(world)


@pytest.mark.parametrize("outcome", ["answer lost", "request lost"])
def test_token_of_an_unknown_commit_can_be_resolved_later(world, member, outcome):
    script(world, outcome, begins=[False, False, *[True] * 1000])  # the second makes the table
    with pytest.raises(CommitUnknown) as caught:
        run(attempts(world, deadline=5.0), member)
    assert 5 <= world.now < 7
    assert caught.value.token in str(caught.value)
    token = TransactionToken.parse(caught.value.token)
    script(world)
    for _ in range(2):
        answer = world.drive(resolve(member, token, 3600.0, world.clocks, 0.0))
        assert answer is (outcome == "answer lost")


def test_outcome_of_an_expired_token_stays_unknown(world, member):
    token = TransactionToken(b"x" * 16, 1800)
    world.now = 1800.0
    with pytest.raises(CommitUnknown):
        world.drive(resolve(member, token, 3600.0, world.clocks, 9999.0))


def test_cancelled_commit_raises_commit_unknown_without_a_lookup(world, member):
    script(world, "cancelled")
    with pytest.raises(CommitUnknown) as caught:
        run(attempts(world), member)
    assert (caught.value.token is not None, rows_or_none(world)) == (True, None)


def rows_or_none(world):
    try:
        return rows(world)
    except sqlite3.OperationalError:
        return None


@pytest.mark.parametrize("retries", [0, 1, 5])
def test_retries_are_limited_and_reported_to_on_retry(world, member, retries):
    script(world, begins=[True] * 100)
    told = []
    with pytest.raises(NotLeader):
        run(attempts(world, retries=retries, on_retry=lambda *told_: told.append(told_)), member)
    assert [failures for _, failures in told] == list(range(1, retries + 1))
    assert all(isinstance(error, NotLeader) for error, _ in told)


def test_the_deadline_ends_the_retries(world, member):
    script(world, begins=[True] * 1000)
    with pytest.raises(NotLeader):
        run(attempts(world, deadline=3.0), member)
    assert 2 < world.now < 3


@pytest.mark.parametrize("ending", ["COMMIT", "ROLLBACK"])
@pytest.mark.parametrize("error", [None, Busy("later")])
def test_a_function_that_ends_the_transaction_is_refused(world, member, ending, error):
    def function():
        world.drive(member.perform(WORK))
        world.drive(member.perform(lookup(ending)))
        if error is not None:
            raise error

    calls = []
    with pytest.raises(ProgrammingError if error is None else Busy):
        run(attempts(world), member, lambda: calls.append(1) or function())
    assert (len(calls), world.done()) == (1, int(ending == "COMMIT"))


def test_a_transaction_within_another_is_refused_and_the_outer_one_stays(world, member):
    world.drive(member.perform(lookup("BEGIN")))
    world.drive(member.perform(WORK))
    with pytest.raises(ProgrammingError):
        run(attempts(world), member)
    assert world.state.in_transaction


def test_ctrl_c_during_commit_has_commit_unknown_as_its_cause(world, member):
    script(world, "interrupted")
    once = attempts(world)
    world.drive(once.begin(member))
    with pytest.raises(KeyboardInterrupt) as caught:
        world.drive(once.finish(member))
    assert once.failed(member, caught.value)
    assert isinstance(caught.value.__cause__, CommitUnknown)
    token = TransactionToken.parse(caught.value.__cause__.token)
    assert world.drive(resolve(member, token, 3600.0, world.clocks, 0.0)) is False


@pytest.mark.parametrize(
    "policy",
    [
        {"deadline": 0},
        {"deadline": 1800},
        {"deadline": float("nan")},
        {"deadline": 60, "keep_tokens": 100},
        {"begin": "later"},
        {"retries": -1},
    ],
)
def test_invalid_retry_policies_are_refused(policy):
    with pytest.raises(InterfaceError):
        Policy(**policy)


@pytest.mark.parametrize(
    "text", [None, "", "-", "00-1", "zz" * 16 + "-1", "00" * 16, "00" * 16 + "-x"]
)
def test_malformed_tokens_are_refused(text):
    with pytest.raises(InterfaceError):
        TransactionToken.parse(text)


@given(st.binary(min_size=16, max_size=16), st.integers(0, 2**40))
def test_token_round_trips_through_text(key, until):
    assert TransactionToken.parse(str(TransactionToken(key, until))) == TransactionToken(key, until)


def test_old_tokens_are_pruned_a_few_at_a_time(world, member):
    world.state.execute(DDL)
    never = 2**40
    tokens = [(number.to_bytes(16, "big"), number % 2 * never) for number in range(1000, 2000)]
    world.state.executemany("INSERT INTO dqlite_transactions VALUES (?, NULL, ?)", tokens)
    world.chance = 0.0
    before = rows(world)[0]
    for _ in range(3):
        run(attempts(world), member)
        after = rows(world)[0]
        assert before - 100 <= after < before
        before = after
    fresh = "SELECT count(*) FROM dqlite_transactions WHERE expires = ?"
    assert world.state.execute(fresh, (never,)).fetchone() == (500,)


def test_a_leader_whose_clock_is_ahead_prunes_no_fresh_token(world, member):
    """The model's leader has this machine's clock, which is far ahead of the client's."""
    world.state.execute(DDL)
    expires = int(time.time()) - 1000
    world.state.execute(
        "INSERT INTO dqlite_transactions VALUES (?, NULL, ?)", (b"\xff" * 17, expires)
    )
    world.chance = 0.0
    run(attempts(world), member)
    assert rows(world)[0] == 2


def test_the_token_is_not_counted_as_a_change(world, member):
    script(world, "request lost", "answer lost", "ok")
    world.chance = 0.0
    run(attempts(world), member)
    assert member.changes == 2


def test_error_after_the_commit_causes_no_retry(world):
    """A pool may fail when it takes the connection back."""
    done = attempts(world)
    run(done, Member(world))
    assert done.pause(NotLeader("elsewhere")) is None
