"""A cluster with its archive, the application that writes to it, and the model."""

from __future__ import annotations

import os
import secrets
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import NamedTuple
from unittest.mock import patch

from dqlite_dbapi import Error
from tests.faults.life import bucket
from tests.faults.life.application import TICKS, Application
from tests.faults.life.model import Model
from tests.faults.life.restores import Source
from tests.faults.life.stores import ObjectStore, Volume
from tests.faults.matrix.rig import CERTIFICATES, OPEN, PATIENCE, SECRET, Host, Rig, running_rig
from tests.faults.small import MIB, SMALL_MEMORY, SMALL_PARTS
from tests.support.launchers import with_constants
from tests.support.waiting import wait_until

DAY = 86400.0
DISK = 384 * MIB
_MARGIN = 1.0  #: seconds in which the archive's writer notices that its member leads
OPTIONS = {"kept_history": 24 * MIB, "archive_interval": 0.2, "network_latency_ms": 30}
#: A launcher with which a leader merges the archive's segments every few steps.
MERGING = with_constants(
    {
        "archive.merger.KEPT_SEGMENTS": 4,
        "archive.merger.MAX_SEGMENTS": 8,
        "archive.merger.TRUSTED_FOR": 0,
    }
)


class Setup(NamedTuple):
    """How a cluster is run. `keep`: seconds for which its archive can be restored.

    `security`: with `SECRET`, the application logs in as an ordinary user. `latency`: seconds for
    each request to the bucket.
    """

    hosts: int = 3
    bucket: bool = False
    security: str = SECRET
    encrypted: bool = False
    keep: float = DAY
    latency: float = 0.0

    @classmethod
    def of(cls, seed: int) -> Setup:
        """Return the setup of a seed; neighbouring seeds differ."""
        keep = 20.0 if seed % 4 in (0, 1) else DAY
        security = {3: CERTIFICATES, 4: OPEN, 6: CERTIFICATES}.get(seed % 9, SECRET)
        return cls(3 + (seed % 7 == 1), seed % 2 == 0, security, seed % 5 == 2, keep)


@dataclass
class Site:
    """All that a trial acts on."""

    folder: Path
    setup: Setup
    rig: Rig
    store: Volume | ObjectStore
    archive: Source
    model: Model
    application: Application

    def start(self, *, expected: str = "") -> None:
        """Start the hosts that are down, and wait until the cluster is well; see `Rig.trouble`."""
        self.rig.together(Host.start, self.rig.present)
        self.rig.wait_well(expected=expected)

    def commit_to_archive(self, chance: Random) -> None:
        """Commit, wait until the archive has that, and note the moment."""
        self.application.small(TICKS, chance)
        self.wait_archived()
        self.model.note()

    def wait_archived(self) -> None:
        """Wait until the leader says that the archive has all commits that came before this call.

        With a slow store, it never has all while the application goes on writing.
        """
        told: list[object] = []
        leads_since: dict[str, float] = {}  # a new leader counts the archive's age from its start

        def is_complete() -> bool:
            asked = time.monotonic()
            try:
                with self.rig.client() as client:
                    health = client.health(5.0)
            except Error as error:
                told.append(error)
                return False
            told.append(health.warnings)
            leader = next((e for e in health.members if e.archive_age is not None), None)
            if leader is None or leader.address not in leads_since:
                leads_since.clear()
            if leader is None:
                return False
            since = leads_since.setdefault(leader.address, time.monotonic() + _MARGIN)
            return leader.archive_age <= max(asked - since, 0)

        pause = self.rig.poll_interval
        wait_until(is_complete, PATIENCE, pause, lambda: f"the archive stays behind: {told[-1]}")


@contextmanager
def running_site(
    folder: Path, setup: Setup, seed: int, launcher: tuple[str, ...] = ()
) -> Iterator[Site]:
    """Give a site whose cluster is well, in network namespaces that reach nothing else."""
    place = folder / "archive"
    place.mkdir(parents=True)
    store = ObjectStore(place, seed, setup.latency) if setup.bucket else Volume(place)
    key = folder / "key"
    key.write_text(secrets.token_hex(32))
    archive = Source(store.location, str(key) if setup.encrypted else None)
    options = {"archive": archive.url, "archive_key": archive.key, "archive_keep": setup.keep / DAY}
    options |= SMALL_MEMORY | OPTIONS
    with ExitStack() as stack:
        stack.enter_context(patch.dict(os.environ, _environment(), clear=True))
        rig = stack.enter_context(
            running_rig(
                folder, (*SMALL_PARTS, *launcher), count=setup.hosts, founders=0, needs=("disks",),
                disk_size=DISK, security=setup.security, **options,
            )
        )  # fmt: skip
        stack.enter_context(store.serving(rig))
        rig.present = list(range(setup.hosts))
        model = stack.enter_context(closing(Model()))
        application = stack.enter_context(closing(Application(rig, model)))
        site = Site(folder, setup, rig, store, archive, model, application)
        site.start()
        rig.add_user()
        yield site


def _environment() -> dict[str, str]:
    """Return variables with which members and commands know only the trial's bucket."""
    others = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
    return others | bucket.ENVIRONMENT
