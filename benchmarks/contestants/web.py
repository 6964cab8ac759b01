"""Requests of a web application: threads that share a pool of connections, and use an ORM.

Usage: web.py driver|sqlite3|PROGRAMS ADDRESSES DATABASE. PROGRAMS is the folder with the programs
of PostgreSQL, of which this starts a server of its own.
"""

from __future__ import annotations

import os
import random
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import harness
import sqlalchemy as sa
from harness import Reply
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

USERS = 2000
WRITES = 0.1  #: the share of the requests that write


class Base(DeclarativeBase):
    """Of the mapped tables."""


class User(Base):
    """Has a number of orders."""

    __tablename__ = "web_user"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]
    orders: Mapped[int]


class Order(Base):
    """Belongs to a user."""

    __tablename__ = "web_order"
    id: Mapped[int] = mapped_column(primary_key=True)
    user_id: Mapped[int] = mapped_column(sa.ForeignKey(User.id), index=True)
    text: Mapped[str]


class Contestant:
    """One engine, and an operation a method."""

    def __init__(self, url: str) -> None:
        self._engine = sa.create_engine(url, pool_size=16, max_overflow=0)
        Base.metadata.create_all(self._engine)
        with Session(self._engine) as session:
            session.add_all(User(name=f"user {n}", orders=0) for n in range(USERS))
            session.commit()

    def _request(self, chance: random.Random) -> None:
        with Session(self._engine) as session:
            user = session.get_one(User, chance.randint(1, USERS))
            if chance.random() < WRITES:
                user.orders += 1
                session.add(Order(user_id=user.id, text="something"))
                session.commit()
            else:
                session.scalars(sa.select(Order).where(Order.user_id == user.id).limit(20)).all()

    def requests(self, n: int, k: int) -> Reply:
        """`k` threads handle `n` requests each."""
        errors: list[Exception] = []

        def work(number: int) -> None:
            chance = random.Random(number)
            try:
                for _ in range(n):
                    self._request(chance)
            except Exception as error:
                errors.append(error)

        threads = [threading.Thread(target=work, args=(number,)) for number in range(k)]
        meter = harness.Meter()
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        if errors:
            raise errors[0]
        return meter.reply(n * k)


@contextmanager
def server(programs: str, folder: Path) -> Iterator[str]:
    """Run a PostgreSQL server in `folder`; its URL. It listens on a socket in this folder only."""
    user = "nobody" if os.geteuid() == 0 else None  # it refuses to run as root
    if user is not None:
        folder.parent.chmod(0o711)
        shutil.chown(folder, user)
    data = folder / "data"
    command = [f"{programs}/initdb", "--username=postgres", "--auth=trust", f"--pgdata={data}"]
    subprocess.run(command, check=True, capture_output=True, user=user, cwd=folder)
    options = [f"--unix_socket_directories={folder}", "--listen_addresses="]
    command = [f"{programs}/pg_ctl", "start", "--wait", "--silent", f"--pgdata={data}"]
    command += [f"--log={folder}/log", f"--options={' '.join(options)}"]
    subprocess.run(command, check=True, user=user, cwd=folder, stdout=subprocess.DEVNULL)
    try:
        yield f"postgresql+psycopg://postgres@/postgres?host={folder}"
    finally:
        command = [f"{programs}/pg_ctl", "stop", "--silent", "--mode=fast", f"--pgdata={data}"]
        subprocess.run(command, check=True, user=user, cwd=folder, stdout=subprocess.DEVNULL)


def main(kind: str, addresses: str, database: str) -> None:
    """Obey orders until the input ends."""
    with tempfile.TemporaryDirectory(dir=os.environ["DATA"]) as folder:
        if kind == "driver":
            harness.serve(Contestant(f"dqlite://{addresses.split(',', maxsplit=1)[0]}/{database}"))
        elif kind == "sqlite3":
            harness.serve(Contestant(f"sqlite:///{folder}/db"))
        else:
            with server(kind, Path(folder)) as url:
                harness.serve(Contestant(url))


if __name__ == "__main__":
    main(*sys.argv[1:])
