"""Tracks damaged pages in a member's base, and overwrites them with intact ones from its peers.

The base is derived from the log. Log, term and vote stay as they are, so the member forgets nothing
that it has promised, and needs no leader: one member that has the page is enough, even if that one
has other damage.
"""

from __future__ import annotations

import os
import time
from array import array
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import chain, groupby, islice
from pathlib import Path

from dqlite_dbapi import Client, Error, NotSupportedError, Profile
from dqlite_dbapi.protocol.login import is_refusal
from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.binding.libdqlite import page_sums
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.cluster.replica.page_copy import PageCopy, Pages
from dqlite_node.cluster.replica.trust_rules import is_source
from dqlite_node.data.base.database_file import DatabaseFile
from dqlite_node.data.base.reader import SUM
from dqlite_node.data.checkpoint.apply import Base
from dqlite_node.data.checkpoint.page_check import (
    Damage,
    StoredDatabase,
    compare_at_start,
    compare_suspect,
    write_suspicion,
)
from dqlite_node.data.history.store import History
from dqlite_node.data.log.reader import LocalFiles
from dqlite_node.data.log.snapshots import newest_snapshot
from dqlite_node.errors import NodeError, NodeStartError
from dqlite_node.settings import Settings

BATCH_SIZE = 4096  #: pages that are asked for, and held in memory
TIMEOUT = 5.0  #: seconds for each answer of another member
IO_ERROR_GRACE = 10.0  #: seconds for an error of the disk to pass, before it counts as damage
MIN_PAUSE = 0.5  #: seconds between two attempts, at least
BACKOFF = 4  #: a pause is this multiple of the duration of the attempt before it
_NO_SUM = b"\xff" * SUM  #: see `_resize`

_log = get_logger("dqlite_node")


