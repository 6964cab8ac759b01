"""Reports changes of a member's status to its log, its profile and the attached processes."""

import logging
from collections.abc import Callable

from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.channel import NO_SPACE, SERVING
from dqlite_node.pinned_directory import with_real_path
from dqlite_node.process.peer_profiles import PeerProfiles

SEPARATOR = "; also, "  #: between the problems in a member's `trouble`

_log = get_logger("dqlite_node")


class StatusReporter:
    """Holds `phase` (SERVING, JOINING, NO_SPACE or REPLACED) and `trouble` (all known problems)."""

    def __init__(self, address: str, peers: PeerProfiles, report: Callable[..., None]) -> None:
        # Assigning these two reports nothing until `update`.
        self.phase = SERVING
        self.trouble = ""
        self._address = address
        self._peers = peers
        self._report = report
        self._reported = ("", "", False)
        self._logged: set[str] = set()

    def start_without_space(self, problem: str) -> None:
        """Log that the disk is too full for the member to start."""
        self.phase = NO_SPACE
        self.trouble = problem
        self._logged = {problem}
        _log.error("member %s is waiting: %s", self._address, problem)

    def update(
        self, phase: str, problems: list[str], *, routine: set[str], caught_up: bool, conflict: str
    ) -> None:
        """Report the status if it has changed. New problems are warnings, unless in `routine`."""
        problems = [*filter(None, dict.fromkeys(problems))]
        trouble = with_real_path(SEPARATOR.join(problems))
        status = (phase, trouble, caught_up)
        if status == self._reported:
            return

        self.phase = phase
        self.trouble = trouble
        self._reported = status
        for problem in problems:
            if problem not in self._logged:
                level = logging.INFO if problem in routine else logging.WARNING
                _log.log(level, "member %s, %s: %s", self._address, phase, problem)
        self._logged = set(problems)

        self._peers.set_trouble(trouble)  # first: the parent may ask for the status at once
        self._report(phase=phase, trouble=trouble, has_caught_up=caught_up, conflict=conflict)
