"""Modelled on TPC-C's five transactions, without think times. `tpcc_tables` explains the names.

Each has a function that draws its input and returns its work, so that a retry does the same again.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from random import choice, randint
from typing import Any

from benchmarks.workloads.database import Database, require
from benchmarks.workloads.tpcc_tables import CUSTOMERS, DISTRICTS, FAMILIES, ITEMS, WAREHOUSES
from dqlite_dbapi import Busy, IntegrityError, run_transaction

#: Runs a statement with its values. Returns the rows of a SELECT, else the number of changed rows.
Run = Callable[..., Any]
Work = Callable[[], None]
_DISTRICT = "WHERE w = ? AND d = ?"
_STOCK = "WHERE w = ? AND i = ?"
_CUSTOMER = f"{_DISTRICT} AND c = ?"
_ORDER = f"{_DISTRICT} AND o = ?"


class UnknownItemError(Exception):
    """One new order in a hundred is rolled back."""


class DeliveredError(Exception):
    """Another terminal has delivered the order."""


def _chance(percent: int) -> bool:
    return random.randrange(100) < percent


def _skewed(mask: int, count: int) -> int:
    """TPC-C's non-uniform random number, from 1 to `count`."""
    return ((randint(0, mask) | randint(1, count)) + 7) % count + 1


def _next_warehouse(w: int) -> int:
    return w % len(WAREHOUSES) + 1


