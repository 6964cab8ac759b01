"""Many connections of one process search for the leader together; simulated, with a clock."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from dqlite_dbapi.errors import (
    LOGIN_LATER,
    LOGIN_REFUSED,
    PERMISSION_DENIED,
    AuthenticationError,
    ConnectionLost,
    Error,
    InterfaceError,
    NoLeader,
    PermissionDenied,
    Timeout,
)
from dqlite_dbapi.nodestore import MemoryNodeStore
from dqlite_dbapi.options import Options
from dqlite_dbapi.protocol.effects import (
    GetWaiter,
    Open,
    Race,
    RaceResult,
    SideFlow,
    Sleep,
    Wait,
    Waiter,
)
from dqlite_dbapi.protocol.leader import connect_queue
from dqlite_dbapi.protocol.leader.connect_queue import Group
from dqlite_dbapi.protocol.leader.failover_detection import SuccessorSearch
from dqlite_dbapi.protocol.leader.search import LeaderSearch
from dqlite_dbapi.protocol.session import Session
from dqlite_dbapi.wire.responses import ListedMember
from tests.support.flows import ScriptedCluster

A, B, C = ADDRESSES = "a:1", "b:1", "c:1"
MEMBERS = tuple(ListedMember(n + 1, each, 0) for n, each in enumerate(ADDRESSES))
LOGIN = Options(ADDRESSES, user="web", password="right")
TICK = 0.01


class Process(ScriptedCluster):
    """Runs flows side by side. A task is a generator that yields once for each tick."""

    def __init__(self, *named):
        super().__init__(dict(zip(ADDRESSES, named, strict=True)))
        self.store = MemoryNodeStore(ADDRESSES, MEMBERS)
        self.voters = {each.id: each.address for each in MEMBERS}
        self.tasks, self.results = [], []
        self.logins = self.under_way = self.peak = 0
        self.login_time = lambda: TICK
        self.near = ""  # a member whose logins take one tick, whatever `login_time` is

    def connect(self, count=1, timeout=10, opening=None, refusal=None, thread=None, **options):
        group = Group.of(self.store, replace(LOGIN, **options))
        for _ in range(count):
            search = LeaderSearch(self.store, opening or greet, self.clock, lambda: 1, group=group)
            self.tasks.append(self.task(search.find(self.now + timeout, 30), refusal, thread))

    def go(self, seconds=60):
        """Run until all tasks have ended; returns the classes of the results so far."""
        end = self.now + seconds
        while self.tasks and self.now < end:
            self.results.extend(step(self.tasks, self.results))
            self.now += TICK
        return [type(each) for each in self.results]

    def task(self, flow, refusal=None, thread=None):
        address, answer, woken = "", None, []
        try:
            while True:
                effect = flow.throw(answer) if isinstance(answer, Error) else flow.send(answer)
                answer = None
                if isinstance(effect, Open):
                    address = effect.address
                    answer = (yield from self._open(effect)) or refusal
                elif isinstance(effect, Sleep | Wait):
                    woken.clear()
                    yield from self._sleep(effect.seconds, woken)
                elif isinstance(effect, GetWaiter):
                    answer = Waiter(lambda: woken.append(True), None, thread)
                elif isinstance(effect, Race):
                    answer = yield from self._first([self.task(f(), refusal) for f in effect.flows])
                elif isinstance(effect, SideFlow):
                    answer = yield from self.task(effect.flow, refusal)
                elif isinstance(effect, bytes):
                    answer = self.answers(address, effect)
        except StopIteration as stop:
            return stop.value
        finally:
            flow.close()

    def _first(self, tasks):
        errors = []
        while tasks:
            for result in step(tasks, errors):
                return RaceResult(result, ())
            yield
        return RaceResult(None, tuple(errors))

    def _sleep(self, seconds, woken=()):
        end = self.now + seconds - TICK / 2
        yield
        while self.now < end and not woken:
            yield

    def _open(self, effect):
        if self.members[effect.address] == "refused":
            return ConnectionLost("refused", address=effect.address)
        if self.members[effect.address] == "silent":
            yield from self._sleep(effect.timeout)
            return Timeout("silent", address=effect.address)
        self.logins, self.under_way = self.logins + 1, self.under_way + 1
        self.peak = max(self.peak, self.under_way)
        seconds = TICK if effect.address == self.near else self.login_time()
        yield from self._sleep(min(seconds, effect.timeout))
        self.under_way -= 1
        return Timeout("busy", address=effect.address) if seconds > effect.timeout else None


def step(tasks, errors):
    """Advance each task; remove those that end, and yield their results or add to `errors`."""
    for task in tasks[:]:
        try:
            next(task)
        except StopIteration as stop:
            tasks.remove(task)
            yield stop.value
        except Error as error:
            tasks.remove(task)
            errors.append(error)


def greet(session):
    try:
        yield from session.open("db")
    finally:
        session.members = MEMBERS


@pytest.mark.parametrize("old_leader", ["refused", "silent"])
@pytest.mark.parametrize("password", [lambda: "right", lambda: lambda: "a function for each"])
def test_a_failover_costs_one_login_for_each_connection(old_leader, password):
    process = Process(old_leader, "", "")
    process.store.learn(Session(A, process.clock, 1))
    for _ in range(30):
        process.connect(password=password())
    assert (process.go(3), process.logins) == ([], 2)
    process.members |= {B: B, C: B}
    assert (process.go(0.3), process.logins) == ([Session] * 30, 31)


def test_queued_connections_time_out_separately_and_the_search_continues():
    process = Process("refused", "", "")
    for timeout in (2, 10, 1):
        process.connect(timeout=timeout)
    assert process.go(1.1) == [NoLeader]
    assert "b:1: not leader; it knows no leader" in str(process.results[0])
    assert process.go(1.1) == [NoLeader] * 2
    process.members[C] = C
    assert process.go(0.2)[2:] == [Session]


def test_concurrent_logins_at_a_busy_member_are_limited():
    process = Process(A, A, A)
    process.login_time = lambda: 0.03 * process.under_way
    process.connect(100)
    assert (process.go(), process.logins) == ([Session] * 100, 100)
    assert process.peak <= 6


def test_logins_at_a_member_known_to_be_slow_are_not_abandoned():
    process = Process(A, A, A)
    process.login_time = lambda: 0.8
    process.connect(20)
    assert (process.go(), process.logins) == ([Session] * 20, 23)


@pytest.mark.parametrize(("options", "rounds"), [({}, 6), ({"user": None, "password": None}, 2)])
def test_connections_open_in_parallel_on_a_high_latency_network(options, rounds):
    process = Process(A, A, A)
    process.login_time = lambda: 0.25
    process.connect(100, **options)
    assert process.go((rounds + 0.5) * 0.25) == [Session] * 100


def test_a_near_follower_does_not_make_a_distant_leader_look_busy():
    process = Process(B, B, B)
    process.near, process.login_time = A, lambda: 0.25
    process.connect(100)
    assert process.go(6.5 * 0.25) == [Session] * 100


@pytest.mark.parametrize("options", [{}, {"user": None, "password": None}])
@pytest.mark.parametrize("timeout", [2, 60])
def test_queue_recovers_from_an_outage_longer_than_the_callers_timeouts(options, timeout):
    process, tasks = Process("", "", ""), []
    process.login_time = lambda: 0.25
    for turn in range(250):
        if turn == 100:
            process.members = dict.fromkeys(ADDRESSES, A)
        process.connect(timeout=timeout, **options)
        tasks.append(process.tasks[-1])
        if turn >= 70:
            tasks[-70].close()  # as asyncio.wait_for does
        process.go(2.5 * TICK)
    assert process.go()[-120:] == [Session] * 120


def test_refused_login_fails_only_connections_with_that_password():
    process = Process(A, A, A)
    refusal = AuthenticationError("wrong", code=LOGIN_REFUSED)
    process.connect(30, refusal=refusal, password=lambda: "wrong")
    process.connect(password=lambda: "right")
    found = process.go()
    assert (found.count(AuthenticationError), found.count(Session)) == (30, 1)
    assert len({id(each) for each in process.results}) >= 30
    assert process.logins <= 12


def test_member_not_ready_for_logins_gives_a_retryable_no_leader():
    process = Process("", "refused", "refused")
    process.store = MemoryNodeStore(ADDRESSES)
    process.connect(refusal=NoLeader("no users", code=LOGIN_LATER))
    assert (process.go(9.9), process.go()) == ([], [NoLeader])
    assert process.results[0].is_retryable
    assert process.logins <= 22


def test_failed_leader_search_does_not_fail_a_later_connection():
    process = Process(*["refused"] * 3)
    process.store = MemoryNodeStore((A,))
    process.connect()
    process.go(1.4)
    process.connect()
    assert process.go(0.5) == [NoLeader]
    process.members[A] = A
    assert process.go() == [NoLeader, Session]


@pytest.mark.parametrize("error", [Timeout("slow"), PermissionDenied("no", code=PERMISSION_DENIED)])
def test_trouble_with_one_database_does_not_hold_up_another(error):
    def fail(session):
        yield from greet(session)
        yield Sleep(session.timeout)
        raise error

    process = Process(A, A, A)
    process.connect(20, timeout=3, opening=fail)
    process.connect()
    assert Session in process.go(0.7)
    assert process.go().count(Session) == 1


def test_waiter_takes_over_a_hanging_leader_search():
    process = Process(A, A, A)
    process.connect(2)
    next(hanging := process.tasks.pop(0))
    assert (process.go(0.5), process.go(connect_queue.GRACE + 0.6)) == ([], [Session])
    hanging.close()


def test_a_signal_handler_does_not_wait_for_its_own_thread():
    process = Process(A, A, A)
    process.connect(2, thread=1)
    next(interrupted := process.tasks.pop(0))
    assert process.go(0.05) == [Session]
    interrupted.close()


def test_load_balancer_address_is_redialled_at_a_limited_rate():
    process = Process("refused", "refused", "refused")
    process.members["balancer:1"] = ""
    process.store = MemoryNodeStore(("balancer:1",))
    process.connect()
    assert process.go() == [NoLeader]
    assert 4 <= process.logins <= 12


@pytest.mark.parametrize(
    ("named", "result", "logins"), [(C, ConnectionLost, 2), (A, type(None), 1)]
)
def test_connections_share_one_search_for_the_next_leader(named, result, logins):
    process = Process("silent", named, named)
    silent, group = Session(A, process.clock, 1), Group.of(process.store, LOGIN)
    silent.leader = A
    for search in [SuccessorSearch(silent, process.store, process.clock, group) for _ in range(15)]:
        process.tasks.append(process.task(search.check()))
        process.go(TICK)
    assert (process.go(), process.logins) == ([result] * 15, logins)


def test_aborted_check_does_not_declare_the_leader_lost():
    process = Process(B, B, B)
    busy, group = Session(A, process.clock, 1), Group.of(process.store, LOGIN)
    busy.leader = A
    first, second = (SuccessorSearch(busy, process.store, process.clock, group) for _ in range(2))

    def stopped_at_the_leader(flow):
        effect = next(flow)
        while not (isinstance(effect, Open) and effect.address == A):
            effect = flow.send((yield effect))
        while True:
            flow.throw(InterfaceError("the answer has come"))

    process.tasks += map(process.task, (stopped_at_the_leader(first.check()), second.check()))
    assert process.go() == [InterfaceError, type(None)]


def test_a_login_is_not_wasted_on_a_member_that_opens_databases_slowly():
    def slowly(session):
        yield Sleep(min(session.timeout, 2))
        if session.timeout < 2:
            raise Timeout("slow")
        yield from greet(session)

    process = Process(A, A, A)
    process.connect()
    process.connect(20, opening=slowly)
    assert (process.go(2.5), process.logins) == ([Session] * 21, 21)


def test_slow_new_leader_is_found_without_repeated_logins():
    process = Process("silent", B, B)
    process.login_time = lambda: 1.5
    silent, group = Session(A, process.clock, 30), Group.of(process.store, LOGIN)
    silent.leader = A
    search = SuccessorSearch(silent, process.store, process.clock, group)
    process.tasks.append(process.task(search.check()))
    assert process.go() == [ConnectionLost]
    process.connect(10)
    assert (process.go()[1:], process.logins) == ([Session] * 10, 11)


@pytest.mark.parametrize("seed", range(10))
def test_cancelled_waiters_neither_block_others_nor_leak_the_queue(seed):
    chance, process = random.Random(seed), Process("refused", "", "")
    for turn in range(20):
        process.connect(3)
        process.members[B] = B if turn > 10 else ""
        process.tasks.pop(chance.randrange(min(len(process.tasks), 4))).close()
        process.go(chance.uniform(0, 0.05))
    assert process.go(0.3) == [Session] * 40
    assert (Group.of(process.store, LOGIN).key, None) not in connect_queue._queues


def test_a_member_that_starts_is_found_while_another_address_is_silent():
    process = Process("refused", "silent", "refused")
    process.store = MemoryNodeStore(ADDRESSES)
    process.connect(timeout=30)
    assert process.go(5) == []
    process.members[A] = A
    assert process.go(0.5) == [Session]
