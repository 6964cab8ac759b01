"""A value survives a change of type, or the revision fails and changes nothing."""

from __future__ import annotations

import math
import random
import re
import struct
import uuid
from contextlib import nullcontext
from datetime import date, datetime, time, timedelta
from decimal import Decimal

import pytest
import sqlalchemy as sa
from alembic.util import CommandError
from sqlalchemy.dialects import postgresql, sqlite

ID = uuid.UUID("9b2f6c1e-7a44-4d0b-8f31-5c2e9d7a1b60")
NUMERAL_ID = uuid.UUID("12345678-9012-3456-7890-12345678e901")
NOON, DAY = datetime(2024, 2, 29, 12, 30, 5, 250000), date(2024, 2, 29)
MIDNIGHT = datetime(2024, 2, 29)
TYPES = {
    "text": sa.Text(), "integer": sa.BigInteger(), "float": sa.Float(),
    "decimal": sa.Numeric(20, 2), "boolean": sa.Boolean(), "date": sa.Date(), "time": sa.Time(),
    "datetime": sa.DateTime(), "uuid": sa.Uuid(), "json": sa.JSON(), "binary": sa.LargeBinary(),
}  # fmt: skip


def text(value):
    return {"text": value, "binary": value.encode()}


def number(value):
    return {"float": float(value), "decimal": Decimal(str(value)), "json": value}


def whole(value):
    return {**number(value), "integer": value}


#: For each type, values and what they become. Each other type refuses them.
VALUES = {
    "text": [
        ("n/a", text("n/a")),
        ("", text("")),
        ("Äpfel", text("Äpfel")),
        ("42", text("42") | whole(42)),
        ("007", text("007") | {"integer": 7, "float": 7.0, "decimal": Decimal(7)}),
        ("1e3", text("1e3") | whole(1000)),
        ("12abc", text("12abc")),
        ("19.99", text("19.99") | number(19.99)),
        ("0.125", text("0.125") | {"float": 0.125, "json": 0.125}),
        ("1", text("1") | whole(1) | {"boolean": True}),
        ("true", text("true") | {"boolean": True, "json": True}),
        (" No", text(" No") | {"boolean": False}),
        (str(2**53 + 1), text(str(2**53 + 1)) | {"integer": 2**53 + 1, "json": 2**53 + 1}),
        (str(ID).upper(), text(str(ID).upper()) | {"uuid": ID}),
        ('{"a": [1, null]}', text('{"a": [1, null]}') | {"json": {"a": [1, None]}}),
        ("2024-02-29", text("2024-02-29") | {"date": DAY, "datetime": MIDNIGHT}),
        ("2023-02-29", text("2023-02-29")),
        ("2024-02-29T12:30:05.25", text("2024-02-29T12:30:05.25") | {"datetime": NOON}),
        ("2024-02-29 12:30:05.2500001", text("2024-02-29 12:30:05.2500001")),
        ("2024-02-29T00:00Z", text("2024-02-29T00:00Z") | {"date": DAY, "datetime": MIDNIGHT}),
        (
            "2024-02-29T00:00+02:00",
            text("2024-02-29T00:00+02:00") | {"datetime": datetime(2024, 2, 28, 22)},
        ),
        ("12:30+02:00", text("12:30+02:00")),
        ("12:30", text("12:30") | {"time": time(12, 30)}),
        ("24:00", text("24:00")),
    ],
    "integer": [
        (0, text("0") | whole(0) | {"boolean": False}),
        (2, text("2") | whole(2)),
        (20240229, text("20240229") | whole(20240229)),
        (2**63 - 1, text(str(2**63 - 1)) | {"json": 2**63 - 1}),
    ],
    "float": [
        (19.99, text("19.99") | number(19.99)),
        (1.0, text("1.0") | whole(1) | {"boolean": True}),
        (1e-7, text("1.0e-07") | {"json": 1e-7}),
        (
            2.0**63,
            text("9.223372036854776e+18") | number(2**63) | {"decimal": Decimal(repr(2.0**63))},
        ),
        (
            0.1 + 0.2,
            text("0.30000000000000004") | {"decimal": Decimal("0.30"), "json": 0.1 + 0.2},
        ),
        (math.inf, {}),
    ],
    "decimal": [
        (Decimal("19.99"), text("19.99") | number(19.99)),
        (Decimal("-5.00"), text("-5") | whole(-5)),
    ],
    "boolean": [(True, text("1") | whole(1) | {"json": True})],
    "date": [(DAY, text("2024-02-29") | {"datetime": MIDNIGHT})],
    "time": [(time(0, 0, 1), text("00:00:01.000000"))],
    "datetime": [
        (NOON, text("2024-02-29 12:30:05.250000")),
        (MIDNIGHT, text("2024-02-29 00:00:00.000000") | {"date": DAY}),
    ],
    "uuid": [
        (ID, {"text": str(ID), "binary": ID.bytes}),
        (NUMERAL_ID, {"text": str(NUMERAL_ID), "binary": NUMERAL_ID.bytes}),
        (uuid.UUID(int=16), {"text": str(uuid.UUID(int=16)), "binary": uuid.UUID(int=16).bytes}),
    ],
    "json": [
        ({"a": 1}, text('{"a": 1}')),
        (42, text("42") | whole(42)),
        (False, text("false") | {"boolean": False}),
        (str(ID), text(f'"{ID}"') | {"uuid": ID}),
        ("2024-02-29", text('"2024-02-29"') | {"date": DAY, "datetime": MIDNIGHT}),
        (sa.JSON.NULL, dict.fromkeys(TYPES) | text("null")),
    ],
    "binary": [
        (b"42", text("42") | whole(42)),
        ("Äpfel".encode(), text("Äpfel")),
        (b'"\xff"', {}),
        (b"4\x002", {}),
        (ID.bytes, {"uuid": ID}),
    ],
}


