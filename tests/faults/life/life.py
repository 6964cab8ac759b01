"""One life: rounds of a fault and some steps meanwhile, each with a check at its end."""

from __future__ import annotations

import logging
import shutil
import tempfile
import time
import traceback
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from random import Random

from tests.faults.life.application import NAMES, TICKS, WORK
from tests.faults.life.causes import COPIED, Causes
from tests.faults.life.disasters import Disaster
from tests.faults.life.faults import SiteFault
from tests.faults.life.judge import Judge
from tests.faults.life.plans import KINDS, STEPS_IN_ROUND, Plan, is_possible
from tests.faults.life.site import Site, running_site
from tests.faults.matrix.faults import Fault
from tests.faults.messages import ALARM, EXIT, log_file, logged
from tests.support.crashes import GAVE_UP, crashes

#: Messages that are findings; the second kind only while disks and files are intact.
NEVER = "Traceback|unexpected error|another cluster writes"
NOT_WITHOUT_DAMAGE = f"{ALARM}|{EXIT}|cannot checkpoint|could not keep its history"
_NO_BASE_YET = "which is being made unless"  #: no alarm, though it has the words of one
MERGED = "merged segments seen in archives"
_BESIDE = ("archive absent", "archive slow", "archive unreliable")  #: a fault of the matrix


@dataclass
class Result:
    """What became of a life. `steps`: what was done, a line each."""

    plan: Plan
    counts: Counter[str] = field(default_factory=Counter)
    faults: Counter[str] = field(default_factory=Counter)
    steps: list[str] = field(default_factory=list)
    findings: list[str] = field(default_factory=list)


def live(plan: Plan) -> Result:
    """Run a life until its first round with a finding; the report then keeps all its files."""
    result, setup = Result(plan), plan.setup
    with (
        log_file(plan.report / f"{plan.seed}.log"),
        logged(COPIED, logging.INFO) as copied,
        logged(NEVER, logging.INFO) as alarms,
        logged(NOT_WITHOUT_DAMAGE) as troubles,
        crashes() as crashed,
        tempfile.TemporaryDirectory(prefix="life-") as folder,
        running_site(Path(folder), setup, plan.seed, plan.launcher) as site,
    ):
        causes = Causes(setup.keep, copied)
        life = Life(site, causes, result)
        try:
            life.begin()
            for number, name in enumerate(islice(plan.deal(), plan.rounds), 1):
                life.round(name, is_last=number == plan.rounds)
                troubles[:] = [each for each in troubles if not causes.was_damaged(each)]
                troubles[:] = [each for each in troubles if not causes.has_lost_write(each)]
                troubles[:] = [each for each in troubles if _NO_BASE_YET not in each]
                causes.may_differ.clear()
                if KINDS[name].breaks_disks:
                    crashed[:] = [each for each in crashed if GAVE_UP not in each]
                    troubles.clear()
                if result.findings or alarms or troubles or crashed:
                    break
        except Exception as error:
            result.findings.append(f"{error!r}\n{traceback.format_exc(limit=-5)}")
        site.rig.close()
        result.findings += [*alarms, *troubles, *crashed, *site.rig.failed_stops]
        if result.findings:
            with suppress(shutil.Error):
                shutil.copytree(folder, plan.report / str(plan.seed), symlinks=True)
    return result


