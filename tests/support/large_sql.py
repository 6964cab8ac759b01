"""A grammar of large SQL. Each rule makes one thing deep, wide or long, `n` times.

Rules for expressions and SELECTs take the innermost one, so that they can be combined. Texts grow
in proportion to `n`; what SQLite makes of them may grow much faster. Rules read the table
`t (id, a)` and the full-text tables `f5 (a)` and `f4 (a)`, which `TABLES` makes.
"""

from __future__ import annotations

from collections.abc import Callable

TABLES = (
    "CREATE TABLE t (id INTEGER PRIMARY KEY, a)",
    "INSERT INTO t VALUES (1, 1)",
    "CREATE VIRTUAL TABLE f5 USING fts5 (a)",
    "CREATE VIRTUAL TABLE f4 USING fts4 (a)",
    "INSERT INTO f5 VALUES ('word')",
    "INSERT INTO f4 VALUES ('word')",
)
_COUNT = "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n LIMIT {})"


def each(n: int, form: str, between: str = ", ") -> str:
    """Join `n` copies of `form`, in which {0} is the number from 1 on, and {1} the one before."""
    return between.join(form.format(i + 1, i) for i in range(n))


def _repeated(text: str, n: int) -> str:
    """An expression for `n` copies of a text, so that a short statement can have a long value."""
    return f"replace(hex(zeroblob({n})), '00', '{text}')"


def _steps(n: int, first: str, step: str) -> str:
    return f"WITH c0 AS ({first}), {each(n, 'c{0} AS (' + step + ')')} SELECT x FROM c{n}"


def _search(table: str, query: str) -> str:
    return f"SELECT count(*) AS x FROM {table} WHERE {table} MATCH '{query}'"


#: (n, an expression) -> an expression.
EXPRESSIONS: dict[str, Callable[[int, str], str]] = {
    "parentheses": lambda n, e: "(" * n + e + ")" * n,
    "sum": lambda n, e: e + " + 1" * n,
    "negations": lambda n, e: "NOT " * n + e,
    "calls": lambda n, e: "abs(" * n + e + ")" * n,
    "collations": lambda n, e: e + " COLLATE nocase" * n,
    "sums in collations": lambda n, e: "(" * n + e + (" + 1" * 900 + ") COLLATE nocase") * n,
    "tests in collations": lambda n, e: f"({e})" + (" ISNULL" * 900 + " COLLATE nocase") * n,
    "sums in rows": lambda n, e: "((" * n + e + (" + 1" * 900 + ", 1) = (1, 1))") * n,
    "sums in bounds": lambda n, e: "(1 BETWEEN 0 AND " * n + e + (" + 1" * 900 + ")") * n,
    "sums in branches": lambda n, e: (
        "CASE WHEN 1 THEN " * n + e + (" + 1" * 900 + " ELSE 0 END COLLATE nocase") * n
    ),
    "betweens": lambda n, e: "(" * n + e + " BETWEEN 0 AND 2)" * n,
    "scalar subqueries": lambda n, e: "(SELECT " * n + e + ")" * n,
    "branches": lambda n, e: f"CASE {e} {each(n, 'WHEN {0} THEN {1}', ' ')} END",
    "list": lambda n, e: f"{e} IN ({each(n, '{0}')})",
    "list of rows": lambda n, e: f"({e}, 1) IN (VALUES {each(n, '({0}, 1)')})",
    "arguments": lambda n, e: f"coalesce({'NULL, ' * n}{e})",
    "named parameters": lambda n, e: f"{e} IN ({each(n, ':p{0}')})",
    "long text": lambda n, e: f"length({e} || '{'text ' * 2 * n}')",
    "long comment": lambda n, e: f"{e} /* {'word ' * 2 * n} */",
    "long name": lambda n, e: f"{e} + {'name_' * 2 * n}",
    "long value": lambda n, e: f"{e} + length(hex(zeroblob({n * 400})))",
    "JSON": lambda n, e: f"{e} + length(json({_repeated('[', n)} || {_repeated(']', n)}))",
    "JSON path": lambda n, e: f"length(json_set('{{}}', '$' || {_repeated('.a', n)}, {e}))",
    "LIKE pattern": lambda n, e: f"{e} + ({_repeated('a', n)} LIKE {_repeated('%a', n)})",
    "regular expression": lambda n, e: f"{e} + ('a' REGEXP '{'(' * n}a{')' * n}')",
}

