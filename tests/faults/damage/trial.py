"""Damages one file at a time, and tries each way to read it."""

from __future__ import annotations

import tempfile
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from time import monotonic, sleep
from typing import NamedTuple

from dqlite_dbapi import Error, connect
from dqlite_node.data.directory.file_names import LAST_ARCHIVE_FILE
from tests.faults.damage.specimen import SETUP, prepare
from tests.faults.life.application import is_transient
from tests.faults.life.files import Damage, damage, kinds_in
from tests.faults.life.model import Moment, read
from tests.faults.life.restores import Outcome, Source
from tests.faults.life.site import Site, running_site
from tests.faults.matrix.rig import PATIENCE
from tests.faults.messages import log_file
from tests.support.crashes import crashes

FLIPS, CUTS = "flips", "cuts"
RIGHT, NAMED, UNNAMED, WRONG = "right rows", "names the file", "other failure", "wrong rows"


class Share(NamedTuple):
    """Of the `flips` and `cuts` in each kind of file, every `lanes`-th; lanes take turns to begin.

    `kinds`: only those whose name contains this text.
    """

    seed: int
    flips: int
    cuts: int
    report: Path
    kinds: str = ""
    lane: int = 0
    lanes: int = 1


@dataclass
class Result:
    """`counts`: by kind of file, the flips, the cuts, and the outcomes of all reads."""

    counts: dict[str, Counter[str]] = field(default_factory=dict)
    findings: list[str] = field(default_factory=list)


def run(share: Share) -> Result:
    """Make a directory and an archive, and try a share of the damage on them."""
    with (
        log_file(share.report / f"{share.lane}.log"),
        tempfile.TemporaryDirectory(prefix="damage-") as folder,
        running_site(Path(folder), SETUP, share.seed) as site,
    ):
        trial = Trial(site, prepare(site, has_whole_log=(share.seed + share.lane) % 3 == 0))
        trial.run(share)
    return trial.result


class Trial:
    """Has a stopped member, its archive, and the databases and moments to ask them for."""

    def __init__(self, site: Site, wanted: list[tuple[str, Moment]]) -> None:
        self.result = Result()
        self._site, self._wanted = site, wanted
        (self._host,) = site.rig.members
        for record in self._host.directory.rglob(LAST_ARCHIVE_FILE):  # or it would keep archiving
            record.unlink()
        self._host.back_up()
        site.rig.node_options.update(archive=None, archive_key=None)  # it has to stay as it is

    def run(self, share: Share) -> None:
        """Read the intact files, and then the damaged ones."""
        places = {"archive": self._site.store.folder, "directory": self._host.directory}
        for place, folder in places.items():
            for what, outcome, text in self._reads(place, None):
                assert outcome == RIGHT, f"without damage, {what}: {text}"
            self._host.put_back()
            for turn, (kind, names) in enumerate(kinds_in(folder).items(), share.lane):
                if share.kinds in f"{place}: {kind}":
                    for number in range(turn % share.lanes, share.flips + share.cuts, share.lanes):
                        chance = Random(f"{share.seed} {kind} {number}")
                        cuts = number >= share.flips
                        done = damage(folder, chance.choice(names), chance, cuts=cuts)
                        self._try(place, kind, done, CUTS if cuts else FLIPS)

    def _try(self, place: str, kind: str, done: Damage, how: str) -> None:
        counts = self.result.counts.setdefault(f"{place}: {kind}", Counter())
        reads = list(self._reads(place, done))
        counts.update([how, *(outcome for _, outcome, _ in reads)])
        # One finding for each outcome, since most reads fail alike.
        for outcome, text in {outcome: f"{what}: {text}" for what, outcome, text in reads}.items():
            if outcome in (UNNAMED, WRONG):
                self.result.findings.append(f"{done}: {outcome}: {text}")
        done.undo() if place == "archive" else self._host.put_back()

    def _reads(self, place: str, done: Damage | None) -> Iterator[tuple[str, str, str]]:
        """Yield what was read, the outcome, and what to say about it."""
        site, now = self._site, self._site.model.moments[-1].as_now
        source = site.archive if place == "archive" else Source(str(self._host.directory))
        restores = [(name, at, source.restore(name, at)) for name, at in self._wanted]
        restores.append(("a", now, source.restore_all("a", now)))
        for name, moment, outcome in restores:
            yield f"restore of {name} at {moment}", *self._judged(outcome, name, moment, done)
        if problem := source.check():
            yield "history --check", _refusal(problem, done), problem
        else:
            is_refused = any(outcome.refusal for _, _, outcome in restores)
            yield "history --check", UNNAMED if is_refused else RIGHT, "passes, but restores fail"
        for name, outcome in self._start() if place == "directory" else ():
            yield f"start, {name}", *self._judged(outcome, name, now, done)

    def _judged(
        self, outcome: Outcome, name: str, moment: Moment, done: Damage | None
    ) -> tuple[str, str]:
        if outcome.refusal:
            return _refusal(outcome.refusal, done), outcome.refusal
        if outcome.content == moment.contents[name]:
            return RIGHT, ""
        return WRONG, self._site.model.describe(name, outcome.content)

    def _start(self) -> list[tuple[str, Outcome]]:
        """Start the member, and read all its databases."""
        names = [name for name, content in self._site.model.moments[-1].contents.items() if content]
        with crashes() as crashed:
            try:
                self._host.start()
                outcomes = [(name, self._read(name)) for name in names]
                self._host.kill()
            except Error as error:
                outcomes = [("the member", Outcome(refusal=str(error)))]
        return outcomes + [("a crash", Outcome(refusal=each)) for each in crashed]

    def _read(self, name: str) -> Outcome:
        """Read a database. An error counts together with what the member says about itself."""
        give_up = monotonic() + PATIENCE / 4
        while True:
            try:
                with closing(connect(self._host.address, name, timeout=1.0)) as connection:
                    found = read(connection)
                if not isinstance(found, str):
                    return Outcome(found)
                problem, is_final = found, True
            except Error as error:
                problem, is_final = str(error), not is_transient(error)
            trouble = self._host.node.trouble
            if (is_final and trouble) or "damaged" in trouble or monotonic() > give_up:
                return Outcome(refusal=f"{problem}; the member's trouble: {trouble}")
            sleep(0.05)


def _refusal(text: str, done: Damage | None) -> str:
    return NAMED if done is not None and done.is_named_in(text) else UNNAMED
