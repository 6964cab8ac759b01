"""SQL that converts a value to the form in which SQLAlchemy stores each type.

Each expression converts the value `v`, and is NULL if that would lose information. They use only
SQLite's own functions, so that an offline script runs anywhere. CAST alone is of no use: it never
fails, and turns 'n/a' into 0 and 19.99 into 19.
"""

# ruff: noqa: S608 - only constants are put into SQL
from __future__ import annotations

from dqlite_dbapi.sql.identifiers import literal

from ...compiler.schema.default_constants import FALSE_WORDS, TRUE_WORDS

MAX_SHOWN = 80  # bytes of a value in a message
#: The argument for `excerpt`.
EXCERPT = f"substr(CAST(quote(v) AS BLOB), 1, {MAX_SHOWN + 1})"


def excerpt(value: bytes) -> str:
    """Return the beginning of a quoted value, for a message."""
    return value[:MAX_SHOWN].decode(errors="replace") + ("..." if len(value) > MAX_SHOWN else "")


def let(body: str, **values: str) -> str:
    """Return SQL that evaluates `body` with each keyword bound to its value."""
    columns = ", ".join(f"{value} AS {name}" for name, value in values.items())
    return f"(SELECT {body} FROM (SELECT {columns}))"


def _digits(number: str) -> str:
    """The significant digits of a number in a text."""
    mantissa = f"substr({number}, 1, instr(lower({number}) || 'e', 'e') - 1)"
    return f"trim(replace({mantissa}, '.', ''), '+-0 ' || char(9, 10, 13))"


def _in_list(words: tuple[str, ...]) -> str:
    return f"IN ({', '.join(map(literal, words))})"


_SHORTEST = " ".join(
    f"WHEN CAST(printf('%!.{digits}g', v) AS REAL) = v THEN printf('%!.{digits}g', v)"
    for digits in (15, 16, 17)
)
#: A BLOB must also be valid UTF-8, which SQL cannot tell.
TEXT = (
    f"CASE typeof(v) WHEN 'real' THEN CASE {_SHORTEST} END"
    " WHEN 'blob' THEN CASE WHEN NOT instr(v, x'00') THEN CAST(v AS TEXT) END"
    " ELSE CAST(v AS TEXT) END"
)
BINARY = f"CASE typeof(v) WHEN 'real' THEN CAST({TEXT} AS BLOB) ELSE CAST(v AS BLOB) END"

#: The comparison makes a number of the text only if all of it is one.
_IS_NUMERAL = "CAST(v AS NUMERIC) = v"
_PRINTED = _digits("iif(typeof(n) = 'real', printf('%!.*e', max(length(digits) - 1, 0), n), n)")
#: SQLite rounds twice when it prints a float, so its 16th or 17th digit may be off by one.
_IS_OFF_BY_ONE = (
    "length(digits) IN (16, 17) AND n != CAST(n AS INTEGER)"
    f" AND abs(substr({_PRINTED} || '{'0' * 16}', 1, length(digits)) - digits) <= 1"
)
#: The number in a text, if SQLite keeps all its digits.
_PARSED = let(
    f"CASE WHEN {_PRINTED} = digits OR {_IS_OFF_BY_ONE} THEN n END",
    n="+CAST(v AS NUMERIC)",
    digits=_digits("v"),
)
_NUMBER = (
    "CASE WHEN typeof(v) IN ('integer', 'real') THEN v"
    f" ELSE {let(f'CASE WHEN {_IS_NUMERAL} THEN {_PARSED} END', v=f'+{TEXT}')} END"
)
INTEGER = let("CASE WHEN CAST(v AS INTEGER) = v THEN CAST(v AS INTEGER) END", v=_NUMBER)
#: For decimals too, which SQLAlchemy reads by way of a float.
FLOAT = let("CASE WHEN v + 0.0 = v THEN v END", v=_NUMBER)
BOOLEAN = (
    "CASE WHEN typeof(v) IN ('integer', 'real') THEN CASE v WHEN 0 THEN 0 WHEN 1 THEN 1 END ELSE "
    + let(
        f"CASE WHEN v {_in_list(TRUE_WORDS)} THEN 1 WHEN v {_in_list(FALSE_WORDS)} THEN 0 END",
        v=f"lower(trim({TEXT}))",
    )
    + " END"
)


