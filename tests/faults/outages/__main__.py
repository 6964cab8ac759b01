"""`python -m tests.faults.outages`: kills and power cuts; see tests/faults/README.md."""

from __future__ import annotations

import argparse
import multiprocessing
import random
import sys
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

from tests.faults.outages.judge import VERDICTS
from tests.faults.outages.outage import FILE_SYSTEMS
from tests.faults.outages.situations import SHAPES, SITUATIONS
from tests.faults.outages.trial import DELTAS, KILL, PIPELINED, SECOND, TORN, TRIED, Plan, carry_out

OUTAGES = (KILL, *FILE_SYSTEMS)
COLUMNS = (TRIED, SECOND, TORN, DELTAS, PIPELINED, *VERDICTS)
_REMOVALS = r"^(unlink|rename|rmdir) #/member/(?!\.|snapshot|open|history/)"
_LOG = r"^write #/member/open"
#: The quick part kills in these situations, once after each sort of operation that matches.
QUICK = {
    "take-back": _REMOVALS,
    "exchange": _REMOVALS,
    "founding-alone": _REMOVALS,
    "standby-ahead": _LOG,
    "five-ahead": _LOG,
    "founding": _LOG,
    "grow": _LOG,
    "shrink": _LOG,
}


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.faults.outages", description=__doc__)
    parser.add_argument("--shape", action="append", choices=SHAPES)
    parser.add_argument("--situation", action="append", choices=list(SITUATIONS))
    parser.add_argument("--outage", action="append", choices=OUTAGES)
    parser.add_argument("--quick", action="store_true", help="a minute of kills")
    parser.add_argument("--cuts", type=int, default=6, help="power cuts in each trial")
    parser.add_argument("--repeats", type=int, default=3, help="kills of each sort; 0: all")
    parser.add_argument("--only", default="", metavar="PATTERN", help="the sorts of kills")
    parser.add_argument("--seed", type=int, default=random.SystemRandom().getrandbits(32))
    parser.add_argument("--lanes", type=int, default=1, help="trials at a time")
    parser.add_argument("--verbose", action="store_true", help="print each outage")
    parser.add_argument("--report", type=Path, default=Path("build/outages"), metavar="DIR")
    return parser.parse_args()


def _plans(given: argparse.Namespace) -> list[Plan]:
    plan = Plan(
        "",
        KILL,
        given.seed,
        given.report.absolute(),
        given.cuts,
        given.repeats,
        given.only,
        given.verbose,
    )
    chosen = [
        name
        for name in given.situation or (QUICK if given.quick else SITUATIONS)
        if SITUATIONS[name].shape in (given.shape or SHAPES)
    ]
    if given.quick:
        sorts = {name: QUICK.get(name, _REMOVALS) for name in chosen}
        return [replace(plan, situation=name, repeats=1, only=sorts[name]) for name in chosen]
    return [
        replace(plan, situation=situation, outage=outage)
        for situation in chosen
        for outage in given.outage or OUTAGES
    ]


def _in_a_process(plan: Plan) -> Counter[str]:
    """Carry out a plan. The kernel kills its process when this thread ends, so wait for it."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
        return process.submit(carry_out, plan).result()


def _line(situation: str, outage: str, cells: list[object]) -> str:
    return f"{situation:16}{outage:6}" + "".join(f"{each:>15}" for each in cells)


def main() -> int:
    """Run the chosen trials; 1 if something was wrong after an outage."""
    given = _arguments()
    plans, started, total = _plans(given), time.monotonic(), Counter[str]()
    print(f"seed {given.seed}\n{_line('situation', '', list(COLUMNS))}", flush=True)
    with ThreadPoolExecutor(given.lanes) as lanes:
        for plan, counts in zip(plans, lanes.map(_in_a_process, plans), strict=True):
            highest = max(total[PIPELINED], counts[PIPELINED])
            total += counts
            total[PIPELINED] = highest
            print(
                _line(plan.situation, plan.outage, [counts[each] for each in COLUMNS]), flush=True
            )
    print(_line("all", "", [total[each] for each in COLUMNS]))
    print(f"{time.monotonic() - started:.0f} s")
    return int(not total[TRIED] or any(total[each] for each in VERDICTS))


if __name__ == "__main__":
    sys.exit(main())
