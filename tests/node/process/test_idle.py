"""Where nothing changes, a member opens no connection, and writes or lists no file."""

from __future__ import annotations

from contextlib import closing, suppress

import pytest

from dqlite_node import App, LocalCluster
from tests.support.hosts import write
from tests.support.launchers import running_first

pytestmark = pytest.mark.slow

ROUNDS = 5  #: comparisons of the copies, during which each other job runs too
#: Each member gets a journal, with a line for each thing that it should not do, and for each round.
_RECORDER = """
import os, sys
from dqlite_node.cluster.replica import verifier
from dqlite_node.process import member, peer_profiles, role_thread, scrubber
verifier.FIRST_INTERVAL = verifier.INTERVAL = 0.3
member.POLL_INTERVAL = peer_profiles.INTERVAL = role_thread.FOLLOWER_TICK = 0.5
scrubber.FIRST_PAUSE = scrubber.MIN_PAUSE = 0.5
journal = os.open(os.path.join({!r}, "journal-%d" % os.getpid()), os.O_WRONLY | os.O_CREAT)
def record(event, values):
    is_write = event == "open" and values[2] & (os.O_WRONLY | os.O_RDWR)
    is_listing = event in ("os.listdir", "os.scandir") and values[0] != "/proc/self/fd"
    if is_write or is_listing or event == "socket.connect":
        os.write(journal, ("%s %r\\n" % (event, values)).encode())
def step(self, usual=verifier.Verifier._step):
    before, pause = self._compared_at, usual(self)
    os.write(journal, b"round\\ncompared\\n" if self._compared_at > before else b"round\\n")
    return pause
verifier.Verifier._step = step
sys.addaudithook(record)
"""


@pytest.fixture
def recorder(tmp_path):
    return running_first(_RECORDER.format(str(tmp_path)))


@pytest.fixture
def await_rest(tmp_path, eventually):
    """Wait for rounds in which nothing happens; an election or a stall only puts them off."""

    def journal(member):
        return (tmp_path / f"journal-{member.pid}").read_text().splitlines()

    def stamps(members):  # also of what libdqlite writes
        found = set()
        for path in (path for each in members for path in each.data_dir.rglob("*")):
            with suppress(FileNotFoundError):
                found.add((path, path.stat().st_mtime_ns))
        return found

    def activity(members):
        before, starts = stamps(members), [len(journal(each)) for each in members]

        def news():
            return [journal(each)[start:] for each, start in zip(members, starts, strict=True)]

        eventually(lambda: all(each.count("round") >= ROUNDS for each in news()), 60)
        return set().union(*news(), stamps(members) ^ before) - {"round"}

    def wait(members):
        for each in members:  # the recorder works
            assert {"open", "os.listdir"} <= {line.split()[0] for line in journal(each)}
        for _ in range(30):
            if (found := activity(members)) == {"compared"}:
                break
        assert found == {"compared"}

    return wait


def test_idle_private_member_opens_no_connection_and_writes_no_file(tmp_path, recorder, await_rest):
    with closing(App(tmp_path / "data", launcher=recorder)) as app:
        app.start()
        app.ready(60)
        write(app, "row")
        await_rest([app.node])


def test_idle_cluster_with_an_archive_opens_no_connection_and_writes_no_file(
    hosts, tmp_path, recorder, await_rest
):
    (tmp_path / "archive").mkdir()
    options = {"voters": 3, "standbys": 0, "adjust_interval": 4, "network_latency_ms": 100}
    apps = hosts(4).start(
        secret="s" * 32, archive=tmp_path / "archive", launcher=recorder, **options
    )
    write(apps[0], "row")
    await_rest([each.node for each in apps])


@pytest.mark.release
def test_idle_unsecured_cluster_opens_no_connection_and_writes_no_file(recorder, await_rest):
    with LocalCluster(3, launcher=recorder, network_latency_ms=100) as cluster:
        await_rest(cluster.members)
