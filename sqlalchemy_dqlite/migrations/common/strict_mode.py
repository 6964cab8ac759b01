"""Rejects unsafe changes that Alembic allows on SQLite, unless `strict_migrations=false`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from alembic.util import CommandError

from ...common.meaning import meaning_of
from .log import log

if TYPE_CHECKING:
    from sqlalchemy.engine import Dialect

    from ...common.typing_aliases import DialectArg

OPT_OUT = "If you cannot edit the revision, add strict_migrations=false to the URL to run it anyway"


def is_strict(dialect: DialectArg) -> bool:
    """Whether refusals are errors."""
    return bool(dialect.strict_migrations)


def follows_sqlite(dialect: Dialect) -> bool:
    """Whether the revisions were written for SQLite, so that only a loss of values is refused."""
    return bool(not meaning_of(dialect).has_atomic_revisions)


def refuse(dialect: Dialect, problem: str, hint: str) -> None:
    """Raise `CommandError`; with `strict_migrations=false`, log the problem and return."""
    if is_strict(dialect):
        raise CommandError(f"{problem}. {hint}. {OPT_OUT}")
    log.warning("strict_migrations=false overrides this error: %s", problem)
