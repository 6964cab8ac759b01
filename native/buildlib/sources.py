"""Finds or downloads the sources that buildlib/pins.py names, checks them, and unpacks them.

docs/reference/engine.md has the order of the places, and the variables that change it.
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
from buildlib.toolchain import HELP, BuildError, compiler, run, say
from buildlib.unpack import Release, read

ENGINES = Path(".engines")  #: what is unpacked and compiled; never committed
CARRIED = Path("third-party")  #: in an sdist
GENERATE = Path("native/libdqlite/sqlite.sh")
PLACES = ("apt", "makers")
SILENCE = 30  #: seconds after which a download is given up
LARGEST = 100 << 20  #: bytes of a download

Place = tuple[str, Callable[[], Release]]  #: its name, and what reads from it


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
        """Says how a source that is not the pinned one differs."""
        if self.version == self.pin.version:
            return f"a changed {self.pin.name} {self.version}"
        return f"{self.pin.name} {self.version} instead of the pinned {self.pin.version}"


def find_source(pin: Pin) -> Source:
    """Return a library's source; BuildError names each place that was tried."""
    if pin is DQLITE and (named := os.environ.get("DQLITE_SOURCE")):
        return _as_it_is(pin, Path(named), f"DQLITE_SOURCE={named}")
    if (carried := CARRIED / pin.name).exists():
        return _as_it_is(pin, carried, str(carried))
    if (folder := _folder(pin, pin.digest)).exists():
        return Source(pin, folder, pin.version, is_pinned=True)
    # The build keeps a substitute, so that the clone goes on building the same member.
    kept = ENGINES / "substitutes" / f"{pin.name}-{pin.digest[:16]}"
    is_kept = kept.exists() and not wants_pinned()
    places = [*local_places(pin), *([] if is_kept else remote_places(pin))]
    release, problems = first_release(pin, places)
    if release:
        return _unpack(pin, release)
    if not is_kept:
        _keep_substitute(pin, kept, problems)
    return _as_it_is(pin, kept, str(kept))


def first_release(pin: Pin, places: list[Place]) -> tuple[Release | None, list[str]]:
    """Return the pinned files from the first place that has them, and why the others had none."""
    problems = []
    for name, get in places:
        try:
            release = _checked(pin, get())
        except BuildError as error:
            problems.append(f"{name}: {error}")
            say(f"{pin.name} {pin.version}: {problems[-1]}")
        else:
            say(f"{pin.name} {pin.version} from {name}")
            return release, problems
    return None, problems


def wants_pinned() -> bool:
    """Whether `DQLITE_PINNED` forbids all but the pinned versions."""
    value = os.environ.get("DQLITE_PINNED") or "0"
    if value not in ("0", "1"):
        raise BuildError(f"DQLITE_PINNED={value}: expected 0 or 1")
    return value == "1"


def remote_places(pin: Pin) -> Iterator[Place]:
    """Yield the places to download `pin.version` from, as far as `DQLITE_PLACES` allows them."""
    if "apt" in _allowed():
        download = partial(apt.download, pin.debian.format(pin.version))
        yield "apt", partial(_downloaded, pin, download)
    if "makers" in _allowed():
        for address in (each.format(pin.version) for each in pin.makers):
            yield address, partial(_downloaded, pin, partial(_download, address))


def debians_release(pin: Pin) -> Release:
    """Return the version that Debian has now; BuildError if there is none that may be used."""
    if "apt" not in _allowed():
        raise BuildError("DQLITE_PLACES rules out apt")
    with apt.signed_sources(pin.debian.split("/")[1]) as archive:
        return read(pin, archive)


def _allowed() -> list[str]:
    value = os.environ.get("DQLITE_PLACES") or ",".join(PLACES)
    if value != "none" and not {*value.split(",")} <= {*PLACES}:
        raise BuildError(f"DQLITE_PLACES={value}: expected apt, makers, apt,makers or none")
    return value.split(",")


def local_places(pin: Pin) -> Iterator[Place]:
    """Yield what may be the library's source in the folder that `DQLITE_SOURCES` names."""
    if not (named := os.environ.get("DQLITE_SOURCES")):
        return
    if not Path(named).is_dir():
        raise BuildError(f"DQLITE_SOURCES={named} is not a folder")
    for path in sorted(Path(named).iterdir()):
        if pin.name.removeprefix("lib") in path.name or pin.version in path.name:
            yield str(path), partial(read, pin, path)


