"""Writes the constants of the models' indexes into a statement that has them as parameters.

SQLite uses an index on `coalesce(code, '')` for those words, and not for `coalesce(code, ?)`. So
each execution replaces a parameter that has the place and the value of such a constant. Only the
index's own text gets into the SQL.

That happens only where an index can find or sort rows. Elsewhere SQLite would read the value from
the index, which gives wrong aggregates on plain members.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate, pairwise
from typing import TYPE_CHECKING, Any, NamedTuple

from sqlalchemy.engine.interfaces import ExecuteStyle

from dqlite_dbapi.sql import Token, single_tokens
from dqlite_dbapi.sql.identifiers import replaced, unquoted
from dqlite_dbapi.sql.index_parts import unqualified

from ...common import internals
from ...compiler.schema.indexes import expressions_of

if TYPE_CHECKING:
    from sqlalchemy import Table
    from sqlalchemy.sql.compiler import SQLCompiler

    from ...common.typing_aliases import Context

#: The words between a constant and the nearest name, with that name.
Place = tuple[str, ...]
#: One value, or those of an IN in any order. Each has its type, since 1 is not 1.0 in SQL.
Values = frozenset[tuple[type, object]]

_TYPES: dict[type, type] = {str: str, int: int, bool: int, float: float}
_CONSTANTS = ("string", "number", "parameter")
_KEYWORDS = frozenset(
    {"AND", "OR", "NOT", "IS", "IN", "LIKE", "GLOB", "ESCAPE", "BETWEEN"}
    | {"CASE", "WHEN", "THEN", "ELSE", "END", "NULL"}
)
#: The clauses that an index can serve and that have no aggregates, and then all clauses.
_SEARCHES = frozenset({"WHERE", "ON", "GROUP"})
_CLAUSES = _SEARCHES | {"ORDER", "SELECT", "FROM", "JOIN", "HAVING", "LIMIT", "SET", "RETURNING"}
_AGGREGATE = re.compile(
    r"(\w+_)?(agg|avg|count|max|median|min|sum|total)|(jsonb?_)?group_\w+|percentile\w*|filter|over"
)
_IN_LIST = "list after"
_MAX_WORDS = 12
#: How many texts one statement may get, each of which the member has to prepare.
_MAX_TEXTS = 64
#: What each execution fills in: a parameter, such as the list of an IN, or an upsert's target.
_LATER = re.compile(r"__\[(POSTCOMPILE)?[^\]]*\]")
#: Parameters that follow each other, or a place where a `?` is none.
_MARKS = re.compile(r"""(\?(?:, \?)*)|'[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]|--.*|/\*(?s:.*?)\*/""")


class _Slot(NamedTuple):
    """Parameters that may be a constant, by their numbers while each list is one parameter."""

    first: int
    last: int
    is_list: bool
    texts: dict[Values, str]


class IndexConstants:
    """The constants that one compiled statement may have as parameters."""

    def __init__(self, slots: list[_Slot]) -> None:
        """Take the places of the constants."""
        self._slots = slots
        self._choices: set[tuple[str | None, ...]] = set()

    @classmethod
    def of(cls, compiled: SQLCompiler, tables: Iterable[Table]) -> IndexConstants | None:
        """Return those of a statement that reads these tables, or None if it has none."""
        constants: dict[Place, dict[Values, str]] = {}
        for table in tables:
            for sql in expressions_of(compiled.dialect, table):
                for place, values, text in _constants_in(sql):
                    constants.setdefault(place, {})[values] = text
        if not constants or compiled.dialect.paramstyle != "qmark":
            return None
        sql = _LATER.sub(lambda later: "?" if later[1] else "", compiled.string)
        slots = _find_slots(sql, len(compiled.positiontup or ()), constants)
        return cls(slots) if slots else None

    def apply(self, context: Context) -> None:
        """Replace the parameters that have such a value in all rows of an execution."""
        if context.execute_style is ExecuteStyle.INSERTMANYVALUES:
            return  # SQLAlchemy still has to find its VALUES, and their parameters
        sql = context.statement
        rows: Sequence[Any] = context.parameters
        starts = [0, *accumulate(internals.parameter_counts(context))]
        spans = [slice(starts[slot.first], starts[slot.last + 1]) for slot in self._slots]
        pairs = list(zip(self._slots, spans, strict=True))
        choice = tuple(_text_for(slot, [row[span] for row in rows]) for slot, span in pairs)
        if not any(choice) or (choice not in self._choices and len(self._choices) >= _MAX_TEXTS):
            return
        self._choices.add(choice)

        offsets = _offsets(sql)
        if len(offsets) != len(rows[0]):
            return
        changes, kept = [], [list(row) for row in rows]
        for (slot, span), text in reversed(list(zip(pairs, choice, strict=True))):
            if text is None:
                continue
            start, marks = offsets[span.start], ", ".join("?" * (span.stop - span.start))
            # A list may have become rows, or calls of a function.
            if sql.startswith(f"IN ({marks})", start - 4) if slot.is_list else marks == "?":
                changes.append((start, start + len(marks), text))
                for row in kept:
                    del row[span]
        context.statement = replaced(sql, changes)
        context.parameters = [tuple(row) for row in kept]


def _offsets(sql: str) -> list[int]:
    """Return where a statement has its parameters. A long list costs hardly more than one."""
    offsets: list[int] = []
    for found in _MARKS.finditer(sql):
        offsets += range(*found.span(1), len("?, "))
    return offsets


