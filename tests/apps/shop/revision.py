"""An Alembic revision that adds a row."""

import db
from alembic import op

revision = "first"
down_revision = None


def upgrade():
    op.execute(db.TABLE)
    db.acknowledge(op.get_bind().exec_driver_sql(db.INSERT).lastrowid)
