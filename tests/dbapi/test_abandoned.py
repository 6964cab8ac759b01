"""Long statements that nobody waits for any more leave the members idle, and others undisturbed."""

from __future__ import annotations

import asyncio
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing

import pytest

from dqlite_dbapi import Interrupted, Timeout, aio, connect, run_transaction
from tests.support.processes import wait_until_idle
from tests.support.swallow import SwallowingProxy

pytestmark = pytest.mark.slow

LONG = (
    "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 1000000000000) "
    "SELECT count(*) FROM c"
)


def time_out(addresses, database):
    with (
        closing(connect(addresses, database, timeout=0.3)) as connection,
        pytest.raises(Timeout),
    ):
        connection.execute(LONG)


def time_out_in_transaction(addresses, database):
    with (
        closing(connect(addresses, database, timeout=0.3)) as connection,
        pytest.raises(Timeout),
    ):
        run_transaction(connection, lambda transaction: transaction.execute(LONG).fetchall())


def cancel(addresses, database):
    with closing(connect(addresses, database)) as connection, ThreadPoolExecutor() as threads:
        running = threads.submit(connection.execute, LONG)
        while not wait([running], 0.3).done:  # a cancel before the call has no effect
            connection.cancel()
        assert isinstance(running.exception(), Interrupted)


def cancel_a_task(addresses, database):
    async def main():
        async with await aio.connect(addresses, database) as connection:
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(connection.execute(LONG), 0.3)

    asyncio.run(main())


def ctrl_c(addresses, database):
    url = f"dqlite://{','.join(addresses)}/{database}"
    command = [
        sys.executable,
        "-m",
        "dqlite_dbapi",
        "sql",
        url,
        f"INSERT INTO t VALUES (2); {LONG}",
    ]
    with (
        closing(connect(addresses, database, autocommit=True)) as connection,
        subprocess.Popen(command, stderr=subprocess.PIPE) as process,
    ):
        while not connection.execute("SELECT 1 FROM t WHERE a = 2").fetchone():
            time.sleep(0.05)
        process.send_signal(signal.SIGINT)
        process.communicate(timeout=20)


@pytest.mark.release
@pytest.mark.parametrize(
    "give_up", [time_out, time_out_in_transaction, cancel, cancel_a_task, ctrl_c]
)
def test_abandoned_statements_stop_running_on_the_members(victims, database, give_up):
    """Six of them would keep all threads of a member busy."""
    pids = [member.pid for member in victims.members]
    # Six transactions of 0.4 s, tried three times each, keep the database locked for 7 s.
    patience = {"timeout": 30, "busy_timeout": 30}
    with closing(connect(victims.addresses, database, autocommit=True, **patience)) as other:
        other.execute("CREATE TABLE t (a)")
        threads = [
            threading.Thread(target=give_up, args=(victims.addresses, database)) for _ in range(6)
        ]
        for thread in threads:
            thread.start()
        while any(thread.is_alive() for thread in threads):
            other.execute("INSERT INTO t VALUES (1)")
            time.sleep(0.01)
        wait_until_idle(pids)


class SlowNetwork(SwallowingProxy):
    """Passes on some 250 KB per second of what the member sends."""

    def _downstream(self, client, member):
        is_open = super()._downstream(client, member)
        time.sleep(0.25)
        return is_open


def test_closing_an_endless_result_does_not_delay_the_next_statement(single, database):
    """The member has sent megabytes before it learns that nobody wants them."""
    rows = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c) SELECT hex(x) FROM c"
    with (
        SlowNetwork(single.addresses[0]) as proxy,
        closing(connect(proxy.address, database, timeout=60)) as connection,
    ):
        cursor = connection.execute(rows)
        assert cursor.fetchone() == ("31",)
        time.sleep(1)  # the member sends as much as the system takes
        began = time.monotonic()
        cursor.close()
        assert connection.execute("SELECT 2").fetchone() == (2,)
        assert time.monotonic() - began < 10
