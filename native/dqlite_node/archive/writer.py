"""Writes the archive, in a thread of the member that leads.

Each part is named after its first entry, and a store creates a name only once. So it does not
matter if two members believe for a moment that they lead: nothing is stored twice, nothing is left
out. Only committed entries get there, and of these all members have the same.
"""

from __future__ import annotations

import time

from dqlite_dbapi import Error
from dqlite_dbapi.util.escaping import get_logger
from dqlite_dbapi.wire.log import PAGE, Transaction
from dqlite_node.archive.archive import Archive, Place, Start
from dqlite_node.archive.store import check_location
from dqlite_node.archive.upkeep import Upkeep
from dqlite_node.binding import libdqlite
from dqlite_node.data.checkpointer import BaseKeeper
from dqlite_node.data.clock import Tick, jumps_in
from dqlite_node.data.log_reader import LocalFiles, LogReader
from dqlite_node.data.mark import Mark
from dqlite_node.data.part import Landmark, Part, Seal
from dqlite_node.errors import ArchiveError, LogCut, NodeStartError
from dqlite_node.periodic import PeriodicTask, reason_of
from dqlite_node.settings import Settings

MOST = 1 << 24  #: bytes of pages in a part, unless one entry has more
MOST_LARGE = 1 << 21  #: bytes of a large transaction in it; readers fetch several parts at once
TICK = 0.1  #: seconds between looks whether the member leads
RETRY = 1.0  #: seconds after a failure of the store
MARGIN = 0.7  #: the part of the interval that is used; the rest is for a busy machine
LATE = 5.0  #: seconds for which something may be missing before there is a warning
FINISH = 3.0  #: seconds for the last part, when the member stops
LOOK = 60.0  #: seconds between looks for lost contents, and for another cluster that writes there

_log = get_logger("dqlite_node")


