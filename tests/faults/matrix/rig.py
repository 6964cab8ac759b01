"""Hosts of an application that faults can hurt: each in a network namespace, or on loopback."""

from __future__ import annotations

import os
import secrets
import shutil
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from pathlib import Path
from time import monotonic, sleep
from typing import Any
from unittest.mock import patch

from dqlite_dbapi import Client, Error, Role
from dqlite_node import App, Node, NodeError, NodeNotRunningError
from dqlite_node.channel import SERVING
from dqlite_node.cluster.roles import Targets
from dqlite_node.local_cluster import reserve_port
from tests.faults.deltas import DeltaCount
from tests.faults.matrix.links import Links
from tests.support.disks import Disks
from tests.support.interposer import Interposer
from tests.support.netns import Network
from tests.support.rotation import Rotation

#: Members keep the last 8192 entries of their log. With `copies` these take up to 1.1 GB.
LARGE_DISK = 2 << 30
DATABASE = "matrix"
READY = 60.0
PATIENCE = 60.0  #: seconds for members to be well after a fault
RESTARTS = 1000  #: within a minute, since faults may end members often
INTERVAL = 2.0  #: seconds between a leader's looks at the members' roles
SECRET, CERTIFICATES, OPEN = "secret", "certificates", "open"


class NotWell(TimeoutError):
    """The cluster has not recovered from a fault."""


class Host:
    """A machine that runs the application, or is down; `launcher` is for its next start."""

    def __init__(self, rig: Rig, number: int, directory: Path, address: str) -> None:
        self.directory, self.address = directory, address
        self._backup = directory.with_name(f"{directory.name} copy")
        self.launcher: tuple[str, ...] = ()
        self._rig, self._number = rig, number
        self._app: App | None = None

    @property
    def node(self) -> Node:
        """The member, while the host is up."""
        assert self._app is not None, f"{self.address} is down"
        return self._app.node

    @property
    def is_up(self) -> bool:
        """Whether the application runs."""
        return self._app is not None

    def start(self) -> None:
        """Run the application, as its machine would."""
        if self._app is not None:
            return
        rig = self._rig
        app = App(
            self.directory,
            self.address,
            [host.address for host in rig.members],
            voters=rig.voters,
            adjust_interval=INTERVAL,
            tls=rig.rotation.members.files if rig.rotation else None,
            launcher=(*rig.wrapper, *self.launcher),
            restart=RESTARTS,
            **rig.node_options,
        )
        with rig.inside(self._number):
            app.start()
        self._app = app

    def ready(self) -> None:
        """Wait until it has its part in the cluster."""
        assert self._app is not None, f"{self.address} is down"
        self._app.ready(READY)

    def stop(self) -> None:
        """Hand over and stop, as an administrator would."""
        self._end(10.0)

    def kill(self) -> None:
        """Lose power."""
        with suppress(NodeNotRunningError):
            self.node.kill()
        self._end(0)

    def pause(self) -> None:
        """Freeze the member."""
        with suppress(NodeNotRunningError):
            self.node.pause()

    def resume(self) -> None:
        """Let it go on."""
        with suppress(NodeNotRunningError):
            self.node.resume()

    def wipe(self) -> None:
        """Lose the data of a host that is down."""
        assert self._app is None, f"{self.address} is up"
        shutil.rmtree(self.directory, ignore_errors=True)

    def back_up(self) -> None:
        """Copy the data of a host that is down."""
        assert self._app is None, f"{self.address} is up"
        shutil.rmtree(self._backup, ignore_errors=True)
        shutil.copytree(self.directory, self._backup)

    def put_back(self) -> None:
        """Replace the data of a host that is down by the copy."""
        self.wipe()
        shutil.copytree(self._backup, self.directory, dirs_exist_ok=True)  # it may be a volume

    def trouble(self) -> str:
        """What is wrong with it by itself; "" if nothing is."""
        if self._app is None:
            return "down"
        status = self._app.node.status
        return "" if status == SERVING else status

    def close(self) -> None:
        """Stop at once, whatever state it is in."""
        self._end(0)

    def _end(self, handover_timeout: float) -> None:
        if self._app is None:
            return
        app, self._app = self._app, None
        try:
            with self._rig.inside(self._number):
                app.close(handover_timeout)
        except NodeError as error:
            self._rig.failed_stops.append(str(error))


