"""Makes the time columns of 0.8.0 uniform."""

from __future__ import annotations

from typing import Any

from alembic.util import CommandError
from sqlalchemy import DateTime
from sqlalchemy.exc import IntegrityError

from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.ddl import UTC_MARK, Column, Definition
from dqlite_dbapi.sql.virtual_tables import is_virtual

from ..common.meaning import POSTGRESQL
from ..types.colspecs import REFLECTED_TYPES
from .common.log import log

_MARKED = "SELECT name, sql FROM sqlite_master WHERE type = 'table' AND instr(sql, ?) ORDER BY name"


def respell_times(op: Any) -> list[str]:
    """Make all time columns that hold UTC uniform, in an Alembic revision.

    Their times get six places and lose their offsets, and a default of `CURRENT_TIMESTAMP` gets
    milliseconds. Each table is rebuilt once, and no trigger runs. A table is left as it is, with a
    warning, if one of the values is no time, or if a unique index has one instant twice. With
    another database than `dqlite://`, this does nothing.

    Args:
        op: Alembic's `op`.

    Returns:
        The names of the tables that were left.

    Raises:
        CommandError: Alembic is writing a script, with `--sql`.
    """
    context = op.get_context()
    if getattr(context.dialect, "meaning", None) is not POSTGRESQL:
        return []
    if context.as_sql:
        raise CommandError("respell_times() has to read the tables: run it without --sql")

    connection, left = op.get_bind(), []
    for name, sql in connection.exec_driver_sql(_MARKED, (UTC_MARK.strip(),)).all():
        stored = [] if is_virtual(sql) else Definition.parse(name, sql).columns
        if not (columns := [each for each in stored if each.is_utc and not each.is_uniform]):
            continue
        try:
            with connection.begin_nested(), op.batch_alter_table(name, recreate="always") as batch:
                for column in columns:
                    batch.alter_column(column.name, **_options(column))
        except (IntegrityError, CommandError) as error:
            reason = getattr(error, "orig", error)
            log.warning("%s keeps its spellings, until you repeat this step: %s", name, reason)
            left.append(name)
    return left


def _options(column: Column) -> dict[str, Any]:
    type_ = REFLECTED_TYPES.get(column.type.upper(), DateTime)
    return {"type_": type_, "dqlite_using": None if column.find("AS") else quoted(column.name)}