class ArchiveWriter:
    """Keeps the archive of a member's cluster up to date while that member leads."""

    def __init__(self, settings: Settings, keeper: BaseKeeper) -> None:
        """A store that fails is only a warning later; for what is wrong see `check`."""
        self._settings = settings
        self._keeper = keeper
        self._location = str(settings.archive or "")
        self._archive: Archive | None = None
        self._log = self._reader()
        self._place: Place | None = None
        self._looked = 0  # the last entry that was looked at; it may be none of a transaction
        self._stored_at = 0  # the time of the archive's last transaction
        self._tick = Tick()  # of the transaction before the next part
        self._complete_at = time.monotonic()  # when the archive had everything
        self._upload_time = 0.0  # of the last part, in seconds
        self._reason = ""  # why the last attempt failed
        self._is_large = False  # the part that is being stored has some of a large transaction
        self._next_look = 0.0
        self._has_rival = False
        self._seems_lost = False  # at the last look, the archive lacked something that it needs
        self._has_told = False  # that this member writes now
        self._task = PeriodicTask(
            "archive",
            self._step,
            self._note_failure,
            log_prefix=f"member {settings.address}: the archive failed",
        )
        self._upkeep = Upkeep(settings, keeper, lambda: self._place)

    def check(self) -> None:
        """Raise NodeStartError if the archive can never work: without its key, or a package."""
        try:
            Seal(self._settings.archive_key)
            check_location(self._location)
        except Error as error:
            address = self._settings.address
            raise NodeStartError(error.message, address=address, hint=error.hint) from error

    def start(self) -> None:
        """Begin, if the member has an archive."""
        if self._location:
            self._upkeep.start()
            self._task.start()

    def finish(self) -> None:
        """Store what is missing, if this member still leads, and stop; gives up after a while."""
        self._task.finish()
        self._task.join(FINISH)

    @property
    def trouble(self) -> str:
        """What is wrong with the archive for a while; "" for nothing."""
        if not self._location or not libdqlite.leads():
            return ""
        is_late = time.monotonic() - self._complete_at > max(
            LATE, 2 * self._settings.archive_interval
        )
        place = self._place
        if is_late and place is not None and not self._upkeep.has_base(place):
            return self._upkeep.trouble or (
                f"the archive {self._location} cannot be restored until it has a first copy of the"
                " databases, which is being made"
            )
        if is_late and libdqlite.committed() > self._looked:
            moment = time.time() - (time.monotonic() - self._complete_at)
            since = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(moment))
            slow = (
                "a large transaction is being stored" if self._is_large else "the store is too slow"
            )
            reason = self._reason or slow
            return f"the archive {self._location} lacks what was written since {since}: {reason}"
        return self._upkeep.trouble

    def _step(self) -> float:
        pause = TICK
        if libdqlite.leads():
            pause = self._write()
        else:
            self._place, self._has_rival, self._has_told = None, False, False
            self._complete_at = time.monotonic()
            libdqlite.note_archive(0, 0)
        self._reason = ""
        return pause

    def _note_failure(self, error: Exception) -> float:
        self._place, self._reason = None, reason_of(error)
        return RETRY

    def _write(self) -> float:
        """Store what is committed; return the seconds until the next time."""
        if self._archive is None:
            own = self._settings
            self._archive = Archive(self._location, own.archive_key, own.peer_timeout)
        began, committed = time.monotonic(), libdqlite.committed()
        self._look_after(self._archive)
        place = self._place or self._take_over(self._archive, committed)
        while place is not None and self._looked < committed:
            try:
                last, transactions = self._log.read(self._looked, committed, MOST)
            except LogCut:
                _log.warning("member %s begins the archive again: %s", self._settings.address,
                             "the log was cut before it was stored")  # fmt: skip
                place = self._begin(self._archive, place.generation + 1)
                continue
            if last == self._looked:
                self._place = place
                return TICK  # the rest is not on disk yet
            place = self._put_all(self._archive, place, transactions)
            self._looked, transactions = last, []  # not in memory beside the next ones
        self._place = place
        if place is None:  # another member has stored the same, or the store lists it late
            return TICK
        is_usable = self._upkeep.has_base(place)
        if is_usable:
            self._complete_at = began
        lacks_since = time.monotonic() - self._complete_at
        libdqlite.note_archive(self._looked if is_usable else 0, lacks_since)
        self._upload_time = max(time.monotonic() - began, self._upload_time / 2)
        return max(self._settings.archive_interval * MARGIN - 2 * self._upload_time, TICK / 2)

    def _put_all(
        self, archive: Archive, place: Place, transactions: list[Transaction]
    ) -> Place | None:
        """Store some transactions in one part, or in several; see `_put`."""
        start = large = 0
        for end, each in enumerate(transactions, 1):
            large += len(each.pages) * PAGE if each.place else 0
            if large >= MOST_LARGE or end == len(transactions):
                self._is_large = large > 0
                part = Part(place.next, each.entry, transactions[start:end], {})
                after = self._put(archive, place, part)
                if after is None:
                    return None
                place, start, large = after, end, 0
        return place

    def _put(self, archive: Archive, place: Place, part: Part) -> Place | None:
        """Store a part; None if somebody else has stored one that begins there."""
        about = {"bytes": place.bytes, "parts": place.parts}
        name = f"{place.generation:06}/log/{part.first:016}"
        jumps, tick = jumps_in(part.transactions, self._tick)
        archive.put_jumps(place.generation, jumps)
        size = archive.put(name, *part._replace(about=about).encode())
        if not size:
            return None
        archive.put_landmarks(place.generation, part.first, Landmark.of(part.transactions))
        self._stored_at, self._tick = part.transactions[-1].at, tick
        total, parts = place.bytes + size, place.parts + 1
        return place._replace(next=part.last + 1, bytes=total, parts=parts)

    # --- where to go on ---------------------------------------------------------------------------

    def _take_over(self, archive: Archive, committed: int) -> Place | None:
        """Go on where the archive ends, or begin a generation if its log is not this member's."""
        self._log = self._reader()  # the log may have been cut while another member led
        generations = archive.generations()
        newest = generations[-1] if generations else 0
        while archive.store.read(f"generation/{newest + 1:06}") is not None:  # not listed yet
            newest += 1
        self._stored_at = 0
        place = self._continued(archive, newest, committed) if newest else None
        if place is None:
            return self._begin(archive, newest + 1)
        self._looked = place.next - 1
        if not self._has_told:
            self._has_told = True
            _log.info("member %s writes the archive %s", self._settings.address, self._location)
        return place

    def _continued(self, archive: Archive, generation: int, committed: int) -> Place | None:
        start = archive.start(generation)
        part = archive.last_part(generation, committed)
        self._tick = Tick(start.transaction_at)
        is_own = generation == self._upkeep.generation
        self._stored_at = start.at - 1
        if start.first != 1 and not is_own and not archive.bases(generation):
            return None  # whoever has begun it did not store the databases
        if part is None:
            is_ours = start.first == 1 or self._has(start.transaction, start.transaction_at)
            return Place(generation, start, start.first) if is_ours else None
        self._tick = jumps_in(part.transactions, self._tick)[1]
        # Whoever stored the part may have failed before this.
        archive.put_landmarks(generation, part.first, Landmark.of(part.transactions))
        last = part.transactions[-1]
        self._stored_at = max(last.at, self._stored_at)
        if not self._has(last.entry, last.at):
            return None
        total, parts = part.about["bytes"], part.about["parts"]
        return Place(generation, start, part.last + 1, total, parts + 1)

    def _has(self, entry: int, at: int) -> bool:
        """Whether this member's log has a transaction with this entry and time.

        Those of leaders that another program hosts have no time, so nothing tells them apart.
        """
        mark = self._keeper.base.mark
        if not at or (mark.transaction, mark.at) == (entry, at):
            return bool(at)
        try:
            _, found = self._reader().read(entry - 1, entry, 1)
        except LogCut:
            return False
        return bool(found) and found[0].at == at

    def _reader(self) -> LogReader:
        return LogReader(LocalFiles(self._keeper.directory), libdqlite.checksum)

    def _begin(self, archive: Archive, generation: int, at: int = 0) -> Place | None:
        """Begin a generation, which counts from the stamp `at` on; None if another member has."""
        with self._keeper.lock:
            mark = self._keeper.base.mark
        start = Start(mark.index + 1, at or self._first_new(mark), mark.transaction, mark.at)
        if not archive.begin(generation, start):
            return None
        self._upkeep.generation = generation
        self._looked, self._tick = mark.index, Tick(mark.at)
        _log.info("member %s begins generation %d of the archive %s", self._settings.address,
                  generation, self._location)  # fmt: skip
        return Place(generation, start, start.first)

    def _first_new(self, mark: Mark) -> int:
        """Return the time of the first transaction that is later than the archive; now if none is.

        Only those in the log and the last one in the files are known. Now is after the archive's
        end, also if the clock is behind that of the cluster before.
        """
        if mark.at > self._stored_at:
            return mark.at
        last, committed, before = mark.index, libdqlite.committed(), -1
        while before < last < committed:
            before = last
            last, found = self._log.read(last, committed, MOST)
            for each in found:
                if each.at > self._stored_at:
                    return each.at
        return max(round(time.time() * 1e6), self._stored_at + 1)

    def _look_after(self, archive: Archive) -> None:
        """Now and then, replace what is lost; ArchiveError if another cluster writes there, too."""
        place = self._place
        if place is not None and time.monotonic() > self._next_look:
            self._next_look = time.monotonic() + LOOK
            newest = max(archive.generations(), default=0)
            self._has_rival = self._has_rival or newest > place.generation
            if not self._has_rival:
                self._replace_lost(archive, place)
        if self._has_rival:
            raise ArchiveError("another cluster writes there; give each cluster its own archive")

    def _replace_lost(self, archive: Archive, place: Place) -> None:
        """Store again what others have deleted, as a lifecycle rule of a bucket does."""
        if not archive.store.names("generation/", f"generation/{place.generation - 1:06}", 1):
            archive.begin(place.generation, place.start)  # earlier releases need it
        is_lost = self._upkeep.has_base(place) and not archive.can_restore(place)
        was_lost, self._seems_lost = self._seems_lost, is_lost  # a store may list contents late
        if is_lost and was_lost:
            _log.warning(
                "member %s begins the archive %s again: something else, such as a lifecycle rule,"
                " has deleted contents that it needs", self._settings.address, self._location,
            )  # fmt: skip
            at = max(self._stored_at, self._keeper.base.mark.at)
            self._place, self._seems_lost = self._begin(archive, place.generation + 1, at), False
