"""libdqlite's snapshots on disk: in directories without a base, and from plain leaders.

libdqlite decides from its option, not from the file, how it reads a snapshot. With the wrong value
a healthy directory looks damaged.

A snapshot starts with its format and the number of databases. For each there follow its name,
padded to 8 bytes, the sizes of its file and its WAL, and their contents. The file `.meta`, which is
written first, has the list of members.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import IO

from dqlite_dbapi.wire.log import PAGE
from dqlite_node.binding.libdqlite import checksum, unpack
from dqlite_node.data.directory.file_errors import damaged, read_whole, reading
from dqlite_node.data.directory.file_names import SNAPSHOT
from dqlite_node.data.directory.foreign_files import snapshot_files, temporary_file

BY_PATH = 2  #: format of a snapshot that only names the files, for native/member/replication
_BATCH_PAGES = 256  #: pages that are read at a time
_MAX_NAME = 1024  #: bytes
_NUMBERS = struct.Struct("<QQ")
_META = struct.Struct("<4Q")  #: format, checksum, entry with the list of members, its size
#: Bytes of the headers in the log that libdqlite 1.16 and older wrote.
_LOG_HEADER = 32
_FRAME_HEADER = 24
#: Whether a snapshot is compressed, by its first bytes: an LZ4 frame, or libdqlite's own header.
_IS_COMPRESSED = {b"\x04\x22\x4d\x18": True, b"\x01\x00\x00\x00": False}


def newest_snapshot(directory: Path) -> tuple[int, Path] | None:
    """Return the index of the last log entry in the newest snapshot, and its file.

    It consists of `snapshot-TERM-INDEX-TIME.meta` and, written later, a file without `.meta`.
    Returns None if there is no complete snapshot. One that only names files, which a member that
    was killed during its start leaves behind, does not count.
    """
    files = [path.with_suffix("") for path in directory.glob("snapshot-*.meta")]
    files = [path for path in files if SNAPSHOT.fullmatch(path.name)]
    whole = [path for path in files if path.exists() and _has_databases(path)]
    if not whole:
        return None

    newest = max(whole, key=lambda path: [int(part) for part in path.name.split("-")[1:]])
    return int(newest.name.split("-")[2]), newest


def _has_databases(path: Path) -> bool:
    with reading(path), path.open("rb") as file:
        return file.read(8) not in (b"", BY_PATH.to_bytes(8, "little"))


def drop_newest_snapshot(directory: Path) -> tuple[int, Path] | None:
    """Remove the newest snapshot, and return what `newest_snapshot` did.

    Removes nothing and returns None if there is no older one, from which the log could continue.
    """
    newest = newest_snapshot(directory)
    if newest is None or len(list(directory.glob("snapshot-*.meta"))) == 1:
        return None
    newest[1].unlink()
    newest[1].with_name(f"{newest[1].name}.meta").unlink()
    return newest


class Snapshot:
    """A complete snapshot. `index` and `term` are those of its last entry.

    `config_index` is the entry with the list of members, `configuration` the list in libdqlite's
    format.
    """

    def __init__(self, path: Path) -> None:
        """`path`: of the file without `.meta`.

        Raises NodeStartError if the `.meta` file is damaged.
        """
        self._path = path
        self.term, self.index = map(int, path.name.split("-")[1:3])

        meta = path.with_name(f"{path.name}.meta")
        content = read_whole(meta)
        if len(content) < _META.size:
            raise damaged(meta, "it is cut short")

        _, stored, self.config_index, size = _META.unpack_from(content)
        self.configuration = content[_META.size : _META.size + size]
        if checksum(content[16 : _META.size + size]) != stored:
            raise damaged(meta, "it does not match its checksum")

    def databases(self) -> Iterator[tuple[str, Iterator[tuple[int, bytes]]]]:
        """Read the databases in turn: the name, and chunks with the number of their first page.

        Raises NodeStartError if the file does not match its headers.
        """
        with reading(self._path), self._opened() as file:
            length = os.fstat(file.fileno()).st_size
            version, count = _NUMBERS.unpack(self._read(file, _NUMBERS.size))
            if version != 1:
                raise damaged(self._path, "it does not begin like a snapshot")

            for _ in range(count):
                name = b""
                while b"\0" not in name and len(name) < _MAX_NAME:
                    name += self._read(file, 8)
                size, log_size = _NUMBERS.unpack(self._read(file, _NUMBERS.size))
                end = file.tell() + size + log_size
                if end > length:
                    raise damaged(self._path, "it is cut short")

                yield (
                    name.split(b"\0", 1)[0].decode(errors="surrogateescape"),
                    self._pages(file, size, log_size),
                )
                file.seek(end)

    def _read(self, file: IO[bytes], size: int) -> bytes:
        with reading(self._path):
            content = file.read(size)
        if len(content) < size:
            raise damaged(self._path, "it is cut short")
        return content

    def _pages(self, file: IO[bytes], size: int, log_size: int) -> Iterator[tuple[int, bytes]]:
        for start in range(0, size // PAGE, _BATCH_PAGES):
            yield start + 1, self._read(file, min(_BATCH_PAGES * PAGE, size - start * PAGE))
        if log_size > _LOG_HEADER:
            file.seek(_LOG_HEADER, os.SEEK_CUR)
            for _ in range((log_size - _LOG_HEADER) // (_FRAME_HEADER + PAGE)):
                number = int.from_bytes(self._read(file, _FRAME_HEADER)[:4], "big")
                yield number, self._read(file, PAGE)

    def _opened(self) -> IO[bytes]:
        file = self._path.open("rb")
        if not _IS_COMPRESSED.get(file.read(4)):
            file.seek(0)
            return file
        file.close()

        plain = temporary_file(self._path.parent)
        unpack(self._path, plain.fileno())
        plain.seek(0)
        return plain


def write_snapshot(
    path: Path, config_index: int, configuration: bytes, content: Iterable[bytes]
) -> None:
    """Write a snapshot; it is on disk when this returns. For the arguments, see `Snapshot`."""
    rest = _NUMBERS.pack(config_index, len(configuration)) + configuration
    meta = _NUMBERS.pack(1, checksum(rest)) + rest
    for target, chunks in ((path.with_name(f"{path.name}.meta"), [meta]), (path, content)):
        with target.open("wb") as file:
            file.writelines(chunks)
            file.flush()
            os.fsync(file.fileno())


def remove_snapshots(directory: Path) -> None:
    """Remove all snapshots of a directory."""
    for path in snapshot_files(directory):
        path.unlink()
