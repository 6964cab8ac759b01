"""Stores copies of the databases' files in the archive, and removes what is older than needed.

A copy takes as long as the store needs for it. Meanwhile the files change, so it can be used from
the moment on at which it is complete: the parts of the log since its begin have what it may lack.
"""

from __future__ import annotations

import math
import secrets
import time
from collections.abc import Callable
from contextlib import suppress

from dqlite_dbapi.options import FREE_PLACE
from dqlite_dbapi.util.escaping import get_logger
from dqlite_dbapi.wire.log import PAGE
from dqlite_node.archive.branches import Branch, branches
from dqlite_node.archive.generation import EMPTY, Generation
from dqlite_node.archive.objects import SECURED, Contents, Place, StoredBase
from dqlite_node.archive.restore_points import now
from dqlite_node.binding import libdqlite
from dqlite_node.data.base.checkpoint_record import Mark
from dqlite_node.data.base.database_file import sums_of
from dqlite_node.data.checkpoint.checkpointer import BaseKeeper
from dqlite_node.data.checkpoint.page_check import STRETCH
from dqlite_node.data.history.clock_jumps import MAX_JUMPS
from dqlite_node.errors import ArchiveError
from dqlite_node.periodic import PeriodicTask, reason_of
from dqlite_node.settings import Settings

PIECE = 1 << 22  #: bytes of a database's file
PAUSE = 1.0  #: seconds between looks
PATIENCE = 60.0  #: seconds in which the store has to work again, or a copy is given up
CLEAN, FIRST_CLEAN = 3600.0, 60.0  #: seconds between removals, and from the start to the first
MAX_AT_STOP = 1 << 26  #: bytes of databases of which a stop completes a further copy
FINISH = 5.0  #: seconds that a stop gives a larger one, or one that the next leader can store
STALL_TIMEOUT = 15.0  #: seconds that a stop waits for the next piece, or for a removal
PART_COST = 1 << 15  #: bytes that could be read in the time that a part takes
MIN_COST = 1 << 24  #: bytes of parts for which no copy is worth its while
DAY = 86400.0
KEPT_TERMS = 8  #: records of a generation; readers need the last intact one
_NONE = ("", 0)  #: in place of a `Place.key`
_AT_ONCE = 10_000  #: names; a folder is read as a whole to find them

_log = get_logger("dqlite_node")


class Abandoned(Exception):
    """A copy is given up: the member no longer writes its generation, or may have wrong data."""


