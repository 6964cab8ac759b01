"""Lets an operator meet an encoded value only if the table here says that it may.

SQLite sees a document, a time or a UUID as a text, and computes with any text. So an operator that
nobody has thought of would give an answer. Numbers, texts and untyped values are not checked.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from sqlalchemy import BinaryExpression, BindParameter, Cast, ColumnClause, TypeCoerce, types
from sqlalchemy.exc import CompileError
from sqlalchemy.sql import operators

from ...types.colspecs import BINARY, name_on_postgresql
from ..inference.elements import Element, alternatives_of, call_of, origins_of, sort_value
from ..inference.kinds import TIMES, is_ordinary
from ..inference.scope import Scope


class Encoding(NamedTuple):
    """A way to store values that SQLite has no type for."""

    name: str
    #: Those that mean the same as on PostgreSQL, or nothing there. A sign is that of `op()`.
    operators: set[str]
    remedy: str


def _names(text: str) -> set[str]:
    return {each for name in text.split() for each in (name, f"not_{name}")}


_EQUAL = _names("eq ne is_ is_not is_distinct_from is_not_distinct_from in collate")
_EQUAL_AS_STORED = {"=", "==", "!=", "<>"}
_SORT = _names("lt le gt ge between order_by < <= > >=")
_MATCH = _names(
    "like ilike contains icontains startswith istartswith endswith iendswith match regexp_match"
)
_OF_JSON = _EQUAL | _MATCH | {"json_getitem", "json_path_getitem", "->", "->>", "#>>"}
_OF_ITEM = _OF_JSON | {"add", "mul", "truediv", "neg"}
_OF_TEXT = _EQUAL | _EQUAL_AS_STORED | _SORT | _MATCH | {"concat", "||"}
_FOR_JSON = (
    'compare and sort an item by its accessor, such as column["key"].as_integer() or as_string().'
    ' Set a key by func.json_set(column, "$.key", func.json(literal(value, JSON))), remove one by'
    ' func.json_remove(column, "$.key"), and search with func.json_each()'
)

JSON = Encoding("JSON", _OF_JSON | _EQUAL_AS_STORED | {"order_by"}, _FOR_JSON)
JSON_ITEM = Encoding("an item of JSON", _OF_ITEM | _EQUAL_AS_STORED, _FOR_JSON)
JSONB = Encoding("JSONB", _OF_JSON, _FOR_JSON)
JSONB_ITEM = Encoding("an item of JSONB", _OF_ITEM, _FOR_JSON)
DOCUMENTS = (JSON, JSON_ITEM, JSONB, JSONB_ITEM)
LIST = Encoding(
    "ARRAY or HSTORE",
    _EQUAL | _EQUAL_AS_STORED | _MATCH | {"->", "->>"},
    'it is stored as JSON. With items = func.json_each(column).table_valued("key", "value"),'
    " search it by exists().where(items.c.value == value). To change it, store the whole value",
)
BYTES = Encoding(
    "bytes",
    _EQUAL | _EQUAL_AS_STORED | _SORT | {"concat"},
    "search with func.instr() or func.substr(), and append with concat()",
)
TIME = Encoding(
    "times",
    _OF_TEXT | {"add", "sub", "mul", "truediv", "floordiv", "mod", "neg"},  # see `arithmetic`
    "use Python's operators, such as + and -, with a timedelta",
)
UUID = Encoding("UUID", _OF_TEXT, "cast it to String, or compute in Python")
STAND_IN = Encoding("a type of PostgreSQL that is stored as a text", _OF_TEXT, "compute in Python")

#: Each encoding has these, which are the most usual ones; they need no `check`.
FOR_ALL = {
    *(operators.eq, operators.ne, operators.is_, operators.is_not, operators.in_op),
    *(operators.not_in_op, operators.and_, operators.or_, operators.comma_op),
    operators.function_as_comparison_op,
}
_LOOKUPS = (operators.json_getitem_op, operators.json_path_getitem_op)
_CHANGES = {"json_insert", "json_patch", "json_remove", "json_replace", "json_set"}
_SIGNS = {
    "add": "+", "sub": "-", "neg": "-", "mul": "*", "truediv": "/", "floordiv": "//", "mod": "%",
    "lt": "<", "le": "<=", "gt": ">", "ge": ">=", "getitem": "[]",
}  # fmt: skip


def check(scope: Scope, operator: Any, operands: Sequence[Element]) -> None:
    """Raise `CompileError` for an operator that is not known for one of its operands."""
    sign = getattr(operator, "opstring", "").strip()
    if sign[:1].isalpha():
        return  # a word such as GLOB: SQLite refuses those that it lacks
    if sign == "->" and is_postgresql_operator(operator):
        sign = "getitem"  # of HSTORE
    name = sign or operator.__name__.removesuffix("_op")
    # After a text, `||` takes any value for its text. So does a pattern.
    is_text = name in ("concat", "||") and isinstance(operands[0].type, types.String)
    for at, operand in enumerate(operands):
        encoding = encoding_of(scope, operand)
        if not (at and is_text and encoding is not LIST):
            _require(encoding, name)


def check_sort(scope: Scope, keys: Sequence[Element]) -> None:
    """Raise `CompileError` for a key of ORDER BY whose stored text has another order."""
    for key in keys:
        _require(encoding_of(scope, sort_value(scope.compiler, key)[0]), "order_by")


def check_extreme(scope: Scope, values: Sequence[Element]) -> None:
    """Raise `CompileError` for `min()` or `max()` of lists, which would compare their texts."""
    if any(encoding_of(scope, each) is LIST for each in values):
        _require(LIST, "min() or max")


def _require(encoding: Encoding | None, name: str) -> None:
    if encoding and name not in encoding.operators:
        sign = _SIGNS.get(name, name)
        shown = f"{sign}()" if sign[0].isalpha() else f"operator {sign}"
        raise CompileError(f"SQLite has no {shown} for {encoding.name}: {encoding.remedy}")


def is_postgresql_operator(operator: Any) -> bool:
    """Whether an operator is one of PostgreSQL's types, such as `astext`, and not from `op()`."""
    return bool(getattr(operator, "natural_self_precedent", False))


