"""`python benchmarks/logins.py`: the time that certificates and passwords cost.

Four clusters of three members run side by side: an open one, one with certificates, one with a
secret, and one with a secret whose members encrypt by the public methods of `ssl`. They take turns,
so that a change of the machine's speed meets all of them.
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

KINDS = ("open", "certificates", "password", "password, by Python")
OPEN, CERTIFICATES, PASSWORD, BY_PYTHON = KINDS
FETCH = "fetch of 10 MB"
IDLE = "a second at rest"
#: How often each case runs in a turn.
CALLS = {"connect": 10, "SELECT 1": 1500, "INSERT": 150, FETCH: 1}
#: The most processor time, as a multiple of that of an open cluster, for statements.
GOALS = {CERTIFICATES: 1.7, PASSWORD: 1.7, BY_PYTHON: 2.1}
IDLE_GOAL = 1.2  #: the same at rest
SETTLE = 3  #: seconds for members to finish their background work
REST = 5  #: seconds of a turn at rest
_BIG = (
    "CREATE TABLE big AS WITH n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 50000) "
    "SELECT i, hex(randomblob(90)) FROM n"
)


class Cost(NamedTuple):
    """Microseconds for one call: of processor time, and the median of the elapsed time."""

    client: float
    members: float
    elapsed: float

    @property
    def processors(self) -> float:
        """The processor time of both sides."""
        return self.client + self.members


Turns = dict[tuple[str, str], list[Cost]]  #: by case and kind


@contextmanager
def cases_of(kind: str, folder: Path) -> Iterator[tuple[list[int], dict[str, Callable[[], Any]]]]:
    """Start a cluster. Yields the clocks of its members, and a function for each case."""
    member: dict[str, Any] = {}
    login: dict[str, Any] = {}
    if kind == CERTIFICATES:
        certificates = Certificates(folder)
        member = {"tls": certificates.member()}
        login = certificates.options()
    elif kind != OPEN:
        member = {"secret": secrets.token_hex(32)}
    launcher = ("env", "DQLITE_TLS_BY_PYTHON=1") if kind == BY_PYTHON else ()

    with LocalCluster(3, launcher=launcher, **member) as cluster:
        if "secret" in member:
            with dqlite_dbapi.Client(cluster.addresses, **member) as client:
                login = {"user": "bench", "password": client.add_user("bench", databases=["bench"])}

        leader = cluster.wait_leader()  # first, or the clusters would differ by a second handshake
        addresses = sorted(cluster.addresses, key=lambda address: address != leader)

        def connect() -> dqlite_dbapi.Connection[Any]:
            return dqlite_dbapi.connect(addresses, "bench", autocommit=True, **login)

        with closing(connect()) as db:
            db.execute("CREATE TABLE t (a)")
            db.execute(_BIG)
            cases = {
                "connect": lambda: connect().close(),
                "SELECT 1": lambda: db.execute("SELECT 1").fetchall(),
                "INSERT": lambda: db.execute("INSERT INTO t VALUES (?)", ("x" * 100,)),
                FETCH: lambda: db.execute("SELECT * FROM big").fetchall(),
            }
            yield member_clocks(cluster), cases


def _spent(clocks: list[int]) -> float:
    return sum(map(time.clock_gettime, clocks))


def cost_of(call: Callable[[], Any], calls: int, clocks: list[int]) -> Cost:
    """Run one turn."""
    client, members, laps = time.process_time(), _spent(clocks), []
    for _ in range(calls):
        began = time.perf_counter()
        call()
        laps.append(time.perf_counter() - began)
    client, members = time.process_time() - client, _spent(clocks) - members
    return Cost(client / calls * 1e6, members / calls * 1e6, statistics.median(laps) * 1e6)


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
                    cost = cost_of(cases[case], calls, clocks)
                    if number:
                        found[case, kind].append(cost)

        time.sleep(SETTLE)
        for _ in range(1 + rounds // REST):
            before = {kind: _spent(clocks) for kind, (clocks, _) in worlds.items()}
            time.sleep(REST)
            for kind, (clocks, _) in worlds.items():
                found[IDLE, kind].append(Cost(0, (_spent(clocks) - before[kind]) / REST * 1e6, 1e6))
    return found


def ratio(turns: Turns, case: str, kind: str, figure: str = "processors") -> float:
    """Return the median, over the rounds, of a figure of `Cost` as a multiple of the open one's."""
    pairs = zip(turns[case, kind], turns[case, OPEN], strict=True)
    return statistics.median(getattr(one, figure) / getattr(other, figure) for one, other in pairs)


def tables(turns: Turns) -> str:
    """Return medians, and their ratios to the open cluster, in Markdown."""

    def cell(case: str, kind: str, figure: str) -> str:
        client, members, elapsed = map(statistics.median, zip(*turns[case, kind], strict=True))
        text = f"{elapsed:,.0f}" if figure == "elapsed" else f"{client:,.0f} + {members:,.0f}"
        return text if kind == OPEN else f"{text} ({ratio(turns, case, kind, figure):.2f})"

    def table(head: str, figure: str, *cases: str) -> str:
        rows = ([case, *(cell(case, kind, figure) for kind in KINDS)] for case in cases)
        return page.table((head, *KINDS), rows)

    processors = table("processor time in client + members, µs", "processors", *CALLS, IDLE)
    return f"{table('elapsed time, µs', 'elapsed', *CALLS)}\n\n{processors}"


def misses(turns: Turns) -> list[str]:
    """Return the cases and kinds that are above their goals."""
    return [
        f"{case} with {kind}"
        for case in ("SELECT 1", "INSERT", FETCH, IDLE)
        for kind, goal in GOALS.items()
        if ratio(turns, case, kind) > (IDLE_GOAL if case == IDLE else goal)
    ]


@click.command()
@click.option("--rounds", type=click.IntRange(1), default=15, show_default=True)
@click.option("--page", "file", type=Path, help="Also write the tables into this page.")
def main(rounds: int, file: Path | None) -> None:
    """Print the tables; the exit status is 1 if a secured cluster misses a goal."""
    turns = measure(rounds)
    click.echo(tables(turns))
    if file is not None:
        page.write(file, {"logins": tables(turns)})
    if missed := misses(turns):
        sys.exit(f"above the goal: {'; '.join(missed)}")


if __name__ == "__main__":
    main()
