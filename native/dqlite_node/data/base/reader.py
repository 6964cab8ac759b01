"""Reads the files of a base with their checksums, from a directory or from a running member."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from dqlite_dbapi.backup import log_files
from dqlite_dbapi.wire.log import PAGE, listed_pages
from dqlite_node.binding.libdqlite import checksum, page_sums
from dqlite_node.data.base.checkpoint_record import CheckpointRecord
from dqlite_node.data.directory.file_names import BASE
from dqlite_node.data.log.reader import Files, run_on

READ_SIZE = 1 << 23  #: bytes that are read at a time
SUM = 4  #: bytes of a page's checksum
COMMITTED = f"{BASE}/committed"
_INT_SIZE = 8  #: bytes


def read_checkpoint(files: Files) -> CheckpointRecord:
    """Return the checkpoint record, or an empty one if there is no base yet.

    Raises FileDamaged if the record is damaged.
    """
    values = run_on(files, log_files.read_checkpoint)
    return CheckpointRecord.of(values) if values else CheckpointRecord()


def encode_committed(entry: int) -> bytes:
    """Return the content of the file COMMITTED."""
    number = entry.to_bytes(_INT_SIZE, "little")
    return number + checksum(number).to_bytes(SUM, "little")


def read_committed(files: Files) -> int:
    """Return an entry known to be committed and on disk.

    Returns 0 if the file is missing or damaged.
    """
    try:
        content = files.read(COMMITTED)
    except OSError:
        return 0
    entry = int.from_bytes(content[:_INT_SIZE], "little")
    return entry if content == encode_committed(entry) else 0


def wrong_pages(pages: bytes, stored: bytes, numbers: Sequence[int]) -> list[int]:
    """Return those `numbers` whose pages are missing, or do not match the `stored` checksums."""
    actual = page_sums(pages)
    if actual == stored and len(actual) == len(numbers) * SUM:
        return []

    offsets = zip(numbers, range(0, len(numbers) * SUM, SUM), strict=True)
    return [
        number
        for number, at in offsets
        if at >= len(actual) or actual[at : at + SUM] != stored[at : at + SUM]
    ]


class PageRange(NamedTuple):
    """Consecutive pages of a database file, and the numbers of those that must not be used."""

    content: bytes
    wrong: Sequence[int]


def read_pages(files: Files, name: str, *, has_sums: bool = True) -> Iterator[PageRange]:
    """Read a database's file, and compare it with `name`.sums.

    A page that the member writes meanwhile may be wrong, too. The last range names the pages that
    the file has lost at its end. `has_sums`: False for a file without checksums.
    Raises FileNotFoundError if the database's file is missing.
    """
    done = 0  # pages that were read
    total = None  # pages that are expected
    sums = b""  # checksums of the next pages
    while True:
        content = files.read(name, done * PAGE, READ_SIZE)
        is_last = len(content) < READ_SIZE
        count = len(content) // PAGE
        content = content[: count * PAGE]
        size = count * SUM

        wrong = []
        if has_sums:
            if len(sums) < size:
                sums += _read_sums(files, name, done * SUM + len(sums), size - len(sums))
            # A file grows by pages of zeros, whose checksum is 0, before its checksums do.
            stored = sums[:size].ljust(size, b"\0")
            sums = sums[size:]
            wrong = wrong_pages(content, stored, range(done + 1, done + count + 1))

        if count and not done and 1 not in wrong[:1]:
            total = listed_pages(content)
        done += count
        yield PageRange(content, wrong)
        if is_last:
            break

    if total is None:  # without an intact first page, only the checksums give the size
        total = max(done + len(_read_sums(files, name, done * SUM, None)) // SUM, 1)
    if done < total:
        yield PageRange(b"", range(done + 1, total + 1))


def _read_sums(files: Files, name: str, start: int, size: int | None) -> bytes:
    try:
        return files.read(f"{name}.sums", start, size)
    except FileNotFoundError:
        return b""
