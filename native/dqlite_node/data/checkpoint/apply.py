"""The base: a member's databases as ordinary files, which follow the log.

The log has whole pages of the databases, the same on all members. So the base is brought up to a
later entry by writing the pages of the entries between, in order. That may be repeated, and may
begin with files that were being written, or were copied meanwhile.

`mark` has the last entry that the files have, and the one up to which they may have parts. It is on
disk before the first page is changed. Only committed entries in closed segments get into the files,
so they never have to go back. Neither entry of the mark is ever within a large transaction.

A database keeps its place until it is removed. Then a tombstone of one page stands there, until a
new database takes the place. All pages of that one are in the log, so it does no harm if somebody
who copies the files gets parts of both.
"""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from itertools import accumulate, groupby
from pathlib import Path
from typing import Protocol

from dqlite_dbapi.options import FREE_PLACE
from dqlite_dbapi.util.durable import sync, write_file
from dqlite_dbapi.wire.log import PAGE, Entry, MissingParts
from dqlite_node.binding.libdqlite import find_damage, page_sums, suspect
from dqlite_node.data.base.checkpoint_record import Mark
from dqlite_node.data.base.database_file import TOGETHER, DatabaseFile
from dqlite_node.data.base.page_changes import Changes, Contents, FileChange, now
from dqlite_node.data.base.reader import encode_committed, read_committed
from dqlite_node.data.directory.contents import damage_hint
from dqlite_node.data.directory.file_errors import damaged, read_whole
from dqlite_node.data.directory.state_files import BASE, NEW_BASE
from dqlite_node.data.history.store import History
from dqlite_node.data.log.reader import LocalFiles
from dqlite_node.data.log.repair import repair_log
from dqlite_node.data.log.segments import (
    Segment,
    closed_segments,
    intact,
    open_segments,
    read_segment,
    shown_committed,
)
from dqlite_node.data.log.snapshots import (
    NAMED,
    Snapshot,
    newest_snapshot,
    remove_snapshots,
    write_snapshot,
)
from dqlite_node.errors import NodeStartError

AT_ONCE = 16 << 20  #: bytes of the log in a step, unless one segment or transaction has more
SYNCED_TOGETHER = 8  #: databases; each takes two descriptors of the member's reserve meanwhile
#: Bytes of the log that are kept for members that were away: an eighth of the databases, in bounds.
MIN_KEPT, MAX_KEPT = 32 << 20, 256 << 20
#: Bytes of the log for a member that catches up, unless the databases have more.
MAX_HELD = 1 << 30
_NUMBER = 8  #: bytes


def _numbers(*numbers: int) -> bytes:
    return b"".join(each.to_bytes(_NUMBER, "little") for each in numbers)


def _in_runs(numbers: Sequence[int]) -> Iterator[str]:
    """Yield ascending page numbers as `page 3` and `pages 7 to 90`."""
    for _, run in groupby(enumerate(numbers), key=lambda each: each[1] - each[0]):
        first, *others = (number for _, number in run)
        yield f"pages {first} to {others[-1]}" if others else f"page {first}"


def _without_free_end(databases: Sequence[str]) -> tuple[str, ...]:
    end = len(databases)
    while end and databases[end - 1] == FREE_PLACE:
        end -= 1
    return tuple(databases[:end])


class PageStore(Protocol):
    """The page store of a running member, which reads the files while the base changes them."""

    def hold(self, database: str, numbers: Sequence[int], size: int | None) -> None:
        """Save what readers need of these pages, and of those behind `size`, before they change."""

    def settle(self, database: str, path: Path, entry: int) -> None:
        """Note that the file at `path` has the database as it was at `entry`."""


