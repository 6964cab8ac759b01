"""What administrators do: other members, another program, other certificates."""

from __future__ import annotations

from dqlite_dbapi import OperationalError
from tests.faults.matrix.expected import NO_ERROR
from tests.faults.matrix.faults.base import Fault
from tests.faults.matrix.rig import CERTIFICATES, OPEN
from tests.support.plain import plain

SOON = 15.0  #: seconds after which a member that takes no part is not waited for


class RestartLeader(Fault):
    """The leader hands over, stops and starts again, as in a deploy."""

    name = "restart leader"
    expected = NO_ERROR
    hold = (0.0, 0.5)

    def inflict(self) -> str:
        leader = self.rig.leader()
        self.rig.hosts[leader].stop()
        return f"{self.name}: {leader}"


class MembershipChange(Fault):
    """A member leaves for good and another takes its place, or leadership is passed on."""

    name = "membership change"
    expected = NO_ERROR
    hosts = 5
    hold = (0.2, 1.0)

    def inflict(self) -> str:
        if self.chance.random() < 0.3:
            try:
                with self.rig.client() as client:
                    client.transfer()
            except OperationalError as error:  # a voter may not be ready to lead
                return f"{self.name}: no other leader: {error}"
            return f"{self.name}: another leader"
        number = self.often_the_leader()
        host = self.rig.hosts[number]
        member = host.node.id
        host.stop()
        with self.rig.client(20.0) as client:
            client.remove(member)
        host.wipe()
        return f"{self.name}: {number} is replaced"


class EngineUpgrade(Fault):
    """Members that another program hosts are replaced by ours, one after the other.

    libdqlite by itself may never take part again when it loses its office while it commits some MB:
    such a member is the next to be replaced, as upgrade.md says.
    """

    name = "engine upgrade"
    security = OPEN  # libdqlite by itself has neither logins nor TLS
    #: For a DELETE of `serial`, whose trigger uses a full-text table: see
    #: native/member/statements/README.md.
    hazards = ("no such table: parent",)
    hold = (0.0, 0.5)

    def __init__(self, *arguments: object) -> None:
        super().__init__(*arguments)  # type: ignore[arg-type]
        self._old = self.sample(self.hosts)

    @staticmethod
    def launcher() -> tuple[str, ...]:
        return plain()

    @property
    def is_done(self) -> bool:
        return not self._old

    def settle(self) -> None:
        try:
            self.rig.wait_well(SOON)
        except TimeoutError:
            lost = self._lost()
            if not lost:
                super().settle()
                return
            self.notes.append(f"{self.name}: {lost} takes no part any more")
            self._old = [number for number in self._old if number not in lost] + lost

    def _lost(self) -> list[int]:
        """Numbers of old members that respond, but take no part; all, if nobody leads any more."""
        with self.rig.client() as client:
            health = client.health()
        lost = {
            member.address
            for member in health.members
            if member.reachable and not (member.takes_part and health.leader)
        }
        return [number for number in self._old if self.rig.addresses[number] in lost]

    def inflict(self) -> str:
        number = self._old.pop() if self._old else self.chance.randrange(self.hosts)
        host = self.rig.hosts[number]
        host.stop()
        host.launcher = ()
        return f"{self.name}: {number}"


class RollingCertificates(Fault):
    """New pairs for all, a restart of one member, and sometimes another authority.

    As the manual advises, all members restart before the old authority is removed.
    """

    name = "rolling certificates"
    expected = NO_ERROR
    security = CERTIFICATES
    hold = (0.0, 0.5)

    def inflict(self) -> str:
        rotation = self.rig.rotation
        assert rotation is not None
        number, changes_authority = self.chance.randrange(self.hosts), self.chance.random() < 0.3
        if changes_authority:
            rotation.new_authority(self._restart_all)
        else:
            rotation.new_pairs()
        self.rig.hosts[number].stop()
        what = "authority" if changes_authority else "pairs"
        return f"{self.name}: new {what}, {number} restarts"

    def _restart_all(self) -> None:
        for host in self.rig.members:
            host.stop()
            host.start()
            self.settle()
