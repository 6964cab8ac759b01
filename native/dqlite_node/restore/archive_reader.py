"""Restores from an archive: picks the generation and base backup for a time, or says why not.

README.md has the rules.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from itertools import chain, zip_longest
from os import PathLike

from dqlite_dbapi.util.escaping import get_logger, shell_words
from dqlite_node.archive.branches import (
    Branch,
    Forked,
    branches,
    describe_fork,
    describe_given_up,
    kept_branches,
    split_location,
    undecided,
)
from dqlite_node.archive.generation import Generation
from dqlite_node.archive.objects import MAIN, BaseBackup, Objects, Previous, index_of, segment_name
from dqlite_node.archive.owner import source_of
from dqlite_node.archive.restore_points import NEWEST, Stamp, show_stamp
from dqlite_node.data.lineage import Source
from dqlite_node.data.log.packed_segment import Landmark
from dqlite_node.errors import ArchiveError, FileDamaged
from dqlite_node.restore.chosen_side import Part, main_line_parts, parts
from dqlite_node.restore.database_builder import Builder, Period
from dqlite_node.restore.replay import Mismatch, Replay
from dqlite_node.restore.streaming_checksum import ChecksumSink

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
        self._parent = parent
        self._name = branch
        super().__init__(parent if branch == MAIN else location, key_file, timeout)
        self._only_reads = True

    def restore(self, until: int, builder: Builder) -> None:
        """Rebuild the databases as they were at `until`, in microseconds since 1970.

        If that is impossible, the error's hint names the nearest restore points. See also
        `Builder.set_target`.
        """
        others, kept = self._forks()
        remaining = self._parts(kept)
        later: list[Generation] = []
        if until >= NEWEST:
            self._check_not_closed()
            later, remaining = _split_empty(remaining)
            for each in later:
                text = (
                    "generation %d of the archive has no commit, so the one before it is restored"
                )
                _log.warning(text, each.number)

        for generation, first, last in remaining:
            timestamp = builder.set_target(until, generation.timeline)
            if timestamp > last:
                raise self._given_up_error(later[::-1])
            if timestamp < first:
                continue
            if generation.begun_at <= timestamp:
                if any(each.since < timestamp for each in undecided(self, others, kept)):
                    raise self._forked(others)
                if generation.contents is self:
                    self._warn_of_branches(others, generation, timestamp)
                _Target(generation, later[::-1], timestamp).restore(builder)
                return
            later.append(generation)

        raise ArchiveError(
            f"the archive {self.location} does not reach back so far",
            hint=_nearest(None, _first_of(later[::-1])),
        )

    def _forks(self) -> tuple[list[Branch], dict[int, Branch]]:
        """Return all branches, and `kept_branches`, or none if the location names a branch."""
        others = [] if self._name else branches(self)
        return others, kept_branches(self, others)

    def _parts(self, kept: dict[int, Branch]) -> Iterator[Part]:
        return main_line_parts(self) if self._name == MAIN else parts(self, kept)

    def _check_not_closed(self) -> None:
        """Raise ArchiveError for a closed branch: it does not get the newest commits."""
        if self._name in ("", MAIN) or not self.exists("closed"):
            return

        hint = f"for the newest commits, restore {shell_words(self._parent)}"
        if (last := Generation.newest(self)) and last.end:
            end = shell_words(show_stamp(last.timeline, last.end))
            hint += f"; for this branch's last commit, use --at {end}"
        raise ArchiveError(f"the branch {self.location} was closed when its fork ended", hint=hint)

    def _given_up_error(self, later: list[Generation]) -> ArchiveError:
        main_line = shell_words(self.location_of(MAIN))
        return ArchiveError(
            f"the archive {self.location} may have been forked by that time, and the branch that"
            " was kept does not reach back so far",
            hint=f"{_nearest(None, _first_of(later))}; {main_line} has the side that was given up,"
            " and any past that both sides share",
        )

    def _warn_of_branches(self, others: list[Branch], main: Generation, timestamp: int) -> None:
        """Warn if a closed branch has other commits than a generation of the main line."""
        for each in others:
            if each.since < timestamp and main.number <= each.closed:
                last = Generation.newest(self.branch(each.name))
                # A main line that was not chosen is in doubt until the assigned generation begins.
                if last and (timestamp <= last.end or self.owner(each.closed + 1)):
                    _log.warning(
                        "the archive was forked at that time: for the commits of %s, restore %s",
                        last.writer(), last.contents.location,
                    )  # fmt: skip

    def _forked(self, others: list[Branch]) -> Forked:
        hint = "to read one of these branches, name it in place of the archive"
        return Forked("\n".join(describe_fork(self, others)), hint=hint)

    def source(self) -> Source:
        """Return the archive's owner, and how far it has written."""
        return source_of(self._newest_side())

    def is_secured(self) -> bool:
        """See `Objects`."""
        side = self._newest_side()
        return super().is_secured() or (side is not self and side.is_secured())

    def _newest_side(self) -> Objects:
        """Return the main line; or the kept branch, until its cluster has taken that over."""
        for following, branch in self._forks()[1].items():
            if following > max(self.generations(), default=0):
                return self.branch(branch.name)
        return self

    def periods(self, limit: int) -> list[Period]:
        """Return the restorable periods, with at least the `limit` newest landmarks; log damage."""
        periods: list[Period] = []
        damage: list[FileDamaged] = []
        others, kept = self._forks()
        chosen = [each for each in self._parts(kept) if each.generation.begun_at <= each.last]
        for part, before in zip_longest(chosen, (each.generation for each in chosen[1:])):
            if period := _period(part, before, limit):
                periods.insert(0, period)
                limit -= len(period.landmarks)
            damage += part.generation.damage.values()

        if damage and not periods:
            raise damage[0]
        for each in damage:
            _log.warning("%s", each.message)
        fork = describe_fork(self, undecided(self, others, kept))
        for line in (*describe_given_up(self, others, kept), *fork):
            _log.warning("%s", line)
        return periods

    def check(self) -> int:
        """Read and restore everything, without writing it; return the number of objects.

        Raises ArchiveError for the first problem.
        """
        others, kept = self._forks()
        if undecided(self, others, kept):
            raise self._forked(others)

        count = 0
        later, remaining = _split_empty(self._parts(kept))
        for generation, _, _ in remaining:
            count += _check_live(generation, later[::-1])
            later.append(generation)
        return count


