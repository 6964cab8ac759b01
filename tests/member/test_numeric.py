"""The functions numeric_*(), beside Python's `decimal`, with seeded random and hostile values."""

from __future__ import annotations

import json
import math
import operator
import random
import struct
from decimal import ROUND_FLOOR, ROUND_HALF_UP, Context, Decimal, localcontext
from itertools import product
from sys import float_info

import pytest

from dqlite_dbapi.sql.member_functions import NUMERIC_FUNCTIONS
from dqlite_node import LocalCluster
from tests.support.raw import RawClient, Refused

pytestmark = pytest.mark.sanitizer

ROUNDS = 3000
MISMATCH = 20
INF = math.inf
LARGEST = 2**63 - 1
HOSTILE = [
    None, 0, -0.0, 1, -1, LARGEST, -LARGEST - 1, 2.0**63, -(2.0**63), 5e-324, float_info.max,
    INF, -INF, "", ".", "-", "e5", "1e", "1e+", "NaN", "Infinity", "٣", "9" * 37, "9" * 5000,
    "-" + "9" * 37 + "e963", "9" * 37 + "e-1036", "1e999", "1e1000", "1e-1000", "0e99999999999",
    "1e" + "9" * 50, "1e-" + "9" * 50, "0." + "0" * 5000 + "1e5001", b"", b"12", b"\xff" * 9,
]  # fmt: skip


@pytest.fixture(autouse=True)
def exact_arithmetic():
    with localcontext(Context(prec=5000, rounding=ROUND_HALF_UP)):
        yield


@pytest.fixture
def chance(request):
    return random.Random(request.node.name)


def decimal(value):
    return Decimal(repr(value) if isinstance(value, float) else value)


def rounded(value, places):
    return value.quantize(Decimal(1).scaleb(-places))


def count_digits(value):
    return len(value.normalize().as_tuple().digits)


def nearest(value):
    return int(value) if value == int(value) and -LARGEST - 1 <= value <= LARGEST else float(value)


def as_stored(number, scale):
    value = decimal(number)
    if scale is None and len(value.as_tuple().digits) <= 15:
        return value
    return rounded(value, 10 if scale is None else scale)


def random_float(chance):
    amount = chance.randrange(10 ** chance.randint(1, 15)) / 10 ** chance.randint(0, 8)
    (bits,) = struct.unpack("d", struct.pack("Q", chance.randrange(0x7FF << 52)))
    drifted = math.nextafter(amount, chance.choice([0, INF]))
    long = chance.random() * 10 ** chance.randint(-8, 20)
    half = chance.randrange(2**53) / 2 ** chance.randint(0, 12)
    return chance.choice([1, -1]) * chance.choice([amount, amount, drifted, long, half, bits])


def random_text(chance):
    alphabet = chance.choice(["0123456789", "0123456789", "09", "9", "05", "0001"])
    digits = "".join(chance.choices(alphabet, k=chance.randint(1, 37)))
    return f"{chance.choice('+-')}{digits}e{chance.randint(-40, 5)}"


def random_integer(chance):
    limit = 2 ** chance.choice([3, 10, 30, 53, 54, 63])
    return chance.choice([chance.randrange(-limit, limit), limit - 1, -limit])


def random_number(chance):
    return chance.choice([random_float, random_float, random_text, random_integer])(chance)


def results(raw, expression, rows):
    """Yield each row, followed by the value of an expression over column1, column2 and so on."""
    for start in range(0, len(rows), 80):
        part = rows[start : start + 80]
        values = ", ".join([f"({', '.join('?' * len(part[0]))})"] * len(part))
        found = raw.query(f"SELECT {expression} FROM (VALUES {values})", *sum(part, ()))
        yield from ((*row, value) for row, (value,) in zip(part, found, strict=True))


def outcome(raw, name, *values):
    """Return a function's result, or the message with which it refuses the values."""
    try:
        return raw.query(f"SELECT {name}({', '.join('?' * len(values))})", *values)[0][0]
    except Refused as error:
        if error.code != MISMATCH:
            raise
        return error


def is_right(found, exact):
    """Whether a result is exact or, if that takes more than 37 digits, has 36 right ones."""
    error = abs(decimal(found) - exact)
    return error == 0 or (count_digits(exact) > 37 and error < abs(exact).scaleb(-36))


def test_a_float_stands_for_its_shortest_decimal(raw, chance):
    powers = [2.0**n for n in range(-1074, 1024)] + [float(f"1e{n}") for n in range(-30, 30)]
    floats = [random_float(chance) for _ in range(3 * ROUNDS)]
    floats += [math.nextafter(each, side) for each in powers for side in (0, each, INF)]
    for number, found in results(raw, "numeric_add(column1, 0)", [(each,) for each in floats]):
        assert decimal(found) == decimal(number)


