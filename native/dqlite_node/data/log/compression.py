"""Compresses in zlib's format: with `isal`, which is several times as fast, or else with `zlib`."""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Iterator
from functools import cache
from types import ModuleType

_LEVEL = 1  #: of either library; higher ones take longer, and save little
_MIN_INPUT = 1 << 18  #: bytes per call; single pages take a tenth longer


@cache
def _library() -> ModuleType:
    try:
        from isal import isal_zlib
    except ImportError:
        return zlib
    return isal_zlib


def deflate(chunks: Iterable[bytes | memoryview], *, compresses: bool = True) -> Iterator[bytes]:
    """Yield a zlib stream of the chunks. Unless it `compresses`, it stores them as they are."""
    # All levels of isal compress.
    stream = _library().compressobj(_LEVEL) if compresses else zlib.compressobj(0)

    batch = []
    size = 0
    for chunk in chunks:
        batch.append(chunk)
        size += len(chunk)
        if size >= _MIN_INPUT:
            yield stream.compress(b"".join(batch))
            batch.clear()
            size = 0

    yield stream.compress(b"".join(batch))
    yield stream.flush()


def inflate(stream: bytes | memoryview) -> bytes:
    """Return the content of a zlib stream, which must not be damaged."""
    content: bytes = _library().decompress(stream)
    return content
