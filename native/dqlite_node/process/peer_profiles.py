"""Shows a member's profile to others, and reads theirs, again and again."""

from __future__ import annotations

import math
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from dqlite_dbapi import Error, __version__
from dqlite_dbapi.protocol.profile import Profile, differences
from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.binding import libdqlite
from dqlite_node.binding.tunnels import tls_method
from dqlite_node.cluster.chunk_support import Takers
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.cluster.membership.fencing import Answers, Succession
from dqlite_node.cluster.membership.shared_settings import (
    first_voters,
    shared_settings,
    wanted_voters,
    without_credentials,
)
from dqlite_node.data.copy_status import Finding
from dqlite_node.data.directory.contents import MIB, DiskSpace, folder_size
from dqlite_node.data.directory.state_files import HISTORY
from dqlite_node.gate.accounts import Accounts
from dqlite_node.gate.rights import redacted
from dqlite_node.periodic import PeriodicTask
from dqlite_node.settings import Settings

INTERVAL = 5.0  #: seconds between two rounds of questions
TIMEOUT = 2.0  #: seconds in which a peer has to answer
MAX_THREADS = 16
MAX_TROUBLE = 4000  #: characters in the profile, which has to fit into one short response

_log = get_logger("dqlite_node")


class PeerWatch:
    """Passes the peers' profiles to `succession`, and logs the settings in which they differ.

    It also tells libdqlite what large transactions depend on: who takes parts, and the disk's room.
    """

    def __init__(
        self,
        settings: Settings,
        members: MemberList,
        member_id: int,
        stopping: threading.Event,
        accounts: Accounts | None = None,
    ) -> None:
        """NodeStartError if a file in the directory is damaged. `stopping` ends the thread.

        `accounts`: who may log in, if the member has a secret.
        """
        self.succession = Succession(settings, members, member_id)
        self._settings = settings
        self._members = members
        self._id = member_id
        self._accounts = accounts
        self._shown_access = self._access(), tls_method()
        self._task = PeriodicTask(
            "peers",
            self._step,
            lambda _: INTERVAL,
            log_prefix=f"member {settings.address} cannot ask its peers",
            stopping=stopping,
        )
        self._shared: dict[str, str] = {}
        self._foreign: set[str] = set()  # addresses at which another cluster has answered
        self._is_replacing = self._is_founding = self._is_unchecked = self._refuses_clients = False
        self._finding = Finding()
        self.conflict = ""  #: which listed addresses serve another cluster, and what to do
        self._logged: dict[str, str] = {}
        self._trouble = self._warning = ""
        self._publishing = threading.Lock()  # or an older profile could replace a newer one
        self._takers = Takers(Path(settings.data_dir))
        self._takers.see(member_id, takes_parts=True)
        self._told: dict[int, bool] = {}  # to libdqlite, or by it
        self._telling = threading.Lock()
        self._wanted: set[str] = set()  # addresses of members of which that is not known
        self._history = (0, -math.inf)  # its bytes, and the disk's free ones when they were counted
        self._history_state: tuple[int, int] | None = None

    def profile(self) -> Profile:
        """Return what the member says about itself."""
        access, users_revision = self._access()
        return Profile(
            id=self._id,
            settings=self._shared,
            voters=wanted_voters(self._settings),
            origin=self.succession.origin,
            halt=self.succession.halt,
            parts={str(member): record for member, record in self._takers.records.items()},
            trouble=self._trouble,
            is_replacing=self._is_replacing,
            first_voters=first_voters(self._settings),
            is_founding=self._is_founding,
            is_undecided=self._finding.is_undecided,
            abstains=self._finding.abstains,
            is_withheld=self._finding.is_withheld,
            outvoted_in=self._finding.outvoted_in,
            warning=self._warning,
            is_suspect=self._finding.is_suspect,
            is_unchecked=self._is_unchecked,
            refuses_clients=self._refuses_clients,
            access=access,
            users_revision=users_revision,
            release=__version__,
            tls_method=tls_method(),
        )

    def _access(self) -> tuple[str, int | None]:
        """Return who gets in, and the revision of the users; see `Profile`."""
        if (accounts := self._accounts) is None:
            return "open" if self._settings.tls is None else "secured", None
        return "half" if accounts.is_open else "secured", accounts.table.revision

    def show_trouble(self, trouble: str) -> None:
        """Put the member's trouble into its profile, which every client can read; "" ends it."""
        self._trouble = without_credentials(trouble)[:MAX_TROUBLE]
        if self._shared:  # otherwise only the waiting room has run, which asks for the profile
            self.publish()

    def publish(self) -> None:
        """Let libdqlite answer with the profile; call it before libdqlite runs."""
        with suppress(Error):  # functions that cannot be loaded keep libdqlite from starting
            self._shared = self._shared or shared_settings(self._settings)
        self._exchange_takers()
        with self._publishing:
            profile = self.profile()
            libdqlite.set_profile(profile.to_json(), redacted(profile).to_json())

    def announce(self, is_replacing: bool) -> None:
        """Tell the peers whether this member takes a new copy."""
        self._is_replacing = is_replacing
        self.publish()

    def show_finding(self, finding: Finding, is_unchecked: bool, refuses_clients: bool) -> None:
        """Tell those who copy or compare what is known about this member's copy."""
        state = finding, is_unchecked, refuses_clients
        if state != (self._finding, self._is_unchecked, self._refuses_clients):
            self._finding, self._is_unchecked, self._refuses_clients = state
            if self._shared:
                self.publish()

    def show_warning(self, warning: str) -> None:
        """Put a warning for the cluster's status into the profile; "" ends it."""
        if (warning := warning[:MAX_TROUBLE]) != self._warning:
            self._warning = warning
            if self._shared:
                self.publish()

    def show_founding(self, is_founding: bool) -> None:
        """Let applications wait, or let them in; clients see that in the profile."""
        if is_founding != self._is_founding:
            libdqlite.set_founding(is_founding)
            self._is_founding = is_founding
            if self._shared:
                self.publish()

    def tick(self, space: DiskSpace) -> None:
        """Call this several times a second, with the disk's free space."""
        if not self._shared:  # libdqlite has not run
            return
        # The history gives way.
        libdqlite.note_room(space.free, space.limit - self._history_size(space.free))
        before, self._shown_access = self._shown_access, (self._access(), tls_method())
        if self._exchange_takers() or self._shown_access != before:
            self.publish()
        with suppress(OSError):  # a full disk: the next call tries again
            self._takers.store(self._members.ids)
        wanted = {each.address for each in self._members.members if each.id not in self._told}
        wanted.add(libdqlite.stranger())
        if wanted - self._wanted - {""}:
            self._task.wake()
        self._wanted = wanted

    def _history_size(self, free: int) -> int:
        """Return its bytes; they are counted again if it may be what has changed the free space."""
        size, counted_at = self._history
        if abs(free - counted_at) > MIB:
            folder = Path(self._settings.data_dir, HISTORY)
            state = None
            with suppress(OSError):
                state = libdqlite.committed(), folder.stat().st_mtime_ns
            if state != self._history_state:
                size = folder_size(folder)
                self._history, self._history_state = (size, free), state
        return size

    def _exchange_takers(self) -> bool:
        """Let libdqlite and the records tell each other their news; whether there were some."""
        with self._telling:
            for member, takes_parts in libdqlite.takers().items() - self._told.items():
                self._takers.see(member, takes_parts=takes_parts)
            known, before = self._takers.known, self._told
            for member, takes_parts in known.items() - before.items():
                libdqlite.note_taker(member, takes_parts)
            self._told = known
            return known != before

    def start(self) -> None:
        """Begin to ask the peers, in a thread."""
        self._task.start()

    def hurry(self, address: str = "") -> None:
        """Ask at once, unless the last round has already found another cluster at `address`."""
        if address not in self._foreign:
            self._task.wake()

    def ask(self, *strangers: str) -> Answers:
        """Ask all peers at the same time, and those at further addresses."""
        addresses = [*filter(None, dict.fromkeys((*self.succession.addresses, *strangers)))]
        if not addresses:
            return {}
        with ThreadPoolExecutor(min(len(addresses), MAX_THREADS)) as pool:
            return dict(zip(addresses, pool.map(self._ask, addresses), strict=True))

    def _ask(self, address: str) -> Profile | Error:
        try:
            peer = self._members.client(TIMEOUT).profile(address)
        except Error as error:
            return error
        self.succession.hear(address, peer)  # now: another peer may take seconds
        self._hear_of_parts(address, peer)
        return peer

    def _hear_of_parts(self, address: str, peer: Profile) -> None:
        """Note whether the peer takes parts, and what it knows of others."""
        if not self._shared or self._members.is_other_cluster(peer.members):
            return
        if not peer.parts:
            for each in self._members.members:
                if each.address == address:
                    self._takers.see(each.id, takes_parts=False)
        elif self._members.has(peer.id, address) or address == libdqlite.stranger():
            self._takers.merge(peer.parts)
            self._takers.see(peer.id, takes_parts=True)
            self._takers.see(self._id, takes_parts=True)
        self._exchange_takers()

    def _step(self) -> float:
        if self._shared and not self.succession.is_replaced:  # `_shared`: libdqlite has run
            self.compare()
        return INTERVAL

    def compare(self) -> None:
        """Ask the peers which cluster they belong to, and with which settings."""
        answers = self.ask(libdqlite.stranger())  # which the list of members may not have yet
        peers = {address: each for address, each in answers.items() if isinstance(each, Profile)}
        self.publish()  # with the origin, if a peer has told it
        is_foreign = self._members.is_other_cluster
        self._foreign = {address for address, each in peers.items() if is_foreign(each.members)}
        conflicts = [a for a, each in peers.items() if self._members.is_conflict(a, each)]
        self.conflict = _conflict(self._settings, conflicts) if conflicts else ""
        shown = {a: each.settings for a, each in peers.items() if self._members.has(each.id, a)}
        found = differences({self._settings.address: self._shared, **shown})
        for name, warning in found.items():
            if warning != self._logged.get(name):
                _log.warning("member %s: %s", self._settings.address, warning)
        self._logged = found


def _conflict(settings: Settings, addresses: list[str]) -> str:
    return (
        f"another cluster, with databases of its own, serves at {', '.join(sorted(addresses))},"
        f" which is in this member's list of addresses. {settings.address} has other data, in"
        f" {settings.data_dir}, and the two are never merged: correct the list, or keep the data"
        " of one cluster and start the other machines with empty directories"
    )
