"""A transaction is stored whole or not at all, also if the program goes on after an error.

CI runs a sample. `DQLITE_TRANSACTION_SEEDS=27` runs that many programs in full, with a
`statement_timeout`, which needs a quiet machine. The comparison gets twelve times as many seeds.
"""

import asyncio
import gc
import os
import signal

import pytest

from tests.faults.transactions.member import running_member
from tests.faults.transactions.model import compare_with_sqlite3
from tests.faults.transactions.points import interrupt_each_point
from tests.faults.transactions.program import STYLES
from tests.faults.transactions.wire import fail_each_request

FULL = int(os.environ.get("DQLITE_TRANSACTION_SEEDS", "0"))
SEEDS = range(FULL or len(STYLES))

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(900),
    # A signal's exception may come just behind socket(), or in a destructor.
    pytest.mark.filterwarnings("ignore::ResourceWarning"),
    pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning"),
]


@pytest.fixture(scope="module", params=[None, "secret" * 6], ids=["open", "secret"])
def member(request, tmp_path_factory):
    options = {"secret": request.param, "statement_timeout": 0.3 if FULL else None}
    handler = signal.getsignal(signal.SIGUSR1)
    with running_member(tmp_path_factory.mktemp("checker"), **options) as member:
        yield member
    signal.signal(signal.SIGUSR1, handler)
    gc.collect()


def _own_seed(member, seed):
    """Give the two members different programs of each style."""
    return seed + 100 * len(STYLES) * bool(member.login)


@pytest.mark.parametrize("seed", range(12 * FULL or 12))
def test_random_calls_agree_with_sqlite3(member, seed, tmp_path):
    asyncio.run(compare_with_sqlite3(member, _own_seed(member, seed), tmp_path / "model.db"))


@pytest.mark.parametrize("second_fault", [False, True], ids=["once", "twice"])
@pytest.mark.parametrize("seed", SEEDS)
def test_fault_at_any_request_leaves_transactions_whole(member, seed, second_fault):
    options = {"second_fault": second_fault, "sample": None if FULL else 8}
    wrong = asyncio.run(fail_each_request(member, _own_seed(member, seed), **options))
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize("seed", SEEDS)
def test_signal_at_any_point_leaves_transactions_whole(member, seed):
    share = 1 if FULL else 0.03
    wrong = asyncio.run(interrupt_each_point(member, _own_seed(member, seed), share=share))
    assert not wrong, "\n".join(wrong)
