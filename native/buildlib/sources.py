"""Finds or downloads the pinned sources, verifies them, and unpacks them.

docs/reference/engine.md describes the search order, and the variables that change it.
"""

from __future__ import annotations

import hashlib
import http.client
import os
import shlex
import shutil
import tempfile
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from buildlib import apt
from buildlib.pins import DQLITE, PCRE2, SQLITE, Pin
from buildlib.toolchain import HELP, BuildError, compiler, log, run
from buildlib.unpack import Release, read

ENGINES = Path(".engines")  #: unpacked sources and object files; never committed
VENDORED = Path("third-party")  #: in an sdist
SQLITE_GENERATOR = Path("native/libdqlite/sqlite.sh")
ORIGINS = ("apt", "makers")
DOWNLOAD_TIMEOUT = 30  #: seconds without data
MAX_DOWNLOAD_SIZE = 100 << 20  #: bytes

Origin = tuple[str, Callable[[], Release]]  #: a name, and a function that fetches a source


class Source(NamedTuple):
    """An unpacked source. `is_pinned`: it has exactly the files that all tests have passed with."""

    pin: Pin
    folder: Path
    version: str
    is_pinned: bool

    @property
    def includes(self) -> list[Path]:
        """The folders with its headers, the public ones first."""
        return [self.folder / each for each in self.pin.includes]

    @property
    def difference(self) -> str:
        """Describes how this source differs from the pinned one."""
        if self.version == self.pin.version:
            return f"a changed {self.pin.name} {self.version}"
        return f"{self.pin.name} {self.version} instead of the pinned {self.pin.version}"


def find_source(pin: Pin) -> Source:
    """Return a library's source. Raises BuildError, which lists the origins tried, without one."""
    if pin is DQLITE and (value := os.environ.get("DQLITE_SOURCE")):
        return _local_source(pin, Path(value), f"DQLITE_SOURCE={value}")
    if (vendored := VENDORED / pin.name).exists():
        return _local_source(pin, vendored, str(vendored))
    if (folder := _folder(pin, pin.digest)).exists():
        return Source(pin, folder, pin.version, is_pinned=True)

    # Reuse a saved fallback version, so that a clone keeps building the same code.
    fallback = ENGINES / "substitutes" / f"{pin.name}-{pin.digest[:16]}"
    has_fallback = fallback.exists() and not requires_pinned()
    origins = list(local_origins(pin))
    if not has_fallback:
        origins += remote_origins(pin)
    release, problems = first_release(pin, origins)
    if release:
        return _unpack(pin, release)

    if not has_fallback:
        _save_fallback(pin, fallback, problems)
    return _local_source(pin, fallback, str(fallback))


def first_release(pin: Pin, origins: list[Origin]) -> tuple[Release | None, list[str]]:
    """Return the first release that matches the pin, and the errors of the origins before it."""
    problems = []
    for name, fetch in origins:
        try:
            release = _verify(pin, fetch())
        except BuildError as error:
            problems.append(f"{name}: {error}")
            log(f"{pin.name} {pin.version}: {problems[-1]}")
        else:
            log(f"{pin.name} {pin.version} from {name}")
            return release, problems
    return None, problems


def requires_pinned() -> bool:
    """Whether `DQLITE_PINNED` forbids all but the pinned versions."""
    value = os.environ.get("DQLITE_PINNED") or "0"
    if value not in ("0", "1"):
        raise BuildError(f"DQLITE_PINNED={value}: expected 0 or 1")
    return value == "1"


def remote_origins(pin: Pin) -> Iterator[Origin]:
    """Yield the download origins of `pin.version` that `DQLITE_PLACES` allows."""
    if "apt" in _allowed_origins():
        download = partial(apt.download, pin.debian.format(pin.version))
        yield "apt", partial(_fetch_release, pin, download)
    if "makers" in _allowed_origins():
        for url in (each.format(pin.version) for each in pin.urls):
            yield url, partial(_fetch_release, pin, partial(_download, url))


def debian_release(pin: Pin) -> Release:
    """Return the version that Debian has now. Raises BuildError if none may be used."""
    if "apt" not in _allowed_origins():
        raise BuildError("DQLITE_PLACES rules out apt")
    with apt.signed_sources(pin.debian.split("/")[1]) as archive:
        return read(pin, archive)


def _allowed_origins() -> list[str]:
    value = os.environ.get("DQLITE_PLACES") or ",".join(ORIGINS)
    if value != "none" and not {*value.split(",")} <= {*ORIGINS}:
        raise BuildError(f"DQLITE_PLACES={value}: expected apt, makers, apt,makers or none")
    return value.split(",")


