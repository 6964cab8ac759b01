"""Engines with the option `dir` keep their member from the first connect until `dispose`."""

from __future__ import annotations

import asyncio
import gc

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.exc import ArgumentError
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.pool import NullPool

from tests.support.directories import member_pid, url_in

pytestmark = [pytest.mark.slow, pytest.mark.oldest]


def test_embedded_member_runs_until_dispose_even_without_a_pool(data_dir, monkeypatch):
    monkeypatch.chdir(data_dir.parent)
    engine = create_engine("dqlite:///shop?dir=data", poolclass=NullPool)
    assert not data_dir.exists()
    monkeypatch.chdir("/")
    for _ in range(2):  # an engine can be used again after `dispose`
        pids = set()
        for _ in range(3):
            with engine.connect() as connection:
                assert connection.scalar(text("SELECT 1")) == 1
            gc.collect()
            pids.add(member_pid(data_dir))
        assert len(pids - {None}) == len(pids) == 1
        engine.dispose()
        assert member_pid(data_dir) is None


@pytest.mark.parametrize("is_awaited", [True, False])
def test_embedded_member_of_an_async_engine_runs_until_dispose(data_dir, is_awaited):
    arguments = {"dir": data_dir}
    engine = create_async_engine("dqlite+aio:///shop", poolclass=NullPool, connect_args=arguments)

    async def use():
        async with engine.connect() as connection:
            assert await connection.scalar(text("SELECT 1")) == 1

    asyncio.run(use())
    assert member_pid(data_dir) is not None
    if is_awaited:
        asyncio.run(engine.dispose())
    else:
        engine.sync_engine.dispose(close=False)
    assert member_pid(data_dir) is None


def test_a_connection_outlives_its_engine(data_dir):
    connection = create_engine(url_in(data_dir)).raw_connection()
    gc.collect()
    assert connection.cursor().execute("SELECT 1").fetchall() == [(1,)]
    connection.invalidate()


@pytest.mark.parametrize("option", [{"functions": "math"}, {"member_options": "x"}])
def test_options_that_load_code_are_refused_in_the_url(data_dir, option):
    with pytest.raises(ArgumentError, match="keyword"):
        create_engine(url_in(data_dir, **option))
