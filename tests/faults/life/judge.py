"""Compares what a cluster, its archive and its directories give with the model."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from random import Random

from dqlite_dbapi import Error
from dqlite_dbapi.snapshot import dump
from tests.faults.life.application import LEDGER, NAMES, TICKS, patiently
from tests.faults.life.causes import Causes
from tests.faults.life.model import Content, Moment, read, read_file
from tests.faults.life.restores import FORKED, Source
from tests.faults.life.site import OPEN, Site
from tests.faults.matrix.rig import PATIENCE, Host
from tests.support.waiting import wait_until

EXACT, REFUSED, WARNED, WRONG = "restored exactly", "refused", "warned", "wrong"
BY_COMMAND = 0.04  #: the share of the restores that run `dqlite-py`
_RECENT = 15  #: moments
_NO_DATABASE = 1002


class Judge:
    """Counts restores by their outcome, and collects findings."""

    def __init__(
        self, site: Site, causes: Causes, counts: Counter[str], findings: list[str]
    ) -> None:
        self._site, self._causes = site, causes
        self._counts, self._findings = counts, findings
        self._archived = 0  # number of moments that the archive has to have by now

    def look(self, chance: Random) -> None:
        """Restore an earlier moment, whatever else is going on."""
        # A restore from members takes many connections, and so much longer with TLS.
        share = 0.35 if self._site.setup.security == OPEN else 0.15
        moments = self._site.model.moments
        if chance.random() < (0.7 if self._causes.may_differ else share):
            self._from_cluster(_pick(self._since_founding(), chance), chance)
        elif chance.random() < 0.25:
            self._from_archive(moments[-1], chance)
        else:
            self._from_archive(_pick(moments[: self._archived], chance), chance)

    def check(self, chance: Random, *, reads_all: bool) -> None:
        """Compare everything, while the cluster is well and nothing is written.

        `reads_all`: also run `history --check`.
        """
        site = self._site
        self._check_copies()
        site.wait_archived()
        moments = site.model.moments
        new, self._archived = moments[self._archived :], len(moments)
        now, listed = moments[-1].as_now, site.archive.listed(moments)
        tried = [now, chance.choice(new), *listed[:1], _pick(moments, chance)]
        refused = [each for each in tried if not self._from_archive(each, chance)]
        self._check_history(site.archive, refused, reads_all=reads_all)
        self._from_cluster(_pick([*self._since_founding(), now], chance), chance)
        damaged = {each.folder for each in self._causes.damage}
        chosen = chance.choice(site.rig.members)
        for host in site.rig.members:
            if host is chosen or host.directory in damaged:
                tried = [chance.choice([now, moments[-1]]), _pick(self._since_founding(), chance)]
                refused = [each for each in tried if not self._from_directory(host, each, chance)]
                self._check_history(Source(str(host.directory)), refused, reads_all=reads_all)

    def _from_directory(self, host: Host, moment: Moment, chance: Random) -> bool:
        if refusal := self._restore(Source(str(host.directory)), "a directory", moment, chance):
            cause = self._causes.in_members(moment, refusal, [host])
            self._refused(host.directory, moment, refusal, cause)
        return not refusal

    def _from_cluster(self, moment: Moment, chance: Random) -> None:
        rig = self._site.rig
        if refusal := self._restore(Source.cluster(rig), "the members", moment, chance):
            cause = self._causes.in_members(moment, refusal, rig.members)
            self._refused("the cluster", moment, refusal, cause)

    def _from_archive(self, moment: Moment, chance: Random) -> bool:
        archive = self._site.archive
        if refusal := self._restore(archive, "the archive", moment, chance):
            cause = self._causes.in_archive(moment, refusal, archive.url)
            self._refused("the archive", moment, refusal, cause)
        return not refusal

    def _restore(self, source: Source, kind: str, moment: Moment, chance: Random) -> str:
        """Restore one of the databases, and count the result; return the message of a refusal."""
        name = LEDGER if self._causes.may_differ else chance.choice([*NAMES, TICKS, LEDGER])
        by_command = chance.random() < BY_COMMAND
        found, refusal, warning = source.restore(name, moment, by_command=by_command)
        if FORKED in refusal and self._causes.may_be_forked:
            main = replace(source, url=f"{source.url}/branch-0")
            found, refusal, warning = main.restore(name, moment, by_command=by_command)
        if refusal:
            return refusal
        may_be_late = source is self._site.archive and moment.number >= self._archived
        if found == moment.contents.get(name):
            self._counts.update([EXACT, f"{EXACT} from {kind}"])
        elif cause := self._causes.in_warning(name, warning, may_be_late=may_be_late):
            self._counts.update([WARNED, f"{WARNED} of {cause}"])
        else:
            self._counts[WRONG] += 1
            what = f"{self._site.model.describe(name, found)} for {name} at {moment}"
            self._findings.append(f"{source.url} gives {what}: {warning or 'no warning'}")
        return ""

    def _refused(self, source: object, moment: Moment, refusal: str, cause: str) -> None:
        self._counts.update([REFUSED, f"{REFUSED} for {cause or 'no reason'}"])
        if not cause:
            self._findings.append(f"{source} refuses {moment} without a reason: {refusal}")

    def _since_founding(self) -> list[Moment]:
        return [each for each in self._site.model.moments if each.at > self._causes.founded]

    def _check_history(self, source: Source, refused: list[Moment], *, reads_all: bool) -> None:
        """`history --check` has to fail if listed moments were refused, and only for damage."""
        refused = refused and source.listed(refused)
        if not refused and not reads_all:
            return
        problem, what = source.check(), f"history --check of {source.url}"
        self._counts["runs of history --check"] += 1
        if refused and not problem:
            self._findings.append(f"{what} passes, but {refused[0]} is listed and refused")
        if problem and not self._causes.names_damage(problem):
            self._findings.append(f"{what} fails without a reason: {problem}")

    def _check_copies(self) -> None:
        """The leader and each member have the model's rows, and no database that was removed."""
        site = self._site
        for name, wanted in site.model.moments[-1].contents.items():
            connection = site.application.connection(name)
            found = patiently(lambda connection=connection: read(connection))
            assert found == wanted, f"the leader has {site.model.describe(name, found)} for {name}"
            for host in site.rig.members:
                self._wait_for_copy(host, name, wanted)

    def _wait_for_copy(self, host: Host, name: str, wanted: Content) -> None:
        path, found = self._site.folder / "dump.db", list[Content]()

        def is_right() -> bool:
            path.unlink(missing_ok=True)  # a member that is behind replaces no file
            try:
                with self._site.rig.client() as client:
                    dump(client, path, name, address=host.address, verify=False)
                found.append(read_file(path) or "an empty backup")
            except Error as error:
                found.append(None if error.code == _NO_DATABASE else repr(error))
            return found[-1] == wanted

        def failure() -> str:
            return f"{host.address} has {self._site.model.describe(name, found[-1])} for {name}"

        wait_until(is_right, PATIENCE, 0.1, failure)


def _pick(moments: list[Moment], chance: Random) -> Moment:
    """Choose a moment; mostly a recent one, which more sources still have."""
    return chance.choice(moments[-_RECENT:] if chance.random() < 0.7 else moments)
