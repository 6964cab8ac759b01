"""Builds the commits of releases.txt from git, and keeps the results in build/releases."""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import venv
from pathlib import Path
from typing import Any, NamedTuple

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
PROGRAMS = HERE / "programs"
CACHE = ROOT / "build" / "releases"
#: The first format with each of these.
DIRECTORIES, ARCHIVES, PARTS, USERS, SUBFOLDER, BRANCHES, MERGED, UNDO_RECORDS = range(1, 9)
UTC_TIMES = CLONES = 10


class Release(NamedTuple):
    """A line of releases.txt."""

    commit: str
    version: str
    format: int


def _listed() -> list[Release]:
    lines = (HERE / "releases.txt").read_text(encoding="utf-8").splitlines()
    rows = (line.split() for line in lines if line and not line.startswith("#"))
    return [Release(commit, version, int(number)) for commit, version, number in rows]


def release_of(version: str) -> Release:
    """Return the first listed commit of a version."""
    return next(each for each in RELEASES if each.version == version)


RELEASES = _listed()
LAST = RELEASES[-1]
FIRST_WITH_PINS = release_of("0.2.0")


def run(*command: str | Path, **options: Any) -> str:
    """Return a program's output; RuntimeError with all that it printed if it fails."""
    done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    if done.returncode:
        raise RuntimeError(f"failed: {' '.join(map(str, command))}\n{done.stdout}{done.stderr}")
    return done.stdout


def missing_history(commit: str, root: Path = ROOT) -> str | None:
    """Say why this copy lacks a commit. A wrong line in releases.txt is no reason: it must fail."""
    needs = f"release {commit[:7]} is built from git, but"
    if not (root / ".git").exists():
        return f"{needs} this copy has no .git: use a clone"
    if not shutil.which("git"):
        return f"{needs} git is not installed"
    commits = run("git", "rev-list", "--all", cwd=root).split()
    if commit in commits:
        return None
    if run("git", "rev-parse", "--is-shallow-repository", cwd=root).strip() == "true":
        return f"{needs} this clone is shallow: run git fetch --unshallow"
    if not any(each.commit in commits for each in RELEASES):
        return f"{needs} this repository has none of the releases: fetch the project's history"
    return None


def reason_to_skip(commit: str, root: Path = ROOT) -> str | None:
    """Return `missing_history`; with REQUIRE_HISTORY=1, raise it as a RuntimeError."""
    reason = missing_history(commit, root)
    if reason and os.environ.get("REQUIRE_HISTORY"):
        raise RuntimeError(reason)
    return reason


def interpreter(release: Release, folder: Path) -> Path:
    """Make an environment in `folder` with the release and our dependencies; return its Python.

    Run it outside the checkout: with -c or -m, Python imports from the current folder first.
    """
    venv.create(folder, symlinks=True)
    (site,) = folder.glob("lib/*/site-packages")
    # Python reads no .pth files in these folders, so it does not see our editable install.
    paths = (packages(release), sysconfig.get_path("purelib"), sysconfig.get_path("platlib"))
    (site / "release.pth").write_text("".join(f"{each}\n" for each in paths), encoding="utf-8")
    return folder / "bin" / "python"


def packages(release: Release) -> Path:
    """Return the folder in which the release is installed; build it the first time."""
    target = CACHE / release.commit
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / "lock").open("w") as lock, tempfile.TemporaryDirectory(dir=CACHE) as work:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not target.exists():
            _build(release, Path(work)).rename(target)
    return target


def _build(release: Release, work: Path) -> Path:
    source = _export(release, work)
    variables = {**os.environ, "DQLITE_NATIVE": "require"}
    if not any((source / "native").rglob("*pins.py")):
        # These would download whichever libdqlite Debian has today, but need that of their time.
        engine = work / "engine"
        run(sys.executable, PROGRAMS / "libraries.py", engine, cwd=_export(FIRST_WITH_PINS, work))
        variables |= {"DQLITE_ENGINE": str(engine), "DQLITE_SOURCE": str(engine / "source")}
    flags = ("--no-index", "--no-deps", "--no-build-isolation", "--no-compile")
    pip = (sys.executable, "-m", "pip", "install", *flags)
    run(*pip, "--target", work / "packages", source, cwd=work, env=variables)
    return work / "packages"


def _export(release: Release, work: Path) -> Path:
    """Unpack a commit. It shares our compiled libraries, which are named by source and flags."""
    source, archive = work / release.commit, work / "source.tar"
    source.mkdir()
    run("git", "archive", "--output", archive, release.commit, cwd=ROOT)
    run("tar", "-xf", archive, "-C", source)
    (ROOT / ".engines").mkdir(exist_ok=True)
    (source / ".engines").symlink_to(ROOT / ".engines")
    return source