def _split_empty(newest_first: Iterator[Part]) -> tuple[list[Generation], Iterator[Part]]:
    """Return the newest generations that have no commit, and the other parts.

    A leader that fails right after it has begun a generation leaves one. It still counts if its
    start shows that the cluster had commits which the archive lacks.
    """
    empty: list[Part] = []
    for part in newest_first:
        if part.generation.is_empty:
            empty.append(part)
        elif any(_follows_gap(each.generation, part.generation) for each in empty):
            return [], chain(empty, [part], newest_first)
        else:
            return [each.generation for each in empty], chain([part], newest_first)
    return [], iter(empty)


def _period(part: Part, before: Generation | None, limit: int) -> Period | None:
    """Return what can be restored of a part, with at least the `limit` newest landmarks."""
    generation = part.generation
    if generation.first_at is None:
        return None
    first = max(generation.first_at, part.first)
    last = int(min(max(first, generation.end), part.last))
    if last < first:
        return None

    notable: list[Landmark] = []
    begun_at = max(generation.begun_at, part.first)  # the parts before have what is older
    if limit > 0:
        for batch in generation.landmarks():
            notable += [each for each in batch if begun_at <= each.at <= part.last]
            if len(notable) >= limit:
                break

    cause = ""
    if before is not None and _follows_gap(generation, before):
        cause = _cause_of_gap(generation, before)
    is_new = before is not None and _has_new_owner(generation, before)
    return Period(first, last, notable, generation.timeline, cause, is_new, generation.writer())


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
        if self._until >= NEWEST:
            return

        generation = self._generation
        following = next(iter(self._later), None)
        end = max(generation.end, generation.first_at or 0, builder.reached.at)
        previous = _recorded_end(generation, following) if following else Previous()
        if max(end, previous.gap) < self._until and not previous.is_same_log:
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
        for base in (each for each in generation.newest_usable_first() if each.at <= self._until):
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
        own = self._generation
        before = _predecessor(self._generation)
        yield own

        if (
            own.term
            and before
            and before.term
            and own.term.cluster.is_same(before.term.cluster)
            and self._until <= before.end
        ):
            yield before

        if self._later:
            following = self._later[0]
            if _recorded_end(own, following).is_same_log and self._until <= following.end:
                yield following

    def _gap_error(self) -> ArchiveError | None:
        """Return an error if transactions between the generation's end and the target are lost."""
        generation = self._generation
        if not self._later or self._until <= generation.end or not generation.usable_bases:
            return None

        following = self._later[0]
        if (error := _lost_end(generation, following)) is not None:
            return error

        complete = _recorded_end(generation, following).gap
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
        # A leader begins the next generation at the start of one whose only base is damaged.
        for each in self._generations():
            if each is generation or not each.usable_bases:
                for error in each.damage.values():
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
        generation = self._generation
        until = self._until
        reached = self.reached
        bases = generation.usable_bases
        first = generation.first_at

        before = (generation, reached) if first is not None and first <= reached else None
        intact = (each for each in bases if each.at > until and _has_segments(generation, each))
        after = next(((generation, each.at) for each in intact), None) or _first_of(self._later)

        hints = [error.hint, _nearest(before or _last_before(generation), after)]
        if isinstance(error, Mismatch):
            hints.append("--no-verify restores this point in time anyway")
        return type(error)(error.message, hint="; ".join(filter(None, hints)))


