"""A cursor takes template strings, whose values never become SQL."""

from __future__ import annotations

import pytest

from dqlite_dbapi import OperationalError, ProgrammingError
from tests.support.texts import odd_texts


def test_values_become_parameters(connection, table):
    key, text = 2, "'); DROP TABLE t; --"
    query = t"SELECT value, {text} FROM t WHERE id = {key}"
    cursor = connection.cursor()
    for _ in range(2):
        assert cursor.execute(query).fetchall() == [("two", text)]


def test_a_template_may_have_names_and_other_templates(connection, table):
    column, value = "value", "two"
    condition = t"{column:i} != {value}"
    assert (
        connection.execute(t"DELETE FROM {table:i} WHERE id > {1} AND {condition:q}").rowcount == 1
    )


def test_a_misspelled_name_is_an_error_and_no_text(connection, table):
    with pytest.raises(OperationalError, match="no such column: valu"):
        connection.execute(t"DELETE FROM t WHERE {'valu':i} != {'two'}")


def test_any_name_stays_one_name(connection):
    for name in {"`", "a` , 2 AS `b", "?", "'", *odd_texts(30, 1)} - {""}:
        if "\0" not in name:
            cursor = connection.execute(t"SELECT {1} AS {name:i}")
            assert ([each[0] for each in cursor.description], cursor.fetchall()) == ([name], [(1,)])


X = "x"


@pytest.mark.parametrize(
    "template",
    [
        t"SELECT '%{X}%'",
        t"SELECT '{X:i}'",
        t"SELECT ?, '{X}'",
        t"SELECT 1 -- {X}",
        t"SELECT :a, {X}",
        t"SELECT {X}1",
        t"SELECT {X!r}",
        t"SELECT {X:l}",
        t"SELECT {X:q}",
        t"SELECT {1:i}",
        t"SELECT {t'1'}",
    ],
)
def test_a_field_that_sql_cannot_take_is_refused(connection, template):
    with pytest.raises(ProgrammingError, match=r"write \{value\}"):
        connection.execute(template)


def test_a_template_takes_no_further_parameters(connection):
    with pytest.raises(TypeError, match="its own values"):
        connection.execute(t"SELECT {1}", (2,))
