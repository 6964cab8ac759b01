"""A table with ascending keys and no further index, so that most INSERTs change one page."""

from __future__ import annotations

from benchmarks.workloads.database import Database

INSERT = "INSERT INTO plain (note) VALUES (?)"


def load(database: Database) -> None:
    """Make the empty table."""
    key = "serial" if database.is_postgres else "INTEGER"
    database.fill("plain", f"id {key} PRIMARY KEY, note TEXT", [])


def audit(database: Database) -> dict[str, int]:
    """Count the inserted rows."""
    return {"rows": database.count("plain")}


def new_row(_database: Database) -> tuple[str]:
    """Return values for `INSERT`."""
    return ("a short note",)
