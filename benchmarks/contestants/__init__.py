"""Who takes part: how each is built and started, or why it is absent."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

FOLDER = Path(__file__).resolve().parent
BUILT = FOLDER.parents[1] / ".benchmarks"  #: what is compiled and installed, kept between runs
GOPATH = "/usr/share/gocode"  #: where Debian's Go libraries are
PEERS = ("dqlite-dbapi==0.8.0", "sqlalchemy-dqlite==0.8.0")
PSYCOPG = "psycopg[binary]"


class AbsentError(Exception):
    """A contestant cannot be had on this machine; the text says why."""


class Contestant(NamedTuple):
    """A program; its command line is `words`, the members' addresses and the database."""

    name: str
    words: tuple[str, ...]
    checkout: Path | None = None  #: of its driver and members, if that is not this one


def _run(command: Sequence[str], what: str, **environment: str) -> str:
    """Run a command and return its output. If it fails, raises `AbsentError` with `what` first."""
    try:
        done = subprocess.run(
            command,
            capture_output=True,
            text=True,
            check=True,
            timeout=600,
            env={**os.environ, **environment},
        )
    except (OSError, subprocess.SubprocessError) as error:
        words = str(getattr(error, "stderr", None) or error).strip().splitlines()
        raise AbsentError(f"{what}: {words[-1] if words else error}") from error
    return done.stdout


def compiled(source: Path, command: Sequence[str], what: str, **environment: str) -> str:
    """Path of the program that `command` makes at `-o` unless it is newer than `source`."""
    target = BUILT / source.stem
    if not target.exists() or target.stat().st_mtime < source.stat().st_mtime:
        BUILT.mkdir(exist_ok=True)
        fresh = target.with_suffix(f".{threading.get_native_id()}")
        _run([*command, "-o", str(fresh), str(source)], what, **environment)
        fresh.replace(target)
    return str(target)


def _floor() -> tuple[str, ...]:
    if shutil.which("cc") is None:
        raise AbsentError("no C compiler")
    command = ["cc", "-O2", "-pthread"]
    return (compiled(FOLDER / "floor.c", command, "the C floor does not compile"),)


def _go() -> tuple[str, ...]:
    if shutil.which("go") is None:
        raise AbsentError("apt-get install golang-go golang-github-canonical-go-dqlite-dev")
    if not Path(GOPATH, "src/github.com/canonical/go-dqlite").exists():
        raise AbsentError("apt-get install golang-github-canonical-go-dqlite-dev")

    source = FOLDER / "godqlite.go"
    what = "the Go program does not compile"
    # Without cgo it needs no C compiler and no headers.
    flags = {"GO111MODULE": "off", "GOPATH": GOPATH, "CGO_ENABLED": "0"}
    return (compiled(source, ["go", "build"], what, **flags),)


def _peer(script: str) -> tuple[str, ...]:
    """The script of one of the peers' interfaces, in an environment that only they have."""
    environment = BUILT / "peers"
    python = environment / "bin" / "python"
    stamp = environment / "installed"
    if not stamp.exists() or stamp.read_text(encoding="utf-8") != repr(PEERS):
        _run([sys.executable, "-m", "venv", "--clear", str(environment)], "no environment")
        _run([str(python), "-m", "pip", "install", "--quiet", *PEERS], "pip install")
        stamp.write_text(repr(PEERS), encoding="utf-8")
    return (str(python), str(FOLDER / script), "peer")


def _unpack_postgres(target: Path) -> None:
    """Unpack Debian's package, and those that it needs and this system lacks.

    Installing it would take root rights, and start a server that stays.
    """
    what = "apt-get install postgresql"
    plan = _run(["apt-get", "--simulate", "--no-install-recommends", "install", "postgresql"], what)
    names = re.findall(r"^Inst (\S+)", plan, re.M)
    with tempfile.TemporaryDirectory(dir=BUILT) as folder:
        _run(["env", f"--chdir={folder}", "apt-get", "download", *names], what)
        for package in sorted(Path(folder).glob("*.deb")):
            _run(["dpkg-deb", "--extract", str(package), f"{folder}/root"], what)
        Path(folder, "root").rename(target)


def postgres_programs() -> tuple[Path, dict[str, str]]:
    """The folder of PostgreSQL's programs, and the environment that they need."""
    pattern = "usr/lib/postgresql/*/bin/postgres"
    unpacked = BUILT / "postgresql"
    if not unpacked.exists():
        if program := max(Path("/").glob(pattern), default=None) or shutil.which("postgres"):
            return Path(program).parent, {}
        _unpack_postgres(unpacked)

    libraries = os.pathsep.join(map(str, unpacked.glob("**/lib/*-linux-*")))
    return max(unpacked.glob(pattern)).parent, {"LD_LIBRARY_PATH": libraries}


def installed(requirement: str) -> Path:
    """Return a folder with a package that the project's own environment does not need."""
    folder = BUILT / f"{requirement.partition('[')[0]}-{sys.implementation.cache_tag}"
    if not folder.exists():
        command = [sys.executable, "-m", "pip", "install", "--quiet", "--only-binary=:all:"]
        _run([*command, "--target", str(folder), requirement], "pip install")
    return folder


