"""Refuses typed SQL in which SQLite would take a time for its year, or a document for a text."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from sqlalchemy import TextClause
from sqlalchemy.exc import CompileError
from sqlalchemy.sql.operators import custom_op

from dqlite_dbapi.sql import single_tokens

from ...common import internals
from ..inference.elements import Element
from ..inference.kinds import TIMES, UNTYPED
from ..inference.scope import Scope
from .encodings import DOCUMENTS, check, encoding_of

_SIGN_BEFORE = re.compile(r"(?:\+|(?<!-)-)\s*\Z")
_SIGN_AFTER = re.compile(r"\s*(?:\+|-(?![->]))")
_CHANGE_AFTER = re.compile(r"\s*(\|\||-(?![->]))")
_PARAMETER = re.compile(r"(?<![:\w\\]):(\w+)(?!:)")
_CAST_TO_TIME = re.compile(r"AS\s+(DATE|DATETIME|TIME|TIMETZ|TIMESTAMP|TIMESTAMPTZ)\b", re.I)


def sum_refusal(value: str) -> CompileError:
    """Return the error for a time or an interval that typed SQL adds or subtracts."""
    return CompileError(
        f"cannot use {value} beside + or - in typed SQL, since SQLite would compute with its year:"
        " compute with SQLAlchemy's operators, as in column + delta, which may stand in the"
        " braces of tstring(). Or compute in Python, and pass the result"
    )


def check_text(scope: Scope, text: TextClause) -> Iterator[str]:
    """Raise `CompileError` for a time beside `+` or `-`; yield the untyped parameters there."""
    parameters, parts = internals.parameters_of(text), _PARAMETER.split(text.text)
    for at in range(1, len(parts), 2):
        if _is_in_sum(parts[at - 1], parts[at + 1]) and parts[at] in parameters:
            parameter = parameters[parts[at]]
            if scope.kind(parameter) in TIMES:
                raise sum_refusal(f"the parameter :{parts[at]}")
            if scope.kind(parameter) is UNTYPED:
                yield parameter.key


def check_template(scope: Scope, parts: Sequence[Element]) -> None:
    """Raise `CompileError` for a sum of times in a `tstring()`, or a change of a document."""
    texts = ["", *(getattr(part, "text", "") for part in parts), ""]
    for part, before, after in zip(parts, texts, texts[2:], strict=False):
        if _is_in_sum(before, after) and scope.kind(part) in TIMES:
            raise sum_refusal(f"a value of the type {part.type!r}")
        if (change := _CHANGE_AFTER.match(after)) and encoding_of(scope, part) in DOCUMENTS:
            check(scope, custom_op(change[1]), (part,))


def _is_in_sum(before: str, after: str) -> bool:
    return bool(_SIGN_BEFORE.search(before) or _SIGN_AFTER.match(after))


def problem_of_casts(sql: str) -> str | None:
    """Return the problem and the remedy if DDL has a cast to a time, which SQLite lacks."""
    if not _CAST_TO_TIME.search(sql):
        return None
    tokens, calls = single_tokens(sql), []
    for at, token in enumerate(tokens):
        if token.text == "(":
            calls.append(tokens[at - 1].upper)
        elif token.text == ")" and calls:
            calls.pop()
        elif calls[-1:] == ["CAST"] and (cast := _CAST_TO_TIME.match(sql, token.start)):
            if tokens[at - 1].upper == "NULL":
                continue
            return (
                f"CAST(... AS {cast[1].upper()}) would give a number such as the year: write"
                " date(...), time(...) or datetime(...), or use SQLAlchemy's cast()"
            )
    return None
