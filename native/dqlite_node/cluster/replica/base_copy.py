"""Copies the data of another member, for one that lacks more of the log than the leader has.

Both go on running. Pages that change while they are copied are written again from the log since the
first part: see `data.base`.
"""

from __future__ import annotations

import math
import os
import shutil
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from dqlite_dbapi import Client, Error, NodeInfo, NotSupportedError, OperationalError, Role
from dqlite_dbapi.backup.log_files import Damaged
from dqlite_dbapi.backup.source_member import best_first
from dqlite_dbapi.protocol.membership import HOLD
from dqlite_dbapi.protocol.profile import Profile
from dqlite_dbapi.util.durable import write_file
from dqlite_dbapi.wire.log import Segment, Segments
from dqlite_node.binding.libdqlite import checksum
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.cluster.replica.copy_rules import finding_of_copy, is_source, may_lead
from dqlite_node.data.base.checkpoint_record import Mark
from dqlite_node.data.base.reader import read_mark
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.copy_status import write_finding
from dqlite_node.data.directory.contents import MIB, disk_space, folder_size
from dqlite_node.data.directory.member_files import check_not_foreign, is_foreign
from dqlite_node.data.directory.state_files import ASIDE, COPY, HISTORY
from dqlite_node.data.log.lease import loan
from dqlite_node.data.log.reader import Files, RemoteFiles, piece_of
from dqlite_node.data.log.segments import closed_segments, encode_members
from dqlite_node.errors import ClusterError
from dqlite_node.settings import Settings

AT_ONCE = 32 * MIB  #: that one call reads
AGAIN = 64 * MIB  #: of the log, after which newer segments are copied as well
SHORTER = 0.75  #: of the last round, at most, for another one to follow
PATIENCE, PAUSE = 10.0, 0.05  #: seconds for which a log may stand still, and between looks at it
REPORT = 1.0  #: seconds between reports
TIMEOUT = 2.0  #: seconds for a member to tell what it has
COMPARISON_TIMEOUT = 10.0  #: seconds to compare the source with the leader