def _find_slots(sql: str, count: int, constants: dict[Place, dict[Values, str]]) -> list[_Slot]:
    """Return those of a statement's `count` parameters that have the place of a constant."""
    tokens = unqualified(single_tokens(sql))
    parameters = [token for token in tokens if token.kind == "parameter"]
    if [token.text for token in parameters] != ["?"] * count:
        return []
    usable = set(_searched(tokens)) - set(_sort_keys(tokens))  # there a number means a column
    numbers = {token: number for number, token in enumerate(parameters) if token in usable}
    slots = []
    for places, run in _runs(tokens) if numbers else ():
        texts = {k: v for each in places for k, v in constants.get(each, {}).items()}
        if texts and all(token in numbers for token in run):
            slots.append(_Slot(numbers[run[0]], numbers[run[-1]], _IN_LIST in places[0], texts))
    return slots


def _searched(tokens: Sequence[Token]) -> Iterator[Token]:
    """Yield the parameters of WHERE, ON, GROUP BY and ORDER BY that are in no aggregate."""
    clauses: list[str | None] = [""]  # for each open parenthesis; None within an aggregate
    for before, token in pairwise(tokens):
        clause = clauses[-1]
        if token.text == "(":
            is_aggregate = clause not in _SEARCHES and _AGGREGATE.fullmatch(before.name)
            clauses.append(None if is_aggregate else clause)
        elif token.text == ")" and len(clauses) > 1:
            clauses.pop()
        elif token.upper in _CLAUSES and clause is not None:
            clauses[-1] = token.upper
        elif token.kind == "parameter" and (clause in _SEARCHES or clause == "ORDER"):
            yield token


def _sort_keys(tokens: Sequence[Token]) -> Iterator[Token]:
    """Yield the tokens that may be a whole key of ORDER BY or GROUP BY."""
    in_list = [False]  # for each open parenthesis
    for before, token, after in zip(tokens, tokens[1:], [*tokens[2:], None], strict=False):
        in_list[-1] |= before.upper == "BY"
        begins = in_list[-1] and (before.text in ",(" or before.upper == "BY")
        if token.text == "(":
            in_list.append(begins)
        elif token.text == ")" and len(in_list) > 1:
            in_list.pop()
        elif begins and (after is None or after.kind != "sign" or after.text in ",);"):
            yield token


def _text_for(slot: _Slot, rows: Sequence[Sequence[Any]]) -> str | None:
    """Return the constant that each row has as its values for a slot, if there is one."""
    found: set[str | None] = set()
    for values in rows:
        if not all(type(value) in _TYPES for value in values):
            return None
        found.add(slot.texts.get(frozenset((_TYPES[type(value)], value) for value in values)))
    return found.pop() if len(found) == 1 else None


def _constants_in(sql: str) -> Iterator[tuple[Place, Values, str]]:
    """Yield the constants of an index's key or condition, each with its place and its text."""
    for (before, after), run in _runs(unqualified(single_tokens(sql))):
        try:
            values = [unquoted(t) if t.kind == "string" else _number(t.text) for t in run]
        except ValueError:  # such as 0x1F
            continue
        if place := before or after:
            text = ", ".join(token.text for token in run)
            gap = " " if text.startswith("-") else ""  # `--` would begin a comment
            yield place, frozenset((type(value), value) for value in values), gap + text


def _number(text: str) -> int | float:
    return int(text) if text.removeprefix("-").isdigit() else float(text)


def _runs(tokens: Sequence[Token]) -> Iterator[tuple[tuple[Place, Place], list[Token]]]:
    """Yield each constant or parameter, or all of an IN, with its places to the left and right."""
    tokens = _with_signs(tokens)
    at = 0
    while at < len(tokens):
        start, at = at, at + 1
        if tokens[start].kind not in _CONSTANTS:
            continue
        before = tokens[max(start - _MAX_WORDS, 0) : start]
        is_list = [token.upper or token.text for token in before[-2:]] == ["IN", "("]
        if is_list:
            while at + 1 < len(tokens) and tokens[at].text == ",":
                at += 2
            run = tokens[start:at:2]
            is_whole = at < len(tokens) and tokens[at].text == ")"
            if is_whole and all(token.kind in _CONSTANTS for token in run):
                yield (_place(_IN_LIST, reversed(before)), ()), run
            at = at if is_whole else start + 1
        else:
            after = tokens[at : at + _MAX_WORDS]
            yield (_place("after", reversed(before)), _place("before", after)), [tokens[start]]


def _place(side: str, tokens: Iterable[Token]) -> Place:
    """Return the words up to the first name, without parentheses; none if there is no name."""
    words = [side]
    for token in tokens:
        if token.kind in ("word", "quoted") and token.upper not in _KEYWORDS:
            return (*words, token.name)
        if token.text not in "()":
            words.append("?" if token.kind in _CONSTANTS else token.upper or token.text)
    return ()


def _with_signs(tokens: Sequence[Token]) -> list[Token]:
    """Make one token of each negative number, since a parameter includes its sign."""
    joined: list[Token] = []
    for token in tokens:
        if token.kind == "number" and joined and joined[-1].text == "-":
            before = joined[-2] if len(joined) > 1 else joined[-1]
            if (before.kind == "sign" and before.text != ")") or before.upper in _KEYWORDS:
                joined[-1] = Token("number", f"-{token.text}", token.start, token.end, token.depth)
                continue
        joined.append(token)
    return joined
