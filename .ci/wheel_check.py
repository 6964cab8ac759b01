"""Uses an installed wheel: its contents, three members whose leaders fail, and a login.

Usage: python wheel_check.py [WORD...]
The words go before the members' Python interpreter, such as an emulator with its options. Needs
native/trial/members.py beside it.
"""

import os
import platform
import secrets
import sys
from contextlib import closing
from importlib.metadata import files

import members

import dqlite_dbapi
import dqlite_node

#: What is linked in; wheel.sh names their licences in the wheel's metadata.
LINKED = {"libdqlite", "libuv", "lz4", "pcre2", "sqlite", "zig"}
TEXTS = {"GPL-3", "LGPL-3", "versions"}


def check_contents() -> None:
    """The C codec is there, and the licences of exactly what is known to be linked in."""
    assert dqlite_dbapi.accelerator == "c", dqlite_dbapi.accelerator
    licences = {path.name for path in files("dqlite-python") or () if "licenses" in path.parts}
    assert licences == {"LICENSE", *(f"LICENSE.{name}" for name in LINKED | TEXTS)}, licences


def check_login(launcher: list[str]) -> None:
    """A secret and passwords need no extra."""
    secret = secrets.token_hex(32)
    with dqlite_node.LocalCluster(1, secret=secret, launcher=launcher) as cluster:
        with dqlite_dbapi.Client(cluster.addresses, secret=secret) as client:
            password = client.add_user("web")
        with closing(dqlite_dbapi.connect(cluster.addresses, user="web", password=password)) as db:
            assert db.execute("SELECT 1").fetchall() == [(1,)]


if __name__ == "__main__":
    check_contents()
    print(
        f"{platform.machine()}, Python {platform.python_version()},"
        f" {os.confstr('CS_GNU_LIBC_VERSION')}, libdqlite {dqlite_node.engine_version()}"
    )
    members.main(sys.argv[1:])
    check_login(sys.argv[1:])
