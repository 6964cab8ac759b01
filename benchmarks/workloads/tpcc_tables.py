"""The tables of the workload modelled on TPC-C, and their conditions of consistency.

Keys are `w` for a warehouse, `d` for a district, `c` for a customer, `o` for an order, `i` for an
item and `n` for a line. `cw` and `cd` are the customer's, `sw` the supplier. Money is in cents.
"""

from __future__ import annotations

import time
from itertools import product
from random import randint

from benchmarks.workloads.database import Database, letters, require

WAREHOUSES = range(1, 3)
DISTRICTS = range(1, 11)
ITEMS = 10_000

# Of a district. At first, each customer has one order and one payment.
CUSTOMERS = 150
DELIVERED = 75
FAMILIES = 50

_PAID = 1000
_PEOPLE = list(product(WAREHOUSES, DISTRICTS, range(1, CUSTOMERS + 1)))


def load(database: Database) -> None:
    """Make the nine tables."""
    _load_warehouses(database)
    _load_customers(database)
    _load_orders(database)


def _load_warehouses(database: Database) -> None:
    items = range(1, ITEMS + 1)
    paid = CUSTOMERS * _PAID
    database.fill(
        "warehouse",
        "w INTEGER PRIMARY KEY, name TEXT, address TEXT, tax INTEGER, ytd BIGINT",
        ((w, letters(8), letters(55), 9, paid * len(DISTRICTS)) for w in WAREHOUSES),
    )
    database.fill(
        "district",
        "w INTEGER, d INTEGER, name TEXT, address TEXT, tax INTEGER, ytd BIGINT, next_o INTEGER,"
        " PRIMARY KEY (w, d)",
        (
            (w, d, letters(8), letters(55), 7, paid, CUSTOMERS + 1)
            for w, d in product(WAREHOUSES, DISTRICTS)
        ),
    )

    database.fill(
        "item",
        "i INTEGER PRIMARY KEY, name TEXT, price INTEGER, data TEXT",
        ((i, letters(19), randint(100, 10_000), letters(38)) for i in items),
    )
    database.fill(
        "stock",
        "w INTEGER, i INTEGER, quantity INTEGER, ytd INTEGER, sales INTEGER, remote INTEGER,"
        f" data TEXT, {', '.join(f'info{d} TEXT' for d in DISTRICTS)}, PRIMARY KEY (w, i)",
        (
            (w, i, randint(10, 100), 0, 0, 0, letters(38), *[letters(24)] * len(DISTRICTS))
            for w, i in product(WAREHOUSES, items)
        ),
    )


def _load_customers(database: Database) -> None:
    def customer(w: int, d: int, c: int) -> tuple[object, ...]:
        name = (letters(12), f"name{c % FAMILIES + 1}")
        credit = "GC" if c % 10 else "BC"
        return w, d, c, *name, letters(70), credit, 5, -_PAID, _PAID, 1, 0, letters(400)

    database.fill(
        "customer",
        "w INTEGER, d INTEGER, c INTEGER, given TEXT, family TEXT, address TEXT, credit TEXT,"
        " discount INTEGER, balance BIGINT, paid BIGINT, payments INTEGER, deliveries INTEGER,"
        " data TEXT, PRIMARY KEY (w, d, c)",
        (customer(*key) for key in _PEOPLE),
        index="w, d, family, given",
    )
    database.fill(
        "history",
        "cw INTEGER, cd INTEGER, c INTEGER, w INTEGER, d INTEGER, made TEXT, amount INTEGER,"
        " data TEXT",
        ((w, d, c, w, d, time.ctime(), _PAID, letters(18)) for w, d, c in _PEOPLE),
    )


