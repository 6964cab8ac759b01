"""Overwrites pages in the files of running members, beside a writer and a reader.

    python -m tests.faults.damaged_pages [SECONDS [SEED]]

One member is damaged at a time, and then left running, killed or stopped. Exit status 0: no read
was wrong, no acknowledged row is lost, and all members came back by themselves with intact files.
"""

from __future__ import annotations

import os
import random
import sys
import threading
import time
from contextlib import closing, suppress

from dqlite_dbapi import Client, Error, connect
from dqlite_dbapi.wire.log import PAGE
from dqlite_node import LocalCluster
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.checkpoint.page_check import StoredDatabase
from tests.faults.replicas import replicas_agree
from tests.support.waiting import wait_until

ROWS, ROW = 200, 20_000
PATIENCE = 120
WRONG = f"SELECT count(*) FROM t WHERE b != printf('%.{ROW}c', char(65 + version % 26))"
WRITE = f"REPLACE INTO t VALUES (?1, ?2, printf('%.{ROW}c', char(65 + ?2 % 26)))"


def work(addresses, acknowledged, problems, stop):
    version = 0
    while not stop.wait(0.02):
        version += 1
        key = random.randrange(ROWS)
        with suppress(Error), closing(connect(addresses, "app", autocommit=True)) as connection:
            connection.execute(WRITE, [key, version])
            acknowledged[key] = version
            if version % 20 == 0 and connection.execute(WRONG).fetchone()[0]:
                problems.append(f"wrong rows after write {version}")


def spoil(member, chance):
    path = StoredDatabase.at(Base(member.data_dir), "app").path
    size = path.stat().st_size
    if chance.random() < 0.15:
        os.truncate(path, chance.randrange(size))
        return "a short file"
    with path.open("r+b") as file:
        for _ in range(count := chance.choice([1, 1, 30])):
            os.pwrite(file.fileno(), b"damage", chance.randrange(size - 6))
    return f"{count} pages"


def is_intact(member):
    """Copy its file as a backup would, which also makes it look at what is damaged."""
    with suppress(Error, OSError), Client(member.address) as client:
        file = StoredDatabase.at(Base(member.data_dir), "app")
        if file is None:  # a copy takes the place of its base just now
            return False
        client.read_file(member.address, f"base/{file.path.name}", 0, 2**32 * PAGE, len)
        return member.has_caught_up and not any(file.compare_all())
    return False


def main(seconds=60.0, seed=1):
    chance, acknowledged, problems, stop = random.Random(seed), {}, [], threading.Event()
    options = {"kept_log": 1 << 20, "cache_size": 1 << 20, "network_latency_ms": 60}
    with LocalCluster(3, **options) as cluster:
        with closing(connect(cluster.addresses, "app", autocommit=True)) as connection:
            connection.execute("CREATE TABLE t (a INTEGER PRIMARY KEY, version, b)")
            for key in range(ROWS):
                connection.execute(WRITE, [key, 0])
        wait_until(
            lambda: all(Base(each.data_dir).checkpoint.file_numbers for each in cluster.members), 30
        )
        arguments = (cluster.addresses, acknowledged, problems, stop)
        (worker := threading.Thread(target=work, args=arguments, daemon=True)).start()
        until = time.monotonic() + seconds
        while (begun := time.monotonic()) < until:
            member = chance.choice(cluster.members)
            end = chance.choice([None, None, member.kill, member.stop])
            if end:
                end()
            what = spoil(member, chance)
            if end:
                member.start()
            wait_until(lambda member=member: is_intact(member), PATIENCE)
            how = end.__name__ if end else "running"
            print(f"{what}, {how}: intact after {time.monotonic() - begun:.1f} s", flush=True)
        stop.set()
        worker.join()
        with closing(connect(cluster.addresses, "app")) as connection:
            found = dict(connection.execute("SELECT a, version FROM t").fetchall())
            problems += ["wrong rows at the end"] * connection.execute(WRONG).fetchone()[0]
        problems += [f"row {key} is lost" for key, at in acknowledged.items() if found[key] < at]
        problems += [] if replicas_agree(cluster.addresses, "app") else ["the members differ"]
    print(f"{max(acknowledged.values())} writes;", "; ".join(problems) or "nothing is wrong")
    return bool(problems)


if __name__ == "__main__":
    sys.exit(main(*map(float, sys.argv[1:])))
