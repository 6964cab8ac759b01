"""Runs the steps of `.ci/run`, and stores their results for `make release-check`."""

from __future__ import annotations

import sys
from collections.abc import Sequence

from results import PASSED, run_step
from steps import Step, ci_steps


def main(steps: Sequence[Step], *, keep_going: bool) -> int:
    """Run the steps, even those that have passed before; return 1 if one fails."""
    rows = []
    seconds = 0
    status = 0
    try:
        for step in steps:
            print(f"== {step.command}", flush=True)
            result = run_step(step)
            seconds += result.seconds
            rows.append(f"{result.seconds:5} s  {result.outcome}  {step.name}")
            print(f"== {rows[-1]}", flush=True)
            status |= result.outcome != PASSED
            if status and not keep_going:
                break
    except KeyboardInterrupt:
        status = 1
    print("", *rows, f"{seconds:5} s  in all", sep="\n")
    return status


if __name__ == "__main__":
    sys.exit(main(ci_steps(), keep_going="--keep-going" in sys.argv))
