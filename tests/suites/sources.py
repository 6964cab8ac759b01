"""Gets the tests that others wrote, into build/suites. Nothing is installed."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from importlib.metadata import version
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory

BUILD = Path(__file__).resolve().parents[2] / "build" / "suites"


def from_pypi(package: str, *, release: str = "", isolated: bool = True) -> Path:
    """Return the source tree of a release, or of the installed one. pip downloads it once.

    pip builds its metadata: with the newest build tools if `isolated`, else with the locked ones.
    """
    release = release or version(package)
    folder = BUILD / f"{package}-{release}"
    if not folder.exists():
        with TemporaryDirectory(dir=BUILD) as downloads:
            command = [
                sys.executable, "-m", "pip", "download", "--quiet", "--no-deps", "--no-binary",
                package, "--dest", downloads, f"{package}=={release}",
            ]  # fmt: skip
            if not isolated:
                command.append("--no-build-isolation")
            environment = {**os.environ, "DISABLE_SQLALCHEMY_CEXT": "1"}
            subprocess.run(command, check=True, env=environment)
            _unpack(Path(downloads), folder)
    return folder


def from_debian(package: str) -> Path:
    """Return the tree of the newest Debian source package, which apt downloads once.

    apt uses lists of its own for that, so this needs neither root nor deb-src lines.
    """
    folder = BUILD / package
    if not folder.exists():
        archive = re.search(r"'(\S+/debian)/+dists/", _apt("update", "--print-uris"))
        if archive is None:
            sys.exit(f"the tests of {package} come from Debian, which is not in apt's sources")
        with TemporaryDirectory(dir=BUILD) as name:
            downloads = Path(name)
            (downloads / "lists" / "partial").mkdir(parents=True)
            sources = downloads / "sources.list"
            sources.write_text(f"deb-src {archive[1]} sid main\n", encoding="utf-8")
            options = (
                f"--option=Dir::Etc::SourceList={sources}",
                "--option=Dir::Etc::SourceParts=/dev/null",
                f"--option=Dir::State::Lists={downloads / 'lists'}",
                f"--option=Dir::Cache={downloads}",
            )
            _apt(*options, "update", cwd=downloads)
            _apt(*options, "--download-only", "source", package, cwd=downloads)
            _unpack(downloads, folder)
    return folder


def of_python() -> Path:
    """Return the folder of Python's own tests of `sqlite3`."""
    try:
        found = find_spec("test.test_sqlite3")
    except ModuleNotFoundError:
        found = None
    if found is None or found.origin is None:
        sys.exit(
            f"{sys.base_prefix} has no test.test_sqlite3:"
            " choose a Python that was built from source, with PYTHON and VENV"
        )
    return Path(found.origin).parent


def _apt(*words: str, cwd: Path | None = None) -> str:
    command = ["apt-get", *words]
    return subprocess.run(command, check=True, cwd=cwd, stdout=subprocess.PIPE, text=True).stdout


def _unpack(downloads: Path, folder: Path) -> None:
    """Let `folder` be the tree in the only archive of `downloads`."""
    (archive,) = downloads.glob("*.tar.gz")
    (downloads / "tree").mkdir()
    # Not tarfile, whose filter for unsafe paths Debian 12's Python lacks.
    subprocess.run(
        ["tar", "--no-same-owner", "-xzf", archive, "-C", downloads / "tree"], check=True
    )
    (found,) = (downloads / "tree").iterdir()
    found.rename(folder)
