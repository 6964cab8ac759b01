"""Node stores: the known addresses of a cluster's members.

A store in a file has go-dqlite's form: a YAML list of mappings with the keys ID, Address and Role.
"""

from __future__ import annotations

import logging
import math
import threading
import time
from collections import OrderedDict
from collections.abc import Sequence
from typing import TYPE_CHECKING

from dqlite_dbapi.errors import InterfaceError
from dqlite_dbapi.options import parse_address
from dqlite_dbapi.protocol.change_versions import SeenChanges
from dqlite_dbapi.protocol.identity import are_disjoint
from dqlite_dbapi.protocol.session import Session
from dqlite_dbapi.util.durable import write_file
from dqlite_dbapi.util.escaping import get_logger
from dqlite_dbapi.util.forks import after_fork, notice_fork
from dqlite_dbapi.wire.constants import Role
from dqlite_dbapi.wire.responses import ListedMember

if TYPE_CHECKING:
    from pathlib import Path

_log = get_logger("dqlite_dbapi.nodestore")
# Seconds for which a member list is reused. No member can join another cluster in less time.
_MEMBER_LIST_TTL = 1.0


class MemoryNodeStore:
    """Holds the configured addresses, the cluster's member list and the last known leader.

    Threads can share it, because every change replaces one tuple or string.
    """

    def __init__(self, addresses: tuple[str, ...], known: Sequence[ListedMember] = ()) -> None:
        """Start without a known leader.

        Args:
            addresses: The configured addresses, which are always kept.
            known: Members to try until the cluster sends its own list.
        """
        self.given = addresses  #: with the option `dir`, that member's address is the first
        self._learned = _voters_first(known)
        #: The addresses that the program has named: without any others, those of its file.
        self.seeds = addresses or self._learned
        self._leader = ""
        self.preferred = ""  #: from `prefer`, until it is confirmed as the leader or fails
        self._slow: frozenset[str] = frozenset()
        self._learned_at = -math.inf
        self._logged: tuple[ListedMember, ...] = ()
        self.members = tuple(known)  #: as the last leader has listed them
        self.seen_changes: dict[str, SeenChanges] = {}  #: of the databases that were waited for

    def candidates(self) -> tuple[str, ...]:
        """The addresses in the order to try: the last leader first, slow members last."""
        leader = (self._leader,) if self._leader else ()
        addresses = dict.fromkeys((*leader, *self.given, *self._learned))
        return tuple(sorted(addresses, key=self._slow.__contains__))

    def learn(self, session: Session) -> None:
        """Remember the leader of `session` and the members that it has listed."""
        self._leader = session.address
        self.preferred = ""
        self._slow -= {session.address}
        if session.members:
            self._log_cluster_change(session)
            self._learned = _voters_first(session.members)
            self._learned_at = time.monotonic()
            self._set_members(session.members)

    def _set_members(self, members: tuple[ListedMember, ...]) -> None:
        if self.seen_changes and are_disjoint(self.members, members):
            for seen in list(self.seen_changes.values()):
                seen.reset()
        self.members = members

    def _log_cluster_change(self, session: Session) -> None:
        """Log once if clients switch to another cluster, whose data may differ."""
        if are_disjoint(self.members, session.members) and session.members != self._logged:
            self._logged = session.members
            before = sorted(member.address for member in self.members)
            is_rebuilt = before == sorted(member.address for member in session.members)
            _log.log(
                logging.INFO if is_rebuilt else logging.WARNING,
                "continuing with another cluster, led by %s; the previous one was at %s",
                session.address,
                ", ".join(before),
            )

    def expect(self, members: Sequence[ListedMember]) -> None:
        """Prefer the cluster with these members to another one at the same addresses."""
        if members and (not self.members or are_disjoint(self.members, members)):
            self._leader = ""
            self._set_members(tuple(members))

    @property
    def leader(self) -> str:
        """The address of the last known leader, or "" if there is none or it has failed since."""
        return self._leader

    def prefer(self, address: str) -> None:
        """Try `address` first: it seems to lead, but has yet to show that it is of this cluster."""
        if address != self._leader:
            self._learned_at = -math.inf
            self._slow -= {address}
            self._leader = address
            self.preferred = address

    @property
    def is_fresh(self) -> bool:
        """Whether the list of members is recent, and the leader has not failed since."""
        return bool(self._leader) and time.monotonic() < self._learned_at + _MEMBER_LIST_TTL

    def forget(self, address: str, *, is_slow: bool = False) -> None:
        """Do not try `address` first any more; if it `is_slow`, try it last until it leads."""
        if self._leader == address:
            self._leader = ""
            self.preferred = ""

        if is_slow:
            self._slow |= {address}
        else:
            self._slow -= {address}