class Life:
    """The seed fixes the work, the faults and their victims, but not the timing."""

    def __init__(self, site: Site, causes: Causes, result: Result) -> None:
        self._site, self._causes, self._result = site, causes, result
        self._seed = result.plan.seed
        self._judge = Judge(site, causes, result.counts, result.findings)
        self._merged: set[Path] = set()

    def begin(self) -> None:
        """Write for the first time."""
        self._say(f"{self._site.setup}")
        self._check(reads_all=False)

    def round(self, name: str, *, is_last: bool) -> None:
        """Take some steps under a fault, or before a disaster; then check."""
        chance = self._chance("round")
        faults = [self._fault(name, chance)]
        first = faults[0]
        if not isinstance(first, SiteFault) and chance.random() < 0.3:
            possible = [each for each in _BESIDE if is_possible(each, self._site.setup)]
            faults.append(self._fault(chance.choice(possible), chance))
        self._say(f"round: {' and '.join(each.name for each in faults)}")
        if isinstance(first, SiteFault):
            first.prepare()
        try:
            if isinstance(first, Disaster):
                self._strike(first)
            else:
                self._steps_under(faults)
        finally:
            self._say("; ".join(note for each in faults for note in each.notes))
        if first.breaks_disks:
            self._causes.disk_full = time.time()
        self._check(reads_all=is_last or any(isinstance(each, SiteFault) for each in faults))
        if isinstance(first, SiteFault) and not self._result.findings:
            first.repair()
        self._result.faults.update(each.name for each in faults)

    def _fault(self, name: str, chance: Random) -> Fault:
        kind, seed = KINDS[name], chance.getrandbits(32)
        if issubclass(kind, SiteFault):
            return kind(self._site, self._causes, seed)
        return kind(self._site.rig, seed)

    def _strike(self, disaster: Disaster) -> None:
        for _ in range(STEPS_IN_ROUND // 2):
            self._step()
        self._check(reads_all=False)
        _suffer(disaster)
        # The archive of a new cluster counts from its first commit on, once it has a base.
        self._site.commit_to_archive(self._chance("first"))
        for _ in range(STEPS_IN_ROUND // 2):
            self._step()

    def _steps_under(self, faults: list[Fault]) -> None:
        self._causes.is_cluster_troubled = True
        pauses, ticks = self._chance("pauses"), self._chance("ticks")
        with ThreadPoolExecutor() as pool:
            pending = [pool.submit(_suffer, each) for each in faults]
            for _ in range(STEPS_IN_ROUND):
                self._step()
                wait(pending, pauses.uniform(0.0, 0.5))
            while wait(pending, 1.0 if self._causes.may_differ else 0.4).not_done:
                self._site.application.small(TICKS, ticks)
                self._site.model.note()
                if self._causes.may_differ:
                    self._judge.look(ticks)
        for each in pending:
            each.result()
        self._site.rig.wait_well()
        self._causes.is_cluster_troubled = self._causes.is_store_troubled = False
        self._causes.may_be_forked = False

    def _step(self) -> None:
        """Work on one database, commit to another, and restore a moment, all at once."""
        application, chance = self._site.application, self._chance("step")
        name, (work,) = chance.choice(NAMES), chance.choices([*WORK], [*WORK.values()])
        self._result.counts["steps"] += 1
        with ThreadPoolExecutor() as pool:
            looking = pool.submit(self._judge.look, self._chance("look"))
            ticking = pool.submit(application.small, TICKS, self._chance("tick"))
            getattr(application, work)(name, chance)
        looking.result(), ticking.result()
        self._say(
            f"  step {self._result.counts['steps']}: {work} {name}, {self._site.model.note()}"
        )
        if chance.random() < 0.3:
            application.lock()
        self._causes.look_at_messages()

    def _check(self, *, reads_all: bool) -> None:
        self._site.application.small(TICKS, self._chance("last"))
        self._site.model.note()
        self._judge.check(self._chance("check"), reads_all=reads_all)
        self._merged.update(self._site.store.folder.glob("[0-9]*/merged/[0-9]*"))
        self._result.counts[MERGED] = len(self._merged)

    def _chance(self, purpose: str) -> Random:
        return Random(f"{self._seed} {self._result.counts['steps']} {purpose}")

    def _say(self, text: str) -> None:
        logging.info("--- %s", text)
        self._result.steps.append(text)


def _suffer(fault: Fault) -> None:
    fault.round()
    fault.settle()
