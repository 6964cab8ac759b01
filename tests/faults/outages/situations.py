"""The situations in which a member changes its directory. Each is played once, and recorded.

A situation only says what happens, and when to watch. It names no file operation: these are found
in the recording. It asserts that what it is about has taken place.
"""

from __future__ import annotations

import filecmp
import os
import shutil
import sqlite3
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from dqlite_dbapi import Error, Role, run_transaction
from dqlite_node.archive.generation import Generation
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.log.segments import closed_segments
from dqlite_node.restore.archive_reader import Archive
from dqlite_node.restore.restore import restore_file, restore_member, survey
from tests.faults import chains
from tests.faults.outages.judge import MISSING, Wrong, check_copies, read_chain, read_rows, require
from tests.faults.outages.recording import run
from tests.faults.outages.stage import DATABASES, PATIENCE, Stage
from tests.faults.small import SMALL
from tests.support.disks import is_written
from tests.support.interposer import Interposer
from tests.support.leaders import change_leader
from tests.support.waiting import wait_until

LARGE = 900_000  #: bytes of padding; a segment of the log has room for nine of them
DONE = "the command has succeeded"
SHAPES = ("one", "three", "standby", "five", "founding", "resizing")


class Situation:
    """`play` is recorded. After each outage the judge calls `resume`, and at the end `check`."""

    members = 1
    spare_disks = 0
    spread = 0  #: for long runs of operations of one sort, see `Kills`
    sector = 4096  #: bytes that a disk writes as a whole

    @property
    def shape(self) -> str:
        """One of SHAPES."""
        return {1: "one", 2: "standby", 3: "three", 5: "five"}[self.members]

    def found(self, stage: Stage, **options: Any) -> None:
        """Start a new cluster in which all members vote; of two, the second is a standby."""
        options = {**self.options(stage), **options}
        if self.members != 2:
            stage.start(*range(self.members), **options)
            return
        stage.start(0, bootstrap=True, **options)
        _add_standby(stage, 1, **options)

    def options(self, stage: Stage) -> dict[str, Any]:
        """Return the options of the members."""
        return {}

    def play(self, stage: Stage) -> None:
        """Lead up to the situation, and go through it in `stage.watch`."""
        raise NotImplementedError

    def resume(self, stage: Stage) -> None:
        """Do what a user does after an outage: start all members."""
        stage.start(*range(self.members), **self.options(stage))

    def check(self, stage: Stage) -> None:
        """Raise Wrong if something is amiss that only this situation has."""


def _add_standby(stage: Stage, number: int, **options: Any) -> None:
    stage.start(number, join_role=int(Role.SPARE), **options)
    _assign(stage, number, Role.STANDBY)


def _assign(stage: Stage, number: int, role: Role) -> None:
    def has_role() -> bool:
        with suppress(Error), stage.client() as client:  # another change may be under way
            client.assign(stage.members[number].id, role)
            return True
        return False

    wait_until(has_role, PATIENCE)


def _write_until(stage: Stage, condition: Callable[[], object]) -> None:
    """Fill the log until `condition()` is true."""
    give_up = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < give_up, "the condition did not come true"
        stage.write(LARGE)
        time.sleep(0.05)  # members look at their logs five times a second; keep the recording short


def _cut_logs(stage: Stage, entry: int = 1) -> None:
    """Write until no running member has this entry in its log any more."""

    def is_cut(number: int) -> bool:
        segments = closed_segments(stage.directory(number))
        return bool(segments) and segments[0].first > entry

    _write_until(stage, lambda: all(map(is_cut, stage.members)))


class Founding(Situation):
    """Members with empty directories found a cluster, while a client tries to write."""

    shape, spread = "founding", 2

    def __init__(self, members: int, **options: Any) -> None:
        self.members, self._options = members, options

    def options(self, stage: Stage) -> dict[str, Any]:
        return self._options

    def play(self, stage: Stage) -> None:
        with stage.watch(*range(self.members)):
            with stage.writing():
                self.resume(stage)
            stage.settle()


