"""`python -m dqlite_node recover`, and the procedures of docs/topics/recovery.md."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections import OrderedDict
from contextlib import ExitStack

import pytest
from click.testing import CliRunner

from dqlite_dbapi import Client
from dqlite_node import ClusterJoinError, Node, NodeStartError
from dqlite_node.__main__ import cli
from dqlite_node.data.offline import recovery
from dqlite_node.data.offline.recovery import Recovery
from dqlite_node.data.verification_result import CopyStatus, write_copy_status
from dqlite_node.local_cluster import reserve_port
from tests.support.crashes import crashes
from tests.support.hosts import Hosts, read, write
from tests.support.killed import killed_at
from tests.support.leaders import change_leader, wait_until_level
from tests.support.syncs import syncs
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def recover():
    """Run the command, in this process."""
    return lambda *words: CliRunner().invoke(
        cli, ["recover", *map(str, words)], catch_exceptions=False
    )


@pytest.fixture(scope="module")
def prepared(tmp_path_factory):
    """Three hosts, all stopped; the last missed a write. Their ports stay reserved."""
    with ExitStack() as stack:
        three = Hosts(3, tmp_path_factory.mktemp("lost"), stack)
        with crashes() as found:
            three.start()
            with Client(three.addresses) as client:
                wait_until(lambda: three.roles() == [0, 0, 0] and client.health().is_healthy)
            change_leader(three.addresses)  # the founder may have led in term 1 so far
            write(three.apps[0], "early")
            wait_until_level(three.addresses)  # two may have confirmed it alone
            three.apps[2].close(0)
            write(three.apps[1], "late")
            for app in three.apps[:2]:
                app.close(0)
        assert not found
        yield three


@pytest.fixture
def lost(hosts, prepared):
    """Hosts at the addresses of `prepared`, with copies of its directories."""
    three = hosts(3)
    three.addresses = list(prepared.addresses)
    for source, target in zip(prepared.directories, three.directories, strict=True):
        shutil.copytree(source, target)
    return three


def content(directory):
    return {
        str(path.relative_to(directory)): path.read_bytes()
        for path in directory.rglob("*")
        if path.is_file()
    }


def backups(directory):
    return sorted(directory.parent.glob(f"{directory.name}.backup-*"))


def test_recovered_sole_survivor_serves_and_others_join_it(lost, recover, eventually):
    """Two machines are destroyed; the third has an older copy."""
    for number in (0, 1):
        shutil.rmtree(lost.directories[number])
    done = recover(lost.directories[2])
    assert done.exit_code == 0, done.stderr
    assert lost.addresses[0] in done.stdout
    survivor = lost.start([2], cluster=[])[0]
    assert read(survivor) == ["early"]
    write(survivor, "after")
    lost.start([0, 1], cluster=[lost.addresses[2], *lost.addresses[:2]])
    eventually(lambda: lost.roles() == [0, 0, 0])
    assert read(lost.apps[0]) == ["after", "early"]
    assert len(backups(lost.directories[2])) == 1


def test_empty_members_wait_for_the_recovered_survivor_and_join_it(lost, recover, eventually):
    """The others wait for it, and found nothing."""
    for number in (0, 1):
        shutil.rmtree(lost.directories[number])
    assert recover(lost.directories[2]).exit_code == 0
    for number in (0, 1):
        lost.make(number).start()
    for app in lost.apps[:2]:
        eventually(lambda app=app: f"cluster: {lost.addresses[2]} (" in app.node.trouble)
        with pytest.raises(ClusterJoinError):
            app.ready(0.3)
    lost.make(2).start()
    for app in lost.apps:
        app.ready(60)
    eventually(lambda: lost.roles() == [0, 0, 0])
    assert read(lost.apps[0]) == ["early"]


def test_damaged_log_is_recovered_only_with_drop_damaged(lost, recover):
    """A power cut took the end of a file, and the others are gone."""
    directory = lost.directories[1]
    segment = max(directory.glob("0*-*"))
    size = segment.stat().st_size
    os.truncate(segment, size - 100)
    damaged = segment.read_bytes()
    with pytest.raises(NodeStartError):
        lost.make(1).start()
    assert recover(directory).exit_code == 1
    done = recover("--drop-damaged", directory)
    assert done.exit_code == 0, done.stderr
    assert segment.name in done.stdout
    assert (backups(directory)[0] / segment.name).read_bytes() == damaged
    assert read(lost.start([1], cluster=[])[0]) in (["early"], ["early", "late"])


def test_a_log_that_is_damaged_from_its_start_on_is_refused(lost, recover):
    directory = lost.directories[1]
    os.truncate(min(directory.glob("0*-*")), 20)
    shutil.rmtree(directory / "base", ignore_errors=True)  # which may have the rows, too
    before = sorted(directory.iterdir())
    assert recover("--drop-damaged", directory).exit_code == 1
    assert (backups(directory), sorted(directory.iterdir())) == ([], before)


@pytest.mark.parametrize("pattern", ["0*-*", "base/0"])
def test_recovery_loses_no_rows_that_are_in_both_log_and_database_file(make_node, recover, pattern):
    """After a restart, the log and the databases' files have the same rows."""
    with make_node() as member:
        member.open_db("library")
        member.exec("CREATE TABLE book (title)")
        for _ in range(20):
            member.exec("INSERT INTO book VALUES ('kept')")
    with make_node(node_id=None):
        pass
    damaged = min(member.data_dir.glob(pattern))
    os.truncate(damaged, damaged.stat().st_size - 8)
    assert recover("--drop-damaged", member.data_dir).exit_code == 0
    with make_node(node_id=None) as again:
        again.open_db("library")
        assert again.query("SELECT count(*) AS books FROM book") == [{"books": 20}]