class Rig:
    """Hosts and, if they have a network, the links between them and to the clients.

    Hosts are numbered from 0 here, and from 1 in network and links. `present` has the numbers of
    those that belong to the cluster now; clients know the addresses of all.
    """

    def __init__(
        self, network: Network | None, folder: Path, addresses: list[str], voters: int
    ) -> None:
        self._network = network
        self._links = network and Links(network, len(addresses))
        self.voters = voters
        self.disks: Disks | None = None
        self.rotation: Rotation | None = None
        self.login: dict[str, Any] = {}  #: user and password of clients, if members have a secret
        self.interposer: Interposer | None = None
        self.present = list(range(len(addresses)))
        self.is_founded = False  #: whether the cluster has ever been well
        self.node_options: dict[str, Any] = {}
        self.wrapper: tuple[str, ...] = ()  #: goes before the `launcher` of each host
        self.failed_stops: list[str] = []  #: of members that crashed while they stopped, or hung
        self.deltas = DeltaCount()
        self.addresses = addresses
        self.hosts = [
            Host(self, number, folder / f"host{number}", address)
            for number, address in enumerate(self.addresses)
        ]

    @property
    def members(self) -> list[Host]:
        """The hosts that belong to the cluster now."""
        return [self.hosts[number] for number in self.present]

    @property
    def links(self) -> Links:
        """The links, which hosts on loopback do not have."""
        assert self._links is not None, "the hosts are on loopback"
        return self._links

    def inside(self, number: int) -> AbstractContextManager[None]:
        """Move this thread to the network of a host."""
        return self._network.inside(number + 1) if self._network else nullcontext()

    @contextmanager
    def visitor(self) -> Iterator[None]:
        """Run the block on a client's machine, which loses its power at the end of the block."""
        assert self._network is not None, "the hosts are on loopback"
        number = len(self.hosts) + 1
        self._network.heal(number)
        with self._network.inside(number):
            yield
        self._network.cut(number)

    @property
    def options(self) -> dict[str, Any]:
        """Options for clients to connect with."""
        return self.rotation.clients.files.client_options if self.rotation else self.login

    @property
    def poll_interval(self) -> float:
        """Seconds between two requests for the status; logins take much processor time."""
        return 0.2 if self.rotation or "DQLITE_SECRET" in os.environ else 0.1

    @property
    def pasts(self) -> list[str]:
        """The places from which databases can be restored: the archive, and each host's history."""
        archive = [self.node_options["archive"]] if "archive" in self.node_options else []
        return [*map(str, archive), *(str(host.directory) for host in self.members)]

    def client(self, timeout: float = 5.0) -> Client:
        """A cluster client that knows all hosts, with the rights of a member."""
        options = self.rotation.members.files.client_options if self.rotation else {}
        return Client(self.addresses, timeout=timeout, **options)

    def add_user(self) -> None:
        """Let clients log in as an ordinary user, if the members have a secret."""
        if "DQLITE_SECRET" in os.environ:
            with self.client(READY) as client:
                self.login = {"user": "matrix", "password": client.add_user("matrix")}

    def leader(self) -> int:
        """Number of the host that leads; waits for one."""
        with self.client(20.0) as client:
            return self.addresses.index(client.leader())

    def together(self, action: Callable[[Host], None], numbers: Sequence[int]) -> None:
        """Do it to several hosts at the same moment."""
        with ThreadPoolExecutor(len(numbers)) as pool:
            pending = [pool.submit(action, self.hosts[number]) for number in numbers]
        for each in pending:
            each.result()

    def trouble(self, *, expected: str = "") -> str:
        """What keeps the cluster from being well; "" if nothing does.

        `expected`: words of a trouble that members may report.
        """
        hosts = self.members
        found = [f"{host.address} {trouble}" for host in hosts if (trouble := host.trouble())]
        if found:
            return ", ".join(found)
        try:
            with self.client(2.0) as client:
                health = client.health(2.0)
        except Error as error:
            return repr(error)
        self.deltas.add(health)
        voters = [member for member in health.members if member.role == Role.VOTER]
        followed = {member.follows for member in voters}  # standbys do not tell
        reports = [member.trouble for member in health.members if member.trouble]
        is_excused = expected and health.is_complete and all(expected in e for e in reports)
        if not (health.is_healthy or is_excused) or len(health.members) != len(hosts):
            return f"not healthy: {health.warnings}, members {len(health.members)}"
        if followed != {health.leader}:
            return f"they follow {followed}"
        if any(member.role == Role.SPARE for member in health.members):
            return "a member is a spare, and has no copy"
        wanted = Targets(self.voters).voters_of(len(hosts))
        return "" if len(voters) == wanted else f"{len(voters)} voters"

    def missing(self) -> list[str]:
        """Addresses of the members that do not serve, or take no part."""
        taking_part = set()
        with suppress(Error), self.client() as client:
            taking_part = {each.address for each in client.health(5.0).members if each.takes_part}
        return [
            host.address
            for host in self.members
            if host.trouble() or host.address not in taking_part
        ]

    def wait_well(self, timeout: float = PATIENCE, *, expected: str = "") -> None:
        """Wait until all hosts serve, follow one leader and have their roles; else NotWell."""
        deadline = monotonic() + timeout
        while trouble := self.trouble(expected=expected):
            if monotonic() > deadline:
                raise NotWell(f"not well after {timeout:g} s: {trouble}")
            sleep(self.poll_interval)
        self.is_founded = True

    def close(self) -> None:
        """Undo what is done to links and stop all hosts."""
        if self._links is not None:
            self._links.heal()
        self.together(Host.close, range(len(self.hosts)))


