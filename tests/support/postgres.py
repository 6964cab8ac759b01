"""A PostgreSQL server for tests that compare with it."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import sqlalchemy as sa

from benchmarks.contestants import BUILT
from benchmarks.emulation import LOCAL, Emulation
from benchmarks.postgres import Postgres


@contextmanager
def running_postgres() -> Iterator[sa.Engine]:
    """Run a server, and yield an engine that can create databases."""
    BUILT.mkdir(exist_ok=True)
    with ExitStack() as stack:
        # The server may run as another user, who cannot enter pytest's folders.
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()), "postgres")
        folder.mkdir()
        server = Postgres(Emulation(folder, stack, LOCAL), stack, secured=False)
        url = f"postgresql+psycopg://postgres:{server.password}@{server.address}"
        yield sa.create_engine(url, poolclass=sa.NullPool, isolation_level="AUTOCOMMIT")
