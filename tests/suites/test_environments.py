"""The processes of applications stay offline."""

import subprocess
import sys

import pytest

from tests.suites.environments import variables_for

# Only the audit event is raised: there is no socket, and nothing is sent.
PROGRAM = """
import socket, sys, types
internet = types.SimpleNamespace(family=socket.AF_INET)
for host in ("127.0.0.1", "host.invalid"):
    for event in [("socket.connect", internet, (host, 443)), ("socket.getaddrinfo", host, 443)]:
        try:
            sys.audit(*event)
        except PermissionError:
            print(event[0], host)
"""


@pytest.mark.parametrize("url", ["sqlite://", "sqlite+dqlite://"])
def test_processes_may_connect_only_to_loopback(url, tmp_path):
    variables = variables_for(url, str(tmp_path))
    refused = subprocess.check_output([sys.executable, "-c", PROGRAM], env=variables, text=True)
    assert refused == "socket.connect host.invalid\nsocket.getaddrinfo host.invalid\n"
