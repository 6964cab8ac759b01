"""How long the SQL of an expression is, and how many calls the dialect makes to compile it."""

from __future__ import annotations

import sys
from datetime import timedelta
from decimal import Decimal
from pathlib import Path

import sqlalchemy as sa

import sqlalchemy_dqlite

ACCOUNTS = sa.Table(
    "accounts",
    sa.MetaData(),
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("balance", sa.Numeric(12, 2)),
    sa.Column("opened", sa.DateTime),
    sa.Column("closed", sa.DateTime),
)
c = ACCOUNTS.c
_PACKAGE = str(Path(sqlalchemy_dqlite.__file__).parent)


def _compile(site, query):
    """Count the second compilation, so that no cache of the process is still to be filled."""
    dialect, calls = sqlalchemy_dqlite.DqliteDialect(), 0
    query.compile(dialect=dialect)

    def count(frame, event, _):
        nonlocal calls
        calls += event == "call" and frame.f_code.co_filename.startswith(_PACKAGE)

    sys.setprofile(count)
    try:
        sql = str(query.compile(dialect=dialect))
    finally:
        sys.setprofile(None)
    site.counts = {"sql_length": len(sql), "compiler_calls": calls}


def chained_ctes(site, depth):
    """Each uses the last amount twice."""
    last = sa.select(c.id, c.balance).cte()
    for _ in range(depth):
        balance = last.c.balance + sa.func.round(last.c.balance * Decimal("0.01"), 2)
        last = sa.select(last.c.id, balance.label("balance")).cte()
    _compile(site, sa.select(last))


def nested_amounts(site, depth):
    amount = c.balance
    for _ in range(depth):
        amount = sa.func.coalesce(sa.func.round(amount * Decimal("1.19"), 2), 0)
    _compile(site, sa.select(amount))


def nested_extremes_of_times(site, depth):
    """SQLite's `min` needs each argument twice, to pass over NULL. So each level doubles."""
    time = c.opened
    for _ in range(depth):
        time = sa.func.least(time + timedelta(days=1), c.closed)
    _compile(site, sa.select(time))


def many_sums(site, width):
    sums = (sa.func.sum(c.balance * Decimal(n)).filter(c.id > n) for n in range(width))
    _compile(site, sa.select(*sums))


def many_times(site, width):
    _compile(site, sa.select(*(c.opened + timedelta(days=n) for n in range(width))))
