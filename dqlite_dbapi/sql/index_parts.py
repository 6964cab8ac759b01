"""Takes the text of an index apart, and compares its parts whatever their spelling."""

from __future__ import annotations

from collections.abc import Container, Sequence
from itertools import groupby, pairwise
from typing import NamedTuple

from dqlite_dbapi.sql.identifiers import closing, is_double_quoted, items, literal, unquoted
from dqlite_dbapi.sql.tokenizer import Token, quoted, single_tokens

#: SQLite's operators, from the one that binds least.
_LEVELS = (
    "OR",
    "AND",
    "NOT",
    "= != IS IN LIKE GLOB REGEXP MATCH BETWEEN",
    "< <= > >=",
    "ESCAPE",
    "& | << >>",
    "+ -",
    "* / %",
    "|| -> ->>",
    "COLLATE",
    "~",
)
_STRENGTH = {word: level for level, words in enumerate(_LEVELS, 1) for word in words.split()}
#: What stands between whole expressions.
_BORDERS = frozenset({"(", ")", ",", "CASE", "WHEN", "THEN", "ELSE", "END", "AS", "DESC"})
_BEFORE_OPERAND = _STRENGTH.keys() | _BORDERS - {")", "END"}
_SYNONYMS = {
    "==": ["="],
    "<>": ["!="],
    "ISNULL": ["IS", "NULL"],
    "NOTNULL": ["IS", "NOT", "NULL"],
    "NULL": ["NULL"],
    "TRUE": ["1"],
    "FALSE": ["0"],
}


class IndexParts(NamedTuple):
    """The keys of an index, each with its COLLATE and DESC, and its condition if it has one."""

    keys: list[str]
    condition: str | None

    @classmethod
    def parse(cls, sql: str) -> IndexParts:
        """Parse a CREATE INDEX that SQLite accepts. The parts have no comments."""
        tokens = single_tokens(sql)
        opening = next(n for n, token in enumerate(tokens) if token.text == "(")
        end = closing(tokens, opening)
        keys = [_text(sql, key) for key in items(tokens[opening + 1 : end])]
        condition = [token for token in tokens[end + 2 :] if token.text != ";"]
        return cls(keys, _text(sql, condition) if condition else None)


def _text(sql: str, tokens: Sequence[Token]) -> str:
    text = tokens[0].text
    for before, token in pairwise(tokens):
        gap = sql[before.end : token.start]
        text += (" " if gap.strip() else gap) + token.text
    return text


def meaning(sql: str, columns: Container[str]) -> tuple[str, ...]:
    """Return a value that is equal for two spellings of a key or a condition.

    They may differ in layout, case, quotes, needless parentheses, ASC, the name of the table, the
    order of a list, and synonyms such as `<>` and `!=`. `columns` has the table's folded names.
    """
    tokens = unqualified(single_tokens(sql))
    if len(tokens) > 1 and tokens[-1].upper == "ASC":
        tokens.pop()

    words: list[str] = []
    for before, token in zip([None, *tokens], tokens, strict=False):
        text = token.upper or token.text
        if before and before.kind == token.kind == "sign" and before.end == token.start:
            joined = words[-1] + text
            if joined in _STRENGTH or joined in _SYNONYMS:
                text = joined
                words.pop()
        is_name = token.name in columns or (before is not None and before.upper == "COLLATE")
        if token.kind == "word" and is_name and (not words or words[-1] in _BEFORE_OPERAND):
            words.append(quoted(token.name))  # a column may be called `end` or `match`
        elif text in _SYNONYMS:
            words += _SYNONYMS[text]
        elif text in _STRENGTH or text in _BORDERS:
            words.append(text)
        elif not is_name and is_double_quoted(token):  # a string; a rename changes its quotes
            words.append(literal(unquoted(token)))
        elif token.kind in ("word", "quoted"):
            words.append(quoted(token.name))
        else:
            words.append(text if token.kind == "string" else text.lower())
    return tuple(_with_sorted_lists(_without_parentheses(words)))


def _with_sorted_lists(words: list[str]) -> list[str]:
    """Sort the items of each IN that has no further parentheses: they may come from a set."""
    for at in range(2, len(words)):
        if words[at - 2 : at] == ["IN", "("] and ")" in words[at:]:
            end = words.index(")", at)
            if "(" not in words[at:end]:
                groups = groupby(words[at:end], ",".__eq__)
                listed = sorted([*item] for is_comma, item in groups if not is_comma)
                words[at:end] = [word for item in listed for word in (",", *item)][1:]
    return words


def unqualified(tokens: Sequence[Token]) -> list[Token]:
    """Return tokens without the names of tables and schemas before those of columns."""
    following = [*(token.text for token in tokens[1:]), ""]
    pairs = zip(tokens, following, strict=False)
    return [token for token, after in pairs if "." not in (token.text, after)]


def _without_parentheses(words: list[str]) -> list[str]:
    """Remove the parentheses without which SQLite reads an expression in the same way."""
    strengths = _strengths(words)
    needless: set[int] = set()
    #: For each open parenthesis: its position, and the weakest operator in it.
    opened: list[list[int]] = [[-1, 0]]
    for at, word in enumerate(words):
        if word == "(":
            opened.append([at, len(_LEVELS) + 1])
        elif word == ")" and len(opened) > 1:
            start, weakest = opened.pop()
            is_list = start > 0 and (words[start - 1] == "IN" or words[start - 1][0] == '"')
            left = strengths[start - 1] if start else 0
            right = strengths[at + 1] if at + 1 < len(words) else 0
            if not is_list and left < weakest >= right:  # operators of one level bind to the left
                needless |= {start, at}
                opened[-1][1] = min(opened[-1][1], weakest)
        elif word == "," or strengths[at]:
            opened[-1][1] = min(opened[-1][1], strengths[at])
    return [word for at, word in enumerate(words) if at not in needless]


def _strengths(words: list[str]) -> list[int]:
    """Return how strongly each word binds; 0 for those that are no operators."""
    strengths = []
    waiting = ["("]  # the open parentheses, and the BETWEENs that still lack their AND
    for before, word in pairwise(["(", *words]):
        is_prefix = before in _BEFORE_OPERAND
        if word in ("(", "BETWEEN"):
            waiting.append(word)
        elif word == ")" and len(waiting) > 1:
            waiting.pop()
        if word == "AND" and waiting[-1] == "BETWEEN":
            waiting.pop()
            strengths.append(_STRENGTH["BETWEEN"])
        elif word == "NOT" and (before == "IS" or not is_prefix):  # as in NOT IN
            strengths.append(_STRENGTH["IS"])
        else:
            strengths.append(_STRENGTH.get("~" if is_prefix and word in "+-" else word, 0))
    return strengths
