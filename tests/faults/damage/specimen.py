"""A short life of one member that leaves as many kinds of files as it can."""

from __future__ import annotations

import shutil
from pathlib import Path
from random import Random

from dqlite_node.data.history.store import MAX_COPIED
from tests.faults.life.files import kinds_in
from tests.faults.life.model import Moment
from tests.faults.life.restores import command
from tests.faults.life.site import OPEN, Setup, Site
from tests.faults.matrix.rig import PATIENCE
from tests.faults.small import SMALL_PARTS
from tests.support.waiting import wait_until

#: Without other members, nothing can mend or hide damage.
SETUP = Setup(hosts=1, security=OPEN)
_OFTEN = 1e-6  #: an `archive_keep` with which the archive gets a base at each look


def prepare(site: Site, *, has_whole_log: bool) -> list[tuple[str, Moment]]:
    """Write, and kill the member. Return databases and moments that together need all files.

    `has_whole_log`: the history reaches back to the first entry, which is a way around most damage.
    """
    (host,), application, chance = site.rig.members, site.application, Random(1)
    wanted = []

    def write(*works: str, name: str = "a") -> None:
        for work in works:
            getattr(application, work)(name, chance)
        wanted.append((name, site.model.note()))

    def restart(*launcher: str) -> None:
        """That closes a segment of the log."""
        site.wait_archived()
        host.stop()
        host.launcher = launcher
        site.start()

    application.small("a", chance)
    restart()
    application.commit("a", "CREATE TABLE landmark (a)", "DROP TABLE landmark")
    write("small", "small")
    restart()
    write("large")  # in one entry
    restart(*SMALL_PARTS)
    application.commit("c", f"CREATE TABLE t0 AS SELECT zeroblob({MAX_COPIED}) AS v")
    write(name="c")
    _wait_for(host.directory, "base/1", MAX_COPIED)
    application.drop("c", chance)
    write("large", "delete", name="b")
    _wait_for_base(site)

    site.wait_archived()
    host.stop()
    assert not (problem := command("dqlite_node", "recover", host.directory)), problem
    for backup in host.directory.glob("backup-*"):
        shutil.rmtree(backup)
    site.start()
    site.wait_archived()  # else a checkpoint comes before the takeover, and leaves a gap
    application.large("a", chance)
    site.wait_archived()
    write("update", "ddl")
    restart(*SMALL_PARTS)
    write("small")
    write("small", name="b")
    site.wait_archived()
    application.close()
    host.kill()
    if not has_whole_log:
        min(host.directory.glob("history/*.log")).unlink()  # as when it grows too large
    return wanted


def _wait_for(directory: Path, name: str, size: int) -> None:
    path = directory / name
    wait_until(lambda: path.exists() and path.stat().st_size > size, PATIENCE, 0.05)


def _wait_for_base(site: Site) -> None:
    """Let the member store a base, and remove nothing: it only does that after a minute."""
    (host,), options = site.rig.members, site.rig.node_options
    host.stop()
    options["archive_keep"], usual = _OFTEN, options["archive_keep"]
    site.start()
    wait_until(lambda: "N/base/N" in kinds_in(site.store.folder), PATIENCE, 0.05)
    options["archive_keep"] = usual