def decimal(scale: int) -> str:
    """Return `FLOAT` for at most `scale` decimal places. Rounding errors of floats do not count."""
    fits = f"abs(round(v, {scale}) - v) <= abs(v + 0.0) * 1e-14"
    return let(f"CASE WHEN {fits} THEN v END", v=FLOAT)


#: What a column of each affinity does to a value by itself, where that loses nothing.
_NUMERIC_AFFINITY = (
    f"CASE WHEN typeof(v) != 'text' OR NOT {_IS_NUMERAL} THEN v"
    f" WHEN v NOT GLOB '0[0-9]*' THEN {_PARSED} END"
)
AFFINITY = {
    "BLOB": "v",
    "TEXT": f"iif(typeof(v) = 'real', {TEXT}, v)",
    "INTEGER": _NUMERIC_AFFINITY,
    "NUMERIC": _NUMERIC_AFFINITY,
    "REAL": let("CASE WHEN typeof(v) != 'integer' OR v + 0.0 = v THEN v END", v=_NUMERIC_AFFINITY),
}

#: What a CAST to each affinity gives, where that loses nothing.
LOSSLESS_CAST = {
    "BLOB": BINARY,
    "TEXT": TEXT,
    "INTEGER": INTEGER,
    "NUMERIC": _NUMBER,
    "REAL": FLOAT,
}

#: Python also writes and reads NaN and Infinity.
_IS_JSON = "json_valid(v) OR json_valid(replace(replace(v, 'NaN', '[]'), 'Infinity', '0'))"
JSON = let(f"CASE WHEN {_IS_JSON} THEN v END", v=TEXT)
JSON_OF_BOOLEAN = f"CASE {BOOLEAN} WHEN 1 THEN 'true' WHEN 0 THEN 'false' END"
#: JSONB has no NaN, and would store null for it.
JSONB_OF_JSON = "CASE WHEN json_valid(v) THEN jsonb(v) END"
_IS_JSONB = "typeof(v) = 'blob' AND json_valid(v, 8)"
#: For the result of an expression, which may be JSONB already.
JSONB = f"CASE WHEN {_IS_JSONB} THEN v ELSE {let(JSONB_OF_JSON, v=TEXT)} END"
#: For a JSON column, which may have JSONB or JSON5 already.
JSONB_OF_DOCUMENT = (
    f"coalesce({JSONB}, CASE WHEN json_valid(v, 2) AND NOT instr(v, 'NaN') THEN jsonb(v) END)"
)
#: A column that is declared JSONB may also have text: PostgreSQL's type of that name stores it.
JSON_OF_JSONB = f"CASE WHEN {_IS_JSONB} THEN json(v) ELSE v END"
#: What a string or a null of JSON stands for. Here, NULL is no failure.
JSON_SCALAR = (
    "CASE WHEN typeof(v) != 'text' OR NOT json_valid(v) OR instr(v, '\\u0000') THEN v"
    " WHEN json_type(v) IN ('text', 'null') THEN json_extract(v, '$') ELSE v END"
)

UUID = let(
    "CASE WHEN length(v) = 32 AND v NOT GLOB '*[^0-9a-f]*' THEN v END",
    v="CASE WHEN typeof(v) = 'blob' AND length(v) = 16 THEN lower(hex(v))"
    f" ELSE trim(replace(replace(lower({TEXT}), 'urn:uuid:', ''), '-', ''), '{{}}') END",
)
#: Without new hyphens: revisions for SQLite add them in their next statement. A number is what a
#: column that is declared UUID has made of one.
TEXT_OF_UUID = f"CASE WHEN typeof(v) IN ('text', 'blob') THEN {TEXT} END"
#: As PostgreSQL writes it. Text that is no UUID stays as it is.
HYPHENATED_UUID = let(
    "iif(u IS NULL, v, printf('%.8s-%.4s-%.4s-%.4s-%s',"
    " u, substr(u, 9), substr(u, 13), substr(u, 17), substr(u, 21)))",
    u=f"iif(typeof(v) IN ('text', 'blob'), {UUID}, NULL)",
    v=TEXT_OF_UUID,
)
BINARY_OF_UUID = f"unhex({UUID})"

