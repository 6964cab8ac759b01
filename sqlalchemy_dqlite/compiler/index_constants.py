"""Writes the constants of the models' indexes into a statement that has them as parameters.

SQLite uses an index on `coalesce(code, '')` for those words, and not for `coalesce(code, ?)`. So
each execution replaces a parameter that has the place and the value of such a constant. The result
cannot change, and only the index's own text gets into the SQL.

Nor does SQLite see that `state = 'held'` lies within `state IN ('held', 'sold')`. So such a
comparison gets the index's list beside it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from sqlalchemy.engine.interfaces import ExecuteStyle

from dqlite_dbapi.sql import Token, single_tokens
from dqlite_dbapi.sql.identifiers import replaced, unquoted
from dqlite_dbapi.sql.index_parts import unqualified

from .indexes import expressions_of

if TYPE_CHECKING:
    from sqlalchemy import Table
    from sqlalchemy.sql.compiler import SQLCompiler

    from ..typing_aliases import Context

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
_BEFORE_CONDITION = frozenset({"WHERE", "ON", "AND", "("})
_AFTER_CONDITION = frozenset(
    {"AND", ")", "GROUP", "ORDER", "LIMIT", "RETURNING", "UNION", "WHERE", "JOIN", "LEFT"}
)
_IN_LIST = "list after"
_MAX_WORDS = 12
#: How many texts one statement may get, each of which the member has to prepare.
_MAX_TEXTS = 64
#: What SQLAlchemy fills in at each execution, such as the list of an IN.
_LATER = re.compile(r"__\[[^\]]*\]")


class _Slot(NamedTuple):
    """Parameters that may be a constant: where the SQL and a row have them, and the constants."""

    start: int
    end: int
    positions: range
    texts: dict[Values, str]
    #: Whether a text is a further condition for parameters that have some of its values.
    is_addition: bool = False


class IndexConstants:
    """The constants that one compiled statement may have as parameters."""

    def __init__(self, constants: dict[Place, dict[Values, str]]) -> None:
        """Take the texts of the constants, by their places and values."""
        self._constants = constants
        self._slots: dict[str, list[_Slot]] = {}  # by SQL, which varies with the length of a list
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
        return cls(constants) if _find_slots(_LATER.sub("?", compiled.string), constants) else None

    def apply(self, context: Context) -> None:
        """Replace the parameters that have such a value in all rows of an execution."""
        if context.execute_style is ExecuteStyle.INSERTMANYVALUES:
            return  # SQLAlchemy still has to find its VALUES, and their parameters
        sql, rows = context.statement, context.parameters
        if (slots := self._slots.get(sql)) is None:
            if len(self._slots) >= _MAX_TEXTS:
                self._slots = {}
            slots = self._slots[sql] = _find_slots(sql, self._constants)

        choice = tuple(_text_for(slot, rows) for slot in slots)
        if not any(choice) or (choice not in self._choices and len(self._choices) >= _MAX_TEXTS):
            return
        self._choices.add(choice)
        chosen = [(slot, text) for slot, text in zip(slots, choice, strict=True) if text]
        context.statement = replaced(sql, [(slot.start, slot.end, text) for slot, text in chosen])
        gone = {at for slot, _ in chosen if not slot.is_addition for at in slot.positions}
        context.parameters = [
            tuple(value for at, value in enumerate(row) if at not in gone) for row in rows
        ]


def _find_slots(sql: str, constants: dict[Place, dict[Values, str]]) -> list[_Slot]:
    """Return the parameters of a statement that have the place of a constant."""
    all_tokens = single_tokens(sql)
    tokens = unqualified(all_tokens)
    parameters = [token for token in tokens if token.kind == "parameter"]
    if any(token.text != "?" for token in parameters):
        return []
    numbers = {token: number for number, token in enumerate(parameters)}
    for token in _sort_keys(tokens):  # there a number would mean a column of the result
        numbers.pop(token, None)
    slots = []
    for places, run in _runs(tokens):
        texts = {k: v for each in places for k, v in constants.get(each, {}).items()}
        if texts and all(token in numbers for token in run):
            positions = range(numbers[run[0]], numbers[run[-1]] + 1)
            slots.append(_Slot(run[0].start, run[-1].end, positions, texts))
    for column, run, end in _equalities(all_tokens):
        lists = constants.get((_IN_LIST, "IN", column[-1].name))
        if lists and all(token in numbers for token in run):
            name = sql[column[0].start : column[-1].end]
            texts = {values: f" AND {name} IN ({text})" for values, text in lists.items()}
            positions = range(numbers[run[0]], numbers[run[-1]] + 1)
            slots.append(_Slot(end, end, positions, texts, is_addition=True))
    return slots


def _equalities(tokens: list[Token]) -> Iterator[tuple[list[Token], list[Token], int]]:
    """Yield each whole condition `column = value` or `column IN (values)`, and where it ends."""
    words = [*(token.upper or token.text for token in tokens), ")"]
    ranges = set()  # the depths at which a BETWEEN still lacks its AND
    for at, token in enumerate(tokens[:-3]):
        if words[at] == "BETWEEN":
            ranges.add(token.depth)
        elif words[at] == "AND" and token.depth in ranges:
            ranges.remove(token.depth)
        elif words[at] in _BEFORE_CONDITION and token.depth not in ranges:
            sign = at + 2
            while words[sign] == "." and sign + 3 < len(tokens):
                sign += 2
            end = sign + 1
            if words[sign : sign + 2] == ["IN", "("]:
                end = words.index(")", sign)
                run = tokens[sign + 2 : end : 2] if {*words[sign + 3 : end : 2]} <= {","} else []
            else:
                run = tokens[end : end + 1] if words[sign] == "=" else []
            if run and end < len(tokens) and words[end + 1] in _AFTER_CONDITION:
                yield tokens[at + 1 : sign], run, tokens[end].end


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


def _text_for(slot: _Slot, rows: Sequence[Any]) -> str | None:
    """Return the constant that each row has in a slot, if there is one."""
    found: set[str | None] = set()
    for row in rows:
        values = row[slot.positions.start : slot.positions.stop]
        if not all(type(value) in _TYPES for value in values):
            return None
        given = frozenset((_TYPES[type(value)], value) for value in values)
        if slot.is_addition:
            found.add("".join(text for each, text in slot.texts.items() if given < each))
        else:
            found.add(slot.texts.get(given))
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
