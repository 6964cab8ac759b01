"""A shop's sale: a transaction of four writes, none of which needs the result of another."""

from __future__ import annotations

import random

from benchmarks.workloads.database import Database, require

ITEMS = 1000
STOCK = 1_000_000  #: of each item, at the start

Writes = list[tuple[str, tuple[int, ...]]]


def load(database: Database) -> None:
    """Make the tables."""
    key = "serial" if database.is_postgres else "INTEGER"
    database.fill("sale", f"id {key} PRIMARY KEY, number BIGINT, total INTEGER", [])
    database.fill("line", f"id {key} PRIMARY KEY, sale BIGINT, item INTEGER", [])
    stock = ((item, STOCK) for item in range(ITEMS))
    database.fill("stock", "id INTEGER PRIMARY KEY, amount INTEGER", stock)


def audit(database: Database) -> dict[str, int]:
    """Check that each sale is complete, and count them."""
    sales = database.count("sale")
    require(database.count("line") == 2 * sales, "each sale has two lines")
    sold = f"(SELECT sum({STOCK} - amount) AS items FROM stock) sold"
    require(database.count(f"{sold} WHERE items = {sales}") == 1, "each sale has taken one item")
    return {"sales": sales}


def _new_sale() -> Writes:
    number = random.getrandbits(60)
    item = random.randrange(ITEMS)
    return [
        ("INSERT INTO sale (number, total) VALUES (?, ?)", (number, 70)),
        ("INSERT INTO line (sale, item) VALUES (?, ?)", (number, item)),
        ("INSERT INTO line (sale, item) VALUES (?, ?)", (number, 0)),
        ("UPDATE stock SET amount = amount - 1 WHERE id = ?", (item,)),
    ]


class Seller:
    """With `batches`, it sends a sale at once: by `execute_batch`, or in psycopg's pipeline."""

    def __init__(self, database: Database, _number: int, *, batches: bool = False) -> None:
        self._database = database
        # In autocommit, a pipeline is one transaction, and needs neither BEGIN nor COMMIT.
        self._has_pipeline = batches and database.is_postgres
        self._connection = database.driver.connect(database.url, autocommit=self._has_pipeline)
        self._has_batch = batches and not database.is_postgres

    def __call__(self) -> None:
        """Store a sale."""
        writes = _new_sale()
        if self._has_batch:
            self._connection.execute_batch(writes)
        elif self._has_pipeline:
            with self._connection.pipeline():
                self._execute_each(writes)
        else:
            self._execute_each(writes)
            self._connection.commit()
        self._database.confirmed["sales"] += 1

    def _execute_each(self, writes: Writes) -> None:
        for sql, parameters in writes:
            self._connection.execute(self._database.translate(sql), parameters)

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()
