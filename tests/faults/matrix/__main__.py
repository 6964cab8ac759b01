"""`python -m tests.faults.matrix`: workloads under faults; see tests/faults/README.md."""

from __future__ import annotations

import argparse
import os
import platform
import random
import signal
import sys
import tempfile
import time
from pathlib import Path

from dqlite_node import engine_version
from tests.faults.matrix.faults import FAULTS
from tests.faults.matrix.links import HOW
from tests.faults.matrix.plans import Choice, chosen_kills, chosen_sample, chosen_slice, pairs, plan
from tests.faults.matrix.report import line, table, totals, write_page
from tests.faults.matrix.rig import CERTIFICATES, OPEN, SECRET
from tests.faults.matrix.runner import run_all
from tests.faults.matrix.shapes import SHAPES
from tests.faults.matrix.workloads import WORKLOADS

SECONDS, SLICE_SECONDS = 60.0, 10.0
NAMESPACES = f"in network namespaces; {HOW}"
SECURITY = {
    SECRET: "with a secret, and an ordinary user as the client (the default)",
    CERTIFICATES: "with certificates",
    OPEN: "without TLS and logins",
}


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.faults.matrix", description=__doc__)
    parser.add_argument("--shape", action="append", choices=list(SHAPES))
    parser.add_argument("--workload", action="append", choices=list(WORKLOADS), metavar="W")
    parser.add_argument("--fault", action="append", choices=list(FAULTS), metavar="F")
    fixed = parser.add_mutually_exclusive_group()
    fixed.add_argument("--slice", action="store_true", help="a fixed choice: that of CI")
    fixed.add_argument("--sample", action="store_true", help="each fault once; pairs by the seed")
    fixed.add_argument("--kills", type=int, metavar="N", help="a fixed choice: N in each shape")
    parser.add_argument("--seconds", type=float, help=f"of each pair; {SECONDS:g} by default")
    parser.add_argument("--commits", type=int, default=0, metavar="N", help="at least, in all")
    parser.add_argument("--seed", type=int, default=random.SystemRandom().getrandbits(32))
    parser.add_argument("--clients", type=int, default=8)
    parser.add_argument("--lanes", type=int, default=1, help="pairs at a time")
    parser.add_argument("--report", type=Path, metavar="DIR", help="for page, histories and logs")
    parser.add_argument("--local", action="store_true", help="on loopback, without root rights")
    security = parser.add_mutually_exclusive_group()
    for name, text in SECURITY.items():
        security.add_argument(
            f"--{name}", dest="security", action="store_const", const=name, help=text
        )
    parser.set_defaults(security=SECRET)
    given = parser.parse_args()
    possible = [name for name, fault in FAULTS.items() if not (given.local and fault.needs_root)]
    if refused := [name for name in given.fault or () if name not in possible]:
        parser.error(f"--local cannot cause {', '.join(refused)}: run as root, without --local")
    if not given.local and os.geteuid() != 0:
        parser.error("network namespaces need root rights; --local runs the faults that do not")
    if given.kills is not None and (given.kills < 1 or given.seconds):
        parser.error("--kills needs a number above 0, and takes the place of --seconds")
    given.chosen = [
        each
        for each in _choices(given)
        if each.shape in (given.shape or SHAPES)
        and each.workload in (given.workload or WORKLOADS)
        and each.fault in (given.fault or possible)
    ]
    if not given.chosen:
        parser.error("no such pair is run in these shapes: see Shapes in tests/faults/README.md")
    return given


def _choices(given: argparse.Namespace) -> list[Choice]:
    if given.kills:
        return chosen_kills(given.shape, given.kills)
    if given.sample:
        return chosen_sample(given.seed)
    return chosen_slice() if given.slice else pairs()


def main() -> int:
    """Run the chosen pairs; 1 if one of them failed."""
    given = _arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped: pairs that run come to their end"))
    folder = given.report or Path(tempfile.mkdtemp(prefix="matrix-report-"))
    folder.mkdir(parents=True, exist_ok=True)
    place = "on loopback; no faults of links or disks" if given.local else NAMESPACES
    seconds = given.seconds or (SLICE_SECONDS if given.slice else SECONDS)
    trials = plan(
        given.chosen,
        seconds=seconds,
        clients=given.clients,
        seed=given.seed,
        folder=folder.absolute(),
        is_local=given.local,
        commits=given.commits,
        security=given.security,
    )
    length = f"{given.kills} kills in each shape" if given.kills else f"{seconds:g} s each"
    header = (
        f"libdqlite {engine_version()}, seed {given.seed}, {len(trials)} pairs, {length},"
        f" {given.clients} clients, {given.lanes} at a time on {os.cpu_count()} processors;"
        f" Python {platform.python_version()}, Linux {platform.release()}\n"
        f"members {place}; {SECURITY[given.security]}"
    )
    print(header, flush=True)
    started, results = time.monotonic(), []
    for result in run_all(trials, given.lanes):
        results.append(result)
        print(line(result), flush=True)
    results.sort(key=lambda result: result.pair.port)
    failed = sum(not result.passed for result in results)
    end = f"{len(results) - failed} passed, {failed} failed in {time.monotonic() - started:.0f} s"
    if given.commits:
        end += f"; {sum(result.count('ok') for result in results):,} operations acknowledged"
    if hits := sum(result.hits for result in results):
        end += f"; {hits} faults began in the middle of a large COMMIT"
    end += f"; at least {sum(result.deltas.rebuilt for result in results):,} deltas"
    end += f" and {sum(result.deltas.failed for result in results):,} failed rebuilds"
    if chained := sum(result.count("chained") for result in results):
        end += f"; {chained:,} chained commits"
        end += f", max_pipelined_entries {max(result.count('pipelined') for result in results)}"
    write_page(folder / "index.html", f"{header}\n{end}", results)
    print(f"\n{table(results)}\n\n{totals(results)}\n")
    print(f"{end}; seed {given.seed}; report: {folder / 'index.html'}")
    if given.sample:
        print(f"sample: {len(results)} of {len(pairs())} pairs")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
