"""What the databases have to contain: now, and at each moment that was noted."""

from __future__ import annotations

import sqlite3
import time
from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from dqlite_node.cli.time_format import NEWEST, format_time
from tests.faults.replicas import content_of

#: SQL, or SQL with the parameters for `executemany`.
Statement = str | tuple[str, Sequence[Any]]
#: See `content_of`; None for a database that does not exist, or has no table.
Content = dict[str, str] | str | None


def run(connection: Any, statements: Iterable[Statement]) -> None:
    """Execute statements on a connection of the driver or of sqlite3."""
    for each in statements:
        connection.execute(each) if isinstance(each, str) else connection.executemany(*each)


def read(connection: Any) -> Content:
    """Return what a database contains."""
    found = content_of(connection)
    return found if isinstance(found, str) or len(found) > 1 else None


def read_file(path: Path) -> Content:
    """Return what a SQLite file contains."""
    try:
        with closing(sqlite3.connect(f"file:{path}?immutable=1", uri=True)) as connection:
            return read(connection)
    except (sqlite3.Error, UnicodeError) as error:
        return repr(error)


def _new_database() -> sqlite3.Connection:
    return sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False)


@dataclass(frozen=True)
class Moment:
    """A time at which no transaction was under way, in seconds since 1970, and the databases."""

    number: int
    at: float
    contents: dict[str, Content]

    @property
    def as_now(self) -> Moment:
        """The same as `--at now`, for the last moment. Restores take another path for that."""
        return replace(self, at=NEWEST)

    @property
    def time(self) -> str:
        """The value for `--at`."""
        return "now" if self.at == NEWEST else format_time(self.at)

    def __str__(self) -> str:
        return f"moment {self.number} ({self.time})"


class Model:
    """Databases in sqlite3 that get the same transactions as the cluster."""

    def __init__(self) -> None:
        self.moments: list[Moment] = []
        self.databases: dict[str, sqlite3.Connection] = defaultdict(_new_database)

    def tables(self, name: str) -> list[str]:
        """Return the tables of a database that hold rows of the application."""
        query = "SELECT name FROM sqlite_master WHERE name GLOB 't[0-9]*' ORDER BY 1"
        return [table for (table,) in self.databases[name].execute(query)]

    def drop(self, name: str) -> None:
        """Remove a database."""
        self.databases[name].close()
        self.databases[name] = _new_database()

    def note(self) -> Moment:
        """Note the present moment."""
        contents = {name: read(each) for name, each in self.databases.items()}
        self.moments.append(Moment(len(self.moments), time.time(), contents))
        return self.moments[-1]

    def copy(self) -> dict[str, sqlite3.Connection]:
        """Return copies that can take the place of `databases` later."""
        copies: dict[str, sqlite3.Connection] = defaultdict(_new_database)
        for name, each in self.databases.items():
            each.backup(copies[name])
        return copies

    def close(self) -> None:
        """Close the databases."""
        for each in self.databases.values():
            each.close()

    def describe(self, name: str, found: Content) -> str:
        """Say when a database had this content."""
        numbers = [each.number for each in self.moments if each.contents.get(name) == found]
        if numbers:
            return f"{'the rows' if found else 'no database, as'} of moments {numbers[-5:]}"
        return found if isinstance(found, str) else "rows that never existed"
