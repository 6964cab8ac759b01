"""Chooses whose data a running member copies, and installs that copy in place of its own."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from dqlite_dbapi import NodeInfo, Role
from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.binding import libdqlite
from dqlite_node.cluster.member_list import MemberList
from dqlite_node.cluster.replica.base_copy import BaseCopy
from dqlite_node.cluster.replica.verifier import Verifier
from dqlite_node.data.base.reader import read_committed
from dqlite_node.data.directory.contents import Identity, disk_space
from dqlite_node.data.directory.file_names import QUARANTINE
from dqlite_node.data.log.reader import LocalFiles
from dqlite_node.data.offline.install_copy import install_copy
from dqlite_node.data.resync_request import ResyncRequest
from dqlite_node.errors import ClusterError
from dqlite_node.settings import Settings

LEADER_TIMEOUT = 5.0  #: seconds to find the leader before a copy

_log = get_logger("dqlite_node")


class Copier:
    """Fetches copies while libdqlite runs on. Each is deleted at the end of its `with` block.

    Methods raise ClusterError if the member stops or its disk fills up, and the client's errors.
    """

    def __init__(
        self,
        settings: Settings,
        members: MemberList,
        verifier: Verifier,
        stopping: threading.Event,
        report: Callable[[str], None],
    ) -> None:
        """`report` gets the progress as a text."""
        self._settings = settings
        self._directory = Path(settings.data_dir)
        self._members = members
        self._verifier = verifier
        self._stopping = stopping
        self._report = report

    def current_members(self) -> list[NodeInfo]:
        """Ask the leader for the members."""
        # A member that was added by its id, and has no log yet, knows only who has contacted it.
        only = [] if self._members.addresses else [libdqlite.gap_leader()]
        return self._members.client(LEADER_TIMEOUT, only).cluster()

    @contextmanager
    def fetch(self, members: Sequence[NodeInfo], follower: int | None) -> Iterator[BaseCopy | None]:
        """Copy data that the member lacks; None if nobody serves files. See `BaseCopy.fetch`."""
        copy = BaseCopy(self._settings, self._members, self._on_progress)
        try:
            yield copy if copy.fetch(members, follower) else None
        finally:
            copy.discard()

    @contextmanager
    def fetch_replacement(
        self, request: ResyncRequest, identity: Identity, *, is_serving: bool
    ) -> Iterator[BaseCopy]:
        """Copy data to replace the member's own, which is damaged or differs."""
        # It must not stop for a copy that ends before its damage: it may be the only voter.
        min_entry = read_committed(LocalFiles(self._directory)) if is_serving else 0
        copy = BaseCopy(self._settings, self._members, self._on_progress, min_entry)
        sources = [
            m for m in self._members.members if m.address in request.sources or not request.differs
        ]

        is_spare = identity.role == Role.SPARE
        # The leader need not keep its log for a spare, nor for a member that still gets it.
        follower = None if is_serving or is_spare else identity.id
        is_verified = request.differs and is_serving and not is_spare  # or the vote is old
        try:
            # The roles are those of its last run, and there may be no leader to report new ones.
            if not copy.fetch(sources, follower, any_role=not is_serving, is_verified=is_verified):
                raise ClusterError("no other member has a current copy to give")
            yield copy
        finally:
            copy.discard()

    def install(self, copy: BaseCopy, request: ResyncRequest | None) -> bool:
        """Replace the member's data, which nothing may use. Returns False if that is newer.

        Data that differs from the others' is kept, since it may be the only right copy.
        """
        directory = self._directory
        differs = bool(self._verifier.status.trouble or (request and request.differs))
        with self._verifier.changing_data():
            is_done = install_copy(
                directory, copy.folder, copy.committed, is_damaged=bool(request), keeps_old=differs
            )

        if is_done and differs:
            text = "member %s had a copy that differed; its old data is in %s"
            _log.warning(text, self._settings.address, directory / QUARANTINE)
        return is_done

    def _on_progress(self, progress: str) -> None:
        """A lost leader ends no copy: one that needs this member's vote also needs its data."""
        if self._stopping.is_set():
            raise ClusterError("the member is being stopped", address=self._settings.address)
        if disk_space(self._directory, self._settings.min_free).is_low:
            raise ClusterError("the disk fills up while another member's data is copied")
        self._report(progress)
