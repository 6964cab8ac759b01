"""A revision must say whether a `CHAR(32)` with UUIDs is a `Uuid`, online and in a script."""

from __future__ import annotations

import io
from contextlib import closing
from uuid import UUID

import pytest
import sqlalchemy as sa
from alembic.util import CommandError
from sqlalchemy.dialects import postgresql

import dqlite_dbapi
from tests.support.migrations import configure, run_revisions

ID = UUID("9b2f6c1e-7a44-4d0b-8f31-5c2e9d7a1b60")
RANDOM = sa.text("gen_random_uuid()")
REFUSALS = (CommandError, dqlite_dbapi.OperationalError)


@pytest.fixture(params=["online", "script"])
def change(request, single, database):
    """Make a table, change the type of its column, and return the values."""
    url = f"dqlite://{single.addresses[0]}/{database}"

    def run(kind, values, *, default=None, query="", **options):
        table = sa.Table("t", sa.MetaData(), sa.Column("c", kind, server_default=default))

        def upgrade(op):
            with op.batch_alter_table("t", copy_from=table) as batch:
                batch.alter_column("c", **options)

        engine = sa.create_engine(url + query, poolclass=sa.NullPool)
        with engine.connect() as connection, closing(dqlite_dbapi.connect(url)) as driver:
            table.create(connection)
            for value in values:
                connection.execute(table.insert(), {"c": value})
            connection.commit()
            if request.param == "online":
                run_revisions(connection, [upgrade])
            else:
                output = io.StringIO()
                context = configure(connection, [upgrade], as_sql=True, output_buffer=output)
                with context.begin_transaction():
                    context.run_migrations()
                driver.executescript(output.getvalue())
            return [value for (value,) in driver.execute("SELECT c FROM t")]

    return run


@pytest.mark.parametrize(
    ("values", "default", "existing", "new"),
    [
        ([ID, None], None, sa.CHAR(32), sa.String(36)),
        ([ID], None, None, sa.LargeBinary),
        ([], RANDOM, sa.CHAR(32), sa.Text),
        ([], str(ID), sa.CHAR(32), sa.Text),
    ],
)
def test_a_uuid_that_is_named_as_reflected_is_refused(change, values, default, existing, new):
    with pytest.raises(REFUSALS, match=r"t\.c .* existing_type=sa\.Uuid, or sa\.String\(32\)"):
        change(sa.Uuid, values, default=default, existing_type=existing, type_=new)


@pytest.mark.parametrize(("values", "default"), [(["x", str(ID)], None), ([], RANDOM)])
def test_a_downgrade_that_would_keep_the_hyphens_is_refused(change, values, default):
    with pytest.raises(REFUSALS, match=r"t\.c .* type_=sa\.Uuid"):
        change(sa.String(36), values, default=default, type_=sa.CHAR(32))


@pytest.mark.parametrize(
    ("options", "value"),
    [
        ({"existing_type": sa.Uuid}, str(ID)),
        ({"existing_type": sa.String(32)}, ID.hex),
        ({"existing_type": postgresql.CITEXT}, ID.hex),
        ({"dqlite_using": "c"}, ID.hex),
        ({"query": "?strict_migrations=false"}, ID.hex),
    ],
)
def test_each_remedy_does_what_it_says(change, options, value):
    assert change(sa.Uuid, [ID], default=RANDOM, type_=sa.String(36), **options) == [value]


@pytest.mark.parametrize("values", [[], [None], [ID.hex, "other"]])
def test_a_text_without_uuids_is_no_question(change, values):
    assert change(sa.CHAR(32), values, existing_type=sa.CHAR(32), type_=sa.Text) == values