class Writing(Situation):
    """Segments are closed, the base follows the log, and the log is cut and goes to the history."""

    def __init__(self, members: int) -> None:
        self.members = members

    def play(self, stage: Stage) -> None:
        self.found(stage)
        history = stage.directory(0) / "history"
        # With SMALL=1 these writes go in parts, and all segments are kept as they are.
        in_parts = "DQLITE_PART_PAGES" in os.environ
        small, large = ("*.parts", "*.parts") if in_parts else ("*.log", "*.segment")
        with stage.watch(*range(self.members)):
            for _ in range(40):  # the history keeps a segment of small entries in another form
                stage.write()
            _write_until(stage, lambda: any(history.glob(large)))
            _write_until(stage, lambda: any(history.glob("*.before")))
        assert any(history.glob(small))


class ZeroFilled(Situation):
    """Clients write to segments that were filled with zeros, so no journal hides a torn write."""

    sector = 512

    def __init__(self, members: int) -> None:
        self.members = members

    def options(self, stage: Stage) -> dict[str, Any]:
        return {"kept_log": 8 << 20}  # so that most flushes are those of commits

    def play(self, stage: Stage) -> None:
        self.found(stage)
        directory = stage.directory(0)
        while not (directory / "open-6").exists():  # the first three are not filled
            stage.write(50_000)

        command = ["findmnt", "-no", "FSTYPE", "--target", directory]
        if subprocess.check_output(command, text=True).strip() in ("ext4", "xfs"):
            assert is_written(directory / "open-4")

        with stage.watch(*range(self.members)), ThreadPoolExecutor(4) as clients:
            list(clients.map(lambda _: stage.write(), range(25)))


