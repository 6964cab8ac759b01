"""Both runners, when a flow asks several members side by side."""

from __future__ import annotations

import asyncio
from contextlib import closing

import pytest

from dqlite_dbapi import Interrupted
from dqlite_dbapi.network.async_io import AsyncIO
from dqlite_dbapi.network.sync_io import SyncIO
from dqlite_dbapi.options import parse
from dqlite_dbapi.protocol.effects import Race, Sleep


@pytest.mark.parametrize("kind", [SyncIO, AsyncIO])
def test_cancel_just_before_parallel_attempts_start_interrupts_them(kind):
    def rival():
        yield Sleep(0)

    def flow():
        runner.cancel()
        yield Race((rival,), 1)

    with closing(kind(parse("m:1"))) as runner, pytest.raises(Interrupted):
        asyncio.run(runner.run(flow())) if kind is AsyncIO else runner.run(flow())