def local_origins(pin: Pin) -> Iterator[Origin]:
    """Yield the entries of the folder `DQLITE_SOURCES` whose names match the library."""
    value = os.environ.get("DQLITE_SOURCES")
    if not value:
        return
    if not Path(value).is_dir():
        raise BuildError(f"DQLITE_SOURCES={value} is not a folder")
    for path in sorted(Path(value).iterdir()):
        if pin.name.removeprefix("lib") in path.name or pin.version in path.name:
            yield str(path), partial(read, pin, path)


def _fetch_release(pin: Pin, download: Callable[[Path], None]) -> Release:
    with tempfile.TemporaryDirectory() as folder:
        download(Path(folder, "archive"))
        return read(pin, Path(folder, "archive"))


def _download(url: str, target: Path) -> None:
    try:
        with urllib.request.urlopen(url, timeout=DOWNLOAD_TIMEOUT) as response:  # noqa: S310 - pinned
            target.write_bytes(response.read(MAX_DOWNLOAD_SIZE))
    except (OSError, http.client.HTTPException) as error:
        if isinstance(error, urllib.error.HTTPError):
            error.close()
        raise BuildError(str(error)) from None


def _verify(pin: Pin, release: Release) -> Release:
    if release.version != pin.version:
        raise BuildError(f"it has version {release.version}")
    if pin.digest and release.digest != pin.digest:  # a version that is yet to be pinned has none
        raise BuildError(f"its files were altered: their digest is {release.digest}")
    return release


def _save_fallback(pin: Pin, folder: Path, problems: list[str]) -> None:
    """Save Debian's current version in `folder`, or raise a BuildError that lists all attempts."""
    try:
        if requires_pinned():
            raise BuildError("DQLITE_PINNED=1 allows none, as in wheels for a release")
        release = debian_release(pin)
        if release.version == pin.version:
            _verify(pin, release)
    except BuildError as error:
        tried = "".join(f"    {each}\n" for each in (*problems, f"another version: {error}"))
        raise BuildError(
            f"cannot get the source of {pin.name} {pin.version}:\n{tried}"
            f"Download {pin.urls[0].format(pin.version)} into a folder, and name the folder with"
            f" DQLITE_SOURCES ({HELP})"
        ) from None

    with _atomic_folder(folder) as staging:
        release.write(staging)


def _local_source(pin: Pin, path: Path, label: str) -> Source:
    try:
        release = read(pin, path)
    except BuildError as error:
        raise BuildError(f"{label}: {error}") from None
    if release.digest != pin.digest and requires_pinned():
        raise BuildError(f"{label} is not the pinned {pin.name} {pin.version}, and DQLITE_PINNED=1")
    return _unpack(pin, release)


def _folder(pin: Pin, digest: str) -> Path:
    """Return the folder for an unpacked source, named by a hash of all its inputs."""
    generator = SQLITE_GENERATOR.read_text(encoding="utf-8") + pin.flags if pin is SQLITE else ""
    key = hashlib.sha256((digest + generator).encode()).hexdigest()
    return ENGINES / "source" / f"{pin.name}-{key[:16]}"


def _unpack(pin: Pin, release: Release) -> Source:
    folder = _folder(pin, release.digest)
    if not folder.exists():
        with _atomic_folder(folder) as staging:
            release.write(staging)
            _configure(pin, staging)
    return Source(pin, folder, release.version, release.digest == pin.digest)


def _configure(pin: Pin, folder: Path) -> None:
    """Add the files that the library's own build would generate."""
    if pin is PCRE2:
        for template in (*folder.glob("src/*.generic"), *folder.glob("src/*.dist")):
            shutil.copyfile(template, template.with_suffix(""))
    elif pin is SQLITE:
        # Its tools run on this machine, also if `CC` builds for another one.
        environment = {**os.environ, "CC": "cc" if shutil.which("cc") else shlex.join(compiler())}
        options = [each for each in pin.flags.split() if each.startswith("-DSQLITE_")]
        try:
            run("/bin/sh", SQLITE_GENERATOR.absolute(), *options, cwd=folder, env=environment)
        except BuildError as error:
            raise BuildError(f"cannot generate SQLite's parser ({HELP}):\n{error}") from None


@contextmanager
def _atomic_folder(folder: Path) -> Iterator[Path]:
    """Yield a staging folder, then rename it to `folder`, so that it appears atomically."""
    folder.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=folder.parent) as temporary:
        staging = Path(temporary, "staging")
        staging.mkdir()
        yield staging
        try:
            staging.rename(folder)
        except OSError:
            if not folder.exists():  # else another build was faster
                raise