@pytest.mark.parametrize(
    "text", ["1", " +1.50 ", "\t-.5\n", "5.", "1E3", "1e+3", "0001234567890.1234567890123e-2"]
)
def test_a_text_may_have_each_form_that_sqlite_reads(raw, text):
    assert decimal(outcome(raw, "numeric_add", text, 0)) == Decimal(text)
    assert not isinstance(outcome(raw, "numeric_store", text, 20, 2), Refused)


@pytest.mark.parametrize("value", ["", "abc", "12 kg", "1e", b"12", "1e5000"])
def test_what_is_no_number_counts_as_in_sqlite_but_is_not_stored(raw, value):
    assert raw.query("SELECT numeric_add(?1, 1) = ?1 + 1", value) == [(1,)]
    assert "is no number" in str(outcome(raw, "numeric_store", value, None, None))


def test_a_nul_does_not_end_a_text(raw):
    with pytest.raises(Refused, match="is no number"):
        raw.query("SELECT numeric_store('1' || char(0) || '2', 10, 2)")


@pytest.mark.parametrize("name", ["add", "sub", "mul", "mod"])
def test_arithmetic_is_exact(raw, chance, name):
    rows = [(random_number(chance), random_number(chance) or 1) for _ in range(ROUNDS)]
    rows += [(1, "0." + "9" * 37), (1, "-0." + "9" * 37), (str(2**70), str(5**50))]
    for a, b, found in results(raw, f"numeric_{name}(column1, column2)", rows):
        if name != "mod" or decimal(b):
            assert is_right(found, getattr(operator, name)(decimal(a), decimal(b))), (a, b)


def test_a_quotient_is_exact_or_has_24_digits(raw, chance):
    rows = [(random_number(chance), random_number(chance)) for _ in range(ROUNDS)]
    for a, b, found in results(raw, "numeric_div(column1, column2)", rows):
        if not decimal(b):
            assert found is None
            continue
        exact = decimal(a) / decimal(b)
        expected = exact if count_digits(exact) <= 37 else rounded(exact, 23 - exact.adjusted())
        assert decimal(found) == expected, (a, b)


def test_floor_division_is_exact(raw, chance):
    rows = [(random_number(chance), random_float(chance) or 1) for _ in range(ROUNDS)]
    rows.append(("2" + "9" * 30, "3e30"))
    for a, b, found in results(raw, "numeric_floordiv(column1, column2)", rows):
        exact = (decimal(a) / decimal(b)).to_integral_value(ROUND_FLOOR)
        assert is_right(found, exact) or exact.adjusted() >= 36, (a, b)


def test_rounding_after_a_long_product_is_right(raw, chance):
    rows = [(random_text(chance), random_text(chance), chance.randint(0, 9)) for _ in range(ROUNDS)]
    expression = "numeric_round(numeric_mul(column1, column2), column3)"
    for a, b, places, found in results(raw, expression, rows):
        exact = Decimal(a) * Decimal(b)
        assert exact.adjusted() + places >= 35 or decimal(found) == rounded(exact, places), (a, b)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("numeric_round(column1, column2)", lambda x, places: rounded(decimal(x), places)),
        ("numeric_cast(column1, 500, column2)", lambda x, places: rounded(decimal(x), places)),
        ("numeric_read(column1, column2)", as_stored),
        ("numeric_read(column1, NULL)", lambda x, _: as_stored(x, None)),
        ("numeric_abs(column1)", lambda x, _: abs(decimal(x))),
        ("numeric_value(column1)", lambda x, _: decimal(nearest(decimal(x)))),
    ],
    ids=["round", "cast", "read", "read without a scale", "abs", "value"],
)
def test_functions_of_one_number(raw, chance, expression, expected):
    rows = [(random_number(chance), chance.randint(-3, 25)) for _ in range(2 * ROUNDS)]
    for number, places, found in results(raw, expression, rows):
        assert decimal(found) == expected(number, places), (number, places)


def test_equal_results_are_one_for_distinct(raw):
    values = (
        "('12345678901234567.5'), ('1234567890123456750e-2'), (1), (1.0), ('1.00000000000000000')"
    )
    sql = f"SELECT numeric_sum(DISTINCT numeric_add(column1, 0)) FROM (VALUES {values})"
    assert decimal(raw.query(sql)[0][0]) == Decimal("12345678901234568.5")