def table(kind):
    return sa.Table("t", sa.MetaData(), sa.Column("c", kind))


def fill(site, kind, *values):
    site.script("DROP TABLE IF EXISTS t")
    with site.engine.begin() as connection:
        table(kind).create(connection)
        connection.execute(table(kind).insert(), [{"c": value} for value in values])


def read(site, kind, *conditions):
    with site.engine.connect() as connection:
        return connection.scalars(
            sa.select(sa.column("c", kind)).select_from(sa.table("t")).where(*conditions)
        ).all()


def alter(site, kind=None, column="c", **options):
    site.migrate(lambda op: op.alter_column("t", column, type_=kind, **options))


def refused(message, is_refused=True):
    return pytest.raises(CommandError, match=message) if is_refused else nullcontext()


@pytest.mark.slow
@pytest.mark.parametrize("source", TYPES)
def test_each_pair_of_types_converts_rightly_or_changes_nothing(site, source):
    for value, results in VALUES[source]:
        is_filled = False
        for name, kind in TYPES.items():
            if name == source:
                continue
            if not is_filled:
                fill(site, TYPES[source], value)
                site.script("INSERT INTO t VALUES (NULL)")
            before = site.sql(), site.rows("SELECT quote(c) FROM t")
            is_filled = name not in results
            if name not in results:
                with pytest.raises(CommandError, match=r"cannot convert t\.c to"):
                    alter(site, kind, existing_type=TYPES[source])
                assert (site.sql(), site.rows("SELECT quote(c) FROM t")) == before
                continue
            alter(site, kind, existing_type=TYPES[source])
            assert read(site, kind) == [results[name], None], (value, name)
            if name in ("uuid", "date", "time", "boolean", "text") and results[name] is not None:
                assert read(site, kind, sa.column("c", kind) == results[name]), (value, name)


@pytest.mark.parametrize("argument", ["copy_from", "reflect_args"])
def test_values_are_converted_if_an_argument_states_the_new_type_already(site, argument):
    def change(kind):
        stated = table(kind) if argument == "copy_from" else [sa.Column("c", kind)]
        site.batch(lambda batch: batch.alter_column("c", type_=kind), **{argument: stated})

    fill(site, sa.Text, "false", "true")
    with pytest.raises(CommandError, match=r"t\.c to INTEGER: it has the value 'false'"):
        change(sa.Integer)
    change(sa.Boolean)
    assert read(site, sa.Boolean) == [False, True]


def test_copy_from_drops_a_column_only_if_it_has_no_values(site):
    site.script("CREATE TABLE t (c TEXT, empty, full); INSERT INTO t VALUES ('a', NULL, 1)")
    with refused(r"^t\.full would be dropped with its values.*drop_column"):
        site.batch(copy_from=table(sa.Text), recreate="always")
    site.script("UPDATE t SET full = NULL")
    site.batch(copy_from=table(sa.Text), recreate="always")
    assert site.rows("SELECT * FROM t") == [("a",)]


