"""A type for each way to store or to compute, Python values of each kind, and the tables."""

from __future__ import annotations

import enum
import ipaddress
import math
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from uuid import UUID

import sqlalchemy as sa
from sqlalchemy.dialects import postgresql as pg


class Size(enum.Enum):
    """Its labels are not in the order of the alphabet."""

    small = 1
    medium = 2
    large = 3


class Word(enum.StrEnum):
    """Its members are texts too."""

    ab = "ab"


class Count(enum.IntEnum):
    """Its members are integers too."""

    seven = 7


KEYS = [UUID(f"{n}0e1c2d3-4a5b-4c6d-8e7f-9a0b1c2d3e4f") for n in "a1f5"]
TIMES = [
    datetime(2024, 3, 1, 10, 30),
    datetime(2024, 1, 31),
    datetime(2023, 12, 31, 23, 59, 59),
    datetime(2024, 3, 1),
]
LENGTHS = [
    timedelta(hours=2),
    timedelta(days=3),
    timedelta(minutes=-5),
    timedelta(days=40, seconds=1),
]
DOCUMENTS = [
    {"a": 1, "bb": True, "c": "ab"},
    {"a": "ab", "d": {"a": [1, 2]}},
    ["a", "ab", 2],
    {"c": "ab", "bb": True, "a": 1},
]
WORDS = ["ab", "a b ab", "7", ""]
LISTS = [["a", "ab"], ["ab"], [], ["b", "a", "c"]]

#: A type for each way to store or to compute, with four values. Variants are as advised.
FAMILIES = {
    "Integer": (sa.Integer(), [7, 2, -3, 12]),
    "Float": (sa.Double(), [1.25, 2.0, -0.75, 7.0]),
    "Numeric": (sa.Numeric(10, 2), [Decimal(x) for x in ("1.25", "2.00", "-0.70", "19.99")]),
    "String": (sa.String(40), WORDS),
    "Boolean": (sa.Boolean(), [True, False, False, True]),
    "Date": (sa.Date(), [each.date() for each in TIMES]),
    "DateTime": (sa.DateTime(), TIMES),
    "Aware": (sa.DateTime(timezone=True), [each.replace(tzinfo=UTC) for each in TIMES]),
    "Time": (sa.Time(), [each.time() for each in TIMES]),
    "Interval": (sa.Interval(), LENGTHS),
    "Uuid": (pg.UUID(), KEYS),
    "UuidText": (sa.Uuid(as_uuid=False), [*map(str, KEYS)]),
    "Enum": (sa.Enum(Size, name="size"), [Size.medium, Size.small, Size.large, Size.small]),
    "Bytes": (sa.LargeBinary(), [b"ab", b"\xff\x00a", b"", b"b"]),
    "JSON": (sa.JSON(none_as_null=True), DOCUMENTS),
    "JSONB": (pg.JSONB(none_as_null=True), DOCUMENTS),
    "JSONBitem": (pg.JSONB(none_as_null=True), [{"n": each} for each in (7, 10, -3, 100)]),
    "ARRAY": (pg.ARRAY(sa.Text), LISTS),
    "ARRAYvariant": (pg.ARRAY(sa.Text).with_variant(sa.JSON(none_as_null=True), "dqlite"), LISTS),
    "HSTOREvariant": (
        pg.HSTORE().with_variant(sa.JSON(none_as_null=True), "dqlite"),
        [{"a": "1"}, {"a": "ab", "b": "2"}, {}, {"b": None}],
    ),
    "INETvariant": (
        pg.INET().with_variant(sa.String(50), "dqlite"),
        ["10.0.0.9", "10.0.0.0/8", "9.1.1.1", "10.0.0.10"],
    ),
    "CITEXTvariant": (
        pg.CITEXT().with_variant(sa.String(collation="NOCASE"), "dqlite"),
        ["Ab", "ab", "B", "a"],
    ),
    "INTERVALvariant": (pg.INTERVAL().with_variant(sa.Interval(), "dqlite"), LENGTHS),
}


