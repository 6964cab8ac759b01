"""`python -m tests.faults.damage`: flipped bits and cut ends in each kind of stored file."""

from __future__ import annotations

import argparse
import random
import sys
import tempfile
import time
from collections import Counter, defaultdict
from pathlib import Path

from dqlite_dbapi.cli.formats import WRITERS
from tests.faults.damage.trial import CUTS, FLIPS, NAMED, RIGHT, UNNAMED, WRONG, Share, run
from tests.faults.lanes import in_lanes
from tests.support.privileges import has_privileges

COLUMNS = (FLIPS, CUTS, RIGHT, NAMED, UNNAMED, WRONG)


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.faults.damage", description=__doc__)
    parser.add_argument("--flips", type=int, default=20, help="in each kind of file")
    parser.add_argument("--cuts", type=int, default=5, help="in each kind of file")
    parser.add_argument("--kinds", default="", metavar="TEXT", help="only those with this text")
    parser.add_argument("--seed", type=int, default=random.SystemRandom().getrandbits(24))
    parser.add_argument("--lanes", type=int, default=3, help="members at a time")
    parser.add_argument("--report", type=Path, metavar="DIR", help="for the members' logs")
    given = parser.parse_args()
    if not has_privileges():
        parser.error("network namespaces and mounts need root rights")
    return given


def main() -> int:
    """Run the trial, and print its table; 1 if there is a finding, or no such kind of file."""
    given, started = _arguments(), time.monotonic()
    report = (given.report or Path(tempfile.mkdtemp(prefix="damage-report-"))).absolute()
    report.mkdir(parents=True, exist_ok=True)
    print(f"seed {given.seed}; logs: {report}", flush=True)
    whole = Share(given.seed, given.flips, given.cuts, report, given.kinds, lanes=given.lanes)
    shares = [whole._replace(lane=lane) for lane in range(given.lanes)]
    counts, findings = defaultdict(Counter), []
    for result in in_lanes(run, shares, given.lanes):
        findings += result.findings
        for kind, some in result.counts.items():
            counts[kind] += some
    for each in sorted(findings):
        print("FINDING", each)
    rows = [(kind, *(counts[kind][each] for each in COLUMNS)) for kind in sorted(counts)]
    WRITERS["table"](("kind of file", *COLUMNS), rows, sys.stdout)
    print(f"{len(findings)} findings; seed {given.seed}; {time.monotonic() - started:.0f} s")
    return 1 if findings or not counts else 0


if __name__ == "__main__":
    sys.exit(main())