def _some_customer(run: Run, w: int, d: int) -> Callable[[], tuple[int, int, int]]:
    """Choose a customer by name or by number; return a function that finds the key."""
    is_by_name, name, c = _chance(60), f"name{_skewed(15, FAMILIES)}", _skewed(63, CUSTOMERS)

    def find() -> tuple[int, int, int]:
        if not is_by_name:
            return w, d, c
        found = run(f"SELECT c FROM customer {_DISTRICT} AND family = ? ORDER BY given", w, d, name)
        return w, d, found[len(found) // 2][0]

    return find


def new_order(run: Run, w: int) -> Work:
    """Order 5 to 15 items: in the order of their keys, or PostgreSQL would have deadlocks."""
    d, c = choice(DISTRICTS), _skewed(63, CUSTOMERS)
    lines = sorted(
        (_next_warehouse(w) if _chance(1) else w, _skewed(1023, ITEMS), randint(1, 10))
        for _ in range(randint(5, 15))
    )
    if _chance(1):
        lines[-1] = w, ITEMS + 1, 1

    def add_line(o: int, n: int, sw: int, i: int, wanted: int) -> None:
        if not (item := run("SELECT price, name, data FROM item WHERE i = ?", i)):
            raise UnknownItemError

        sql = f"SELECT quantity, ytd, sales, info{d}, data FROM stock {_STOCK} FOR UPDATE"
        [(left, ytd, sales, info, _)] = run(sql, sw, i)
        left += (91 if left - wanted < 10 else 0) - wanted
        sql = f"UPDATE stock SET quantity = ?, ytd = ?, sales = ?, remote = remote + ? {_STOCK}"
        run(sql, left, ytd + wanted, sales + 1, int(sw != w), sw, i)

        sql = "INSERT INTO order_line VALUES (?, ?, ?, ?, ?, ?, NULL, ?, ?, ?)"
        run(sql, w, d, o, n, i, sw, wanted, wanted * item[0][0], info)

    def work() -> None:
        joined = "customer JOIN warehouse USING (w)"
        run(f"SELECT discount, family, credit, tax FROM {joined} {_CUSTOMER}", w, d, c)
        [(o, _)] = run(f"SELECT next_o, tax FROM district {_DISTRICT} FOR UPDATE", w, d)
        run(f"UPDATE district SET next_o = ? {_DISTRICT}", o + 1, w, d)
        sql = "INSERT INTO orders VALUES (?, ?, ?, ?, ?, NULL, ?)"
        run(sql, w, d, o, c, time.ctime(), len(lines))
        run("INSERT INTO new_order VALUES (?, ?, ?)", w, d, o)
        for n, line in enumerate(lines):
            add_line(o, n, *line)

    return work


def payment(run: Run, w: int) -> Work:
    """Book a payment for the warehouse, the district and the customer."""
    d, amount = choice(DISTRICTS), randint(100, 500_000)
    home = (w, d) if _chance(85) else (_next_warehouse(w), choice(DISTRICTS))
    find = _some_customer(run, *home)

    def work() -> None:
        run("UPDATE warehouse SET ytd = ytd + ? WHERE w = ?", amount, w)
        [(warehouse, _)] = run("SELECT name, address FROM warehouse WHERE w = ?", w)
        run(f"UPDATE district SET ytd = ytd + ? {_DISTRICT}", amount, w, d)
        [(district, _)] = run(f"SELECT name, address FROM district {_DISTRICT}", w, d)

        key = find()
        sql = "SELECT balance, paid, credit, given, family, address, discount FROM customer"
        [(balance, paid, credit, *_)] = run(f"{sql} {_CUSTOMER} FOR UPDATE", *key)
        sql = "UPDATE customer SET balance = ?, paid = ?, payments = payments + 1"
        values = [balance - amount, paid + amount]
        if credit == "BC":
            [(data,)] = run(f"SELECT data FROM customer {_CUSTOMER}", *key)
            sql += ", data = ?"
            values.append(f"{key}{amount}{data}"[:500])
        run(f"{sql} {_CUSTOMER}", *values, *key)

        sql = "INSERT INTO history VALUES (?, ?, ?, ?, ?, ?, ?, ?)"
        run(sql, *key, w, d, time.ctime(), amount, f"{warehouse}    {district}")

    return work


def order_status(run: Run, w: int) -> Work:
    """Read a customer's last order."""
    d = choice(DISTRICTS)
    find = _some_customer(run, w, d)

    def work() -> None:
        key = find()
        run(f"SELECT balance, given, family FROM customer {_CUSTOMER}", *key)
        sql = f"SELECT o, lines, made, carrier FROM orders {_CUSTOMER} ORDER BY o DESC LIMIT 1"
        [(o, lines, *_)] = run(sql, *key)
        found = run(f"SELECT i, sw, quantity, amount, delivered FROM order_line {_ORDER}", w, d, o)
        require(len(found) == lines, "an order has all its lines")

    return work


def delivery(run: Run, w: int) -> Work:
    """Deliver the oldest order of each district."""
    carrier = randint(1, 10)

    def deliver(d: int, o: int) -> None:
        if not run(f"DELETE FROM new_order {_ORDER}", w, d, o):
            raise DeliveredError
        [(c,)] = run(f"SELECT c FROM orders {_ORDER}", w, d, o)
        run(f"UPDATE orders SET carrier = ? {_ORDER}", carrier, w, d, o)
        run(f"UPDATE order_line SET delivered = ? {_ORDER}", time.ctime(), w, d, o)
        [(total,)] = run(f"SELECT sum(amount) FROM order_line {_ORDER}", w, d, o)
        sql = f"UPDATE customer SET balance = balance + ?, deliveries = deliveries + 1 {_CUSTOMER}"
        run(sql, total, w, d, c)

    def work() -> None:
        oldest = f"SELECT o FROM new_order {_DISTRICT} ORDER BY o LIMIT 1 FOR UPDATE"
        for d in DISTRICTS:
            for (o,) in run(oldest, w, d):
                deliver(d, o)

    return work


def stock_level(run: Run, w: int) -> Work:
    """Count the items of the last 20 orders that are running out."""
    d, threshold = choice(DISTRICTS), randint(10, 20)

    def work() -> None:
        [(o,)] = run(f"SELECT next_o FROM district {_DISTRICT}", w, d)
        sql = (
            "SELECT count(DISTINCT s.i) FROM order_line l JOIN stock s ON s.w = l.w AND s.i = l.i"
            " WHERE l.w = ? AND l.d = ? AND l.o BETWEEN ? AND ? AND s.quantity < ?"
        )
        run(sql, w, d, o - 20, o - 1, threshold)

    return work


DECK = [new_order, payment] * 10 + [order_status, delivery, stock_level]


class Terminal:
    """Runs the transactions of a shuffled deck, for one warehouse."""

    def __init__(self, database: Database, number: int) -> None:
        self._database = database
        self._warehouse = _next_warehouse(number)
        self._connection = database.driver.connect(database.url)
        self._cursor = self._connection.cursor()
        self._translate = cache(database.translate)
        self._deck: list[Callable[[Run, int], Work]] = []
        # By default, dqlite begins with the first write: two terminals can read the same `next_o`.
        self._conflicts = (
            (database.driver.errors.DeadlockDetected,)
            if database.is_postgres
            else (Busy, IntegrityError, DeliveredError)
        )

    def __call__(self) -> None:
        """Run the next transaction. With `begin=concurrent`, writers use `run_transaction`."""
        self._deck = self._deck or random.sample(DECK, len(DECK))
        kind = self._deck.pop()
        work = kind(self._run, self._warehouse)
        with suppress(UnknownItemError):
            if self._database.is_concurrent and kind not in (order_status, stock_level):
                run_transaction(self._connection, lambda _: work(), on_retry=self._count_retry)
            else:
                self._commit(work)
            self._database.confirmed[kind.__name__] += 1

    def _run(self, sql: str, *values: object) -> Any:
        self._cursor.execute(self._translate(sql), values)
        return self._cursor.fetchall() if sql.startswith("SELECT") else self._cursor.rowcount

    def _commit(self, work: Work) -> None:
        while True:
            try:
                work()
                self._connection.commit()
                return
            except self._conflicts:
                self._count_retry()
            finally:
                self._connection.rollback()

    def _count_retry(self, *_: object) -> None:
        self._database.retries += 1

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()
