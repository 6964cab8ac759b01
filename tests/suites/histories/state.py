"""Reads the schema and the rows of a database, and says how two databases differ.

It uses only SQLite's pragmas and the stored SQL, and none of the code that the suite tests.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterator
from datetime import date, timedelta
from typing import Any, NamedTuple

from tests.suites.histories.applications import SEEDED

TOKEN = re.compile(
    r"""--[^\n]*|/\*.*?\*/|'(?:[^']|'')*'|"(?:[^"]|"")*"|`[^`]*`|\[[^\]]*\]|\w+|\S""", re.S
)
#: Clauses that no pragma reports, each with the number of words after it that belong to it.
CLAUSES = {"autoincrement": 0, "collate": 1, "conflict": 1, "constraint": 1, "initially": 1}
UUID = re.compile(r"[0-9a-f]{8}-?[0-9a-f]{4}-?[47][0-9a-f]{3}-?[89ab][0-9a-f]{3}-?[0-9a-f]{12}")
TIME = re.compile(r"(\d{4}-\d\d-\d\d)[ T]\d\d:\d\d:\d\d(\.\d+)?")


class Table(NamedTuple):
    """A table or view."""

    #: The statements that create it, and its indexes and triggers.
    statements: tuple[str, ...]
    #: What they mean, such as {"type of id": "INTEGER", "unique (name)": "present"}.
    schema: dict[str, str]
    columns: tuple[str, ...]
    rows: list[tuple[Any, ...]]


State = dict[str, Table]


def query(connection: Any, sql: str, *parameters: Any) -> list[tuple[Any, ...]]:
    """Return all rows of a statement."""
    return connection.execute(sql, parameters).fetchall()


def read_state(connection: Any, before: State) -> State:
    """Return all tables. What has not changed since `before` is shared with it."""
    statements = defaultdict(list)
    for table, sql in query(
        connection,
        "SELECT tbl_name, sql FROM sqlite_master WHERE sql NOTNULL AND name NOT GLOB 'sqlite_*'"
        " AND tbl_name != 'dqlite_migration_lock' ORDER BY type NOT IN ('table', 'view'), name",
    ):
        statements[table].append(sql)
    state = {}
    for name, found in statements.items():
        table = before.get(name)
        if table is None or table.statements != tuple(found):
            columns = tuple(row[1] for row in query(connection, f'PRAGMA table_info("{name}")'))
            table = Table(tuple(found), dict(_schema(connection, name, found)), columns, [])
        rows = query(connection, f'SELECT {quoted(table.columns)} FROM "{name}"')
        state[name] = table if repr(rows) == repr(table.rows) else table._replace(rows=rows)
    return state


def restore(connection: Any, state: State) -> None:
    """Replace all that the database holds by `state`."""
    connection.execute("BEGIN IMMEDIATE")
    tables = "SELECT type, name FROM sqlite_master WHERE type IN ('table', 'view')"
    for kind, name in query(connection, f"{tables} AND name NOT GLOB 'sqlite_*'"):
        connection.execute(f'DROP {kind} "{name}"')
    for name, table in state.items():
        connection.execute(table.statements[0])
        if not is_view(table):
            connection.executemany(insert(name, table.columns), table.rows)
    for table in state.values():
        for statement in table.statements[1:]:
            connection.execute(statement)
    connection.execute("COMMIT")


def is_view(table: Table) -> bool:
    """Whether `table` is a view."""
    return "view" in table.schema


def quoted(names: tuple[str, ...]) -> str:
    """Return the names as a list for SQL."""
    return ", ".join(f'"{name}"' for name in names)


def insert(table: str, columns: tuple[str, ...]) -> str:
    """Return an INSERT with a parameter for each column."""
    return f'INSERT INTO "{table}" ({quoted(columns)}) VALUES ({", ".join("?" * len(columns))})'


def _words(sql: str) -> list[str]:
    """Split SQL into tokens, without comments, and without the case and quotes of names."""
    tokens = (token for token in TOKEN.findall(sql) if not token.startswith(("--", "/*")))
    return [token if token[0] == "'" else token.strip('"`[]').lower() for token in tokens]


def _group(words: list[str]) -> list[str]:
    """Return the words within the parentheses that `words` starts with."""
    depth = 0
    for index, word in enumerate(words):
        depth += (word == "(") - (word == ")")
        if depth == 0:
            return words[1:index]
    return words


def _expression(words: list[str]) -> str:
    while words[:1] == ["("] and len(_group(words)) == len(words) - 2:
        words = words[1:-1]
    return " ".join(words)


