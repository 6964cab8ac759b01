"""Members keep the options, modules and functions that users' schemas and statements rely on."""

from __future__ import annotations

from contextlib import closing

import pytest

from dqlite_dbapi import connect

OPTIONS = """
    ALLOW_ROWID_IN_VIEW DEFAULT_AUTOVACUUM DEFAULT_CACHE_SIZE=-2000 DEFAULT_FILE_FORMAT=4
    DEFAULT_JOURNAL_SIZE_LIMIT=-1 DEFAULT_MMAP_SIZE=0 DEFAULT_PAGE_SIZE=4096
    DEFAULT_PCACHE_INITSZ=20 DEFAULT_RECURSIVE_TRIGGERS DEFAULT_SECTOR_SIZE=4096
    DEFAULT_SYNCHRONOUS=2 DEFAULT_WAL_AUTOCHECKPOINT=1000 DEFAULT_WAL_SYNCHRONOUS=2
    DEFAULT_WORKER_THREADS=0 DIRECT_OVERFLOW_READ ENABLE_COLUMN_METADATA ENABLE_DBPAGE_VTAB
    ENABLE_DBSTAT_VTAB ENABLE_FTS3 ENABLE_FTS3_PARENTHESIS ENABLE_FTS4 ENABLE_FTS5
    ENABLE_LOAD_EXTENSION ENABLE_MATH_FUNCTIONS ENABLE_PERCENTILE ENABLE_PREUPDATE_HOOK ENABLE_RTREE
    ENABLE_SESSION ENABLE_STMTVTAB ENABLE_UNLOCK_NOTIFY ENABLE_UPDATE_DELETE_LIMIT HAVE_ISNAN
    LIKE_DOESNT_MATCH_BLOBS MALLOC_SOFT_LIMIT=1024 MAX_ATTACHED=10 MAX_COLUMN=2000
    MAX_COMPOUND_SELECT=500 MAX_DEFAULT_PAGE_SIZE=32768 MAX_EXPR_DEPTH=1000 MAX_FUNCTION_ARG=1000
    MAX_LENGTH=1000000000 MAX_LIKE_PATTERN_LENGTH=50000 MAX_MMAP_SIZE=0x7fff0000
    MAX_PAGE_COUNT=0xfffffffe MAX_PAGE_SIZE=65536 MAX_SCHEMA_RETRY=25 MAX_SQL_LENGTH=1000000000
    MAX_TRIGGER_DEPTH=1000 MAX_VARIABLE_NUMBER=250000 MAX_VDBE_OP=250000000 MAX_WORKER_THREADS=8
    MUTEX_PTHREADS SECURE_DELETE SOUNDEX STRICT_SUBTYPE SYSTEM_MALLOC TEMP_STORE=1 THREADSAFE=1
    USE_URI
"""
MODULES = """
    dbstat fts3 fts3tokenize fts4 fts4aux fts5 fts5vocab rtree rtree_i32 sqlite_dbpage sqlite_stmt
"""
FUNCTIONS = """
    -> ->> abs acos acosh asin asinh atan atan2 atanh avg bm25 ceil ceiling changes char coalesce
    concat concat_ws cos cosh count cume_dist current_date current_time current_timestamp date
    datetime degrees dense_rank exp first_value floor format fts3_tokenizer fts5 fts5_get_locale
    fts5_insttoken fts5_locale fts5_source_id glob group_concat hex highlight if ifnull iif instr
    json json_array json_array_insert json_array_length json_error_position json_extract
    json_group_array json_group_object json_insert json_object json_patch json_pretty json_quote
    json_remove json_replace json_set json_type json_valid jsonb jsonb_array jsonb_array_insert
    jsonb_extract jsonb_group_array jsonb_group_object jsonb_insert jsonb_object jsonb_patch
    jsonb_remove jsonb_replace jsonb_set julianday lag last_insert_rowid last_value lead length like
    likelihood likely ln load_extension log log10 log2 lower ltrim match matchinfo max median min
    mod nth_value ntile nullif octet_length offsets optimize percent_rank percentile percentile_cont
    percentile_disc pi pow power printf quote radians random randomblob rank regexp replace round
    row_number rtreecheck rtreedepth rtreenode rtrim sign sin sinh snippet soundex
    sqlite_compileoption_get sqlite_compileoption_used sqlite_log sqlite_source_id sqlite_version
    sqrt strftime string_agg substr substring subtype sum tan tanh time timediff total total_changes
    trim trunc typeof unhex unicode unistr unistr_quote unixepoch unlikely upper zeroblob
"""


@pytest.fixture
def member(single, database):
    with closing(connect(single.addresses, database, autocommit=True)) as connection:
        yield connection


@pytest.mark.parametrize(
    ("pragma", "names"),
    [("compile_options", OPTIONS), ("module_list", MODULES), ("function_list", FUNCTIONS)],
    ids=["options", "modules", "functions"],
)
def test_required_compile_options_modules_and_functions_are_present(member, pragma, names):
    assert not set(names.split()) - {row[0] for row in member.execute(f"PRAGMA {pragma}")}