def _check_live(generation: Generation, later: list[Generation]) -> int:
    """Check a generation that retention may shorten meanwhile; return the number of objects."""
    while True:
        oldest = _oldest(generation)
        try:
            _check(generation, later)
        except ArchiveError:
            if _oldest(generation) == oldest:
                raise
            # What is missing was removed meanwhile, since it had become too old.
            generation = Generation(generation.contents, generation.number, generation.previous)
        else:
            return len(generation.intact)


def _oldest(generation: Generation) -> tuple[list[str], list[int]]:
    """Return the first base and the first entry. Retention changes them, but merging does not."""
    archive = generation.contents
    number = generation.number
    segments = archive.segment_names(number, 0, 1)
    return archive.names(f"{number:06}/base/", "", 1), [*map(index_of, segments)]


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

    if generation.bases and generation.bases[0] not in bases:
        raise _missing_error(generation, generation.bases[0])

    # Reading the remaining objects adds their errors to `generation.damage`.
    kinds = ("term", "log", "landmarks", "merged", "merged-landmarks", "checksums")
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
    own = generation.term
    earlier = before.term
    if own is None or earlier is None or own.previous.is_same_log:
        return False
    is_assigned = generation.contents.owner(generation.number) in own.cluster.ids
    return is_assigned or not own.cluster.is_same(earlier.cluster)


def _cause_of_gap(generation: Generation, before: Generation) -> str:
    return _TAKEOVER if _has_new_owner(generation, before) else _GAP


def _follows_gap(generation: Generation, before: Generation) -> bool:
    """Whether transactions between two generations are in neither; this needs no terms."""
    return generation.start is not None and generation.start.transaction_at > before.end


def _recorded_end(generation: Generation, following: Generation) -> Previous:
    """Return what the next generation records of one.

    The record is empty if the next generation is in another branch.
    """
    is_same_branch = following.contents is generation.contents
    return following.term.previous if following.term and is_same_branch else Previous()


def _lost_end(generation: Generation, following: Generation) -> FileDamaged | None:
    """Return the error if a generation no longer reaches as far as when the next one began."""
    if _recorded_end(generation, following).end <= generation.end:
        return None

    tail = generation.tail.segment
    start = generation.start
    if tail:
        first = tail.last + 1
    elif start:
        first = start.first
    else:
        first = 1

    name = segment_name(generation.number, first)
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
