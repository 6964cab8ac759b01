"""The tables that a statement names, and whether it stands for all their columns."""

import pytest

from dqlite_dbapi.sql.names import scan, tables_in


@pytest.mark.parametrize(
    ("sql", "tables"),
    [
        ("SELECT x, a.y, 'z' FROM a AS w ORDER BY x, y", "a"),
        ('SELECT 1 FROM a JOIN "B" USING (x, y), c LEFT JOIN d ON f(x, y), e', "a b c d e"),
        ("SELECT (SELECT x FROM a), y FROM ((b, c)), (SELECT x, y FROM d), e", "a b c d e"),
        ("SELECT x IN a, x IN (y, z), x IN (SELECT y FROM b), x IS DISTINCT FROM y", "a b"),
        ("SELECT x FROM a UNION SELECT x, y FROM [main].b", "a main b"),
        ("SELECT x FROM v", "v w a"),
    ],
)
def test_table_names_are_extracted_without_column_names(sql, tables):
    views = {"v": "CREATE VIEW v (x, y) AS SELECT x, y FROM w", "w": "SELECT x FROM a, v"}
    assert tables_in(sql, views) == set(tables.split())


@pytest.mark.parametrize(
    ("sql", "tables"),
    [
        ('SELECT x, y FROM a, B AS c JOIN "D e" ON f(x, y) = 1, g WHERE x IN (y, z)', "a|b|d e|g"),
        ("SELECT (SELECT x FROM a), y FROM (SELECT x, y FROM b) AS s, c ORDER BY x, y", "a|b|c"),
        ("SELECT 1 FROM (a, b) LEFT JOIN (c JOIN d USING (x, y)) GROUP BY x, y", "a|b|c|d"),
        ("UPDATE OR REPLACE a SET x = 1, y = 2 FROM b, c RETURNING x, y", "a|b|c"),
        ("INSERT INTO a (x, y) VALUES (1, z), (2, z) ON CONFLICT (x, y) DO UPDATE SET x = 1", "a"),
        ("DELETE FROM main.a WHERE a.x = b.y", "a|main"),
        ("SELECT 1 FROM a JOIN b ON a.x = b.y", "a|b"),
    ],
)
def test_tables(sql, tables):
    assert "|".join(sorted(scan(sql).tables)) == tables


@pytest.mark.parametrize(
    ("sql", "writes_all", "reads_all"),
    [
        ("INSERT INTO a VALUES (?)", True, False),
        ("REPLACE INTO a AS b SELECT * FROM c", True, True),
        ("INSERT INTO a (x) SELECT c.* FROM c", False, True),
        ("SELECT count(*), x * 2 FROM a", False, False),
    ],
)
def test_all_columns(sql, writes_all, reads_all):
    assert scan(sql)[-2:] == (writes_all, reads_all)


@pytest.mark.parametrize(
    ("sql", "written", "assigned"),
    [
        ("UPDATE OR IGNORE main.a SET x = 1, (y, z) = (2, 3) FROM b", "a", "x y z"),
        ("INSERT INTO a VALUES (1, replace('x', 'y', 'z')), (2, 3)", "a", ""),
        ("CREATE TRIGGER t AFTER UPDATE OF x ON a BEGIN DELETE FROM b; END", "b", ""),
        ("DROP TABLE IF EXISTS a", "a", ""),
    ],
)
def test_what_a_statement_changes(sql, written, assigned):
    names = scan(sql)
    assert names.written == set(written.split())
    assert names.assigned >= set(assigned.split())
    assert "REPLACE" not in names.keywords
