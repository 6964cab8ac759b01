"""Reflecting many tables together finds what reflecting each of them finds."""

from __future__ import annotations

import re
import socket
import warnings
from contextlib import nullcontext

import pytest
import sqlalchemy as sa
from sqlalchemy.engine import ObjectKind, ObjectScope

from tests.support.migrations import run_revisions

pytestmark = pytest.mark.versions

KINDS = ["columns", "pk_constraint", "foreign_keys", "indexes", "unique_constraints"]
KINDS += ["check_constraints"] + (["table_options"] if sa.__version__ >= "2.1" else [])
TABLES = [
    "CREATE TABLE {}Parent (a INT, b TEXT, CONSTRAINT pk PRIMARY KEY (b, a)) WITHOUT ROWID",
    "CREATE TABLE {}child (id INTEGER PRIMARY KEY AUTOINCREMENT, a INT, b TEXT DEFAULT 'it''s',"
    " c VARCHAR(8) UNIQUE, up INT REFERENCES child ON DELETE CASCADE, lost REFERENCES gone,"
    " CONSTRAINT fk FOREIGN KEY (b, a) REFERENCES PARENT, CONSTRAINT uq UNIQUE (b, a))",
    "CREATE INDEX {}partial ON child (a, b DESC) WHERE a > 0 AND b <> ') WHERE x'",
    "create unique index {}lower_case on child(c)  where  c is not null",
    "CREATE INDEX {}lines ON child (a)\nWHERE a > 1\n  AND a < 9",
    "CREATE INDEX {}tight ON child (b)WHERE(a > 2)",
    "CREATE INDEX {}expression ON child (a + 1, b) WHERE a > 3",
    "CREATE INDEX {}by_a ON Parent (a) WHERE a > 4",
    "CREATE TABLE {}computed (a INT CHECK (a > 0), b INT GENERATED ALWAYS AS (a * 2) STORED,"
    " c INT AS (a + 1), CONSTRAINT ck CHECK (a < 9)) STRICT",
    'CREATE TABLE {}"it\'s a ""na\\me"" :x ?" ("a b" UNIQUE, [c.d] REFERENCES computed (a))',
    'CREATE TABLE {}"Ünï" (a)',
    'CREATE TABLE {}"ünï" (b)',
    'CREATE TABLE {}"12" (a)',
    'CREATE TABLE {}"null" (a)',
    "CREATE VIEW {}seen AS SELECT id, b FROM child",
    "CREATE VIRTUAL TABLE {}notes USING fts5 (title, body)",
    "CREATE VIRTUAL TABLE {}boxes USING rtree (id, low, high)",
]
EXTRAS = {
    "nothing": [],
    "temporary twins": [
        "CREATE TEMP TABLE computed (x INT UNIQUE REFERENCES own)",
        "CREATE TEMP TABLE CHILD (y TEXT PRIMARY KEY)",
        "CREATE TEMP TABLE own (z INT PRIMARY KEY)",
        "CREATE INDEX temp.partial ON own (z)",
        "CREATE TEMP VIEW seen AS SELECT 1 AS one",
    ],
    "broken view": ["CREATE VIEW broken AS SELECT * FROM gone"],
    "names of functions": [
        "CREATE TABLE pragma_table_info (a)",
        "CREATE TEMP TABLE pragma_index_list (a)",
    ],
    "json_each": ["CREATE TABLE json_each (value)"],
}


def run(connection, statements, prefix=""):
    for statement in statements:
        connection.exec_driver_sql(statement.format(prefix))


def outcome(call, *args, **kwargs):
    """The result or the error of a call, and its warnings, in a form that can be compared."""
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        try:
            result = plain(call(*args, **kwargs))
        except sa.exc.DBAPIError as error:
            result = type(error), error.statement
    return result, [str(each.message) for each in caught]


def plain(value):
    if isinstance(value, dict):
        return [(key, plain(each)) for key, each in value.items()]
    if isinstance(value, list):
        return [plain(each) for each in value]
    return str(value) if isinstance(value, sa.TextClause) else repr(value)


def reflect(connection, **options):
    return {
        kind: outcome(getattr(sa.inspect(connection), f"get_multi_{kind}"), **options)
        for kind in KINDS
    }


@pytest.fixture
def one_by_one(monkeypatch):
    """Call a function while the dialect asks about each table by itself."""

    def call(function, *args, **kwargs):
        with monkeypatch.context() as patch:
            patch.setattr("sqlalchemy_dqlite.reflection.bulk._together", lambda *_: nullcontext())
            return function(*args, **kwargs)

    return call


def models(*names, schema=None):
    metadata = sa.MetaData(schema=schema)
    for name in names:
        sa.Table(name, metadata, sa.Column("id", sa.Integer, primary_key=True))
    return metadata


