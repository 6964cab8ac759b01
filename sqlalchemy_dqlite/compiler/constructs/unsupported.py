"""The constructs that SQLite lacks, each with its remedy."""

from __future__ import annotations

import re

from sqlalchemy.exc import CompileError

from ...common import internals
from ..inference.elements import Element

_SUBTOTALS = "combine one query for each grouping with union_all()"
_REMEDIES = {
    "LATERAL": "use a correlated scalar subquery, or row_number() over a window. A function such as"
    " json_each() may refer to earlier tables without lateral()",
    "TABLESAMPLE": "use order_by(func.random()) with limit()",
    "ANY": "use in_(), exists(), or a comparison with min() or max(). Search an ARRAY column with"
    " func.json_each()",
    "ALL": "use not_in(), exists(), or a comparison with min() or max()",
    "ROLLUP": _SUBTOTALS,
    "CUBE": _SUBTOTALS,
    "GROUPING SETS": _SUBTOTALS,
    "WITHIN GROUP": "use func.percentile_cont(number, fraction) or func.median(number). Of an"
    " interval, extract the epoch first",
    "BETWEEN SYMMETRIC": "use between(func.least(a, b), func.greatest(a, b))",
    "INTERSECT ALL": "use intersect(), and number equal rows with row_number() if they count",
    "EXCEPT ALL": "use except_(), and number equal rows with row_number() if they count",
    "FETCH ... WITH TIES": "select rank() over a window in a subquery, and filter by it",
    "FETCH ... PERCENT": "compute the number of rows, and pass it to limit()",
    "INSERT, UPDATE or DELETE in a CTE": "run it as a statement of its own with returning(), in"
    " the same transaction",
    "DELETE with several tables": "select the rows with in_() or exists()",
    "WITH ORDINALITY": "use row_number() over a window, or the column key of json_each()",
    "column list after a function's alias": "leave out render_derived(), and use the function's"
    " own column names",
    "function that returns a row": "select the columns of its table_valued()",
    "DISTINCT ON": "select row_number().over(partition_by=..., order_by=...) in a subquery, and"
    " keep the rows where it is 1. For whole rows that differ, use distinct() without columns",
    "DISTINCT of a tuple": "count the rows of a subquery that has distinct()",
    "array": "pass a list, or use func.json_array()",
    "aggregate_order_by": "use the method aggregate_order_by() of the function",
    "BYTEA": "use LargeBinary",
    "INTERVAL": "use Interval",
    "JSONB": "use JSON, or SQLAlchemy 2.1",
    "TSVECTOR": "use a full-text table",
    "sequences": "use an integer primary key, or a counter in a table",
}
_GROUPINGS = {"rollup": "ROLLUP", "cube": "CUBE", "grouping_sets": "GROUPING SETS"}
#: PostgreSQL's operators for documents, arrays, ranges and patterns.
_FOREIGN_OPERATOR = re.compile(r"[-<>|&]*[@#?^][-<>|&@#?]*|&&|&<|&>|!?~~?\*?|<->|-\|-")


def refusal(construct: str) -> CompileError:
    """Return the error for a construct that SQLite lacks."""
    return CompileError(f"SQLite has no {construct}: {_REMEDIES[construct]}")


def unknown(element: Element) -> CompileError:
    """Return the error for a construct or a type that no method compiles."""
    name = element.__visit_name__
    remedy = 'choose another, or give it a form for "dqlite" by with_variant() or @compiles'
    return CompileError(f"SQLite has no {name}: {_REMEDIES.get(name, remedy)}")


def construct_of(call: Element) -> str | None:
    """Return the part of PostgreSQL's syntax for which a function stands, if any."""
    return "WITH ORDINALITY" if internals.has_ordinality(call) else _GROUPINGS.get(call.name)


def check_operator(text: str) -> None:
    """Raise `CompileError` for an operator that PostgreSQL has, and SQLite cannot parse."""
    if _FOREIGN_OPERATOR.fullmatch(text.strip()):
        raise CompileError(
            f"SQLite has no operator {text.strip()}: for JSON, compare an item such as"
            ' column["key"].as_string(), or use json_each(); for patterns, use regexp_match()'
        )
