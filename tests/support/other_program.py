"""Runs DDL as another program would: this process learns nothing of it."""

from __future__ import annotations

from contextlib import closing
from unittest.mock import patch

import dqlite_dbapi
from dqlite_dbapi.core.transaction import Transaction


def run_elsewhere(addresses, database, script):
    """Run a script with autocommit."""
    with (
        closing(dqlite_dbapi.connect(addresses, database, autocommit=True)) as connection,
        patch.object(Transaction, "schema_changed", lambda _: None),
    ):
        connection.executescript(script)