class FileNodeStore(MemoryNodeStore):
    """A node store in a file, which go-dqlite can read, too."""

    def __init__(self, path: str, addresses: tuple[str, ...]) -> None:
        """Read the file, if it exists.

        Args:
            path: The YAML file.
            addresses: The configured addresses, which are always kept.

        Raises:
            InterfaceError: The file is not a node store, or there is no address at all.
        """
        from pathlib import Path

        self._path = Path(path)
        self._written = read_members(self._path)
        super().__init__(addresses, self._written)
        if not self.candidates():
            raise InterfaceError(
                f"node store {path} contains no members, and no address was given",
                hint="give at least one address for the first connection",
            )

    def learn(self, session: Session) -> None:
        """Remember the leader and the members, and write the file. A failure to write is logged."""
        super().learn(session)
        if not session.members or session.members == self._written:
            return

        try:
            write_members(self._path, session.members)
        except OSError as error:
            _log.warning("node store %s cannot be written: %s", self._path, error.strerror)
        self._written = session.members


def _voters_first(members: Sequence[ListedMember]) -> tuple[str, ...]:
    ranked = sorted(members, key=lambda member: member.role != Role.VOTER)
    return tuple(member.address for member in ranked)


def read_members(path: Path) -> tuple[ListedMember, ...]:
    """Return the members in a node store's file, or none if the file does not exist.

    Raises:
        InterfaceError: The file cannot be read, or is not a node store.
    """
    import yaml

    try:
        rows = yaml.safe_load(path.read_text(encoding="utf-8")) or []
        return tuple(
            ListedMember(int(row["ID"]), parse_address(str(row["Address"])), int(row["Role"]))
            for row in rows
        )
    except FileNotFoundError:
        return ()
    except (OSError, ValueError, TypeError, KeyError, InterfaceError, yaml.YAMLError) as error:
        raise InterfaceError(
            f"{path} cannot be read as a node store: {yaml_problem(error)}",
            hint="it must be a YAML list of mappings with ID, Address and Role",
        ) from error


def yaml_problem(error: Exception) -> str:
    """Say in one line why a YAML file could not be read, or has the wrong content."""
    if mark := getattr(error, "problem_mark", None):
        return f"invalid YAML in line {mark.line + 1}"
    if isinstance(error, KeyError):
        return f"the key {error} is missing"
    if isinstance(error, TypeError):
        return "it is empty, or has another structure"
    return str(error).partition("\n")[0]


def write_members(path: Path, members: Sequence[ListedMember]) -> None:
    """Write a node store."""
    rows = [
        {"ID": member.id, "Address": member.address, "Role": int(member.role)} for member in members
    ]
    write_yaml(path, rows)


def write_yaml(path: Path, content: object) -> None:
    """Replace a file (mode 0600) in one step; it is on disk when this returns."""
    import yaml

    write_file(path, yaml.safe_dump(content, sort_keys=False).encode(), is_shared=True)


_MAX_STORES = 64
_Key = tuple[tuple[str, ...], str | None, bool]
_shared: OrderedDict[_Key, MemoryNodeStore] = OrderedDict()
#: A signal handler may connect while its thread holds the lock.
_lock = threading.RLock()


def _renew_lock() -> None:
    """Run this in a forked child: another thread of the parent may have held the lock."""
    global _lock  # noqa: PLW0603
    _lock = threading.RLock()


after_fork(_renew_lock)


def shared_store(
    addresses: tuple[str, ...], path: str | None = None, uses_tls: bool = False
) -> MemoryNodeStore:
    """Return the store that all connections of this process with these addresses share.

    Args:
        addresses: The configured addresses.
        path: The file of the store, or None to keep it in memory.
        uses_tls: Connections with TLS have a separate store, since a member that responds without
            TLS is not necessarily reachable with it.

    Raises:
        InterfaceError: The file is not a node store, or neither it nor `addresses` has a member.
    """
    key = (addresses, path, uses_tls)
    notice_fork()
    with _lock:
        store = _shared.pop(key, None)
        if store is None:
            store = FileNodeStore(path, addresses) if path else MemoryNodeStore(addresses)

        # Inserted last, so that the least recently used store is dropped first.
        _shared[key] = store
        while len(_shared) > _MAX_STORES:
            _shared.popitem(last=False)
        return store
