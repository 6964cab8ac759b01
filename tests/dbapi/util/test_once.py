"""A function that is called once, however many threads need its result."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor

from dqlite_dbapi.util.forks import once


def test_concurrent_callers_share_the_result_of_the_first_call():
    @once
    def load():
        time.sleep(0.02)
        return object()

    with ThreadPoolExecutor(8) as threads:
        assert len(set(threads.map(lambda _: load(), range(8)))) == 1
