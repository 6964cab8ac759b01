"""The suite of histories notices what it should. These tests install no application."""

import sqlite3
from datetime import date, datetime

import pytest

from tests.suites.histories.applications import Application
from tests.suites.histories.replay import report
from tests.suites.histories.samples import Samples
from tests.suites.histories.state import differences, insert, read_state, restore

SCRIPT = """
CREATE TABLE team (id INTEGER PRIMARY KEY, name VARCHAR(8) NOT NULL UNIQUE);
CREATE TABLE player (
    id CHAR(32) PRIMARY KEY, team_id INT NOT NULL REFERENCES team ON DELETE CASCADE,
    side TEXT DEFAULT 'left' CHECK (side IN ('left', 'right')), score);
CREATE INDEX by_side ON player (side) WHERE score > 0;
CREATE TRIGGER touch AFTER DELETE ON player BEGIN SELECT 1; END;
INSERT INTO team VALUES (1, 'a');
INSERT INTO player VALUES ('x', 1, 'left', 7), ('y', 1, 'right', 8);
"""


@pytest.fixture
def connection():
    connection = sqlite3.connect(":memory:", isolation_level=None)
    yield connection
    connection.close()


def subjects(connection, theirs, ours):
    states = []
    for script in (theirs, ours):
        restore(connection, {})
        connection.executescript(script)
        states.append(read_state(connection, {}))
    return [subject for subject, _ in differences(*states, date.today())]


@pytest.mark.parametrize(
    ("old", "new", "subject"),
    [
        ("VARCHAR(8)", "VARCHAR(9)", "team::type of name"),
        ("NOT NULL UNIQUE", "UNIQUE", "team::not null name only on SQLite"),
        (" UNIQUE", "", "team::unique (name) only on SQLite"),
        ("CASCADE", "RESTRICT", "player::foreign key (team_id) to team ()"),
        ("DEFAULT 'left'", "DEFAULT 'Left'", "player::default of side"),
        ("score);", "score CHECK (score > 1));", "player::check score > 1 only here"),
        ("score > 0", "score > 1", "player::index by_side"),
        ("SELECT 1", "SELECT 2", "player::trigger touch"),
        ("7)", "7.0)", "player::values of score"),
        ("7), ('y', 1, 'right', 8)", "8), ('y', 1, 'right', 7)", "player::rows"),
        ("(1, 'a')", "(1, 'a'), (2, 'b')", "team::more rows"),
        (", ('y', 1, 'right', 8)", "", "player::fewer rows"),
    ],
)
def test_comparison_reports_each_kind_of_database_difference(connection, old, new, subject):
    assert subjects(connection, SCRIPT, SCRIPT.replace(old, new)) == [subject]


def test_more_rows_do_not_hide_a_changed_value(connection):
    ours = SCRIPT.replace("(1, 'a')", "(1, 'b'), (2, 'c')")
    assert subjects(connection, SCRIPT, ours) == ["team::more rows", "team::values of name"]


def test_comparison_ignores_sql_quoting_and_formatting(connection):
    respelled = SCRIPT.replace("(side IN ('left', 'right'))", "((\"side\" in ('left','right')))")
    assert subjects(connection, SCRIPT, respelled.replace("(side)", "([side] ASC)")) == []


def test_comparison_ignores_only_timestamps_from_the_day_of_the_run(connection):
    def at(time):
        return SCRIPT.replace("7)", f"'{time}')")

    assert subjects(connection, at(datetime.now()), at(f"{date.today()} 00:00:00")) == []
    assert subjects(connection, at("2023-01-01 10:00:00"), at("2023-01-01 11:00:00"))


def test_generated_sample_rows_satisfy_keys_and_checks(connection):
    connection.executescript(f"PRAGMA foreign_keys = ON; {SCRIPT}")
    samples = Samples(connection, {}, Application("game", (), ""))
    for name, table in list(read_state(connection, {}).items()) * 20:
        row = samples.row(name, table, nulls=0.2)
        connection.execute(insert(name, tuple(row)), tuple(row.values()))
    sides = {
        side for (side,) in connection.execute("SELECT side FROM player WHERE id NOT IN ('x', 'y')")
    }
    assert sides == {"left", "right", None}


def test_unlisted_and_outdated_differences_fail():
    found, listed = {"app::t::index a only here": "on t (a)"}, [("app::*::index *", "kept")]
    assert (report(found, listed), report(found, []), report({}, listed)) == (0, 1, 1)
