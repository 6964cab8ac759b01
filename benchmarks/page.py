"""Puts a run's tables between the marks in README.md here and docs/reference/performance.md."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

from benchmarks import commits, figures, modelled, writers
from benchmarks.cases import FILE, LINEARIZABLE, LOCAL, LOCAL_ORM

#: The columns of the page, and whom each shows: the first of them that runs in a case.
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
#: Units that the pages write in another way than the terminal.
UNITS = {"us": "µs", "x": "times"}


def table(heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table in Markdown."""
    lines = [heads, ["---"] * len(heads), *rows]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)


def _cases(cases: Iterable[dict[str, Any]]) -> str:
    """Return a table of medians, without the cases that have none in `COLUMNS`."""
    rows = []
    for case in cases:
        medians = {each[0]: each[1] for each in figures.cells(case)}
        found = ([medians[name] for name in COLUMNS[each] if name in medians] for each in COLUMNS)
        cells = [each[0] if each else "" for each in found]
        if any(cells):
            rows.append([case["title"], UNITS.get(case["unit"], case["unit"]), *cells])
    return table(("case", "unit", *COLUMNS), rows)


def _run(report: dict[str, Any]) -> str:
    machine = report["machine"]
    text = (
        f"Measured on {machine['taken']} with libdqlite {machine['libdqlite']}, "
        f"Python {machine['python']} and Linux {machine['kernel']}, on {machine['processors']} "
        f"processors with a load average of {machine['load']:.1f} at the start."
    )
    absent = ", ".join(f"{name} ({reason})" for name, reason in report["absent"].items())
    return f"{text} Not measured: {absent}." if absent else text


def tables(report: dict[str, Any]) -> dict[str, str]:
    """Markdown by the name of its mark; none for a kind of cases that was not measured."""
    compared = writers.tables(report["writers"]) | modelled.tables(report["modelled"])
    compared |= commits.tables(report["commits"])
    found = {name: table(*each) for name, each in compared.items()}
    if found.keys() & {"writers", "cheap writers"}:
        found["run of writers"] = _run(report)
    if "commits" in found:
        machine = report["machine"]
        found["run of commits"] = (
            f"{_run(report)} The emulated disks have {machine['file system']}, "
            f"and orders starts with {machine['orders']:,} rows."
        )
    if cases := report["cases"]:
        found["run"] = _run(report)
        found["cases"] = _cases(cases.values())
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
