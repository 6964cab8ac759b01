"""The members of a release are replaced one by one, while its driver and ours write."""

from __future__ import annotations

import subprocess
import sys
from contextlib import ExitStack, closing

import pytest

import dqlite_dbapi
from tests.releases.builds import DIRECTORIES, PROGRAMS, USERS, run
from tests.releases.marks import each_release
from tests.support.waiting import wait_until


@pytest.fixture
def start():
    """Starts a program. It is killed at the end of the test, and its member then stops."""
    with ExitStack() as stack:

        def start(python, program, *arguments):
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
            process = subprocess.Popen([python, PROGRAMS / program, *arguments], **pipes)
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        yield start


def finish(process):
    output, _ = process.communicate(timeout=90)
    assert process.returncode == 0
    return output


def query(addresses, sql, *parameters):
    with closing(dqlite_dbapi.connect(addresses, "shop", autocommit=True)) as connection:
        cursor = connection.execute(sql, parameters)
        return cursor.fetchall() if cursor.description else []


def written(addresses, name):
    return [n for (n,) in query(addresses, "SELECT n FROM beat WHERE writer = ? ORDER BY n", name)]


def wait_for_writes(addresses, name, writer):
    wanted = len(written(addresses, name)) + 5
    wait_until(
        lambda: writer.poll() is not None or len(written(addresses, name)) >= wanted, 60, 0.1
    )
    assert writer.poll() is None, f"the {name} driver has failed"


def make_leader(addresses, address):
    with dqlite_dbapi.Client(addresses) as client:
        wait_until(lambda: [each.role.name for each in client.cluster()] == ["VOTER"] * 3, 60)
        if client.leader() != address:
            client.transfer(next(each.id for each in client.cluster() if each.address == address))
        assert client.leader() == address


def replace_members(old_python, addresses, start, *, is_secured):
    pythons = {"old": old_python, "new": sys.executable}

    def member(age, address):
        return start(pythons[age], "member.py", address.partition(":")[2], address, *addresses)

    members = {address: member("old", address) for address in addresses}
    assert [each.stdout.readline() for each in members.values()] == ["ready\n"] * 3
    query(addresses, "CREATE TABLE beat (writer, n)")
    with pytest.MonkeyPatch.context() as environment:
        if is_secured:
            with dqlite_dbapi.Client(addresses, timeout=60) as client:
                environment.setenv("DQLITE_PASSWORD", client.add_user("shop", databases=["shop"]))
            environment.delenv("DQLITE_SECRET_FILE")
        writers = {age: start(each, "writer.py", age, *addresses) for age, each in pythons.items()}

    def write_under(leader):
        make_leader(addresses, leader)
        for age, writer in writers.items():
            wait_for_writes(addresses, age, writer)

    # Old and new members lead in turns. Two are replaced as followers, and the last as the leader.
    for address in addresses:
        write_under(addresses[-1])
        finish(members[address])
        members[address] = member("new", address)
        assert members[address].stdout.readline() == "ready\n"
        write_under(address)

    for age, writer in writers.items():
        acknowledged = int(finish(writer))
        assert written(addresses, age) == list(range(acknowledged))
    run(sys.executable, "-m", "dqlite_dbapi", "cluster", "verify", ",".join(addresses))
    if is_secured:
        with pytest.MonkeyPatch.context() as environment:
            environment.delenv("DQLITE_SECRET_FILE")
            with pytest.raises(dqlite_dbapi.AuthenticationError):
                query(addresses, "SELECT 1")
    for each in members.values():
        finish(each)


@pytest.mark.upgrade
@each_release(USERS)
def test_no_write_of_a_user_is_lost_or_doubled(
    release, python_of, addresses, start, secret_file, monkeypatch
):
    monkeypatch.setenv("DQLITE_SECRET_FILE", secret_file)
    replace_members(python_of(release), addresses, start, is_secured=True)


@pytest.mark.release
@each_release(DIRECTORIES)
def test_no_write_is_lost_or_doubled_in_an_open_cluster(release, python_of, addresses, start):
    replace_members(python_of(release), addresses, start, is_secured=False)