class Base:
    """The base in a member's data directory. One thread at a time may change it."""

    def __init__(
        self,
        directory: Path,
        kept_log: int | None = None,
        history: History | None = None,
        store: PageStore | None = None,
    ) -> None:
        """`kept_log`: bytes of the log to keep, instead of what the databases ask for.

        `history` gets what would be lost otherwise. `store` is told before and after files change.
        """
        self._directory = directory
        self._kept_log = kept_log
        self.history = history
        self._store = store
        #: Is called before a segment is read or deleted, and before a step writes a mark.
        self.meanwhile: Callable[[], None] = lambda: None
        self._changes: Changes | None = None  # of a step that waits for entries, or has failed
        self._drops_damage = False
        self.folder = directory / BASE
        # Both are needed several times a second, and cost as much as there are databases.
        self._parsed: tuple[bytes, Mark] | None = None
        self._sized: tuple[Mark, int] | None = None

    @property
    def mark(self) -> Mark:
        """The state that the files have; that of an empty log if there are none."""
        path = self.folder / "mark"
        try:
            content, parsed = read_whole(path), self._parsed
            if parsed is None or parsed[0] != content:
                parsed = self._parsed = content, Mark.from_json(content)
            return parsed[1]
        except FileNotFoundError:
            return Mark()
        except ValueError as error:
            raise damaged(path, str(error)) from error

    @property
    def last_entry(self) -> int:
        """Index of the last entry on disk, while libdqlite does not run; 0 without one."""
        return self.last_entry_after(self.mark.index)

    def last_entry_after(self, saved: int) -> int:
        """Return `last_entry` without reading the mark; the files have the entry `saved`."""
        segments = closed_segments(self._directory)
        index, _ = newest_snapshot(self._directory) or (0, None)
        closed = max(saved, index, segments[-1].last if segments else 0)
        opened = map(read_whole, open_segments(self._directory))
        return closed + sum(intact(each)[1] for each in opened)

    @property
    def size(self) -> int:
        """Bytes of all databases."""
        files = (path for path in self.folder.glob("*") if path.name.isdecimal())
        return sum(path.stat().st_size for path in files)

    @property
    def marked_size(self) -> int:
        """`size`, measured once for each mark: the files change only with that."""
        mark, sized = self.mark, self._sized
        if sized is None or sized[0] != mark:
            sized = self._sized = mark, self.size
        return sized[1]

    @property
    def kept_log(self) -> int:
        """Bytes of the log that members keep for others, which may have been away."""
        if self._kept_log is not None:
            return self._kept_log
        return min(max(MIN_KEPT, self.marked_size // 8), MAX_KEPT)

    # --- following the log ------------------------------------------------------------------------

    def follow(self, committed: int, lag: int | None = None) -> bool:
        """Apply the older part of what the log has up to `committed`; whether there was some.

        `lag`: bytes of it that are left, by default `kept_log` or MIN_KEPT, whichever is less.
        Until they are applied, the files are the databases of some time ago.
        """
        if self.history is not None:
            self.history.make_room()
        lag = min(self.kept_log, MIN_KEPT) if lag is None else lag
        mark = self.mark
        committed = max(committed, mark.begun)
        segments = closed_segments(self._directory)
        new = [each for each in segments if mark.index < each.last and each.first <= committed]
        if not new or new[0].first > mark.index + 1:
            return False
        if self._changes is not None and self._changes.start == mark.index:
            return self._step(mark, new, max(self._changes.index, mark.index + 1), committed)
        if mark.index < mark.begun:
            return self._step(mark, new, mark.begun, committed)
        sizes = [each.weight for each in new if each.last <= committed]
        older = sum(sizes) - lag
        most = min(older, max([AT_ONCE, *sizes[:1]]))
        count = sum(size <= most for size in accumulate(sizes))
        if not count or older < lag // 4:
            return False
        return self._step(mark, new, new[count - 1].last, committed)

    @property
    def awaited(self) -> int:
        """The entry that the base needs next, within a large transaction; 0 if it needs none."""
        changes = self._changes
        return changes.index + 1 if changes is not None and changes.incomplete else 0

    def forget_step(self) -> None:
        """Forget the entries that were read for a step which waits, or has failed."""
        self._changes = None

    def note_committed(self, entry: int) -> None:
        """Remember a committed entry that is on the disk; it does no harm if that is lost.

        The next start applies the log up to there, and notices if it ends earlier.
        """
        self.folder.mkdir(mode=0o700, exist_ok=True)
        # Written over, not emptied first: a kill between the two would lose it.
        file = os.open(self.folder / "committed", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            if os.pread(file, PAGE, 0) != (content := encode_committed(entry)):
                os.ftruncate(file, os.write(file, content))
        finally:
            os.close(file)

    def forget_committed(self) -> None:
        """Let the next start go on with a log that has lost its end."""
        (self.folder / "committed").unlink(missing_ok=True)

    def accept_damaged_end(self) -> None:
        """Let `shown` go on with a log whose end is lost or damaged."""
        self.forget_committed()
        self._drops_damage = True

    def _committed(self) -> int:
        return read_committed(LocalFiles(self._directory))

    def _step(self, mark: Mark, segments: Sequence[Segment], least: int, most: int) -> bool:
        """Bring the base to the first entry from `least` on that is outside of large transactions.

        False if `segments` have none up to `most`. The next call goes on reading from there.
        """
        if self._changes is None or self._changes.start != mark.index:
            self._changes = Changes(mark.index, mark.databases)
        changes = self._changes
        self._read(changes, segments, least, most)
        if changes.index < least:
            raise self._lacks_entries(f"after {changes.index}")
        if changes.incomplete:
            return False
        self._apply(mark, changes, segments)
        self._changes = None
        return True

    def _read(self, changes: Changes, segments: Sequence[Segment], least: int, most: int) -> None:
        def is_done() -> bool:
            return changes.index >= (most if changes.incomplete else least)

        for segment in segments:
            if is_done() or segment.first > changes.index + 1:
                return
            for entry in self._entries(segment) if segment.last > changes.index else ():
                if entry.index > changes.index and not is_done():
                    try:
                        changes.add(entry)
                    except MissingParts as error:
                        self._changes = None
                        raise self._lacks_entries(f"before {entry.index}") from error

    def _entries(self, segment: Segment) -> Iterator[Entry]:
        self.meanwhile()
        if self.history is not None:
            self.history.make_room()
        return read_segment(segment)

    def _lacks_entries(self, where: str) -> NodeStartError:
        return NodeStartError(
            f"{self._directory} lacks entries of the log {where}, which its databases need",
            hint=damage_hint(self._directory),
        )

    def _apply(self, mark: Mark, changes: Changes, segments: Sequence[Segment]) -> None:
        """Bring the base from `mark` to the last entry of `changes`, which is in these segments."""
        self.folder.mkdir(mode=0o700, exist_ok=True)
        sync(self._directory)  # libdqlite may have closed a segment just now
        if mark.begun == mark.index:
            self._check_sizes(changes)
        if self.history is not None:
            known = mark.places.items()
            old = {name: (at, changes.files[at]) for name, at in known if at in changes.files}
            self.history.keep_pages(mark.to_dict(), changes.index, old)
        begun = mark.up_to(changes.index)
        self.meanwhile()
        write_file(self.folder / "mark", begun.to_json())
        databases = _without_free_end(changes.databases)
        files = {at: file for at, file in changes.files.items() if at < len(databases)}
        self._change_files(changes, files, segments)
        # `begun` stays: an earlier attempt, which the disk has ended, may have gone further.
        done = replace(begun.at_end_of(changes), databases=databases)
        if changes.transaction:
            done = replace(done, transaction=changes.transaction, at=max(mark.at, changes.at))
        self.meanwhile()
        write_file(self.folder / "mark", done.to_json())
        self._settle(done, {place: file.last for place, file in files.items()})
        self._remove_unlisted(done)

    def _check_sizes(self, changes: Changes) -> None:
        """A step would fill what a file has lost with zeros, which fit their checksums."""
        for place, change in changes.files.items():
            path = self.folder / str(place)
            if not change.is_replaced and DatabaseFile.is_short(path):
                suspect(place, 1)
                raise damaged(path, "it is missing, or truncated")

    def _settle(self, mark: Mark, entries: Mapping[int, int]) -> None:
        """Tell the store up to which entry the files at these places have their databases."""
        for place, entry in entries.items():
            if self._store is not None and mark.databases[place] != FREE_PLACE:
                self._store.settle(mark.databases[place], self.folder / str(place), entry)

    def _change_files(
        self, changes: Changes, files: Mapping[int, FileChange], segments: Sequence[Segment]
    ) -> None:
        replaced = [place for place, file in files.items() if file.is_replaced]
        for place in replaced:  # not truncated: the history may link to it
            DatabaseFile.remove(self.folder / str(place))
        if changes.contents is None:
            for segment in (each for each in segments if each.first <= changes.index):
                self._write_files(changes, changes.contents_in(self._entries(segment)), cuts=False)
        rest = {**(changes.contents or {}), **changes.tombstones}
        self._write_files(changes, {place: rest.get(place, {}) for place in files}, cuts=True)
        if replaced:
            sync(self.folder)  # else a power cut could leave the new mark with the old file

    def _write_files(self, changes: Changes, contents: Contents, *, cuts: bool) -> None:
        """Write some pages of a step; `cuts`: and give the files their sizes after that step."""
        places = list(contents)
        for start in range(0, len(places), SYNCED_TOGETHER):
            with ExitStack() as files:
                for place in places[start : start + SYNCED_TOGETHER]:
                    change, pages = changes.files[place], contents[place]
                    numbers = sorted(each for each in pages if each <= (change.size or each))
                    size = change.size if cuts else None
                    if self._store is not None and not change.is_replaced:
                        self._store.hold(changes.databases[place], numbers, size)
                    file = files.enter_context(DatabaseFile(self.folder / str(place)))
                    file.write_pages(numbers, pages)
                    if size is not None:
                        file.resize(size)
                    if len(places) > SYNCED_TOGETHER:
                        file.begin_sync()

    def _remove_unlisted(self, mark: Mark) -> None:
        """Delete the files behind the last place of `mark`, which is on disk."""
        for name in os.listdir(self.folder):
            place = name.removesuffix(".sums")
            if place.isdecimal() and int(place) >= len(mark.databases):
                (self.folder / name).unlink()

    def _free_removed(self) -> None:
        """Free the places of tombstones that have a name, as older versions and snapshots have.

        The mark of an older version gets its checksum here.
        """
        mark = self.mark
        names = [
            FREE_PLACE if DatabaseFile.is_tombstone(self.folder / str(place)) else name
            for place, name in enumerate(mark.databases)
        ]
        freed = replace(mark, databases=_without_free_end(names))
        path = self.folder / "mark"
        if path.exists() and read_whole(path) != freed.to_json():
            write_file(path, freed.to_json())
        if mark.index:
            self._remove_unlisted(freed)

    def accept_damage(self) -> list[str]:
        """Go on with damaged pages as they are; return their names.

        None are left if the whole log is there, from which the databases can be made again.
        """
        found = [
            f"{pages} of database {name!r}"
            for place, name in enumerate(self.mark.databases)
            for pages in _in_runs(DatabaseFile.accept_damage(self.folder / str(place)))
        ]
        segments = closed_segments(self._directory)
        if found and segments and segments[0].first == 1:
            shutil.rmtree(self.folder)
            return []
        return found

    def drop_segments(self, held: int | None = None) -> None:
        """Delete segments that the base has, if twice as much as `kept_log` is left.

        That goes back to the state of all other members' files, so that a copy can have parts of
        several. `held`: the last entry of a member that catches up. It stays with all later ones,
        unless the databases are smaller than the part of those that the base has.
        """
        index, segments = self.mark.index, closed_segments(self._directory)
        kept = 2 * self.kept_log
        most_held = 0 if held is None else max(MAX_HELD, self.size)
        most_held += sum(each.weight for each in segments if each.last > index)
        left = sum(each.weight for each in segments)
        for segment in segments:
            left -= segment.weight
            is_held = held is not None and segment.last >= held and left < most_held
            if segment.last > index or left < kept or is_held:
                break
            if self.history is not None:
                self.history.keep_log(segment)
            self.meanwhile()
            segment.path.unlink(missing_ok=True)

    # --- libdqlite's view of it -------------------------------------------------------------------

    @contextmanager
    def shown(self) -> Iterator[None]:
        """Let libdqlite find the base as a snapshot, while it reads the directory.

        First repairs what a crash, or copying while pages changed, has left. NodeStartError if the
        log lacks what that needs or what was acknowledged, or if a snapshot is damaged.

        If the committed entries end within a large transaction, the snapshot stands for these as
        well. The member applies them one segment at a time, and libdqlite need not load them.
        """
        saved, committed = self.mark.index, self._committed()
        repair_log(self._directory, saved, committed, drops_damage=self._drops_damage)
        sync(self._directory)
        self.adopt_snapshot()
        self.repair()
        self._free_removed()
        self.forget_committed()  # libdqlite may drop a damaged end
        remove_snapshots(self._directory)
        mark = self.mark
        end = mark if self._changes is None else mark.at_end_of(self._changes)
        if not end.index:
            yield
            return
        names = (
            f"{name}\0{self.folder / str(place)}\0".encode(errors="surrogateescape")
            for name, place in mark.places.items()
        )
        header, rest = _numbers(NAMED, len(mark.places)), _numbers(mark.at, mark.index, end.index)
        self._write_snapshot(end, [header, *names, rest])
        try:
            yield
        finally:
            remove_snapshots(self._directory)

    def repair(self) -> None:
        """Apply what the files may have in parts, and what else is known to be committed.

        libdqlite would apply the latter one by one, and answer nobody meanwhile.
        """
        self._changes = None
        segments = closed_segments(self._directory)
        mark, closed = self.mark, segments[-1].last if segments else 0
        last = max(min(self._committed(), closed), mark.begun)
        last = max(last, shown_committed([each for each in segments if each.last > last]))
        while (mark := self.mark).index < last:
            new = [each for each in segments if each.last > mark.index and each.first <= last]
            if mark.index < mark.begun:  # in one step, for which the history has the old pages
                least = mark.begun
            elif new and new[0].first <= mark.index + 1:
                sizes = accumulate(each.path.stat().st_size for each in new)
                least = min(last, new[max(sum(size <= AT_ONCE for size in sizes), 1) - 1].last)
            else:
                break
            if not self._step(mark, new, least, last):
                if mark.index < mark.begun:
                    raise self._lacks_entries(f"after {last}")
                break  # a large transaction goes on in entries that may not be committed

    def _write_snapshot(self, mark: Mark, content: Iterator[bytes] | Sequence[bytes]) -> None:
        moment = int(time.time() * 1000)
        path = self._directory / f"snapshot-{mark.term}-{mark.index}-{moment}"
        write_snapshot(path, mark.changed, bytes.fromhex(mark.configuration), content)

    def write_snapshot(self) -> int:
        """Write a snapshot in libdqlite's format; return its last entry, 0 without a base."""
        remove_snapshots(self._directory)
        mark = self.mark
        if mark.index:
            try:
                self._write_snapshot(mark, self._snapshot_content(mark))
            except (NodeStartError, OSError):
                remove_snapshots(self._directory)  # libdqlite would send a part of one
                raise
        return mark.index

    def _snapshot_content(self, mark: Mark) -> Iterator[bytes]:
        yield _numbers(1, len(mark.places))
        for name, place in mark.places.items():
            path = self.folder / str(place)
            text = name.encode(errors="surrogateescape")
            yield text.ljust(len(text) // 8 * 8 + 8, b"\0")
            yield path.stat().st_size.to_bytes(8, "little") + bytes(8)
            with path.open("rb") as file, path.with_suffix(".sums").open("rb") as sums:
                for first in range(1, os.fstat(sums.fileno()).st_size // 4 + 1, TOGETHER):
                    part = file.read(TOGETHER * PAGE)
                    if page_sums(part) != sums.read(TOGETHER * 4):
                        suspect(place, first)
                        raise damaged(path, f"a page from {first} on does not match its checksum")
                    yield part

    def adopt_snapshot(self, applied: int | None = None) -> bool:
        """Make a new base from a snapshot of libdqlite, if that has more; whether it had.

        It comes from an older version, or from a leader that another program hosts. `applied`: the
        last entry of a running member, which reads the old files until it has loaded the snapshot.
        """
        newest = newest_snapshot(self._directory)
        if newest is None or newest[0] <= self.mark.index:
            return False
        if applied is not None and newest[0] > applied:
            return False
        new = self._directory / NEW_BASE
        shutil.rmtree(new, ignore_errors=True)
        new.mkdir(mode=0o700)
        snapshot = Snapshot(newest[1])
        names = []
        for place, (name, pages) in enumerate(snapshot.databases()):
            names.append(name)
            with DatabaseFile(new / str(place)) as file:
                for number, content in pages:
                    file.write(number, content)
            check_database(new / str(place), newest[1])
        mark = Mark(
            snapshot.index,
            snapshot.term,
            snapshot.index,
            snapshot.changed,
            snapshot.configuration.hex(),
            tuple(names),
            at=now(),
        )
        if self.history is not None:
            self.history.discard()  # it does not lead to the new files
        write_file(new / "mark", mark.to_json())
        shutil.rmtree(self.folder, ignore_errors=True)
        new.rename(self.folder)
        sync(self._directory)
        self._changes = None
        remove_snapshots(self._directory)
        self._free_removed()
        self._settle(self.mark, dict.fromkeys(self.mark.places.values(), mark.index))
        return True


def check_database(path: Path, source: Path) -> None:
    """Raise NodeStartError, which names `source`, if SQLite finds damage in a database file."""
    if found := find_damage(path):
        raise damaged(source, found)