@pytest.fixture(scope="module")
def module_port():
    with reserve_port() as reservation:
        yield reservation.getsockname()[1]


@pytest.fixture
def port(module_port, monkeypatch):
    """That of `alone`, for clients that know nothing of the clusters of earlier tests."""
    monkeypatch.setattr("dqlite_dbapi.nodestore._shared", OrderedDict())
    return module_port


@pytest.fixture(scope="module")
def alone(module_port, tmp_path_factory):
    """A folder with the directory of a member with a row: `stopped`, and `restarted` twice."""
    address, folder = f"127.0.0.1:{module_port}", tmp_path_factory.mktemp("alone")
    with Node(address, folder / "stopped", 1) as member:
        member.open_db("library")
        member.exec("CREATE TABLE book (title)")
        member.exec("INSERT INTO book VALUES ('kept')")
    shutil.copytree(folder / "stopped", folder / "restarted")
    for _ in range(2):
        with Node(address, folder / "restarted"):
            pass
    return folder


@pytest.fixture
def twins(library, alone):
    """Two equal directories, whose row is in a page of the base and in an older segment."""
    shutil.rmtree(library)
    shutil.copytree(alone / "restarted", library)
    return library, shutil.copytree(library, library.with_name("twin"))


def spoil(directory, pattern):
    (path,) = (each for each in directory.glob(pattern) if b"kept" in each.read_bytes())
    path.write_bytes(path.read_bytes().replace(b"kept", b"lost"))
    return path


@pytest.mark.parametrize("pattern", ["base/*", "0*-*"])
def test_an_intact_directory_is_chosen_over_a_damaged_one(twins, pattern):
    damaged, intact = twins
    path, lines = spoil(damaged, pattern), []
    with Recovery(twins, lines.append) as recovery:
        assert recovery.prepare().directory == intact
    assert str(path) in lines[0]
    assert " is damaged" in lines[0]
    assert " is damaged" not in lines[1]


@pytest.mark.parametrize("flag", ["is_withheld", "is_undecided"])
def test_recovery_prefers_a_directory_that_has_not_diverged(twins, flag):
    lines = []
    write_copy_status(twins[0], CopyStatus("it differs", **{flag: True}))
    with Recovery(twins, lines.append) as recovery:
        assert recovery.prepare().directory == twins[1]
    assert "its copy differed" in lines[0]


def test_recovery_prefers_the_directory_that_is_not_suspect_in_a_dispute(twins):
    for each in twins:
        write_copy_status(
            each, CopyStatus("they differ", is_undecided=True, is_suspect=each == twins[0])
        )
    with Recovery(twins, print) as recovery:
        assert recovery.prepare().directory == twins[1]