class BaseCopy:
    """One copy, in the folder `copy` of a member's directory."""

    def __init__(
        self,
        settings: Settings,
        members: MemberList,
        report: Callable[[str], None],
        min_entry: int = 0,
    ) -> None:
        """`settings` and `members` are those of the member that needs the copy.

        `report` gets the progress as a text; ClusterError, which it may raise, ends the copy.
        `min_entry`: a member that has not committed this entry is no source.
        """
        self.folder = Path(settings.data_dir) / COPY
        self.committed = 0  #: the last entry that the copied member knew to be committed
        self._settings = settings
        self._members = members
        self._report = report
        self._min_entry = min_entry
        self._reported = 0.0
        self._done = self._size = 0  # bytes

    def fetch(
        self,
        members: Iterable[NodeInfo],
        follower: int | None = None,
        *,
        any_role: bool = False,
        is_verified: bool = False,
    ) -> bool:
        """Copy one of the cluster's `members`, chosen as for a dump; whether one can be copied.

        `follower`: the id under which this member is going to get the log after its copy, so that
        the leader keeps that. `any_role`: try spares too, last; as a rule they have old files.
        `is_verified`: a comparison has found that `members` agree with a majority.

        Raises ClusterError if there is too little free disk space, and the last error if all fail.
        """
        check_not_foreign(self.folder)
        problem = None
        roles = {
            each.address: each.role
            for each in members
            if each.address != self._settings.address and (any_role or each.role != Role.SPARE)
        }
        with ThreadPoolExecutor() as pool:
            profiles = dict(zip(roles, pool.map(self._profile, roles), strict=True))
        leader = next((at for at, each in profiles.items() if each.leader == at), "")
        for address in sorted(best_first(profiles, leader), key=lambda at: roles[at] == Role.SPARE):
            try:
                if self._fetch(address, profiles.get(leader, Profile()), follower, is_verified):
                    return True
            except NotSupportedError:  # another program hosts it, or an older version
                continue
            except ClusterError:
                raise
            except Error as error:
                problem = error
        if problem is not None:
            raise problem
        return False

    def _profile(self, address: str) -> Profile:
        with suppress(Error):  # it is asked again when its turn comes
            return self._members.client(TIMEOUT).profile(address)
        return Profile(is_unchecked=True)

    def _fetch(
        self, address: str, leader: Profile, follower: int | None, is_verified: bool
    ) -> bool:
        self.discard()
        client = self._members.client()
        members = client.cluster(address)
        if not members or self._members.is_other_cluster(members):
            return False
        source = client.profile(address)
        if not is_source(source, address, leader):
            raise _differs(address)
        base = Base(self.folder)
        with loan(client, address):
            mark = read_mark(RemoteFiles(client, address))
            files = _needed(client.files(address), mark)  # after the mark, which names all of them
            self._done, self._size = 0, sum(files.values())
            self._make_room(replaces_aside=is_verified)
            must_agree = mark.index and not is_verified and may_lead(leader)
            if must_agree and self._differs_from_leader(address, members):
                raise _differs(address)
            self._tell(address)
            base.folder.mkdir(mode=0o700, parents=True)
            for name in files:
                if name.removeprefix("base/").removesuffix(".sums").isdecimal():
                    self._copy(client, address, name)
            begun = read_mark(RemoteFiles(client, address)).begun
            last = self._copy_log(client, address, mark, begun, follower)
        if mark.index:
            # The files may have parts of entries up to `begun`, so they need the log again. The
            # members are those of today: with a list of long ago, others would take this member for
            # one of another cluster.
            listed = encode_members(client.cluster(address)).hex()
            found = replace(mark.up_to(begun), configuration=listed)
            write_file(base.folder / "mark", found.to_json())
            write_finding(self.folder, finding_of_copy(source, is_verified=is_verified))
        base.note_committed(min(self.committed, last))
        base.repair()
        if pages := base.accept_damage():  # the member has not read it, and so not noticed
            raise _damaged(pages[0], address)
        return True

    def _differs_from_leader(self, address: str, members: list[NodeInfo]) -> bool:
        """Look for a difference that the members have not noticed yet; False if that fails."""
        pair = [each for each in members if each.is_leader or each.address == address]
        client = self._members.client()
        with suppress(Error):
            if len(pair) > 1:
                return client.compare(pair, COMPARISON_TIMEOUT, quick=False).has_differences
        return False

    def _copy_log(
        self, client: Client, address: str, mark: Mark, begun: int, follower: int | None
    ) -> int:
        """Copy the log after `mark`, up to what the leader keeps; return its last entry.

        `begun`: the last entry of which the copied files may have parts.
        """
        files = RemoteFiles(client, address)
        # The leader has to keep the rest, so that should be little. But rounds that do not get
        # shorter would go on for as long as somebody writes.
        longest = math.inf
        while True:
            before = self._done
            self._copy_entries(files, address, mark, files.last_entry())
            if not AGAIN < self._done - before < longest:
                break
            longest = (self._done - before) * SHORTER
        held = 0 if follower is None else self._hold(client, address, follower)
        wanted = max(begun, held, self._min_entry)
        until = time.monotonic() + PATIENCE
        while (committed := files.last_entry()) < wanted:
            _wait_for(wanted, until, address)
        self.committed = committed
        return self._copy_entries(files, address, mark, committed)

    def _hold(self, client: Client, address: str, follower: int) -> int:
        """Let the leader keep its log from now on; return the entry that the copy has to reach."""
        with suppress(Error):  # the next leader tells the member to copy again, if need be
            for leader in (each.address for each in client.cluster(address) if each.is_leader):
                client.read_file(leader, HOLD, follower, follower + 1, bytes)
                return client.inspect(leader).entries
        return 0

    def _copy_entries(self, files: Files, address: str, mark: Mark, committed: int) -> int:
        """Go on with the log up to a committed entry, or beyond; return the copy's last entry."""
        last = mark.index
        for newest in closed_segments(self.folder)[-1:]:  # its end may have been taken back since
            newest.path.unlink()
            last = max(last, newest.first - 1)
        until = time.monotonic() + PATIENCE
        while last < committed:
            self._tell(address)
            piece = piece_of(files, last + 1, checksum=checksum)
            if piece is None:
                text = (
                    "the member has already deleted log entries that were written during the copy"
                )
                raise OperationalError(text, address=address)
            try:
                size, following = piece.end(checksum)
            except Damaged as error:
                raise _damaged(f"the file {error.file}", address) from None
            reached = following - 1
            if reached <= last:  # a leader commits what its own disk has yet to write
                if time.monotonic() > until and piece.content[size:].strip(b"\0"):
                    raise _damaged(f"the file {piece.name}", address)
                _wait_for(committed, until, address)
                continue
            (self.folder / Segment.name_of(piece.first, last)).unlink(missing_ok=True)  # has grown
            write_file(self.folder / Segment.name_of(piece.first, reached), piece.content[:size])
            last, until = reached, time.monotonic() + PATIENCE
            self._done += size
        return last

    def _copy(self, client: Client, address: str, name: str) -> None:
        """Copy one file of the base."""
        at = 0
        with (self.folder / name).open("wb") as file:
            while (end := client.read_file(address, name, at, at + AT_ONCE, file.write)) > at:
                self._done += end - at
                at = end
                self._tell(address)
            file.flush()
            os.fsync(file.fileno())

    def _tell(self, address: str) -> None:
        if time.monotonic() > self._reported + REPORT:
            self._reported = time.monotonic()
            done, size = self._done / MIB, max(self._size, self._done) / MIB
            self._report(f"copying the data of {address}: {done:,.0f} of {size:,.0f} MiB")

    def _make_room(self, *, replaces_aside: bool) -> None:
        """Raise ClusterError if the copy has no room beside the member's own data.

        The history gives way as the disk fills. `replaces_aside`: the data that was put aside
        earlier is going to be deleted anyway, so that is done now if it helps.
        """
        directory = self.folder.parent
        space = disk_space(directory, self._settings.min_free)
        missing = self._size - (space.free - space.limit) - folder_size(directory / HISTORY)
        aside = directory / ASIDE
        if replaces_aside and 0 < missing <= sum(map(folder_size, (aside, *aside.glob("*/")))):
            shutil.rmtree(aside)
        elif missing > 0:
            raise ClusterError(
                f"the copy of another member's data needs {self._size / MIB:,.0f} MiB: {space}",
                hint="free disk space; the member then continues automatically",
            )

    def discard(self) -> None:
        """Remove the folder, unless it is the user's."""
        with suppress(OSError):
            if not is_foreign(self.folder):
                shutil.rmtree(self.folder, ignore_errors=True)


