"""Puts a run's tables between the marks in README.md here and docs/explanation/performance.md."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

from benchmarks import figures, writers
from benchmarks.cases import FILE, LINEARIZABLE, LOCAL, LOCAL_ORM

#: The columns of the page, and whom each shows: the first of them that takes part in a case.
COLUMNS = {
    "driver": ("driver", "ordinary work"),
    "asyncio": ("driver asyncio",),
    "SQLAlchemy": ("driver SQLAlchemy",),
    "go-dqlite": ("go-dqlite",),
    "dqlite-dbapi": ("dqlite-dbapi", "dqlite-dbapi asyncio", "dqlite-dbapi SQLAlchemy"),
    "C": ("C", "C, 60 rows, prepared, pipelined"),
    "sqlite3": (LOCAL, LOCAL_ORM, "ordinary work, in memory", FILE),
    "linearizable": (LINEARIZABLE,),
}
#: The rows and columns of the short table, for users.
HEADLINE = (
    "SELECT 1, us",
    "connect, SELECT 1, close, us",
    "autocommit INSERT, 3 member(s), disk, us",
    "executemany, 10,000 rows in one transaction, rows/s",
    "fetch all of 100,000 x 4, rows/s",
    "SELECT 1, 16 connections, calls/s",
    "SQLAlchemy Core, insert 10,000, rows/s",
    "SQLAlchemy Core, select 20,000 x 4, rows/s",
    "ORM, add 5,000 objects, rows/s",
    "ORM, load 20,000 objects, rows/s",
)
HEADLINE_COLUMNS = ("case", "driver", "SQLAlchemy", "go-dqlite", "sqlite3")


def table(heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table in Markdown."""
    lines = [heads, ["---"] * len(heads), *rows]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)


def row(heading: str, medians: dict[str, str]) -> list[str]:
    """One case: its medians, in the order of the columns."""
    found = ([medians[name] for name in names if name in medians] for names in COLUMNS.values())
    return [heading, *(each[0] if each else "" for each in found)]


def _rows(report: dict[str, Any]) -> list[list[str]]:
    rows = [
        row(f"{case['title']}, {case['unit']}", {each[0]: each[1] for each in figures.cells(case)})
        for case in report["cases"].values()
    ]
    return [each for each in rows if any(each[1:])]


def _headline(report: dict[str, Any]) -> str:
    cells = {each[0]: dict(zip(("case", *COLUMNS), each, strict=True)) for each in _rows(report)}
    rows = [[cells[case][name] for name in HEADLINE_COLUMNS] for case in HEADLINE if case in cells]
    return table(HEADLINE_COLUMNS, rows)


def _run(report: dict[str, Any]) -> str:
    machine = report["machine"]
    absent = [f"{name} ({reason})" for name, reason in report["absent"].items()]
    return (
        f"Taken {machine['taken']}: libdqlite {machine['libdqlite']}, kernel {machine['kernel']}, "
        f"{machine['processors']} processors, Python {machine['python']}; "
        f"load before the run {machine['load']:.1f}. Absent: {', '.join(absent) or 'none'}."
    )


def tables(report: dict[str, Any]) -> dict[str, str]:
    """Markdown by the name of its mark; none for a kind of cases that was not measured."""
    found = {name: table(*each) for name, each in writers.tables(report["writers"]).items()}
    if found.keys() & {"writers", "cheap writers"}:
        found["run of writers"] = _run(report)
    if "service" in found:
        found["run of service"] = _run(report)
    if report["cases"]:
        found["run"] = _run(report)
        found["cases"] = table(("case", *COLUMNS), _rows(report))
        found["headline"] = _headline(report)
    return found


def update(page: Path, report: dict[str, Any]) -> None:
    """Put the tables of a run into a page."""
    write(page, tables(report))


def write(page: Path, texts: dict[str, str]) -> None:
    """Replace what is between `<!-- NAME -->` and `<!-- end -->`; LookupError without any."""
    text = page.read_text(encoding="utf-8")
    marked = {name: each for name, each in texts.items() if f"<!-- {name} -->" in text}
    if "<!-- end -->" not in text:
        raise LookupError(f"{page} has no mark such as <!-- run -->")
    for name, markdown in marked.items():
        found = re.search(rf"(?<=<!-- {name} -->\n).*?(?=<!-- end -->)", text, re.S)
        if found is None:
            raise LookupError(f"{page} has no <!-- end --> after <!-- {name} -->")
        text = f"{text[: found.start()]}{markdown}\n{text[found.end() :]}"
    page.write_text(text, encoding="utf-8")
