"""The source of libdqlite: finds it, compares it with the tested ones, and unpacks it."""

from __future__ import annotations

import hashlib
import os
import re
import subprocess
import sys
import tarfile
import tempfile
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from setuptools.errors import SetupError

ENGINES = Path(".engines")  #: what is downloaded, unpacked and compiled; never committed
FETCH = Path(".ci/engine.sh")
TESTED = Path("native/libdqlite/tested.txt")
CARRIED = Path("libdqlite-source")  #: in an sdist
OLDEST = (1, 18, 6)  #: those before can damage or lose data
HELP = "see docs/reference/engine.md"
_USED = re.compile(r"LICENSE|(src|include)(/\w[\w.-]*)+\.[ch]")


class Source(NamedTuple):
    """An unpacked source. `digest` is the SHA-256 of the files that the build uses."""

    folder: Path
    version: str
    digest: str

    @property
    def is_tested(self) -> bool:
        """Whether the whole test suite has passed with exactly these files."""
        return tested().get(self.version) == self.digest


def tested() -> dict[str, str]:
    """Return the digest of each version that the whole test suite has passed with."""
    return dict(re.findall(r"^(\d\S*) (\w+)$", TESTED.read_text(encoding="utf-8"), re.M))


def is_too_old(version: str) -> bool:
    """Whether members must not run this version."""
    return tuple(int(part) for part in re.findall(r"\d+", version)) < OLDEST


def fetch(what: str) -> None:
    """Download `source`, or the libraries for an architecture; SetupError if that fails."""
    command = ["/bin/sh", str(FETCH), what]
    done = subprocess.run(command, stderr=subprocess.PIPE, text=True, check=False)
    print(done.stderr, end="", file=sys.stderr)
    if done.returncode:
        raise SetupError(done.stderr.strip().rpartition("\n")[2].removeprefix("engine: "))


def find_source() -> Source:
    """Return the source that `DQLITE_SOURCE` names, else the sdist's, else Debian's.

    Raises SetupError if there is none, or if a download is not what its version promises.
    """
    if named := os.environ.get("DQLITE_SOURCE"):
        return _unpack(Path(named), f"DQLITE_SOURCE={named}")
    if CARRIED.exists():
        return _unpack(CARRIED, str(CARRIED))
    if not _downloads():
        fetch("source")
    archive = _downloads()[-1]
    source = _unpack(archive, str(archive))
    promised = tested().get(archive.name.removeprefix("dqlite_").partition(".orig.")[0])
    if promised not in (None, source.digest):
        raise SetupError(
            f"{archive} has the digest {source.digest}, but {TESTED} says {promised}:"
            " remove it to download it again, or name a good copy with DQLITE_SOURCE"
        )
    return source


def _downloads() -> list[Path]:
    return sorted(ENGINES.glob("download/dqlite_*.orig.tar.*z*"))


@contextmanager
def making(folder: Path) -> Iterator[Path]:
    """Give an empty folder that becomes `folder` at the end, so that no build sees half of it."""
    folder.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=folder.parent, prefix=".") as temporary:
        draft = Path(temporary, "draft")
        draft.mkdir()
        yield draft
        try:
            draft.rename(folder)
        except OSError:
            if not folder.exists():  # else another build was faster
                raise


def _unpack(path: Path, label: str) -> Source:
    try:
        files = _read_folder(path) if path.is_dir() else _read_archive(path)
    except (OSError, EOFError, tarfile.TarError, zlib.error) as error:
        reason = str(error).partition("\n")[0].rstrip(":")
        raise SetupError(f"{label} is no folder or whole tar archive ({reason})") from None
    header = files.get("include/dqlite.h", b"").decode(errors="replace")
    version = ".".join(re.findall(r"#define DQLITE_VERSION_(?:MAJOR|MINOR|RELEASE) +(\d+)", header))
    if not version or "src/server.c" not in files:
        raise SetupError(f"{label} is not libdqlite's source, with include/dqlite.h and src/")
    if is_too_old(version):
        oldest = ".".join(map(str, OLDEST))
        raise SetupError(f"{label} is libdqlite {version}; those before {oldest} can lose data")
    lines = (f"{hashlib.sha256(files[name]).hexdigest()}  {name}\n" for name in sorted(files))
    digest = hashlib.sha256("".join(lines).encode()).hexdigest()
    folder = ENGINES / "source" / digest[:16]
    if not folder.exists():
        with making(folder) as draft:
            for name, content in files.items():
                (draft / name).parent.mkdir(parents=True, exist_ok=True)
                (draft / name).write_bytes(content)
    return Source(folder, version, digest)


def _read_folder(folder: Path) -> dict[str, bytes]:
    names = (path.relative_to(folder).as_posix() for path in folder.rglob("*"))
    return {name: (folder / name).read_bytes() for name in names if _USED.fullmatch(name)}


def _read_archive(path: Path) -> dict[str, bytes]:
    """Its files may be in one folder of any name."""
    files = {}
    with tarfile.open(path) as archive:
        for member in archive:
            parts = PurePosixPath(member.name).parts
            name = next(filter(_USED.fullmatch, ("/".join(parts), "/".join(parts[1:]))), None)
            if name and member.isfile() and (content := archive.extractfile(member)):
                files[name] = content.read()
    return files