def test_a_stored_number_is_read_back_or_refused(raw, chance):
    for _ in range(ROUNDS // 2):
        number = random_number(chance)
        precision, scale = chance.choice([(10, 2), (19, 0), (38, 18), (5, -2), (None, None)])
        value = decimal(number) if scale is None else rounded(decimal(number), scale)
        found = outcome(raw, "numeric_store", number, precision, scale)
        if scale is not None and abs(value) >= 10 ** (precision - scale):
            assert f"too large for Numeric({precision}, {scale})" in str(found)
        elif as_stored(nearest(value), scale) != value:
            assert "more digits" in str(found)
        else:
            assert (found, type(found)) == (nearest(value), type(nearest(value)))


@pytest.mark.slow
def test_a_carried_number_is_stored_as_the_exact_one_would_be(raw, chance):
    numbers = [(random_number(chance), chance.choice([None, 0, 2, 18])) for _ in range(ROUNDS // 2)]
    for number, scale in [("0.124" + "9" * 20, 2), *numbers]:
        stored = outcome(raw, "numeric_store", number, 500, scale)
        carried = outcome(raw, "numeric_carry", number, scale)
        if isinstance(stored, Refused):
            assert "more digits" in str(carried)
        else:
            assert outcome(raw, "numeric_store", carried, 500, scale) == stored, (number, scale)
    assert outcome(raw, "numeric_carry", 0.125, 2) == 0.125


def test_a_constant_keeps_its_digits_for_each_row(raw):
    sql = "SELECT numeric_store('9007199254740993.0', 20, 2) FROM (VALUES (1), (2))"
    assert raw.query(sql) == [(9007199254740993,)] * 2


@pytest.mark.parametrize(("name", "holds"), [("low", operator.ge), ("high", operator.le)])
def test_bounds_divide_stored_numbers_as_their_decimals_do(raw, chance, name, holds):
    rows = [(random_number(chance), chance.choice([-2, 0, 2, 2, 8, 18])) for _ in range(ROUNDS)]
    rows += [(str(sign * 2**63 + n), 2) for sign in (1, -1) for n in (-1, 0, 1)]
    for limit, scale, bound in results(raw, f"numeric_{name}(column1, column2)", rows):
        near = [math.nextafter(bound, side) for side in (-INF, bound, INF)]
        # As in a column, a whole number of 64 bits is an integer.
        near = [each for each in near if not 2**53 <= abs(each) <= 2**63 and math.isfinite(each)]
        near += [n for n in range(int(bound) - 1, int(bound) + 2) if -LARGEST - 1 <= n <= LARGEST]
        for stored in near:
            expected = holds(as_stored(stored, scale), decimal(limit))
            assert holds(stored, bound) == expected, (limit, scale, stored)


def test_sums_and_averages_of_moving_windows_are_exact(raw, chance):
    raw.execute("CREATE TABLE numbers (n)")
    numbers = [chance.choice([None, *[random_number(chance)] * 5]) for _ in range(ROUNDS)]
    raw.execute_many(len(numbers), "INSERT INTO numbers VALUES (?)", *numbers)
    found = raw.query(
        "SELECT numeric_sum(n) OVER w, numeric_avg(n) OVER w FROM numbers"
        " WINDOW w AS (ORDER BY rowid ROWS BETWEEN CURRENT ROW AND 2 FOLLOWING) ORDER BY rowid"
    )
    for at, (total, average) in enumerate(found):
        window = [decimal(each) for each in numbers[at : at + 3] if each is not None]
        if not window:
            assert (total, average) == (None, None)
            continue
        assert abs(decimal(total) - sum(window)) <= abs(sum(window)).scaleb(-35), window
        assert count_digits(sum(window)) > 37 or decimal(total) == sum(window), window
        assert abs(decimal(average) * len(window) - sum(window)) <= abs(sum(window)).scaleb(-23)


@pytest.mark.slow
@pytest.mark.parametrize("scale", [None, -1, 0, 2, 8, 18])
def test_sums_and_averages_can_read_a_column_themselves(raw, chance, scale):
    numbers = [(random_float(chance), scale) for _ in range(ROUNDS)]
    for name in ("sum", "avg"):
        expression = f"numeric_{name}(column1, column2) OVER (ROWS CURRENT ROW)"
        for number, _, found in results(raw, expression, numbers):
            assert decimal(found) == as_stored(number, scale), number


def test_a_sum_of_many_amounts_loses_no_cent(raw):
    rows = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 20000)"
    [(total,)] = raw.query(f"{rows} SELECT numeric_sum(9999999999999.99) FROM n")
    assert decimal(total) == 20000 * Decimal("9999999999999.99")
    assert raw.query("SELECT numeric_sum(id), numeric_avg(id) FROM t WHERE 0") == [(None, None)]


@pytest.mark.parametrize(
    ("call", "expected"),
    [
        ("add(1e999, '-1e900')", INF), ("sub(1, 1e999)", -INF), ("sub(1e999, 1e999)", None),
        ("mul(1e999, '-1e-900')", -INF), ("mul(1e999, 0)", None), ("div(-1e999, 2)", -INF),
        ("div(2, 1e999)", 0), ("div(1e999, 1e999)", None), ("div(1e999, 0)", None),
        ("floordiv(1e999, 2)", INF), ("mod(2.5, 1e999)", 2.5), ("mod(1e999, 2)", None),
        ("abs(-1e999)", INF), ("value(-1e999)", -INF), ("round(1e999, 2)", INF),
        ("read(1e999, 2)", INF), ("low(-1e999, 2)", -INF), ("high(1e999, 2)", INF),
        ("cast(1e999, NULL, NULL)", INF), ("carry(1e999, 2)", INF),
        ("store(-1e999, NULL, NULL)", -INF),
    ],
)  # fmt: skip
def test_infinities_stay_what_they_are(raw, call, expected):
    assert raw.query(f"SELECT numeric_{call}") == [(expected,)]


def test_an_infinity_leaves_a_window_without_a_trace(raw):
    rows = "VALUES (1, 1e999), (2, -1e999), (3, 0.1), (4, 0.2)"
    sql = f"SELECT numeric_sum(column2) OVER (ORDER BY column1 ROWS 1 PRECEDING) FROM ({rows})"
    assert raw.query(sql) == [(INF,), (None,), (-INF,), (0.3,)]


def test_too_large_numbers_are_refused(raw):
    assert "too large" in str(outcome(raw, "numeric_mul", "1e999", 10))
    assert "too large" in str(outcome(raw, "numeric_store", INF, 10, 2))


@pytest.mark.slow
def test_no_value_harms_the_member(raw, chance):
    listed = raw.query("SELECT name, narg FROM pragma_function_list WHERE name GLOB 'numeric_*'")
    assert {name for name, _ in listed} == NUMERIC_FUNCTIONS
    for name, count in listed:
        calls = [*product(HOSTILE, repeat=count)]
        for values in chance.sample(calls, min(len(calls), 700)):
            found = outcome(raw, name, *values)
            assert found is None or values[0] is not None

    raw.execute_many(len(HOSTILE), "INSERT INTO t (a) VALUES (?)", *HOSTILE)
    assert raw.query("SELECT numeric_avg(a) OVER (ORDER BY id ROWS 2 PRECEDING) FROM t")


@pytest.mark.parametrize(
    "sql",
    [
        "CREATE INDEX exact ON t (numeric_add(a, 1))",
        "CREATE TABLE u (a CHECK (numeric_round(a, 2) = a))",
        "CREATE TABLE u (a, b AS (numeric_mul(a, 2)))",
        "CREATE VIEW v AS SELECT numeric_sum(a) FROM t; CREATE TABLE u AS SELECT * FROM v",
    ],
)
def test_schema_cannot_use_them(raw, sql):
    with pytest.raises(Refused, match="unsafe use of numeric_"):
        raw.execute(sql)


def test_reads_of_a_copy_can_use_them(raw):
    assert raw.read_copy("", "SELECT numeric_sum(numeric_add(0.1, 0.2))") == [(0.3,)]


def test_a_concurrent_transaction_that_uses_them_lets_others_write(writers):
    first = writers.begin()
    first.execute("UPDATE counter SET n = numeric_store(numeric_add(n, 0.1), 10, 2)")
    assert first.query("SELECT numeric_sum(n, 2) FROM counter") == [(0.1,)]
    writers.park()
    first.execute("COMMIT")
    assert writers.plain.query("SELECT n FROM counter") == [(0.1,)]


def is_announced(raw):
    return json.loads(raw.query("SELECT dqlite_member()")[0][0])["numeric"]


def test_the_member_announces_them(raw):
    assert is_announced(raw) is True


@pytest.mark.slow
def test_the_applications_function_of_such_a_name_goes_on_working():
    with (
        LocalCluster(1, functions=["numeric_add/-1=operator:mul"]) as cluster,
        RawClient(cluster.addresses[0], "app") as raw,
    ):
        assert raw.query("SELECT numeric_add(3, 4)") == [(12,)]
        assert is_announced(raw) is False
