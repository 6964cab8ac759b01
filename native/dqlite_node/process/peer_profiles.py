"""Publishes a member's profile, and polls those of its peers."""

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
from dqlite_node.binding.tls_handoff import tls_method
from dqlite_node.cluster.chunk_support import ChunkSupport
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.cluster.membership.fencing import Answers, Fencing
from dqlite_node.cluster.membership.shared_settings import (
    first_voters,
    shared_settings,
    wanted_voters,
    without_credentials,
)
from dqlite_node.data.directory.contents import MIB, DiskSpace, folder_size
from dqlite_node.data.directory.file_names import HISTORY
from dqlite_node.data.verification_result import CopyStatus
from dqlite_node.gate.accounts import Accounts
from dqlite_node.gate.rights import redacted
from dqlite_node.periodic import PeriodicTask
from dqlite_node.settings import Settings

INTERVAL = 5.0  #: seconds between polls
TIMEOUT = 2.0  #: seconds in which a peer has to answer
MAX_THREADS = 16
MAX_TROUBLE = 4000  #: characters in the profile, which has to fit into one short response

_log = get_logger("dqlite_node")


class PeerProfiles:
    """Passes the peers' profiles to `fencing`, and logs the settings in which they differ.

    It also gives libdqlite what large transactions depend on: chunk support and free disk space.
    """

    def __init__(
        self,
        settings: Settings,
        members: MemberList,
        member_id: int,
        stopping: threading.Event,
        accounts: Accounts | None = None,
    ) -> None:
        """Load the stored state. Raises NodeStartError if a file in the directory is damaged.

        `stopping` ends the thread. `accounts`: who may log in, if the member has a secret.
        """
        self.fencing = Fencing(settings, members, member_id)
        self._settings = settings
        self._members = members
        self._id = member_id
        self._accounts = accounts
        self._last_access = self._access(), tls_method()
        self._task = PeriodicTask(
            "peers",
            self._step,
            lambda _: INTERVAL,
            log_prefix=f"member {settings.address} cannot ask its peers",
            stopping=stopping,
        )

        self._shared: dict[str, str] = {}
        self._foreign: set[str] = set()  # addresses at which another cluster has answered
        self._is_replacing = False
        self._is_bootstrapping = False
        self._is_unchecked = False
        self._refuses_clients = False
        self._status = CopyStatus()
        self.conflict = ""  #: which listed addresses serve another cluster, and what to do
        self._logged: dict[str, str] = {}
        self._trouble = ""
        self._warning = ""
        self._publish_lock = threading.Lock()  # or an older profile could replace a newer one

        self._support = ChunkSupport(Path(settings.data_dir))
        self._support.observe(member_id, is_supported=True)
        self._synced: dict[int, bool] = {}  # the chunk support that libdqlite knows
        self._sync_lock = threading.Lock()
        self._unknown: set[str] = set()  # addresses of members whose support is unknown

        self._history = (0, -math.inf)  # its bytes, and the free bytes when it was measured
        self._history_state: tuple[int, int] | None = None

    def profile(self) -> Profile:
        """Return the member's current profile."""
        access, users_revision = self._access()
        return Profile(
            id=self._id,
            settings=self._shared,
            voters=wanted_voters(self._settings, self._members.others),
            origin=self.fencing.origin,
            halt=self.fencing.halt,
            parts={str(member): record for member, record in self._support.records.items()},
            trouble=self._trouble,
            is_replacing=self._is_replacing,
            first_voters=first_voters(self._settings, self._members.others),
            is_founding=self._is_bootstrapping,
            is_undecided=self._status.is_undecided,
            abstains=self._status.abstains,
            is_withheld=self._status.is_withheld,
            outvoted_in=self._status.outvoted_in,
            warning=self._warning,
            is_suspect=self._status.is_suspect,
            is_unchecked=self._is_unchecked,
            refuses_clients=self._refuses_clients,
            access=access,
            users_revision=users_revision,
            release=__version__,
            tls_method=tls_method(),
            is_tiebreaker=self._settings.tiebreaker,
        )

    def _access(self) -> tuple[str, int | None]:
        """Return the access mode, and the revision of the user table; see `Profile`."""
        if (accounts := self._accounts) is None:
            return "open" if self._settings.tls is None else "secured", None
        return "half" if accounts.is_open else "secured", accounts.table.revision

    def set_trouble(self, trouble: str) -> None:
        """Put the member's trouble into its profile, which every client can read; "" for none."""
        self._trouble = without_credentials(trouble)[:MAX_TROUBLE]
        if self._shared:  # otherwise only the stub server has run, which asks for the profile
            self.publish()

    def publish(self) -> None:
        """Let libdqlite answer with the profile; call it before libdqlite runs."""
        with suppress(Error):  # functions that cannot be loaded keep libdqlite from starting
            self._shared = self._shared or shared_settings(self._settings)
        self._sync_support()
        with self._publish_lock:
            profile = self.profile()
            libdqlite.set_profile(profile.to_json(), redacted(profile).to_json())

    def set_resyncing(self, is_replacing: bool) -> None:
        """Publish whether this member is fetching a new copy."""
        self._is_replacing = is_replacing
        self.publish()

    def set_copy_status(
        self, status: CopyStatus, is_unchecked: bool, refuses_clients: bool
    ) -> None:
        """Publish the status of this member's copy, for peers that copy or compare it."""
        state = status, is_unchecked, refuses_clients
        if state != (self._status, self._is_unchecked, self._refuses_clients):
            # One statement, since another thread may be building a profile from them.
            self._status, self._is_unchecked, self._refuses_clients = state
            if self._shared:
                self.publish()

    def set_warning(self, warning: str) -> None:
        """Put a warning for the cluster's status into the profile; "" for none."""
        if (warning := warning[:MAX_TROUBLE]) != self._warning:
            self._warning = warning
            if self._shared:
                self.publish()

    def set_bootstrapping(self, is_bootstrapping: bool) -> None:
        """Block or admit applications during the bootstrap, and publish that in the profile."""
        if is_bootstrapping != self._is_bootstrapping:
            libdqlite.set_bootstrapping(is_bootstrapping)
            self._is_bootstrapping = is_bootstrapping
            if self._shared:
                self.publish()

    def tick(self, space: DiskSpace) -> None:
        """Call this several times a second, with the disk's free space."""
        if not self._shared:  # libdqlite has not run
            return

        # The history counts as free space, since it is deleted as the disk fills.
        libdqlite.set_free_space(space.free, space.limit - self._history_size(space.free))

        before = self._last_access
        self._last_access = self._access(), tls_method()
        if self._sync_support() or self._last_access != before:
            self.publish()
        with suppress(OSError):  # a full disk: the next call tries again
            self._support.store(self._members.ids)

        unknown = {each.address for each in self._members.members if each.id not in self._synced}
        unknown.add(libdqlite.unknown_peer())
        if unknown - self._unknown - {""}:
            self._task.wake()
        self._unknown = unknown

    def _history_size(self, free: int) -> int:
        """Return the history's bytes; measure again if it may have changed the free space."""
        size, counted_at = self._history
        if abs(free - counted_at) > MIB:
            folder = Path(self._settings.data_dir, HISTORY)
            state = None
            with suppress(OSError):
                state = libdqlite.commit_index(), folder.stat().st_mtime_ns
            if state != self._history_state:
                size = folder_size(folder)
                self._history = (size, free)
                self._history_state = state
        return size

    def _sync_support(self) -> bool:
        """Sync chunk support between libdqlite and our records; return whether it has changed."""
        with self._sync_lock:
            for member, is_supported in libdqlite.chunk_support().items() - self._synced.items():
                self._support.observe(member, is_supported=is_supported)
            known = self._support.known
            before = self._synced
            for member, is_supported in known.items() - before.items():
                libdqlite.set_chunk_support(member, is_supported)
            self._synced = known
            return known != before

    def start(self) -> None:
        """Start the thread that polls the peers."""
        self._task.start()

    def poll_soon(self, address: str = "") -> None:
        """Poll now, unless the last poll has already found another cluster at `address`."""
        if address not in self._foreign:
            self._task.wake()

    def poll(self, *extra: str) -> Answers:
        """Fetch the profiles of all peers, and of those at `extra` addresses, in parallel."""
        addresses = [*filter(None, dict.fromkeys((*self.fencing.addresses, *extra)))]
        if not addresses:
            return {}
        with ThreadPoolExecutor(min(len(addresses), MAX_THREADS)) as pool:
            return dict(zip(addresses, pool.map(self._poll_one, addresses), strict=True))

    def _poll_one(self, address: str) -> Profile | Error:
        try:
            peer = self._members.client(TIMEOUT).profile(address)
        except Error as error:
            return error
        self.fencing.observe(address, peer)  # now: another peer may take seconds
        self._record_support(address, peer)
        return peer

    def _record_support(self, address: str, peer: Profile) -> None:
        """Record whether the peer supports chunked transactions, and what it knows of others."""
        if not self._shared or self._members.is_other_cluster(peer.members):
            return

        if not peer.parts:
            for each in self._members.members:
                if each.address == address:
                    self._support.observe(each.id, is_supported=False)
        elif self._members.has(peer.id, address) or address == libdqlite.unknown_peer():
            self._support.merge(peer.parts)
            self._support.observe(peer.id, is_supported=True)
            self._support.observe(self._id, is_supported=True)
        self._sync_support()

    def _step(self) -> float:
        if self._shared and not self.fencing.is_replaced:  # `_shared`: libdqlite has run
            self.compare()
        return INTERVAL

    def compare(self) -> None:
        """Ask the peers which cluster they belong to, and with which settings."""
        answers = self.poll(libdqlite.unknown_peer())  # which the list of members may not have yet
        peers = {address: each for address, each in answers.items() if isinstance(each, Profile)}
        self.publish()  # with the origin, if a peer has reported it

        is_foreign = self._members.is_other_cluster
        self._foreign = {address for address, each in peers.items() if is_foreign(each.members)}
        conflicts = [a for a, each in peers.items() if self._members.is_conflict(a, each)]
        self.conflict = _conflict(self._settings, conflicts) if conflicts else ""

        settings = {a: each.settings for a, each in peers.items() if self._members.has(each.id, a)}
        warnings = differences({self._settings.address: self._shared, **settings})
        for name, warning in warnings.items():
            if warning != self._logged.get(name):
                _log.warning("member %s: %s", self._settings.address, warning)
        self._logged = warnings


def _conflict(settings: Settings, addresses: list[str]) -> str:
    return (
        f"another cluster, with databases of its own, serves at {', '.join(sorted(addresses))},"
        f" which is in this member's list of addresses. {settings.address} has other data, in"
        f" {settings.data_dir}, and the two are never merged: correct the list, or keep the data"
        " of one cluster and start the other machines with empty directories"
    )
