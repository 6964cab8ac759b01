"""The responses of the status server: a page for browsers, health checks and metrics."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Mapping
from functools import partial
from http import HTTPStatus
from importlib.resources import files
from pathlib import Path

from prometheus_client import exposition

from dqlite_dbapi import Client, Error, Health, Inspection
from dqlite_dbapi.cli.status import DOWN, UNKNOWN, state_of
from dqlite_dbapi.cli.status_server import page
from dqlite_dbapi.cli.status_server.httpd import Forms, HttpResponse, Routes
from dqlite_dbapi.cli.status_server.metrics import Metrics
from dqlite_dbapi.cli.status_server.recent_checks import HealthPoller, History

_ASSETS = {"page.css": "text/css; charset=utf-8", "page.js": "text/javascript; charset=utf-8"}
#: `/readyz` fails if the last check is older than three checks and two seconds.
_MISSED_CHECKS = 3
_GRACE = 2.0


class StatusService:
    """Checks a cluster in a thread, and makes the responses for the server's paths."""

    def __init__(
        self,
        client: Client,
        *,
        interval: float,
        timeout: float,
        size: int,
        database: str | None = None,
        directory: Path | None = None,
        name: str = "",
        cancels: bool = False,
    ) -> None:
        """Set up the thread, without starting it. `name`: of the cluster, for the page.

        `cancels`: whether the page can end statements, and the holders of write locks.

        `interval`: seconds between checks. `timeout`: seconds for each. `size`: checks to keep.
        `database`: each check also reads from it. `directory`: data directory of a member on this
        machine, for the metrics.
        """
        self._name = name
        self._client = client
        self._token = secrets.token_urlsafe() if cancels else ""
        self._history = History(size)
        self._metrics = Metrics(directory)

        limits = {"interval": interval, "timeout": timeout}
        self.poller = HealthPoller(client, self._on_check, database=database, **limits)
        self._max_age = _MISSED_CHECKS * (interval + timeout) + _GRACE

    def _on_check(
        self, health: Health, inspections: dict[str, Inspection], databases: dict[str, int]
    ) -> None:
        self._metrics.add(self._history.add(health, inspections, databases))

    def routes(self) -> Routes:
        """Return the paths of all pages and their functions."""
        static = files("dqlite_dbapi.cli.status_server")
        assets: Routes = {
            f"/{name}": partial(HttpResponse, (static / name).read_bytes(), content_type)
            for name, content_type in _ASSETS.items()
        }
        probes: Routes = {"/livez": self.livez, "/readyz": self.readyz, "/metrics": self.metrics}
        return {"/": self.page, **probes, **assets}

    def page(self) -> HttpResponse:
        """Return the status page."""
        html = page.render(self._history.view(), self._name, self._token)
        return HttpResponse(html.encode(), "text/html; charset=utf-8")

    def forms(self) -> Forms:
        """Return the paths of all forms and their functions."""
        return {"/cancel": self.cancel, "/terminate": self.terminate} if self._token else {}

    def cancel(self, form: Mapping[str, str]) -> HttpResponse:
        """End a statement."""
        return self._end(self._client.cancel, form)

    def terminate(self, form: Mapping[str, str]) -> HttpResponse:
        """Close the connection that holds a write lock."""
        return self._end(self._client.terminate, form)

    def _end(self, end: Callable[[int], object], form: Mapping[str, str]) -> HttpResponse:
        """Call `end` for the form's session. The token prevents cross-site request forgery."""
        session = form.get("session", "")
        if not secrets.compare_digest(form.get("token", "").encode(), self._token.encode()):
            return HttpResponse(b"open the page again\n", status=HTTPStatus.FORBIDDEN)
        if not session.isdecimal():
            return HttpResponse(b"no such statement\n", status=HTTPStatus.BAD_REQUEST)

        try:
            end(int(session))
        except Error as error:
            return HttpResponse(f"{error.details}\n".encode(), status=HTTPStatus.BAD_GATEWAY)
        return HttpResponse(b"", status=HTTPStatus.SEE_OTHER, location="/")

    def livez(self) -> HttpResponse:
        """Return 200 while this process works, in whatever state the cluster is."""
        if self.poller.is_alive():
            return HttpResponse(b"ok\n")
        return HttpResponse(b"the checks have ended\n", status=HTTPStatus.SERVICE_UNAVAILABLE)

    def readyz(self) -> HttpResponse:
        """Return 200 if the last check is recent and found a leader and a quorum."""
        health = self._history.view().health
        if health is None or self._history.age > self._max_age:
            reasons = ["no recent check of the cluster"]
        elif state_of(health) in (DOWN, UNKNOWN):
            reasons = list(health.warnings) or ["not ready"]
        else:
            return HttpResponse(b"ok\n")
        body = "".join(f"{reason}\n" for reason in reasons).encode()
        return HttpResponse(body, status=HTTPStatus.SERVICE_UNAVAILABLE)

    def metrics(self) -> HttpResponse:
        """Return the metrics in Prometheus's text format."""
        return HttpResponse(
            exposition.generate_latest(self._metrics.registry), exposition.CONTENT_TYPE_LATEST
        )
