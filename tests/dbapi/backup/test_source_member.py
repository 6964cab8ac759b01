"""Dumps and restores take the best copy, and refuse one that lags or differs."""

from __future__ import annotations

import pytest

from dqlite_dbapi import Client, DataError, NoLeader, OperationalError, Role
from dqlite_dbapi.backup.source_member import best_first, can_replace_leader
from dqlite_dbapi.options import parse
from dqlite_dbapi.protocol import profile
from dqlite_dbapi.protocol.profile import CopyState, Profile
from dqlite_dbapi.snapshot import dump
from dqlite_node import LocalCluster
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.cluster.replica.base_copy import BaseCopy
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.directory.contents import read_identity
from dqlite_node.errors import ArchiveError
from dqlite_node.settings import Settings
from tests.support.forgery import (
    OPTIONS,
    PAYMENT,
    RIGHT,
    WRONG,
    dumped_payment,
    execute,
    fill,
    forge,
    restart_forged,
    restored_payment,
)
from tests.support.launchers import running_first
from tests.support.leaders import wait_for_tokens, wait_until_level
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

#: A member compares no copies while its directory has the file `hold`.
HOLD_COMPARISON = """
from dqlite_node.cluster.replica.verifier import Verifier
step = Verifier._step
Verifier._step = lambda self: 0.05 if (self._directory / "hold").exists() else step(self)
"""


CONFIRMED, UNCHECKED = Profile(), Profile(is_unchecked=True)
DISPUTED, OUTVOTED = Profile(is_undecided=True), Profile(is_withheld=True)
SUSPECT = Profile(is_undecided=True, is_suspect=True)


@pytest.mark.parametrize(
    ("follower", "leader", "expected"),
    [
        (CONFIRMED, CONFIRMED, True),
        (CONFIRMED, UNCHECKED, True),
        (CONFIRMED, SUSPECT, True),
        (CONFIRMED, OUTVOTED, True),
        (CONFIRMED, DISPUTED, False),
        (DISPUTED, SUSPECT, True),
        (DISPUTED, OUTVOTED, True),
        (DISPUTED, UNCHECKED, False),
        (DISPUTED, DISPUTED, False),
        (DISPUTED, CONFIRMED, False),
        (SUSPECT, SUSPECT, False),
        (UNCHECKED, SUSPECT, False),
        (OUTVOTED, SUSPECT, False),
    ],
)
def test_copy_state_decides_whether_a_follower_may_be_the_backup_source(follower, leader, expected):
    assert can_replace_leader(follower, leader) == expected


@pytest.mark.parametrize(("leader", "order"), [("", "cudso"), ("d", "dcuso"), ("s", "cdsuo")])
def test_backup_sources_are_ranked_by_leadership_and_copy_state(leader, order):
    profiles = {"o": OUTVOTED, "s": SUSPECT, "d": DISPUTED, "u": UNCHECKED, "c": CONFIRMED}
    assert "".join(best_first(profiles, leader)) == order
    assert SUSPECT.copy_state is CopyState.DISPUTED


@pytest.mark.parametrize("leader", ["", "c", "t", "u"])
def test_tiebreaker_is_the_last_of_the_sound_sources(leader):
    profiles = {"u": UNCHECKED, "t": Profile(is_tiebreaker=True), "c": CONFIRMED}
    assert "".join(best_first(profiles, leader)) == "ctu"


def test_backup_from_a_copy_that_differs_is_refused_unless_it_is_asked_for(caplog, tmp_path):
    with LocalCluster(3, network_latency_ms=200, **OPTIONS) as cluster:
        fill(cluster.addresses, cluster.members)
        at = cluster.leader_index()
        leader, forged, away = (cluster.members[(at + each) % 3] for each in range(3))
        forged.kill()
        forge(forged.data_dir, RIGHT, WRONG)
        # The forged member misses this, so it cannot win an election.
        execute(cluster.addresses, "CREATE TABLE later (a)")
        dump(cluster.addresses, backup := tmp_path / "backup.db", "app")
        away.kill()
        forged.start()
        options = parse(cluster.addresses, "app")
        wait_until(lambda: all("differ" in each.trouble for each in (leader, forged)), 60)
        for address in (None, forged.address):
            with pytest.raises(DataError, match=f"at {address or leader.address} differs.*verify"):
                dumped_payment(options, address=address)
        with pytest.raises(ArchiveError, match=r"differs.*--no-verify"):
            restored_payment(options, tmp_path)
        with pytest.raises(FileExistsError, match="does not replace"):
            dump(options, backup, verify=False)

        caplog.clear()
        assert dumped_payment(options, verify=False) == RIGHT
        assert restored_payment(options, tmp_path, verify=False) == RIGHT
        assert caplog.text.count(f"the copy at {leader.address} differs") == 2
        assert dumped_payment(options, address=forged.address, verify=False) == WRONG
        forged.kill()
        with pytest.raises(ArchiveError, match=f"the copy at {forged.data_dir} differs"):
            restored_payment(str(forged.data_dir), tmp_path)
        assert restored_payment(str(forged.data_dir), tmp_path, verify=False) == WRONG


