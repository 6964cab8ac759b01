"""Polars reads and writes through SQLAlchemy's engines, connections and sessions."""

from __future__ import annotations

from contextlib import nullcontext

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import sessionmaker

from tests.support.components import need

pytestmark = pytest.mark.programs

COLUMNS = {
    "number": [1, 2**63 - 1, None],
    "name": ["ü", "", None],
    "share": [0.5, None, 2.0],
}
TARGETS = {
    "engine": nullcontext,
    "engine with options": lambda db: nullcontext(db.execution_options(dqlite_begin="deferred")),
    "connection": lambda db: db.begin(),
    "session": lambda db: sessionmaker(db).begin(),
}


@pytest.fixture
def polars():
    return need("polars", "'polars[pandas]'")


@pytest.fixture
def db(url):
    engine = sa.create_engine(url)
    yield engine
    engine.dispose()


@pytest.mark.parametrize("kind", TARGETS)
def test_dataframe_round_trips(polars, db, kind):
    with TARGETS[kind](db) as target:
        assert polars.DataFrame(COLUMNS).write_database("frames", target) == 3
    with TARGETS[kind](db) as target:
        found = polars.read_database("SELECT * FROM frames", target)
    assert found.to_dict(as_series=False) == COLUMNS


def test_query_with_parameters_is_read_in_batches(polars, db):
    polars.DataFrame({"n": range(5)}).write_database("numbers", db)
    with db.connect() as connection:
        batches = polars.read_database(
            "SELECT n FROM numbers WHERE n >= :least",
            connection,
            iter_batches=True,
            batch_size=2,
            execute_options={"parameters": {"least": 2}},
        )
        assert [batch["n"].to_list() for batch in batches] == [[2, 3], [4]]


def test_asyncio_engine_is_readable(polars, url):
    engine = create_async_engine(url, poolclass=sa.NullPool)
    assert polars.read_database("SELECT 7", engine).item() == 7
