"""Compiles libdqlite and the other C libraries, and caches the object files.

native_build.py links them. `python -m buildlib.libraries` starts early, without any packages.
"""

from __future__ import annotations

import hashlib
import os
import re
import shlex
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from buildlib.pins import DQLITE, PINS, SQLITE
from buildlib.sources import ENGINES, Source, find_source, requires_pinned
from buildlib.toolchain import (
    HELP,
    BuildError,
    check_tools,
    compiler,
    compiler_pool,
    cpu_count,
    exit_on_error,
    is_sanitized,
    log,
    preprocess,
    run,
    target_machine,
)

ADDITIONS = Path("native/libdqlite")

#: Debian's hardening, without debugging data.
FLAGS = (
    *("-O2", "-g0", "-fPIC", "-pthread", "-fno-strict-aliasing", "-fvisibility=hidden"),
    *("-fstack-protector-strong", "-fstack-clash-protection"),
    *("-U_FORTIFY_SOURCE", "-D_FORTIFY_SOURCE=2", "-D_GNU_SOURCE"),
)
MACHINE_FLAGS = {"x86_64": ["-fcf-protection"], "aarch64": ["-mbranch-protection=standard"]}


class Engine(NamedTuple):
    """The sources to compile, libdqlite's first, and the folder that `DQLITE_ENGINE` names."""

    sources: list[Source]
    prebuilt: Path | None = None

    @property
    def include_dirs(self) -> list[str]:
        """The include path for files that use libdqlite's internal headers."""
        dqlite, *others = self.sources
        prebuilt = [self.prebuilt / "usr/include"] if self.prebuilt else []
        return list(map(str, [*dqlite.includes, *(each.includes[0] for each in others), *prebuilt]))

    @property
    def archives(self) -> list[Path]:
        """The user's own static libraries."""
        return sorted(self.prebuilt.glob("usr/lib/*/*.a")) if self.prebuilt else []

    @property
    def own_dqlite(self) -> list[Path]:
        """The user's libdqlite.a, if there is one. The source then only gives headers."""
        return [each for each in self.archives if each.stem == "libdqlite"][:1]

    @property
    def untested(self) -> str:
        """A description of the unpinned sources, which need the smoke test, or "" without any."""
        if self.own_dqlite:
            return ""
        return ", ".join(each.difference for each in self.sources if not each.is_pinned)


class Compiled(NamedTuple):
    """Linker inputs: libdqlite's files, and the arguments for the other libraries."""

    dqlite: list[Path]
    others: list[str]


class _Job(NamedTuple):
    library: str
    command: list[str]
    source: Path
    target: Path


def find_engine() -> Engine:
    """Return the libraries to link. Raises BuildError, with a remedy, if one is missing."""
    if value := os.environ.get("DQLITE_ENGINE"):
        if requires_pinned():
            raise BuildError(
                f"DQLITE_ENGINE={value} is not the pinned sources, and DQLITE_PINNED=1"
            )
        if not any(Path(value).glob("usr/lib/*/*.a")):
            raise BuildError(f"DQLITE_ENGINE={value} has no static libraries in usr/lib/*/")
        return Engine([find_source(DQLITE)], Path(value))

    with ThreadPoolExecutor(len(PINS)) as pool:
        return Engine(list(pool.map(find_source, PINS)))


def prepare() -> None:
    """Get all sources, and meanwhile compile the libraries that do not need SQLite's.

    SQLite is the largest download, and one processor then generates its parser and headers.
    """
    with ThreadPoolExecutor(len(PINS)) as pool:
        late = pool.map(find_source, (DQLITE, SQLITE))
        early = pool.map(find_source, [pin for pin in PINS if pin not in (DQLITE, SQLITE)])
        _compile_all([job for source in early for job in _jobs(source, source.includes)])
        list(late)  # raises their errors


def compile_engine(engine: Engine) -> Compiled:
    """Compile the files that are not yet cached for this source, compiler and flags."""
    first, *rest = engine.sources
    dqlite = [] if engine.own_dqlite else _jobs(first, [ADDITIONS, *map(Path, engine.include_dirs)])
    others = [job for source in rest for job in _jobs(source, source.includes)]
    _compile_all([*dqlite, *others])
    return Compiled(
        engine.own_dqlite or [job.target for job in dqlite],
        [
            *(str(job.target) for job in others),
            *_prebuilt_arguments(engine),
            "-lm",
            "-ldl",
            "-lpthread",
        ],
    )