@pytest.mark.parametrize("is_added_again", [False, True])
def test_drop_column_may_name_a_column_that_copy_from_lacks(site, is_added_again):
    site.script("CREATE TABLE t (c TEXT, full TEXT); INSERT INTO t VALUES ('a', 'b')")
    site.script("CREATE INDEX ix ON t (full)")
    steps = [lambda b: b.drop_column("full"), lambda b: b.add_column(sa.Column("full", sa.Text))]
    site.batch(*steps[: 1 + is_added_again], copy_from=table(sa.Text))
    assert site.rows("SELECT * FROM t") == [("a", None) if is_added_again else ("a",)]


@pytest.mark.parametrize("scheme", ["sqlite+dqlite"])
def test_the_log_names_a_column_whose_values_copy_from_drops_as_on_sqlite(site, caplog):
    site.script("CREATE TABLE t (c TEXT, full, empty); INSERT INTO t VALUES ('a', 1, NULL)")
    site.batch(copy_from=table(sa.Text), recreate="always")
    assert "t.full is dropped with its values" in caplog.text
    assert "t.empty" not in caplog.text


def test_uuids_lose_their_hyphens_whatever_existing_type_says(site):
    fill(site, sa.String(36), str(ID))
    alter(site, sa.Uuid, existing_type=sa.UUID)
    assert read(site, sa.Uuid, sa.column("c", sa.Uuid) == ID) == [ID]


@pytest.mark.parametrize(("default", "fits"), [("9.99", False), ("(-0.5)", False), ("-2", True)])
def test_numeric_default_has_to_fit(site, default, fits):
    site.script(f"CREATE TABLE t (c NUMERIC(10, 2) DEFAULT {default})")
    with refused(f"t.c has the default {re.escape(default)}", not fits):
        alter(site, sa.Integer, dqlite_using="round(c * 100)")


@pytest.mark.parametrize(
    ("column", "options", "is_stale"),
    [
        ("id", {"kind": sa.Integer}, True),
        ("c", {"dqlite_using": "c || 's'"}, True),
        ("n", {"kind": sa.Integer}, False),
    ],
)
def test_the_error_names_a_full_text_table_that_needs_a_rebuild(site, column, options, is_stale):
    site.script(
        "CREATE TABLE t (id TEXT PRIMARY KEY, c TEXT, n TEXT);"
        "CREATE VIRTUAL TABLE words USING fts5(c, content='t');"
        "INSERT INTO t VALUES ('2', 'two', '2'), ('1', 'one', '1')"
    )
    with refused(re.escape("""INSERT INTO "words"("words") VALUES ('rebuild')"""), is_stale):
        alter(site, column=column, **options)


def test_floats_round_trip_through_a_text_column(site):
    bits = random.Random(1)
    floats = [struct.unpack("d", bits.randbytes(8))[0] for _ in range(500)]
    floats = [each for each in floats if math.isfinite(each)] + [bits.random() for _ in range(500)]
    fill(site, sa.Float, *floats)
    alter(site, sa.Text)
    assert [float(each) for each in read(site, sa.Text)] == floats
    alter(site, sa.Float)
    assert read(site, sa.Float) == floats
    fill(site, sa.Text, *map(repr, floats))
    alter(site, sa.Float)
    assert read(site, sa.Float) == floats


@pytest.mark.parametrize("numeral", ["1e999", "1e-999", "9007199254740993.0", "1" * 30, "0x10"])
def test_a_number_that_would_lose_digits_is_refused(site, numeral):
    fill(site, sa.Text, numeral)
    for kind in (sa.Integer, sa.Float, sa.Numeric):
        with pytest.raises(CommandError, match=numeral):
            alter(site, kind)


def test_the_error_names_table_column_value_and_hint(site):
    fill(site, sa.Numeric(10, 2), 20, 19.99)
    message = r"cannot convert t\.c to INTEGER: it has the value 19\.99, .* dqlite_using"
    with pytest.raises(CommandError, match=message):
        alter(site, sa.Integer)
    fill(site, sa.Text, "é" * 10_000)
    with pytest.raises(CommandError, match=r"'é{39}.\.\.\., which"):
        alter(site, sa.Integer)


def test_a_smaller_scale_must_fit_the_values(site):
    fill(site, sa.Numeric(10, 3), Decimal("1.005"))
    alter(site, sa.Numeric(12, 4))
    with pytest.raises(CommandError, match=r"1\.005"):
        alter(site, sa.Numeric(12, 2))


def test_a_wider_type_leaves_stray_values_alone(site):
    site.script("CREATE TABLE t (c SMALLINT); INSERT INTO t VALUES ('n/a'), (1.5)")
    alter(site, sa.BigInteger)
    assert site.rows("SELECT c FROM t") == [("n/a",), (1.5,)]