class Upkeep:
    """Looks after the bases of the generation that a member writes, in a thread of its own."""

    def __init__(
        self,
        settings: Settings,
        keeper: BaseKeeper,
        place: Callable[[], Place | None],
        is_in_doubt: Callable[[], bool] = lambda: False,
        is_disputed: Callable[[], bool] = lambda: False,
    ) -> None:
        """`place` tells how far the archive is; None while this member does not write it.

        `is_in_doubt`: whether the member's files may be wrong, and so must not become a base.
        `is_disputed`: the same, because copies differ and no majority agrees.
        """
        self.generation = 0  #: the one that this member has begun
        self.trouble = ""
        self._settings = settings
        self._keeper = keeper
        self._place = place
        self._is_in_doubt = is_in_doubt
        self._is_disputed = is_disputed
        self._archive: Contents | None = None
        self._known: tuple[tuple[str, int], list[StoredBase]] = (_NONE, [])
        self._stored_for = _NONE  # the generation of the last copy that this member has stored
        self._was_disputed = False  # so the operator may have kept other rows than the archive has
        self._is_finishing = False
        self._give_up = math.inf  # when a copy that the stop need not complete ends (monotonic)
        self._progress_at = 0.0  # when the last piece was stored, or the stop began (monotonic)
        self._has_cleaned = False
        self._next_clean = time.monotonic() + FIRST_CLEAN
        self._newest = (-1, 0.0)  # stamp in the archive, and since when it is known (monotonic)
        self._task = PeriodicTask(
            "bases",
            self._step,
            self._note_failure,
            log_prefix=f"member {settings.address} cannot store its databases in the archive",
        )

    def start(self) -> None:
        """Begin."""
        self._task.start(PAUSE)

    def finish(self, keep_alive: Callable[[], None]) -> None:
        """Store a generation's first copy, and do what a short run has not got to; then stop.

        Waits as long as the copy makes progress, and calls `keep_alive` every second meanwhile.
        """
        place = self._place()
        if place is None or (self.has_base(place) and not self._owes_removal()):
            return
        self._is_finishing, self._progress_at = True, time.monotonic()
        self._give_up = self._progress_at + FINISH
        self._task.finish()
        while not self._task.join(PAUSE) and time.monotonic() < self._progress_at + STALL_TIMEOUT:
            keep_alive()
        if not self.has_base(place) and self._stored_for != place.key:
            _log.warning(
                "member %s stops before the archive has its first copy of the databases; until a"
                " leader has stored one, the newest writes cannot be restored from it",
                self._settings.address,
            )

    def await_base(self, keep_alive: Callable[[], None]) -> bool:
        """Wait as `finish` does for a leader's first copy, but go on; False if it is missing."""
        self._progress_at = time.monotonic()
        while (place := self._place()) and libdqlite.leads() and not self.has_base(place):
            if self.trouble or time.monotonic() > self._progress_at + STALL_TIMEOUT:
                return False
            keep_alive()
            time.sleep(PAUSE)
        return True

    def has_base(self, place: Place) -> bool:
        """Whether a generation can be restored: it begins with the log, or has a copy."""
        generation, bases = self._known
        return place.start.first == 1 or (generation == place.key and bool(bases))

    def _owes_removal(self) -> bool:
        """Whether a member that stops has removed nothing yet, and leaves that to no successor."""
        return not self._has_cleaned and libdqlite.leads()

    def _is_small(self) -> bool:
        return self._keeper.base.marked_size <= MAX_AT_STOP

    def _may_write(self) -> bool:
        return self._is_finishing or libdqlite.leads()  # a member hands over before it stops

    def _may_be_wrong(self) -> bool:
        return self._is_in_doubt() or self._is_disputed()

    def _step(self) -> float:
        self._was_disputed |= self._is_disputed()  # also as a follower, which may lead at the end
        place = self._place()
        if place is None or not self._may_write():
            self._known = (_NONE, [])  # another member may store some
        else:
            with suppress(Abandoned):
                self._look(place)
                self.trouble = ""
        return PAUSE

    def _note_failure(self, error: Exception) -> float:
        """Note that the store fails, or that a page is damaged."""
        self.trouble = f"the archive gets no new copy of the databases: {reason_of(error)}"
        return PAUSE

    def _look(self, place: Place) -> None:
        if self._archive is None:
            own = self._settings
            self._archive = Contents(str(own.archive), own.archive_key, own.peer_timeout)
        archive = self._archive.branch(place.branch)
        if self._known[0] != place.key:
            self._known = (place.key, Generation(archive, place.generation).bases)
        if self._is_due(place):
            self._store(archive, place)
            self._known, self._stored_for, self._was_disputed = (_NONE, []), place.key, False
        if self._owes_removal() if self._is_finishing else time.monotonic() > self._next_clean:
            self._next_clean = time.monotonic() + CLEAN
            remove_older(archive, self._kept_since(archive, place.generation) / 1e6)
            self._has_cleaned = True

    def _kept_since(self, archive: Contents, generation: int) -> int:
        """Return the oldest stamp that has to stay. A clock that jumps does not change it.

        Ages come from the stamps. The longest stop does not count, since the clock may have been
        set ahead in it. The others do, or nothing that short runs have stored would ever expire.
        """
        newest = Generation(archive, generation).last_tick
        if newest.at != self._newest[0]:
            self._newest = (newest.at, time.monotonic())
        latest = newest.at + round((time.monotonic() - self._newest[1]) * 1e6)
        # Leaders of earlier releases have stamped whatever their clock showed.
        latest = min(latest, now() - (newest.offset or 0))
        oldest = latest - round(min(self._settings.archive_keep * DAY * 1e6, latest))
        jumps = {jump for each in Generation.all(archive) for jump in each.jumps}
        longest = 0
        for jump in sorted(jumps, key=lambda each: each.at, reverse=True):
            if jump.at > oldest - longest and not jump.is_measured:
                longest = max(longest, jump.at - jump.before)
        return oldest - longest

    def _is_due(self, place: Place) -> bool:
        """Whether a copy is missing, or makes restoring faster, or lets older parts go."""
        mark, bases = self._keeper.base.mark, self._known[1]
        if mark.index + 1 < place.start.first or not mark.index or self._may_be_wrong():
            return False
        if self._was_disputed or (not bases and place.start.first != 1):
            return True
        if self._is_finishing and not (self._is_small() and self._owes_removal()):
            return False
        last = bases[-1] if bases else StoredBase("", 0, place.start.at, 0, 0, [], [], 0, 0)
        parts = place.parts - last.parts
        cost = place.bytes - last.bytes + parts * PART_COST
        is_old = (mark.at - last.at) / 1e6 > self._settings.archive_keep * DAY / 2
        is_costly = cost > max(MIN_COST, self._keeper.base.marked_size // 2)
        return mark.index > last.index and (is_costly or (is_old and parts > 1))

    def _store(self, archive: Contents, place: Place) -> None:
        with self._keeper.lock:
            mark = self._keeper.base.mark
        # Another member may have begun at the same entry, and have stored later pages.
        folder = f"{mark.index:016}-{secrets.token_hex(4)}"
        prefix = f"{place.generation:06}/data/{folder}/"
        try:
            places = range(len(mark.databases))
            pieces = [self._store_file(archive, place, mark, prefix, at) for at in places]
            with self._keeper.lock:
                end = self._keeper.base.mark
            if end.begun > end.index:
                raise ArchiveError("a checkpoint of the member's files is incomplete")
            while self._check(place).next <= end.transaction:
                time.sleep(PAUSE)
        except Exception:
            _remove(archive, prefix)  # the store may have failed for want of room
            raise
        archive.put_base(
            place.generation,
            StoredBase(
                folder, mark.index, end.at, mark.transaction, mark.at, list(mark.databases), pieces,
                place.bytes, place.parts,
            ),
        )  # fmt: skip
        _log.info("member %s has stored its databases in the archive", self._settings.address)

    def _store_file(
        self, archive: Contents, place: Place, mark: Mark, prefix: str, number: int
    ) -> int:
        """Store one database; return the number of pieces."""
        path, count = self._keeper.base.folder / str(number), 0
        while mark.databases[number] != FREE_PLACE:
            with self._keeper.lock:
                if not path.exists() and len(self._keeper.base.mark.databases) <= number:
                    return count  # it was removed meanwhile, which the log has
                with path.open("rb") as file:
                    file.seek(count * PIECE)
                    piece = file.read(PIECE)
                with sums_of(path).open("rb") as sums:
                    sums.seek(count * PIECE // PAGE * 4)
                    is_intact = sums.read(len(piece) // PAGE * 4) == libdqlite.page_sums(piece)
            if not piece:
                return count
            if not is_intact:
                for offset in range(count * PIECE, count * PIECE + len(piece), STRETCH * PAGE):
                    libdqlite.suspect(number, offset // PAGE + 1)
                raise ArchiveError(f"the database {mark.databases[number]!r} has damaged pages")
            self._check(place)
            archive.put(f"{prefix}{number}-{count:06}", piece)
            count, self._progress_at = count + 1, time.monotonic()
        return count

    def _check(self, place: Place) -> Place:
        """Return how far the same generation is; Abandoned if the copy must not go on.

        Waits while the writer looks for its place again, as after each failure of the store; but
        not for long, since the store may have no room because of this copy.
        """
        is_late = time.monotonic() > self._give_up
        if is_late and not libdqlite.leads():
            raise Abandoned
        if is_late and self.has_base(place) and not self._is_small():
            _log.warning(
                "member %s stops before the archive has a new copy of the databases, so old data"
                " does not expire: let it run for longer now and then",
                self._settings.address,
            )
            raise Abandoned
        until = time.monotonic() + PATIENCE
        while (found := self._place()) is None and libdqlite.leads() and time.monotonic() < until:
            time.sleep(PAUSE)
        may_go_on = self._may_write() and not self._may_be_wrong()
        if found is None or found.key != place.key or not may_go_on:
            raise Abandoned
        return found


def remove_older(archive: Contents, moment: float) -> None:
    """Remove what is only needed to go back to a stamp before `moment`, in seconds."""
    until, generations, found = moment * 1e6, Generation.all(archive), branches(archive)
    if not all(each.closed for each in found):
        return  # the main line has the past of all sides, which may want to keep more of it
    _remove_branches(archive, found, until)
    # The newest generation that reaches back so far makes the ones before it needless.
    for kept in reversed(generations):
        usable = [each for each in kept.usable_bases if each.at <= until]
        if usable and kept.start and kept.start.at <= until and not kept.is_superseded:
            for generation in generations[: generations.index(kept)]:
                _remove_generation(generation)
            # A former owner that returns needs its record to get a branch.
            older = kept.names("term")[:-KEPT_TERMS]
            archive.store.remove([each for each in older if each not in kept.owners])
            if usable[-1] is not EMPTY:
                _remove_before(archive, kept.number, usable[-1])
            return


def _remove_branches(archive: Contents, closed: list[Branch], until: float) -> None:
    """Remove those that were written and closed before the stamp `until`."""
    for name in (each.name for each in closed):
        generations = Generation.all(archive.branch(name))
        if max([archive.number(f"{name}/closed-at"), *(e.end for e in generations)]) < until:
            for generation in generations:
                _remove_generation(generation)
            archive.store.remove([f"{name}/since"])  # first, or the branch would be open again
            archive.store.remove([f"{name}/{each}" for each in ("closed", "closed-at", SECURED)])


def _remove_generation(generation: Generation) -> None:
    _remove(generation.contents, f"{generation.number:06}/")
    generation.contents.store.remove([f"generation/{generation.number:06}"])


def _remove_before(archive: Contents, generation: int, base: StoredBase) -> None:
    """Remove what comes before a base."""
    for kind in ("base", "data"):
        _remove(archive, f"{generation:06}/{kind}/", f"{generation:06}/{kind}/{base.index:016}")
    first = archive.part_names(generation, base.index + 1, 1)
    for kind in ("landmarks", "log"):
        if first:
            _remove(archive, f"{generation:06}/{kind}/", first[0].replace("/log/", f"/{kind}/"))
    prefix = f"{generation:06}/checksums/"
    _remove(archive, prefix, f"{prefix}{base.transaction:016}")
    # The last jumps of the clock stay, since later ones may undo them.
    prefix = f"{generation:06}/clock/"
    older = [e for e in archive.names(prefix) if e < f"{prefix}{base.transaction_at:020}"]
    archive.store.remove(older[:-MAX_JUMPS])


def _remove(archive: Contents, prefix: str, before: str = "~") -> None:
    """Remove all names with a prefix, up to one that stays."""
    while names := [each for each in archive.names(prefix, "", _AT_ONCE) if each < before]:
        archive.store.remove(names)
