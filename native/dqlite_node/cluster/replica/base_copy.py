"""Copies another member's data, for a member that needs entries which the leader has compacted.

Both keep running. Pages that change during the copy are rewritten from the log, starting at the
checkpoint at which the copy began: see `data.checkpoint.apply`.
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
from dqlite_dbapi.protocol.member_queries import HOLD
from dqlite_dbapi.protocol.profile import Profile
from dqlite_dbapi.util.durable import write_file
from dqlite_dbapi.wire.log import Segment, Segments
from dqlite_node.binding.libdqlite import checksum
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.cluster.replica.trust_rules import is_source, may_lead, status_of_copy
from dqlite_node.data.base.checkpoint_record import CheckpointRecord
from dqlite_node.data.base.reader import read_checkpoint
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.directory.contents import MIB, disk_space, folder_size
from dqlite_node.data.directory.file_names import COPY, HISTORY, QUARANTINE
from dqlite_node.data.directory.foreign_files import check_not_foreign, is_foreign
from dqlite_node.data.log.compaction_lease import log_lease
from dqlite_node.data.log.reader import Files, RemoteFiles, segment_at
from dqlite_node.data.log.segments import closed_segments, encode_members
from dqlite_node.data.verification_result import write_copy_status
from dqlite_node.errors import ClusterError
from dqlite_node.settings import Settings

CHUNK = 32 * MIB  #: bytes that one call reads
MIN_ROUND = 64 * MIB  #: bytes of log; after a larger round, newer segments are copied as well
SHRINK_FACTOR = 0.75  #: another round follows only if this one was below this share of the last
STALL_TIMEOUT = 10.0  #: seconds that the source's log may stall
POLL = 0.05  #: seconds between polls
REPORT_INTERVAL = 1.0  #: seconds between reports
TIMEOUT = 2.0  #: seconds for a member to return its profile or list of files
COMPARISON_TIMEOUT = 10.0  #: seconds to compare the source with the leader


class BaseCopy:
    """One copy of another member's data, made in the folder `copy` of the data directory."""

    def __init__(
        self,
        settings: Settings,
        members: MemberList,
        report: Callable[[str], None],
        min_entry: int = 0,
    ) -> None:
        """`settings` and `members` are those of the member that needs the copy.

        `report` gets the progress as a text, and may raise ClusterError to end the copy.
        `min_entry`: a member that has not committed this entry is no source.
        """
        self.folder = Path(settings.data_dir) / COPY
        self.committed = 0  #: the last entry that the copied member knew to be committed
        self._settings = settings
        self._members = members
        self._report = report
        self._min_entry = min_entry
        self._reported = 0.0
        self._done = 0  # bytes
        self._size = 0  # bytes

    def fetch(
        self,
        members: Iterable[NodeInfo],
        follower: int | None = None,
        *,
        any_role: bool = False,
        is_verified: bool = False,
    ) -> bool:
        """Copy one of the cluster's `members`, chosen as for a dump; return whether one was copied.

        `follower`: the id under which this member is going to get the log after its copy, so that
        the leader keeps that. `any_role`: try spares too, last; as a rule they have old files.
        `is_verified`: a comparison has found that `members` agree with a majority.

        Raises ClusterError if there is too little free disk space, and the last error if all fail.
        """
        check_not_foreign(self.folder)

        last_error = None
        roles = {
            each.address: each.role
            for each in members
            if each.address != self._settings.address and (any_role or each.role != Role.SPARE)
        }
        with ThreadPoolExecutor() as pool:
            profiles = dict(zip(roles, pool.map(self._profile, roles), strict=True))
        leader = next((a for a, each in profiles.items() if each.leader == a), "")

        for address in sorted(best_first(profiles, leader), key=lambda a: roles[a] == Role.SPARE):
            try:
                if self._fetch(address, profiles.get(leader, Profile()), follower, is_verified):
                    return True
            except NotSupportedError:  # another program hosts it
                continue
            except ClusterError:
                raise
            except Error as error:
                last_error = error

        if last_error is not None:
            raise last_error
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
        with log_lease(client, address):
            record = read_checkpoint(RemoteFiles(client, address))
            files = _needed(client.files(address), record)  # second: the record names all files
            self._done = 0
            self._size = sum(files.values())
            self._ensure_space()
            must_agree = record.index and not is_verified and may_lead(leader)
            if must_agree and self._differs_from_leader(address, members):
                raise _differs(address)

            self._report_progress(address)
            base.folder.mkdir(mode=0o700, parents=True)
            for name in files:
                if name.removeprefix("base/").removesuffix(".sums").isdecimal():
                    self._copy_file(client, address, name)
            begun = read_checkpoint(RemoteFiles(client, address)).begun
            last = self._copy_log(client, address, record, begun, follower)

        if record.index:
            # The files may have parts of entries up to `begun`, so they need the log again. The
            # member list is the current one: with an old list, others would take this member for
            # one of another cluster.
            listed = encode_members(client.cluster(address)).hex()
            updated = replace(record.up_to(begun), configuration=listed)
            write_file(base.folder / "mark", updated.to_json())
            write_copy_status(self.folder, status_of_copy(source, is_verified=is_verified))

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
        self,
        client: Client,
        address: str,
        record: CheckpointRecord,
        begun: int,
        follower: int | None,
    ) -> int:
        """Copy the log after `record`, up to what the leader keeps; return its last entry.

        `begun`: the last entry of which the copied files may have parts.
        """
        files = RemoteFiles(client, address)
        # The leader has to keep the rest, so that should be little. But rounds that do not get
        # shorter would go on for as long as somebody writes.
        limit = math.inf
        while True:
            before = self._done
            self._copy_entries(files, address, record, files.last_entry())
            if not MIN_ROUND < self._done - before < limit:
                break
            limit = (self._done - before) * SHRINK_FACTOR

        held = 0 if follower is None else self._retain_log(client, address, follower)
        wanted = max(begun, held, self._min_entry)
        deadline = time.monotonic() + STALL_TIMEOUT
        while (committed := files.last_entry()) < wanted:
            _wait_for(wanted, deadline, address)
        self.committed = committed
        return self._copy_entries(files, address, record, committed)

    def _retain_log(self, client: Client, address: str, follower: int) -> int:
        """Make the leader retain its log from now on; return the entry that the copy must reach."""
        with suppress(Error):  # the next leader tells the member to copy again, if need be
            for leader in (each.address for each in client.cluster(address) if each.is_leader):
                client.read_file(leader, HOLD, follower, follower + 1, bytes)
                return client.inspect(leader).entries
        return 0

    def _copy_entries(
        self, files: Files, address: str, record: CheckpointRecord, committed: int
    ) -> int:
        """Extend the copied log to the entry `committed`, or beyond; return its last entry."""
        last = record.index
        for newest in closed_segments(self.folder)[-1:]:  # its end may have been truncated since
            newest.path.unlink()
            last = max(last, newest.first - 1)

        deadline = time.monotonic() + STALL_TIMEOUT
        while last < committed:
            self._report_progress(address)
            segment = segment_at(files, last + 1, checksum=checksum)
            if segment is None:
                text = (
                    "the member has already deleted log entries that were written during the copy"
                )
                raise OperationalError(text, address=address)

            try:
                size, next_index = segment.end(checksum)
            except Damaged as error:
                raise _damaged(f"the file {error.file}", address) from None
            reached = next_index - 1
            if reached <= last:  # a leader commits what its own disk has yet to write
                if time.monotonic() > deadline and segment.content[size:].strip(b"\0"):
                    raise _damaged(f"the file {segment.name}", address)
                _wait_for(committed, deadline, address)
                continue

            old = Segment.name_of(segment.first, last)
            new = Segment.name_of(segment.first, reached)
            (self.folder / old).unlink(missing_ok=True)  # it has grown
            write_file(self.folder / new, segment.content[:size])
            last = reached
            deadline = time.monotonic() + STALL_TIMEOUT
            self._done += size
        return last

    def _copy_file(self, client: Client, address: str, name: str) -> None:
        """Copy one file of the base."""
        pos = 0
        with (self.folder / name).open("wb") as file:
            while (end := client.read_file(address, name, pos, pos + CHUNK, file.write)) > pos:
                self._done += end - pos
                pos = end
                self._report_progress(address)
            file.flush()
            os.fsync(file.fileno())

    def _report_progress(self, address: str) -> None:
        if time.monotonic() > self._reported + REPORT_INTERVAL:
            self._reported = time.monotonic()
            done = self._done / MIB
            size = max(self._size, self._done) / MIB
            self._report(f"copying the data of {address}: {done:,.0f} of {size:,.0f} MiB")

    def _ensure_space(self) -> None:
        """Raise ClusterError if the copy does not fit on the disk beside the member's own data.

        The history is deleted as the disk fills.
        """
        directory = self.folder.parent
        space = disk_space(directory, self._settings.min_free)
        missing = self._size - (space.free - space.limit) - folder_size(directory / HISTORY)

        if missing > 0:
            old = f", or move {QUARANTINE} away" if (directory / QUARANTINE).exists() else ""
            raise ClusterError(
                f"the copy of another member's data needs {self._size / MIB:,.0f} MiB: {space}",
                hint=f"free disk space{old}; the member then continues automatically",
            )

    def discard(self) -> None:
        """Remove the folder, unless it is the user's."""
        with suppress(OSError):
            if not is_foreign(self.folder):
                shutil.rmtree(self.folder, ignore_errors=True)


