"""Autogenerate adds, changes and removes indexes with expressions, collations, order or WHERE."""

from __future__ import annotations

from datetime import datetime

import pytest
import sqlalchemy as sa
from alembic import command
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from sqlalchemy import func
from sqlalchemy.dialects import postgresql  # noqa: F401 - it defines `to_tsvector`

from tests.support.migrations import Migrations, run_revisions

pytestmark = pytest.mark.versions

NOON = datetime(2024, 3, 1, 12)
#: Each differs from the one before it.
INDEXES = [
    lambda c: ([c.mail], {"unique": True}),
    lambda c: ([func.lower(c.mail)], {"unique": True}),
    lambda c: ([func.upper(c.mail)], {"unique": True}),
    lambda c: ([func.upper(c.mail)], {}),
    lambda c: ([c.mail.collate("NOCASE"), c.n], {"unique": True}),
    lambda c: ([c.mail.collate("NOCASE").desc(), c.n], {"unique": True}),
    lambda c: ([sa.text("at DESC"), c.n], {}),
    lambda c: ([c.at, c.n.desc()], {}),
    lambda c: ([func.coalesce(c.mail, "it's :x, 5% \\:y)"), c["Odd Name"]], {}),
    lambda c: ([func.coalesce(c.mail, "IT'S :x, 5% \\:y)"), c["Odd Name"]], {}),
    lambda c: ([(c.n + 1) * 2], {}),
    lambda c: ([c.n + 1 * sa.literal(2)], {}),
    lambda c: ([c.doc["ref"].as_string().label("ref"), c.at > NOON], {}),
    lambda c: ([c.n], {}),
    lambda c: ([c.n], {"sqlite_where": c.flag}),
    lambda c: ([c.n], {"dqlite_where": c.at == NOON}),
    lambda c: ([c.n], {"sqlite_where": c.mail.in_([":a", "b"])}),
]


@pytest.fixture(params=["dqlite", "sqlite+dqlite"])
def scheme(request):
    return request.param


@pytest.fixture
def migrations(tmp_path, members, url_for, scheme):
    return Migrations(tmp_path, url_for(members.addresses, scheme))


def models(*indexes, mail="mail"):
    metadata = sa.MetaData()
    table = sa.Table(
        "t",
        metadata,
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column(mail, sa.String),
        *(sa.Column(name, sa.Integer) for name in ("n", "Odd Name")),
        sa.Column("at", sa.DateTime),
        sa.Column("flag", sa.Boolean),
        sa.Column("doc", sa.JSON),
    )
    for number, make in enumerate(indexes):
        keys, options = make(table.c)
        table.append_constraint(sa.Index(f"i{number}", *keys, **options))
    return metadata


def change(migrations, metadata):
    migrations.use(metadata)
    command.revision(migrations.config, "m", autogenerate=True)
    command.upgrade(migrations.config, "head")
    command.check(migrations.config)


def stored(db):
    with db.connect() as connection:
        query = "SELECT name, sql FROM sqlite_master WHERE type = 'index' AND tbl_name = 't'"
        return dict(connection.exec_driver_sql(query).all())


def declared(db, metadata):
    indexes = metadata.tables["t"].indexes
    return {each.name: str(sa.schema.CreateIndex(each).compile(db)) for each in indexes}


def differences(connection, metadata):
    return [each[0] for each in compare_metadata(MigrationContext.configure(connection), metadata)]


@pytest.mark.slow
def test_each_change_reaches_the_database_and_is_undone(migrations, db, scheme):
    first, second = models(*INDEXES[:-1]), models(*INDEXES[1:])
    change(migrations, first)
    assert stored(db) == declared(db, first)
    change(migrations, second)
    assert stored(db) == declared(db, second)
    change(migrations, sa.MetaData())
    command.downgrade(migrations.config, "-1")
    assert stored(db) == declared(db, second)
    command.downgrade(migrations.config, "-1")
    assert stored(db) == declared(db, first)


@pytest.mark.slow
def test_index_that_left_the_models_is_dropped_unless_a_file_keeps_it(migrations, db, scheme):
    change(migrations, models(*INDEXES[:2]))
    before = stored(db)
    change(migrations, models())
    assert list(stored(db)) == ([] if scheme == "dqlite" else ["i1"])
    command.downgrade(migrations.config, "-1")
    assert stored(db) == before