def ranges(*bounds):
    """Return four ranges between four bounds."""
    return [pg.Range(bounds[a], bounds[b]) for a, b in ((0, 1), (1, 2), (0, 2), (0, 3))]


RANGES = {
    "INT4": ranges(1, 2, 5, 9),
    "INT8": ranges(1, 2, 5, 9),
    "NUM": ranges(*map(Decimal, "1259")),
    "DATE": ranges(*(date(2024, 1, n) for n in (1, 2, 5, 9))),
    "TS": ranges(*sorted(TIMES)),
    "TSTZ": ranges(*(each.replace(tzinfo=UTC) for each in sorted(TIMES))),
}
#: For all other types, their family or their values. Each is written, read and sorted.
SAMPLES = {
    **dict.fromkeys(
        ["BIGINT", "BigInteger", "INT", "INTEGER", "Integer", "SMALLINT", "SmallInteger"], "Integer"
    ),
    **dict.fromkeys(["DOUBLE", "DOUBLE_PRECISION", "Double", "FLOAT", "Float", "REAL"], "Float"),
    **dict.fromkeys(["DECIMAL", "NUMERIC", "Numeric"], "Numeric"),
    **dict.fromkeys(
        ["CLOB", "NVARCHAR", "String", "TEXT", "Text", "Unicode", "UnicodeText", "VARCHAR"],
        "String",
    ),
    **dict.fromkeys(["BINARY", "BLOB", "LargeBinary", "VARBINARY", "BYTEA"], "Bytes"),
    **dict.fromkeys(["DATETIME", "DateTime", "TIMESTAMP"], "DateTime"),
    **{key: list("bacd") for key in ("CHAR", "NCHAR")},
    "BOOLEAN": "Boolean",
    "Boolean": "Boolean",
    "DATE": "Date",
    "Date": "Date",
    "TIME": "Time",
    "Time": "Time",
    "UUID": "Uuid",
    "Uuid": "Uuid",
    "Interval": "Interval",
    "INTERVAL": "Interval",
    "JSON": "JSON",
    "JSONB": "JSON",
    "PickleType": "JSON",
    "ARRAY": "ARRAY",
    "Enum": list("baca"),
    "ENUM": list("baca"),
    "DOMAIN": "Integer",
    "OID": [7, 2, 3, 12],
    "CITEXT": "CITEXTvariant",
    "HSTORE": "HSTOREvariant",
    "INET": "INETvariant",
    "CIDR": ["10.0.0.0/8", "9.0.0.0/8", "10.1.0.0/16", "1.0.0.0/8"],
    "MONEY": ["$1.50", "$2.00", "$10.00", "$0.10"],
    "MACADDR": [f"08:00:2b:01:02:0{n}" for n in range(4)],
    "MACADDR8": [f"08:00:2b:01:02:03:04:0{n}" for n in range(4)],
    "BIT": list("1001"),
    "TSVECTOR": ["'ab'", "'a' 'b'", "'c'", "'b'"],
    "TSQUERY": ["'ab'", "'a'", "'c'", "'b'"],
    "JSONPATH": ['$."a"'] * 4,
    "REGCLASS": ["pg_class"] * 4,
    "REGCONFIG": ["english"] * 4,
    **{f"{name}RANGE": values for name, values in RANGES.items()},
    **{f"{name}MULTIRANGE": [[each] for each in values] for name, values in RANGES.items()},
}
ARGUMENTS = {"ARRAY": (sa.Text,), "Enum": "cba", "ENUM": "cba", "DOMAIN": ("positive", sa.Integer)}