@pytest.mark.parametrize(
    ("scheme", "length", "options", "result"),
    [
        ("dqlite", 36, {}, str(ID)),
        ("dqlite", None, {"postgresql_using": "c::text"}, str(ID)),
        ("dqlite", 32, {}, ID.hex),
        ("dqlite", 36, {"dqlite_using": "c"}, ID.hex),
        ("sqlite+dqlite", 36, {}, ID.hex),
    ],
)
def test_a_uuid_gets_its_hyphens_in_a_text_with_room(site, caplog, scheme, length, options, result):
    site.script(f"CREATE TABLE t (c CHAR(32) DEFAULT '{ID.hex}'); INSERT INTO t DEFAULT VALUES")
    alter(site, sa.String(length), existing_type=sa.Uuid, **options)
    site.script("INSERT INTO t DEFAULT VALUES")
    assert site.rows("SELECT c FROM t") == [(result,), (result,)]
    assert ("without hyphens" in caplog.text) == (scheme != "dqlite")


def test_random_uuids_have_hyphens_once_their_column_is_a_text(site):
    site.script("CREATE TABLE t (a); INSERT INTO t VALUES (1), (2)")
    site.batch(
        lambda b: b.add_column(sa.Column("c", sa.Uuid, server_default=sa.func.gen_random_uuid())),
        lambda b: b.alter_column("c", type_=sa.Text, existing_type=sa.Uuid),
    )
    site.script("INSERT INTO t (a) VALUES (3)")
    values = set(read(site, sa.Text))
    assert len(values) == 3
    assert values == {str(uuid.UUID(each)) for each in values}


@pytest.mark.parametrize(
    ("declared", "kind", "result"),
    [
        ("FLOAT DEFAULT 2.5", sa.Integer, 3),
        ("FLOAT DEFAULT '2.5'", sa.Integer, 2),
        ("NUMERIC(9, 1) DEFAULT '-2.5'", sa.Integer, -3),
        ("NUMERIC(10, 4) DEFAULT (0.125)", sa.Numeric(10, 2), Decimal("0.13")),
        ("DATETIME DEFAULT '2024-02-29 00:00:00'", sa.Date, DAY),
        ("DATETIME DEFAULT '2024-02-29 12:30:05.25'", sa.Time, NOON.time()),
    ],
)
def test_a_constant_default_is_cast_as_on_postgresql(site, declared, kind, result):
    site.script(f"CREATE TABLE t (c {declared})")
    alter(site, kind)
    site.script("INSERT INTO t DEFAULT VALUES")
    assert read(site, kind, sa.column("c", kind) == result) == [result]


@pytest.mark.parametrize(
    ("first", "default", "kind", "result"),
    [
        (sa.String(9), "a", sa.String(20), "a"),
        (sa.Text, "yes", sa.Boolean, True),
        (sa.Date, "2024-02-29", sa.DateTime, MIDNIGHT),
        (sa.Text, "n/a", sa.Integer, None),
    ],
)
def test_first_default_of_a_new_column_is_converted(site, first, default, kind, result):
    site.script("CREATE TABLE t (a); INSERT INTO t VALUES (1)")
    with refused("it has the value 'n/a'", result is None):
        site.batch(
            lambda b: b.add_column(sa.Column("c", first, server_default=default)),
            lambda b: b.alter_column("c", type_=kind, server_default=None),
        )
        assert read(site, kind, sa.column("c", kind) == result) == [result]


def test_dqlite_using_gives_a_uuid_its_hyphens(site):
    fill(site, sa.Uuid, ID)
    using = "printf('%.8s-%.4s-%.4s-%.4s-%s', c, substr(c, 9), substr(c, 13), substr(c, 17), substr(c, 21))"  # noqa: E501
    alter(site, sa.String(36), existing_type=sa.Uuid, dqlite_using=using)
    assert site.rows("SELECT c FROM t") == [(str(ID),)]


def test_a_uuid_loses_its_hyphens_although_the_declaration_stays(site):
    fill(site, sa.CHAR(32), str(ID))
    alter(site, sa.Uuid)
    assert site.rows("SELECT c FROM t") == [(ID.hex,)]


def test_uuid_stored_as_a_number_is_refused_and_named_in_the_error(site):
    site.script(f"CREATE TABLE t (c UUID); INSERT INTO t VALUES ('{ID.hex}'), ('{9:032}')")
    with pytest.raises(CommandError, match="the value 9,"):
        alter(site, sa.Uuid)
    site.script("DELETE FROM t WHERE c = 9")
    alter(site, sa.Uuid)
    assert read(site, sa.Uuid) == [ID]


