"""Packed segments: a range of log transactions in one compressed file, for history and archive.

The content is a line of JSON, followed by all pages. Versions of the same page are adjacent, in
transaction order, so they compress to little more than the bytes that changed.
"""

from __future__ import annotations

import hashlib
import io
import json
import os
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from dqlite_dbapi.util.text_file import marked_encoding
from dqlite_dbapi.wire.log import PAGE, Elapsed, Kind, Transaction
from dqlite_node.data.log.compression import deflate, inflate
from dqlite_node.errors import ArchiveError, FileDamaged

_PLAIN = b"dqpart\1\0"  #: magic number
_ENCRYPTED = b"dqpart\1\1"  #: magic number
_SUM = 32  #: bytes
_NONCE = 12  #: bytes
_KEY = 32  #: bytes
_CLOCKS = "clocks"
_CHUNKS = "places"
#: The entries that have one commit. They are listed by index, not by position, because a merged
#: segment may have this key unchanged from one of its parts.
_SINGLE = "single"
#: Stored as the kind of a transaction's chunk. The text is part of the format: a reader that knows
#: no chunks fails at it, instead of applying the chunk as a whole transaction.
_CHUNK_KIND = "a large transaction, which needs a later release of dqlite-python"


class WrongKey(FileDamaged):
    """The data needs another key, or none; or it is damaged, which is indistinguishable."""


class Codec:
    """Compresses data, and adds a checksum or, given a key, encrypts it."""

    def __init__(self, key_file: str | os.PathLike[str] | None = None) -> None:
        """`key_file` has 64 hexadecimal digits.

        Raises ArchiveError if it cannot be used, or if there is a key but the package
        `cryptography` is missing.
        """
        self._cipher: Any = None
        self.fingerprint = ""  #: identifies the key without revealing it
        if key_file is not None:
            try:
                from cryptography.hazmat.primitives.ciphers.aead import AESGCM
            except ModuleNotFoundError:
                raise ArchiveError(
                    "an encrypted archive needs the package cryptography",
                    hint="pip install 'dqlite-python[archive]'",
                ) from None

            key = _read_key(Path(key_file))
            self._cipher = AESGCM(key)
            self.fingerprint = f"fingerprint {hashlib.sha256(b'archive key' + key).hexdigest()[:8]}"

    def encode(
        self, name: str, content: Iterable[bytes | memoryview], *, compresses: bool = True
    ) -> bytes:
        """Return the bytes to store. If encrypted, they can only be decoded under the same name.

        `content` comes in chunks, so that it need not be in memory twice.
        """
        packed = deflate(content, compresses=compresses)
        if self._cipher is None:
            stored = io.BytesIO()  # unlike a join, it needs no second copy of the chunks
            stored.write(_PLAIN)
            digest = hashlib.sha256()
            for chunk in packed:
                stored.write(chunk)
                digest.update(chunk)
            stored.write(digest.digest())
            return stored.getvalue()

        nonce = os.urandom(_NONCE)
        encrypted: bytes = self._cipher.encrypt(nonce, b"".join(packed), name.encode())
        return _ENCRYPTED + nonce + encrypted

    def decode(self, name: str, stored: bytes, prefix: str = "") -> bytes:
        """Return the content. `prefix`: the folders that errors put before `name`.

        Raises FileDamaged if it fails its checksum, and WrongKey if it needs another key, or none.
        """
        path = prefix + name
        kind = stored[: len(_PLAIN)]
        rest = memoryview(stored)[len(_PLAIN) :]  # it may be large
        if kind == _PLAIN and self._cipher is not None:  # anybody could have written it
            raise WrongKey(f"{path} is not encrypted; with a key, all of an archive has to be")
        if kind == _PLAIN and hashlib.sha256(rest[:-_SUM]).digest() == rest[-_SUM:]:
            return inflate(rest[:-_SUM])

        if kind != _ENCRYPTED or len(rest) < _NONCE:
            raise FileDamaged(f"{path} is damaged")
        if self._cipher is None:
            raise WrongKey(f"{path} is encrypted", hint="name the file with its key")

        from cryptography.exceptions import InvalidTag

        try:
            packed = self._cipher.decrypt(rest[:_NONCE], rest[_NONCE:], name.encode())
        except InvalidTag:
            raise WrongKey(f"{path} is damaged, or was encrypted with another key") from None
        return inflate(packed)


