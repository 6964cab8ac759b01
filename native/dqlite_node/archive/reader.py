"""Restores from an archive: picks the generation and base backup for a time, or says why not.

docs/explanation/archive.md has the rules.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from os import PathLike

from dqlite_dbapi.util.escaping import get_logger, shell_words
from dqlite_node.archive.branches import (
    Branch,
    Forked,
    branches,
    describe_closed,
    describe_fork,
    split_location,
)
from dqlite_node.archive.database_builder import Builder, Period
from dqlite_node.archive.generation import Generation
from dqlite_node.archive.objects import MAIN, BaseBackup, Objects, Previous, segment_name
from dqlite_node.archive.owner import source_of
from dqlite_node.archive.replay import Mismatch, Replay
from dqlite_node.archive.restore_points import NEWEST, Stamp, show_stamp
from dqlite_node.archive.streaming_checksum import ChecksumSink
from dqlite_node.data.lineage import Source
from dqlite_node.data.log.packed_segment import Landmark
from dqlite_node.errors import ArchiveError, FileDamaged

_GAP = "the members deleted log entries before they were archived"
_TAKEOVER = "the next cluster was not archived before it took the archive over"

_log = get_logger("dqlite_node")


class Archive(Objects):
    """One archive. Methods raise ArchiveError if the store fails, or if something is damaged."""

    def __init__(
        self,
        location: str,
        key_file: str | PathLike[str] | None = None,
        timeout: float | None = None,
    ) -> None:
        """See `Objects`; `location` may also name a branch."""
        parent, branch = split_location(location)
        self._is_main_only = branch == MAIN
        super().__init__(parent if self._is_main_only else location, key_file, timeout)

    def restore(self, until: int, builder: Builder) -> None:
        """Rebuild the databases as they were at `until`, in microseconds since 1970.

        If that is impossible, the error's hint names the nearest restore points. See also
        `Builder.set_target`.
        """
        later: list[Generation] = []
        for generation in self._newest_first():
            timestamp = builder.set_target(until, generation.timeline)
            if generation.begun_at <= timestamp:
                self._check_fork(generation, timestamp)
                _Target(generation, later[::-1], timestamp).restore(builder)
                return
            later.append(generation)
        raise ArchiveError(
            f"the archive {self.location} does not reach back so far",
            hint=_nearest(None, _first_of(later[::-1])),
        )

    def _check_fork(self, generation: Generation, timestamp: int) -> None:
        """Raise Forked if an open branch may differ at a timestamp; warn of a closed one."""
        others = self._other_branches()
        if any(not each.closed and each.since < timestamp for each in others):
            raise self._forked(others)
        for each in others:
            if each.since < timestamp and generation.number <= each.closed:
                last = Generation.newest(self.branch(each.name))
                # A main line that was not chosen is in doubt until the assigned generation begins.
                if last and (timestamp <= last.end or self.owner(each.closed + 1)):
                    _log.warning(
                        "the archive was forked at that time: for the commits of %s, restore %s",
                        last.writer(), last.contents.location,
                    )  # fmt: skip

    def _other_branches(self) -> list[Branch]:
        return [] if self._is_main_only else branches(self)

    def _forked(self, others: list[Branch]) -> Forked:
        hint = "to read one of these branches, name it in place of the archive"
        return Forked("\n".join(describe_fork(self, others)), hint=hint)

    def source(self) -> Source:
        """Return the archive's owner, and how far it has written."""
        return source_of(self)

    def _newest_first(self) -> Iterator[Generation]:
        return (each for each in reversed(Generation.all(self)) if not each.is_superseded)

    def periods(self, limit: int) -> list[Period]:
        """Return the restorable periods, with at least the `limit` newest landmarks; log damage."""
        periods: list[Period] = []
        damage: list[FileDamaged] = []
        for generation in self._newest_first():
            first = generation.first_at
            if first is not None:
                notable: list[Landmark] = []
                for batch in generation.landmarks() if limit > 0 else ():
                    # The generations before have what is older.
                    notable += [each for each in batch if each.at >= generation.begun_at]
                    if len(notable) >= limit:
                        break
                limit -= len(notable)
                before = _predecessor(generation)
                has_gap = before and _follows_gap(generation, before)
                cause = _cause_of_gap(generation, before) if before and has_gap else ""
                last = max(first, generation.end)
                is_new = before is not None and _has_new_owner(generation, before)
                timeline, writer = generation.timeline, generation.writer()
                periods.insert(0, Period(first, last, notable, timeline, cause, is_new, writer))
            damage += generation.damage.values()
        if damage and not periods:
            raise damage[0]
        for each in damage:
            _log.warning("%s", each.message)
        others = self._other_branches()
        for line in (*describe_closed(self, others), *describe_fork(self, others)):
            _log.warning("%s", line)
        return periods

    def check(self) -> int:
        """Read and restore everything, without writing it; return the number of objects.

        ArchiveError for the first problem.
        """
        if others := [each for each in self._other_branches() if not each.closed]:
            raise self._forked(others)
        count, later = 0, list[Generation]()
        for generation in self._newest_first():
            count += self._check_live(generation, later[::-1])
            later.append(generation)
        return count

    def _check_live(self, generation: Generation, later: list[Generation]) -> int:
        while True:
            oldest = self._oldest(generation.number)
            try:
                _check(generation, later)
            except ArchiveError:
                if self._oldest(generation.number) == oldest:
                    raise
                # What is missing was removed meanwhile, since it had become too old.
                generation = Generation(self, generation.number, generation.previous)
            else:
                return len(generation.intact)

    def _oldest(self, generation: int) -> list[list[str]]:
        return [self.names(f"{generation:06}/{kind}/", "", 1) for kind in ("base", "log")]


