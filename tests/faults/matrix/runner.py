"""Runs pairs of a workload and a fault, each on fresh members, in processes side by side."""

from __future__ import annotations

import logging
import multiprocessing
import shutil
import statistics
import tempfile
import time
import traceback
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor, as_completed
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from dqlite_dbapi import Error
from dqlite_node import NodeError
from tests.faults.deltas import DeltaCount
from tests.faults.matrix.faults import FAULTS, Fault
from tests.faults.matrix.plans import USUAL, Pair
from tests.faults.matrix.rig import DATABASE, PATIENCE, NotWell, Rig, running_rig
from tests.faults.matrix.shapes import SHAPES, Shape
from tests.faults.matrix.workloads import WORKLOADS, Target, Verdict, Workload
from tests.faults.messages import ALARM, EXIT, OLDER_COPY, log_file, logged
from tests.faults.replicas import different_copies, different_files, odd_copies
from tests.support.crashes import GAVE_UP, crashes

CALM = 1.0  #: seconds at the end in which nothing hurts
MAX_ROUNDS = 15  #: up to which a pair goes on because its workload wants more


@dataclass
class Result:
    """What became of a pair; `bands` and `began` in seconds of the monotonic clock."""

    pair: Pair
    began: float = 0.0
    took: float = 0.0
    bands: list[tuple[float, float]] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    verdict: Verdict | None = None
    gaps: list[float] = field(default_factory=list)
    hits: int = 0  #: faults that began in the middle of a large COMMIT
    deltas: DeltaCount = field(default_factory=DeltaCount)
    different: list[str] = field(default_factory=list)  #: an item for each copy that differs
    missing: list[str] = field(default_factory=list)  #: one for each member that did not come back
    alarms: list[str] = field(default_factory=list)  #: of members that have compared their copies
    crashes: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)

    @property
    def passed(self) -> bool:
        """Whether nothing was wrong. A crash is, also if a new start has repaired it."""
        judged = self.verdict is not None and self.verdict.passed
        found = (self.different, self.missing, self.alarms, self.crashes, self.problems)
        return judged and not any(found)

    @property
    def gap(self) -> tuple[float, float]:
        """Median and longest time without an acknowledged operation after a fault, in seconds."""
        return (statistics.median(self.gaps), max(self.gaps)) if self.gaps else (0.0, 0.0)

    def count(self, name: str) -> int:
        """A count of the verdict, 0 without one."""
        return self.verdict.counts.get(name, 0) if self.verdict is not None else 0

    @property
    def settled(self) -> tuple[int, int]:
        """Lost answers whose commit the driver found applied, and not applied."""
        return (self.verdict.settled[True], self.verdict.settled[False]) if self.verdict else (0, 0)

    def found(self, name: str) -> list[Any]:
        """`lost`, `duplicated` or `anomalies` of the verdict."""
        return getattr(self.verdict, name) if self.verdict is not None else []


def run_all(trials: list[Pair], lanes: int) -> Iterator[Result]:
    """Run them, `lanes` at a time; results as they come."""
    context = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(lanes, mp_context=context) as pool:
        try:
            for done in as_completed([pool.submit(run_pair, trial) for trial in trials]):
                yield done.result()
        finally:
            pool.shutdown(cancel_futures=True)


def run_pair(pair: Pair) -> Result:
    """Run one on members of its own; whatever goes wrong is in the result."""
    result, started = Result(pair), time.monotonic()
    fault = FAULTS[pair.fault]
    with (
        log_file(pair.folder / f"{pair.name}.log"),
        crashes() as result.crashes,
        logged(ALARM) as result.alarms,
        logged(EXIT) as exits,
        logged(OLDER_COPY) as quarantine,
        tempfile.TemporaryDirectory(prefix="matrix-") as folder,
    ):
        try:
            _run_in(Path(folder), result)
        except Exception as error:
            result.problems.append(_described(error))
        if fault.breaks_disks:
            result.crashes[:] = [each for each in result.crashes if GAVE_UP not in each]
        else:
            result.crashes.extend(exits)
        if fault.only_kills:
            result.missing += quarantine
            if result.missing or result.different:
                shutil.copytree(folder, pair.folder / pair.name, symlinks=True, dirs_exist_ok=True)
    result.took = time.monotonic() - started
    return result


def _described(error: Exception) -> str:
    return f"{error!r}\n{traceback.format_exc(limit=-4)}"


