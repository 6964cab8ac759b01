"""What a member keeps to go back in time: a folder `history` in its directory.

The files of the databases follow the log, and the log is cut behind them. So before pages are
written over, they are kept: `FROM-TO.before` has those that lead from the state at entry TO back to
that at FROM. The file of a large database that was removed is kept as it is, by a hard link
`FROM-TO.PLACE.removed`, and its checksums as `FROM-TO.PLACE.removed.sums`.

The log that is cut is kept as parts `FIRST-LAST.log`, which take much less room than its
segments. Those with large transactions would not, and stay as they are, as `FIRST-LAST.segment`;
or as `FIRST-LAST.parts` if a transaction has several entries, which earlier releases must not read.
`FIRST-LAST.landmarks` has the large changes in them, `all.clock` the jumps of the clock, and
`all.limit` says why the history does not reach back further.

Going back means to undo some steps of the files, and to apply the log again up to the moment
(`dqlite_node.archive.history_reader`).
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from itertools import chain
from pathlib import Path
from typing import Any

from dqlite_dbapi.util.durable import sync
from dqlite_dbapi.util.escaping import get_logger
from dqlite_dbapi.wire.log import PAGE, Kind, Transaction, read_transaction
from dqlite_node.binding.libdqlite import checksum
from dqlite_node.data.base.database_file import UNSYNCED
from dqlite_node.data.base.page_changes import PageNumbers, Step
from dqlite_node.data.directory.contents import MIB
from dqlite_node.data.directory.member_files import remove_own
from dqlite_node.data.directory.state_files import BASE, HISTORY
from dqlite_node.data.history import retention
from dqlite_node.data.history.clock_jumps import Jump, Tick, jumps_in
from dqlite_node.data.history.retention import (
    BEFORE,
    LANDMARKS,
    LOG,
    NO_ROOM,
    PARTS,
    REMOVED,
    SEGMENT,
    Kept,
    Room,
)
from dqlite_node.data.history.undo_pages import NotKept, OldPages, encode_step, read_step
from dqlite_node.data.log.packed_segment import Landmark, Part, Seal
from dqlite_node.data.log.reader import ALL, Files, LocalFiles, LogReader, all_segments, read_part
from dqlite_node.data.log.segments import Segment, read_segment
from dqlite_node.errors import FileDamaged, NodeStartError
from dqlite_node.settings import Settings

MAX_COPIED = 2**23  #: bytes of a step, beyond which removed databases are linked, not copied
MAX_FILES = 4000  #: without those of large transactions; the member's event loop lists them all
LARGE = 2**17  #: bytes of an entry
CLOCK, LIMIT = "all.clock", "all.limit"
WITH_SUMS = "with_sums"  #: in a step: its removed files with checksums; older steps have none
MAX_JUMPS = 1000  #: that are kept; each start of a cluster is one
_COPIED = "the member got its databases from another member"

_log = get_logger("dqlite_node")


class _CannotKeep(Exception):
    """The history has to begin anew; the text says why."""


class History:
    """The history of one member. One thread at a time may use it.

    If the disk has no room for it, or fails, the member goes on without it.
    """

    def __init__(self, directory: Path, limit: int | None, min_free: int | None) -> None:
        """`limit`: bytes that it may have; 0: keep nothing; None: see `history_room`.

        `min_free`: bytes that have to stay free, as for the member.
        """
        self._directory = directory
        self._folder = directory / HISTORY
        self._own = LocalFiles(directory)
        self._is_wanted = limit != 0
        self._room = Room(directory, limit, min_free)
        self._seal = Seal()
        self._files: dict[str, Kept | None] = {}  # by name, as last listed
        self._used: int | None = None  # bytes of those
        self._why = ""  # the content of the file LIMIT
        self._logged = ""  # the last loss that was logged, until something is kept again

    @classmethod
    def of(cls, settings: Settings) -> History:
        """Return the history of the member with these settings."""
        return cls(Path(settings.data_dir), settings.kept_history, settings.min_free)

    # --- old pages --------------------------------------------------------------------------------

    def keep_pages(self, mark: dict[str, Any], until: int, step: Step) -> None:
        """Keep the pages that the step from `mark` to entry `until` is about to change."""
        if not self._is_wanted:
            self.discard()
            return
        with self._or_nothing():
            self._keep_pages(mark, until, step)

    def _keep_pages(self, mark: dict[str, Any], until: int, step: Step) -> None:
        index, begun = mark["index"], mark["begun"]
        steps = [each for each in self._kept() if each.kind == BEFORE]
        around = [each for each in steps if each.first <= index < each.last and begun <= each.last]
        earlier = max(around, key=lambda each: each.last, default=None)
        if earlier is not None and (begun > index or earlier.first < index):
            # An attempt that has begun to change the files has kept what they no longer have.
            for each in set(around) - {earlier}:
                each.path.unlink()
            if earlier.last < until:
                self._extend(earlier, until, step)
            return
        if begun > index:  # the files have parts of later entries
            self._forget(_COPIED)
            return
        if steps and earlier is None and steps[-1].last != index:
            self._forget(_COPIED)
        if index:
            self._remove_attempts(index)
            about = self._link_removed(f"{index:016}-{until:016}", step, {"mark": mark})
            old = [
                OldPages.of(name, self._directory / BASE / str(place), change, PageNumbers())
                for name, (place, change) in step.items()
                if name not in about[REMOVED]
            ]
            pages = chain.from_iterable(map(self._read_old, old))
            self._write_step(Part(index, until, [], about), pages, old)

    def _read_old(self, old: OldPages) -> Iterator[Transaction | NotKept]:
        for each in old.read():
            if isinstance(each, NotKept):
                text = "the history lacks page %d of database %r, which was damaged in %s"
                _log.warning(text, each.pages[0], each.database, old.path)
            yield each

    def _extend(self, earlier: Kept, until: int, step: Step) -> None:
        """Replace the file of an attempt with one that also has what `step` adds to it."""
        known: dict[str, PageNumbers] = {}
        file = f"{HISTORY}/{earlier.path.name}"
        about, kept = read_step(self._own, file)
        for each in kept:
            known.setdefault(each.database, PageNumbers()).update(each.pages)
        about = self._link_removed(f"{earlier.first:016}-{until:016}", step, about)
        links = about[REMOVED]
        old = [
            OldPages.of(name, path, change, known.get(name, PageNumbers()))
            for name, (place, change) in step.items()
            # The attempt may have removed the file, and has kept all its pages then.
            if name not in links and (path := self._directory / BASE / str(place)).exists()
        ]
        pages = chain(read_step(self._own, file)[1], *map(self._read_old, old))
        head = Part(earlier.first, until, [], about)
        self._write_step(head, pages, old, sum(map(len, known.values())), earlier)

    def _write_step(
        self,
        head: Part,
        pages: Iterable[Transaction | NotKept],
        old: list[OldPages],
        known: int = 0,
        earlier: Kept | None = None,
    ) -> None:
        """Write the file of a step: `pages` are those of `old`, and `known` more from `earlier`."""
        name = f"{head.first:016}-{head.last:016}.{BEFORE}"
        size = (known + sum(len(each.numbers) for each in old)) * PAGE
        growth = sum(each.growth for each in old)
        is_large = size > retention.LARGE_STEP
        if is_large:  # not compressed, which would take longer than the transaction did
            self._prune(growth, Kept(head.first, head.last, BEFORE, self._folder / name, size))
        content = encode_step(f"{HISTORY}/{name}", head, pages, size, compresses=not is_large)
        self._write_file(name, self._while_there_is_room(content))
        if earlier is not None:
            earlier.path.unlink(missing_ok=True)
        self._prune(growth)

    def _remove_attempts(self, index: int) -> None:
        """Delete what was kept for a step from `index` that has not changed the files."""
        for each in self._kept():
            if each.first == index and each.kind in (BEFORE, REMOVED):
                each.path.unlink()

    def _link_removed(self, prefix: str, step: Step, about: Mapping[str, Any]) -> dict[str, Any]:
        """Link the files of removed databases that are too much to copy; add them to `about`."""
        links, with_sums = dict(about.get(REMOVED, {})), list(about.get(WITH_SUMS, ()))
        copied = 0
        for name, (place, change) in step.items():
            path = self._directory / BASE / str(place)
            if not change.is_replaced or name in links or not path.exists():
                continue
            if copied + path.stat().st_size <= MAX_COPIED:
                copied += path.stat().st_size
                continue
            links[name] = f"{prefix}.{place}.{REMOVED}"
            self._make_folder()
            with_sums.append(links[name])
            for suffix in ("", ".sums"):
                link = self._folder / f"{links[name]}{suffix}"
                link.unlink(missing_ok=True)
                with suppress(FileNotFoundError):  # a reader names the loss, if it needs the file
                    os.link(f"{path}{suffix}", link)
        return {**about, REMOVED: links, WITH_SUMS: with_sums}

    # --- the log ----------------------------------------------------------------------------------

    def keep_log(self, segment: Segment) -> None:
        """Keep what a segment has that is about to be deleted; it may be gone then."""
        if self._is_wanted:
            with self._or_nothing():
                self._keep_log(segment)

    def _keep_log(self, segment: Segment) -> None:
        if self._room.is_short:
            raise _CannotKeep(NO_ROOM)
        last, transactions = self._intact_part(segment)
        self._keep_jumps(segment, transactions)
        marks = [(*each[:3], int(each.kind)) for each in Landmark.of(transactions)]
        if marks:  # in a file of their own, which is read much faster
            about = {"landmarks": marks}
            name = f"{segment.path.name}.{LANDMARKS}"
            self._write(name, Part(segment.first, segment.last, [], about))
        has_parts = any(each.place for each in transactions)
        is_large = segment.path.stat().st_size > LARGE * (segment.last - segment.first + 1)
        if last == segment.last and (has_parts or is_large):
            kind = PARTS if has_parts else SEGMENT
            segment.path.rename(self._folder / f"{segment.path.name}.{kind}")
            sync(self._folder)
        elif last >= segment.first:
            part = Part(segment.first, last, transactions, {})
            self._write(f"{segment.first:016}-{last:016}.{LOG}", part)
        self._logged = ""
        self._prune()

    def _intact_part(self, segment: Segment) -> tuple[int, list[Transaction]]:
        """Return the last intact entry of a segment, and the transactions up to it."""
        last, transactions = segment.first - 1, list[Transaction]()
        try:
            for entry in read_segment(segment):
                last = entry.index
                transactions += filter(None, [read_transaction(entry)])
        except NodeStartError as error:  # moments before and after the gap stay
            text = "the history lacks the entries %d to %d: %s"
            _log.warning(text, last + 1, segment.last, error.message)
        return last, transactions

    def _keep_jumps(self, segment: Segment, transactions: Iterable[Transaction]) -> None:
        try:
            known = read_part(self._own, f"{HISTORY}/{CLOCK}")
        except (FileNotFoundError, FileDamaged):  # the kept log has the jumps that still matter
            known = Part(0, 0, [], {})
            transactions = chain(_kept_before(self._own, segment.first), transactions)
        jumps, last = clock_of(known)
        new, last = jumps_in((each for each in transactions if each.entry > known.last), last)
        about = {"jumps": [*jumps, *new][-MAX_JUMPS:], "tick": last}
        self._write(CLOCK, Part(0, max(known.last, segment.last), [], about))

    # --- files ------------------------------------------------------------------------------------

    def _make_folder(self) -> None:
        """Never create the data directory: if that is missing, its disk is away."""
        if not self._folder.exists():
            self._folder.mkdir(mode=0o700, exist_ok=True)
            sync(self._directory)

    def _write(self, name: str, part: Part) -> None:
        self._write_file(name, [self._seal.close(f"{HISTORY}/{name}", part.encode())])

    def _write_file(self, name: str, content: Iterable[bytes]) -> None:
        """Write a file from its pieces; it is on disk when this returns."""
        self._make_folder()
        new = self._folder / Path(name).suffix  # one for each kind, so that kills leave few files
        with new.open("wb") as file:
            for piece in (memoryview(each) for each in content):
                for start in range(0, len(piece), UNSYNCED):
                    file.write(piece[start : start + UNSYNCED])
                    file.flush()
                    os.fsync(file.fileno())
                # The system's cache is of more use for the databases.
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        new.rename(self._folder / name)
        self._files.pop(name, None)
        sync(self._folder)

    def _kept(self) -> list[Kept]:
        """Return the files, oldest first."""
        names, known = os.listdir(self._folder) if self._folder.exists() else [], self._files
        self._files = {
            name: known[name] if name in known else Kept.of(self._folder / name) for name in names
        }
        kept = sorted(filter(None, self._files.values()), key=lambda each: each.age)
        self._used = sum(each.size for each in kept)
        return kept

    # --- forgetting -------------------------------------------------------------------------------

    @property
    def is_empty(self) -> bool:
        """Whether it had no files when it was last listed."""
        return self._used == 0

    def make_room(self) -> None:
        """Give way as the disk fills; forget everything before the member would have to stop."""
        with self._or_nothing():
            if self._room.is_short:
                self._forget(NO_ROOM)
            elif self._used is None or self._used > self._room.allowed(self._used):
                self._prune()

    def _while_there_is_room(self, pieces: Iterable[bytes]) -> Iterator[bytes]:
        for piece in pieces:
            if self._room.is_short:
                raise _CannotKeep(NO_ROOM)
            yield piece

    def _prune(self, growth: int = 0, coming: Kept | None = None) -> None:
        """Delete the oldest files until the rest is within the limits, with the file `coming`.

        `growth`: bytes that the member is about to need.
        """
        kept = self._kept()
        allowed = self._room.allowed(self._used or 0, growth)
        kept += [coming] if coming else []
        most_files = MAX_FILES - 1 - (self._folder / CLOCK).exists()
        why = ""
        for each, why in self._room.excess(kept, allowed, most_files):
            if each is coming:
                size = f"{each.size / MIB:.0f} MiB"
                raise _CannotKeep(f"a large transaction replaced {size} of pages, but {why}")
            if each.is_large and each.kind == BEFORE:
                text = "the history in %s no longer reaches back before a large transaction: %s"
                _log.warning(text, self._directory, why)
            each.path.unlink()
            self._used = (self._used or 0) - each.size
        self._note(why)

    @contextmanager
    def _or_nothing(self) -> Iterator[None]:
        """Begin the history anew without room, after an error of the disk, or after damage."""
        try:
            yield
        except Exception as error:  # whatever it is: the member has to start, and to cut its log
            is_planned = isinstance(error, _CannotKeep)
            why = str(error) if is_planned else f"the member could not keep its history: {error}"
            self._warn(why)
            self._forget(why)
            self._note(why)

    def _warn(self, why: str) -> None:
        if why != self._logged:
            _log.warning("the history in %s starts over: %s", self._directory, why)
        self._logged = why

    def _forget(self, why: str) -> None:
        """Delete whatever has been kept, and leave the reason in its place."""
        try:
            has_files = bool(set(os.listdir(self._folder)) - {LIMIT})
        except OSError:
            return
        if has_files:
            self._warn(why)
            self.discard()
            self._note(why)

    def _note(self, why: str) -> None:
        """Record why files were deleted, for those who ask for a moment that is gone."""
        with suppress(OSError):
            if why and not (why == self._why and (self._folder / LIMIT).exists()):
                self._write(LIMIT, Part(0, 0, [], {"why": why}))
                self._why = why

    def discard(self) -> None:
        """Forget everything, for example because the member has another one's data now."""
        remove_own(self._folder)
        self._files, self._used, self._why = {}, 0, ""


def _kept_before(files: Files, entry: int) -> Iterator[Transaction]:
    """Yield the intact transactions that the log has before an entry."""
    reader = LogReader(files, checksum)
    for first, last, _ in all_segments(files.names()).closed:
        with suppress(FileDamaged):
            yield from reader.read(first - 1, last, ALL)[1] if last < entry else ()


def clock_of(part: Part) -> tuple[list[Jump], Tick]:
    """Return what the file of jumps has: these, and the last transaction up to its last entry."""
    return [Jump(*each) for each in part.about.get("jumps", ())], Tick(*part.about.get("tick", ()))


def landmarks(part: Part) -> Iterator[Landmark]:
    """Return what a file of landmarks has."""
    for at, database, rows, kind in part.about.get("landmarks", ()):
        yield Landmark(at, database, rows, Kind(kind))
