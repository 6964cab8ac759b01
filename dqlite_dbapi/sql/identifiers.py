"""Names in SQL text: how SQLite compares them, and which of them are columns."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache

from dqlite_dbapi.sql.tokenizer import Token, quoted, single_tokens
from dqlite_dbapi.sql.tokenizer import fold as fold  # noqa: PLC0414

#: Words after which an operand is still to come, as in `IS NOT DISTINCT FROM a`.
_BEFORE_OPERAND = frozenset({"NOT", "CASE", "WHEN", "DISTINCT", "FROM"})
#: Words after an operand that need no second one.
_AFTER_OPERAND = frozenset({"END", "ISNULL", "NOTNULL", "NOT", "NULL", "ASC", "DESC"})
_CONSTANTS = frozenset({"NULL", "CURRENT_DATE", "CURRENT_TIME", "CURRENT_TIMESTAMP"})


def unquoted(token: Token) -> str:
    """Return the name or the string that a token stands for."""
    text = token.text
    if token.kind not in ("quoted", "string"):
        return text
    return text[1:-1].replace(text[-1] * 2, text[-1])


def literal(text: str) -> str:
    """Quote `text` as an SQL string."""
    return "'" + text.replace("'", "''") + "'"


def is_double_quoted(token: Token) -> bool:
    """Whether SQLite takes a token for a string if no column has that name."""
    return token.text.startswith('"')


def names_in(sql: str) -> set[str]:
    """Return all that may be a name in `sql`, folded."""
    kinds = ("word", "quoted", "string")
    return {token.name for token in single_tokens(sql) if token.kind in kinds}


@lru_cache(maxsize=256)  # the types and clauses of a table repeat
def normalized(sql: str) -> tuple[str, ...]:
    """Return a value that is equal for texts that differ only in layout, quotes and case."""
    return tuple(
        token.text if token.kind == "string" else token.name for token in single_tokens(sql)
    )


def replaced(sql: str, replacements: Iterable[tuple[int, int, str]]) -> str:
    """Return `sql` with other text in some places, each given as begin, end and text."""
    parts = []
    position = 0
    for start, end, text in sorted(replacements):
        parts += [sql[position:start], text]
        position = end
    return "".join(parts) + sql[position:]


def closing(tokens: Sequence[Token], opening: int) -> int:
    """Return the index of the parenthesis that closes the one at index `opening`."""
    depth = tokens[opening].depth
    return next(n for n in range(opening + 1, len(tokens)) if tokens[n].depth == depth)


def parentheses(tokens: Sequence[Token]) -> Iterator[Sequence[Token]]:
    """Yield the tokens within each outermost pair of parentheses."""
    for number, token in enumerate(tokens):
        if token.text == "(" and token.depth == tokens[0].depth:
            yield tokens[number + 1 : closing(tokens, number)]


def items(tokens: Sequence[Token]) -> list[list[Token]]:
    """Split the tokens of a list at its commas."""
    groups: list[list[Token]] = [[]]
    for token in tokens:
        if token.text == "," and token.depth == tokens[0].depth:
            groups.append([])
        else:
            groups[-1].append(token)
    return groups


def operands(tokens: Sequence[Token]) -> Iterator[Token]:
    """Yield the tokens that name a column in expressions without subqueries.

    The position decides, since a column may be called like a function, a type or a keyword.
    """
    expects_operand = True
    number = 0
    while number < len(tokens):
        token = tokens[number]
        number += 1
        following = tokens[number].text if number < len(tokens) else ""

        if token.kind == "sign":
            expects_operand = token.text != ")"
        elif expects_operand and token.upper not in _BEFORE_OPERAND:
            expects_operand = False
            is_name = token.kind in ("word", "quoted") and token.upper not in _CONSTANTS
            if is_name and following not in ("(", "."):
                yield token
        elif token.upper == "COLLATE":
            number += 1
        elif token.upper == "AS":  # the type of a CAST
            while number < len(tokens) and tokens[number].depth >= token.depth:
                number += 1
        elif token.upper not in _AFTER_OPERAND:
            expects_operand = True


def with_names(sql: str, columns: Iterable[Token], names: Mapping[str, str]) -> str:
    """Return `sql` with other names for some `columns`; the keys of `names` are folded."""
    changed = (each for each in columns if names.get(each.name) not in (None, unquoted(each)))
    return replaced(sql, ((each.start, each.end, quoted(names[each.name])) for each in changed))
