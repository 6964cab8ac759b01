"""What a trial has done that allows a restore to refuse a moment. The error has to name it."""

from __future__ import annotations

import re
import time
from dataclasses import dataclass, field

from tests.faults.life.application import LEDGER
from tests.faults.life.files import Damage
from tests.faults.life.model import Moment
from tests.faults.matrix.rig import Host

#: A member says that it has other data than before, and so no history.
COPIED = "has copied|joins as a new member|history in .* starts over"
_TOO_OLD = "does not reach back"
_GAP = "has a gap|lacks a copy"
_REMOVED = "is missing in the archive"  #: while the restore was reading
_DIFFERS = "differ|not been compared"
_ENDED = "before the requested time"
_UNREACHABLE = "exit status 3|lacks the newest"


@dataclass
class Causes:
    """Times are in seconds since 1970. Methods return the name of a cause, or "" for none.

    `keep`: seconds for which the archive has to reach back. `copied`: messages that match `COPIED`.
    """

    keep: float
    copied: list[str]
    damage: list[Damage] = field(default_factory=list)
    repaired: list[Damage] = field(default_factory=list)
    gaps: list[tuple[float, float]] = field(default_factory=list)  #: in which entries were lost
    may_differ: set[str] = field(default_factory=set)  #: members that may lack a write, this round
    expired: float = 0.0  #: until when the trial has removed contents of the archive
    disk_full: float = 0.0  #: when a disk was last full
    founded: float = 0.0  #: since when the members have the same past as the model
    may_be_forked: bool = False  #: during the steps of this round, with production on the main line
    is_store_troubled: bool = False
    is_cluster_troubled: bool = False
    _no_history: dict[str, float] = field(default_factory=dict)  # by message, when it was seen

    def look_at_messages(self) -> None:
        """Note the time of new messages; the more often, the fewer refusals they excuse."""
        while self.copied:
            self._no_history[self.copied.pop()] = time.time()

    def note_repair(self, damage: Damage) -> None:
        """Let some damage excuse no more refusals."""
        self.damage.remove(damage)
        self.repaired.append(damage)

    def was_damaged(self, message: str) -> bool:
        """Whether a message names the file that was damaged last."""
        last = self.damage or self.repaired[-1:]
        return any(each.is_named_in(message) for each in last)

    def has_lost_write(self, message: str) -> bool:
        """Whether a lost write explains an alarm. A right copy must never count as outvoted."""
        if "copies differ" in message:
            return bool(self.may_differ)
        return "copy differs" in message and any(f"member {e}" in message for e in self.may_differ)

    def in_warning(self, name: str, warning: str, *, may_be_late: bool) -> str:
        """Return why a restore may give other rows of a database, with this warning.

        `may_be_late`: the source need not have the moment yet.
        """
        if name == LEDGER and self.may_differ and re.search(_DIFFERS, warning):
            return "a lost write"
        return "the archive's end" if may_be_late and re.search(_ENDED, warning) else ""

    def is_expired(self, moment: Moment) -> bool:
        """Whether retention may have removed a moment from the archive."""
        return moment.at <= max(self.expired, time.time() - self.keep)

    def in_archive(self, moment: Moment, refusal: str, location: str) -> str:
        """Return why the archive need not give a moment."""
        if self.names_damage(refusal):
            return "damage"
        if self.is_expired(moment) and re.search(f"{_TOO_OLD}|{_GAP}|{_REMOVED}", refusal):
            return "expiry"
        is_in_gap = any(first <= moment.at <= last for first, last in self.gaps)
        if is_in_gap and re.search(f"{_GAP}|{_TOO_OLD}", refusal):
            return "gap"
        return "outage" if self.is_store_troubled and location in refusal else ""

    def in_members(self, moment: Moment, refusal: str, hosts: list[Host]) -> str:
        """Return why none of these members need give a moment."""
        self.look_at_messages()
        if self.may_differ and re.search("the copy at .+ differs", refusal):
            return "a copy that differs"
        if self.is_cluster_troubled and re.search(
            f"{_UNREACHABLE}|{_TOO_OLD}|no majority has confirmed", refusal
        ):
            return "outage"
        is_damaged = [any(each.folder == host.directory for each in self.damage) for host in hosts]
        if _TOO_OLD not in refusal and not self.names_damage(refusal):
            return ""
        if "kept_history" in refusal or ("was too full" in refusal and moment.at < self.disk_full):
            return "expiry"
        lacks = [self._has_copied(host, moment) for host in hosts]
        if self.names_damage(refusal) or (len(hosts) > 1 and any(is_damaged)):
            return "damage" if all(map(max, is_damaged, lacks, strict=False)) else ""
        return "new copy" if all(lacks) else ""

    def names_damage(self, message: str) -> bool:
        """Whether a message names a file that is damaged now."""
        return any(each.is_named_in(message) for each in self.damage)

    def _has_copied(self, host: Host, moment: Moment) -> bool:
        messages = self._no_history.items()
        return any(host.address in text and moment.at <= at for text, at in messages)
