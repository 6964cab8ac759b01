"""Runs the steps of continuous integration, and stores their results for `make release-check`."""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import groupby

from results import PASSED, Result, log_path, run_step
from steps import Step, ci_steps

SIDE_BY_SIDE = 2  #: steps at a time, of neighbours in the list that are not `is_alone`


class Run:
    """The results so far. Unless it is to `keep_going`, no step begins after one has failed."""

    def __init__(self, *, keep_going: bool) -> None:
        self.results: dict[str, Result] = {}
        self.is_stopped = False
        self._keep_going = keep_going

    def alone(self, steps: Sequence[Step]) -> None:
        """Run one step after the other."""
        for step in steps:
            self._run(step, is_logged=False)

    def side_by_side(self, steps: Sequence[Step]) -> None:
        """Run several steps at a time, and print the output of each when it has ended."""
        with ThreadPoolExecutor(SIDE_BY_SIDE) as pool:
            try:
                list(pool.map(lambda step: self._run(step, is_logged=True), steps))
            except KeyboardInterrupt:
                self.is_stopped = True  # before the pool waits for its queue
                raise

    def _run(self, step: Step, *, is_logged: bool) -> None:
        if self.is_stopped:
            return
        print(f"== {step.command}", flush=True)
        result = self.results[step.name] = run_step(step, is_logged=is_logged)
        if result.outcome != PASSED and not self._keep_going:
            self.is_stopped = True
        output = log_path(step).read_text("utf-8", "replace") if is_logged else ""
        print(f"{output}== {_row(step.name, result)}\n", end="", flush=True)


def _row(name: str, result: Result) -> str:
    return f"{result.seconds:5} s  {result.outcome}  {name}"


def main(steps: Sequence[Step], arguments: Sequence[str]) -> int:
    """Run the named steps or all, even those that have passed before; return 1 if one fails."""
    names = [step.name for step in steps]
    parser = argparse.ArgumentParser(".ci/run", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="STEP", choices=names, help=", ".join(names))
    parser.add_argument("--keep-going", action="store_true", help="go on after a step has failed")
    given = parser.parse_args(arguments)
    named = {*(given.names or names)}
    named |= {step.needs for step in steps if step.name in named}
    chosen = [step for step in steps if step.name in named]

    run = Run(keep_going=given.keep_going)
    started = time.monotonic()
    try:
        for is_alone, neighbours in groupby(chosen, lambda step: step.is_alone):
            group = list(neighbours)
            (run.alone if is_alone or len(group) == 1 else run.side_by_side)(group)
    except KeyboardInterrupt:
        pass

    rows = [_row(name, run.results[name]) for name in names if name in run.results]
    print("", *rows, f"{time.monotonic() - started:5.0f} s  in all", sep="\n")
    return int([result.outcome for result in run.results.values()] != [PASSED] * len(chosen))


if __name__ == "__main__":
    sys.exit(main(ci_steps(), sys.argv[1:]))