def test_date_to_datetime_conversion_keeps_stored_times(site):
    site.script("CREATE TABLE t (c DATE); INSERT INTO t VALUES ('2024-02-29 12:30:05.25')")
    alter(site, sa.DateTime)
    assert read(site, sa.DateTime) == [NOON]


def test_a_time_of_day_is_dropped_only_on_request(site):
    fill(site, sa.DateTime, MIDNIGHT, NOON)
    with pytest.raises(CommandError, match=r"t\.c to DATE: it has the value '2024-02-29 12:30"):
        alter(site, sa.Date)
    alter(site, sa.Date, dqlite_using="substr(c, 1, 10)")
    assert read(site, sa.Date) == [DAY, DAY]


@pytest.mark.parametrize("value", ["old", "NEW"])
def test_the_error_names_a_value_that_an_enum_lacks(site, value):
    fill(site, sa.Text(collation="NOCASE"), "new", value)
    with refused(f"cannot read, such as '{value}'"):
        alter(site, sa.Enum("new", "done"))
    assert read(site, sa.Text) == ["new", value]


def test_enum_without_listed_values_logs_no_warning(site, caplog):
    fill(site, sa.Text, "old")
    alter(site, sa.Enum(name="state"))
    assert "cannot read" not in caplog.text


def test_an_enum_of_the_same_length_is_checked_without_a_rebuild(site, caplog):
    fill(site, sa.Enum("new", "old"), "new", "old", None)
    place = site.place()
    alter(site, sa.Enum("old", "new", "odd"))
    assert "cannot read" not in caplog.text
    with refused("t.state has values that its Enum cannot read, such as 'old'"):
        alter(site, sa.Enum("new", "odd"), new_column_name="state")
    assert site.place() == place


def test_the_error_names_a_value_that_is_no_pickle(site, caplog):
    fill(site, sa.PickleType, {"a": 1}, None)
    alter(site, sa.PickleType)
    assert "cannot read" not in caplog.text
    fill(site, sa.JSON, {"a": 1})
    with refused("its PickleType cannot read"):
        alter(site, sa.PickleType)


@pytest.mark.parametrize(
    ("kind", "bad", "good"),
    [(sa.JSON, "", "{}"), (sa.Integer, "", "0"), (sa.Date, "2023-02-29", "2024-02-29")],
)
def test_the_error_names_a_default_that_the_new_type_cannot_read(site, caplog, kind, bad, good):
    create = f"DROP TABLE IF EXISTS t; CREATE TABLE t (c TEXT DEFAULT '{bad}')"
    site.script(create)
    alter(site, kind, server_default=good)
    assert "has the default" not in caplog.text
    site.script(create)
    with refused(f"t.c has the default '{bad}'"):
        alter(site, kind)


@pytest.mark.parametrize("key", ["NULL", "'6'"])
def test_the_log_says_that_a_null_key_gets_a_number(site, caplog, key):
    site.script(f"CREATE TABLE t (c TEXT PRIMARY KEY); INSERT INTO t VALUES ('5'), ({key})")
    alter(site, sa.Integer)
    assert site.rows("SELECT c FROM t") == [(5,), (6,)]
    assert ("t.c gets a new number" in caplog.text) == (key == "NULL")


def test_conversion_to_boolean_also_converts_the_default(site):
    site.script("CREATE TABLE t (c TEXT DEFAULT 'false')")
    alter(site, sa.Boolean)
    site.script("INSERT INTO t DEFAULT VALUES")
    assert read(site, sa.Boolean) == [False]


class Stamp(sa.TypeDecorator):
    impl = sa.DateTime
    cache_ok = True


class Money(sa.types.UserDefinedType):
    cache_ok = True

    def get_col_spec(self):
        return "MONEY"


@pytest.mark.parametrize("kind", [Stamp(), sa.Integer().with_variant(sa.DateTime, "dqlite")])
def test_decorators_and_variants_count_as_the_type_that_stores_them(site, kind):
    fill(site, sa.Text, NOON.isoformat())
    alter(site, kind)
    assert read(site, kind, sa.column("c", kind) == NOON) == [NOON]


def test_interval_to_integer_conversion_is_refused(site):
    fill(site, sa.Interval, timedelta(seconds=90))
    with pytest.raises(CommandError, match="00:01:30"):
        alter(site, sa.Integer)