@pytest.mark.parametrize(("pattern", "flags"), [("base/*", []), ("0*-*", ["--dry-run"])])
def test_the_newest_directory_is_refused_if_it_is_damaged(
    twins, make_node, recover, pattern, flags
):
    newest, older = twins
    with make_node(node_id=None) as member:
        member.open_db("other")
        member.exec("CREATE TABLE later (a)")
    path, before = spoil(newest, pattern), content(newest)
    done = recover(*flags, *twins)
    assert done.exit_code == 1
    assert str(path) in done.stderr
    assert f"--newest {older}" in done.stderr
    assert content(newest) == before
    assert recover(*flags, "--newest", older, *twins).exit_code == 0


@pytest.fixture
def library(alone, tmp_path):
    """The directory of a member that was alone, with a row; `make_node` starts it."""
    return shutil.copytree(alone / "stopped", tmp_path / "member")


def test_log_without_metadata_prevents_the_start_but_can_be_recovered(library, make_node, recover):
    """The member does not begin anew over its data, and can be recovered."""
    for name in ("metadata1", "metadata2"):
        (library / name).unlink()
    with pytest.raises(NodeStartError, match="metadata1"):
        make_node(node_id=None).start()
    assert recover(library).exit_code == 0
    for _ in range(2):
        with make_node(node_id=None) as again:
            again.open_db("library")
            assert again.query("SELECT title FROM book") == [{"title": "kept"}]


def test_unreadable_file_fails_the_start_with_a_chown_hint(library, make_node):
    """Root reads all files, unless it gives that right away."""
    segment = max(library.glob("0*-*"))
    segment.chmod(0)
    launcher = [] if os.geteuid() else ["setpriv", "--bounding-set=-all"]
    with pytest.raises(NodeStartError, match=segment.name) as caught:
        make_node(launcher=launcher).start()
    assert "chown" in caught.value.hint


def test_recovery_changes_nothing_without_space_for_its_backup(library):
    before = sorted(library.iterdir())
    command = ["prlimit", "--fsize=1000", sys.executable, "-m", "dqlite_node", "recover", library]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, "cannot be copied" in done.stderr) == (1, True)
    assert (sorted(library.iterdir()), backups(library)) == (before, [])


def test_backup_goes_inside_the_directory_if_the_parent_is_read_only(library, make_node):
    """Its user may write in it, but not beside it."""
    (library / "lost+found").mkdir(mode=0)
    before = content(library)
    library.parent.chmod(0o555)
    launcher = [] if os.geteuid() else ["setpriv", "--bounding-set=-all"]
    command = [*launcher, sys.executable, "-m", "dqlite_node", "recover", library]
    done = [subprocess.run(command, capture_output=True, text=True, check=False) for _ in range(2)]
    library.parent.chmod(0o755)
    assert [each.returncode for each in done] == [0, 0], done
    assert content(min(library.glob("backup-*"))) == before
    with make_node(node_id=None) as again:
        again.open_db("library")
        assert again.query("SELECT title FROM book") == [{"title": "kept"}]


@pytest.mark.root
def test_recovery_as_root_preserves_file_ownership(lost, recover):
    directory = lost.directories[0]
    for path in (directory, *directory.iterdir()):
        os.chown(path, 65534, 65534)
    assert recover(directory).exit_code == 0
    for folder in (directory, *backups(directory)):
        assert {path.stat().st_uid for path in (folder, *folder.iterdir())} == {65534}


@pytest.mark.parametrize("order", [[1, 2], [2, 1]])
def test_recovery_keeps_the_newest_directory_and_moves_the_other_aside(lost, recover, order):
    """Machine 0 is destroyed; the others have the newest log and an older one."""
    done = recover(*[lost.directories[number] for number in order])
    assert done.exit_code == 0, done.stderr
    assert not lost.directories[2].exists()
    assert len(backups(lost.directories[2])) == 1
    assert len(backups(lost.directories[1])) == 1


def test_other_members_join_the_recovered_member_and_get_its_rows(lost, recover):
    assert recover(lost.directories[2], lost.directories[1]).exit_code == 0
    survivor = lost.start([1], cluster=[])[0]
    assert read(survivor) == ["early", "late"]
    lost.start([2], cluster=[lost.addresses[1]])
    assert read(lost.apps[2]) == ["early", "late"]


def test_recovery_backs_up_the_directory_unchanged(lost, recover):
    before = content(lost.directories[1])
    assert recover(lost.directories[1]).exit_code == 0
    (backup,) = backups(lost.directories[1])
    assert content(backup) == before