#: (n, a SELECT with the column x) -> such a SELECT.
SELECTS: dict[str, Callable[[int, str], str]] = {
    "WITH": lambda n, s: _steps(n, s, "SELECT x FROM c{1}"),
    "WITH of sums": lambda n, s: _steps(n, s, "SELECT x" + " + 1" * 500 + " AS x FROM c{1}"),
    "WITH of groups": lambda n, s: _steps(n, s, "SELECT max(x) AS x FROM c{1} GROUP BY x"),
    "WITH of unions": lambda n, s: _steps(n, s, "SELECT x FROM c{1} UNION SELECT 1"),
    "WITH of filters": lambda n, s: _steps(n, s, "SELECT 1 AS x WHERE 1 IN c{1}"),
    "WITH of windows": lambda n, s: _steps(n, s, "SELECT sum(x) OVER () AS x FROM c{1}"),
    "WITH that doubles": lambda n, s: _steps(n, s, "SELECT a.x FROM c{1} a, c{1} b"),
    "WITH that squares": lambda n, s: _steps(n, s, "SELECT x * x AS x FROM c{1}"),
    "WITH in WITH": lambda n, s: "WITH c AS (" * n + s + ") SELECT x FROM c" * n,
    "subqueries": lambda n, s: "SELECT x FROM (" * n + s + ")" * n,
    "compound": lambda n, s: f"SELECT x FROM ({s})" + " UNION ALL SELECT 1" * n,
    "joins": lambda n, s: f"SELECT x FROM ({s}), {each(n, 't t{0}')}",
    "columns": lambda n, s: f"SELECT x FROM (SELECT x, {each(n, '{0} c{0}')} FROM ({s}))",
    "alternatives": lambda n, s: f"SELECT x FROM ({s}), t WHERE {each(n, 'id = {0}', ' OR ')}",
    "windows": lambda n, s: (
        f"SELECT sum(x) OVER w{n} AS x FROM ({s}) WINDOW w0 AS (), {each(n, 'w{0} AS (w{1})')}"
    ),
    "values": lambda n, s: f"SELECT x FROM ({s}), (VALUES {each(n, '({0}, hex({1}))')})",
    "sort": lambda n, s: (
        f"{_COUNT.format(n)} SELECT n.x FROM ({s}), n ORDER BY randomblob(99) LIMIT 1 OFFSET {n}"
    ),
    "large row": lambda n, s: f"SELECT x || hex(zeroblob({n * 50})) AS x FROM ({s})",
    "FTS5 parentheses": lambda n, _: _search("f5", "(" * n + "word" + ")" * n),
    "FTS5 operators": lambda n, _: _search("f5", "word" + " NOT other" * n),
    "FTS5 alternatives": lambda n, _: _search("f5", "word" + " OR word" * n),
    "FTS4 parentheses": lambda n, _: _search("f4", "(" * n + "word" + ")" * n),
    "FTS4 operators": lambda n, _: _search("f4", "word" + " NOT other" * n),
    "FTS4 neighbours": lambda n, _: _search("f4", "word" + " NEAR word" * n),
}


def _tables(n: int, columns: str) -> list[str]:
    return [f"CREATE TABLE s{i} ({columns.format(i + 1)})" for i in range(n + 1)]


#: (n, a SELECT with the column x) -> the statements of a schema, and last one that uses it.
SCHEMAS: dict[str, Callable[[int, str], list[str]]] = {
    "views": lambda n, s: [
        f"CREATE VIEW v0 AS {s}",
        *(f"CREATE VIEW v{i + 1} AS SELECT x FROM v{i}" for i in range(n)),
        f"SELECT x FROM v{n}",
    ],
    "triggers": lambda n, s: [
        *_tables(n, "x"),
        *(
            f"CREATE TRIGGER g{i} AFTER INSERT ON s{i} BEGIN INSERT INTO s{i + 1} VALUES (1); END"
            for i in range(n)
        ),
        f"INSERT INTO s0 {s}",
    ],
    "cascades": lambda n, s: [
        *_tables(n - 1, "x INTEGER PRIMARY KEY REFERENCES s{0} ON DELETE CASCADE"),
        f"CREATE TABLE s{n} (x INTEGER PRIMARY KEY)",
        f"DELETE FROM s{n} WHERE x IN ({s})",
    ],
    "generated columns": lambda n, s: [
        f"CREATE TABLE s0 (c0, {each(n, 'c{0} AS (c{1} + 1)')})",
        f"INSERT INTO s0 {s} RETURNING c{n}",
    ],
}
