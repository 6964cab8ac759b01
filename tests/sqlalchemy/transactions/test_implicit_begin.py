"""DDL that changes nothing, and a savepoint that only reads, beside another writer."""

from __future__ import annotations

import pytest
import sqlalchemy as sa
from sqlalchemy.schema import CreateTable, DropTable

pytestmark = pytest.mark.oldest

METADATA = sa.MetaData()
VISITS = sa.Table("visits", METADATA, sa.Column("page", sa.Integer))
MISSING = sa.Table("missing", sa.MetaData())


def read_in_savepoint(connection):
    with connection.begin_nested():
        connection.execute(VISITS.select()).all()


FIRST = {
    "create": lambda connection: connection.execute(CreateTable(VISITS, if_not_exists=True)),
    "drop": lambda connection: connection.execute(DropTable(MISSING, if_exists=True)),
    "create_all": METADATA.create_all,
    "savepoint": read_in_savepoint,
}


@pytest.mark.parametrize("first", FIRST)
def test_write_succeeds_after_a_no_op_statement_and_another_connections_commit(make_engine, first):
    engine = make_engine()
    with engine.begin() as connection:
        METADATA.create_all(connection)
    with engine.begin() as connection:
        FIRST[first](connection)
        with engine.begin() as other:
            other.execute(VISITS.insert().values(page=1))
        connection.execute(VISITS.insert().values(page=2))
    with engine.connect() as connection:
        assert connection.execute(VISITS.select()).all() == [(1,), (2,)]


@pytest.mark.parametrize("first", [sa.text("CREATE TABLE n (a)"), sa.select(1).with_for_update()])
def test_foreign_keys_can_be_switched_until_the_first_write(db, first):
    with db.begin() as connection:
        connection.execute(first)
        connection.exec_driver_sql("PRAGMA foreign_keys = ON")
        assert connection.exec_driver_sql("PRAGMA foreign_keys").scalar() == 1
