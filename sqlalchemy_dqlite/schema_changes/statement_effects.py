"""Parses a statement or trigger to find what it may change. All names are case-folded."""

from __future__ import annotations

from functools import lru_cache
from itertools import dropwhile, pairwise
from typing import NamedTuple

from dqlite_dbapi.sql import single_tokens, tokens

#: Words after which a statement may name the table that it changes.
_BEFORE_TARGET = frozenset(
    {"INTO", "UPDATE", "TABLE", "VIEW", "EXISTS", "TO"}
    | {"ROLLBACK", "ABORT", "REPLACE", "FAIL", "IGNORE"}
)
#: Keywords that may follow them instead, as in a trigger's UPDATE ON.
_NO_TARGET = frozenset({"ON", "OF", "OR", "SET", "INTO", "IF"})
_MAX_CACHED = 16_384  #: characters; of longer texts only the last one is kept


class Effects(NamedTuple):
    """What a statement and its triggers may do."""

    tables: set[str]  #: that they may change
    words: set[str]  #: their keywords, such as DELETE
    columns: set[str]  #: that they may assign


def direct_effects(sql: str) -> Effects:
    """Return what `sql` may do without its triggers."""
    return Effects(*map(set, (_of_short if len(sql) <= _MAX_CACHED else _of_long)(sql)))


def _parse(sql: str) -> Effects:
    # The names after SET need each comma as a token. The long lists of an INSERT do not.
    is_update = sql[:6].upper() == "UPDATE"
    parsed = single_tokens(sql) if is_update else list(tokens(sql))
    effects = Effects(set(), set(), set())
    for position, (token, following) in enumerate(pairwise(parsed)):
        word = token.upper
        if word == "REPLACE" and following.text.startswith("("):
            continue  # the function
        effects.words.add(word)

        if following.kind not in ("word", "quoted", "string") or following.upper in _NO_TARGET:
            continue
        if word in _BEFORE_TARGET or (word == "FROM" and parsed[position - 1].upper == "DELETE"):
            rest = parsed[position + 2 : position + 4]
            is_qualified = len(rest) > 1 and rest[0].text == "."
            effects.tables.add((rest[1] if is_qualified else following).name)

    if "SET" in effects.words:
        parsed = parsed if is_update else single_tokens(sql)
        pairs = dropwhile(lambda pair: pair[0].upper != "SET", pairwise(parsed))
        effects.columns.update(b.name for a, b in pairs if a.text.upper() in ("SET", "(", ","))
    return effects


# Several checks ask about each statement of a migration.
_of_short = lru_cache(maxsize=256)(_parse)
_of_long = lru_cache(maxsize=1)(_parse)