def test_an_unknown_type_gets_no_cast_and_loses_no_digits(site):
    fill(site, sa.Text, "EUR 5", "5")
    alter(site, Money())
    assert site.rows("SELECT c FROM t") == [("EUR 5",), (5,)]
    fill(site, sa.Text, "007")
    with pytest.raises(CommandError, match="007"):
        alter(site, Money())


def test_a_type_that_only_copy_from_changes_is_checked(site):
    fill(site, sa.Text, "1" * 30)
    with pytest.raises(CommandError, match="1" * 30):
        site.batch(copy_from=table(sa.Integer), recreate="always")


def test_each_change_of_one_batch_is_checked(site):
    fill(site, sa.Text, "1.5")
    changes = [
        lambda b, kind=kind: b.alter_column("c", type_=kind) for kind in (sa.Integer, sa.Text)
    ]
    with pytest.raises(CommandError, match=r"1\.5"):
        site.batch(*changes)


def test_offline_script_converts_valid_values_and_fails_on_invalid_ones(site):
    def change(batch):
        batch.alter_column("c", type_=sa.Integer)

    fill(site, sa.Text, "1e3", "n/a")
    with pytest.raises(sa.exc.DBAPIError, match=r"cannot convert t\.c to INTEGER.*n/a"):
        site.offline(change, copy_from=table(sa.Text))
    fill(site, sa.Text, "1e3")
    site.offline(change, copy_from=table(sa.Text))
    assert site.rows("SELECT c FROM t") == [(1000,)]


PRICES = "CREATE TABLE t (c NUMERIC(10, 2), v INT); INSERT INTO t VALUES (19.99, 2), (NULL, 3)"


@pytest.mark.parametrize(
    ("using", "expected"),
    [
        ("round(c * 100) -- cents", [1999, None]),
        ('round(coalesce("t"."c", 0) * v)', [40, 0]),
        ("(SELECT count(*) FROM t AS other WHERE other.v <= t.v)", [1, 2]),
        ("7", [7, 7]),
        ("length('{} :a % ?')", [9, 9]),
        (sa.func.round(sa.column("c") * 100), [1999, None]),
    ],
)
def test_dqlite_using_expression_computes_the_converted_values(site, using, expected):
    site.script(PRICES)
    alter(site, sa.Integer, dqlite_using=using, postgresql_using="(c * 100)::integer")
    assert read(site, sa.Integer) == expected


def test_dqlite_using_runs_for_each_row_and_needs_no_new_type(site):
    fill(site, sa.Uuid, ID, ID)
    alter(site, dqlite_using="hex(randomblob(16))")
    assert len({ID, *read(site, sa.Uuid)}) == 3


@pytest.mark.parametrize("name", ["c", "cents"])
def test_dqlite_using_knows_a_renamed_column_by_both_names(site, name):
    site.script(PRICES)
    alter(site, sa.Integer, new_column_name="cents", dqlite_using=f"round({name} * 100)")
    assert site.rows("SELECT cents FROM t") == [(1999,), (None,)]


@pytest.mark.parametrize(
    ("using", "message"),
    [
        ("c * 10", "dqlite_using gives the value 199"),
        ('"prise"', "no such column: prise"),
        ("max(c)", "aggregate"),
        ("max(v)", "aggregate"),
        ("max(rowid)", "aggregate"),
        ("row_number() OVER ()", "window"),
        *((bad, "must be one SQL expression") for bad in ("", "c, v", "c; SELECT 1", "(c", 5)),
    ],
)
def test_a_wrong_dqlite_using_changes_nothing(site, using, message):
    site.script(PRICES)
    with pytest.raises((CommandError, sa.exc.DBAPIError), match=message):
        alter(site, sa.Integer, dqlite_using=using)
    assert site.rows("SELECT * FROM t") == [(19.99, 2), (None, 3)]


def test_dqlite_using_cannot_follow_another_change_of_its_column(site):
    site.script(PRICES)
    with pytest.raises(CommandError, match="batch of its own"):
        site.batch(*[lambda batch: batch.alter_column("c", dqlite_using="c * 10")] * 2)


@pytest.mark.parametrize(
    "using",
    [
        "c",
        "c::integer",
        "t.c::integer",
        '"c"::text::public."Kind"',
        "CAST(c AS numeric(10, 0))",
        "(c)::double precision",
        "c::timestamp with time zone AT TIME ZONE 'UTC'",
    ],
)
def test_a_plain_cast_of_postgresql_is_accepted(site, using):
    fill(site, sa.Text, "42")
    alter(site, sa.Integer, postgresql_using=using)
    assert site.rows("SELECT c FROM t") == [(42,)]