def test_order_and_condition_from_a_revision_stay_for_programs_of_sqlite(db, scheme):
    metadata = models(lambda c: ([c.mail], {}))
    with db.begin() as connection:
        models().create_all(connection)
        connection.exec_driver_sql("CREATE INDEX i0 ON t (mail COLLATE NOCASE DESC) WHERE n > 0")
        assert bool(differences(connection, metadata)) == (scheme == "dqlite")


def test_other_spellings_renames_and_rebuilds_are_no_change(db):
    def index(c):
        keys = [func.lower(func.coalesce(c.email, "none")), c.n + 1, c.email.collate("NOCASE")]
        return keys, {"sqlite_where": sa.and_(c.n != 1, c.email.is_not(None))}

    def rename(op):
        op.rename_table("t", "other")
        op.alter_column("other", "mail", new_column_name="email")
        op.rename_table("other", "t")
        with op.batch_alter_table("t", recreate="always"):
            pass

    with db.connect() as connection:
        models().create_all(connection)
        connection.exec_driver_sql(
            'create index i0 on T ((LOWER(Coalesce([mail],"none"))) asc, /* , ) */ (n)+1,'
            " `mail` collate nocase) -- why\n where (t.n <> 1)\n and (mail notnull) -- end"
        )
        connection.commit()
        run_revisions(connection, [rename])
        assert differences(connection, models(index, mail="email")) == []


def test_index_for_another_database_is_left_out(db):
    metadata = models()
    search = func.to_tsvector(metadata.tables["t"].c.mail)
    sa.Index("words", search, postgresql_using="gin").ddl_if(dialect="postgresql")
    with db.begin() as connection:
        metadata.create_all(connection)
        assert differences(connection, metadata) == []


@pytest.mark.slow
@pytest.mark.parametrize("scheme", ["dqlite"])
@pytest.mark.parametrize("names", [["postgresql_where"], ["postgresql_where", "dqlite_where"]])
def test_unique_index_on_all_rows_gets_the_condition_of_its_model(migrations, db, names):
    change(migrations, models(INDEXES[0]))
    options = dict.fromkeys(names, sa.column("at").is_(None))
    change(migrations, models(lambda c: ([c.mail], {"unique": True, **options})))
    assert stored(db) == {"i0": "CREATE UNIQUE INDEX i0 ON t (mail) WHERE at IS NULL"}


def test_order_of_a_list_and_keys_in_one_text_are_no_change(db):
    def listed(*numbers):
        return models(lambda c: ([sa.text("n, mail DESC")], {"sqlite_where": c.n.in_(numbers)}))

    with db.begin() as connection:
        listed(2, -1, 3).create_all(connection)
        assert differences(connection, listed(3, 2, -1)) == []
        assert differences(connection, listed(3, -2, 1)) == ["remove_index", "add_index"]


@pytest.mark.parametrize("is_stored", [False, True])
def test_index_that_cannot_be_compiled_is_named_unless_it_is_left_out(db, is_stored):
    metadata = models(lambda c: ([func.to_tsvector("english", c.mail)], {}))
    with db.begin() as connection:
        models(*INDEXES[:is_stored]).create_all(connection)
        with pytest.raises(sa.exc.CompileError, match=r"index 'i0'.*ddl_if"):
            differences(connection, metadata)
        options = {"include_object": lambda _item, name, *_: name != "i0"}
        assert not compare_metadata(MigrationContext.configure(connection, opts=options), metadata)


@pytest.mark.slow
def test_index_that_is_dropped_with_its_column_returns_in_the_downgrade(migrations, db):
    change(migrations, models(INDEXES[1]))
    before = stored(db)
    change(migrations, models(mail="other"))
    assert stored(db) == {}
    command.downgrade(migrations.config, "-1")
    assert stored(db) == before


@pytest.mark.parametrize("scheme", ["sqlite+dqlite"])
def test_condition_that_only_the_database_has_is_reported(db, caplog):
    with db.begin() as connection:
        models(lambda c: ([c.n], {"sqlite_where": c.n > 0})).create_all(connection)
        assert differences(connection, models(lambda c: ([c.n], {}))) == []
    assert "index i0 keeps its condition n > 0" in caplog.text
