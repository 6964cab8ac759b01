"""Finds the tables and columns that a statement or a trigger names. All names are folded."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from functools import lru_cache
from itertools import dropwhile, pairwise
from typing import NamedTuple

from dqlite_dbapi.sql.tokenizer import Tokens, single_tokens, tokens

_CLAUSES = frozenset(
    {"SELECT", "VALUES", "WITH", "FROM", "WHERE", "GROUP", "ORDER", "WINDOW", "LIMIT"}
    | {"SET", "RETURNING"}
)
#: Words after which a statement may name the table that it changes.
_BEFORE_TARGET = frozenset(
    {"INTO", "UPDATE", "TABLE", "VIEW", "EXISTS", "TO"}
    | {"ROLLBACK", "ABORT", "REPLACE", "FAIL", "IGNORE"}
)
#: Keywords that may follow them instead, as in a trigger's UPDATE ON.
_NO_TARGET = frozenset({"ON", "OF", "OR", "SET", "INTO", "IF"})
#: Only in these clauses can a comma lead to a name. The long lists of an INSERT stay one token.
_NEEDS_COMMAS = re.compile(r"\b(SET|FROM|RETURNING)\b", re.IGNORECASE)
_MAX_CACHED = 16_384  #: characters; of longer texts only the last one is kept


class Names(NamedTuple):
    """What the text of a statement says by itself, without triggers and views."""

    read: frozenset[str]  #: tables, and other things that stand in FROM, such as a CTE
    written: frozenset[str]  #: tables that it may change
    assigned: frozenset[str]  #: columns that it may assign
    words: frozenset[str]  #: all that may be the name of a column
    keywords: frozenset[str]  #: the bare words in upper case, without the function `replace`
    writes_all: bool  #: whether it has an INSERT without a list of columns
    reads_all: bool  #: whether it has `*` for columns

    @property
    def tables(self) -> frozenset[str]:
        """The tables that it reads or changes."""
        return self.read | self.written


def scan(sql: str) -> Names:
    """Return the names in a statement or a trigger."""
    return (_of_short if len(sql) <= _MAX_CACHED else _of_long)(sql)


def tables_in(sql: str, views: Mapping[str, str]) -> set[str]:
    """Return the tables that a query reads, also through `views`: SQL by name."""
    tables = set(scan(sql).read)
    # Each view is expanded only once on a path, so a circular definition ends.
    others = {name: text for name, text in views.items() if name not in tables}
    return tables.union(*(tables_in(views[name], others) for name in tables & views.keys()))


def _scan(sql: str) -> Names:
    parsed = single_tokens(sql) if _NEEDS_COMMAS.search(sql) else list(tokens(sql))
    pairs = list(pairwise(parsed))
    after_set = dropwhile(lambda pair: pair[0].upper != "SET", pairs)
    targets = list(_targets(parsed))
    return Names(
        read=frozenset(_read(parsed)),
        written=frozenset(name for name, _ in targets),
        assigned=frozenset(b.name for a, b in after_set if a.text.upper() in ("SET", "(", ",")),
        words=frozenset(token.name for token in parsed if token.kind in ("word", "quoted")),
        keywords=frozenset(a.upper for a, b in pairs if (a.upper, b.text) != ("REPLACE", "(")),
        writes_all=any(fills_all for _, fills_all in targets),
        reads_all=any(
            b.text == "*" and a.name in ("select", "distinct", "all", ",", ".") for a, b in pairs
        ),
    )


def _read(parsed: Tokens) -> Iterator[str]:
    in_from = [False]  # for each open parenthesis: whether a comma leads to a table
    is_table = False
    last = ""
    for token in parsed:
        word = token.upper or token.text
        if word == "(":
            is_table &= last != "IN"
            in_from.append(is_table)
        elif word == ")" and len(in_from) > 1:
            in_from.pop()
        elif word in _CLAUSES and last != "DISTINCT":
            is_table = in_from[-1] = word == "FROM"
        elif is_table:
            yield token.name
            is_table = False
        elif word == ".":
            is_table = last.strip("\"'`[]").upper() in ("MAIN", "TEMP")
        else:
            is_table = word in ("JOIN", "IN") or (word == "," and in_from[-1])
        last = word


def _targets(parsed: Tokens) -> Iterator[tuple[str, bool]]:
    """Yield each table that is changed, and whether an INSERT fills all its columns."""
    for at, (token, following) in enumerate(pairwise(parsed)):
        word = token.upper
        if word not in _BEFORE_TARGET and (word != "FROM" or parsed[at - 1].upper != "DELETE"):
            continue
        if following.kind not in ("word", "quoted", "string") or following.upper in _NO_TARGET:
            continue

        name, rest = following.name, parsed[at + 2 : at + 7]
        if len(rest) > 1 and rest[0].text == ".":
            name, rest = rest[1].name, rest[2:]
        if rest and rest[0].upper == "AS":
            rest = rest[2:]
        yield name, word == "INTO" and bool(rest) and rest[0].upper in ("VALUES", "SELECT", "WITH")


# Several checks ask about each statement of a migration.
_of_short = lru_cache(maxsize=256)(_scan)
_of_long = lru_cache(maxsize=1)(_scan)