@pytest.mark.slow
@pytest.mark.parametrize("extra", EXTRAS)
def test_results_errors_and_warnings_are_those_of_each_table_alone(db, one_by_one, extra):
    everything = {"kind": ObjectKind.ANY, "scope": ObjectScope.ANY}
    names = ["CHILD", "Parent", "missing", "seen", "sqlite_master", "notes_data", "12", "own"]
    with db.connect() as connection:
        run(connection, TABLES + EXTRAS[extra])
        for options in ({}, everything, {**everything, "filter_names": names}):
            expected = one_by_one(reflect, connection, **options)
            assert reflect(connection, **options) == expected
        connection.rollback()


@pytest.mark.parametrize("schema", ["main", "temp", "other one", "unknown"])
def test_results_for_a_named_schema_are_those_of_each_table_alone(db, one_by_one, schema):
    with db.connect() as connection:
        run(connection, ["ATTACH '' AS \"other one\""])
        run(connection, TABLES, '"other one".')
        run(connection, ["CREATE TABLE child (m UNIQUE)", "CREATE TABLE bare (m)"])
        run(connection, EXTRAS["temporary twins"])
        expected = one_by_one(reflect, connection, schema=schema, kind=ObjectKind.ANY)
        assert reflect(connection, schema=schema, kind=ObjectKind.ANY) == expected
        connection.rollback()


@pytest.mark.parametrize("scheme", ["sqlite+dqlite", "sqlite+aiodqlite"])
def test_columns_keys_and_indexes_are_those_of_a_sqlite_file(db, tmp_path):
    file = sa.create_engine(f"sqlite:///{tmp_path}/file.db", poolclass=sa.NullPool)
    names = ["Parent", "child", "Ünï", "ünï", "12", "null", "seen"]
    # SQLAlchemy cuts a condition off at the end of a line, and needs blanks around WHERE.
    statements = [each for each in TABLES if not re.search(r"VIRTUAL|\n|WHERE\(", each)]
    found = []
    for engine in (file, db):
        with engine.connect() as connection:
            run(connection, statements)
            results = reflect(connection, kind=ObjectKind.ANY, filter_names=names)
            found.append([results[kind] for kind in ("columns", "pk_constraint", "indexes")])
            connection.rollback()
    assert found[1] == found[0]
    assert len(found[0][0][0]) == len(names)


def test_reflection_sees_ddl_of_this_and_of_another_connection(db, make_engine, one_by_one):
    with db.connect() as connection, make_engine().connect() as other:
        run(connection, ["CREATE TABLE a (x)", "CREATE TABLE b (x)"])
        connection.commit()
        for number, writer in enumerate([connection, other]):
            before = reflect(connection)
            run(writer, [f"ALTER TABLE a ADD y{number} REFERENCES b"])
            run(writer, [f"CREATE INDEX i{number} ON b (x) WHERE x > 0"])
            writer.commit()
            after = reflect(connection)
            assert after == one_by_one(reflect, connection)
            assert all(after[kind] != before[kind] for kind in ("columns", "indexes"))


@pytest.mark.parametrize("scheme", ["sqlite+dqlite", "sqlite+aiodqlite"])
def test_error_in_reflection_leaves_no_answers_behind(db):
    with db.begin() as connection:
        run(connection, ["CREATE TABLE a (x)", "CREATE TABLE b (x)"])
        run(connection, ["CREATE INDEX sum ON b (x + 1)"])
        with pytest.raises(sa.exc.SAWarning, match="expression-based"):
            sa.inspect(connection).get_multi_indexes()
        run(connection, ["CREATE INDEX new ON a (x)"])
        assert [each["name"] for each in sa.inspect(connection).get_indexes("a")] == ["new"]


def test_lost_connection_is_reported_as_such(db, proxy, url_for, scheme, create):
    models("a", "b").create_all(db)
    with create(url_for([proxy.address], scheme)).connect() as connection:
        run(connection, ["INSERT INTO a VALUES (1)"])
        proxy.trigger = b"pragma_table_xinfo"
        proxy.mishaps.append("request")
        with pytest.raises(sa.exc.DBAPIError) as caught:
            sa.inspect(connection).get_multi_columns()
        assert caught.value.connection_invalidated


def test_checks_and_columns_take_no_write_lock_with_begin_immediate(db, make_engine):
    metadata = models("a", "b")
    metadata.create_all(db)
    engine = make_engine("&begin=immediate")
    with db.begin() as writer, engine.connect() as connection:
        run(writer, ["INSERT INTO a VALUES (1)"])
        metadata.create_all(connection)
        options = {"kind": ObjectKind.ANY, "scope": ObjectScope.ANY, "filter_names": ["a", "b"]}
        assert len(sa.inspect(connection).get_multi_columns(**options)) == 2
        assert not connection.connection.dbapi_connection.in_transaction
        assert len(sa.inspect(engine).get_multi_check_constraints()) == 2