class InParts(Situation):
    """Transactions go to the log in parts, and are too large for the cache."""

    spread = 4

    def __init__(self, members: int) -> None:
        self.members = members

    def options(self, stage: Stage) -> dict[str, Any]:
        return SMALL

    def play(self, stage: Stage) -> None:
        self.found(stage)
        stage.write(LARGE)
        with stage.watch(*range(self.members)):
            stage.write(2 * LARGE)

    def check(self, stage: Stage) -> None:
        """Parts without an end do not keep the next large transaction waiting."""
        stage.write(LARGE // 4)


class FollowingParts(InParts):
    """The base takes a transaction whose parts are in several segments, and the next ones."""

    def play(self, stage: Stage) -> None:
        self.resume(stage)
        _cut_logs(stage)
        with stage.watch(0):
            stage.write(20 * LARGE, DATABASES[:1])
            with stage.client() as client:
                last = client.inspect().entries
            _write_until(stage, lambda: Base(stage.directory(0)).checkpoint.index >= last)


class BulkCommits(Situation):
    """Clients send bulk commits to one database at once, with commits of other kinds between them.

    So the log has several unconfirmed entries, each of which is built on the one before it.
    """

    spread = 4
    _CLIENTS, _COMMITS = 8, 12
    _LARGEST = 3_000_000  # bytes; even a tenth of that goes in parts

    def __init__(self, members: int) -> None:
        self.members = members

    def options(self, stage: Stage) -> dict[str, Any]:
        return {"launcher": ("env", "DQLITE_PART_PAGES=16")}

    def play(self, stage: Stage) -> None:
        self.found(stage)
        with closing(stage.connect(DATABASES[0])) as connection:
            run_transaction(connection, lambda db: list(map(db.execute, chains.SCHEMA)))
        stage.settle()
        with stage.watch(*range(self.members)), ThreadPoolExecutor(self._CLIENTS) as clients:
            work = partial(stage.extend_chain, largest=self._LARGEST)
            list(clients.map(work, map(self._kinds, range(self._CLIENTS))))

    def _kinds(self, client: int) -> list[str]:
        """Each client makes one commit of another kind, and each at another time."""
        kinds = [chains.BULK] * self._COMMITS
        kinds[2 + client] = (chains.SMALL, chains.MIGRATION, chains.SMALL, chains.LARGE)[client % 4]
        return kinds

    def check(self, stage: Stage) -> None:
        """Clients were told the truth, and each member's history restores the same chain."""
        with closing(stage.connect(DATABASES[0])) as connection:
            marks = read_chain(connection, MISSING, "the leader")
        for word, mark, *place in (fact for fact in stage.facts if isinstance(fact, tuple)):
            found = [marks.index(mark) + 1] if mark in marks else []
            if found != place:
                raise Wrong(MISSING, f"commit {mark} was told {word} {place}, and is at {found}")
        for number in stage.members:
            if self._restored(str(stage.directory(number))) != marks:
                raise Wrong(MISSING, f"the history of member {number} restores another chain")

    def _restored(self, place: str) -> list[int]:
        with TemporaryDirectory() as folder:
            path = Path(folder, "restored")
            try:
                restore_file(
                    place, DATABASES[0], path, survey(place).spans[-1][1] / 1e6, check=True
                )
            except Error as error:
                raise Wrong(MISSING, str(error)) from error
            with closing(sqlite3.connect(path)) as connection:
                return read_chain(connection, MISSING, f"the history in {place}")


class Restarting(Situation):
    """A member starts with a base that is behind its log, stops in order, and starts again."""

    def play(self, stage: Stage) -> None:
        self.resume(stage)
        _cut_logs(stage)
        stage.kill(0)
        with stage.watch(0):
            for _ in range(2):
                self.resume(stage)
                stage.write()
                stage.stop(0)


class Adopting(Situation):
    """A member makes its base from a snapshot, as plain libdqlite leaves one."""

    def play(self, stage: Stage) -> None:
        self.resume(stage)
        _cut_logs(stage)
        stage.stop(0)
        base = Base(stage.directory(0))
        base.repair()
        base.write_snapshot()
        shutil.rmtree(base.folder)
        run("sync", "--file-system", stage.directory(0))
        with stage.watch(0):
            self.resume(stage)
            stage.write()
        assert base.checkpoint.index


class Electing(Situation):
    """The leader is lost, the others vote in a new term, and it comes back."""

    def __init__(self, members: int) -> None:
        self.members = members

    def play(self, stage: Stage) -> None:
        self.resume(stage)
        stage.settle()
        with stage.watch(*range(self.members)):
            leader = stage.leader()
            stage.kill(leader)
            stage.write()
            stage.start(leader)
            stage.settle()


class AheadOfLeader(Situation):
    """The leader's disk is slow, so the others store an entry before the leader does."""

    spread = 1

    def __init__(self, members: int) -> None:
        self.members = members

    def play(self, stage: Stage) -> None:
        with TemporaryDirectory() as folder:
            fault = Interposer(Path(folder))
            # The leader keeps its office for seconds, and nobody else votes against it.
            self.found(stage, launcher=fault.launcher, network_latency_ms=200)
            stage.settle()
            leader, mark = stage.leader(), b"\0" * 100 + b"was sent first"
            others = [number for number in stage.members if number != leader]
            with stage.watch(*others), ThreadPoolExecutor(1) as pool:
                with fault("hanging log", stage.members[leader].pid):
                    done = pool.submit(self._commit, stage, mark * 2)  # one may span two pages
                    wait_until(lambda: all(_segments(stage, n, mark) for n in others), PATIENCE)
                done.result()
                stage.write(LARGE // 9)
            stage.kill(*stage.members)  # they need the interposer's folder

    def _commit(self, stage: Stage, content: bytes) -> None:
        """Change pages that no later commit overwrites."""
        with closing(stage.connect(DATABASES[1])) as connection, suppress(Error):
            connection.execute("CREATE TABLE early (b)")
            connection.execute("INSERT INTO early VALUES (?)", [content])
            connection.commit()


class Growing(Situation):
    """One member gets a standby, and then they become three voters, while a client writes."""

    members, shape, spread = 3, "resizing", 2

    def play(self, stage: Stage) -> None:
        stage.start(0, cluster=())
        stage.write(LARGE)
        with stage.watch(0, 1, 2), stage.writing():
            _add_standby(stage, 1)
            stage.start(2)
            _assign(stage, 1, Role.VOTER)

    def resume(self, stage: Stage) -> None:
        """Start all three. One that was interrupted may stay a spare, which gets no copy."""
        super().resume(stage)
        _assign(stage, 1, Role.VOTER)
        _assign(stage, 2, Role.VOTER)


class Shrinking(Situation):
    """Three voters become one while a client writes. The leader is the first to be removed."""

    members, shape, spread = 3, "resizing", 2

    def play(self, stage: Stage) -> None:
        self.found(stage)
        stage.settle()
        with stage.watch(0, 1, 2), stage.writing():
            self._shrink(stage)

    def resume(self, stage: Stage) -> None:
        stage.start(*(each for each in range(3) if ("leaves", each) not in stage.facts))

    def check(self, stage: Stage) -> None:
        """The removals can be finished, and the last member has all rows."""
        self._shrink(stage)
        check_copies(stage)

    def _shrink(self, stage: Stage) -> None:
        """Remove members until one is left. Each stops when the others no longer need its vote."""
        for address in set(stage.addresses) - set(stage.running):
            self._remove(stage, address)
        while len(stage.members) > 1:
            leader = stage.leader()
            successor = next(number for number in stage.members if number != leader)
            for number in stage.members:
                _assign(stage, number, Role.VOTER)
            change_leader([stage.addresses[leader], stage.addresses[successor]])
            _assign(stage, leader, Role.STANDBY)
            stage.note(("leaves", leader))
            stage.stop(leader)
            self._remove(stage, stage.addresses[leader])

    def _remove(self, stage: Stage, address: str) -> None:
        with stage.client() as client:
            for member in client.cluster():
                if member.address == address:
                    client.remove(member.id)


def _segments(stage: Stage, number: int, mark: bytes) -> int:
    """Count the segments of a member's log that contain these bytes."""
    while True:
        with suppress(FileNotFoundError):  # it was closed meanwhile
            paths = stage.directory(number).glob("[0o]*-*")
            return sum(mark in path.read_bytes() for path in paths if path.is_file())


class OneOfThree(Situation):
    """One member is watched. In turn, it comes back with the others, or finds their leader."""

    members = 3

    def resume(self, stage: Stage) -> None:
        options = self.options(stage)
        if stage.is_staggered:
            stage.start(*(each for each in range(3) if each not in stage.watched), **options)
            stage.leader()
        stage.start(*(each for each in range(3) if each not in stage.members), **options)


class TakingBack(OneOfThree):
    """A former leader returns with entries that no other member has, in two segments."""

    _MARK = b"was never committed"

    def play(self, stage: Stage) -> None:
        # The leader stays one for seconds when alone. Of small parts it would store only the first.
        stage.start(0, 1, 2, network_latency_ms=400, launcher=("env", "-u", "DQLITE_PART_PAGES"))
        stage.settle()
        leader = stage.leader()
        others = [number for number in stage.members if number != leader]
        with ExitStack() as stack, ThreadPoolExecutor() as pool:
            connections = [stack.enter_context(closing(stage.connect(each))) for each in DATABASES]
            for connection, size in zip(connections, (0, 9 * LARGE), strict=True):
                row = [bytes(size) + self._MARK * 2]  # one of them may span two pages
                connection.execute("INSERT INTO aborted VALUES (1, ?)", row)
            stage.kill(*others)
            for count, connection in enumerate(connections, 1):
                pool.submit(connection.commit)
                wait_until(lambda count=count: _segments(stage, leader, self._MARK) == count)
            stage.kill(leader)
            stage.start(*others)
        stage.write()
        with stage.watch(leader):
            stage.start(leader)
            stage.settle()
        assert not _segments(stage, leader, self._MARK)


class Copying(OneOfThree):
    """A member with an empty directory joins, and copies the data of another one."""

    def play(self, stage: Stage) -> None:
        stage.start(0, bootstrap=True)
        stage.start(1)
        _cut_logs(stage)
        with stage.watch(2):
            stage.start(2)
            stage.settle()
        assert stage.has_said(f"{stage.addresses[2]} has copied")


class CatchingUp(OneOfThree):
    """A member returns, and gets what it has missed as deltas, at first from the leader's disk."""

    def options(self, stage: Stage) -> dict[str, Any]:
        return {"kept_log": 4 << 20}

    def play(self, stage: Stage) -> None:
        self.resume(stage)
        stage.settle()
        stage.stop(2)
        for _ in range(30):  # more than `kept_log`, and less than twice that
            stage.write(80_000)
        stage.messages.clear()
        with stage.watch(2), stage.writing():
            stage.start(2, **self.options(stage))
            stage.settle()
        assert not stage.has_said("has copied")


class Exchanging(OneOfThree):
    """A member returns after the others have cut their logs, and exchanges its data for a copy."""

    def play(self, stage: Stage) -> None:
        self.resume(stage)
        _cut_logs(stage)
        stage.stop(2, 1, 0)  # a running member may hold its log for one that was behind
        stage.start(0, 1)
        _cut_logs(stage, Base(stage.directory(2)).last_entry + 1)
        stage.messages.clear()
        with stage.watch(2):
            stage.start(2)
            wait_until(lambda: stage.has_said(f"{stage.addresses[2]} has copied"), PATIENCE)
            stage.settle()


class Rejoining(Situation):
    """A member that was removed starts again, puts its data aside and joins as a new one."""

    members, shape = 2, "resizing"

    def play(self, stage: Stage) -> None:
        stage.start(0, bootstrap=True)
        stage.start(1)
        _cut_logs(stage)
        with stage.client() as client:
            client.remove(stage.members[1].id)
        stage.stop(1)
        with stage.watch(1):
            stage.start(1)
            stage.settle()
        assert stage.has_said("joins as a new member")

    def resume(self, stage: Stage) -> None:
        # It finds out that it was removed only if the cluster has a leader when it starts.
        stage.start(0)
        stage.start(1)


class Recovering(Situation):
    """`recover` goes on with the newer of two survivors. If it was interrupted, it is run again."""

    members = 3

    def play(self, stage: Stage) -> None:
        super().resume(stage)
        _cut_logs(stage)
        stage.stop(2)
        stage.settle()
        stage.kill(0, 1)
        shutil.copytree(stage.directory(0), stage.disks / "1" / "expected")
        run("sync", "--file-system", *stage.disks.iterdir())
        with stage.watch(0, 2):
            self.resume(stage)
            stage.write()

    def resume(self, stage: Stage) -> None:
        if DONE not in stage.facts:
            stage.command("recover", *filter(Path.exists, map(stage.directory, (0, 2))))
            stage.note(DONE)
        stage.start(0)

    def check(self, stage: Stage) -> None:
        """The first backup has the directory as it was, and the other survivor stays away."""
        expected = stage.disks / "1" / "expected"
        names = [path.relative_to(expected) for path in expected.rglob("*") if path.is_file()]
        backup = min(stage.disks.glob("0/member.backup-*Z"), default=stage.disks / "no backup")
        _, different, absent = filecmp.cmpfiles(expected, backup, names, shallow=False)
        if different or absent:
            raise Wrong(MISSING, f"{backup} lacks {', '.join(map(str, different + absent))}")
        if stage.directory(2).exists():
            raise Wrong(MISSING, "the directory of the other survivor is back")


class Archiving(Situation):
    """A member begins an archive in a folder on another disk, with a copy of its databases."""

    spare_disks = 1

    def options(self, stage: Stage) -> dict[str, Any]:
        return {"archive": stage.disks / "1", "archive_interval": 0.1}

    def play(self, stage: Stage) -> None:
        stage.start(0)
        _cut_logs(stage)
        stage.stop(0)
        with stage.watch(1):
            self.resume(stage)
            for _ in range(3):
                stage.write()
                self._wait(stage)

    def _wait(self, stage: Stage) -> None:
        """Wait until the member says that the archive has all rows, and note that."""
        began = time.monotonic()

        def has_all() -> bool:
            waited = time.monotonic() - began
            with stage.client() as client:
                age = client.health().members[0].archive_age
            return age is not None and age < waited and self._archive(stage).periods(0) != []

        wait_until(has_all, PATIENCE)
        for number in stage.acknowledged:
            stage.note(("archived", number))

    def resume(self, stage: Stage) -> None:
        """First look at the archive as it is: the member might have been lost for good."""
        if archived := [fact[1] for fact in stage.facts if isinstance(fact, tuple)]:
            require(archived, self._rows(stage), "the archive")
        super().resume(stage)

    def check(self, stage: Stage) -> None:
        """The archive has gone on."""
        self._wait(stage)
        require(stage.acknowledged, self._rows(stage), "the archive that has gone on")

    def _archive(self, stage: Stage) -> Archive:
        return Archive(str(stage.disks / "1"))

    def _rows(self, stage: Stage) -> set[int]:
        found: set[int] = set()
        archive = self._archive(stage)
        try:
            archive.check()
            with TemporaryDirectory() as folder:
                for database in DATABASES:
                    path = Path(folder, database)
                    restore_file(archive.location, database, path, time.time(), check=True)
                    with closing(sqlite3.connect(path)) as connection:
                        found.update(read_rows(connection, MISSING, "the archive").rows)
        except Error as error:
            raise Wrong(MISSING, str(error)) from error
        return found


class Restoring(Situation):
    """`restore` makes a member from an archive. If it was interrupted, it is run again."""

    spare_disks = 1

    def play(self, stage: Stage) -> None:
        stage.start(0, archive=stage.disks / "1")
        _cut_logs(stage)
        wait_until(lambda: Generation(Archive(str(stage.disks / "1")), 1).first_at)
        stage.stop(0)
        shutil.rmtree(stage.directory(0))
        run("sync", "--file-system", *stage.disks.iterdir())
        with stage.watch(0):
            self.resume(stage)
            stage.write()

    def resume(self, stage: Stage) -> None:
        if DONE not in stage.facts:
            shutil.rmtree(stage.directory(0), ignore_errors=True)
            archive, address = str(stage.disks / "1"), stage.addresses[0]
            restore_member(
                archive, stage.directory(0), address, time.time(), continues_archive=True
            )
            stage.note(DONE)
        super().resume(stage)


SITUATIONS: dict[str, Situation] = {
    "founding": Founding(3),
    "founding-alone": Founding(1),
    "founding-by-id": Founding(1, node_id=1),
    "single": Writing(1),
    "three": Writing(3),
    "zeros": ZeroFilled(3),
    "zeros-alone": ZeroFilled(1),
    "parts": InParts(3),
    "parts-alone": InParts(1),
    "parts-to-base": FollowingParts(1),
    "bulk": BulkCommits(3),
    "bulk-alone": BulkCommits(1),
    "restart": Restarting(),
    "snapshot": Adopting(),
    "new-term": Electing(3),
    "take-back": TakingBack(),
    "catch-up": CatchingUp(),
    "copy": Copying(),
    "exchange": Exchanging(),
    "rejoin": Rejoining(),
    "recover": Recovering(),
    "archive": Archiving(),
    "restore": Restoring(),
    "standby": Writing(2),
    "standby-ahead": AheadOfLeader(2),
    "standby-parts": InParts(2),
    "five": Writing(5),
    "five-ahead": AheadOfLeader(5),
    "five-new-term": Electing(5),
    "five-bulk": BulkCommits(5),
    "grow": Growing(),
    "shrink": Shrinking(),
}
