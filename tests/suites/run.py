"""Test suites that others wrote, on a live member and beside SQLite (`make suites`).

Here are those of SQLAlchemy and Alembic, for the dialects. `unchanged` and `libraries` have the
others, `histories` the migrations of real applications, and `applications` whole applications. Each
part runs on a member and on a SQLite file. What passes there must pass here, except for what
README.md lists.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import sys
from importlib.metadata import version
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT))
from dqlite_dbapi import Client  # noqa: E402
from dqlite_node import LocalCluster  # noqa: E402
from tests.suites.applications.comparison import JOBS, run_application  # noqa: E402
from tests.suites.histories.applications import APPLICATIONS  # noqa: E402
from tests.suites.histories.replay import run_history  # noqa: E402
from tests.suites.libraries import LIBRARIES, run_library  # noqa: E402
from tests.suites.outcomes import Outcome, compare, read  # noqa: E402
from tests.suites.sources import BUILD, from_pypi  # noqa: E402
from tests.suites.unchanged import DJANGO_PIECES, SUITES, run_suite  # noqa: E402

SYNC, ASYNC = "sqlite:///", "sqlite+aiosqlite:///"
OPTIONS = [
    "-q", "-rX", "--tb=short", "--maxfail=1000", "-o", "addopts=", "-p", "no:randomly",
    "-p", "no:timeout", "-p", "no:cacheprovider",
]  # fmt: skip


class Part(NamedTuple):
    """Tests of one source tree, by which names of dqlite, and compared with what."""

    package: str
    paths: tuple[str, ...]
    schemes: tuple[str, ...] = ("sqlite+dqlite",)
    beside: str = SYNC
    options: tuple[str, ...] = ()


#: Each engine follows SQLAlchemy's two recipes for SQLite.
RECIPES = ("-p", "with_recipes")
BOTH = ("dqlite", "sqlite+dqlite")
PARTS = {
    "suite": Part("sqlalchemy", ("test/dialect/test_suite.py",), BOTH),
    "suite-aio": Part(
        "sqlalchemy", ("test/dialect/test_suite.py",), ("dqlite+aio", "sqlite+aiodqlite"), ASYNC
    ),
    "recipes": Part("sqlalchemy", ("test/dialect/test_suite.py",), options=RECIPES),
    "sqlite": Part("sqlalchemy", ("test/dialect/sqlite", "test/dialect/test_sqlite.py")),
    "engine": Part("sqlalchemy", ("test/engine",), options=("--backend-only",)),
    "sql": Part("sqlalchemy", ("test/sql",), BOTH, options=("--backend-only",)),
    "orm": Part("sqlalchemy", ("test/orm",), BOTH, options=("--backend-only",)),
    "alembic-suite": Part("alembic", ("tests/test_suite.py", "tests/test_batch.py")),
    "alembic": Part("alembic", ("tests",)),
}
#: Names for several parts.
GROUPS = {
    "django": DJANGO_PIECES,
    "libraries": LIBRARIES,
    "histories": APPLICATIONS,
    "applications": JOBS,
}


def tree(package: str) -> Path:
    """The source tree of a package; SQLAlchemy's tests ask our requirements."""
    folder = from_pypi(package, isolated=False)
    if package == "sqlalchemy":
        use_requirements(folder / "setup.cfg")
    return folder


def use_requirements(config: Path) -> None:
    """Have the tree's tests ask our requirements, which build on the tree's own."""
    ours = "requirement_cls = sqlalchemy_dqlite.requirements:Requirements"
    config.write_text(re.sub("(?m)^requirement_cls = .*$", ours, config.read_text("utf-8")))