def _read_key(path: Path) -> bytes:
    hint = "make a key with: openssl rand -hex 32"
    try:
        content = path.read_bytes()
    except OSError as error:
        raise ArchiveError(f"the key {path} cannot be read: {error.strerror}", hint=hint) from error

    marked = marked_encoding(content) or "utf-8"
    if marked != "utf-8":  # a new key would not open the archive
        raise ArchiveError(f"the key {path} is in {marked.upper()}", hint="save it as UTF-8")

    try:
        key = bytes.fromhex(content.decode("utf-8-sig"))
    except ValueError:
        key = b""
    if len(key) != _KEY:
        raise ArchiveError(f"{path} does not have 64 hexadecimal digits", hint=hint)
    return key


class PackedSegment(NamedTuple):
    """All transactions from log entry `first` to `last`, in order.

    A large transaction has one item for each of its entries, which may be in several files.
    `meta`: additional JSON values.
    """

    first: int
    last: int
    transactions: Sequence[Transaction]
    meta: dict[str, Any]

    def encode(self) -> list[bytes | memoryview]:
        """Return the content of a file, in chunks."""
        databases = list(dict.fromkeys(each.database for each in self.transactions))
        rows = []
        pages = []
        for order, each in enumerate(self.transactions):
            database = databases.index(each.database)
            kind = _CHUNK_KIND if each.chunk else int(each.kind)
            fields = (each.entry, each.at, each.rows, kind, database, each.size)
            rows.append((*fields, sorted(each.pages)))
            pages += [(database, number, order, page) for number, page in each.pages.items()]
        # Versions of the same page become adjacent, so that they compress well.
        pages.sort(key=lambda each: each[:3])

        head = {"first": self.first, "last": self.last, "databases": databases, **self.meta}
        # Not in the rows, which have a fixed number of values.
        clocks = [(each.offset, int(each.elapsed)) for each in self.transactions]
        if any(map(any, clocks)):
            head[_CLOCKS] = clocks
        if any(each.chunk for each in self.transactions):
            head[_CHUNKS] = [(e.chunk, e.commits, int(e.kind)) for e in self.transactions]
        if single := [each.entry for each in self.transactions if each.is_single]:
            head[_SINGLE] = single

        text = json.dumps({**head, "transactions": rows}, separators=(",", ":"))
        return [text.encode(), b"\n", *(each[3] for each in pages)]

    @classmethod
    def decode(cls, content: bytes) -> PackedSegment:
        """Read the content of a file, which must not be damaged."""
        end = content.index(b"\n") + 1
        head = json.loads(content[:end])
        databases = head.pop("databases")
        rows = head.pop("transactions")

        # The pages are sorted as in `encode`: by database, page number and transaction.
        keys = sorted(
            (row[4], number, order) for order, row in enumerate(rows) for number in row[6]
        )
        pages: list[dict[int, memoryview]] = [{} for _ in rows]
        view = memoryview(content)
        for count, (_, number, order) in enumerate(keys):
            start = end + count * PAGE
            pages[order][number] = view[start : start + PAGE]

        chunks = head.pop(_CHUNKS, None) or [(0, True, row[3]) for row in rows]
        single = set(head.pop(_SINGLE, ()))
        transactions = []
        for row, own, (chunk, commits, kind) in zip(rows, pages, chunks, strict=True):
            index, at, changed, _, database, size, _ = row
            fields = (size, index, at, changed, Kind(kind))
            commit = {"chunk": chunk, "commits": commits, "is_single": index in single}
            transactions.append(Transaction(databases[database], own, *fields, **commit))

        for order, (offset, elapsed) in enumerate(head.pop(_CLOCKS, ())):
            if offset or elapsed:
                each = transactions[order]
                transactions[order] = each._replace(offset=offset, elapsed=Elapsed(elapsed))
        return cls(head.pop("first"), head.pop("last"), transactions, head)


class Landmark(NamedTuple):
    """A notable transaction: it changed many rows, or dropped a table or database.

    `at`: in microseconds since 1970.
    """

    at: int
    database: str
    rows: int
    kind: Kind

    @classmethod
    def of(cls, transactions: Iterable[Transaction]) -> list[Landmark]:
        """Return the landmarks among some transactions."""
        landmarks = []
        for each in transactions:
            if not each.commits or not each.pages:
                continue

            if each.removes:
                landmarks.append(cls(each.at, each.database, 0, Kind.REMOVED))
            elif each.chunk or each.rows >= LANDMARK_ROWS or each.kind & Kind.DROPPED:
                kind = each.kind | (Kind.LARGE if each.chunk else 0)
                landmarks.append(cls(each.at, each.database, each.rows, kind))
        return landmarks


LANDMARK_ROWS = 20  #: rows that make a landmark
