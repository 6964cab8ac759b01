"""A connection keeps the compiled statements that it repeats, within limits."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from tests.support.waiting import wait_until

MIB = 1 << 20
#: Some 300 kB when it is compiled.
LARGE = f"coalesce({', '.join(['id'] * 100)}) IN ({','.join(['a'] * 3000)})"


def rotate(client, count, rounds, column="a"):
    for _ in range(rounds):
        for number in range(count):
            assert client.query(f"SELECT {number}, {column} FROM t")[0][0] == number


def kept(client):
    """Return how many statements of `rotate` are kept, their bytes, and the fewest runs of one."""
    sql = "SELECT count(*), sum(mem), min(run) FROM sqlite_stmt WHERE sql GLOB 'SELECT *FROM t'"
    return client.query(sql)[0]


@pytest.mark.slow
@pytest.mark.parametrize("count", [70, 500])
def test_statements_in_rotation_are_compiled_at_most_twice(raw, count):
    rotate(raw, count, rounds=4)
    found, _, runs = kept(raw)
    assert (found, runs >= 3) == (count, True)


def test_one_off_statements_do_not_enlarge_the_statement_cache(raw):
    rotate(raw, 600, rounds=1)
    assert kept(raw)[0] == 64


@pytest.mark.slow
def test_statement_cache_holds_at_most_512_statements(raw):
    rotate(raw, 550, rounds=3)
    assert kept(raw)[0] == 512


@pytest.mark.slow
def test_memory_of_the_statement_cache_is_limited(raw):
    rotate(raw, 100, rounds=3, column=LARGE)
    assert 8 * MIB < kept(raw)[1] <= 17 * MIB  # a statement grows a little when it runs


@pytest.mark.release
def test_statement_caches_share_a_memory_limit_and_are_freed_on_disconnect(raw, connect):
    with ExitStack() as stack:
        clients = [stack.enter_context(connect()) for _ in range(80)]
        for client in clients:
            rotate(client, 12, rounds=2, column=LARGE)
        assert 170 * MIB < sum(kept(client)[1] or 0 for client in clients) <= 194 * MIB
    wait_until(lambda: rotate(raw, 20, rounds=2, column=LARGE) or kept(raw)[0] == 20)
