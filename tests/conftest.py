"""The clusters that tests run against, kept for the session, and the rules for all tests."""

from __future__ import annotations

import faulthandler
import gc
import logging
import os
import signal
import sys
import threading
import uuid
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from dqlite_dbapi.embedded_member import detach_unused
from dqlite_node import LocalCluster
from tests.support import ports
from tests.support.certificates import Certificates
from tests.support.crashes import crashes
from tests.support.fork_server import ForkServers
from tests.support.interposer import Interposer
from tests.support.privileges import has_privileges

STDERR = pytest.StashKey[int]()  # not captured
FORK_SERVERS = ForkServers()

ports.use_for_members()
FORK_SERVERS.install()
os.environ.pop("DQLITE_TEST_URL", None)  # these tests are about the members of this checkout
os.environ.pop("DQLITE_INSECURE", None)

# How long an example takes depends on the machine's load, so it must not fail a test.
# Each run tries the same examples; `--hypothesis-profile random` looks for new ones.
settings.register_profile("random", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("dqlite", settings.get_profile("random"), derandomize=True)
settings.load_profile("dqlite")


def pytest_configure(config: pytest.Config) -> None:
    """Hear Ctrl-C, and have the programs under test hear it, also in a script's background job.

    A shell has such jobs ignore SIGINT, and so would all that they start.
    """
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    config.stash[STDERR] = os.dup(sys.stderr.fileno())


def pytest_unconfigure() -> None:
    """End the fork servers."""
    FORK_SERVERS.close()


def pytest_collection_finish() -> None:
    """Hide the collected tests from the garbage collector, which stops all threads to walk them."""
    gc.collect()
    gc.freeze()


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Choose how members start, and skip a test with the mark `root` if privileges are missing.

    With REQUIRE_ROOT=1, that test fails instead.
    """
    FORK_SERVERS.is_used = not any(map(item.get_closest_marker, ("spawn", "release")))
    if item.get_closest_marker("root") and not has_privileges():
        reason = "needs root with CAP_SYS_ADMIN and CAP_NET_ADMIN"
        if os.environ.get("REQUIRE_ROOT"):
            pytest.fail(f"{reason}, and REQUIRE_ROOT forbids skipping it", pytrace=False)
        pytest.skip(reason)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Iterator[None]:
    """End the process, with a traceback, if cleaning up hangs: a failed test has no time limit."""
    faulthandler.dump_traceback_later(300, exit=True, file=item.config.stash[STDERR])
    try:
        return (yield)
    finally:
        faulthandler.cancel_dump_traceback_later()
        _reserve_tmp_path(item)


def _reserve_tmp_path(item: pytest.Item) -> None:
    """Put an empty folder where pytest has removed the `tmp_path` of a test that passed.

    Otherwise the next test with a similar name gets the same path, and with it what this process
    and the session's members remember about that path.
    """
    if path := (getattr(item, "funcargs", None) or {}).get("tmp_path"):
        path.mkdir(exist_ok=True)


@pytest.fixture(scope="session")
def dqlite_options() -> dict[str, int]:
    """The session's members keep their leader when the machine stalls for up to three seconds."""
    return {"network_latency_ms": 200}


@pytest.fixture(scope="session")
def cluster(dqlite_session_cluster: LocalCluster) -> LocalCluster:
    """Three voters; a test that hurts members takes `victims` instead."""
    return dqlite_session_cluster


@pytest.fixture(scope="module")
def module_victims() -> Iterator[LocalCluster]:
    """The members of `victims`. Idle ones take some time too, so they end with the module."""
    with LocalCluster(3, network_latency_ms=60) as cluster:
        yield cluster


@pytest.fixture
def victims(module_victims: LocalCluster) -> Iterator[LocalCluster]:
    """Three voters that a test may kill, stop, pause and demote; repaired after the test.

    They elect a new leader after 0.9 to 1.8 s, several times faster than those of `cluster`.
    """
    yield module_victims
    module_victims.heal(60)


@pytest.fixture
def dqlite_cluster(victims: LocalCluster) -> LocalCluster:
    """The plugin's members that a test may hurt, also of `dqlite_url`: not those of the session."""
    return victims


@pytest.fixture(scope="module")
def patient_cluster() -> Iterator[LocalCluster]:
    """Three members whose leader goes on for three seconds without a majority."""
    with LocalCluster(3, network_latency_ms=200) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def single(dqlite_session_node: LocalCluster) -> LocalCluster:
    """One member that is a cluster of its own."""
    return dqlite_session_node


@pytest.fixture(scope="session")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    """An authority with pairs for members and clients, and some that must be refused."""
    return Certificates(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(scope="session")
def interposer(tmp_path_factory: pytest.TempPathFactory) -> Interposer:
    """Causes faults in the members that have its `launcher`."""
    return Interposer(tmp_path_factory.mktemp("interposer"))


@pytest.fixture(autouse=True)
def heard_loggers() -> None:
    """Undo others' set-up of logging: Alembic's disables loggers, Celery's mutes the root."""
    logging.root.setLevel(logging.WARNING)
    for name in list(logging.root.manager.loggerDict):
        if name.startswith("dqlite"):
            logging.getLogger(name).disabled = False


@pytest.fixture(autouse=True)
def no_member_crashes(request: pytest.FixtureRequest) -> Iterator[None]:
    """Fail a test in which a member crashed, unless it has the mark `crashes`."""
    with crashes() as found:
        yield
    assert request.node.get_closest_marker("crashes") or not found, "\n".join(found)


@pytest.fixture
def own_log(caplog: pytest.LogCaptureFixture) -> Iterator[pytest.LogCaptureFixture]:
    """`caplog` with only the records of the test's thread, for tests that count all records.

    Other threads log whatever the session's members report, such as a slow disk on a busy machine.
    """
    thread = threading.get_ident()

    def is_own(record: logging.LogRecord) -> bool:
        return record.thread == thread

    caplog.handler.addFilter(is_own)
    yield caplog
    caplog.handler.removeFilter(is_own)


@pytest.fixture
def data_dir(tmp_path: Path) -> Iterator[Path]:
    """A path for the option `dir`. Members in it, or in folders in it, are left at the end."""
    yield (path := tmp_path / "data")
    gc.collect()
    for folder in (path, *path.glob("*")):
        detach_unused(folder)


@pytest.fixture
def database() -> str:
    """A database name that no other test uses."""
    return f"test_{uuid.uuid4().hex}"


@pytest.fixture
def addresses() -> Iterator[list[str]]:
    """Three free addresses, reserved for members that the test starts itself."""
    with ExitStack() as stack:
        held = [stack.enter_context(ports.reserve_port()) for _ in range(3)]
        yield [f"127.0.0.1:{each.getsockname()[1]}" for each in held]
