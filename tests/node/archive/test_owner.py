"""An archive has one owner: who may follow it, who may not, and what an operator can do."""

from __future__ import annotations

import os
import re
import secrets
import shlex
import shutil
from contextlib import ExitStack, closing
from dataclasses import asdict

import pytest
from click.testing import CliRunner

from dqlite_dbapi import Client, connect
from dqlite_dbapi.cli.main import cli as client_cli
from dqlite_node import App, Node
from dqlite_node.__main__ import cli
from dqlite_node.archive.archive import Archive
from dqlite_node.archive.contents import Cluster
from dqlite_node.archive.generation import Generation
from dqlite_node.archive.owner import NotOwner, assign
from dqlite_node.archive.peers import Peers
from dqlite_node.archive.restore import restore_member
from dqlite_node.cli.moment import NEWEST
from dqlite_node.data.base import Base
from dqlite_node.data.lineage import RESTORED, Origin
from dqlite_node.local_cluster import reserve_port
from tests.node.archive.test_archive import PATIENT_STOP, SOON, begin, insert, last_number
from tests.node.archive.test_damage import write

pytestmark = pytest.mark.slow


class Sites:
    """Clusters of one member, by name, which all have the same secret, archive and key."""

    def __init__(self, path, archive, stack):
        self.path, self.archive, self.key = path, str(archive), str(path / "key")
        self._stack, self._ports = stack, {}
        for name in ("key", "secret"):
            (path / name).touch(0o600)
            (path / name).write_text(secrets.token_hex(32))

    def address(self, name):
        if name not in self._ports:
            self._ports[name] = self._stack.enter_context(reserve_port()).getsockname()[1]
        return f"127.0.0.1:{self._ports[name]}"

    def start(self, name, kind=Node, **options):
        options |= {"archive": self.archive, "archive_key": self.key, "archive_interval": SOON}
        options.setdefault("secret_file", self.path / "secret")
        member = kind(
            address=self.address(name), data_dir=self.path / name, **options, **PATIENT_STOP
        )
        self._stack.callback(member.close)
        member.start()
        return member

    def insert(self, name, count):
        return insert([self.address(name)], count)

    def restore(self, name, moment=NEWEST, source=None):
        source = str(source or self.archive)
        restore_member(source, self.path / name, self.address(name), moment, key_file=self.key)

    def archived(self):
        return last_number(self.archive, self.path / "then", key_file=self.key)


@pytest.fixture
def sites(tmp_path, folder, monkeypatch):
    monkeypatch.setenv("DQLITE_SECRET_FILE", str(tmp_path / "secret"))
    with ExitStack() as stack:
        yield Sites(tmp_path, folder, stack)


@pytest.fixture
def production(sites, eventually):
    member = sites.start("production")
    begin([member.address])
    sites.insert("production", 10)
    eventually(lambda: sites.archived() == 10)
    return member


def follow_advice(member):
    """Run the command that a member's trouble names."""
    words = shlex.split(re.search("`python -m dqlite_node (.+?)`", member.trouble)[1])
    assert CliRunner().invoke(cli, words).exit_code == 0


def test_only_the_first_restore_follows(sites, production, folder, eventually):
    """It has written nothing and is stopped, so all three clusters have the last transaction."""
    production.close()
    sites.restore("first")
    sites.restore("second")
    first = sites.start("first")
    eventually(lambda: list(folder.glob("000002/base/*")))
    first.close()
    before = set(folder.rglob("*"))
    for name, text in (("second", "belongs to another"), ("production", "was taken over")):
        member = sites.start(name)
        sites.insert(name, 1)
        eventually(lambda member=member, text=text: text in member.trouble)
        member.close()
    assert set(folder.rglob("*")) == before
    (sites.path / "first").rename(sites.path / "moved")
    sites.start("moved", App)
    sites.insert("moved", 5)
    eventually(lambda: sites.archived() == 15)
    shown = CliRunner().invoke(client_cli, ["history", sites.archive, "--key", sites.key])
    assert "another cluster took the archive over" in shown.stdout


def test_rehearsals_while_production_is_idle(sites, production, eventually):
    production.close()
    shutil.copytree(production.data_dir, sites.path / "copy")
    production = sites.start("production")
    production.wait_ready()
    sites.restore("rehearsal")
    rehearsal = sites.start("rehearsal", secret_file=sites.key)
    copy = sites.start("copy", App).node
    eventually(
        lambda: all(f"running at {production.address}" in e.trouble for e in (rehearsal, copy))
    )
    sites.insert("copy", 1)
    sites.insert("production", 5)
    eventually(lambda: sites.archived() == 15)

    follow_advice(copy)
    eventually(lambda: sites.archived() == 11 and not copy.trouble)
    parts = set(sites.path.glob("archive/*/log/*"))
    sites.insert("production", 5)
    eventually(lambda: "was taken over" in production.trouble)
    assert set(sites.path.glob("archive/*/log/*")) == parts
    follow_advice(production)
    eventually(lambda: sites.archived() == 20)