def _load_orders(database: Database) -> None:
    def line(w: int, d: int, o: int, n: int) -> tuple[object, ...]:
        delivered, amount = (now, 0) if o <= DELIVERED else (None, randint(1, 999_999))
        return w, d, o, n, randint(1, ITEMS), w, delivered, 5, amount, letters(24)

    now = time.ctime()
    lines = {key: randint(5, 15) for key in _PEOPLE}
    database.fill(
        "orders",
        "w INTEGER, d INTEGER, o INTEGER, c INTEGER, made TEXT, carrier INTEGER, lines INTEGER,"
        " PRIMARY KEY (w, d, o)",
        ((w, d, o, o, now, 1 if o <= DELIVERED else None, lines[w, d, o]) for w, d, o in lines),
        index="w, d, c, o",
    )
    database.fill(
        "new_order",
        "w INTEGER, d INTEGER, o INTEGER, PRIMARY KEY (w, d, o)",
        ((w, d, o) for w, d, o in lines if o > DELIVERED),
    )

    database.fill(
        "order_line",
        "w INTEGER, d INTEGER, o INTEGER, n INTEGER, i INTEGER, sw INTEGER, delivered TEXT,"
        " quantity INTEGER, amount INTEGER, info TEXT, PRIMARY KEY (w, d, o, n)",
        (line(*key, n) for key, count in lines.items() for n in range(count)),
    )


def _of(table: str, value: str, keys: str = "wd") -> str:
    """Return a subquery over the rows of `table` that share these keys with the row `x`."""
    return f"(SELECT {value} FROM {table} y WHERE {' AND '.join(f'y.{k} = x.{k}' for k in keys)})"


_BILLED = (
    "(SELECT coalesce(sum(amount), 0) FROM orders y JOIN order_line USING (w, d, o)"
    " WHERE y.w = x.w AND y.d = x.d AND y.c = x.c AND delivered IS NOT NULL)"
)
#: The rows that break each condition of TPC-C's clause 3.3.2, and one about the stock. Condition 11
#: counts the deliveries, so that it also holds after a run.
OFFENDERS = {
    "1": f"warehouse x WHERE ytd <> {_of('district', 'sum(ytd)', 'w')}",
    "2": f"district x WHERE next_o - 1 <> {_of('orders', 'max(o)')}"
    f" OR next_o - 1 <> {_of('new_order', 'max(o)')}",
    "3": "new_order GROUP BY w, d HAVING max(o) - min(o) + 1 <> count(*)",
    "4": f"district x WHERE {_of('orders', 'sum(lines)')} <> {_of('order_line', 'count(*)')}",
    "5": f"orders x WHERE (carrier IS NULL) <> EXISTS {_of('new_order', '1', 'wdo')}",
    "6": f"orders x WHERE lines <> {_of('order_line', 'count(*)', 'wdo')}",
    "7": "order_line JOIN orders USING (w, d, o) WHERE (delivered IS NULL) <> (carrier IS NULL)",
    "8": f"warehouse x WHERE ytd <> {_of('history', 'sum(amount)', 'w')}",
    "9": f"district x WHERE ytd <> {_of('history', 'sum(amount)')}",
    "10": "customer x JOIN (SELECT cw AS w, cd AS d, c, sum(amount) AS total FROM history"
    f" GROUP BY 1, 2, 3) h USING (w, d, c) WHERE balance <> {_BILLED} - total",
    "11": f"district x WHERE {_of('orders', 'count(*)')} - {_of('new_order', 'count(*)')}"
    f" <> {DELIVERED} + {_of('customer', 'sum(deliveries)')}",
    "12": f"customer x WHERE balance + paid <> {_BILLED}",
    "stock": f"warehouse x WHERE {_of('stock', 'sum(ytd)', 'w')} <> (SELECT"
    f" coalesce(sum(quantity), 0) FROM order_line WHERE sw = x.w AND o > {CUSTOMERS})",
}


def audit(database: Database) -> dict[str, int]:
    """Check all conditions, and count the new orders and payments."""
    broken = [name for name, rows in OFFENDERS.items() if database.count(rows)]
    require(not broken, f"TPC-C's {', '.join(broken)}")
    tables = {"new_order": "orders", "payment": "history"}
    return {name: database.count(table) - len(_PEOPLE) for name, table in tables.items()}
