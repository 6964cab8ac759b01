"""Test suites of libraries that build on SQLAlchemy, on SQLite files and by `dqlite://`."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import NamedTuple

from dqlite_node import LocalCluster
from tests.suites.environments import install, variables_for
from tests.suites.outcomes import compare, read
from tests.suites.sources import BUILD, from_pypi

PLUGINS = Path(__file__).with_name("library_plugins")
#: Our own plugin is off, since the environments have no members.
PYTEST = ("-m", "pytest", "-q", "--tb=short", "-o", "addopts=", "-p", "no:dqlite")


class Library(NamedTuple):
    """A release on PyPI, what its tests need, and the arguments that choose those for SQLite."""

    version: str
    requirements: tuple[str, ...]
    arguments: tuple[str, ...]


LIBRARIES = {
    "advanced-alchemy": Library(
        "1.12.0",
        (
            *("pytest-asyncio", "pytest-lazy-fixtures", "pytest-mock", "time-machine", "aiosqlite"),
            *("attrs", "cattrs", "cryptography", "dogpile.cache", "msgspec", "pydantic", "rich"),
            *("passlib[argon2]", "pwdlib[argon2]", "litestar", "obstore"),
            "SQLAlchemy<2.1",  # the tests use a private name of it
        ),
        (
            *("-p", "without_containers", "-m", "sqlite or aiosqlite", "tests/integration"),
            *("--ignore=tests/integration/test_extensions", "--ignore-glob=*/test_file_object.py"),
        ),
    ),
    "sqlakeyset": Library(
        "2.0.1796008381",
        ("pytest-asyncio", "aiosqlite", "arrow", "pytz", "sqlalchemy-utils", "sqlbag"),
        ("-k", "not postgresql and not mysql", "tests"),
    ),
}


def run_library(name: str) -> int:
    """Run a suite on files, the first time, and on a member; returns the number of differences."""
    library = LIBRARIES[name]
    label = f"{name}-{library.version}"
    on_sqlite, on_member = BUILD / f"{label}-sqlite.xml", BUILD / f"{label}-dqlite.xml"
    if not on_sqlite.exists():
        _run(name, "sqlite://", on_sqlite)
    with LocalCluster(1) as member:
        _run(name, f"dqlite://{member.addresses[0]}", on_member)
    return compare(label, read(on_sqlite), read(on_member))


def _run(name: str, url: str, report: Path) -> None:
    """Run a suite; its log is beside the report."""
    library = LIBRARIES[name]
    python = install(BUILD / name, (f"{name}=={library.version}", "pytest", *library.requirements))
    report.unlink(missing_ok=True)
    with report.with_suffix(".log").open("wb") as log, tempfile.TemporaryDirectory() as home:
        tree = shutil.copytree(from_pypi(name, release=library.version), Path(home, "tree"))
        environment = variables_for(url, home) | {"TMPDIR": home, "SUITES_URL": url}
        environment["PYTHONPATH"] += f"{os.pathsep}{PLUGINS}"
        if url.startswith("dqlite"):
            environment["PYTEST_PLUGINS"] = "by_url"
        command = [python, *PYTEST, f"--junitxml={report}", *library.arguments]
        subprocess.run(command, cwd=tree, env=environment, stdout=log, stderr=log, check=False)
