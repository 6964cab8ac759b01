"""Reads the files of a library that the build uses, from a folder or a tar archive."""

from __future__ import annotations

import hashlib
import re
import tarfile
from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple

from buildlib.pins import Pin
from buildlib.toolchain import BuildError

_NUMBER = r"#define \w*(?:VERSION|PCRE2)_(?:MAJOR|MINOR|RELEASE|PATCH) +(\d+)"


class Release(NamedTuple):
    """One version of a library: the contents of the files that the build uses, by path."""

    version: str
    files: dict[str, bytes]

    @property
    def digest(self) -> str:
        """The SHA-256 of what `sha256sum` prints for the files, in the order of their paths."""
        files = sorted(self.files.items())
        lines = (f"{hashlib.sha256(content).hexdigest()}  {name}\n" for name, content in files)
        return hashlib.sha256("".join(lines).encode()).hexdigest()

    def write(self, folder: Path) -> None:
        """Write the files below `folder`."""
        for name, content in self.files.items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_bytes(content)


def read(pin: Pin, path: Path) -> Release:
    """Read a source, which may be at any depth in `path`.

    Raises BuildError if it is damaged, another library, or too old.
    """
    wanted = re.compile(rf"/({pin.used})$")
    try:
        data = dict(_read_folder(path, wanted) if path.is_dir() else _read_archive(path, wanted))
    except Exception as error:  # each decompressor has its own exceptions
        reason = str(error).partition("\n")[0].rstrip(":")
        if not find_spec("_lzma"):
            reason += "; this Python lacks lzma, for .xz"
        raise BuildError(f"not a folder or a whole tar archive ({reason})") from None

    version_files = [name for name in data if name.endswith(f"/{pin.version_file}")]
    if not version_files:
        raise BuildError(f"not the source of {pin.name}: it has no {pin.version_file}")

    version_file = min(version_files, key=len)
    text = data[version_file].decode(errors="replace")
    version = ".".join(re.findall(_NUMBER, text) or re.findall(r"\d+", text)[:3])
    if _parse_version(version) < _parse_version(pin.oldest):
        raise BuildError(f"{pin.name} {version} is too old: members need {pin.oldest} or later")

    root = version_file.removesuffix(pin.version_file)
    files = {name[len(root) :]: content for name, content in data.items() if name.startswith(root)}
    return Release(version, {name: files[name] for name in files if re.fullmatch(pin.used, name)})


def _parse_version(version: str) -> list[int]:
    return [int(part) for part in re.findall(r"\d+", version)]


def _read_folder(folder: Path, wanted: re.Pattern[str]) -> Iterator[tuple[str, bytes]]:
    for path in folder.rglob("*"):
        name = f"/{path.relative_to(folder).as_posix()}"
        if wanted.search(name) and path.is_file():
            yield name, path.read_bytes()


def _read_archive(path: Path, wanted: re.Pattern[str]) -> Iterator[tuple[str, bytes]]:
    with tarfile.open(path) as archive:
        for member in archive:
            name = f"/{member.name}"
            if not (wanted.search(name) and member.isfile()):
                continue
            if content := archive.extractfile(member):
                yield name, content.read()