def test_recovery_fsyncs_its_backup_and_its_changes(library, monkeypatch):
    """The backup, too, and the metadata that it has written in place of the lost one."""
    for path in library.glob("metadata*"):
        path.unlink()
    with syncs(monkeypatch) as synced, Recovery([library], print) as run:
        run.carry_out(run.prepare())
    (backup,) = backups(library)
    assert not synced.lacking(library.parent, backup, *backup.rglob("*"))
    assert not synced.lacking(library, *library.glob("[!0]*"))  # libdqlite syncs its segments


def test_recovery_removes_an_unfinished_backup(library, recover):
    """Its name says that it is not whole, and the next run removes it."""
    half = library.with_name(f"{library.name}.backup-unfinished")
    half.mkdir()
    (half / "left").touch()
    before = content(library)
    assert recover(library).exit_code == 0
    (backup,) = backups(library)
    assert (backup != half, content(backup)) == (True, before)


def test_interrupted_recovery_chooses_the_same_directory_and_term_again(lost, monkeypatch):
    """The entry of the first has term 1, which made a longer log of an older term the newest."""
    directories = lost.directories[1:]
    with Recovery(directories, print) as run:
        first = run.prepare()
        with killed_at(1, [(recovery, "write_identity")], monkeypatch):
            run.carry_out(first)
    with Recovery(directories, print) as run:
        second = run.prepare()
    term, index = first.last
    assert term > 1
    assert (second.directory, second.last) == (first.directory, (term, index + 1))


def test_dry_run_changes_nothing(lost, recover):
    before = [content(directory) for directory in lost.directories]
    done = recover(
        "--dry-run", *lost.directories, "--newest", lost.directories[0], "--address", "host:9"
    )
    assert done.exit_code == 0, done.stderr
    assert "host:9" in done.stdout
    assert [content(directory) for directory in lost.directories] == before
    assert not any(map(backups, lost.directories))


@pytest.mark.parametrize("running", [0, 2])
def test_recovery_is_refused_while_any_member_runs(lost, recover, running):
    """A member that runs is found by its directory, or by its address."""
    lost.make(running).start()
    done = recover(lost.directories[0], "--newest", lost.directories[0])
    assert done.exit_code == 1
    assert not any(map(backups, lost.directories))


def test_recovery_needs_the_gone_flag_if_another_node_has_a_peers_address(lost, recover, tmp_path):
    with Node(lost.addresses[1], tmp_path / "else", 1):
        assert recover(lost.directories[0]).exit_code == 1
        assert recover(lost.directories[0], "--gone", lost.addresses[1]).exit_code == 0


def test_recovery_can_move_the_cluster_to_new_addresses(lost, recover, hosts, eventually):
    """All machines have moved: the newest goes on at its new address and the others join."""
    done = recover(lost.directories[1], "--address", (new := hosts(3)).addresses[0])
    assert done.exit_code == 0, done.stderr
    new.directories[0] = lost.directories[1]
    new.directories[1:] = [path.with_name(f"new-{path.name}") for path in new.directories[1:]]
    new.start()
    eventually(lambda: new.roles() == [0, 0, 0])
    assert read(new.apps[2]) == ["early", "late"]


def test_member_moves_to_a_new_address_by_removal_and_rejoin(hosts, eventually):
    """The cluster has its majority: the member is removed and joins at its new address."""
    four = hosts(4)
    four.start([0, 1, 2], cluster=four.addresses[:3])
    write(four.apps[0], "kept")
    four.lose(2)
    with four.apps[0].client() as client:
        gone = next(each for each in client.cluster() if each.address == four.addresses[2])
        client.remove(gone.id)
    four.start([3], cluster=four.addresses[:2])
    eventually(lambda: four.roles() == [0, 0, None, 0])
    assert read(four.apps[3]) == ["kept"]


def test_recovery_refuses_invalid_directories_and_arguments(tmp_path, recover):
    (tmp_path / "empty").mkdir()
    for arguments in (
        [tmp_path / "empty"],
        [tmp_path / "missing"],
        [tmp_path / "empty", "--newest", tmp_path],
        [tmp_path / "empty", "--address", "0.0.0.0:1"],
    ):
        assert recover(*arguments).exit_code == 1
    assert recover().exit_code == 2
