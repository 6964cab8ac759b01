"""Outcomes of tests, and how those on a member differ from those on SQLite."""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree

from tests.suites.listed import PAGE, matcher, plain, rows

#: What the driver raises for all that a database of a cluster cannot do.
REFUSAL = re.compile(r"NotSupportedError\W+(?P<text>[^\n]*)")


class Outcome(NamedTuple):
    """Of one test: passed, failed, refused, skipped or listed; and why."""

    kind: str
    reason: str


def read(report: Path) -> dict[str, Outcome]:
    """Return the outcome of each test of a report: pytest's in JUnit's format, or Django's."""
    if report.suffix == ".json":
        found = json.loads(report.read_text(encoding="utf-8"))
        return {test: Outcome(*outcome) for test, outcome in found.items()}
    return dict(_cases(report))


def _cases(report: Path) -> Iterator[tuple[str, Outcome]]:
    for case in ElementTree.parse(report).iter("testcase"):  # noqa: S314 - pytest wrote it
        name = plain(f"{case.get('classname')}::{case.get('name')}")
        kind, reason = "passed", ""
        for child in case:
            if child.tag in ("failure", "error"):
                message = child.get("message") or ""
                refusal = REFUSAL.search(f"{message}\n{child.text}")
                kind, reason = "failed", message.partition("\n")[0]
                if refusal:
                    kind, reason = "refused", refusal["text"]
            elif child.tag == "skipped":
                kind = "listed" if child.get("type") == "pytest.xfail" else "skipped"
                reason = child.get("message") or ""
        yield name, Outcome(kind, reason)


def compare(
    name: str, theirs: dict[str, Outcome], ours: dict[str, Outcome], *, may_refuse: bool = False
) -> int:
    """Print how `ours` differs from `theirs`; returns the number of unexplained differences.

    `may_refuse`: a `NotSupportedError` is reason enough, since the tests are those of `sqlite3`.
    """
    absent = Outcome("skipped", "not run")
    found: dict[str, Outcome] = {}
    for test in sorted({*theirs, *ours}):
        expected, outcome = theirs.get(test, absent).kind, ours.get(test, absent)
        is_worse = outcome.kind in ("failed", "refused") and expected not in ("failed", "refused")
        if is_worse or (outcome.kind == "skipped" and expected == "passed"):
            found[test] = outcome
    listed = [matcher(pattern) for pattern, _ in rows(PAGE)]
    explained = {test for test in found if any(one.fullmatch(own_name(test)) for one in listed)}
    refused = {test for test in found if may_refuse and found[test].kind == "refused"} - explained
    counts = Counter(outcome.kind for outcome in ours.values())
    passed = sum(outcome.kind == "passed" for outcome in theirs.values())
    print(
        f"{name}: {counts['passed']} passed, {counts['failed'] + counts['refused']} failed,"
        f" {counts['listed'] + len(explained)} listed, {len(refused)} refused;"
        f" {passed} passed on SQLite",
        flush=True,
    )
    unexplained = [test for test in found if test not in explained | refused]
    for test in unexplained:
        print(f"    {test}: {found[test].reason}", flush=True)
    if not counts["passed"]:  # a suite that cannot start fails in the same way on SQLite
        print("    no test has passed: see the logs in build/suites", flush=True)
        return len(unexplained) + 1
    return len(unexplained)


def own_name(test: str) -> str:
    """Class and test, without the module."""
    place, _, rest = test.partition("::") if "::" in test else test.rpartition(".")  # Django's
    return f"{place.rpartition('.')[2]}::{rest}"
