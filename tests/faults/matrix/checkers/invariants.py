"""What holds for some tables after any serial order of the transactions in workloads/dependent.py.

Only the stored rows are judged, and nothing that a member has answered to a transaction.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

ROWS = 3  #: of each table whose rows are only updated
_KEYS = ", ".join(f"({each})" for each in range(ROWS))
SCHEMA = (
    "CREATE TABLE ledger (id INTEGER PRIMARY KEY, amount, balance)",
    "INSERT INTO ledger VALUES (1, 100, 100)",
    "CREATE TABLE document (id INTEGER PRIMARY KEY, version DEFAULT 0)",
    "CREATE TABLE history (id INTEGER PRIMARY KEY AUTOINCREMENT, document, version)",
    "CREATE TABLE invoice (id INTEGER PRIMARY KEY, number)",
    "CREATE TABLE heartbeat (id INTEGER PRIMARY KEY, at DEFAULT 0, steps_back DEFAULT 0)",
    "CREATE TABLE wallet (id INTEGER PRIMARY KEY, money DEFAULT 0)",
    *(f"INSERT INTO {table} (id) VALUES {_KEYS}" for table in ("document", "heartbeat", "wallet")),
)
#: Each query returns the rows that show the violation.
VIOLATIONS = {
    "a balance is not the sum of the amounts up to it": (
        "SELECT * FROM (SELECT *, sum(amount) OVER (ORDER BY id) AS due FROM ledger)"
        " WHERE balance IS NOT due"
    ),
    "a history is out of order": (
        "SELECT * FROM (SELECT *, rank() OVER (PARTITION BY document ORDER BY id) AS due"
        " FROM history) WHERE version IS NOT due"
    ),
    "a history does not end with the current version": (
        "SELECT * FROM document AS d WHERE version != coalesce("
        "(SELECT version FROM history WHERE document = d.id ORDER BY id DESC LIMIT 1), 0)"
    ),
    "a number was given twice": "SELECT number FROM invoice GROUP BY 1 HAVING count(*) > 1",
    "the time of a row went back": "SELECT * FROM heartbeat WHERE steps_back",
    "half a transfer is stored": "SELECT * FROM (SELECT sum(money) AS n FROM wallet) WHERE n",
}


def check_invariants(stored: Callable[[str], Sequence[Any]]) -> list[str]:
    """Describe each violation; `stored` returns the rows of a query."""
    return [
        f"{violation}: {rows[0]}, the first of {len(rows)}"
        for violation, query in VIOLATIONS.items()
        if (rows := stored(query))
    ]