def child_rows_arguments(engine: Engine) -> list[str]:
    """Return the arguments that link our guard into SQLite; none for a prebuilt SQLite."""
    if engine.prebuilt:
        return []
    guard = ADDITIONS / "child_rows.c"
    names = re.findall(r"^REPLACED\((\w+)\);", guard.read_text(encoding="utf-8"), re.M)
    includes = next(each.includes for each in engine.sources if each.pin is SQLITE)
    return [
        *(*FLAGS, *SQLITE.flags.split(), "-fno-lto"),
        *(f"-isystem{each}" for each in includes),
        *(f"-Wl,--wrap={name}" for name in names),
        str(guard),
    ]


def _prebuilt_arguments(engine: Engine) -> list[str]:
    if not engine.prebuilt:
        return []
    archives = [str(each) for each in engine.archives if each.stem != "libdqlite"]

    # GNU's linker of Debian 12 breaks Debian's SQLite by relaxing code; others lack the flag.
    command = [*compiler(), "-Wl,--version"]
    linker = subprocess.run(command, capture_output=True, text=True, check=False).stdout
    return [
        *("-O2", "-fPIC", "-fvisibility=hidden", str(ADDITIONS / "prebuilt.c")),
        *("-Wl,--start-group", *archives, "-Wl,--end-group"),
        *(["-Wl,--no-relax"] if linker.startswith("GNU ld") else []),
    ]


def _jobs(source: Source, includes: list[Path]) -> list[_Job]:
    is_dqlite = source.pin is DQLITE
    # Sanitizers are for our code and the libdqlite that it changes.
    cflags = os.environ.get("CFLAGS", "") if is_dqlite or not is_sanitized() else ""
    flags = [
        *FLAGS,
        *MACHINE_FLAGS.get(target_machine(), []),
        *shlex.split(cflags),
        *source.pin.flags.split(),
        *(f"-I{each}" for each in includes),
        f"-ffile-prefix-map={source.folder}/=",
        "-fno-lto",  # `--wrap` acts only between objects
    ]

    headers = ["stdio.h"]
    if is_dqlite:
        headers += ["backtrace.h", "lz4.h", "sqlite3.h", "uv.h"]
    cache = Path(os.environ.get("DQLITE_BUILD_CACHE") or ENGINES / "objects")
    folder = cache / f"{source.pin.name}-{_cache_key(flags, headers)}"

    command = [*compiler(), *flags]
    names = sorted(
        path.relative_to(source.folder).as_posix() for path in source.folder.rglob("*.c")
    )
    return [
        _Job(
            source.pin.name,
            command,
            source.folder / name,
            folder / f"{name[:-2].replace('/', '-')}.o",
        )
        for name in names
        if re.fullmatch(source.pin.compiled, name)
    ]


def _cache_key(flags: list[str], headers: list[str]) -> str:
    """Hash the flags and the macros, which identify the compiler, its target and the headers.

    The compiler's command would not do: it differs between Pythons, and conda's adds -B.
    """
    macros = sorted(preprocess(headers, *flags, "-dM").splitlines())
    options = sorted({word for word in compiler() if word.startswith("-")} - {*flags, "-B"})
    return hashlib.sha256(repr([options, flags, macros]).encode()).hexdigest()[:16]


def _compile_all(jobs: list[_Job]) -> None:
    """Compile missing objects, largest first, so that all CPUs stay busy until the end."""
    jobs = [job for job in jobs if not job.target.exists()]
    if not jobs:
        return

    jobs = sorted(jobs, key=lambda job: -job.source.stat().st_size)
    sizes = [job.source.stat().st_size for job in jobs]
    names = ", ".join(sorted({job.library for job in jobs}))
    log(f"compiling {len(jobs)} files of {names}, {cpu_count()} at a time; this is done once")

    done = 0
    shown = 0
    for size, _ in zip(sizes, compiler_pool().map(_compile, jobs), strict=True):
        done += size
        fifths = 5 * done // max(sum(sizes), 1)
        if fifths > shown:
            shown = fifths
            log(f"compiling {names}: {20 * fifths} %")


def _compile(job: _Job) -> None:
    job.target.parent.mkdir(parents=True, exist_ok=True)
    temporary = job.target.with_suffix(f".{os.urandom(4).hex()}.o")  # another build may be running
    try:
        run(*job.command, "-c", job.source, "-o", temporary)
    except BuildError as error:
        raise BuildError(f"{job.source} does not compile ({HELP}):\n{error}") from None
    temporary.replace(job.target)


if __name__ == "__main__":
    with exit_on_error():
        check_tools()
        if not os.environ.get("DQLITE_ENGINE"):  # that folder has these libraries
            prepare()
