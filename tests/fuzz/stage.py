"""Damaged SQLite files, sent to a member as pages without the driver's own look at them.

A file must be refused and change nothing, or else pass SQLite's full integrity check as a database.
`make fuzz ARGS=stage` runs this; test_stage.py does so under the sanitizers.
"""

from __future__ import annotations

import random
import sqlite3
import time
from collections import Counter
from collections.abc import Callable
from contextlib import closing, suppress

from dqlite_node import LocalCluster
from tests.support import everything
from tests.support.raw import RawClient, Refused

PAGE = 4096
#: Trees of several levels, overflow pages, free pages, and each way to check an index.
_LARGER = """
CREATE TABLE t (id INTEGER PRIMARY KEY, code TEXT UNIQUE, price REAL, note, CHECK (id > 0));
CREATE INDEX by_price ON t (price DESC, code);
CREATE TABLE u (k TEXT PRIMARY KEY, v NOT NULL) WITHOUT ROWID;
CREATE INDEX by_lower ON u (lower(v));
CREATE TABLE dqlite_transactions (
    token BLOB NOT NULL PRIMARY KEY, fence BLOB, expires INTEGER NOT NULL) WITHOUT ROWID;
WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 900)
INSERT INTO t SELECT i, printf('%020d', i * 7919 % 10007), i * 31 % 97 / 4.0,
    zeroblob(CASE i % 150 WHEN 0 THEN 9000 ELSE 3 END) FROM n;
INSERT INTO u SELECT code, 'V' || price FROM t WHERE id < 400;
DELETE FROM t WHERE id BETWEEN 300 AND 500;
"""
_STATE = "SELECT * FROM pragma_schema_version, pragma_page_count"


def sound_files() -> list[bytes]:
    """Return the files that are damaged."""
    files = []
    fillers: list[Callable[[sqlite3.Connection], object]]
    fillers = [everything.fill, lambda database: database.executescript(_LARGER)]
    for fill in fillers:
        with closing(sqlite3.connect(":memory:")) as database:
            fill(database)
            files.append(database.serialize())
    return files


def damaged(file: bytes, draw: random.Random) -> bytes:
    """Return a file with one to three faults, of the kinds that disks and programs cause."""
    data = bytearray(file)
    for _ in range(draw.choice((1, 1, 2, 3))):
        start, other = (PAGE * draw.randrange(len(data) // PAGE) for _ in range(2))
        page, second = slice(start, start + PAGE), slice(other, other + PAGE)
        used = [start + at for at, byte in enumerate(data[page]) if byte] or [start]
        match draw.randrange(10):
            case 0:
                data[draw.randrange(108)] = draw.choice((0, 1, 2, 255, draw.randrange(256)))
            case 1:  # the page's header, and the pointers to its cells
                data[start + draw.randrange(40)] = draw.randrange(256)
            case 2:
                data[page], data[second] = data[second], data[page]
            case 3:
                data[page] = draw.choice((data[second], bytes(PAGE), draw.randbytes(PAGE)))
            case 4:
                data = data[: start + PAGE] if draw.random() < 0.5 else data + data[page]
                if draw.random() < 0.7:
                    data[28:32] = (len(data) // PAGE).to_bytes(4)
            case 5:  # two neighbours among the cells
                at = start + 8 + 2 * draw.randrange(12)
                data[at : at + 4] = data[at + 2 : at + 4] + data[at : at + 2]
            case 6:
                at = min(draw.choice(used), len(data) - 9)
                data[at : at + 9] = draw.choice((b"\xff" * 9, draw.randbytes(9)))
            case _:
                data[draw.choice(used)] ^= 1 << draw.randrange(8)
    return bytes(data)


def send(client: RawClient, file: bytes, *, is_thorough: bool = False) -> None:
    """Replace the client's database by a file. Raises `Refused`."""
    for offset in range(0, len(file), 16 * PAGE):
        client.query("SELECT dqlite_stage(?, ?)", offset, file[offset : offset + 16 * PAGE])
    client.execute(f"PRAGMA dqlite_check_stage = {is_thorough:d}")
    client.execute("PRAGMA dqlite_replace = 1")


def try_files(address: str, seed: int, goes_on: Callable[[int], bool]) -> Counter[str]:
    """Send damaged files while `goes_on(number)`, and count the outcomes."""
    draw, files = random.Random(seed), sound_files()
    counts: Counter[str] = Counter()
    with RawClient(address, f"stage{seed}") as client:  # whose connection a crash would end
        for file in files:
            send(client, file)
        while goes_on(number := counts.total()):
            before = client.query(_STATE)
            try:
                send(client, damaged(draw.choice(files), draw), is_thorough=draw.random() < 0.1)
            except Refused:
                counts["refused"] += 1
                assert client.query(_STATE) == before, (seed, number)
            else:
                counts["sound"] += 1
                assert client.query("PRAGMA integrity_check") == [("ok",)], (seed, number)
                with suppress(Refused):  # it may be the other file, or have another name now
                    client.execute("UPDATE t SET price = price + 1, note = code WHERE id % 9 = 0")
    return counts


def fuzz(seconds: float) -> bool:
    """Send files for so long; True when nothing was found."""
    seed = random.randrange(10**9)
    print(f"== stage, seed {seed}, {seconds:.0f} s", flush=True)
    with LocalCluster(1) as cluster:
        end = time.monotonic() + seconds
        try:
            print(dict(try_files(cluster.addresses[0], seed, lambda _: time.monotonic() < end)))
        except AssertionError as error:
            print(f"seed and number of the file: {error}")
            return False
    return True
