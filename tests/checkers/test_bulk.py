"""The checker of `bulk` accepts whole prefixes of a chain, and nothing else."""

from __future__ import annotations

import random
import sqlite3
from contextlib import closing

import pytest

from tests.faults import chains
from tests.faults.matrix.checkers.bulk import check_bulk
from tests.faults.matrix.history import FAIL, OK, UNKNOWN, Operation

KINDS = (chains.BULK, chains.SMALL, chains.LARGE, chains.MIGRATION, chains.BULK)
LINKS = [
    chains.draw_link(random.Random(mark), mark, kind, 10_000) for mark, kind in enumerate(KINDS, 1)
]


def state(links=LINKS, damage=""):
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        db.executescript(";".join(chains.SCHEMA))
        for link in links:
            chains.commit(db, link)
        db.executescript(damage)
        return chains.read_state(lambda sql: db.execute(sql).fetchall())


def told(mark, outcome=OK, place=None):
    """Commit number N is under way from second N to half a second later."""
    value = {"mark": mark, "place": place, "sent": mark, "answered": mark + 0.5}
    return Operation(0, "bulk", value, 0.0, 0.0, outcome)


ALL = [told(link.mark, place=link.mark) for link in LINKS]


def test_whole_chain_and_its_prefixes_pass():
    restored = [("archive", count + 0.75, state(LINKS[:count])) for count in range(len(LINKS))]
    assert not check_bulk([*ALL, told(6, UNKNOWN), told(7, FAIL)], state(), restored)


@pytest.mark.parametrize(
    ("damage", "words"),
    [
        ("UPDATE cells SET total = total - 1 WHERE key = 7", "a part of a commit"),
        ("DELETE FROM chain WHERE mark = 2", "was built on 2"),
        ("UPDATE migrated SET mark = 0", "the schema of commit 0"),
        ("UPDATE ballast SET content = substr(content, 17)", "a part of a large transaction"),
    ],
)
def test_torn_commit_or_lost_predecessor_is_an_anomaly(damage, words):
    operations = [told(link.mark, UNKNOWN) for link in LINKS]
    assert words in str(check_bulk(operations, state(damage=damage), []).anomalies)


def test_wrong_answers_are_found():
    assert check_bulk(ALL, state(LINKS[:4]), []).lost == [5]
    assert check_bulk(ALL, state([*LINKS, LINKS[0]]), []).duplicated == [1]
    assert check_bulk([*ALL[:4], told(5, FAIL)], state(), []).anomalies
    assert check_bulk([*ALL[:4], told(5, place=4)], state(), []).anomalies


@pytest.mark.parametrize(
    ("links", "words"),
    [(LINKS[:1], "lacks commit 2"), (LINKS[:3], "sent later"), (LINKS[1::-1], "no prefix")],
)
def test_inexact_restore_is_an_anomaly(links, words):
    [anomaly] = check_bulk(ALL, state(), [("archive", 2.75, state(links))]).anomalies
    assert words in anomaly
