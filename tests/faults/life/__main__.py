"""`python -m tests.faults.life`: restores throughout the lives of clusters under faults."""

from __future__ import annotations

import argparse
import math
import random
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

from tests.faults.lanes import in_lanes
from tests.faults.life.judge import EXACT, REFUSED, WARNED, WRONG
from tests.faults.life.life import MERGED, Result, live
from tests.faults.life.plans import FAULTS, KINDS, STEPS_IN_ROUND, Plan, quick
from tests.support.privileges import has_privileges

STEPS_IN_LIFE = 150


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.faults.life", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="fixed seeds, and each fault once")
    parser.add_argument("--steps", type=int, default=600, help="of all lives together")
    parser.add_argument("--lives", type=int, help=f"by default one for {STEPS_IN_LIFE} steps")
    seed = random.SystemRandom().getrandbits(24)
    parser.add_argument("--seed", type=int, default=seed, help="of the first life")
    parser.add_argument("--fault", action="append", default=[], choices=list(FAULTS), metavar="F")
    parser.add_argument("--upgrade", action="store_true", help="begin with the last release")
    parser.add_argument(
        "--latency", type=int, default=0, metavar="MS", help="use a bucket with such slow requests"
    )
    parser.add_argument("--lanes", type=int, default=4, help="lives at a time")
    parser.add_argument("--report", type=Path, metavar="DIR", help="for logs, and kept files")
    given = parser.parse_args()
    if given.latency < 0:
        parser.error(f"--latency is {given.latency}, but must not be negative")
    if not has_privileges():
        parser.error("network namespaces and mounts need root rights")
    return given


def _plans(given: argparse.Namespace, report: Path) -> list[Plan]:
    if given.quick:
        return quick(report)
    lives = given.lives or math.ceil(given.steps / STEPS_IN_LIFE)
    rounds = math.ceil(given.steps / lives / STEPS_IN_ROUND)
    seeds = range(given.seed, given.seed + lives)
    return [Plan(each, rounds, tuple(given.fault), report, given.upgrade) for each in seeds]


def _outcomes(counts: Counter[str]) -> str:
    moments = ", ".join(f"{counts[each]} {each}" for each in (EXACT, REFUSED, WARNED, WRONG))
    return f"{counts['steps']} steps; moments: {moments}"


def _print(result: Result) -> None:
    plan = result.plan
    print(f"seed {plan.seed}: {_outcomes(result.counts)}", flush=True)
    if result.findings:
        print(*result.steps, *(f"FINDING {each}" for each in result.findings), sep="\n")
        print(f"log and files: {plan.report / str(plan.seed)}*")
        print(f'repeat with: make life ARGS="{plan.arguments}"\n', flush=True)


def main() -> int:
    """Run the lives; 1 if one of them has a finding."""
    given, started = _arguments(), time.monotonic()
    report = (given.report or Path(tempfile.mkdtemp(prefix="life-report-"))).absolute()
    report.mkdir(parents=True, exist_ok=True)
    plans = [each._replace(latency_ms=given.latency) for each in _plans(given, report)]
    print(f"seeds {plans[0].seed} to {plans[-1].seed}; logs: {report}", flush=True)
    counts, faults, failed = Counter[str](), Counter[str](), []
    for result in in_lanes(live, plans, given.lanes):
        _print(result)
        counts += result.counts
        faults += result.faults
        failed += [result.plan.seed] if result.findings else []
    print("\nfaults:", "; ".join(f"{name} {faults[name]}" for name in KINDS))
    print(*(f"{count:6} {name}" for name, count in sorted(counts.items())), sep="\n")
    verdict = f"findings with the seeds {failed}" if failed else "no findings"
    print(f"\n{_outcomes(counts)}; {verdict}; {time.monotonic() - started:.0f} s")
    if given.quick and not failed and not counts[MERGED]:
        print("FINDING no leader has merged segments")
        return 1
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
