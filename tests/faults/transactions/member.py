"""A member behind a proxy that calls a function at a chosen request, or at its answer."""

import selectors
import socket
from contextlib import ExitStack, closing, contextmanager, suppress
from typing import NamedTuple

import dqlite_dbapi
from dqlite_node import Node
from tests.faults.transactions.statements import MEMBER_OPTIONS, SCHEMA, SIZE_LIMITS, TIME_LIMITS
from tests.support.fakeserver import FakeServer
from tests.support.ports import reserve_port


class Proxy(FakeServer):
    """Passes bytes on. A fault gets the client's socket and the bytes; True means "answered"."""

    def __init__(self, target):
        super().__init__(self._pass_on)
        self.requests = 0
        self.faults = {}  #: by the number of the request, and whether it is due at the answer
        self._target = target

    def _pass_on(self, client):
        with (
            suppress(OSError),
            socket.create_connection(self._target) as member,
            selectors.DefaultSelector() as ready,
        ):
            for each in (client, member):
                each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                ready.register(each, selectors.EVENT_READ)

            number = 0
            while data := (source := ready.select()[0][0].fileobj).recv(1 << 20):
                source.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
                is_answer = source is member
                if not is_answer:
                    number = self.requests = self.requests + 1
                fault = self.faults.pop((number, is_answer), None)
                if not (fault and fault(client, data)):
                    (client if is_answer else member).sendall(data)


class Member(NamedTuple):
    """What the parts of the checker work on."""

    proxy: Proxy
    login: dict  #: options of `connect`
    watcher: dqlite_dbapi.Connection
    limits: list[str]  #: names of the statements that meet a limit of the member

    @property
    def url(self):
        return f"dqlite://{self.proxy.address}/checker"


@contextmanager
def running_member(directory, **options):
    """Start a member whose address is the proxy's, which therefore works with TLS too."""
    with ExitStack() as stack:
        host, port = stack.enter_context(reserve_port()).getsockname()
        proxy = stack.enter_context(Proxy((host, port)))
        options = {**MEMBER_OPTIONS, "bind_address": f"{host}:{port}", **options}
        stack.enter_context(Node(proxy.address, directory, **options))

        login = {"secret": options["secret"]} if options.get("secret") else {}
        watcher = dqlite_dbapi.connect([proxy.address], "checker", autocommit=True, **login)
        stack.enter_context(closing(watcher)).executescript(SCHEMA)
        limits = [*SIZE_LIMITS, *(TIME_LIMITS if options.get("statement_timeout") else ())]
        yield Member(proxy, login, watcher, limits)
