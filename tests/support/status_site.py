"""Runs `dqlite-py serve-status`, and asks it."""

from __future__ import annotations

import http.client
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPMessage
from urllib.parse import urlsplit

from dqlite_dbapi.cli import exit_status


@contextmanager
def served(url: str, *options: str, python: str = sys.executable) -> Iterator[str]:
    """Serve on a free port; gives the address of the page."""
    words = (python, "-m", "dqlite_dbapi", "serve-status", url, "--port", "0")
    quick = ("--interval", "0.2", "--timeout", "2")
    with subprocess.Popen([*words, *quick, *options], stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process.stdout.readline().strip()
        finally:
            process.send_signal(signal.SIGINT)
            assert process.wait(20) == exit_status.INTERRUPTED


def ask(site: str, path: str, method: str = "GET", **headers: str) -> tuple[int, HTTPMessage, str]:
    """Return status, headers and text of one request."""
    connection = http.client.HTTPConnection(urlsplit(site).netloc, timeout=10)
    try:
        connection.request(method, path, headers=headers)
        answer = connection.getresponse()
        return answer.status, answer.headers, answer.read().decode()
    finally:
        connection.close()


def until(site: str, path: str, status: int, timeout: float = 20.0) -> str:
    """Ask until the answer has this status; returns its text."""
    limit = time.monotonic() + timeout
    while (found := ask(site, path))[0] != status:
        assert time.monotonic() < limit, found
        time.sleep(0.1)
    return found[2]