@pytest.mark.parametrize(
    "using", ["round(c * 100)", "c::integer * 100", "v::integer", "c::int IS NULL", "NULL", "'c'"]
)
def test_postgresql_using_that_is_not_a_plain_cast_is_refused(site, using):
    site.script(PRICES)
    with pytest.raises(CommandError, match=r"t\.c, which has the value 19\.99.*Add dqlite_using"):
        alter(site, sa.Float, postgresql_using=using)


@pytest.mark.parametrize("using", ["to_json(c)", 'TO_JSONB("c")::json'])
def test_postgresql_using_to_json_is_accepted_for_numbers_but_not_for_text(site, using):
    fill(site, sa.Float, 5800.77)
    alter(site, sa.JSON, postgresql_using=using)
    assert read(site, sa.JSON) == [5800.77]
    fill(site, sa.Text, "5")
    with pytest.raises(CommandError, match="Add dqlite_using"):
        alter(site, sa.JSON, postgresql_using=using)


@pytest.mark.parametrize("using", ["c <> 0", "(c != 0)::boolean", "c = 1"])
def test_postgresql_using_comparison_is_accepted_only_for_values_0_and_1(site, using):
    fill(site, sa.Integer, 0, 1, 2)
    with pytest.raises(CommandError, match="the value 2,"):
        alter(site, sa.Boolean, postgresql_using=using)
    site.script("DELETE FROM t WHERE c = 2")
    with pytest.raises(CommandError, match="Add dqlite_using"):
        alter(site, sa.Boolean, postgresql_using=f"NOT {using}")
    alter(site, sa.Boolean, postgresql_using=using)
    assert read(site, sa.Boolean) == [False, True]


def test_postgresql_using_only_warns_on_an_empty_table(site, caplog):
    site.script("CREATE TABLE t (c TEXT)")
    alter(site, sa.Boolean, postgresql_using="c = 'true'")
    assert "fails if the table has rows" in caplog.text
    assert "BOOLEAN" in site.sql()


def test_postgresql_using_nullif_is_accepted_only_without_empty_strings(site):
    site.script("CREATE TABLE t (c TEXT); INSERT INTO t VALUES ('[1]'), ('')")
    with pytest.raises(CommandError, match="it has the value ''"):
        alter(site, sa.JSON, postgresql_using="nullif(c,'')::json")
    site.script("DELETE FROM t WHERE c = ''")
    alter(site, sa.JSON, postgresql_using="nullif(c,'')::json")
    assert "c JSON" in site.sql()


@pytest.mark.oldest
@pytest.mark.parametrize("scheme", ["dqlite", "sqlite+dqlite"])
@pytest.mark.parametrize("using", [None, "trim(c)"])
def test_times_with_an_offset_are_converted_to_utc_or_refused(site, make_engine, using):
    site.script(
        "CREATE TABLE t (c TEXT); INSERT INTO t VALUES ('2024-03-01T01:59:59.999999+02:00'),"
        " ('2024-03-01T12:00Z'), ('2024-03-01 08:00:00-08:30'), ('2024-03-02')"
    )
    site.engine = make_engine("&timezone=naive")
    with pytest.raises(CommandError, match=r"t\.c .*\+02:00.*timezone=utc"):
        alter(site, sa.DateTime(timezone=True), dqlite_using=using)
    site.engine = make_engine("&timezone=utc" if site.engine.name == "sqlite" else "")
    alter(site, sa.DateTime(timezone=True), dqlite_using=using)
    assert site.rows("SELECT +c FROM t") == [
        ("2024-02-29 23:59:59.999999",),
        ("2024-03-01 12:00:00.000000",),
        ("2024-03-01 16:30:00.000000",),
        ("2024-03-02 00:00:00.000000",),
    ]


NEEDS_JSONB = pytest.mark.skipif(not hasattr(sqlite, "JSONB"), reason="new in SQLAlchemy 2.1")
DOCUMENTS = [{"a": [1, None, "Äpfel"]}, "text", 456, 0.1 + 0.2, True, []]


@NEEDS_JSONB
@pytest.mark.parametrize("other", [sa.JSON, postgresql.JSONB, sa.Text, sa.LargeBinary])
def test_documents_survive_a_change_from_jsonb_and_back(site, other):
    fill(site, sqlite.JSONB, *DOCUMENTS)
    alter(site, other)
    assert read(site, sa.JSON) == DOCUMENTS
    alter(site, sqlite.JSONB)
    assert read(site, sqlite.JSONB) == DOCUMENTS
    if other is not postgresql.JSONB:  # the declaration stays, and SQLite's type reads text too
        assert site.rows("SELECT DISTINCT json_valid(c, 8) FROM t") == [(1,)]


