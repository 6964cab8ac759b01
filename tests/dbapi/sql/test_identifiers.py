"""Which names of a query are tables."""

import pytest

from dqlite_dbapi.sql.identifiers import tables_in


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
