"""With and without isal, members write and read zlib's format."""

from __future__ import annotations

import random
import sys
import zlib

import pytest

from dqlite_node.data.log import compression
from dqlite_node.data.log.compression import deflate, inflate


@pytest.fixture(params=["isal", "zlib"], autouse=True)
def library(request, monkeypatch):
    if request.param == "isal":
        expected = pytest.importorskip("isal.isal_zlib")
    else:
        expected = zlib
        monkeypatch.setitem(sys.modules, "isal", None)
    compression._library.cache_clear()
    assert compression._library() is expected
    yield
    compression._library.cache_clear()


@pytest.mark.parametrize("seed", range(8))
def test_streams_are_interchangeable_with_those_of_zlib(seed):
    chance = random.Random(seed)
    sizes = chance.choices([0, 1, 2048, 150_000], k=seed * 2)
    chunks = [memoryview(chance.randbytes(size) + bytes(size)) for size in sizes]
    content = b"".join(chunks)

    assert zlib.decompress(b"".join(deflate(chunks))) == content
    assert inflate(memoryview(zlib.compress(content, 1))) == content


def test_content_is_compressed_unless_that_is_declined():
    content = b"a row " * 1000
    assert len(b"".join(deflate([content]))) < len(content) / 10
    assert content in b"".join(deflate([content], compresses=False))
