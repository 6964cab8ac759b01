"""Analyses SQL text: tokens, statements and their parameters, scripts, and table definitions."""

from dqlite_dbapi.sql.script import (
    Line,
    advice,
    has_statement,
    misleading_name,
    numbered,
    shown,
    split,
    split_insert,
)
from dqlite_dbapi.sql.statement import (
    BEGIN_BRIEFLY,
    BEGIN_CONCURRENT,
    BRIEFLY,
    Kind,
    Pragma,
    Statement,
    bind,
    classify,
)
from dqlite_dbapi.sql.tokenizer import Token, quoted, single_tokens, tokens, without_values

__all__ = [
    "BEGIN_BRIEFLY",
    "BEGIN_CONCURRENT",
    "BRIEFLY",
    "Kind",
    "Line",
    "Pragma",
    "Statement",
    "Token",
    "advice",
    "bind",
    "classify",
    "has_statement",
    "misleading_name",
    "numbered",
    "quoted",
    "shown",
    "single_tokens",
    "split",
    "split_insert",
    "tokens",
    "without_values",
]