class _Target:
    """A restore to the timestamp `until` in its generation; `later` are the generations after."""

    def __init__(self, generation: Generation, later: list[Generation], until: int) -> None:
        self._generation = generation
        self._later = later
        self._until = until
        self._failures: list[ArchiveError] = []
        self.reached = 0  #: the latest earlier timestamp that an attempt has reached

    def restore(self, builder: Builder) -> None:
        """Try each base backup that leads to the target, the nearest first."""
        for generation in self._generations():
            if generation is self._generation and (error := self._gap_error()):
                self._failures.append(error)
                self.reached = generation.end
            elif self._replay(generation, builder):
                builder.finish()
                builder.writer = generation.writer(builder.reached.entry)
                errors = (*generation.damage.values(), *self._failures)
                for message in dict.fromkeys(each.message for each in errors):
                    _log.warning("%s; the restore did without it", message)
                self._warn_after_the_end(builder)
                return
        raise self.refusal(self._failures[0] if self._failures else self.no_base_error())

    def _warn_after_the_end(self, builder: Builder) -> None:
        """Warn if an explicit target time is later than all that the cluster has archived."""
        generation, following = self._generation, next(iter(self._later), None)
        end = max(generation.end, generation.first_at or 0, builder.reached.at)
        previous = following.term.previous if following and following.term else Previous()
        if max(end, previous.gap) < self._until < NEWEST and not previous.is_same_log:
            _log.warning(
                "%s ends at %s, before the requested time %s; if the cluster committed anything in"
                " between, the result lacks it",
                "this period of the archive" if following else "the archive",
                show_stamp(generation.timeline, end),
                show_stamp(generation.timeline, self._until),
            )

    def _replay(self, generation: Generation, builder: Builder) -> bool:
        """Whether one of a generation's bases leads to the target."""
        mismatches = 0
        for base in (each for each in reversed(generation.usable_bases) if each.at <= self._until):
            replay = Replay(generation, base, builder)
            try:
                replay.run(self._until)
            except (FileDamaged, Mismatch) as error:
                self._failures.append(error)
                if generation is self._generation:
                    self.reached = max(self.reached, replay.reached)
                mismatches += isinstance(error, Mismatch)
                # Older bases need the same segment; and if two differ, neither is the cause.
                is_final = mismatches > 1 or (isinstance(error, FileDamaged) and replay.is_loaded)
                if is_final and replay.reached:  # else an older base shows how far one can get
                    break
            else:
                return True
        return False

    def _generations(self) -> Iterator[Generation]:
        """Yield the generation, and its neighbours if they have the same log at that time."""
        own, before = self._generation, _predecessor(self._generation)
        yield own
        if own.term and before and before.term and own.term.cluster.is_same(before.term.cluster):
            yield from [before] if self._until <= before.end else []
        for following in self._later[:1]:
            if following.term and following.term.previous.is_same_log:
                yield from [following] if self._until <= following.end else []

    def _gap_error(self) -> ArchiveError | None:
        """Return an error if transactions between the generation's end and the target are lost."""
        generation = self._generation
        if not self._later or self._until <= generation.end or not generation.usable_bases:
            return None
        following = self._later[0]
        if (error := _lost_end(generation, following)) is not None:
            return error
        complete = following.term.previous.gap if following.term else 0
        if _follows_gap(following, generation) and self._until > complete:
            location = generation.contents.location
            damage = _first_damage(generation) or _first_damage(following)
            cause = damage or _cause_of_gap(following, generation)
            return ArchiveError(
                f"the archive {location} has a gap at this time: {cause}",
                hint="a member's history may still have it",
            )
        return None

    def no_base_error(self) -> ArchiveError:
        """Return the error for a time before the generation's first base."""
        generation = self._generation
        location = generation.contents.location
        for error in generation.damage.values():
            return error
        if generation.usable_bases:
            return ArchiveError(
                f"the archive {location} does not reach back so far in generation"
                f" {generation.number}: its first copy of the databases is later"
            )
        if generation.start is not None and generation.start.first == 1:
            return generation.contents.missing(
                segment_name(generation.number, 1),
                "therefore lacks the entries 1 to the next segment",
            )
        if generation.bases:
            return _missing_error(generation, generation.bases[0])
        return ArchiveError(
            f"the archive {location} lacks a copy of the databases for this time, in"
            f" {generation.number:06}/base",
            hint="the leader may be storing it",
        )

    def refusal(self, error: ArchiveError) -> ArchiveError:
        """Return `error` with the nearest usable restore points."""
        generation, until, reached = self._generation, self._until, self.reached
        bases, first = generation.usable_bases, generation.first_at
        before = (generation, reached) if first is not None and first <= reached else None
        intact = (each for each in bases if each.at > until and _has_segments(generation, each))
        after = next(((generation, each.at) for each in intact), None) or _first_of(self._later)
        hints = [error.hint, _nearest(before or _last_before(generation), after)]
        if isinstance(error, Mismatch):
            hints.append("--no-verify restores this point in time anyway")
        return type(error)(error.message, hint="; ".join(filter(None, hints)))


