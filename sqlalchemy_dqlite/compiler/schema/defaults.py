"""Translates PostgreSQL's server defaults, which SQLite accepts but evaluates differently."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Any

from sqlalchemy import TextClause, literal_column, types
from sqlalchemy.engine import Dialect

from dqlite_dbapi.sql import single_tokens
from dqlite_dbapi.sql.identifiers import closing, normalized

from ...common.clock import DEFAULT_NOW, TIME_NOW, WAS_NOW
from ...common.meaning import meaning_of
from ...types.colspecs import stored_type
from .default_constants import stored_constant

_SPELLINGS = ({("0",), ("'0'",), ("false",)}, {("1",), ("'1'",), ("true",)})
_CAST_LITERAL = re.compile(
    r"(?P<value>'(?:[^']|'')*'|[-\d.]+|true|false|null)\s*::\s*(?P<type>[\w\s\".]+)"
    r"(\([\d, ]+\)[a-z ]*)?",
    re.I,
)
_TYPED_LITERAL = re.compile(
    r"(?P<type>date|interval|uuid|time(?:stamp)?(?:tz| with\w* time zone)?)\s*(?P<value>'[^']*')",
    re.I,
)
_CONSTANT = r"'(?:[^']|'')*'|[-\d.]+|true|false|null"
_ANY_CAST = r"(?:\s*::\s*[\w \".]+(?:\([\d, ]+\))?(?:\[\])*)?"
_ARRAY = re.compile(
    rf"(?:(?P<value>'(?:[^']|'')*')|array\s*\[(?P<items>(?:\s*(?>{_CONSTANT}){_ANY_CAST}\s*,?)*+)\])"
    + _ANY_CAST,
    re.I,
)
#: The types whose literals need no cast. A pattern limits the casts, as `type 'value'`.
_CASTS: dict[Any, str] = {
    (types.String, types.JSON, types.Uuid, types.Boolean, types.LargeBinary): "",
    (types.Integer, types.Numeric, types.Float): "",
    types.Date: "date|timestamp",
    types.Time: "time",
    types.DateTime: "timestamp|interval '|date '[^:]*$",
}
_TIMESTAMP = (
    r"(?:(?:now|(?:transaction|statement|clock)_timestamp)\(\)"
    r"|(?:current_timestamp|localtimestamp)(?:\(\d?\))?)"
)
_UTC = r"'utc'(?:::text)?"
#: The present time in UTC, in lower case and without blanks; also as a string.
_NOW = re.compile(
    rf"{_TIMESTAMP}(?:attimezone{_UTC})?|timezone\({_UTC},{_TIMESTAMP}\)|'(?:now|{_TIMESTAMP})'"
)
_RANDOM_UUID = re.compile(
    r"(?:public\.)?(?:gen_random_uuid|uuid_generate_v4|uuidv4)\(\)(?:::text)?"
)
#: Tells a later change of type what the model has. It must be inside parentheses.
_WAS_WHOLE = "/* whole time */"
_CUT = re.compile(rf"substr\({re.escape(_WAS_WHOLE)} (.*), (?:1, 10|instr\(\1, ' '\) \+ 1)\)", re.S)
#: In SQL that computes or states a time as SQLAlchemy spells it.
_WHOLE_TIME = re.compile(r"'\.%06d'| [%\w:]{8}\.\d{6}'")
#: The five groups of a random UUID of version 4.
_UUID_GROUPS = (
    "hex(randomblob(4))",
    "hex(randomblob(2))",
    "'4' || substr(hex(randomblob(2)), 2)",
    "substr('89ab', 1 + (random() & 3), 1) || substr(hex(randomblob(2)), 2)",
    "hex(randomblob(6))",
)


def translate_default(
    sql: str, type_: types.TypeEngine[Any], dialect: Dialect, *, as_on_a_file: bool = False
) -> str:
    """Return SQLite's equivalent of the default `sql`, for a column of type `type_`.

    `as_on_a_file`: keep a constant without a cast, except for a Boolean or a UUID. One that is no
    value of the type always stays, for `problem_of_constant` to report.
    """
    stored = stored_type(type_, dialect)
    value = _without_parentheses(sql)
    is_array = isinstance(stored, types.ARRAY)
    if bare := _array_literal(value) if is_array else _without_cast(value, stored):
        sql = value = bare

    compact = "".join(value.lower().split())
    is_clock = _NOW.fullmatch(compact)
    if meaning_of(dialect).translates_ddl:
        if (is_clock or is_sqlites_clock(value)) and isinstance(stored, types.DateTime):
            return DEFAULT_NOW
        if (is_clock or compact == "current_time") and isinstance(stored, types.Time):
            return f"({WAS_NOW} {TIME_NOW})" if is_clock else f"({TIME_NOW})"
    if is_clock:
        if isinstance(stored, types.Date | types.Time):
            return f"({WAS_NOW} CURRENT_{'DATE' if isinstance(stored, types.Date) else 'TIME'})"
        is_time = isinstance(stored, types.DateTime) or not compact.startswith("'")
        if compact != "current_timestamp" and is_time:
            return "CURRENT_TIMESTAMP"
    if compact == "current_date" and isinstance(stored, types.Date | types.DateTime):
        return f"({value})"  # see `may_have_been_now`
    if _RANDOM_UUID.fullmatch(compact) and isinstance(stored, types.Uuid | types.String):
        return random_uuid(hyphens=isinstance(stored, types.String))

    if bare or not as_on_a_file or isinstance(stored, types.Boolean | types.Uuid):
        with suppress(ValueError):
            if constant := stored_constant(value, type_, dialect):
                return constant
    return fit_to_column(sql, stored)


def is_sqlites_clock(sql: str) -> bool:
    """Whether a default is the present in UTC, in whole seconds."""
    return any(is_same_default(sql, each) for each in ("CURRENT_TIMESTAMP", "datetime('now')"))


def with_its_colons(default: Any) -> Any:
    """Return a default in which a colon starts no parameter, unless one has got a value.

    In the `text()` of '{"on":true}', SQLAlchemy would take `:true` for a parameter and write NULL.
    """
    found: list[Any] = [*default.get_children()] if isinstance(default, TextClause) else []
    if found and all(parameter.required for parameter in found):
        return literal_column(default.text.replace("\\:", ":"))
    return default


def problem_of_constant(sql: str, type_: types.TypeEngine[Any], dialect: Dialect) -> str | None:
    """Return why a translated default is no value of its type, and the remedy; or else None."""
    try:
        stored_constant(_without_parentheses(sql), type_, dialect)
    except ValueError as error:
        return str(error)
    return None


def untranslated(sql: str) -> str:
    """Return the default from which `translate_default` has made an expression for some type."""
    value = _without_parentheses(sql)
    if value.startswith(WAS_NOW):
        return "CURRENT_TIMESTAMP"
    if cut := _CUT.fullmatch(value):
        return f"({cut[1]})"
    if any(is_same_default(value, random_uuid(hyphens=each)) for each in (True, False)):
        return "gen_random_uuid()"
    return sql


def may_have_been_now(sql: str) -> bool:
    """Whether the default of a `Date` may stand for `now()`, as in a table from version 0.7.0."""
    return sql.upper() == "CURRENT_DATE"


def random_uuid(*, hyphens: bool) -> str:
    """Return the SQL of a random UUID."""
    separator = " || '-' || " if hyphens else " || "
    return f"(lower({separator.join(_UUID_GROUPS)}))"


def _without_cast(sql: str, stored: types.TypeEngine[Any]) -> str | None:
    """Return the literal in `'1 h'::interval` or `interval '1 h'`, if the column casts alike."""
    if found := _CAST_LITERAL.fullmatch(sql) or _TYPED_LITERAL.fullmatch(sql):
        cast = f"{found['type'].strip().lower()} {found['value']}"
        if any(isinstance(stored, kind) and re.match(ok, cast) for kind, ok in _CASTS.items()):
            return found["value"]
    return None


def _array_literal(sql: str) -> str | None:
    """Return `'{1,2}'` for that literal with a cast, and for `ARRAY[1, 2]`."""
    found = _ARRAY.fullmatch(sql)
    if found is None or found["value"]:
        return found and found["value"]
    items = (
        f'"{re.sub(r'["\\]', r"\\\g<0>", item[1:-1])}"' if item[0] == "'" else item
        for item in re.findall(f"({_CONSTANT}){_ANY_CAST}", found["items"], re.I)
    )
    return f"'{{{','.join(items)}}}'"


def fit_to_column(sql: str, type_: types.TypeEngine[Any], *, is_datetime: bool = False) -> str:
    """Cut a time to the part that a `Date` or `Time` column can read.

    `is_datetime` says that the SQL gives a whole time. Without that its fraction has to show it,
    since Alembic writes an expression into a revision as a text. A cut never harms a fitting value.
    """
    if not isinstance(type_, types.Date | types.Time):
        return sql
    value = _without_parentheses(sql)
    if value.startswith("substr(") or not (is_datetime or _WHOLE_TIME.search(value)):
        return sql
    if isinstance(type_, types.Date) and value.upper() == "CURRENT_DATE":
        return sql
    start = "1, 10" if isinstance(type_, types.Date) else f"instr({value}, ' ') + 1"
    return f"(substr({_WAS_WHOLE} {value}, {start}))"


def is_same_default(first: str, second: str) -> bool:
    """Return whether two defaults differ only in layout, or in the spelling of 0 and 1."""
    one, other = (normalized(_without_parentheses(sql)) for sql in (first, second))
    return one == other or any({one, other} <= spellings for spellings in _SPELLINGS)


def _without_parentheses(sql: str) -> str:
    """Return an expression without the parentheses around all of it."""
    sql = sql.strip()
    while sql.startswith("(") and sql.endswith(")"):
        tokens = single_tokens(sql)
        if closing(tokens, 0) != len(tokens) - 1:
            break
        sql = sql[1:-1].strip()
    return sql
