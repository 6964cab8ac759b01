"""A member that refuses a login or a certificate is running, and never counts as silent."""

from __future__ import annotations

import logging
import secrets
import shlex
import time
from contextlib import closing

import pytest
from click.testing import CliRunner

from dqlite_dbapi import Error, Role, connect
from dqlite_dbapi.embedded_member import detach_unused
from dqlite_dbapi.options import parse
from dqlite_node import App
from dqlite_node.cli.commands import recover
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.checkpoint.page_check import StoredDatabase
from dqlite_node.data.lineage import read_origin
from dqlite_node.restore.restore import restore_member
from tests.node.data.checkpoint.test_page_check import flip
from tests.support.directories import sql_in, url_in
from tests.support.forgery import PAYMENT, dumped_payment
from tests.support.hosts import read, write
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def access(certificates):
    """Options of members that cannot ask each other."""
    return {
        "secret": {"secret": secrets.token_hex(32)},
        "other secret": {"secret": secrets.token_hex(32)},
        "certificate": {"tls": certificates.member()},
        "open": {},
    }


def restore_beside(two, options):
    """Let the first host serve, and restore its data on the second."""
    write(two.start([0], cluster=[], **options)[0], "early")
    restore_member(str(two.directories[0]), two.directories[1], two.addresses[1], time.time())


def start_waiting(app, saying):
    app.start()
    wait_until(lambda: saying in app.node.trouble, 30)
    assert app.node.status == "joining"
    return app.node.trouble


@pytest.mark.parametrize(
    ("theirs", "own"),
    [
        ("secret", "other secret"),
        ("certificate", "secret"),
        ("secret", "certificate"),
        ("open", "secret"),
    ],
)
def test_restored_member_waits_if_a_peer_refuses_its_login(hosts, access, theirs, own):
    restore_beside(two := hosts(2), access[theirs])
    start_waiting(two.make(1, **access[own]), f"{two.addresses[0]} is running, but cannot be asked")
    assert read_origin(two.directories[1], None).is_pending


def test_suggested_recover_command_ends_the_wait_for_an_unrelated_cluster(hosts, access):
    restore_beside(two := hosts(2), access["secret"])
    trouble = start_waiting(two.make(1, **access["other secret"]), "recover --gone")
    two.apps[1].close(0)
    words = shlex.split(trouble.split("`")[1].partition(" recover ")[2])
    assert CliRunner().invoke(recover, words).exit_code == 0
    assert read(two.start([1], cluster=[], **access["other secret"])[0]) == ["early"]


def test_suggested_command_lists_all_peers_that_refuse_the_login(hosts, access):
    restore_beside(three := hosts(3), access["secret"])
    three.start([2], cluster=[], **access["secret"])
    first, _, last = three.addresses
    start_waiting(three.make(1, **access["other secret"]), f"--gone {first},{last} ")


def test_querying_a_restored_directory_does_not_fence_the_running_cluster(hosts, access):
    restore_beside(two := hosts(2), access["secret"])
    for _ in range(2):  # before it has seen the other cluster, and after
        assert sql_in(two.directories[1], "SELECT * FROM book", database="library") == [("early",)]
        start_waiting(two.make(1, **access["secret"]), "have a leader")
        two.apps[1].close(0)
    assert two.apps[0].node.status == "serving"


def test_recovered_private_member_starts_with_an_address_after_archived_writes(hosts, tmp_path):
    (archive := tmp_path / "archive").mkdir()
    one = hosts(1, archive=archive)

    def run_privately(sql):
        url, options = (
            url_in(one.directories[0], "library", connect_timeout=60),
            {"archive": archive},
        )
        with closing(connect(url, autocommit=True, member_options=options)) as connection:
            connection.execute(sql)
        detach_unused(one.directories[0])

    run_privately("CREATE TABLE book (title)")
    assert CliRunner().invoke(recover, [str(one.directories[0])]).exit_code == 0
    for title in "ab":
        run_privately(f"INSERT INTO book VALUES ('{title}')")
    assert read(one.start()[0]) == ["a", "b"]


@pytest.mark.parametrize("own", ["other secret", "open"])
def test_member_does_not_bootstrap_if_a_peer_refuses_its_login(hosts, access, own):
    two = hosts(2)
    two.start([0], cluster=[], **access["secret"])
    start_waiting(two.make(1, bootstrap=True, **access[own]), "is running, but cannot be asked")


@pytest.fixture
def one_refuses(hosts, access):
    """Three voters. The first leads, and the second was restarted with another secret."""
    three = hosts(3, adjust_interval=60, **access["secret"])
    write(three.start()[0], "early")
    wait_until(lambda: three.roles() == [Role.VOTER] * 3, 60)
    leader = three.leader()
    order = three.apps[leader:] + three.apps[:leader]
    order[1].close(0)
    order[1] = three.make(three.apps.index(order[1]), **access["other secret"])
    order[1].start()
    return order


def test_joining_member_does_not_replace_a_peer_that_refuses_its_login(
    one_refuses, hosts, access, tmp_path
):
    leader, refusing, _ = one_refuses
    options = {"bind_address": hosts(1).addresses[0], **access["secret"]}
    with closing(App(tmp_path / "twin", refusing.address, [leader.address], **options)) as twin:
        start_waiting(twin, f"{refusing.address}, which is running, but cannot be asked")
    with leader.client() as client:
        assert refusing.node.id in [each.id for each in client.cluster()]


def test_handover_skips_a_voter_that_refuses_the_login(one_refuses, caplog):
    caplog.set_level(logging.INFO, "dqlite_node")
    leader, _, other = one_refuses
    leader.close(60)
    assert f"leadership passed to {other.address}" in caplog.text


@pytest.mark.release
def test_damaged_member_reports_a_refused_login_and_is_repaired_later(hosts, access):
    two = hosts(2, kept_log=1 << 20, **access["secret"])
    two.start()

    def is_checkpointed():
        write(two.apps[0], "x" * 500_000)
        return all(Base(each).size > 500_000 for each in two.directories)

    wait_until(is_checkpointed, 60)
    rows = read(two.apps[0])
    for app in two.apps:
        app.close(0)
    flip(StoredDatabase.at(Base(two.directories[1]), "library").path, 100_000)
    (refusing := two.make(0, **access["other secret"])).start()
    assert "no other member answers" not in start_waiting(two.make(1), f"{refusing.address}: ")
    refusing.close(0)
    two.start([0])
    two.apps[1].ready(60)
    assert read(two.apps[1]) == rows


@pytest.mark.release
def test_dump_without_a_leader_says_which_member_refused_the_login(hosts, access):
    three = hosts(3, adjust_interval=60, **access["secret"])
    three.start()
    with closing(three.apps[0].connect("app", autocommit=True)) as connection:
        connection.execute(PAYMENT)
    others = sorted({0, 1, 2} - {three.leader()})
    for number in others:
        three.apps[number].node.kill()
    (refusing := three.make(others[0], **access["other secret"])).start()
    options = parse(three.addresses, "app", **access["secret"])

    def names_it():
        with pytest.raises(Error) as caught:
            dumped_payment(options, timeout=4)
        return f"refused by {refusing.address}" in str(caught.value)

    wait_until(names_it, 60)
