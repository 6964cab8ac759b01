"""One situation under one kind of outage: play it once, then judge what each outage leaves."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import NamedTuple

from dqlite_node.local_cluster import HOST, reserve_port
from tests.faults.deltas import DeltaCount, max_pipelined_entries
from tests.faults.messages import ALARM, logged
from tests.faults.outages.judge import DIFFERENT, NOT_STARTED, Wrong, judge
from tests.faults.outages.outage import Kills, Moment, PowerCuts, Recording
from tests.faults.outages.recording import copy_folder, enter_workspace, read_log
from tests.faults.outages.situations import SITUATIONS, BulkCommits
from tests.faults.outages.stage import Stage
from tests.support.crashes import crashes

KILL = "kill"
TRIED, SECOND = "outages", "in a repair"
TORN = "torn writes"
DELTAS = "deltas"
PIPELINED = "max pipelined"
MAX_KEPT = 3  #: states of a trial that are kept because something was wrong


@dataclass(frozen=True)
class Plan:
    """What to try; tests/faults/README.md explains it. `outage`: KILL, or a file system."""

    situation: str
    outage: str
    seed: int
    report: Path
    cuts: int
    repeats: int
    only: str
    is_verbose: bool


class Run(NamedTuple):
    """Members have run on some disks: the stage, what was recorded, and what was wrong."""

    stage: Stage
    recording: Recording
    wrong: Wrong | None


def carry_out(plan: Plan) -> Counter[str]:
    """Return the numbers of outages and of each verdict; prints what is wrong.

    Call this in a process of its own, since it enters a mount namespace.
    """
    work = enter_workspace(plan.report / "memory")
    with ExitStack() as stack:
        count = SITUATIONS[plan.situation].members
        ports = [stack.enter_context(reserve_port()).getsockname()[1] for _ in range(count)]
        return _Trial(plan, work, [f"{HOST}:{port}" for port in ports]).counts()


class _Trial:
    def __init__(self, plan: Plan, work: Path, addresses: list[str]) -> None:
        self._plan, self._work, self._addresses = plan, work, addresses
        self._situation = SITUATIONS[plan.situation]
        self._counts: Counter[str] = Counter()
        self._kept = 0
        chance = random.Random(f"{plan.seed} {plan.situation} {plan.outage}")
        self._outage = (
            Kills(work, plan.repeats, plan.only, self._situation.spread)
            if plan.outage == KILL
            else PowerCuts(work, plan.outage, plan.cuts, self._situation.sector, chance)
        )

    def counts(self) -> Counter[str]:
        empty = self._work / "empty"
        empty.mkdir()
        self._outage.prepare(empty, self._situation.members + self._situation.spare_disks)
        with crashes() as crashed:
            played = self._run(empty, (), self._play)
        if crashed:
            played = played._replace(wrong=Wrong(NOT_STARTED, crashed[0]))
        if played.wrong:
            self._report(played, empty, "before any outage")
        first, second = self._work / "first", self._work / "second"
        moments = self._outage.moments(played.recording)
        for moment in self._outage.states(played.recording, moments, first):
            resumed = self._judge(played, moment, first, moment.text)
            seconds = [] if resumed.wrong else self._outage.second_moments(resumed.recording)
            if seconds:
                for again in self._outage.states(resumed.recording, seconds, second):
                    self._judge(resumed, again, second, f"{moment.text}, and then {again.text}")
                    self._counts[SECOND] += 1
        return self._counts

    def _play(self, stage: Stage) -> None:
        self._situation.play(stage)
        if len(stage.running) > 1:
            deltas = DeltaCount()
            with stage.client() as client:
                deltas.add(client.health(5.0))
            self._counts[DELTAS] = deltas.rebuilt
        if isinstance(self._situation, BulkCommits):
            with stage.client() as client:
                self._counts[PIPELINED] = max_pipelined_entries(client)

    def _run(
        self, state: Path, known: Iterable[object], action: Callable[[Stage], Wrong | None]
    ) -> Run:
        """Record what `action` does on a copy of `state`."""
        disks, log = self._work / "disks", self._work / "log"
        with (
            self._outage.mounted(state, disks, log),
            Stage(disks, self._addresses, log, known) as stage,
            logged(ALARM) as alarms,
        ):
            wrong = action(stage)
        if alarms:
            wrong = Wrong(DIFFERENT, f"a member has logged: {alarms[0]}")
        recording = Recording(state, read_log(log), stage.window, stage.watched, stage.started)
        return Run(stage, recording, wrong)

    def _judge(self, earlier: Run, moment: Moment, state: Path, text: str) -> Run:
        """Judge the `state` that an outage of the `earlier` run has left."""
        known = [fact for fact, since in earlier.stage.facts.items() if since <= moment.position]
        action = partial(
            judge,
            situation=self._situation,
            watched=earlier.stage.watched,
            is_staggered=bool(self._counts[TRIED] % 2),
        )
        run = self._run(state, known, action)
        self._counts[TRIED] += 1
        self._counts[TORN] += run.stage.has_said("ends in an unfinished write")
        self._report(run, state, text)
        return run

    def _report(self, run: Run, state: Path, text: str) -> None:
        """Count and print what was wrong with a run that began on `state`."""
        name = f"{self._plan.situation}, {self._plan.outage}"
        if run.wrong:
            verdict, details = run.wrong.args
            self._counts[verdict] += 1
            print(f"{name}, {text}: {verdict}: {details}{self._keep(state, run)}", flush=True)
        elif self._plan.is_verbose:
            print(f"{name}, {text}: well", flush=True)

    def _keep(self, state: Path, run: Run) -> str:
        """Keep the disks as the outage has left them, and the members' messages; say where."""
        self._kept += 1
        if self._kept > MAX_KEPT:
            return ""
        folder = self._plan.report / f"{self._plan.situation}-{self._plan.outage}-{self._kept}"
        folder.parent.mkdir(parents=True, exist_ok=True)
        copy_folder(state, folder)
        (folder / "messages").write_text("\n".join([*run.stage.messages, ""]))
        return f" (kept in {folder})"