class PageRepairer:
    """Repairs one member's pages. Hold the checkpointer's lock for each call, once that runs.

    `trouble` says what is damaged and why it is not repaired yet, or is "". `needs_copy`: the last
    attempt has shown that single pages do not help.
    """

    def __init__(
        self, settings: Settings, members: MemberList, abstain: Callable[[], None] = lambda: None
    ) -> None:
        """`abstain` is called before the member takes pages that its own files do not confirm."""
        self._abstain = abstain
        self.trouble = ""
        self.needs_copy = False

        self._settings = settings
        self._members = members
        self._directory = Path(settings.data_dir)
        self._base = Base(self._directory, history=History.of(settings))
        self._damaged: dict[str, Damage] = {}  # by database
        self._failure = ""  # why the last attempt has failed
        self._since = 0.0  # monotonic
        self._next_attempt = 0.0  # monotonic

    @property
    def damage(self) -> Damage | None:
        """The first damage that is known."""
        return next(iter(self._damaged.values()), None)

    @property
    def is_alone(self) -> bool:
        """Whether the cluster has no other member."""
        return not self._others()

    def examine(self, *, is_alone: bool = False) -> None:
        """Check the files before libdqlite runs.

        Raises NodeStartError if they are damaged and the member has no peers.
        """
        is_alone = is_alone or self.is_alone
        self._damaged.clear()

        # The start itself names what else is wrong with the directory.
        with suppress(NodeError, OSError):
            record = self._base.checkpoint
            snapshot, _ = newest_snapshot(self._directory) or (0, None)
            if max(record.begun, snapshot) > record.index and any(compare_at_start(self._base)):
                with self._base.as_snapshot():  # rewrites pages that a crash may have torn
                    pass

            faults = compare_at_start(self._base)
            if is_alone:  # one fault decides, and the start may be repeated every few seconds
                suspect = compare_suspect(self._base)
                if suspect:
                    faults = chain([suspect], faults)
                faults = islice(faults, 1)
            for name, group in groupby(faults, lambda each: each.file.name):
                self._set_damage(name, Damage.of(group))
            self._publish()

        if is_alone and (damage := self.damage):
            raise NodeStartError(
                f"member did not start (data directory {self._directory}): {damage}",
                address=self._settings.address,
                hint=damage.hint,
            )

    def confirm(self, database: str, pages: Iterable[int]) -> bool:
        """Recheck suspect pages while no checkpoint runs; return whether one is damaged."""
        record = self._base.checkpoint
        if record.begun > record.index:  # a checkpoint has failed, and will be repeated
            return False

        file = StoredDatabase.at(self._base, database)
        known = self._damaged.get(database)
        damage = file.compare_again(pages) if file else None
        if damage is None:
            return False

        if known is not None:
            damage = replace(known, pages=array("I", sorted({*known.pages, *damage.pages})))
        self._set_damage(database, damage)
        self._publish()
        return True

    def repair(self) -> None:
        """Try to repair all known damage, unless the last attempt was too recent."""
        start = time.monotonic()
        record = self._base.checkpoint
        if start < self._next_attempt or record.begun > record.index:
            return

        self.needs_copy = False
        try:
            for name, known in list(self._damaged.items()):
                # The disk may work again, or a checkpoint may have overwritten the pages.
                damage = self._compare_again(name, known.pages)
                if damage and damage.is_unreadable and start < self._since + IO_ERROR_GRACE:
                    self._failure = "it is waiting to see whether the error is temporary"
                elif damage and not self.is_alone:
                    self._set_damage(name, self._repair(damage))
        except OSError as error:
            self._failure = f"it cannot write them: {error}"
            self.needs_copy = True
        finally:
            now = time.monotonic()
            if self._damaged:
                self._next_attempt = now + max(MIN_PAUSE, BACKOFF * (now - start))
            else:
                self._next_attempt = 0.0
            self._publish()

    def lost_file(self) -> Damage | None:
        """Return the damage of a database that lacks one of its two files."""
        for name, damage in self._damaged.items():
            file = StoredDatabase.at(self._base, name)
            if file is not None and not file.exists:
                return damage
        return None

    def has_only_other_programs(self) -> bool:
        """Whether members answer, but none of them serves its files."""
        has_refused = False
        refusals: list[str] = []
        for client, address, _ in self._sources(refusals):
            try:
                client.files(address)
            except Error as error:
                has_refused = isinstance(error, NotSupportedError)
                if has_refused:
                    continue
            return False
        return has_refused and not refusals

    def _compare_again(self, database: str, pages: Iterable[int]) -> Damage | None:
        file = StoredDatabase.at(self._base, database)
        damage = file.compare_again(pages) if file else None
        self._set_damage(database, damage)
        return damage

    def _set_damage(self, database: str, damage: Damage | None) -> None:
        if damage is None:
            self._damaged.pop(database, None)
            return
        if database not in self._damaged:
            self._since = time.monotonic()
            _log.error("member %s has damaged pages: %s", self._settings.address, damage)
        self._damaged[database] = damage

    def _publish(self) -> None:
        damage = self.damage
        write_suspicion(self._base, damage)
        if damage is None:
            self.trouble = ""
            self._failure = ""
            self.needs_copy = False
        elif self._failure or self.is_alone:
            reason = self._failure or "there is no other member"
            self.trouble = f"it has damaged pages: {damage}; {reason}; {damage.hint}"
        else:
            self.trouble = f"it has damaged pages: {damage}; it asks the other members for them"

    def _repair(self, damage: Damage) -> Damage | None:
        """Repair one database, and return the damage that remains."""
        file = damage.file
        pages = damage.pages
        if 1 in pages[:1] and not self._replace(file, [1]):
            return damage

        count = file.page_count()  # needs an intact first page
        if _resize(file, count) or 1 in pages[:1]:
            current = Damage.of(file.compare_all())
            pages = current.pages if current else pages[:0]

        for start in range(0, len(pages), BATCH_SIZE):
            if not self._replace(file, pages[start : start + BATCH_SIZE]):
                break

        remaining = file.compare_again(pages)
        if remaining is None:
            text = "member %s has repaired %s (database %s) with pages of the other members"
            _log.warning(text, self._settings.address, file.path, file.name)
        return remaining

    def _replace(self, file: StoredDatabase, numbers: Sequence[int]) -> bool:
        """Write as many of these pages as the others have. Returns whether all are good now."""
        pages = self._fetch(file, numbers)
        if pages:
            with DatabaseFile(file.path) as target:
                for number, page in sorted(pages.items()):
                    target.write(number, page)

        if len(pages) < len(numbers):
            return False
        remaining = file.compare_again(numbers)
        if remaining is not None and not set(remaining.pages).isdisjoint(numbers):
            self._failure = "the disk does not keep what is written there"
            self.needs_copy = True
            return False
        return True

    def _fetch(self, file: StoredDatabase, numbers: Sequence[int]) -> Pages:
        """Fetch pages; prefer those that equal the member's own page or match its checksum."""
        pages: Pages = {}
        unproven: Pages = {}
        own = {number: file.read_both(number, 1) for number in numbers}
        unprovable = {n for n, (_, stored) in own.items() if stored in (b"", _NO_SUM)}

        has_answer = False
        refusals: list[str] = []
        self._failure = "no other member answers"
        missing = numbers

        for client, address, peer in self._sources(refusals):
            copy = PageCopy(client, address, LocalFiles(self._directory))
            try:
                fetched = copy.fetch(file.name, missing, self._base.checkpoint.index)
            except NotSupportedError:
                self._failure = f"{address} is a plain libdqlite member, and cannot copy pages"
                continue
            except Error as error:
                self._failure = f"{address}: {error.message}"
                continue

            for number, page in fetched.items():
                own_page, own_sum = own[number]
                if page == own_page or page_sums(page) == own_sum:
                    pages[number] = page
                elif is_source(peer, address):
                    unproven.setdefault(number, page)
            has_answer = True

            # Without a stored checksum, an unproven page is accepted and not asked for again.
            missing = sorted({*numbers} - {*pages} - (unprovable & {*unproven}))
            if not missing:
                break

        if unproven.keys() - pages.keys():
            self._abstain()
        pages = unproven | pages

        if len(pages) == len(numbers):
            self._failure = ""
        elif has_answer:
            self._failure = "the members that answer do not have them"
            self.needs_copy = True
        elif refusals:
            self._failure = "; ".join(refusals)
        return pages

    def _others(self) -> list[str]:
        """Return the addresses of the other members, those with the newest files first."""
        listed = sorted(self._members.members, key=lambda each: each.role)
        return [each.address for each in listed if each.address != self._settings.address]

    def _sources(self, refusals: list[str]) -> Iterator[tuple[Client, str, Profile]]:
        """Yield the other members that answer and belong to this cluster; add to `refusals`."""
        members = self._members
        for address in self._others():
            client = members.client(TIMEOUT)
            try:
                peer = client.profile(address)
            except Error as error:
                if is_refusal(error):
                    refusals.append(f"{address}: {error.message}")
                continue

            # One that is damaged itself reports its id, but no members.
            if peer.members:
                is_ours = not members.is_other_cluster(peer.members)
            else:
                is_ours = members.has(peer.id, address)
            if is_ours and not peer.halt:
                client.reads_withheld = peer.is_withheld
                yield client, address, peer


def _resize(file: StoredDatabase, count: int) -> bool:
    """Resize the database and its checksums to `count` pages; return whether either changed.

    New checksums are invalid, so that a hole does not pass for a page of zeros.
    """
    missing = count * SUM - (file.sums_path.stat().st_size if file.sums_path.exists() else 0)
    if not missing and file.is_whole(count):
        return False

    if missing > 0:
        with file.sums_path.open("ab") as sums:
            sums.write(b"\xff" * missing)
            sums.flush()
            os.fsync(sums.fileno())
    with DatabaseFile(file.path) as target:
        target.resize(count)
    return True