_MIDNIGHT = "00:00:00.000000"
_CLOCK = "[0-2][0-9]:[0-5][0-9]:[0-5][0-9]." + "[0-9]" * 6
_OFFSET = "iif(v GLOB '*[+-][0-1][0-9]:[0-5][0-9]', substr(v, -6), '')"
#: Seconds and their fraction may be missing. An offset stays at the end.
_TIME = let(
    let(
        f"CASE WHEN padded GLOB '{_CLOCK}' AND padded < '24' AND is_whole THEN padded || zone END",
        padded=f"substr(clock || substr('{_MIDNIGHT}', length(clock) + 1), 1, 15)",
        is_whole="(length(clock) IN (5, 8) OR length(clock) > 9)"
        " AND trim(substr(clock, 16), '0') = ''",
    ),
    clock=f"substr(v, 1, length(v) - length({_OFFSET}))",
    zone=_OFFSET,
)
_ISO_TEXT = f"replace({TEXT}, 'Z', '+00:00')"
#: SQLAlchemy writes no offsets, so a value with one would be sorted and compared wrongly.
_WITHOUT_OFFSET = (
    f"CASE WHEN v GLOB '*[+-]00:00' THEN substr(v, 1, length(v) - 6) WHEN {_OFFSET} = '' THEN v END"
)
TIME = let(_WITHOUT_OFFSET, v=let(_TIME, v=_ISO_TEXT))
_DATETIME = let(
    let(
        "CASE WHEN date(day, '+0 days') = day AND day GLOB '[0-9]*' AND day >= '0001'"
        f" THEN day || ' ' || {_TIME} END",
        day="substr(v, 1, 10)",
        v=f"CASE WHEN length(v) = 10 THEN '{_MIDNIGHT}'"
        " WHEN substr(v, 11, 1) IN (' ', 'T') THEN substr(v, 12) END",
    ),
    v=_ISO_TEXT,
)
DATETIME = let(_WITHOUT_OFFSET, v=_DATETIME)
#: The fraction stays out of `datetime()`, which would round it.
_IN_UTC = let(
    "CASE WHEN v >= '0001' THEN v END",
    v=let("datetime(substr(v, 1, 19) || substr(v, 27)) || substr(v, 20, 7)", v=_DATETIME),
)
_IS_WHOLE = (
    "v >= '0002' AND v < '9999' AND datetime(substr(v, 1, 19), '+0 days') = substr(v, 1, 19)"
)
_FRACTION, _ZONE = "." + "[0-9]" * 6, "[+-][0-1][0-3]:[0-5][0-9]"
#: The spellings of SQLAlchemy, cursors and CURRENT_TIMESTAMP come first, for speed.
DATETIME_IN_UTC = (
    f"coalesce(CASE WHEN typeof(v) = 'text' AND {_IS_WHOLE} THEN CASE"
    f" WHEN substr(v, 20) GLOB '{_FRACTION}' THEN v"
    " WHEN length(v) = 19 THEN v || '.000000'"
    f" WHEN substr(v, 20) GLOB '{_ZONE}' THEN datetime(v) || '.000000'"
    f" WHEN substr(v, 20) GLOB '{_FRACTION}{_ZONE}'"
    " THEN datetime(substr(v, 1, 19) || substr(v, 27)) || substr(v, 20, 7)"
    f" END END, {_IN_UTC})"
)
DAY = f"substr({_DATETIME}, 1, 10)"
DATE = let(f"CASE WHEN substr(v, 12) = '{_MIDNIGHT}' THEN substr(v, 1, 10) END", v=DATETIME)