@pytest.mark.parametrize("members", ["cluster"], indirect=True)
@pytest.mark.parametrize("in_url", [True, False])
def test_checks_and_columns_do_not_come_from_a_stale_copy(db, make_engine, in_url):
    stale = make_engine("&consistency=stale&staleness=600" if in_url else "")
    stale = stale if in_url else stale.execution_options(dqlite_staleness=600)
    models("first").create_all(db)
    with stale.connect() as connection:
        assert connection.exec_driver_sql("SELECT * FROM first").all() == []
        metadata = models("a", "b")
        metadata.create_all(db)
        contexts = []
        sa.event.listen(connection, "before_cursor_execute", lambda *args: contexts.append(args[4]))
        options = {"kind": ObjectKind.ANY, "scope": ObjectScope.ANY, "filter_names": ["a", "b"]}
        assert len(sa.inspect(connection).get_multi_columns(**options)) == 2
        metadata.create_all(connection)  # which fails if it misses a table
    # A copy is seldom behind here, so also look at where the statements went.
    assert {each.execution_options.get("dqlite_consistency") for each in contexts} == {"leader"}


def test_create_all_finds_the_tables_that_has_table_finds(db):
    existing = ["CHILD", "seen", "own", "notes", "json_tree", "12", "Ünï"]
    metadata = models(*existing, "ÜNÏ", "new")
    created = []
    sa.event.listen(metadata, "after_create", lambda *_, tables, **__: created.extend(tables))
    with db.connect() as connection:
        run(connection, TABLES + EXTRAS["temporary twins"] + EXTRAS["broken view"])
        metadata.create_all(connection)
        connection.rollback()
    assert {table.name for table in created} == {"ÜNÏ", "new"}


def test_create_all_and_drop_all_find_tables_when_text_is_read_as_bytes(db):
    metadata = models("a", "b")
    with db.connect() as connection:
        connection.connection.driver_connection.text_factory = bytes
        for step in (metadata.create_all, metadata.create_all, metadata.drop_all):
            step(connection)
        left = connection.exec_driver_sql("SELECT name FROM sqlite_master").scalars()
        assert set(left) == {b"sqlite_sequence"}


def test_create_all_and_drop_all_follow_chosen_tables_and_translated_schemas(db):
    metadata = models("a", "b", "c", schema="tenant")
    a, b, _ = metadata.sorted_tables
    with db.connect() as connection:
        run(connection, ["ATTACH '' AS other", "CREATE TABLE b (x)", "CREATE TABLE other.a (x)"])
        metadata.drop_all(connection)  # there is no such schema
        connection.execution_options(schema_translate_map={"tenant": "other"})
        metadata.create_all(connection, tables=[a, b])
        assert sa.inspect(connection).get_table_names("other") == ["a", "b"]
        metadata.drop_all(connection)
        assert sa.inspect(connection).get_table_names("other") == []
        assert sa.inspect(connection).get_table_names() == ["b"]
        connection.rollback()


def test_listeners_of_create_all_see_the_tables_made_meanwhile(db):
    metadata = models("a", "b")
    extra = models("a", "log", "more")
    seen = []

    @sa.event.listens_for(metadata.tables["a"], "after_create")
    def create_more(table, connection, **_):
        seen.append([sa.inspect(connection).has_table(name) for name in ("a", "b", "log")])
        extra.create_all(connection)
        extra.create_all(connection)
        extra.tables["log"].create(connection, checkfirst=True)

    metadata.create_all(db)
    assert seen == [[True, False, False]]
    assert sa.inspect(db).get_table_names() == ["a", "b", "log", "more"]


def test_second_connection_of_a_migration_names_each_table_in_its_checks(db, make_engine):
    metadata = models("a", "b")
    metadata.create_all(db)
    second = make_engine()
    sent = []
    sa.event.listen(second, "before_cursor_execute", lambda *args: sent.append(args[2]))
    with db.connect() as connection:
        run_revisions(connection, [lambda _: metadata.create_all(second)])
    assert sent == ['PRAGMA main.table_info("a")', 'PRAGMA main.table_info("b")']


@pytest.mark.slow
def test_few_tables_beside_many_read_only_the_names_of_the_others(
    db, proxy, url_for, scheme, create
):
    others = 300
    few = ["a", "b", "c"]
    received = []
    engine = create(url_for([proxy.address], scheme))
    pass_on = proxy._downstream

    def count(client, member):
        received.append(len(member.recv(65536, socket.MSG_PEEK)))
        return pass_on(client, member)

    def size_of(call, *args, **kwargs):
        received.clear()
        call(*args, **kwargs)
        return sum(received)

    def autoload():
        for name in few * 10:
            sa.Table(name, sa.MetaData(), autoload_with=engine)

    def sizes():
        return (
            size_of(models(*few).create_all, engine),
            size_of(autoload),
            size_of(sa.MetaData().reflect, engine, only=few),
        )

    proxy._downstream = count
    models(*few).create_all(engine)
    sizes()  # a connection's first statements ask more
    alone = sizes()
    with db.begin() as connection:
        table = "CREATE TABLE t{} (id INTEGER PRIMARY KEY, name TEXT UNIQUE, note TEXT, n INTEGER);"
        connection.connection.executescript("".join(map(table.format, range(others))))
    beside = sizes()
    assert beside[:2] == alone[:2]
    assert 0 < beside[2] - alone[2] < 20 * others  # a row with a short name has 16 bytes
