"""Replaces the certificates of members and clients, and their authority, while they are in use."""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from dqlite_node.cli.certificates import Pair, issue, make_authority, pair_in
from dqlite_node.gate.tls import TLSFiles
from tests.support.certificates import HOSTS

NOTICED = 3.0  #: Seconds after which members have noticed changed files.


class Place:
    """The folder with the files of all members, or of all clients."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir()
        self._directory = directory
        ca, cert, key = (str(directory / name) for name in ("ca.pem", "own.pem", "own.key"))
        self.files = TLSFiles(ca, cert, key)

    def put(self, name: str, *sources: Path) -> None:
        """Replace a file, by renaming, by one with the contents of `sources`."""
        fresh = self._directory / f"{name}.new"
        with open(fresh, "wb") as out:
            for source in sources:
                out.write(source.read_bytes())
        fresh.replace(self._directory / name)

    def trust(self, *authorities: Path) -> None:
        """Trust the authorities in these directories, and no other."""
        self.put("ca.pem", *[pair_in(each, "ca").cert for each in authorities])

    def use(self, pair: Pair) -> None:
        """Use another certificate and key."""
        self.put("own.key", pair.key)
        self.put("own.pem", pair.cert)


class Rotation:
    """Replaces the authority, or only the certificates, of members and clients."""

    def __init__(self, directory: Path, hosts: Sequence[str] = HOSTS) -> None:
        self._directory = directory
        self._hosts = hosts
        self.members = Place(directory / "members")
        self.clients = Place(directory / "clients")
        self._authority: Path | None = None
        self._made = 0

    @property
    def _places(self) -> tuple[Place, Place]:
        return self.members, self.clients

    def new_authority(self, restart: Callable[[], None] = lambda: None) -> None:
        """Replace the authority in three steps, so that new connections work at any moment.

        Trust the new one as well, replace all certificates, then stop trusting the old one. That
        closes the connections with old certificates, unless `restart` has ended them just before.
        """
        old = self._authority
        self._made += 1
        self._authority = self._directory / f"authority{self._made}"
        make_authority(self._authority)
        for place in self._places:
            place.trust(*filter(None, [old, self._authority]))
        time.sleep(NOTICED if old else 0)
        self.new_pairs()
        time.sleep(NOTICED if old else 0)
        restart()
        for place in self._places:
            place.trust(self._authority)
        if old:
            shutil.rmtree(old)

    def new_pairs(self) -> None:
        """Replace all certificates and keys."""
        assert self._authority is not None, "new_authority comes first"
        self.members.use(issue(self._authority, "member", ["member"], hosts=self._hosts))
        self.clients.use(issue(self._authority, "client", ["client"]))
