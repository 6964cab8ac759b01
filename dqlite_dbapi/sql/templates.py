"""Turns a template string into SQL with parameters."""

from __future__ import annotations

from functools import lru_cache
from itertools import accumulate
from string.templatelib import Interpolation, Template
from typing import Any

from dqlite_dbapi.errors import ProgrammingError
from dqlite_dbapi.sql.tokenizer import single_tokens


def with_parameters(template: Template, parameters: object) -> tuple[str, tuple[object, ...]]:
    """Return the text and its values: `{value}`, `{name:i}` for a name, `{template:q}` for SQL.

    Raises `TypeError` if `parameters` has further values, and `ProgrammingError` for a field that
    has another format, or stands where SQL takes no value.
    """
    if parameters:
        raise TypeError("a template string has its own values, and takes no parameters")
    strings = [""]
    fields: list[Interpolation[Any]] = []
    _flatten(template, strings, fields)
    _check_places(tuple(strings))

    sql, values = strings[0], []
    for field, following in zip(fields, strings[1:], strict=True):
        if field.format_spec:  # SQLite would take an unknown name in double quotes for a text
            sql += "`" + field.value.replace("`", "``") + "`" + following
        else:
            sql += "?" + following
            values.append(field.value)
    return sql, tuple(values)


def _flatten(template: Template, strings: list[str], fields: list[Interpolation[Any]]) -> None:
    """Append the fields of a template and of those in it, and the strings around these fields."""
    for part in template:
        match part:
            case str():
                strings[-1] += part
            case Interpolation(Template() as nested, _, None, "q"):
                _flatten(nested, strings, fields)
            case Interpolation(value, _, None, spec) if (
                isinstance(value, str) if spec == "i" else not (spec or isinstance(value, Template))
            ):
                fields.append(part)
                strings.append("")
            case _:
                conversion = f"!{part.conversion}" if part.conversion else ""
                spec = f":{part.format_spec}" if part.format_spec else ""
                raise ProgrammingError(
                    f"cannot use {{{part.expression}{conversion}{spec}}}, of type"
                    f" {type(part.value).__name__}, in SQL",
                    hint="write {value}, {name:i} for a name in a str, or {part:q} for a template",
                )


@lru_cache(maxsize=256)
def _check_places(strings: tuple[str, ...]) -> None:
    """Raise `ProgrammingError` unless the gaps between these strings are the only parameters."""
    gaps = [(end - 1, "?") for end in accumulate(len(each) + 1 for each in strings[:-1])]
    tokens = single_tokens("?".join(strings))
    if gaps != [(token.start, token.text) for token in tokens if token.kind == "parameter"]:
        raise ProgrammingError(
            "the template has a field in quotes, in a comment or before a digit, or it has a"
            " parameter of its own",
            hint="write {value} without quotes, and neither ? nor :name. For a pattern, write"
            " LIKE '%' || {value} || '%'",
        )
