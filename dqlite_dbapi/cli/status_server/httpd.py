"""A small HTTP server: a few fixed pages and forms, with strict limits."""

from __future__ import annotations

import os
import socket
import threading
import time
from collections.abc import Callable, Mapping
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple
from urllib.parse import parse_qsl

from dqlite_dbapi.errors import InterfaceError
from dqlite_dbapi.options import is_loopback
from dqlite_dbapi.util.escaping import get_logger

_log = get_logger("dqlite_dbapi.cli")
_IDLE_TIMEOUT = 5.0  # seconds
_MAX_CONNECTIONS = 32
_MAX_PATH = 1024
_MAX_FORM = 1024  # bytes
#: The page may load only this server's script and style, and send requests only to it.
_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:;"
    " base-uri 'none'; form-action 'self'; frame-ancestors 'none'"
)
_HEADERS = {
    "Content-Security-Policy": _POLICY,
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
    "Referrer-Policy": "no-referrer",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Cache-Control": "no-store",
    "Connection": "close",
}


class HttpResponse(NamedTuple):
    """Body, content type and status of a response. `location`: for a redirect."""

    body: bytes
    content_type: str = "text/plain; charset=utf-8"
    status: int = HTTPStatus.OK
    location: str = ""


Routes = Mapping[str, Callable[[], HttpResponse]]
#: For each path to which a form can be sent, the function that takes its fields.
Forms = Mapping[str, Callable[[Mapping[str, str]], HttpResponse]]


_WRONG_HOST = HttpResponse(b"wrong host\n", status=HTTPStatus.MISDIRECTED_REQUEST)


class HttpHandler(BaseHTTPRequestHandler):
    """Responds to one request and closes the connection."""

    timeout = _IDLE_TIMEOUT
    server: HttpServer

    def do_GET(self) -> None:
        """Send the response for the path."""
        path = self.path.partition("?")[0]
        route = self.server.routes.get(path)
        if len(self.path) > _MAX_PATH or route is None:
            self._send(HttpResponse(b"no such page\n", status=HTTPStatus.NOT_FOUND))
        elif not self._is_host_allowed():
            self._send(_WRONG_HOST)
        else:
            self._send(route())

    do_HEAD = do_GET

    def do_POST(self) -> None:
        """Hand a form to its function."""
        form = self.server.forms.get(self.path)
        size = self.headers.get("Content-Length", "")
        if form is None:
            self.send_error(HTTPStatus.NOT_IMPLEMENTED)
        elif not self._is_host_allowed():
            self._send(_WRONG_HOST)
        elif not size.isdecimal() or int(size) > _MAX_FORM:
            self.send_error(HTTPStatus.REQUEST_ENTITY_TOO_LARGE)
        else:
            body = self.rfile.read(int(size)).decode("latin-1")
            self._send(form(dict(parse_qsl(body))))

    def _is_host_allowed(self) -> bool:
        """Check the Host header, if the server listens on a loopback address.

        Another site could point a DNS name at 127.0.0.1, and then read this page in a browser. That
        request has the site's name in its Host header.
        """
        host = self.headers.get("Host", "")
        if not self.server.is_loopback_only or not host:
            return True
        try:
            return is_loopback(host)
        except InterfaceError:
            return False

    def _send(self, response: HttpResponse, **extra: str) -> None:
        self.send_response(response.status)
        headers = {"Content-Type": response.content_type, "Content-Length": str(len(response.body))}
        if response.location:
            headers["Location"] = response.location
        for name, value in {**headers, **_HEADERS, **extra}.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(response.body)

    def send_error(self, code: int, message: str | None = None, explain: str | None = None) -> None:
        """Refuse a request. Pages take GET and HEAD only."""
        del message, explain
        if code == HTTPStatus.NOT_IMPLEMENTED:
            refusal = HttpResponse(b"read only\n", status=HTTPStatus.METHOD_NOT_ALLOWED)
            self._send(refusal, Allow="GET, HEAD")
        else:
            self._send(HttpResponse(b"bad request\n", status=code))

    def version_string(self) -> str:
        """Return the Server header, without a version."""
        return "dqlite-py"

    def log_message(self, format: str, *args: Any) -> None:  # noqa: A002 - the base class's name
        """Log at DEBUG, since the page requests itself every second."""
        _log.debug("%s %s", self.address_string(), format % args)


class HttpServer(ThreadingHTTPServer):
    """Serves pages and forms, with limits on the number of connections and on the time of each."""

    daemon_threads = True
    block_on_close = False

    def __init__(
        self,
        host: str,
        port: int,
        routes: Routes,
        forms: Forms | None = None,
        *,
        lifetime: float = 10.0,
    ) -> None:
        """Listen at `host`; port 0 takes a free port. Raises `OSError` if that fails.

        Every connection is closed after `lifetime` seconds at the latest.
        """
        self.routes = routes
        self.forms = forms or {}
        self._lifetime = lifetime

        resolved = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        self.address_family, _, _, _, address = resolved[0]
        self._lock = threading.Lock()
        self._open: dict[socket.socket, float] = {}
        super().__init__((str(address[0]), int(address[1])), HttpHandler)
        self.is_loopback_only = is_loopback(str(address[0]))

    @property
    def url(self) -> str:
        """The URL for a browser."""
        host, port = self.server_address[:2]
        name = f"[{host!s}]" if self.address_family == socket.AF_INET6 else str(host)
        return f"http://{name}:{port}/"

    def server_bind(self) -> None:
        """Bind without a DNS lookup of this machine's name, which may take long."""
        if os.name != "nt":  # there it would take a port at which another server listens
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.socket.bind(self.server_address)
        self.server_address = self.socket.getsockname()
        self.server_name = str(self.server_address[0])
        self.server_port = self.server_address[1]

    def verify_request(self, request: Any, client_address: Any) -> bool:
        """Refuse a connection if too many are open."""
        del client_address
        with self._lock:
            is_accepted = len(self._open) < _MAX_CONNECTIONS
            if is_accepted:
                self._open[request] = time.monotonic()
        return is_accepted

    def service_actions(self) -> None:
        """Close connections that have been open for too long. Called twice a second."""
        limit = time.monotonic() - self._lifetime
        with self._lock:
            expired = [request for request, since in self._open.items() if since < limit]
        for request in expired:
            try:
                request.shutdown(socket.SHUT_RDWR)
            except OSError as error:
                _log.debug("an old connection was closed already: %s", error)

    def shutdown_request(self, request: Any) -> None:
        """Close a connection, and stop counting it."""
        with self._lock:
            self._open.pop(request, None)
        super().shutdown_request(request)

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Log an exception at DEBUG; most come from clients that have disconnected."""
        _log.debug("a request of %s failed", client_address, exc_info=True)
