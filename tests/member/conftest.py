"""One member that tests try to hurt by raw requests, and the proof that they did not."""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from dqlite_dbapi.errors import ConnectionLost
from dqlite_node import LocalCluster, NodeCrashed
from tests.support.compiler import CC
from tests.support.large_pages import preload_for_pages
from tests.support.parking import Writers
from tests.support.raw import RawClient, Refused

BUSY = 5
ROOT = Path(__file__).parents[2]
EXTENSION = """
#include <sqlite3ext.h>
#include <string.h>
SQLITE_EXTENSION_INIT1
%s
int sqlite3_extension_init(sqlite3 *db, char **error, const sqlite3_api_routines *api)
{
    SQLITE_EXTENSION_INIT2(api);
    %s
}
"""


def pytest_itemcollected(item: pytest.Item) -> None:
    """Give each test of this folder the mark `hazards`."""
    item.add_marker(pytest.mark.hazards)


class Victim:
    """A cluster of one member, replaced by a new one when a test has killed or locked it."""

    def __init__(self) -> None:
        self._start()

    def _start(self) -> None:
        self.cluster = LocalCluster(1)
        self.cluster.start()

    @property
    def address(self) -> str:
        """Address of the member."""
        return self.cluster.addresses[0]

    def damage(self, database: str) -> str:
        """What is wrong with the member: it has ended, or stays locked; else ""."""
        found = self._try_to_write(database)
        if self.cluster.members[0].crash is not None:
            found = str(self.cluster.members[0].crash)
        if found:
            self.close()
            self._start()
        return found

    def _try_to_write(self, database: str) -> str:
        give_up = time.monotonic() + 30
        while True:
            try:
                with RawClient(self.address, database, patience=100) as client:
                    client.execute("CREATE TABLE IF NOT EXISTS alive (a)")
                    client.execute("INSERT INTO alive VALUES (1)")
                    return ""
            except Refused as error:
                if error.code != BUSY or time.monotonic() > give_up:
                    return str(error)
            except (ConnectionLost, OSError) as error:
                return repr(error)

    def close(self) -> None:
        """Stop it."""
        with suppress(NodeCrashed):
            self.cluster.close()


@pytest.fixture(scope="session", autouse=True)
def system_page(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """With SYSTEM_PAGE=16384 or 65536, all members have memory pages of so many bytes."""
    with pytest.MonkeyPatch.context() as patch:
        if size := os.environ.get("SYSTEM_PAGE"):
            folder = tmp_path_factory.mktemp("pages")
            patch.setenv("LD_PRELOAD", preload_for_pages(int(size), folder))
        yield


@pytest.fixture(scope="session")
def build_extension(tmp_path_factory: pytest.TempPathFactory) -> Callable[..., Path]:
    """Compile an extension from the body of its entry function, which has `db`, and others."""
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(ROOT / "native")
        patch.chdir(ROOT)
        from buildlib import libraries

        folders = [*libraries.find_engine().include_dirs, "native/member"]

    def build(body: str, functions: str = "") -> Path:
        source = tmp_path_factory.mktemp("extension") / "extension.c"
        source.write_text(EXTENSION % (functions, body))
        target, headers = source.with_suffix(".so"), [f"-I{ROOT / each}" for each in folders]
        subprocess.run([CC, "-shared", "-fPIC", *headers, source, "-o", target], check=True)
        return target

    return build


@pytest.fixture(scope="session")
def victim() -> Iterator[Victim]:
    found = Victim()
    yield found
    found.close()


@pytest.fixture
def connect(victim: Victim, database: str) -> Iterator[Callable[..., RawClient]]:
    """Open raw connections to one database; at the end the member must live and take a write."""
    with ExitStack() as stack:
        yield lambda **options: stack.enter_context(RawClient(victim.address, database, **options))
    assert not victim.damage(database)


@pytest.fixture
def raw(connect: Callable[..., RawClient]) -> RawClient:
    """A raw connection to a database with a table `t (id, a)` of one row."""
    client = connect()
    client.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, a)")
    client.execute("INSERT INTO t VALUES (1, 'x')")
    return client


@pytest.fixture
def writers(victim, database):
    with Writers(victim.address, database) as clients:
        yield clients
    assert not victim.damage(database)
