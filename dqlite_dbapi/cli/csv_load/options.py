"""The options for loading a CSV file."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple


class CsvOptions(NamedTuple):
    """How to read a file. None leaves a question to the file, and means UTF-8 as the `encoding`.

    `types`: by a column's name, its type in a new table, or how to read it for one that exists.
    `null`: a text that stands for NULL. `decimal_sign`: "." or ",". `resume`: continue an
    interrupted load of the file; False: insert all of its rows. `has_quotes`: False if quotation
    marks belong to the values. `skip`: number of lines above the table. `pad`: rows may lack their
    last values, which are then empty. `has_header`: whether the first line has names.
    `date_order`: "dmy" or "mdy". `has_totals`: whether rows that say Total are left out.
    """

    separator: str | None = None
    encoding: str | None = None
    types: Mapping[str, str] = {}
    null: str | None = None
    decimal_sign: str | None = None
    resume: bool = True
    has_quotes: bool | None = None
    skip: int = 0
    pad: bool = False
    has_header: bool | None = None
    date_order: str | None = None
    has_totals: bool | None = None
