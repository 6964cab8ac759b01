"""A cluster with its archive, the application that writes to it, and the model."""

from __future__ import annotations

import os
import secrets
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
from tests.support.pools import wait_until

DAY = 86400.0
DISK = 384 * MIB
OPTIONS = {"kept_history": 24 * MIB, "archive_interval": 0.2, "network_latency_ms": 30}


class Setup(NamedTuple):
    """How a cluster is run. `keep`: seconds for which its archive can be restored.

    `security`: with `SECRET`, the application logs in as an ordinary user.
    """

    hosts: int = 3
    bucket: bool = False
    security: str = SECRET
    encrypted: bool = False
    keep: float = DAY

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
        """Wait until the leader says that the archive has all commits."""
        told: list[object] = []

        def is_complete() -> bool:
            try:
                with self.rig.client() as client:
                    health = client.health(5.0)
            except Error as error:
                told.append(error)
                return False
            told.append(health.warnings)
            return any(each.archive_age == 0 for each in health.members)

        pause = self.rig.poll_interval
        wait_until(is_complete, PATIENCE, pause, lambda: f"the archive stays behind: {told[-1]}")


@contextmanager
def running_site(
    folder: Path, setup: Setup, seed: int, launcher: tuple[str, ...] = ()
) -> Iterator[Site]:
    """Give a site whose cluster is well, in network namespaces that reach nothing else."""
    (folder / "archive").mkdir(parents=True)
    store = ObjectStore(folder / "archive", seed) if setup.bucket else Volume(folder / "archive")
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