def lacks_log(settings: Settings, members: MemberList, leader: str) -> bool:
    """Whether the leader no longer has what comes after the log of a member that does not run."""
    base = Base(Path(settings.data_dir))
    closed = closed_segments(Path(settings.data_dir))
    try:
        theirs = Segments.of(members.client(TIMEOUT).files(leader)).closed
    except Error:
        return False
    first = theirs[0].first if theirs else 0
    # The second one reads all that the open segments have.
    return first > (closed[-1].last if closed else 0) + 1 and first > base.last_entry + 1


def _wait_for(entry: int, until: float, address: str) -> None:
    """Pause; OperationalError after the time `until` (monotonic)."""
    if time.monotonic() > until:
        text = f"the member's log stays behind the leader's, which has the entry {entry}"
        raise OperationalError(text, address=address)
    time.sleep(PAUSE)


def _differs(address: str) -> OperationalError:
    text = f"the copy of {address} differs from another member's, so it is not copied"
    return OperationalError(text, address=address)


def _damaged(what: str, address: str) -> OperationalError:
    """Return the error for a member whose files cannot be copied."""
    hint = "stop that member, move its directory away, and start it again"
    return OperationalError(
        f"{what} is damaged on the member that is being copied", address=address, hint=hint
    )


def _needed(files: dict[str, int], mark: Mark) -> dict[str, int]:
    """Leave out the history, and the segments whose entries are all in the databases."""
    old = {each.name for each in Segments.of(files).closed if each.last <= mark.index}
    return {
        name: size
        for name, size in files.items()
        if name not in old and not name.startswith("history/")
    }
