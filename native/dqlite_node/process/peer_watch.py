"""Shows a member's profile to others, and reads theirs, again and again."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from dqlite_dbapi import Client, Error
from dqlite_dbapi.core.escaping import get_logger
from dqlite_dbapi.protocol.profile import Profile, differences
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.cluster.shared_settings import shared_settings, wanted_voters
from dqlite_node.cluster.succession import Answers, Succession
from dqlite_node.process import libdqlite
from dqlite_node.settings import Settings

INTERVAL = 5.0  #: seconds between two rounds of questions
TIMEOUT = 2.0  #: seconds in which a peer has to answer
MOST_THREADS = 16

_log = get_logger("dqlite_node")


class PeerWatch:
    """Passes the peers' profiles to `succession`, and logs the settings in which they differ."""

    def __init__(
        self, settings: Settings, members: MemberList, member_id: int, stopping: threading.Event
    ) -> None:
        """NodeStartError if a file in the directory is damaged. `stopping` ends the thread."""
        self.succession = Succession(settings, members, member_id)
        self._settings = settings
        self._members = members
        self._id = member_id
        self._stopping = stopping
        self._wake_up = threading.Event()
        self._shared: dict[str, str] = {}
        self._foreign: set[str] = set()  # addresses at which another cluster has answered
        self._logged: dict[str, str] = {}

    def profile(self) -> Profile:
        """Return what the member says about itself."""
        return Profile(
            id=self._id,
            settings=self._shared,
            voters=wanted_voters(self._settings),
            origin=self.succession.origin,
            halt=self.succession.halt,
        )

    def publish(self) -> None:
        """Let libdqlite answer with the profile; call it before libdqlite runs."""
        with suppress(Error):  # functions that cannot be loaded keep libdqlite from starting
            self._shared = self._shared or shared_settings(self._settings)
        libdqlite.set_profile(self.profile().to_json())

    def start(self) -> None:
        """Begin to ask the peers, in a thread."""
        threading.Thread(target=self._run, name="dqlite_node peers", daemon=True).start()

    def hurry(self, address: str = "") -> None:
        """Ask at once, unless the last round has already found another cluster at `address`."""
        if address not in self._foreign:
            self._wake_up.set()

    def ask(self) -> Answers:
        """Ask all peers at the same time."""
        addresses = self.succession.addresses
        if not addresses:
            return {}
        with ThreadPoolExecutor(min(len(addresses), MOST_THREADS)) as pool:
            return dict(zip(addresses, pool.map(self._ask, addresses), strict=True))

    def _ask(self, address: str) -> Profile | Error:
        try:
            with Client(address, timeout=TIMEOUT, **self._settings.client_options) as client:
                peer = client.profile(address)
        except Error as error:
            return error
        self.succession.hear(address, peer)  # now: another peer may take seconds
        return peer

    def _run(self) -> None:
        while not self._stopping.is_set() and not self.succession.is_replaced:
            self._wake_up.clear()
            try:
                if self._shared:  # libdqlite has run
                    self._round()
            except Exception as error:  # such as a lack of threads; the next round may work
                _log.debug("member %s cannot ask its peers: %r", self._settings.address, error)
            self._wake_up.wait(INTERVAL)

    def _round(self) -> None:
        peers = {address: each for address, each in self.ask().items() if isinstance(each, Profile)}
        self.publish()  # with the origin, if a peer has told it
        is_foreign = self._members.is_other_cluster
        self._foreign = {address for address, each in peers.items() if is_foreign(each.members)}
        shown = {a: each.settings for a, each in peers.items() if self._members.has(each.id, a)}
        found = differences({self._settings.address: self._shared, **shown})
        for name, warning in found.items():
            if warning != self._logged.get(name):
                _log.warning("member %s: %s", self._settings.address, warning)
        self._logged = found
