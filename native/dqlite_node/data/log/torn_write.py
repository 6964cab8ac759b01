"""Decides whether a torn write can explain a broken batch at the end of the log.

A power cut can leave any sector of a write zeroed. Most pages contain zeroed sectors too, so zeros
alone prove nothing. A member must restart unattended after a power cut, so it reports only proven
damage. A restore, which an operator can repeat, fails on suspicion (`history/log_scan.py`).
"""

from __future__ import annotations

import re
import struct
from collections import Counter
from contextlib import suppress

from dqlite_dbapi.wire.log import COMMAND, Entry, batch_end, read_batches, read_transaction
from dqlite_node.binding.libdqlite import checksum

_SECTOR = 512  #: bytes that any disk writes as a whole
_HEADER = struct.Struct("<4xIQ")  #: of a batch: the checksum of its data, and its number of entries
_ENTRY_SIZE = 16  #: bytes that follow for each entry: term, kind, three unused bytes, size
_ENTRIES = re.compile(rb"(?:.{4}\x00{4}[\x01-\x03].{7})+", re.DOTALL)
#: Matches where a segment would begin whose first batch has one entry, as a leader's batches have.
_BEFORE_BATCH = re.compile(rb"(?=.{16}\x01\x00{7})", re.DOTALL)
_POLYNOMIAL = 0x104C11DB7  #: of libdqlite's CRC
_MAX_SEARCHED = 1 << 15  #: bytes; in more, a wrong byte fits a checksum too often by chance


def may_be_torn(content: bytes, start: int, *, is_sole_voter: bool) -> bool:
    """Whether the broken batch at `start` of an open segment may be one that was never synced."""
    end = batch_end(content, start, checksum)
    if not _may_lack_sectors(content, start, end):
        return False

    expected, count = _HEADER.unpack_from(content, start) if end else (0, 0)
    data = memoryview(content)[start + _HEADER.size + count * _ENTRY_SIZE : end]
    if not _shows_commit(data, memoryview(content)[start:]):
        return True

    # A sole voter commits only what its own disk has. Others may get many commits in one write.
    return not (is_sole_voter or _has_one_wrong_byte(data, expected))


def _may_lack_sectors(content: bytes, start: int, end: int) -> bool:
    """Whether a batch has a sector of zeros, or ends early. `end`: 0 if its header is broken."""
    if not end:  # then the sector has to be one of the header
        listed = _ENTRIES.match(content, start + _HEADER.size)
        end = (listed.end() if listed else start + _HEADER.size) + _ENTRY_SIZE
    if len(content.rstrip(b"\0")) < end:
        return True

    sectors = range(start - start % _SECTOR, end, _SECTOR)
    return not all(content[max(at, start) : at + _SECTOR].strip(b"\0") for at in sectors)


def _shows_commit(data: memoryview, rest: memoryview) -> bool:
    """Whether the intact batches in `rest` show that the broken one, with `data`, was committed.

    A leader writes the next transaction of a database only when the last one is committed.
    """
    commits = Counter[str]()
    with suppress(IndexError, struct.error):
        broken = read_transaction(Entry(0, 0, COMMAND, data))
        if broken and broken.at and broken.pages and broken.commits:
            commits[broken.database] = 1

    for match in _BEFORE_BATCH.finditer(rest):
        _, entries = next(read_batches(rest[match.start() :], 0, checksum), (0, []))
        transactions = filter(None, map(read_transaction, entries))
        commits.update(each.database for each in transactions if each.pages and each.commits)
    return any(count > 1 for count in commits.values())


def _has_one_wrong_byte(data: memoryview, expected: int) -> bool:
    """Whether another value of one byte gives the checksum, and no lost sector had that byte."""
    if len(data) > _MAX_SEARCHED:
        return False

    # The difference of two CRCs is the CRC of the difference, which this computes backwards.
    difference = checksum(data) ^ expected
    for at in reversed(range(len(data))):
        for _ in range(8):
            difference = (difference ^ _POLYNOMIAL if difference & 1 else difference) >> 1
        if not difference & 0xFFFFFF:
            return data[at] != 0
    return False
