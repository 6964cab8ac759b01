"""The programs of examples/recipes do what their docstrings say."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.support.reader import Reader

pytestmark = [pytest.mark.slow, pytest.mark.programs]

RECIPES = Path(__file__).resolve().parents[2] / "examples" / "recipes"
RUN = "python -W error -W ignore::ResourceWarning try.py"

CHANGE_A_PRICE = """
import time
import cache

cache.prices.create(cache.engine)
cache.start()
print(cache.price_of("tea"))
with cache.engine.begin() as connection:
    connection.execute(cache.prices.insert(), {"item": "tea", "cents": 250})
while cache.price_of("tea") is None:
    time.sleep(0.01)
print(cache.price_of("tea"))
"""
RECONNECT_A_BROWSER = """
import asyncio
import dqlite_dbapi
import events

db = dqlite_dbapi.connect(events.URL, autocommit=True)
db.execute("CREATE TABLE news (id INTEGER PRIMARY KEY AUTOINCREMENT, text TEXT)")
db.execute("INSERT INTO news (text) VALUES ('open')")

async def main():
    async with events.lifespan(events.app):
        response = await events.news(last_event_id=1)
        insert = asyncio.to_thread(db.execute, "INSERT INTO news (text) VALUES ('sale')")
        event, _ = await asyncio.gather(anext(response.body_iterator), insert)
        print(event, end="")

asyncio.run(main())
"""


@pytest.fixture
def reader(single, database, tmp_path):
    with Reader([], shutil.copytree(RECIPES, tmp_path / "recipes")) as reader:
        reader.environment["DQLITE_URL"] = f"dqlite://{single.addresses[0]}/{database}"
        reader.environment["DQLITE_TEST_URL"] = f"dqlite://{single.addresses[0]}"
        yield reader


def test_a_commit_empties_the_cache(reader):
    reader.save("try.py", CHANGE_A_PRICE)
    assert reader.run(RUN) == "None\n250\n"


def test_a_browser_gets_the_rows_after_its_last_event(reader):
    reader.save("try.py", RECONNECT_A_BROWSER)
    assert reader.run(RUN) == 'id: 2\ndata: "sale"\n\n'


def test_the_commits_of_an_application_are_rolled_back_after_each_test(reader):
    assert "2 passed" in reader.run("pytest -q test_rollback.py")
