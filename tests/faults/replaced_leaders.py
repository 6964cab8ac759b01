"""A cluster whose leader can be replaced in many ways, mostly without its knowledge."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

from dqlite_dbapi import Client, Connection, Error, Role, connect
from dqlite_dbapi.wire.constants import Request
from dqlite_dbapi.wire.requests import encode_transfer
from dqlite_node import Node
from tests.faults.matrix.links import Links
from tests.support.netns import Network
from tests.support.raw import RawClient, Refused
from tests.support.waiting import wait_until

DATABASE = "stale"
#: The only value of `t` rises with each write, and the view `since_N` exists once it is N.
SCHEMA = """
CREATE TABLE t (v);
INSERT INTO t VALUES (0);
CREATE VIEW since_0 AS SELECT 1;
CREATE TABLE surplus (n CHECK (n >= 0));
"""
PATIENCE = 30.0  #: seconds for the cluster to recover
PAUSE = 0.02  #: seconds between two attempts


class Rig:
    """Voters and a standby, each in a network namespace. Clients always reach all of them.

    `old`, `voters` and `standby` are the leader and the others at the start of the round.
    """

    def __init__(self, network: Network, members: list[Node], stack: ExitStack) -> None:
        self.members = members
        self.addresses = [member.address for member in members]
        self.links = Links(network, len(members))
        self.acknowledged = 0  #: the value that was written last
        self.removed: Node | None = None  #: by the fault of this round
        self.separated: tuple[Node, ...] = ()  #: likewise
        stack.callback(self.links.heal)
        self.old, *self.voters, self.standby = members

    @property
    def minority(self) -> list[Node]:
        """As many other voters as can stay with `old` without giving it a quorum."""
        return self.voters[len(self.voters) // 2 + 1 :]

    def connect(self, **options: Any) -> Connection[Any]:
        return connect(self.addresses, DATABASE, autocommit=True, **options)

    def cut(self, sources: list[Node], targets: list[Node]) -> None:
        for source, target in product(sources, targets):
            self.links.cut(source.id, target.id)

    def separate(self, *few: Node) -> None:
        self.separated = few
        others = [member for member in self.members if member not in few]
        self.cut(list(few), others)
        self.cut(others, list(few))

    def try_write(self) -> bool:
        """Let a member other than `old` acknowledge a higher value; False if none of them leads."""
        value = self.acknowledged + 1
        write = f"CREATE VIEW IF NOT EXISTS since_{value} AS SELECT 1; UPDATE t SET v = {value}"
        for member in (*self.voters, self.standby):
            with suppress(Error, Refused, OSError), RawClient(member.address, DATABASE) as raw:
                raw.execute(write)
                self.acknowledged = value
                return True
        return False

    def write_elsewhere(self) -> None:
        wait_until(self.try_write, PATIENCE, PAUSE, "the old leader has no successor")

    def change(self, how: Callable[[Client], object], *, deposes: bool = True) -> None:
        """Repeat a change, if it `deposes` until another member leads: links may still be down."""
        asked = [
            m.address for m in self.voters if m is not self.removed and m not in self.separated
        ]

        def attempt() -> bool:
            with suppress(Error), Client(asked) as client:
                how(client)
                return not deposes or self.try_write()
            return False

        wait_until(attempt, PATIENCE, PAUSE, "the change has failed again and again")

    def replace(self, member: Node) -> None:
        """Make the standby a voter, and remove `member`; `settle` adds it as the standby."""

        def replace(client: Client) -> None:
            client.assign(self.standby.id, Role.VOTER)
            client.remove(member.id)

        self.removed = member
        self.change(replace, deposes=member is self.old)

    def settle(self) -> None:
        """End the fault, and wait until all members take part in their roles."""
        self.old.resume()
        self.links.heal()
        self.separated = ()
        if (back := self.removed) is not None:
            self.change(lambda to: to.add(back.id, back.address, Role.STANDBY), deposes=False)
            self.removed = None
        wait_until(self._find_roles, PATIENCE, 0.1, "the cluster has not recovered")

    def _find_roles(self) -> bool:
        with suppress(Error), Client(self.addresses) as client:
            health = client.health()
            if health.leader and all(each.takes_part for each in health.members):
                roles = {self.members[each.id - 1]: each.role for each in health.members}
                self.old = self.members[self.addresses.index(health.leader)]
                self.voters = [m for m in roles if roles[m] == Role.VOTER and m is not self.old]
                [self.standby] = [m for m in roles if roles[m] == Role.STANDBY]
                return True
        return False


@contextmanager
def running_rig(folder: Path, voters: int = 3, **options: Any) -> Iterator[Rig]:
    with ExitStack() as stack:
        network = stack.enter_context(Network(voters + 1))
        stack.enter_context(network.inside())
        node = partial(Node, insecure=True, **options)
        members = [
            stack.enter_context(
                node(f"{network.host(i)}:9001", folder / str(i), i, launcher=network.launcher(i))
            )
            for i in range(1, voters + 2)
        ]
        rig = Rig(network, members, stack)
        with Client(rig.addresses) as client:
            for member in rig.voters:
                client.add(member.id, member.address)
            client.add(rig.standby.id, rig.standby.address, Role.STANDBY)
        with closing(rig.connect()) as connection:
            connection.executescript(SCHEMA)
        rig.settle()
        for member in members:
            stack.callback(member.resume)
        yield rig


# -- faults; each lets another member lead


def freeze(rig: Rig) -> None:
    rig.old.pause()


def freeze_and_separate(rig: Rig) -> None:
    rig.old.pause()
    separate(rig)


def separate(rig: Rig) -> None:
    rig.separate(rig.old, *rig.minority)


def freeze_and_separate_with_standby(rig: Rig) -> None:
    """The members that stay together would be a majority if the standby counted."""
    rig.old.pause()
    rig.separate(rig.old, rig.standby, *rig.minority)


def cut_outgoing(rig: Rig) -> None:
    rig.cut([rig.old], [*rig.voters, rig.standby])


def transfer(rig: Rig) -> None:
    rig.change(lambda client: client.transfer(random.choice(rig.voters).id))


def cut_incoming_and_transfer(rig: Rig) -> None:
    """The successor leads within milliseconds, and the old leader does not hear of it."""
    rig.cut([*rig.voters, rig.standby], [rig.old])
    with RawClient(rig.old.address) as raw:
        raw.socket.sendall(encode_transfer(random.choice(rig.voters).id, 0))  # no wait for readers
        rig.write_elsewhere()  # the transfer ends if its client hangs up


def swap_roles(rig: Rig) -> None:
    """The standby becomes a voter, and the old leader a standby."""

    def swap(client: Client) -> None:
        client.assign(rig.standby.id, Role.VOTER)
        client.assign(rig.old.id, Role.STANDBY)

    rig.change(swap)


def swap_roles_unnoticed(rig: Rig) -> None:
    freeze_and_separate(rig)
    rig.write_elsewhere()
    swap_roles(rig)


def remove_leader(rig: Rig) -> None:
    rig.replace(rig.old)


def remove_leader_unnoticed(rig: Rig) -> None:
    freeze_and_separate(rig)
    rig.write_elsewhere()
    remove_leader(rig)


def freeze_and_separate_with_removed(rig: Rig) -> None:
    """The members that stay together were a majority until one of them was removed."""
    rig.replace(rig.voters[0])
    rig.old.pause()
    rig.separate(rig.old, rig.voters[0], *rig.minority)


def _freeze_in_assignment(rig: Rig, member: Node, role: Role) -> None:
    """The old leader begins a change that it cannot commit, and goes by the new roles."""
    rig.separate(rig.old, rig.standby, *rig.minority)
    with RawClient(rig.old.address) as raw:
        raw.send(Request.ASSIGN, member.id, role)
        time.sleep(PAUSE)
        rig.old.pause()


def freeze_in_promotion(rig: Rig) -> None:
    """Half of the new voters stay together."""
    _freeze_in_assignment(rig, rig.standby, Role.VOTER)


def freeze_in_demotion(rig: Rig) -> None:
    """Half of the remaining voters stay together."""
    _freeze_in_assignment(rig, rig.voters[0], Role.STANDBY)


FAULTS: tuple[Callable[[Rig], None], ...] = (
    *(freeze, freeze_and_separate, separate, freeze_and_separate_with_standby, cut_outgoing),
    *(transfer, cut_incoming_and_transfer, swap_roles, swap_roles_unnoticed),
    *(remove_leader, remove_leader_unnoticed, freeze_and_separate_with_removed),
    *(freeze_in_promotion, freeze_in_demotion),
)
