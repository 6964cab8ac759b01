"""What a URL has chosen: whether constructs mean what they do on PostgreSQL, or on a file."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from sqlalchemy.dialects.sqlite.base import SQLiteDialect

if TYPE_CHECKING:
    from sqlalchemy.engine.interfaces import IsolationLevel


class Meaning(NamedTuple):
    """All in which the two schemes differ. Each flag is true where PostgreSQL is the model."""

    default_level: IsolationLevel
    translates_expressions: bool  #: so that they and decimals give PostgreSQL's answers
    translates_ddl: bool  #: it gets PostgreSQL's keys and defaults; indexes are reflected whole
    refuses_unfit: bool  #: unfit values, and options that would have no effect, are errors
    protects_reads: bool  #: a SERIALIZABLE transaction includes its reads
    has_lazy_savepoints: bool  #: one before the first write takes no snapshot
    enforces_keys: bool  #: foreign keys are on, unless the URL says otherwise
    has_atomic_revisions: bool  #: they do not count on the commits and losses of a file


SQLITE_FILE = Meaning(
    "SERIALIZABLE",
    translates_expressions=False,
    translates_ddl=False,
    refuses_unfit=False,
    protects_reads=False,
    has_lazy_savepoints=False,
    enforces_keys=False,
    has_atomic_revisions=False,
)
POSTGRESQL = Meaning(
    "READ COMMITTED",
    translates_expressions=True,
    translates_ddl=True,
    refuses_unfit=True,
    protects_reads=True,
    has_lazy_savepoints=True,
    enforces_keys=True,
    has_atomic_revisions=True,
)


class ConfiguredDialect(SQLiteDialect):
    """What each part of this package may ask of a dialect."""

    is_dqlite = True
    meaning = POSTGRESQL
    #: The URL's option for time columns without the mark: `utc`, `naive`, or None if unknown.
    timezone: str | None = None
    #: The URL's option: `ascii`, `unicode`, or None if it has none.
    ilike: str | None = None
    #: The URL's option, for offline scripts; None if it has none.
    foreign_keys: bool | None = None
    #: The URL's option: whether a migration fails rather than lose values.
    strict_migrations = True


def meaning_of(dialect: ConfiguredDialect | Any) -> Meaning:
    """Return the meaning of a dialect that SQLAlchemy or Alembic has passed as one of its own."""
    meaning: Meaning = dialect.meaning
    return meaning