def _check(generation: Generation, later: list[Generation]) -> None:
    """Replay a whole generation: from each base backup up to the next one."""
    bases = generation.usable_bases
    # A leader that is replaced before it has stored a base leaves a generation without one.
    needs_none = generation.start is not None and generation.start.first == 1
    if not bases and (not later or needs_none or generation.damage):
        target = _Target(generation, later, NEWEST)
        raise target.refusal(target.no_base_error())
    for base, until in zip(bases, [*(each.at for each in bases[1:]), NEWEST], strict=False):
        with _dry_run_builder(generation) as builder:
            replay = Replay(generation, base, builder)
            replay.is_strict = True
            try:
                replay.run(until)
            except (FileDamaged, Mismatch) as error:
                if not replay.reached:
                    raise
                target = _Target(generation, later, replay.reached + 1)
                target.reached = replay.reached
                raise target.refusal(error) from None
    for base in (each for each in generation.bases[:1] if each not in bases):
        raise _missing_error(generation, base)
    kinds = ("term", "log", "landmarks", "checksums")
    rest = (each for kind in kinds for each in generation.names(kind))
    for _ in generation.read_all([each for each in rest if each not in generation.intact]):
        pass
    for damage in generation.damage.values():
        raise damage
    if bases and later and (lost := _lost_end(generation, later[0])):
        raise lost


