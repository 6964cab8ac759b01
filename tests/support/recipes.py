"""What SQLAlchemy's page on SQLite tells applications to do."""

from __future__ import annotations

import sqlalchemy as sa


def begin_by_oneself(engine):
    """From "Serializable isolation / Savepoints / Transactional DDL"."""

    @sa.event.listens_for(engine, "connect")
    def connect(connection, record):
        connection.isolation_level = None

    @sa.event.listens_for(engine, "begin")
    def begin(connection):
        connection.exec_driver_sql("BEGIN")


def enforce_foreign_keys(engine):
    """From "Foreign Key Support"."""

    @sa.event.listens_for(engine, "connect")
    def connect(connection, record):
        has_autocommit = hasattr(connection, "autocommit")
        if has_autocommit:
            autocommit, connection.autocommit = connection.autocommit, True
        cursor = connection.cursor()
        cursor.execute("PRAGMA foreign_keys=ON")
        cursor.close()
        if has_autocommit:
            connection.autocommit = autocommit
