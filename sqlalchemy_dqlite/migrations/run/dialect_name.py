"""Warns of a revision that tests for the dialect name `sqlite`, and gets `dqlite`."""

from __future__ import annotations

import re
from pathlib import Path

from sqlalchemy.engine import Dialect

from ...common.meaning import meaning_of
from ...common.warn import warn_once

_TEST_FOR_SQLITE = re.compile(
    rb"""
    (?: [=!]= | \bcase | \.startswith\( ) \s* ["']sqlite["']    # name == "sqlite"
    | \bin \s* [(\[{] [\s\w"',]* ["']sqlite["']                 # name in ("mysql", "sqlite")
    | ["']sqlite["'] \s* (?: [=!]= | in\b | not\s+in\b )        # "sqlite" in name
    """,
    re.VERBOSE,
)
_TEST_FOR_DQLITE = re.compile(rb"""["']dqlite["']|\bis_dqlite\b""")


def warn_of_test_for_sqlite(dialect: Dialect, revision: Path) -> None:
    """Warn if a revision's file tests for "sqlite", but not for dqlite.

    The text of a file is only a hint, so nothing but this warning may depend on it.
    """
    if not meaning_of(dialect).has_atomic_revisions:
        return
    try:
        source = revision.read_bytes()
    except OSError:  # a program can make revisions without files
        return

    if _TEST_FOR_SQLITE.search(source) and not _TEST_FOR_DQLITE.search(source):
        warn_once(
            dialect,
            f'{revision.name} tests for "sqlite", but with dqlite:// the dialect is named "dqlite",'
            " so steps that depend on that name do not run as on SQLite. Use sqlite+dqlite:// for"
            ' revisions that were written for SQLite, or test for "dqlite" too. If the revision'
            " has been applied, check its result",
        )