def _schema(connection: Any, name: str, statements: list[str]) -> Iterator[tuple[str, str]]:
    words = _words(statements[0])
    yield (words[1], " ".join(words[3:]) if words[1] == "view" else "present")
    columns = query(connection, f'PRAGMA table_xinfo("{name}")')
    yield "order of columns", ", ".join(column[1] for column in columns)
    for _, column, declared, not_null, default, key, hidden in columns:
        yield f"type of {column}", declared.upper().replace(" ", "")
        if not_null:
            yield f"not null {column}", "present"
        if default is not None:
            yield f"default of {column}", _expression(_words(default))
        if key:
            yield f"primary key {column}", f"column {key}"
        if hidden:
            yield f"generated {column}", "stored" if hidden == 3 else "virtual"
    for index, word in enumerate(words):
        if word in ("check", "as") and words[index + 1] == "(":
            yield f"{word} {_expression(_group(words[index + 1 :]))}", "present"
        elif word in CLAUSES:
            yield " ".join(words[index : index + 1 + CLAUSES[word]]), "present"
    yield from _keys(connection, name)
    for statement in statements[1:]:
        words = [word for word in _words(statement) if word != "asc"]
        kind = "trigger" if words[1] == "trigger" else "index"
        after = words.index(kind) + 1
        yield f"{kind} {words[after]}", " ".join(words[1 : after - 1] + words[after + 1 :])


def _keys(connection: Any, name: str) -> Iterator[tuple[str, str]]:
    for _, index, _, origin, _ in query(connection, f'PRAGMA index_list("{name}")'):
        if origin == "u":
            columns = (row[2] for row in query(connection, f'PRAGMA index_info("{index}")'))
            yield f"unique ({', '.join(columns)})", "present"
    keys, actions = defaultdict(list), defaultdict(set)
    for row in query(connection, f'PRAGMA foreign_key_list("{name}")'):
        keys[row[0]].append(row)
    for rows in keys.values():
        own, other = (", ".join(row[index] or "" for row in rows) for index in (3, 4))
        _, _, parent, _, _, on_update, on_delete, _ = rows[0]
        actions[f"foreign key ({own}) to {parent} ({other})"].add(
            f"on update {on_update}, on delete {on_delete}"
        )
    for key, found in actions.items():
        yield key, " and ".join(sorted(found))


def is_random(value: Any) -> bool:
    """Whether the value is a UUID that differs from run to run, such as one made by `random()`."""
    return isinstance(value, str) and bool(UUID.fullmatch(value)) and not value.endswith(SEEDED)


def comparable(value: Any, since: date) -> str:
    """Return the value with its type. Times from `since` until tomorrow become "now"."""
    if is_random(value):
        return f"a random UUID of {len(value)} characters"
    first, last = str(since - timedelta(days=1)), str(date.today() + timedelta(days=1))
    return TIME.sub(lambda time: "now" if first <= time[1] <= last else time[0], repr(value))


def differences(theirs: State, ours: State, since: date) -> Iterator[tuple[str, str]]:
    """Yield what differs, as `table::subject`, and how. `theirs` was read on the day `since`."""
    for name in sorted({*theirs, *ours}):
        if name not in theirs or name not in ours:
            yield f"{name}::table", "only here" if name in ours else "only on SQLite"
            continue
        expected, found = theirs[name].schema, ours[name].schema
        for subject in sorted({*expected, *found}):
            there, here = expected.get(subject), found.get(subject)
            if there is None or here is None:
                place = "only here" if there is None else "only on SQLite"
                yield f"{name}::{subject} {place}", there or here or ""
            elif there != here:
                yield f"{name}::{subject}", f"{there} on SQLite, {here} here"
        for subject, how in _row_differences(theirs[name], ours[name], since):
            yield f"{name}::{subject}", how


def _row_differences(theirs: Table, ours: Table, since: date) -> Iterator[tuple[str, str]]:
    if theirs.columns == ours.columns and repr(theirs.rows) == repr(ours.rows):
        return
    if len(theirs.rows) != len(ours.rows):
        subject = "more rows" if len(ours.rows) > len(theirs.rows) else "fewer rows"
        yield subject, f"{len(theirs.rows)} on SQLite, {len(ours.rows)} here"
        if subject == "fewer rows":
            return
    there, here = (
        {
            column: [comparable(row[index], since) for row in table.rows]
            for index, column in enumerate(table.columns)
        }
        for table in (theirs, ours)
    )
    equal = []
    for column in (column for column in there if column in here):
        expected, found = Counter(there[column]), Counter(here[column])
        if expected <= found:
            equal.append(column)
        else:
            lost, new = min(expected - found), min(found - expected)
            yield f"values of {column}", f"{lost:.80} on SQLite, {new:.80} here"
    expected, found = (
        Counter(zip(*(side[column] for column in equal), strict=True)) for side in (there, here)
    )
    if expected - found:
        yield "rows", "the same values are in other rows"