def _run_in(folder: Path, result: Result) -> None:
    pair = result.pair
    shape, fault, workload = SHAPES[pair.shape], FAULTS[pair.fault], WORKLOADS[pair.workload]
    with running_rig(
        folder,
        fault.launcher(),
        count=shape.hosts or fault.hosts,
        voters=shape.voters or fault.voters,
        founders=shape.founders,
        port=pair.port,
        is_local=pair.is_local,
        needs=fault.needs + workload.needs,
        security=pair.security,
        wrapper=workload.launcher,
        **(fault.node_options | workload.node_options),
    ) as rig:
        result.deltas = rig.deltas
        try:
            _run_on(rig, result)
        finally:
            rig.close()  # members can also crash while they stop
            result.crashes.extend(rig.failed_stops)
        if not result.different and not result.missing:
            differing = different_files([host.directory for host in rig.members], DATABASE)
            result.different += [path for path in differing if not path.endswith(".sums")]
            result.different = result.different or differing


def _run_on(rig: Rig, result: Result) -> None:
    pair = result.pair
    shape, fault = SHAPES[pair.shape](rig, pair.seed), FAULTS[pair.fault](rig, pair.seed)
    target = Target(rig.addresses, DATABASE, rig.options, hazards=fault.hazards)
    if pair.shape == USUAL:
        target = target._replace(expected=fault.expected)
    workload = WORKLOADS[pair.workload](target, seed=pair.seed, clients=pair.clients)
    result.began = time.monotonic()
    try:
        with _recovering(rig, result), shape.writing(workload), fault.throughout():
            _rounds(shape, fault, workload, result)
        time.sleep(CALM)
    except Exception as error:
        result.problems.append(_described(error))
    finally:
        with suppress(NodeError):  # it is among the missing ones
            fault.heal()
        workload.stop()
        workload.history.save(pair.history)
        result.bands, result.notes = fault.bands, fault.notes
        moments = [began for began, _ in fault.bands]
        result.gaps, result.hits = workload.history.gaps(moments), workload.hits(moments)
    workload.target = target._replace(pasts=rig.pasts)
    is_whole = not result.different and not result.missing
    try:
        # This first: a member that lags may yet copy another one's data, which ends its history.
        if is_whole:
            with rig.client(30.0) as client:
                addresses = [host.address for host in rig.members]
                result.different = different_copies(addresses, DATABASE, client)
    finally:
        result.verdict = workload.check()
    if is_whole:
        with _recovering(rig, result):
            rig.wait_well()


@contextmanager
def _recovering(rig: Rig, result: Result) -> Iterator[None]:
    """Note which members are missing if one does not start, or the cluster does not recover."""
    try:
        yield
    except NotWell, NodeError:
        result.missing = rig.missing()
        raise


def _rounds(shape: Shape, fault: Fault, workload: Workload, result: Result) -> None:
    """Hurt and heal in turns, for the pair's rounds or about its seconds."""
    pair, end = result.pair, time.monotonic() + result.pair.seconds
    while True:
        time.sleep(fault.chance.uniform(*fault.rest))
        with shape.changing(fault.notes.append):
            if shape.is_up:
                workload.aim(fault.chance)
            fault.round()
        logging.info("round %d has ended: %s", len(fault.bands), fault.notes[-1])
        if shape.is_up:
            fault.settle()
        if shape.is_up and fault.only_kills:
            result.different = _compare_now(shape.rig, workload.target)
        left = end - time.monotonic()
        if result.different or len(fault.bands) == pair.rounds:
            return
        if workload.wants_more and len(fault.bands) < MAX_ROUNDS:
            continue
        has_enough = workload.history.acknowledged >= pair.commits or workload.surprises
        is_over = left < fault.hold[0] + fault.rest[0] and fault.is_done
        if not pair.rounds and is_over and has_enough:
            time.sleep(max(left, 0.0))
            return


def _compare_now(rig: Rig, target: Target) -> list[str]:
    """Return the copies that differ between two rounds; later commits would overwrite wrong pages.

    The write lock keeps the writers waiting meanwhile. It is taken anew for each attempt, since an
    election ends it without a word.
    """
    addresses, give_up = [host.address for host in rig.members], time.monotonic() + PATIENCE
    odd = None
    while time.monotonic() < give_up:
        with suppress(Error), closing(target.connect()) as connection, rig.client() as client:
            connection.execute("BEGIN IMMEDIATE")
            for _ in range(5):
                if not (odd := odd_copies(addresses, DATABASE, client)):
                    return []
                time.sleep(0.05)
    if odd is None:
        raise NotWell(f"the write lock was not to be had for {PATIENCE:g} s")
    return [f"{address}: {found}" for address, found in odd.items()]
