"""All that SQLAlchemy lets a program build gives PostgreSQL's answer, or an error, or is listed."""

from __future__ import annotations

import random
import re

import pytest
import sqlalchemy as sa

pytestmark = [
    pytest.mark.skipif(not hasattr(sa, "tstring"), reason="needs SQLAlchemy 2.1"),
    pytest.mark.filterwarnings("ignore"),  # of SQLAlchemy, about operators that a type lacks
]
if hasattr(sa, "tstring"):
    from tests.support.constructs.answers import catalogs, differs_in_silence, run
    from tests.support.constructs.probes import probes, uncovered
    from tests.support.constructs.samples import fill

#: The silent differences that stay, by their reasons. Each pattern matches the labels of probes.
LISTED = {
    # The manual has these.
    "NULL comes first": r"(asc|desc) \w+$",
    "a cast to text gives what is stored": r"cast \w+ to String|(concat|__r?add__|op \|\|) "
    r"(String|CITEXT|INET)|(concat|op \|\|) \w+ (column String|'a')|__radd__ JSONB|func concat",
    "now() has whole seconds, and two clocks differ": r"func (now|random|current_time|localtime)",
    "the days of an interval are its length": r"extract (day|hour|minute) Interval",
    "a function of SQLite is SQLite's": r"func (format|like|[lr]?trim|substr|round Integer"
    r"|(min|max) ARRAY|pow Numeric)|__r?pow__ Numeric",
    "op() is SQLite's": r"op \S+ (Numeric|Enum|Time timedelta)|op ->> ",
    "JSONB keeps its keys' order, and has no blanks": r"distinct JSONB|(as_string|astext) \w+ obj",
    "a variant is its stand-in": r".* (INET|CITEXT)variant",
    # Ordinary programs do not meet these.
    "a function without a type gives the stored text": r"func (lag|lead|\w+_value|nullif) ",
    "a decimal beside a float has the column's places": r"(__mul__|__truediv__) Numeric",
    "another kind of value for a text": r"value String ",
    "SQL for another dialect is dropped": r"prefix_with/suffix_with #[01]",
    "a subquery in RETURNING sees the write": r"returning #4",
}


def test_somebody_has_judged_each_name_of_sqlalchemy():
    """A new name needs a probe in tests/support/constructs, or a place in `NO_SQL` there."""
    assert uncovered() == []


@pytest.mark.programs
@pytest.mark.parametrize("scheme", ["dqlite"])
@pytest.mark.parametrize("share", [0.15, pytest.param(1, marks=pytest.mark.release)])
def test_no_answer_differs_in_silence(connection, postgres_server, share):
    with postgres_server.begin() as setup:
        setup.exec_driver_sql("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
        setup.exec_driver_sql("CREATE EXTENSION hstore; CREATE EXTENSION citext")
    options = {"options": "-c timezone=UTC -c jit=off", "prepare_threshold": None}
    engine = sa.create_engine(postgres_server.url, poolclass=sa.NullPool, connect_args=options)

    chance, accepted, silent = random.Random(1), set(), {}
    with engine.connect() as postgres:
        for each in connection, postgres:
            fill(each)
        for names, label, build in probes(*catalogs(connection, postgres)):
            if chance.random() >= share or isinstance(theirs := run(postgres, build), Exception):
                continue
            accepted.update(names.split())
            ours = run(connection, build)
            is_listed = any(re.match(pattern, label) for pattern in LISTED.values())
            if differs_in_silence(ours, theirs) and not is_listed:
                silent[label] = ours, theirs
    assert silent == {}
    assert len(accepted) > 100
    assert share < 1 or uncovered(accepted) == []
