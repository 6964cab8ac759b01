"""The function unicode_fold(): its results, values that are not text, and where it may be used."""

from __future__ import annotations

import random
import sys

import pytest

from tests.support.raw import Refused

pytestmark = pytest.mark.sanitizer

#: Letters that grow and shrink, cut and overlong sequences, a surrogate, and bytes beyond UTF-8.
PIECES = [
    *(letter.encode() for letter in "A\0ÉȺ\N{KELVIN SIGN}Ạ\N{DESERET CAPITAL LETTER LONG I}"),
    *map(
        bytes.fromhex,
        [
            "80",
            "bf",
            "c3",
            "e1",
            "e1ba",
            "f0",
            "f090",
            "f09090",
            "c181",
            "e08181",
            "f0808181",
            "eda080",
        ],
    ),
    *map(bytes.fromhex, ["f4908080", "f8", "ff"]),
]


def fold_bytes(raw, data, kind):
    sql = f"SELECT hex(unicode_fold(CAST(x'{data.hex()}' AS {kind})))"
    return bytes.fromhex(raw.query(sql)[0][0])


def test_other_types_are_read_as_by_lower(raw):
    for value in ("NULL", "''", "x''", "17", "1e100", "x'414200'", "zeroblob(3)"):
        ours, sqlites = (
            f"typeof({f}({value})), hex({f}({value}))" for f in ("unicode_fold", "lower")
        )
        assert raw.query(f"SELECT {ours}") == raw.query(f"SELECT {sqlites}")


@pytest.mark.parametrize("kind", ["TEXT", "BLOB"])
def test_nuls_and_invalid_utf8_stay_as_they_are(raw, kind):
    chance = random.Random(1)
    for _ in range(500):
        data = b"".join(chance.choices(PIECES, k=chance.randint(1, 6)))
        expected = data.decode(errors="surrogateescape").lower().encode(errors="surrogateescape")
        assert fold_bytes(raw, data, kind) == expected


@pytest.mark.slow
def test_each_character_becomes_one_that_differs_only_in_case(raw):
    text = "".join(chr(n) for n in range(1, sys.maxunicode + 1) if not 0xD800 <= n < 0xE000)
    [(folded,)] = raw.query("SELECT unicode_fold(?)", text)
    changed = {old: new for old, new in zip(text, folded, strict=True) if old != new}
    assert all(old.casefold() == new.casefold() for old, new in changed.items())
    assert len(changed) > 1000


def test_result_may_be_longer_than_the_text(raw):
    text = "ȺȾ" * 5000
    assert raw.query("SELECT unicode_fold(?)", text) == [(text.lower(),)]


@pytest.mark.parametrize(
    "sql",
    [
        "CREATE INDEX folded ON t (unicode_fold(a))",
        "CREATE TABLE u (a CHECK (unicode_fold(a) = a))",
        "CREATE TABLE u (a, b AS (unicode_fold(a)))",
        "CREATE VIEW v AS SELECT unicode_fold(a) FROM t; CREATE TABLE u AS SELECT * FROM v",
    ],
)
def test_schema_cannot_use_it(raw, sql):
    with pytest.raises(Refused, match="unsafe use of unicode_fold"):
        raw.execute(sql)


def test_reads_of_a_copy_can_use_it(raw):
    assert raw.read_copy("", "SELECT unicode_fold('É')") == [("é",)]
