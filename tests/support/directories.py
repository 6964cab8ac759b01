"""Members that a URL with `dir` brings along."""

from __future__ import annotations

import subprocess
import sys
from contextlib import closing
from pathlib import Path
from urllib.parse import urlencode

import dqlite_dbapi
from dqlite_dbapi.embedded_member import detach_unused
from dqlite_dbapi.network.local_accounts import Peer
from dqlite_node import channel


def url_in(directory: Path, database: str = "shop", **options: object) -> str:
    """The URL of a database in a directory."""
    return f"dqlite:///{database}?{urlencode({'dir': directory, **options})}"


def member_pid(directory: Path) -> int | None:
    """The process id of the member that runs in a directory; None if none does."""
    connection = channel.connect(directory)
    if connection is None:
        return None
    with closing(connection):
        return Peer.of(connection).pid


def sql_in(directory: Path, *statements: str, **options: object) -> list:
    """Run statements, and stop the member; the rows of the last one."""
    try:
        url = url_in(directory, connect_timeout=60, **options)
        with closing(dqlite_dbapi.connect(url, autocommit=True)) as connection:
            return [
                it.fetchall() if it.description else []
                for it in map(connection.execute, statements)
            ][-1]
    finally:
        detach_unused(directory)


#: The last lines of a script.
ENDINGS = {
    "close": "db.close()",
    "exit": "",
    "kill": "os.kill(os.getpid(), 9)",
    "SIGTERM": "os.kill(os.getpid(), 15)",
    "SIGTERM to the group": "os.killpg(os.getpid(), 15)",
    "os._exit": "os._exit(0)",
    # The workers are the member's last users, and the pool ends them by SIGTERM.
    "multiprocessing": """
import multiprocessing, warnings
warnings.filterwarnings("ignore", "This process", DeprecationWarning)
db.close()
def work(_):
    kept.append(dqlite_dbapi.connect(url))
kept = []
with multiprocessing.get_context("fork").Pool(2) as pool:
    pool.map(work, range(2))
""",
}


def script_in(
    directory: Path, *statements: str, ending: str = "", **member_options: object
) -> subprocess.CompletedProcess:
    """Run a script that prints the rows of each statement, and then runs the code `ending`."""
    code = f"""
import os, dqlite_dbapi
url = {url_in(directory, connect_timeout=60)!r}
db = dqlite_dbapi.connect(url, autocommit=True, member_options={member_options!r})
for cursor in map(db.execute, {statements!r}):
    print(cursor.fetchall() if cursor.description else [], flush=True)
{ending}
"""
    command = [sys.executable, "-c", code]
    return subprocess.run(
        command, capture_output=True, text=True, check=False, start_new_session=True
    )


def content_of(directory: Path) -> dict[str, bytes]:
    """All files below a directory, by their relative paths."""
    files = filter(Path.is_file, directory.rglob("*"))
    return {str(path.relative_to(directory)): path.read_bytes() for path in files}


def put_files(directory: Path, *names: str) -> dict[str, bytes]:
    """Write files of a user; return them as `content_of` does."""
    for name in names:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(b"mine")
    return dict.fromkeys(names, b"mine")
