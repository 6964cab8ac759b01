"""Makes up rows that fit a table's types, keys and constraints."""

from __future__ import annotations

import json
import pickle
import re
import sqlite3
from collections.abc import Mapping
from datetime import datetime, timedelta
from fnmatch import fnmatchcase
from random import Random
from typing import Any

from tests.suites.histories.applications import Application, seeded_uuid
from tests.suites.histories.state import Table, is_random, query, quoted

WORDS = ("alpha", "Bravo", "café", "delta 4", "O'Neill", "東京", "50%", "a:b")
#: Applications store JSON in text columns with such names.
JSON_NAMES = re.compile(r"json|config|conf$|metadata|settings|spec|data$|parameters|environment")


class Samples:
    """Seeded values for the tables of one application. `models` is from `History.models`."""

    def __init__(
        self,
        connection: sqlite3.Connection,
        models: Mapping[str, list[Any]],
        application: Application,
    ) -> None:
        self.connection, self.models, self.application = connection, models, application
        self.random = Random(0)

    def row(self, name: str, table: Table, nulls: float) -> dict[str, Any] | None:
        """Return a row, or None if a parent that it needs is missing. A CHECK may reject it.

        `nulls` is the chance that a nullable column is NULL.
        """
        required = {
            column
            for column in table.columns
            if f"not null {column}" in table.schema
            or f"primary key {column}" in table.schema
            or any(fnmatchcase(f"{name}.{column}", each) for each in self.application.required)
        }
        row: dict[str, Any] = {}
        for columns, parents in self._parents(name):
            # Keys may share a column.
            known = [(index, row[each]) for index, each in enumerate(columns) if row.get(each)]
            fitting = [each for each in parents if all(each[i] == value for i, value in known)]
            optional = [column for column in columns if column not in required]
            if fitting and not (optional and self.random.random() < nulls):
                row.update(zip(columns, self.random.choice(fitting), strict=True))
            elif optional:
                row.update(dict.fromkeys(optional))
            else:
                return None
        for column in (column for column in table.columns if column not in row):
            is_null = column not in required and self.random.random() < nulls
            row[column] = self._value(name, table, column, is_null)
        return row

    def _parents(self, name: str) -> list[tuple[tuple[str, ...], list[tuple[Any, ...]]]]:
        """Return the columns of each foreign key, with the values that they may have."""
        keys: dict[int, list[tuple[Any, ...]]] = {}
        for row in query(self.connection, f'PRAGMA foreign_key_list("{name}")'):
            keys.setdefault(row[0], []).append(row)
        found = []
        for rows in sorted(keys.values(), key=lambda rows: (-len(rows), rows[0][3])):
            parent = rows[0][2]
            columns = query(self.connection, "SELECT name, pk FROM pragma_table_info(?)", parent)
            primary = {place - 1: column for column, place in columns}
            targets = tuple(row[4] or primary.get(row[1], "") for row in rows)
            exists = set(targets) <= {column for column, _ in columns}
            select = f'SELECT {quoted(targets)} FROM "{parent}"'
            values = query(self.connection, select) if exists else []
            usable = [each for each in values if not any(map(is_random, each))]
            found.append((tuple(row[3] for row in rows), usable))
        return found

    def _value(self, name: str, table: Table, column: str, is_null: bool) -> Any:
        for pattern, values in self.application.values.items():
            if fnmatchcase(f"{name}.{column}", pattern):
                return self.random.choice(values)
        if is_null:
            return None
        declared = table.schema[f"type of {column}"]
        model, enums = self.models.get(f"{name}.{column}", ("", []))
        if re.search("CHAR|TEXT", declared) and (choices := _allowed(table, column) or enums):
            return self.random.choice(choices)
        return self._of_type(column, declared, model.upper())

    def _of_type(self, column: str, declared: str, model: str) -> Any:
        number = self.random.randrange(1, 1_000_000)
        text = f"{self.random.choice(WORDS)}-{number}"
        time = datetime(2023, 1, 1) + timedelta(seconds=number * 31.000001)
        key = seeded_uuid(self.random)
        document = json.dumps({"name": text, "size": number})
        by_type = {
            "BOOL": number % 2,
            "INT": number,
            "FLOAT|REAL|DOUBLE|DECIMAL": number / 100,
            "DATETIME|TIMESTAMP": time.isoformat(" ", "microseconds"),
            "DATE": str(time.date()),
            "TIME": time.time().isoformat("microseconds"),
            "JSON": document,
            r"UUID|^CHAR\(32\)": key.hex,
            r"^CHAR\(36\)": str(key),
            r"BINARY\(16\)": key.bytes,
            "BLOB|BINARY": pickle.dumps({"name": text}, 4),
        }
        for pattern, value in by_type.items():
            if re.search(pattern, declared):
                return value
        if re.search("UUID|GUID", model):
            return key.hex
        if "JSON" in model or JSON_NAMES.search(column):
            return document
        if declared.startswith("NUMERIC"):
            return number / 100
        if column == "id" or column.endswith(("_id", "uuid")):
            text = key.hex
        length = re.search(r"\((\d+)\)", declared)
        return text[-int(length[1]) :] if length else text


def _allowed(table: Table, column: str) -> list[str]:
    """Return the strings that the table's CHECKs compare a column with."""
    comparison = re.compile(rf"\b{re.escape(column.lower())} (?:in \(([^)]*)|= ('[^']*'))")
    checks = " ".join(subject for subject in table.schema if subject.startswith("check "))
    return re.findall("'([^']*)'", " ".join(map("".join, comparison.findall(checks))))
