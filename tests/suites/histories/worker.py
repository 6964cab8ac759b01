"""Runs Alembic commands in an application's environment: `worker.py APPLICATION URL`.

Each line of the input is a method of `History` with its arguments, in JSON. Each line of the output
is the answer. What the application prints goes to stderr.
"""

from __future__ import annotations

import gc
import json
import logging
import os
import random
import socket
import sys
import sysconfig
import traceback
import uuid
from pathlib import Path
from typing import Any
from unittest import mock

from applications import APPLICATIONS, seeded_uuid

LOOPBACK = ("localhost", "127.0.0.1", "::1", None)
#: Seeded for each command, so that revisions make the same UUIDs on both databases.
UUIDS = random.Random(0)


def allow_only_loopback(event: str, arguments: tuple[Any, ...]) -> None:
    """An audit hook that refuses to look up, connect or send to another host."""
    if event in ("socket.getaddrinfo", "socket.gethostbyname", "socket.gethostbyaddr"):
        host = arguments[0]
    elif event in ("socket.connect", "socket.sendto", "socket.sendmsg"):
        is_internet = arguments[0].family in (socket.AF_INET, socket.AF_INET6)
        host = arguments[1][0] if is_internet and arguments[1] else None
    else:
        return
    if host not in LOOPBACK:
        raise PermissionError(f"the suite allows connections only to loopback, not to {host!r}")


def uuid4() -> uuid.UUID:
    """Replaces `uuid.uuid4`. This checkout's own UUIDs stay random, and use up no seeded ones."""
    is_ours = "dqlite" in sys._getframe(1).f_globals.get("__name__", "")
    return uuid.UUID(bytes=os.urandom(16), version=4) if is_ours else seeded_uuid(UUIDS)


class History:
    """The revisions of one application, on one database."""

    def __init__(self, name: str, url: str) -> None:
        from alembic import command
        from alembic.config import Config
        from alembic.script import ScriptDirectory

        application = APPLICATIONS[name]
        scripts = Path(sysconfig.get_path("purelib"), application.scripts)
        self.url, self.command, self.config = url, command, Config()
        self.config.set_main_option("script_location", str(scripts))
        self.config.set_main_option("path_separator", "os")
        self.config.set_main_option("version_locations", str(scripts / application.versions))
        self.config.set_main_option("recursive_version_locations", "true")
        application.prepare(self.config, url)
        # Each command would import all revisions again.
        self.scripts = ScriptDirectory.from_config(self.config)
        mock.patch.object(ScriptDirectory, "from_config", return_value=self.scripts).start()
        for revision, function in application.disabled.items():
            mock.patch.object(self.scripts.get_revision(revision).module, function).start()

    def revisions(self) -> list[tuple[str, str, str]]:
        """Return each revision, oldest first: its name, the target that undoes it, and its file."""
        from alembic.util import to_tuple

        found = []
        for script in reversed(list(self.scripts.walk_revisions())):
            parents = to_tuple(script.down_revision, default=())
            # A merge goes back to its last parent; the others may be ancestors of that one.
            applied = [name for name, _, _ in found if name in parents]
            undo = f"{script.revision}@{applied[-1]}" if applied else "base"
            found.append((script.revision, undo, script.path))
        return found

    def models(self) -> dict[str, list[Any]]:
        """Return what the models say of each `table.column`: its types, and an enum's values."""
        from alembic.runtime.environment import EnvironmentContext

        with mock.patch.object(EnvironmentContext, "run_migrations", autospec=True) as run:
            self.command.current(self.config)
        metadata = run.call_args.args[0].get_context().opts["target_metadata"]
        found = {}
        for table in metadata.tables.values():
            for column in table.columns:
                types = (column.type, getattr(column.type, "impl", column.type))
                names = " ".join(type(each).__name__ for each in types)
                found[f"{table.name}.{column.name}"] = [names, getattr(column.type, "enums", [])]
        return found

    def create(self) -> None:
        """Create the tables that the first revision expects."""
        from sqlalchemy import NullPool, create_engine

        if metadata := self.config.attributes.get("initial_metadata"):
            metadata.create_all(create_engine(self.url, poolclass=NullPool))

    def upgrade(self, target: str) -> None:
        """Run `alembic upgrade`."""
        self.command.upgrade(self.config, target)

    def downgrade(self, target: str) -> None:
        """Run `alembic downgrade`."""
        self.command.downgrade(self.config, target)

    def check(self) -> list[str]:
        """Run `alembic check`, and return what autogenerate would change."""
        from alembic.util import AutogenerateDiffsDetected

        try:
            self.command.check(self.config)
        except AutogenerateDiffsDetected as error:
            groups = (each if isinstance(each, list) else [each] for each in error.diffs)
            return sorted(describe(change) for group in groups for change in group)
        return []


def describe(change: tuple[Any, ...]) -> str:
    """Return one change of autogenerate as text that starts with its table."""
    kind, item = change[:2]
    if kind.startswith("modify_"):
        return f"{change[2]}::{kind} {change[3]}"
    if kind.endswith("_column"):
        return f"{change[2]}::{kind} {change[3].name}"
    if kind.endswith("_table"):
        return f"{item.name}::{kind}"
    name = item.name if isinstance(item.name, str) else "without a name"
    return f"{item.table.name}::{kind} {name} ({', '.join(item.columns.keys())})"


def main() -> None:
    """Answer commands until the input ends."""
    answers = os.fdopen(os.dup(1), "w", encoding="utf-8")
    os.dup2(2, 1)
    sys.addaudithook(allow_only_loopback)
    uuid.uuid4 = uuid4
    logging.basicConfig(level=logging.INFO)
    history = History(*sys.argv[1:])
    for line in sys.stdin:
        print(">", line, end="", file=sys.stderr, flush=True)
        method, *arguments = json.loads(line)
        UUIDS.seed(line)
        random.seed(line)
        try:
            answer = {"result": getattr(history, method)(*arguments)}
        except Exception as error:
            traceback.print_exc()
            files = [frame.filename for frame in traceback.extract_tb(error.__traceback__)]
            answer = {"error": f"{type(error).__name__}: {error}", "files": files}
        if "error" in answer:
            gc.collect()  # Closes the connections that a failed env.py has left open.
        print(json.dumps(answer), file=answers, flush=True)


if __name__ == "__main__":
    main()
