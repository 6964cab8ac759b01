"""Kombu's SQLAlchemy transport: processes pass messages through tables of the cluster."""

from __future__ import annotations

import subprocess
import sys
from itertools import product
from pathlib import Path

import pytest

from tests.support.components import need

pytestmark = [pytest.mark.release, pytest.mark.programs]

PROGRAM = Path(__file__).parent / "programs" / "mail.py"
COUNT = 20


@pytest.fixture
def start():
    """Start processes; those that a failed test leaves are ended."""
    need("kombu", "'kombu[sqlalchemy]>=5.7'")
    started = []

    def begin(*arguments):
        command = [sys.executable, str(PROGRAM), *map(str, arguments)]
        pipe = subprocess.PIPE
        started.append(subprocess.Popen(command, stdout=pipe, stderr=pipe, text=True))
        return started[-1]

    yield begin
    for process in started:
        process.kill()
        process.communicate()


def ended(process):
    """Lines that a process printed; it must have ended well."""
    output, errors = process.communicate(timeout=60)
    assert (process.returncode, errors) == (0, ""), errors
    return output.splitlines()


def test_messages_wait_and_arrive_once_and_in_order(start, url):
    ended(start("send", url, "early", COUNT))
    receivers = [start("receive", url) for _ in range(2)]
    for sender in [start("send", url, who, COUNT, "stop") for who in "ab"]:
        ended(sender)
    received = [[line.split() for line in ended(receiver)] for receiver in receivers]
    sent = [[who, str(number)] for who in ("early", "a", "b") for number in range(COUNT)]
    assert sorted(received[0] + received[1]) == sorted(sent)
    for messages, later in product(received, "ab"):
        kept = [each for each in messages if each[0] in ("early", later)]
        assert kept == sorted(kept, key=sent.index)