def _dry_run_builder(generation: Generation) -> closing[Builder]:
    """Return a builder for all databases that only computes their checksums."""
    builder = Builder(lambda _: ChecksumSink(), lambda _: None)
    builder.set_target(Stamp(NEWEST), generation.timeline)
    return closing(builder)


def _has_segments(generation: Generation, base: BaseBackup) -> bool:
    """Whether the segments that make a base backup consistent are intact."""
    if base.at <= base.transaction_at:
        return True
    try:
        return any(each.transactions[-1].at >= base.at for each in generation.segments(base.index))
    except FileDamaged:
        return False


def _missing_error(generation: Generation, base: BaseBackup) -> ArchiveError:
    """Return the error for the first missing or damaged object that a base backup needs."""
    try:
        with _dry_run_builder(generation) as builder:
            Replay(generation, base, builder).run(base.at)
    except (FileDamaged, Mismatch) as error:
        return error
    return generation.contents.missing(segment_name(generation.number, base.index + 1))


def _predecessor(generation: Generation) -> Generation | None:
    before = generation.previous
    return before.previous if before and before.is_superseded else before


def _has_new_owner(generation: Generation, before: Generation) -> bool:
    own, earlier = generation.term, before.term
    if own is None or earlier is None or own.previous.is_same_log:
        return False
    is_assigned = generation.contents.owner(generation.number) in own.cluster.ids
    return is_assigned or not own.cluster.is_same(earlier.cluster)


def _cause_of_gap(generation: Generation, before: Generation) -> str:
    return _TAKEOVER if _has_new_owner(generation, before) else _GAP


def _follows_gap(generation: Generation, before: Generation) -> bool:
    """Whether transactions between two generations are in neither; also for earlier releases."""
    return generation.start is not None and generation.start.transaction_at > before.end


def _lost_end(generation: Generation, following: Generation) -> FileDamaged | None:
    """Return the error if a generation no longer reaches as far as when the next one began."""
    if not following.term or following.term.previous.end <= generation.end:
        return None
    tail, start = generation.tail.segment, generation.start
    name = segment_name(generation.number, tail.last + 1 if tail else start.first if start else 1)
    return generation.damage.get(name) or generation.contents.missing(name)


def _first_damage(generation: Generation) -> str:
    return next((each.message for each in generation.damage.values()), "")


def _first_of(generations: list[Generation]) -> tuple[Generation, int] | None:
    return next(((each, each.first_at) for each in generations if each.first_at is not None), None)


def _last_before(generation: Generation) -> tuple[Generation, int] | None:
    """Return the last restore point of the generations before one."""
    while (before := _predecessor(generation)) is not None:
        if before.first_at is not None and before.first_at < generation.begun_at:
            return before, min(max(before.first_at, before.end), generation.begun_at - 1)
        generation = before
    return None


def _nearest(before: tuple[Generation, int] | None, after: tuple[Generation, int] | None) -> str:
    """Return the hint for a time that cannot be restored."""
    choices = [
        f"--at {shell_words(show_stamp(each[0].timeline, each[1]))} ({side} it)"
        for each, side in ((before, "before"), (after, "after"))
        if each is not None
    ]
    if not choices:
        return "`dqlite-py history` shows what can be restored"
    return f"the nearest that can be restored: {' and '.join(choices)}"