def is_plain(element: Element) -> bool:
    """Whether a value certainly has no encoding. This is quick."""
    return is_ordinary(element) and not isinstance(element.type, types.Uuid)


def encoding_of(scope: Scope, element: Element) -> Encoding | None:
    """Return how a value is encoded. The type of `op()` or of a function is only a guess."""
    if is_plain(element):
        return None
    return next(filter(None, (_of_source(scope, each) for each in origins_of(element))), None)


def _of_source(scope: Scope, source: Element) -> Encoding | None:
    if isinstance(source, BinaryExpression) and source.operator in _LOOKUPS:
        if not isinstance(scope.inference.plain_type(source.type), types.JSON):
            return None  # it has an accessor
        return JSONB_ITEM if encoding_of(scope, source.left) in (JSONB, JSONB_ITEM) else JSON_ITEM
    if isinstance(source, BinaryExpression) and getattr(source.operator, "opstring", "") == "->":
        return JSON_ITEM if encoding_of(scope, source.left) in DOCUMENTS else None
    name, arguments = call_of(source)
    if name in _CHANGES and arguments:
        return encoding_of(scope, arguments[0])
    if isinstance(source, ColumnClause | BindParameter | Cast | TypeCoerce):
        return _of_type(scope, source.type)
    return next(filter(None, (encoding_of(scope, each) for each in alternatives_of(source))), None)


def _of_type(scope: Scope, type_: Any) -> Encoding | None:
    stored, theirs = scope.inference.plain_type(type_), name_on_postgresql(type_)
    if isinstance(stored, types.ARRAY) or theirs in ("ARRAY", "HSTORE"):
        return LIST
    if isinstance(stored, types.JSON):
        return JSONB if theirs == "JSONB" else JSON
    if isinstance(stored, BINARY):
        return BYTES
    if isinstance(stored, types.Uuid):
        return UUID
    if theirs and isinstance(stored, types.String):  # a variant of INET, for example
        return STAND_IN
    return TIME if scope.inference.kind_of_type(type_) in TIMES else None