def run(part: Part, name: str, url: str) -> dict[str, Outcome]:
    """Run a part on `url`; its log and report stay in build/suites."""
    folder = tree(part.package)
    report = BUILD / f"{name}.xml"
    report.unlink(missing_ok=True)
    paths = [path for path in part.paths if (folder / path).exists()]
    command = [
        sys.executable, "-s", "-m", "pytest", *OPTIONS, "-p", "listed", f"--junitxml={report}",
        "--dburi", url, *part.options, *paths,
    ]  # fmt: skip
    environment = {**os.environ, "PYTHONPATH": f"{Path(__file__).parent}{os.pathsep}{ROOT}"}
    if "dqlite" in url:
        environment["SUITES_LISTED"] = "1"
    with open(BUILD / f"{name}.log", "wb") as log:
        subprocess.run(command, cwd=folder, env=environment, stdout=log, stderr=log, check=False)
    return read(report)


def on_sqlite(part: Part, label: str) -> dict[str, Outcome]:
    """Run a part on a SQLite file; the report is kept for the next time.

    In memory with SQLAlchemy 2.0, whose tests remove a file that is still in use.
    """
    name = f"{label}-sqlite"
    if (BUILD / f"{name}.xml").exists():
        return read(BUILD / f"{name}.xml")
    files = BUILD / f"files-{name}-{os.getpid()}"
    files.mkdir()
    is_old = version("sqlalchemy").startswith("2.0.")
    found = run(part, name, part.beside + (":memory:" if is_old else f"{files}/main.db"))
    shutil.rmtree(files)
    return found


def run_parts(names: list[str], *, replays: bool) -> int:
    """Run parts on a new member; returns the number of unexplained differences."""
    unexplained = 0
    query, suffix = ("?begin=concurrent", "-replay") if replays else ("", "")
    with LocalCluster(1, launcher=("env", "DQLITE_ALWAYS_REPLAY=1") if replays else ()) as member:
        for number, name in enumerate(names):
            part = PARTS[name]
            label = f"{name}-{version(part.package)}"
            theirs = on_sqlite(part, label)
            if replays:
                part = part._replace(options=(*part.options, "-p", "late_schema"))
            for scheme in part.schemes:
                database = f"{scheme.replace('+', '_')}_{number}_suite"
                url = f"{scheme}://{member.addresses[0]}/{database}{query}"
                ours = run(part, f"{label}-{scheme}{suffix}", url)
                unexplained += compare(f"{label} by {scheme}", theirs, ours)
        if replays:
            with Client(member.addresses) as client:
                counts = client.health(30).concurrency
            print(counts)
            unexplained += not (counts and counts.replays)  # then nothing was shown
    return unexplained


def main() -> int:
    """Run the parts that are named, or all; returns 0 if every difference is listed."""
    parser = argparse.ArgumentParser(description=__doc__)
    known = [*PARTS, *SUITES, *LIBRARIES, *APPLICATIONS, *JOBS]
    parser.add_argument("parts", nargs="*", metavar="PART", help=", ".join([*known, *GROUPS]))
    parser.add_argument(
        "--replay", action="store_true", help="begin=concurrent, and a replay before each statement"
    )
    given = parser.parse_args()
    named = given.parts or (PARTS if given.replay else known)
    chosen = [each for name in named for each in GROUPS.get(name, [name])]
    if unknown := [name for name in chosen if name not in known]:
        parser.error(f"unknown part {unknown[0]!r}; choose from {', '.join([*known, *GROUPS])}")
    if given.replay and not PARTS.keys() >= set(chosen):
        parser.error(f"--replay works with these parts only: {', '.join(PARTS)}")
    BUILD.mkdir(parents=True, exist_ok=True)
    unexplained = sum(run_suite(name) for name in chosen if name in SUITES)
    unexplained += sum(run_library(name) for name in chosen if name in LIBRARIES)
    unexplained += sum(run_history(name) for name in chosen if name in APPLICATIONS)
    unexplained += sum(run_application(name) for name in chosen if name in JOBS)
    unexplained += run_parts([name for name in chosen if name in PARTS], replays=given.replay)
    return 1 if unexplained else 0


if __name__ == "__main__":
    sys.exit(main())
