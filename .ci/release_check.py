"""Runs the checks that a release needs, and ends with a table (`make release-check`).

A failed step does not stop the others. A new run skips the steps that have passed with the same
files, here or in `.ci/run`. Logs and results are in build/release; remove it to start again.
"""

from __future__ import annotations

import argparse
import fcntl
import re
import secrets
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from pathlib import Path

from results import FOLDER, PASSED, Result, log_path, project_files, run_step, stored_result
from steps import Level, Step, release_steps

HEADINGS = {
    Level.FULL: "Left out, unless you name the step or pass --full:",
    Level.NETWORK: "Needs the open network. Before you publish, run it by its name:",
    Level.SHORT: "The release check:",
}


def stored_seed(new_seed: int | None) -> int:
    """Return the seed of the short trials. It is drawn once for each version, unless given."""
    source = Path("dqlite_dbapi/__init__.py").read_text("utf-8")
    (version,) = re.findall(r'(?m)^__version__\b.*"(.+)"', source)
    path = FOLDER / f"seed-{version}"
    if new_seed is not None or not path.exists():
        path.write_text(str(secrets.randbits(24) if new_seed is None else new_seed), "utf-8")
    return int(path.read_text("utf-8"))


@contextmanager
def locked() -> Iterator[int]:
    """Wait for other runs. A step inherits this descriptor, since it can outlive its run."""
    with (FOLDER / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            print(f"waiting for a step of another run: see fuser -v {lock.name}", flush=True)
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield lock.fileno()
        fcntl.flock(lock, fcntl.LOCK_UN)  # also for daemons that a finished step has left


def print_table(results: Mapping[Step, Result]) -> None:
    """Print a row for each step, and for each level how many have passed."""
    for level, heading in HEADINGS.items():
        rows = {step: result for step, result in results.items() if step.level is level}
        print(f"\n{heading}")
        for step, result in rows.items():
            log = log_path(step) if log_path(step).exists() else "in .ci/run"
            details = ""
            if result.fingerprint:
                details = f"{timedelta(seconds=result.seconds)}  {step.sample:<24}{log}"
            print(f"  {step.name:<21}{result.outcome:<14}{details}".rstrip())

        passed = sum(result.outcome == PASSED for result in rows.values())
        total = timedelta(seconds=sum(result.seconds for result in rows.values()))
        print(f"{passed} of {len(rows)} steps have passed; {total} in all")


def main(plan: Callable[[int], Sequence[Step]], arguments: Sequence[str]) -> int:
    """Run the named steps, or all that have not passed; return 0 if these have passed now.

    `plan` returns the steps for a seed.
    """
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="STEP", help="run it, even if it has passed")
    parser.add_argument("--full", action="store_true", help="add all trials at their full length")
    parser.add_argument("--seed", type=int, help="of the short trials; later runs keep it")
    parser.add_argument("--list", action="store_true", help="only print the table")
    given = parser.parse_args(arguments)
    if not project_files():
        parser.error("git lists no files here: check a release in a clone of the repository")

    FOLDER.mkdir(parents=True, exist_ok=True)
    seed = stored_seed(given.seed)
    steps = {step.name: step for step in plan(seed)}
    if unknown := [name for name in given.names if name not in steps]:
        parser.error(f"unknown step {unknown[0]!r}; choose from {', '.join(steps)}")
    levels = (Level.SHORT, Level.FULL) if given.full else (Level.SHORT,)
    names = given.names or [name for name in steps if steps[name].level in levels]
    chosen = [] if given.list else [steps[name] for name in names]

    print(f"seed {seed}", flush=True)
    with suppress(KeyboardInterrupt):
        for step in chosen:
            with locked() as lock:
                if given.names or stored_result(step).outcome != PASSED:
                    print(f"{time.strftime('%H:%M')} {step.command} > {log_path(step)}", flush=True)
                    print(f"      {run_step(step, lock).outcome}", flush=True)

    results = {step: stored_result(step) for step in steps.values()}
    print_table(results)
    return int(any(results[step].outcome != PASSED for step in chosen))


if __name__ == "__main__":
    sys.exit(main(release_steps, sys.argv[1:]))
