from __future__ import annotations

import re
import subprocess
import sys

import pytest

from dqlite_dbapi import Client
from dqlite_node import LocalCluster, engine_version
from tests.support.launchers import running_first
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

WITHOUT_BINDING = """
import sys
sys.modules["dqlite_node._ffi"] = None
from dqlite_node import NodeError, engine_version
from dqlite_node.binding.libdqlite import Handle
for call in (engine_version, lambda: Handle(1, "127.0.0.1:1", sys.argv[1])):
    try:
        call()
    except NodeError as error:
        assert error.hint
    else:
        sys.exit(1)
"""


def test_the_version_has_three_numbers():
    assert re.fullmatch(r"1\.\d+\.\d+", engine_version())


def test_a_missing_binding_has_a_hint(tmp_path):
    command = [sys.executable, "-c", WITHOUT_BINDING, str(tmp_path / "member")]
    subprocess.run(command, check=True, cwd=tmp_path)


def test_an_archive_may_be_behind_for_longer_than_32_bits_of_milliseconds(tmp_path):
    seconds = 60 * 86400
    launcher = running_first(f"""
from dqlite_node.binding import libdqlite
note = libdqlite.note_archive
libdqlite.note_archive = lambda *_: note(0, {seconds})
""")
    with (
        LocalCluster(1, archive=tmp_path, launcher=launcher) as cluster,
        Client(cluster.addresses) as client,
    ):
        wait_until(lambda: (client.health(10).members[0].archive_age or 0) >= seconds)