def lacks_log(settings: Settings, members: MemberList, leader: str) -> bool:
    """Whether the leader has compacted the entries that follow a stopped member's log."""
    base = Base(Path(settings.data_dir))
    closed = closed_segments(Path(settings.data_dir))
    try:
        theirs = Segments.of(members.client(TIMEOUT).files(leader)).closed
    except Error:
        return False

    first = theirs[0].first if theirs else 0
    last_closed = closed[-1].last if closed else 0
    # The second test is slower: it reads the open segments.
    return first > last_closed + 1 and first > base.last_entry + 1


def _wait_for(entry: int, deadline: float, address: str) -> None:
    """Sleep for one poll interval. Raises OperationalError after `deadline` (monotonic)."""
    if time.monotonic() > deadline:
        text = f"the member's log stays behind the leader's, which has the entry {entry}"
        raise OperationalError(text, address=address)
    time.sleep(POLL)


def _differs(address: str) -> OperationalError:
    text = f"the copy of {address} differs from another member's, so it is not copied"
    return OperationalError(text, address=address)


def _damaged(what: str, address: str) -> OperationalError:
    """Return the error for a member whose files cannot be copied."""
    hint = "stop that member, move its directory away, and start it again"
    return OperationalError(
        f"{what} is damaged on the member that is being copied", address=address, hint=hint
    )


def _needed(files: dict[str, int], record: CheckpointRecord) -> dict[str, int]:
    """Leave out the history, and the segments whose entries are all in the databases."""
    old = {each.name for each in Segments.of(files).closed if each.last <= record.index}
    return {
        name: size
        for name, size in files.items()
        if name not in old and not name.startswith("history/")
    }
