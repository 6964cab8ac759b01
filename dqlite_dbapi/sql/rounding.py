"""Makes the arithmetic of a CHECK or a generated column exact, in SQLite's own SQL.

A schema must work without our functions. But the declared scales tell how many places an exact
result has, so rounding to those removes the errors of floats:

    CHECK (round(/* scale */ (total), 2) = round(/* scale */ (net + tax), 2))

Where those are many or unknown, the size of the operands tells how many of them a float has right.
The mark tells our rounding from the program's own, so that it can follow a change of the scales.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import groupby, pairwise
from typing import NamedTuple

from .ddl import Column
from .identifiers import closing, items, operands, replaced
from .tokenizer import Token, Tokens, fold, single_tokens

MARK = "/* scale */"
#: Rounding a float to more places has no effect on ordinary numbers.
MAX_PLACES = 15
#: The places of a quotient, or of a decimal without a scale. `round()` takes no more.
ALL_PLACES = 30
#: A float has so many places right in all ordinary amounts.
SAFE_PLACES = 4
#: The places of a table's decimals and integers, by their folded names.
Scales = Mapping[str, int]

_Change = tuple[int, int, str]
_LITERAL = re.compile(r"\d*\.?(\d*)")
_SIGNS = ("+", "-", "*", "/")
_BETWEEN_CONDITIONS = {"AND", "OR", "WHEN", "THEN", "ELSE", ","}
_BETWEEN_VALUES = {"NOT", "IS", "DISTINCT", "FROM", "IN", "BETWEEN", "AND", *"<>=!"}
_CHOICES = {"ABS", "COALESCE", "IFNULL", "MAX", "MIN", "NULLIF"}
#: The contents of these are rounded. Other functions keep their floats.
_OPENERS = {"(", "CASE", "IIF", "ROUND", "FLOOR", "CEIL", "CEILING", *_CHOICES}


class _Value(NamedTuple):
    """SQL for a float, and the places of its exact value."""

    sql: str
    size: str  #: the same SQL without negative numbers; the float's error depends on that
    places: int


def scales_of(columns: Iterable[Column]) -> dict[str, int]:
    """Return the places of the columns that are integers or decimals."""
    scales = {}
    for column in columns:
        words = [token.upper or token.text for token in single_tokens(column.type)]
        if words[:1] in (["NUMERIC"], ["DECIMAL"]):
            has_scale = words[3:4] == [","] and words[4].isdigit()
            scales[fold(column.name)] = int(words[4]) if has_scale else ALL_PLACES
        elif any(word.endswith(("INT", "INTEGER")) for word in words):
            scales[fold(column.name)] = 0
    return scales


def with_rounding(clause: str, scales: Scales, generated: str | None = None) -> str:
    """Return a CHECK whose arithmetic with decimals is exact, whatever rounding it had.

    With the name of a `generated` column, it is that one's `AS (...)`, and gets its scale.
    """
    clause = without_rounding(clause)
    tokens = [token for token in single_tokens(clause) if token.depth > 0]
    rewriter, scale = _Rewriter(clause, scales), scales.get(fold(generated)) if generated else None
    if scale is not None and (value := rewriter.value(tokens)) and value.places:
        return replaced(clause, [_change(tokens, _rounded(value, scale))])
    return replaced(clause, rewriter.changes(tokens))


def without_rounding(sql: str) -> str:
    """Return SQL as the program wrote it, without the rounding that this module has added."""
    if MARK not in sql:
        return sql
    tokens = single_tokens(sql)
    for at, (opening, following) in enumerate(pairwise(tokens)):
        if opening.text != "(" or sql[opening.end : following.start].strip() != MARK:
            continue
        inner = at + 1
        while tokens[inner].upper == "ROUND":
            inner += 2
        if tokens[at - 1].upper == "ROUND" and tokens[inner].text == "(":
            value = sql[tokens[inner].end : tokens[closing(tokens, inner)].start]
            call = tokens[at - 1 : closing(tokens, at) + 1]
            return without_rounding(replaced(sql, [_change(call, value)]))
    return sql


def places_of_literal(text: str) -> int | None:
    """Return the places of a number such as 0.19; None for other forms, such as 1e-3."""
    literal = _LITERAL.fullmatch(text)
    return len(literal[1]) if literal else None


def _rounded(value: _Value, scale: int = ALL_PLACES) -> str:
    """Return SQL for the float that is nearest to an exact value, rounded to `scale`."""
    right = f"14 - substr(printf('%.14e', {value.size}), 18)"  # 15 digits, less the exponent

    def limited(places: int) -> str:
        return f"min({places}, {right})" if places > SAFE_PLACES else str(places)

    sql = f"({value.sql})"
    if scale < value.places and scale <= MAX_PLACES:  # as floats, 47.5 is a half, and 0.475 not
        sql = f"round(round({sql} * 1e{scale}, {limited(value.places)} - {scale})) / 1e{scale}"
    return f"round({MARK} {sql}, {limited(min(scale, value.places))})"


class _Rewriter:
    def __init__(self, sql: str, scales: Scales) -> None:
        self._sql = sql
        self._scales = scales

    def changes(self, tokens: Tokens) -> Iterator[_Change]:
        """Yield the rounding for each condition in some tokens that computes with a decimal."""
        for condition in _conditions(_terms(tokens)):
            flat = [token for term in condition for token in term]
            if not any(self._scales.get(token.name) for token in flat):
                continue
            columns: list[_Change] = []
            computed: list[_Change] = []
            for is_border, group in groupby(condition, lambda t: _word(t) in _BETWEEN_VALUES):
                part = [] if is_border else [token for term in group for token in term]
                if self._column(part) is None:
                    computed += self._computed(part)
                elif (value := self.value(part)) and value.places:
                    columns.append(_change(part, _rounded(value)))
            yield from computed
            if computed and not any(term[0].kind == "string" for term in condition):
                yield from columns  # only a bare column turns '0' into a number

    def _computed(self, part: Tokens) -> Iterator[_Change]:
        terms = _terms(part)
        is_list = bool(part) and self._sql[: part[0].start].rstrip().upper().endswith("IN")
        computes = any(token.text in _SIGNS or token.upper == "ROUND" for token in part)
        is_constant = not any(token.name in self._scales for token in part)
        value = self.value(part) if computes and not (is_list or is_constant) else None
        if value:
            is_exact = not value.places or (len(terms) == 1 and part[0].upper == "ROUND")
            if (sql := value.sql if is_exact else _rounded(value)) != self._text(part):
                yield _change(part, sql)
            return
        for term in terms:
            if _word(term) in _OPENERS:
                yield from self.changes(_contents(term))

    def value(self, tokens: Tokens) -> _Value | None:
        """Return an expression of only `+ - * /` and known numbers; None for any other."""
        changes, size, sign, most, product = [], [], "+", 0, 0
        for term in _terms(tokens):
            if term[-1].text in _SIGNS:
                if not sign:  # else it is the sign of a number
                    sign = term[0].text
                    size.append(sign.replace("-", "+"))
                continue
            if not sign or (value := self._term(term)) is None:
                return None
            if sign == "/" and (product or value.places):  # SQLite stores 5.00 as an integer
                divisor = f"round({MARK} ({value.sql}), {value.places})"
                value = _Value(divisor, f"abs({divisor})", ALL_PLACES)
            product = min(ALL_PLACES, value.places + (product if sign in "*/" else 0))
            most, sign = max(most, product), ""
            changes.append(_change(term, value.sql))
            size.append(value.size)
        return None if sign else _Value(self._text(tokens, changes), " ".join(size), most)

    def _term(self, term: Tokens) -> _Value | None:
        text, word = self._text(term), _word(term)
        if (places := self._column(term)) is not None:
            return _Value(text, f"abs({text})", places)
        if not (contents := _contents(term)):
            places = 0 if word == "NULL" else places_of_literal(text)
            return None if places is None else _Value(text, text, places)
        if word == "ROUND":
            return self._round(term)
        if word == "CASE":
            conditions, results = _branches(contents)
            return self._choice(term, results, [c for t in conditions for c in self.changes(t)])
        return self._choice(term, items(contents), []) if word in ("(", *_CHOICES) else None

    def _choice(
        self, term: Tokens, parts: Sequence[Tokens], others: list[_Change]
    ) -> _Value | None:
        """Return a term whose value is that of one of its `parts`."""
        found = [(part, value) for part in parts if (value := self.value(part))]
        if not parts or len(found) < len(parts) or (term[0].text == "(" and parts[1:]):
            return None
        return _Value(
            self._text(term, [*others, *(_change(part, value.sql) for part, value in found)]),
            self._text(term, [*others, *(_change(part, value.size) for part, value in found)]),
            max(value.places for _, value in found),
        )

    def _round(self, term: Tokens) -> _Value | None:
        first, *rest = items(_contents(term))
        value, scale = self.value(first), "".join(token.text for each in rest for token in each)
        if value is None or not (scale or "0").isdecimal():
            return None
        places = int(scale or 0)
        exact = _rounded(value, places) if value.places > min(places, SAFE_PLACES) else value.sql
        return _Value(self._text(term, [_change(first, exact)]), f"({value.size})", places)

    def _column(self, tokens: Tokens) -> int | None:
        """Return the places of a column, if the tokens are just its name."""
        is_name = len(tokens) % 2 and all(token.text == "." for token in tokens[1::2])
        is_name = is_name and tokens[-1].kind in ("word", "quoted")
        return self._scales.get(tokens[-1].name) if is_name else None

    def _text(self, tokens: Tokens, changes: Iterable[_Change] = ()) -> str:
        return replaced(self._sql[: tokens[-1].end], changes)[tokens[0].start :]


def _change(tokens: Tokens, text: str) -> _Change:
    return tokens[0].start, tokens[-1].end, text


def _word(term: Tokens) -> str:
    return term[0].upper or term[0].text


def _terms(tokens: Tokens) -> list[list[Token]]:
    """Group tokens: a call, a CASE, parentheses and `table.column` are one term each."""
    terms: list[list[Token]] = []
    cases, column_names = 0, {*operands(tokens)}  # a column may be called `end`
    for token in tokens:
        last = terms[-1] if terms else None
        is_inside = cases or token.depth > tokens[0].depth or token.text == ")"
        if last and (is_inside or _continues(last, token)):
            last.append(token)
        else:
            terms.append([token])
        is_end = token.upper == "END" and token not in column_names
        cases = max(0, cases + (token.upper == "CASE") - is_end)
    return terms


def _continues(term: Tokens, token: Token) -> bool:
    if token.text == "(":
        is_keyword = _word(term) in _BETWEEN_VALUES | _BETWEEN_CONDITIONS
        return len(term) == 1 and term[0].kind == "word" and not is_keyword
    is_arrow = token.text == ">" and _word(term) == "-"
    return is_arrow or "." in (token.text, term[-1].text)


def _contents(term: Tokens) -> Tokens:
    """Return what stands in a call, a CASE or parentheses."""
    if _word(term) in ("(", "CASE"):
        return term[1:-1]
    return term[2:-1] if term[-1].text == ")" else ()


def _conditions(terms: Iterable[Tokens]) -> list[list[Tokens]]:
    conditions: list[list[Tokens]] = [[]]
    for term in terms:
        words = [*map(_word, conditions[-1])]
        if _word(term) in _BETWEEN_CONDITIONS and words.count("BETWEEN") <= words.count("AND"):
            conditions.append([])
        else:
            conditions[-1].append(term)
    return conditions


def _branches(case: Tokens) -> tuple[list[list[Token]], list[list[Token]]]:
    """Return the conditions and the results in the contents of a CASE."""
    part: list[Token] = []
    conditions, results = [part], list[list[Token]]()
    for term in _terms(case):
        if _word(term) in ("WHEN", "THEN", "ELSE"):
            part = []
            (conditions if _word(term) == "WHEN" else results).append(part)
        else:
            part += term
    return conditions, results