def python_of(checkout: Path | None, *requirements: str) -> tuple[str, ...]:
    """The Python of a checkout (None: this one), with further packages and our `benchmarks`."""
    # The root of this checkout on the path would hide the driver of the other one.
    folder = BUILT / "path"
    folder.mkdir(parents=True, exist_ok=True)
    with suppress(FileExistsError):
        (folder / "benchmarks").symlink_to("../../benchmarks")

    path = os.pathsep.join(map(str, [folder, *map(installed, requirements)]))
    launcher = ("env", f"--chdir={folder}", f"PYTHONPATH={path}")
    if checkout is None:
        return (*launcher, sys.executable)
    return (*launcher, f"PYTHONPYCACHEPREFIX={BUILT}/bytecode", f"{checkout}/.venv/bin/python")


def check_baseline(checkout: Path) -> None:
    """Raise `AbsentError` unless the checkout's environment runs that checkout's code."""
    script = "import dqlite_dbapi, dqlite_node._ffi; print(dqlite_dbapi.__file__)"
    what = f"{checkout} is not built (run `make ready-test` there)"
    driver = _run([*python_of(checkout), "-c", script], what).strip()
    if not Path(driver).is_relative_to(checkout):
        raise AbsentError(f"the environment of {checkout} imports another driver: {driver}")


def _postgres_writers() -> tuple[str, ...]:
    postgres_programs()  # or the contestant is absent
    return (*python_of(None, PSYCOPG), str(FOLDER / "writers.py"), "postgres")


def _modelled(kind: str, *drivers: str, checkout: Path | None = None) -> tuple[str, ...]:
    if kind == "postgres":
        postgres_programs()  # or the contestant is absent
    return (*python_of(checkout, "uvloop", *drivers), "-m", "benchmarks.workloads.client", kind)


def _script_of(script: str, kind: str) -> Callable[[Path], tuple[str, ...]]:
    return lambda checkout: (*python_of(checkout), str(FOLDER / script), kind)


def baseline_of(name: str) -> str:
    """Return the name or label under which the other checkout does the same work."""
    return f"{name}, baseline"


def with_baselines(names: Sequence[str]) -> list[str]:
    """Return these contestants, each followed by its counterpart of the other checkout, if any."""
    return [each for name in names for each in (name, baseline_of(name)) if each in NAMES]


def _own(script: str, kind: str) -> Callable[[], tuple[str, ...]]:
    return lambda: (sys.executable, str(FOLDER / script), kind)


#: The scripts that run this project's driver, each with its argument.
SCRIPTS = {
    "ordinary work": ("ordinary.py", "driver"),
    "writers": ("writers.py", "driver"),
    "writers, concurrent": ("writers.py", "concurrent"),
    "website": ("website.py", "members"),
    "script": ("directory.py", "driver"),
    "driver": ("dbapi.py", "driver"),
    "driver, linearizable": ("dbapi.py", "linearizable"),
    "driver asyncio": ("aio.py", "driver"),
    "driver SQLAlchemy": ("alchemy.py", "driver"),
}
_COMMANDS: dict[str, Callable[[], tuple[str, ...]]] = {
    "C": _floor,
    "raw Python": _own("raw.py", "socket"),
    "raw asyncio": _own("raw.py", "asyncio"),
    "go-dqlite": _go,
    "dqlite-dbapi": lambda: _peer("dbapi.py"),
    "dqlite-dbapi asyncio": lambda: _peer("aio.py"),
    "dqlite-dbapi SQLAlchemy": lambda: _peer("alchemy.py"),
    "sqlite3, in memory": _own("dbapi.py", "sqlite3"),
    "pysqlite SQLAlchemy, in memory": _own("alchemy.py", "sqlite3"),
    "ordinary work, in memory": _own("ordinary.py", "sqlite3"),
    "ordinary work, in memory, with round trips": _own("ordinary.py", "distant"),
    "modelled": lambda: _modelled("driver"),
    "modelled, concurrent": lambda: _modelled("concurrent"),
    "modelled, PostgreSQL": lambda: _modelled("postgres", PSYCOPG, "asyncpg"),
    "writers, PostgreSQL": _postgres_writers,
    "website, on a file": _own("website.py", "file"),
    "script, on a file": _own("directory.py", "sqlite3"),
    **{name: _own(*script) for name, script in SCRIPTS.items()},
}
#: Those that run the driver of another checkout.
_BASELINES: dict[str, Callable[[Path], tuple[str, ...]]] = {
    "modelled, baseline": lambda path: _modelled("driver", checkout=path),
    "modelled, concurrent, baseline": lambda path: _modelled("concurrent", checkout=path),
    "C, baseline": lambda _: _floor(),  # only its members differ
    **{baseline_of(name): _script_of(*script) for name, script in SCRIPTS.items()},
}
NAMES = (*_COMMANDS, *_BASELINES)
FOREIGN = (
    "writers, PostgreSQL",
    "modelled, PostgreSQL",
    "go-dqlite",
    "dqlite-dbapi",
    "dqlite-dbapi asyncio",
    "dqlite-dbapi SQLAlchemy",
)


def build(
    names: Sequence[str], baseline: Path | None = None
) -> tuple[dict[str, Contestant], dict[str, str]]:
    """Build the contestants. Returns those that are ready, and why the others are absent."""
    ready: dict[str, Contestant] = {}
    absent: dict[str, str] = {}
    for name in names:
        try:
            if name in _COMMANDS:
                ready[name] = Contestant(name, _COMMANDS[name]())
            elif baseline is not None:
                ready[name] = Contestant(name, _BASELINES[name](baseline), baseline)
        except AbsentError as error:
            absent[name] = str(error)
    return ready, absent