@NEEDS_JSONB
@pytest.mark.parametrize(
    ("kind", "value", "document"),
    [(sa.Integer, 456, 456), (sa.Boolean, True, True), (sa.Date, DAY, "2024-02-29")],
)
def test_scalar_in_jsonb_is_converted(site, kind, value, document):
    fill(site, sqlite.JSONB, document)
    alter(site, kind)
    assert read(site, kind) == [value]
    if kind is not sa.Date:
        alter(site, sqlite.JSONB)
        assert read(site, sqlite.JSONB) == [document]


@NEEDS_JSONB
@pytest.mark.parametrize("value", ["hello", "[NaN]"])
def test_text_that_jsonb_cannot_hold_is_refused(site, value):
    fill(site, sa.Text, value)
    with pytest.raises(CommandError, match=r"cannot convert t\.c to JSONB"):
        alter(site, sqlite.JSONB)


@NEEDS_JSONB
@pytest.mark.parametrize("using", ["jsonb(c)", "c"])
def test_expression_for_jsonb_may_give_either_form(site, using):
    fill(site, sa.Text, "456", '{"a": "' + "x" * 300 + '"}')
    alter(site, sqlite.JSONB, dqlite_using=using)
    assert read(site, sqlite.JSONB) == [456, {"a": "x" * 300}]


def test_column_declared_jsonb_may_have_both_forms_and_a_binary_default(site):
    site.script("""
        CREATE TABLE t (c JSONB DEFAULT (jsonb('[3]')));
        INSERT INTO t VALUES (jsonb('[1]')), ('[2]');
    """)
    alter(site, sa.JSON)
    site.script("INSERT INTO t DEFAULT VALUES")
    assert read(site, sa.JSON) == [[1], [2], [3]]


def test_jsonb_is_converted_if_only_an_argument_of_the_batch_changes_its_type(site):
    site.script("CREATE TABLE t (c JSONB); INSERT INTO t VALUES (jsonb('[1]'))")
    site.batch(recreate="always", reflect_args=[sa.Column("c", sa.JSON)])
    assert read(site, sa.JSON) == [[1]]


@pytest.mark.parametrize(
    ("existing", "form"),
    [
        (None, "text"),
        (postgresql.JSONB, "text"),
        pytest.param(getattr(sqlite, "JSONB", None), "blob", marks=NEEDS_JSONB),
    ],
)
def test_expression_gives_binary_only_if_the_revision_names_sqlites_jsonb(site, existing, form):
    site.script("CREATE TABLE t (c JSONB); INSERT INTO t VALUES (json_object('a', 1))")
    alter(site, None, existing_type=existing, dqlite_using="json_set(c, '$.b', 2)")
    assert site.rows("SELECT typeof(c), json(c) FROM t") == [(form, '{"a":1,"b":2}')]


@pytest.mark.parametrize(("kind", "value"), [(sa.Text, "456"), (sa.JSON, 456), (sa.Integer, 456)])
def test_jsonb_that_an_expression_gives_is_converted(site, kind, value):
    site.script("CREATE TABLE t (c JSONB); INSERT INTO t VALUES (jsonb('456'))")
    alter(site, kind, dqlite_using="coalesce(c, '{}')")
    assert read(site, kind) == [value]


@NEEDS_JSONB
@pytest.mark.parametrize(
    ("check", "value"),
    [
        ("", "jsonb('{\"a\": 1}')"),
        ("", "'{a: 1}'"),
        ("CHECK (json_valid(c))", "'{\"a\": 1}'"),
        (', CHECK (JSON_VALID("c"))', "'{\"a\": 1}'"),
    ],
)
def test_json_column_with_any_form_of_document_becomes_jsonb(site, check, value):
    site.script(f"CREATE TABLE t (c JSON {check}); INSERT INTO t VALUES ({value})")
    alter(site, sqlite.JSONB)
    assert read(site, sqlite.JSONB) == [{"a": 1}]


@NEEDS_JSONB
def test_postgresqls_jsonb_stays_without_a_copy(site):
    fill(site, postgresql.JSONB, {"a": 1})
    page = "SELECT rootpage FROM sqlite_master WHERE name = 't'"
    before = site.rows(page)
    alter(site, postgresql.JSONB, existing_type=postgresql.JSONB)
    assert site.rows(page) == before
