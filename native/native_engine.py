"""The libdqlite that `native_build` links in: its libraries, its objects, and its trial.

native/member depends on how libdqlite works inside, so another version may damage data although it
compiles. A source that is not among the tested ones has to pass a trial here.
"""

from __future__ import annotations

import hashlib
import os
import platform
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from native_source import ENGINES, HELP, Source, fetch, find_source, is_too_old, making, tested
from setuptools.errors import SetupError

TRIAL = Path("native/trial")
ADDITIONS = Path("native/libdqlite")
PACKAGES = ("dqlite_dbapi", "native/dqlite_node")  #: what the trial's members need

#: What libdqlite's configure.ac and Debian's hardening choose, without warnings and debugging data.
#: As in Debian's binary, there is no HAVE_XFS_XFS_H, and no _FILE_OFFSET_BITS, which would rename
#: mmap(). `objects` also forbids LTO, since `--wrap` acts only between objects, and NDEBUG, which
#: zig defines by itself.
FLAGS = (
    *("-std=c11", "-O2", "-fPIC", "-pthread", "-fno-strict-aliasing", "-fvisibility=hidden"),
    *("-fstack-protector-strong", "-fstack-clash-protection"),
    *("-U_FORTIFY_SOURCE", "-D_FORTIFY_SOURCE=2", "-D_GNU_SOURCE"),
    *("-DRAFT_API=", '-DDQLITE_VERSION_BUILD_TAG=""', "-DLZ4_AVAILABLE", "-DLZ4_ENABLED"),
    *("-DHAVE_LINUX_AIO_ABI_H", "-DHAVE_LINUX_IO_URING_H"),
    *("-DDQLITE_ASSERT_WITH_BACKTRACE", "-DHAVE_BACKTRACE_H"),
)
MACHINE_FLAGS = {"x86_64": ["-fcf-protection"], "aarch64": ["-mbranch-protection=standard"]}


def compiler() -> list[str]:
    """Return the command that compiles C: that of `CC`, or Python's own, or gcc."""
    configured = os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc"
    command = shlex.split(configured)
    return command if shutil.which(command[0]) else ["gcc"]


def processors() -> int:
    """Return how many files to compile at a time."""
    return len(os.sched_getaffinity(0)) if sys.platform == "linux" else 1


def linker_flags() -> list[str]:
    """GNU's linker of Debian 12 breaks SQLite by relaxing code; others do not know the flag."""
    command = [*compiler(), "-Wl,--version"]
    said = subprocess.run(command, capture_output=True, text=True, check=False).stdout
    return ["-Wl,--no-relax"] if said.startswith("GNU ld") else []


class Engine(NamedTuple):
    """A libdqlite to link in, with the headers and static libraries of SQLite and the others."""

    source: Source
    headers: Path
    libraries: list[Path]
    prebuilt: Path | None = None  #: the user's own libdqlite.a; `source` then only gives headers

    @property
    def include_dirs(self) -> list[str]:
        """Where a file that includes libdqlite's own headers finds all that it needs."""
        return [str(self.source.folder / "include"), str(self.source.folder), str(self.headers)]

    @property
    def needs_trial(self) -> bool:
        """Whether it is neither tested nor the user's own library."""
        return self.prebuilt is None and not self.source.is_tested


def find_engine() -> Engine:
    """Return the libdqlite to link in; SetupError says what to do if there is none.

    The libraries are those of `DQLITE_ENGINE`, a folder as .ci/engine.sh makes them. Else they are
    what that script fetched for the machine that is built for, else the system's, else the script
    fetches them now.
    """
    if named := os.environ.get("DQLITE_ENGINE"):
        found = _in_folder(Path(named))
        if found is None:
            raise SetupError(f"DQLITE_ENGINE={named} has no static libraries in usr/lib/*/")
        prebuilt = next(Path(named).glob("usr/lib/*/libdqlite.a"), None)
        return Engine(find_source(), *found, prebuilt)
    machine = _machine()
    architecture = {"x86_64": "amd64", "aarch64": "arm64"}.get(machine, machine)
    found = _in_folder(ENGINES / architecture) or _of_system()
    if found is None:
        fetch(architecture)
        found = _in_folder(ENGINES / architecture)
    assert found is not None  # noqa: S101 - the script has succeeded
    return Engine(find_source(), *found)


