"""A table of which SQLite takes the wrong index until it has statistics."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any


def add_rows(count: int) -> str:
    """A statement that adds orders, all with the same status."""
    return (
        f"WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {count})"
        " INSERT INTO orders (customer, status) SELECT i % 100, 1 FROM n"
    )


ORDERS = f"""
    CREATE TABLE orders (id INTEGER PRIMARY KEY, customer, status);
    CREATE INDEX by_customer ON orders (customer, id DESC);
    CREATE INDEX by_status ON orders (status);
    {add_rows(1000)}"""
QUERY = "SELECT id FROM orders WHERE customer = 7 AND status = 1"
PLAN = f"EXPLAIN QUERY PLAN {QUERY}"


def index_of(plan: Iterable[Any]) -> str:
    """The name of the index in the rows of `PLAN`."""
    ((*_, detail),) = plan
    return str(detail.split()[-2])