def test_leader_with_a_suspect_copy_is_not_the_backup_source(tmp_path):
    """It can win an election, and lead until it has handed over. Here it never does."""
    serving = "from dqlite_node.cluster.replica import verifier; verifier.MAX_REFUSAL = 0"
    with (
        LocalCluster(2, launcher=running_first(HOLD_COMPARISON + serving), **OPTIONS) as cluster,
        Client(cluster.addresses, timeout=60) as client,
    ):
        sound, forged = cluster.members
        (sound.data_dir / "hold").touch()  # once it knows of the dispute, it gives no backup either
        fill(cluster.addresses, cluster.members)
        restart_forged(forged)
        wait_until(lambda: client.profile(forged.address).is_suspect, 60)
        if client.leader() != forged.address:
            client.transfer(forged.id)
        options = parse(cluster.addresses, "app")
        assert (dumped_payment(options), restored_payment(options, tmp_path)) == (RIGHT, RIGHT)
        settings = Settings("127.0.0.1:1", "", str(tmp_path), None, 1)
        copy = BaseCopy(settings, MemberList(settings), print)
        assert copy.fetch(client.cluster())
        assert (
            RIGHT
            in (
                copy.folder / f"base/{Base(copy.folder).checkpoint.file_numbers['app']}"
            ).read_bytes()
        )


@pytest.mark.parametrize("way", ["dump", "restore"])
def test_backup_waits_until_restarted_members_have_compared_their_copies(
    way, monkeypatch, tmp_path
):
    """After a power cut, the member with the wrong copy can win the election."""
    answers = []

    def read_and_count(session, real=profile.read):
        answers.append((yield from real(session)))
        if len(answers) > 5:  # more than it takes to choose a source
            for member in cluster.members:
                (member.data_dir / "hold").unlink(missing_ok=True)
        return answers[-1]

    launcher = running_first(HOLD_COMPARISON)
    with LocalCluster(3, launcher=launcher, network_latency_ms=200, **OPTIONS) as cluster:
        fill(cluster.addresses, cluster.members)
        for member in cluster.members:
            member.kill()
        forged = cluster.members[0]
        forge(forged.data_dir, RIGHT, WRONG)
        for member in cluster.members:
            (member.data_dir / "hold").touch()
            member.start()
        with Client(cluster.addresses, timeout=60) as client:
            if client.leader() != forged.address:
                client.transfer(forged.id)
        monkeypatch.setattr(profile, "read", read_and_count)
        options = parse(cluster.addresses, "app", timeout=120)
        found = dumped_payment(options) if way == "dump" else restored_payment(options, tmp_path)
        assert found == RIGHT


def test_backup_from_a_spare_or_without_a_leader_needs_the_members_address(caplog, tmp_path):
    with LocalCluster(3, network_latency_ms=100) as cluster, Client(cluster.addresses) as client:
        wait_for_tokens(cluster.addresses)
        at = cluster.leader_index()
        leader, voter, spare = (cluster.members[(at + each) % 3] for each in range(3))
        execute(cluster.addresses, PAYMENT)
        wait_until_level(cluster.addresses)
        client.assign(spare.id, Role.SPARE)
        execute(cluster.addresses, "UPDATE payment SET what = 'paid'")
        options = parse(spare.address, "app")
        assert dumped_payment(options, address=voter.address) == b"paid"
        assert "may lack" not in caplog.text
        assert dumped_payment(options, address=spare.address, timeout=2) == RIGHT
        assert f"from {spare.address} may lack the newest writes" in caplog.text
        wait_until(lambda: read_identity(spare.data_dir).role == Role.SPARE, 30)
        assert restored_payment(str(spare.data_dir), tmp_path) == RIGHT
        assert "belongs to a spare" in caplog.text
        assert "before the requested time" in caplog.text
        leader.kill()
        with pytest.raises(NoLeader, match=f"address='{voter.address}'"):
            dumped_payment(options, timeout=4)
        assert dumped_payment(options, address=voter.address) == b"paid"
        assert f"the copy from {voter.address} may lack" in caplog.text
        assert "is complete until" in caplog.text


def test_a_linearizable_copy_needs_a_majority(patient_cluster, database):
    cluster = patient_cluster
    execute(cluster.addresses, PAYMENT, database=database)
    options = parse(cluster.addresses, database, consistency="linearizable")
    for address in (*cluster.addresses, None):
        assert dumped_payment(options, address=address) == RIGHT
    leader = cluster.leader_index()
    try:
        for follower in {0, 1, 2} - {leader}:
            cluster.pause(follower)
        for address in (None, cluster.addresses[leader]):
            with pytest.raises(OperationalError, match="needs a quorum"):
                dumped_payment(options, address=address, timeout=0.5)
    finally:
        cluster.heal(60)
