"""Alembic's environment: over the service's connection, or one of its own on the command line."""

from __future__ import annotations

from contextlib import nullcontext

from alembic import context
from models import Base
from sqlalchemy import create_engine, pool


def run_migrations() -> None:
    """Run the migrations in one transaction, which locks out other instances."""
    shared = context.config.attributes.get("connection")
    url = context.config.get_main_option("sqlalchemy.url", "")
    engine = create_engine(url, poolclass=pool.NullPool)
    with nullcontext(shared) if shared else engine.connect() as connection:
        context.configure(connection=connection, target_metadata=Base.metadata)
        with context.begin_transaction():
            context.run_migrations()


run_migrations()