def test_the_parser_knows_delete_with_a_limit(member):
    member.execute("CREATE TABLE t AS VALUES (1), (2), (3)")
    member.execute("DELETE FROM t ORDER BY column1 DESC LIMIT 2")
    assert member.execute("SELECT * FROM t").fetchall() == [(1,)]


def test_regular_expressions_know_unicode(member):
    assert member.execute(r"SELECT 'Ω' REGEXP '^\p{Greek}$'").fetchone() == (1,)


def test_index_on_an_expression_changes_no_aggregate(member):
    member.execute("CREATE TABLE parents AS SELECT 1 AS id UNION SELECT 2")
    member.execute("CREATE TABLE children (parent INTEGER, n, doc)")
    member.execute("CREATE INDEX numbers ON children (parent, coalesce(n, 0))")
    member.execute("""INSERT INTO children VALUES (1, 4, '{"tags": ["a"]}')""")
    joined = "parents LEFT JOIN children INDEXED BY numbers ON parent = id"
    sums = member.execute(f"SELECT sum(coalesce(n, 0)) FROM {joined} GROUP BY id")
    assert sums.fetchall() == [(4,), (0,)]

    member.execute("CREATE INDEX tags ON children (parent, json_extract(doc, '$.tags'))")
    tags = "json_group_array(json_extract(doc, '$.tags'))"
    lists = member.execute(f"SELECT {tags} FROM children INDEXED BY tags GROUP BY parent")
    assert lists.fetchall() == [('[["a"]]',)]


@pytest.mark.parametrize(
    "number", ["INTEGER", "INTEGER UNIQUE", "INTEGER PRIMARY KEY", "REAL UNIQUE"]
)
@pytest.mark.parametrize(
    ("comparison", "value"),
    [
        ("EXISTS (SELECT 1 FROM shelves WHERE number = code)", "code"),
        ("EXISTS (SELECT 1 FROM shelves WHERE number IS code)", "code"),
        ("EXISTS (SELECT 1 FROM shelves WHERE number >= code)", "code"),
        ("code IN (SELECT number FROM shelves)", "code"),
        ("(code, 1) IN (SELECT number, 1 FROM shelves)", "code"),
        ("max(code) IN (SELECT number FROM shelves)", "max(code)"),
    ],
)
def test_comparison_with_a_number_leaves_a_grouped_text_as_it_is(member, number, value, comparison):
    member.executescript(f"""
        CREATE TABLE shelves (number {number}); INSERT INTO shelves VALUES (7);
        CREATE TABLE scans (code TEXT); INSERT INTO scans VALUES ('007'), ('007');
    """)
    rows = member.execute(f"SELECT {comparison}, {value} FROM scans GROUP BY code")
    assert rows.fetchall() == [(1, "007")]


def test_partial_index_serves_one_side_of_an_or(member):
    member.executescript("""
        CREATE TABLE jobs (priority INTEGER, owner);
        CREATE INDEX urgent ON jobs (owner) WHERE priority = 3;
        INSERT INTO jobs VALUES (3, 'ada'), (1, 'ada'), (3, 'bob');
    """)
    condition = "owner = 'ada' AND priority = 3 AND priority > 2 OR rowid = 2"
    rows = member.execute(f"SELECT priority, owner FROM jobs WHERE {condition}")
    assert sorted(rows) == [(1, "ada"), (3, "ada")]


def test_bloom_filter_leaves_a_grouped_text_as_it_is(member):
    member.executescript("""
        CREATE TABLE scans (code TEXT); INSERT INTO scans VALUES ('007');
        CREATE TABLE items AS
            WITH n (i) AS (SELECT 1 UNION SELECT i + 1 FROM n LIMIT 100) SELECT i FROM n;
        CREATE TABLE shelves (id INTEGER PRIMARY KEY, kind INTEGER);
        INSERT INTO shelves SELECT i, 1 FROM items LIMIT 20;
        ANALYZE;
    """)
    joined = "SELECT count(id) FROM items LEFT JOIN shelves ON id = code AND kind = 1"
    query = f"SELECT ({joined}), code FROM scans GROUP BY code"
    assert "BLOOM FILTER" in str(member.execute(f"EXPLAIN QUERY PLAN {query}").fetchall())
    assert member.execute(query).fetchall() == [(100, "007")]


@pytest.mark.parametrize("key", ["customer", "customer DESC", "customer DESC, total"])
def test_not_in_notices_a_null_whatever_the_order_of_an_index(member, key):
    member.executescript(f"""
        CREATE TABLE orders (customer INTEGER, total); CREATE INDEX by_customer ON orders ({key});
        INSERT INTO orders (customer) VALUES (1), (NULL);
        CREATE TABLE customers (id INTEGER); INSERT INTO customers VALUES (1), (2);
    """)
    buyers = "(SELECT customer FROM orders)"
    assert member.execute(f"DELETE FROM customers WHERE id NOT IN {buyers}").rowcount == 0
    assert member.execute(f"SELECT id IN {buyers} FROM customers").fetchall() == [(1,), (None,)]