def _machine() -> str:
    """Return the processor that is built for, as in `uname -m`."""
    return sysconfig.get_platform().rpartition("-")[2]


def _in_folder(folder: Path) -> tuple[Path, list[Path]] | None:
    found = sorted(path for path in folder.glob("usr/lib/*/*.a") if path.stem != "libdqlite")
    return (folder / "usr/include", found) if found else None


def _of_system() -> tuple[Path, list[Path]] | None:
    """A system that has a recent libdqlite has libraries that are recent enough for it."""

    def ask(*words: str) -> list[str]:
        command = ["pkg-config", *words]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout.split()

    if not shutil.which("pkg-config") or is_too_old("".join(ask("--modversion", "dqlite"))):
        return None
    folder = Path(*ask("--variable=libdir", "dqlite"))
    needed = [folder / f"lib{name}.a" for name in ("sqlite3", "uv", "lz4", "pcre2-8")]
    if not all(path.exists() for path in needed):
        return None
    return Path(*ask("--variable=includedir", "dqlite")), [*needed, *folder.glob("libxxhash.a")]


def objects(engine: Engine) -> list[Path]:
    """Return libdqlite's compiled files. They are made once for each source, compiler and flags."""
    if engine.prebuilt:
        return [engine.prebuilt]
    source = engine.source.folder
    chosen = shlex.split(os.environ.get("CFLAGS", ""))
    flags = [*FLAGS, *MACHINE_FLAGS.get(_machine(), []), *chosen, "-fno-lto", "-UNDEBUG"]
    places = [f"-I{ADDITIONS}", f"-I{engine.headers}", f"-ffile-prefix-map={source}/="]
    command = [*compiler(), *flags, *places]
    # Each Python has its own name for the compiler. Macros tell its version, and the libraries'.
    program = "".join(f"#include <{name}.h>\n" for name in ("lz4", "sqlite3", "uv"))
    macros = sorted(_compile([*command, "-E", "-dM", "-x", "c", "-"], program).splitlines())
    options = sorted({word for word in compiler() if word.startswith("-")} - {*flags})
    key = hashlib.sha256(repr([engine.source.digest, options, flags, macros]).encode())
    folder = ENGINES / "objects" / key.hexdigest()[:16]
    if not folder.exists():
        print(f"compiling libdqlite {engine.source.version} into {folder}", file=sys.stderr)
        files = sorted(source.glob("src/**/*.c"), key=lambda path: -path.stat().st_size)
        with making(folder) as draft, ThreadPoolExecutor(processors()) as pool:
            names = ("-".join(file.relative_to(source).with_suffix(".o").parts) for file in files)
            commands = (
                [*command, "-c", str(file), "-o", str(draft / name)]
                for file, name in zip(files, names, strict=True)
            )
            list(pool.map(_compile, commands))
    return sorted(folder.glob("*.o"))


def _compile(command: list[str], program: str = "") -> str:
    done = subprocess.run(command, input=program, capture_output=True, text=True, check=False)
    if done.returncode:
        raise SetupError(f"libdqlite does not compile ({HELP}):\n{done.stderr}")
    return done.stdout


def try_members(engine: Engine, module: Path) -> None:
    """Run members with the C extension `module`, and let leaders fail; SetupError for a fault."""
    if platform.machine() != _machine():
        raise refusal(engine, "which this machine cannot try for another processor")
    with tempfile.TemporaryDirectory() as folder:
        for package in PACKAGES:
            target = Path(folder, Path(package).name)
            shutil.copytree(package, target, ignore=shutil.ignore_patterns("*.so"))
        shutil.copy(module, Path(folder, "dqlite_node"))
        path = os.pathsep.join([folder, *filter(None, [os.environ.get("PYTHONPATH")])])
        done = subprocess.run(
            [sys.executable, str(TRIAL / "members.py")],
            env={**os.environ, "PYTHONPATH": path},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
    print(done.stdout, end="", file=sys.stderr)
    if done.returncode:
        reason = done.stdout.strip().rpartition("\n")[2] or f"exit status {done.returncode}"
        raise refusal(engine, f"which failed its trial ({reason})")


def refusal(engine: Engine, reason: str) -> SetupError:
    """Return the error for an untested libdqlite that cannot be used."""
    return SetupError(
        f"there is only an untested libdqlite {engine.source.version} here, {reason}; name the"
        f" source of libdqlite {' or '.join(tested())} with DQLITE_SOURCE ({HELP})"
    )
