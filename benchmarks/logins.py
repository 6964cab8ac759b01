"""`python benchmarks/logins.py`: the processor time that certificates and passwords cost.

Three clusters of three members run side by side: an open one, one with certificates and one with a
secret. They take turns, so that a change of the machine's speed meets all of them.
"""

from __future__ import annotations

import secrets
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import click

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

import dqlite_dbapi
from benchmarks import page
from benchmarks.worlds import member_clocks
from dqlite_node import LocalCluster
from tests.support.certificates import Certificates

KINDS = OPEN, CERTIFICATES, PASSWORD = "open", "certificates", "password"
#: How often each case runs in a turn.
CALLS = {"connect": 40, "SELECT 1": 1500, "INSERT": 200}
GOAL = 1.1  #: most processor time with a password, as a multiple of that with certificates


class Cost(NamedTuple):
    """Microseconds of processor time for one call."""

    client: float
    members: float


Turns = dict[tuple[str, str], list[Cost]]  #: by case and kind


@contextmanager
def cases_of(kind: str, folder: Path) -> Iterator[tuple[list[int], dict[str, Callable[[], Any]]]]:
    """Start a cluster; gives the clocks of its members, and a function for each case."""
    member: dict[str, Any] = {}
    login: dict[str, Any] = {}
    if kind == CERTIFICATES:
        certificates = Certificates(folder)
        member, login = {"tls": certificates.member()}, certificates.options()
    elif kind == PASSWORD:
        member = {"secret": secrets.token_hex(32)}
    with LocalCluster(3, **member) as cluster:
        if kind == PASSWORD:
            with dqlite_dbapi.Client(cluster.addresses, **member) as client:
                login = {"user": "bench", "password": client.add_user("bench", databases=["bench"])}

        def connect() -> dqlite_dbapi.Connection[Any]:
            return dqlite_dbapi.connect(cluster.addresses, "bench", autocommit=True, **login)

        with closing(connect()) as db:
            db.execute("CREATE TABLE t (a)")
            cases = {
                "connect": lambda: connect().close(),
                "SELECT 1": lambda: db.execute("SELECT 1").fetchall(),
                "INSERT": lambda: db.execute("INSERT INTO t VALUES (?)", ("x" * 100,)),
            }
            yield member_clocks(cluster), cases


def cost_of(call: Callable[[], Any], calls: int, clocks: list[int]) -> Cost:
    """Run one turn."""
    client, members = time.process_time(), sum(map(time.clock_gettime, clocks))
    for _ in range(calls):
        call()
    client, members = time.process_time() - client, sum(map(time.clock_gettime, clocks)) - members
    return Cost(client / calls * 1e6, members / calls * 1e6)


def measure(rounds: int) -> Turns:
    """Run all cases in turns; the first round only warms up."""
    found: Turns = defaultdict(list)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        worlds = {kind: stack.enter_context(cases_of(kind, folder)) for kind in KINDS}
        for number in range(rounds + 1):
            for case, calls in CALLS.items():
                for kind in KINDS if number % 2 else reversed(KINDS):
                    clocks, cases = worlds[kind]
                    found[case, kind].append(cost_of(cases[case], calls, clocks))
    return {key: costs[1:] for key, costs in found.items()}


def ratio(turns: Turns, case: str, kind: str, base: str) -> float:
    """Return the median, over the rounds, of one kind's time as a multiple of another's."""
    pairs = zip(turns[case, kind], turns[case, base], strict=True)
    return statistics.median(sum(one) / sum(other) for one, other in pairs)


def table(turns: Turns) -> str:
    """Return medians and ratios in Markdown."""

    def cell(costs: list[Cost]) -> str:
        return " + ".join(f"{statistics.median(side):,.0f}" for side in zip(*costs, strict=True))

    rows = [
        [
            case,
            *(cell(turns[case, kind]) for kind in KINDS),
            *(f"{ratio(turns, case, PASSWORD, base):.2f}" for base in (OPEN, CERTIFICATES)),
        ]
        for case in CALLS
    ]
    heads = ("µs in client + members", *KINDS, "password / open", "password / certificates")
    return page.table(heads, rows)


@click.command()
@click.option("--rounds", type=click.IntRange(1), default=15, show_default=True)
@click.option("--page", "file", type=Path, help="Also write the table into this page.")
def main(rounds: int, file: Path | None) -> None:
    """Print the table; the exit status is 1 if a password costs over 1.1 times certificates."""
    turns = measure(rounds)
    click.echo(table(turns))
    if file is not None:
        page.write(file, {"logins": table(turns)})
    sys.exit(any(ratio(turns, case, PASSWORD, CERTIFICATES) > GOAL for case in CALLS))


if __name__ == "__main__":
    main()
