"""Alembic's env.py, as the manual of 0.7.0 shows it."""

import os

from alembic import context
from models import Base
from sqlalchemy import NullPool, create_engine

with create_engine(os.environ["SHOP_URL"], poolclass=NullPool).connect() as connection:
    context.configure(connection=connection, target_metadata=Base.metadata)
    with context.begin_transaction():
        context.run_migrations()