def _environment(security: str) -> dict[str, str]:
    """Members, commands and the judges' clients take the secret from the environment."""
    others = {name: it for name, it in os.environ.items() if not name.startswith("DQLITE_SECRET")}
    return others | ({"DQLITE_SECRET": secrets.token_hex(32)} if security == SECRET else {})


@contextmanager
def running_rig(
    folder: Path,
    launcher: tuple[str, ...] = (),
    *,
    count: int = 3,
    voters: int = 3,
    founders: int | None = None,
    port: int = 9001,
    needs: Sequence[str] = (),
    security: str | None = None,
    is_local: bool = False,
    wrapper: tuple[str, ...] = (),
    disk_size: int = LARGE_DISK,
    **node_options: Any,
) -> Iterator[Rig]:
    """A cluster that is well, reachable from this thread.

    `founders`: how many of the hosts are started, by default all. `needs`: "disks", "archive",
    "interposer". `security`: None keeps a secret that the environment has. With `is_local` the
    hosts are on free ports of loopback, which needs no root rights. `wrapper`: see `Rig`.
    `disk_size`: bytes of each of the "disks".
    """
    with ExitStack() as stack:
        if security:
            stack.enter_context(patch.dict(os.environ, _environment(security), clear=True))
        if is_local:
            network = None
            places = [stack.enter_context(reserve_port()).getsockname() for _ in range(count)]
        else:
            network = stack.enter_context(Network(count + 1))  # the last one for `visitor`
            stack.enter_context(network.inside())
            places = [(network.host(number + 1), port) for number in range(count)]
        rig = Rig(network, folder, ["{}:{}".format(*place) for place in places], voters)
        rig.node_options, rig.wrapper = node_options, wrapper
        if network and security not in (SECRET, CERTIFICATES):
            node_options["insecure"] = True
        if "archive" in needs:
            node_options["archive"] = folder / "archive"
            node_options["archive"].mkdir(parents=True)
        if "disks" in needs:
            rig.disks = Disks([host.directory for host in rig.hosts], stack, disk_size)
        if security == CERTIFICATES:
            (folder / "certificates").mkdir(parents=True)
            hosts = sorted({host for host, _ in places})
            rig.rotation = Rotation(folder / "certificates", hosts)
            rig.rotation.new_authority()
        if "interposer" in needs:
            (folder / "interposer").mkdir(parents=True)
            rig.interposer = Interposer(folder / "interposer")
            rig.wrapper += rig.interposer.launcher
        for host in rig.hosts:
            host.launcher = launcher
        stack.callback(rig.close)
        rig.present = rig.present[:founders]
        if rig.present:
            rig.together(Host.start, rig.present)
            rig.together(Host.ready, rig.present)
            rig.wait_well()
            rig.add_user()
        yield rig
