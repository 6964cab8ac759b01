"""Text is read as UTF-8 or in the named encoding, and an error says what any other file is."""

from __future__ import annotations

import gzip
from collections.abc import Callable
from pathlib import Path

import pytest

from dqlite_dbapi import DataError, InterfaceError
from dqlite_dbapi.util.text_file import decoded, opened_text, refuse_other_kinds

TEXT = "name,city\r\nAnn,Köln\r\n"
Read = Callable[[bytes, str | None], str]


@pytest.fixture(params=["file", "bytes"])
def read(request: pytest.FixtureRequest, tmp_path: Path) -> Read:
    """Reads data in an encoding, from a file or from memory."""

    def read(data: bytes, encoding: str | None) -> str:
        if request.param == "bytes":
            return decoded(data, "stdin", encoding)
        (tmp_path / "file").write_bytes(data)
        with opened_text(tmp_path / "file", encoding) as file:
            return file.read()

    return read


@pytest.mark.parametrize("named", [None, "UTF8", "utf-8-sig"])
@pytest.mark.parametrize("saved", ["utf-8", "utf-8-sig"])
def test_utf8_is_read_with_and_without_its_mark(read: Read, saved: str, named: str | None) -> None:
    assert read(TEXT.encode(saved), named) == TEXT


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16", "utf-16-be", "utf-32"])
def test_named_encoding_is_used(read: Read, encoding: str) -> None:
    assert read(TEXT.encode(encoding), encoding) == TEXT


def test_mark_is_skipped_if_the_named_encoding_has_a_byte_order(read: Read) -> None:
    assert read(f"\ufeff{TEXT}".encode("utf-16-be"), "utf-16-be") == TEXT


@pytest.mark.parametrize("family", ["utf-16", "utf-32"])
@pytest.mark.parametrize(("saved", "named"), [("be", "le"), ("le", "be")])
def test_other_byte_order_is_refused(read: Read, family: str, saved: str, named: str) -> None:
    data = f"\ufeff{TEXT}".encode(f"{family}-{saved}")
    with pytest.raises(DataError, match=f"(?i)is in {family}-{saved}, not in") as caught:
        read(data, f"{family}-{named}")
    assert f"encoding='{family}'" in str(caught.value.hint)
    assert read(data, family) == read(data, f"{family}-{saved}") == TEXT


def test_text_may_begin_like_a_compressed_file(read: Read) -> None:
    assert read(b"BZh,size\n", None) == "BZh,size\n"


@pytest.mark.parametrize(
    ("data", "named", "kind", "remedy"),
    [
        (TEXT.encode("utf-16"), None, "is in UTF-16", "encoding='utf-16'"),
        (TEXT.encode("utf-32"), None, "is in UTF-32", "encoding='utf-32'"),
        (TEXT.encode("utf-8-sig"), "cp1252", "is in UTF-8, not in CP1252", "encoding='utf-8'"),
        (TEXT.encode("utf-16-le"), None, "NUL character in line 1", "encoding='utf-16-le'"),
        (TEXT.encode("utf-16-be"), None, "NUL character in line 1", "encoding='utf-16-be'"),
        (TEXT.encode("cp1252"), None, "is not in UTF-8", "encoding='cp1252'"),
        (b"PK\3\4\x14\0\6\0", None, "spreadsheet", "save it as CSV"),
        (b"PK\3\4\x14\0\6\0", "cp1252", "spreadsheet", "save it as CSV"),
        (b"\xd0\xcf\x11\xe0\xa1\xb1", None, "spreadsheet", "save it as CSV"),
        (gzip.compress(b"a,b", mtime=0), None, "compressed", "gunzip"),
        (b"SQLite format 3\0", None, "a SQLite file", "restore"),
    ],
)
def test_error_says_what_a_file_is_and_what_to_do(
    read: Read, data: bytes, named: str | None, kind: str, remedy: str
) -> None:
    with pytest.raises(DataError, match=kind) as caught:
        read(data, named)
    assert remedy in str(caught.value.hint)


def test_error_has_the_offset_of_a_wrong_byte_far_into_a_file(tmp_path: Path) -> None:
    lines = ("Köln\n" * 50_000).encode("utf-8-sig")
    (tmp_path / "file").write_bytes(lines + b"\xfc" + lines)
    with (
        pytest.raises(DataError, match=f"0xfc at offset {len(lines)}"),
        opened_text(tmp_path / "file") as file,
    ):
        list(file)


def test_unknown_encoding_is_refused(read: Read) -> None:
    with pytest.raises(InterfaceError, match="no encoding 'ansi-x'"):
        read(b"", "ansi-x")


@pytest.mark.parametrize(("text", "kind"), [("%PDF-1.4\n", "PDF"), ("<!DOCTYPE x>", "web page")])
def test_document_that_is_valid_utf8_is_refused(text: str, kind: str) -> None:
    with pytest.raises(DataError, match=kind):
        refuse_other_kinds(text, "file")