def _downloaded(pin: Pin, download: Callable[[Path], None]) -> Release:
    with tempfile.TemporaryDirectory() as folder:
        download(Path(folder, "archive"))
        return read(pin, Path(folder, "archive"))


def _download(address: str, target: Path) -> None:
    try:
        with urllib.request.urlopen(address, timeout=SILENCE) as answer:  # noqa: S310 - a pin's
            target.write_bytes(answer.read(LARGEST))
    except (OSError, http.client.HTTPException) as error:
        if isinstance(error, urllib.error.HTTPError):
            error.close()
        raise BuildError(str(error)) from None


def _checked(pin: Pin, release: Release) -> Release:
    if release.version != pin.version:
        raise BuildError(f"it has version {release.version}")
    if pin.digest and release.digest != pin.digest:  # a version that is yet to be pinned has none
        raise BuildError(f"its files were altered: their digest is {release.digest}")
    return release


def _keep_substitute(pin: Pin, folder: Path, problems: list[str]) -> None:
    """Write Debian's present version to `folder`, or raise the error for a missing source."""
    try:
        if wants_pinned():
            raise BuildError("DQLITE_PINNED=1 allows none, as in wheels for a release")
        release = debians_release(pin)
        if release.version == pin.version:
            _checked(pin, release)
    except BuildError as error:
        tried = "".join(f"    {each}\n" for each in (*problems, f"another version: {error}"))
        raise BuildError(
            f"cannot get the source of {pin.name} {pin.version}:\n{tried}"
            f"Download {pin.makers[0].format(pin.version)} into a folder, and name the folder with"
            f" DQLITE_SOURCES ({HELP})"
        ) from None
    with _making(folder) as draft:
        release.write(draft)


def _as_it_is(pin: Pin, path: Path, label: str) -> Source:
    try:
        release = read(pin, path)
    except BuildError as error:
        raise BuildError(f"{label}: {error}") from None
    if release.digest != pin.digest and wants_pinned():
        raise BuildError(f"{label} is not the pinned {pin.name} {pin.version}, and DQLITE_PINNED=1")
    return _unpack(pin, release)


def _folder(pin: Pin, digest: str) -> Path:
    """The name changes with everything that decides the content."""
    generator = GENERATE.read_text(encoding="utf-8") + pin.flags if pin is SQLITE else ""
    key = hashlib.sha256((digest + generator).encode()).hexdigest()
    return ENGINES / "source" / f"{pin.name}-{key[:16]}"


def _unpack(pin: Pin, release: Release) -> Source:
    folder = _folder(pin, release.digest)
    if not folder.exists():
        with _making(folder) as draft:
            release.write(draft)
            _configure(pin, draft)
    return Source(pin, folder, release.version, release.digest == pin.digest)


def _configure(pin: Pin, folder: Path) -> None:
    """Add the files that the library's own build would generate."""
    if pin is PCRE2:
        for template in (*folder.glob("src/*.generic"), *folder.glob("src/*.dist")):
            shutil.copyfile(template, template.with_suffix(""))
    elif pin is SQLITE:
        # Its tools run on this machine, also if `CC` builds for another one.
        tools = {**os.environ, "CC": "cc" if shutil.which("cc") else shlex.join(compiler())}
        options = [each for each in pin.flags.split() if each.startswith("-DSQLITE_")]
        try:
            run("/bin/sh", GENERATE.absolute(), *options, cwd=folder, env=tools)
        except BuildError as error:
            raise BuildError(f"cannot generate SQLite's parser ({HELP}):\n{error}") from None


@contextmanager
def _making(folder: Path) -> Iterator[Path]:
    """Yield a draft that then becomes `folder`, so that nobody sees half of it."""
    folder.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=folder.parent) as temporary:
        draft = Path(temporary, "draft")
        draft.mkdir()
        yield draft
        try:
            draft.rename(folder)
        except OSError:
            if not folder.exists():  # else another build was faster
                raise
