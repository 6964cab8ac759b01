"""Three voters behind relays on loopback, which can hold back or delay Raft's messages."""

from __future__ import annotations

import queue
import socket
import struct
import threading
import time
from collections import Counter
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, NamedTuple

from dqlite_dbapi import Client, Error
from dqlite_dbapi.options import split_address
from dqlite_dbapi.wire.constants import Request
from dqlite_node import Node
from tests.support import raft
from tests.support.leaders import wait_for_tokens, wait_until_level
from tests.support.ports import listener, reserve_port
from tests.support.raw import RawClient
from tests.support.waiting import wait_until

IDS = (1, 2, 3)
MAIN, SIDE = "main", "side"


class Link(NamedTuple):
    """A connection from one member to another. `kind` is SIDE if it begins with a probe."""

    sender: int
    receiver: int
    kind: str


def _address(bound: socket.socket) -> str:
    return "{}:{}".format(*bound.getsockname())


def _shut_down(*sockets: socket.socket) -> None:
    for each in sockets:
        with suppress(OSError):
            each.shutdown(socket.SHUT_RDWR)


class Relayed(ExitStack):
    """The members 1 to 3, each with options of its own. Clients always get through.

    Messages wait on the links in `held`, and take the seconds in `delays`. `rates` limits links to
    so many bytes a second. A link in `narrow` sticks at its first piece of more than 1,400 bytes.
    `carried` counts the pieces that each link has passed on.
    """

    def __init__(self, directory: Path, *options: dict[str, Any]) -> None:
        super().__init__()
        self.held: set[Link] = set()
        self.delays: dict[Link, float] = {}
        self.rates: dict[Link, float] = {}
        self.narrow: set[Link] = set()
        self.carried: Counter[Link] = Counter()
        self.members: dict[int, Node] = {}
        self._sources: dict[Link, socket.socket] = {}
        with ExitStack() as stack:
            for number, own in zip(IDS, options, strict=True):
                outer = stack.enter_context(listener())
                stack.callback(_shut_down, outer)
                inner = _address(stack.enter_context(reserve_port()))
                threading.Thread(
                    target=self._accept, args=(outer, inner, number), daemon=True
                ).start()
                folder = directory / str(number)
                member = Node(_address(outer), folder, number, bind_address=inner, **own)
                stack.callback(member.close, handover=False)
                member.start()
                self.members[number] = member

            stack.callback(self.mend)
            self.addresses = [member.address for member in self.members.values()]
            self.client = stack.enter_context(Client(self.addresses, timeout=60))
            for number in IDS[1:]:
                self.client.add(number, self.members[number].address)
            wait_for_tokens(self.addresses)
            self.push(stack.pop_all())

    def hold(self, *pairs: tuple[int, int], kinds: tuple[str, ...] = (MAIN, SIDE)) -> None:
        """Hold back what the first member of each pair sends to the second."""
        self.held |= {Link(*pair, kind) for pair in pairs for kind in kinds}

    def disconnect(self, *links: Link) -> None:
        """End the present connections of these links. Their senders make new ones."""
        _shut_down(*(self._sources[link] for link in links))

    def mend(self) -> None:
        """Let all messages pass at once."""
        self.held.clear()
        self.delays.clear()
        self.rates.clear()
        self.narrow.clear()

    def leader_of(self, number: int) -> int:
        """Return the id of the leader that a member knows, or 0."""
        with RawClient(self.members[number].address) as client:
            return int(client.ask(Request.LEADER, 0).id)

    def settle(self) -> None:
        """Mend the links, and wait until all follow the first member and have its entries."""

        def is_led_by_first() -> bool:
            leaders = set(map(self.leader_of, IDS))
            if leaders in ({2}, {3}):
                with suppress(Error):  # on a busy machine a transfer can take too long
                    self.client.transfer(1)
            return leaders == {1}

        self.mend()
        wait_until(is_led_by_first, 120)
        wait_until_level(self.addresses)

    def _accept(self, outer: socket.socket, inner: str, number: int) -> None:
        with suppress(OSError):
            while True:
                arguments = (outer.accept()[0], inner, number)
                threading.Thread(target=self._relay, args=arguments, daemon=True).start()

    def _relay(self, source: socket.socket, inner: str, number: int) -> None:
        with source, suppress(OSError, struct.error), socket.socket() as target:
            target.connect(split_address(inner))
            for each in source, target:
                each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            start, link = source.recv(16, socket.MSG_WAITALL), None
            size, kind = struct.unpack("<8xIB3x", start)
            if kind == raft.CONNECT:
                # Each message has five words or more. The fourth is the previous index, if any.
                start += source.recv(8 * size + 32, socket.MSG_WAITALL)
                sender, first, previous = struct.unpack(f"<16xQ{8 * size - 8}xQ16xQ", start)
                is_side = first == raft.APPEND_ENTRIES and previous >= raft.LEAST_PROBE
                link = Link(sender, number, SIDE if is_side else MAIN)
                self._sources[link] = source

            answers = threading.Thread(target=self._carry, args=(target, source), daemon=True)
            answers.start()
            self._carry(source, target, link, start)
            answers.join()

    def _carry(
        self,
        source: socket.socket,
        target: socket.socket,
        link: Link | None = None,
        start: bytes = b"",
    ) -> None:
        pieces: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()
        sender = threading.Thread(target=self._send, args=(pieces, target, link), daemon=True)
        sender.start()
        with suppress(OSError):
            while data := start or source.recv(1 << 16):
                pieces.put((time.monotonic(), data))
                start = b""
        pieces.put((0, b""))
        sender.join()

    def _send(
        self,
        pieces: queue.SimpleQueue[tuple[float, bytes]],
        target: socket.socket,
        link: Link | None,
    ) -> None:
        with suppress(OSError):
            for received_at, data in iter(pieces.get, (0, b"")):
                if link:
                    while (
                        link in self.held
                        or (link in self.narrow and len(data) > 1400)
                        or time.monotonic() < received_at + self.delays.get(link, 0)
                    ):
                        time.sleep(0.005)
                    if rate := self.rates.get(link):
                        time.sleep(len(data) / rate)
                    self.carried[link] += 1
                target.sendall(data)
        _shut_down(target)