def test_a_rehearsal_that_cannot_reach_an_idle_production(sites, production, folder, eventually):
    archive = Archive(sites.archive, sites.key)
    term = Generation(archive, 1).term
    archive.put_term(1, term._replace(number=term.number + 1, addresses=(sites.address("far"),)))
    sites.restore("rehearsal")
    rehearsal = sites.start("rehearsal")
    eventually(lambda: f"running at {sites.address('far')}" in rehearsal.trouble)
    sites.insert("production", 5)
    eventually(lambda: sites.archived() == 15)
    assert archive.generations() == [1]
    assert not list(folder.glob("*/claim"))


def test_going_back_from_a_directory_but_not_with_an_old_restore(sites, production, eventually):
    sites.restore("stale")
    moment = sites.insert("production", 1)
    sites.insert("production", 9)
    production.close()
    stale = sites.start("stale")
    eventually(lambda: "but this cluster's data ends at" in stale.trouble)
    sites.restore("earlier", moment, production.data_dir)
    sites.start("earlier")
    sites.insert("earlier", 1)
    eventually(lambda: sites.archived() == 12)


@pytest.mark.parametrize("is_behind", [True, False])
def test_a_recovery(sites, production, eventually, is_behind):
    production.kill()
    production.close()
    survivor = shutil.copytree(production.data_dir, sites.path / "survivor")
    if is_behind:
        production = sites.start("production")
        sites.insert("production", 5)
        production.close()
    words = ["recover", str(survivor), "--address", sites.address("survivor")]
    last_commit = re.search(r"last commit (\S+ \S+)", CliRunner().invoke(cli, words).stdout)[1]
    member = sites.start("survivor")
    if is_behind:
        eventually(lambda: f"data ends at {last_commit}" in member.trouble)
        assert (member.status, sites.archived()) == ("joining", 15)
        follow_advice(member)
    sites.insert("survivor", 1)
    eventually(lambda: sites.archived() == 11)


def test_an_owner_that_was_seen_running_may_restart(log, make_writer, monkeypatch):
    monkeypatch.setattr("dqlite_node.archive.owner.MIN_PAUSE", 0)
    write(log, make_writer())
    monkeypatch.setattr(Peers, "cluster", lambda _: Cluster((7,), 7))
    writer = make_writer()
    for answer in ("db1:9001", ""):
        monkeypatch.setattr(Peers, "leader_of", lambda *_, answer=answer: answer)
        with pytest.raises(NotOwner, match="running at db1:9001"):
            writer._write()


def test_the_last_assignment_counts(log, folder, make_writer):
    assert "no archive" in CliRunner().invoke(cli, ["assign-archive", str(folder), "7"]).output
    write(log, make_writer())
    user, archive = os.geteuid() or 1234, Archive(str(folder))
    os.chown(folder / "000001", user, -1)
    for member_id in (7, 8):
        assign(archive, member_id)
    assert (archive.owner(2), archive.generations()) == (8, [1])
    assert {(folder / name).stat().st_uid for name in ("000002", "000002/owner")} == {user}


def test_the_origin_of_an_earlier_release_has_no_sources():
    origin = Origin.begin(RESTORED, 7, [5], [])
    assert Origin.of({k: v for k, v in asdict(origin).items() if k != "sources"}) == origin


def test_owner_goes_on_after_all_members_were_replaced_without_the_store(sites, folder, eventually):
    first = sites.start("first", App, kept_log=1 << 20)
    first.ready(60)
    begin([first.address])
    sites.insert("first", 10)
    eventually(lambda: sites.archived() == 10)
    away = folder.rename(folder.with_name("away"))
    sites.insert("first", 10)
    with Client(first.address) as client, closing(connect(first.address, "filler")) as filler:
        entry = client.inspect().entries
        filler.execute("CREATE TABLE t (a)")

        def is_checkpointed():
            filler.execute("INSERT INTO t VALUES (randomblob(500000))")
            filler.commit()
            return Base(sites.path / "first").mark.index > entry

        eventually(is_checkpointed)
    second = sites.start("second", App, cluster=[first.address])
    second.ready(60)
    eventually((sites.path / "second/tokens.yaml").exists)
    first_id = first.node.id
    first.close()
    with Client(second.address, timeout=60) as client:
        client.remove(first_id)
    away.rename(folder)
    sites.insert("second", 10)
    eventually(lambda: sites.archived() == 30)
