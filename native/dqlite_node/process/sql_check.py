"""Compares a member's SQLite extensions and SQL functions with those of its leader."""

from __future__ import annotations

import json
from contextlib import closing

from dqlite_dbapi import Error, connect
from dqlite_dbapi.core.escaping import get_logger
from dqlite_dbapi.options import MEMBERS_DATABASE
from dqlite_node.process import libdqlite
from dqlite_node.process.functions import start_functions
from dqlite_node.settings import Settings

LEADER_TIMEOUT = 30.0  #: seconds to find the leader after a start

_log = get_logger("dqlite_node")


def compare_sql(settings: Settings) -> None:
    """Log a warning if the leader has other extensions or functions than this member."""
    try:
        options = {"connect_timeout": LEADER_TIMEOUT, **settings.client_options}
        with closing(connect(settings.address, MEMBERS_DATABASE, **options)) as connection:
            server = connection.server
    except Error as error:
        reason = error.details
        _log.info("cannot compare the SQLite extensions with those of the leader: %s", reason)
        return
    theirs = json.loads(server.description or "{}")
    functions, _ = start_functions(tuple(settings.functions))
    for kind, own in (
        ("extensions", libdqlite.extension_names(settings.extensions)),
        ("functions", libdqlite.function_names(functions)),
    ):
        if theirs.get(kind, own) != own:
            _log.warning(
                "member %s has the %s %s, but the leader %s has %s: load the same ones",
                settings.address,
                kind,
                own,
                server.address,
                theirs[kind],
            )