#: A Python value of each kind, also as the texts that forms, URLs and files deliver.
VALUES = {
    "int": 7,
    "one": 1,
    "float": 1.25,
    "whole float": 7.0,
    "Decimal": Decimal("1.25"),
    "bool": True,
    "IntEnum": Count.seven,
    "StrEnum": Word.ab,
    "Enum": Size.small,
    "label": "small",
    "str": "ab",
    "digits": "7",
    "digits in blanks": " 7 ",
    "decimal text": "1.25",
    "true text": "true",
    "t text": "t",
    "zero text": "0",
    "date": date(2024, 3, 1),
    "datetime": TIMES[0],
    "aware": TIMES[0].replace(hour=12, tzinfo=timezone(timedelta(hours=2))),
    "time": time(10, 30),
    "timedelta": LENGTHS[0],
    "date text": "2024-03-01",
    "datetime text": "2024-03-01 10:30:00",
    "ISO text": "2024-03-01T10:30:00",
    "ISO Z text": "2024-03-01T10:30:00Z",
    "time text": "10:30",
    "interval text": "2 hours",
    "UUID": KEYS[0],
    "UUID text": str(KEYS[0]),
    "UUID capitals": str(KEYS[0]).upper(),
    "UUID hex": KEYS[0].hex,
    "bytes": b"ab",
    "bytearray": bytearray(b"ab"),
    "memoryview": memoryview(b"ab"),
    "infinity": math.inf,
    "dict": {"a": 1, "bb": True, "c": "ab"},
    "list": ["a", "ab"],
    "tuple": ("a", "ab"),
    "address": ipaddress.ip_address("10.0.0.9"),
}
OPERANDS = {
    "2": 2,
    "1.5": 1.5,
    "Decimal": Decimal("1.5"),
    "'a'": "a",
    "timedelta": timedelta(days=1),
    "list": ["a"],
    "path": ("d", "a"),
    "dict": {"a": 1},
}

metadata = sa.MetaData()


def rows_of(v):
    """Return the pairs of values that two columns hold."""
    return [(v[0], v[1]), (v[1], v[1]), (v[2], v[0]), (v[3], v[0]), (None, v[2])]


wide = sa.Table(
    "wide",
    metadata,
    sa.Column("id", sa.Integer, primary_key=True, autoincrement=False),
    *(
        sa.Column(f"{name}_{side}".lower(), type_)
        for name, (type_, _) in FAMILIES.items()
        for side in "ab"
    ),
)
A, B = ({name: wide.c[f"{name}_{side}".lower()] for name in FAMILIES} for side in "ab")
STORED = dict(A), dict(B)
A["JSONBitem"], B["JSONBitem"] = A["JSONBitem"]["n"], B["JSONBitem"]["n"]
t = sa.Table(
    "t",
    metadata,
    sa.Column("id", sa.Integer, primary_key=True, autoincrement=False),
    sa.Column("k", sa.Text),
    sa.Column("mail", sa.Text),
    sa.Column("n", sa.Integer),
    sa.Column("code", sa.Text),
    sa.Column("seen", sa.Integer, onupdate=99),
    named := sa.UniqueConstraint("k", name="by_k"),
    unnamed := sa.UniqueConstraint("mail"),
)
partial_index = sa.Index(
    "by_code", t.c.code, unique=True, postgresql_where=t.c.n > 1, dqlite_where=t.c.n > 1
)
u = sa.Table(
    "u",
    metadata,
    sa.Column("id", sa.Integer, primary_key=True, autoincrement=False),
    sa.Column("t_id", sa.ForeignKey("t.id", ondelete="CASCADE")),
    sa.Column("m", sa.Integer),
)
T_ROWS = [(1, "a", "x", 1, "p", 0), (2, "b", "y", 2, "q", 0), (3, "c", "z", 2, "r", 0)]
U_ROWS = [(1, 1, 10), (2, 1, 20), (3, 2, 20), (4, None, 5)]


def fill(connection):
    """Create the tables, with their rows."""
    metadata.create_all(connection)
    rows = [{"id": at} for at in range(1, 6)]
    for name, (_, values) in FAMILIES.items():
        for row, (a, b) in zip(rows, rows_of(values), strict=False):
            row |= {STORED[0][name].name: a, STORED[1][name].name: b}
    connection.execute(wide.insert(), rows)
    connection.execute(t.insert().values(T_ROWS))
    connection.execute(u.insert().values(U_ROWS))
    connection.commit()
