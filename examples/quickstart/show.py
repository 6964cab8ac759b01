"""Runs the steps of the quickstart in order."""

from __future__ import annotations

import socket
import time
from collections.abc import Sequence
from contextlib import closing

from rich.console import Console
from sqlalchemy import Engine, create_engine

from dqlite_node import LocalCluster

from .errors import QuickstartError
from .failover import SECONDS_TO_RECOVER, bring_back, verify_rows, write_through_failover
from .interrupts import orderly_interrupts
from .models import Country
from .queries import countries_with_most_zones, load, northernmost_zone
from .report import Report
from .schema import migrate
from .zonetable import read_zone_table

KEPT_PORTS = (9001, 9002, 9003)


def main(*, keep: bool = False) -> int:
    """Run the quickstart; return the exit status: 0, 1 (something failed) or 130 (Ctrl-C)."""
    console = Console()
    try:
        with orderly_interrupts():
            run(console, keep=keep)
    except KeyboardInterrupt:
        console.print("interrupted; every member is stopped")
        return 130
    except QuickstartError as error:
        console.print(f"[bold red]failed:[/] {error}")
        return 1
    return 0


def run(console: Console, *, keep: bool) -> None:
    """Run all steps. Raises QuickstartError if a check fails."""
    countries = read_zone_table()
    report = Report(console)
    with closing(LocalCluster(3, ports=_ports_to_keep() if keep else None)) as cluster:
        with report.step("three members form a cluster") as result:
            cluster.start()
            leader = cluster.wait_leader(SECONDS_TO_RECOVER)
            result(f"{', '.join(cluster.addresses)}\nleader {leader}")

        url = cluster_url(cluster.addresses)
        engine = create_engine(url)
        try:
            use_tables(report, engine, countries)
            lose_the_leader(report, engine, cluster)
        finally:
            engine.dispose()

        report.print_table()
        if keep:
            _wait_for_ctrl_c(console, cluster.addresses, url)


def cluster_url(addresses: Sequence[str]) -> str:
    """`dqlite://h1:p/quickstart?host=h2:p&host=h3:p`; one host would do."""
    first, *others = addresses
    hosts = "&".join(f"host={other}" for other in others)
    return f"dqlite://{first}/quickstart?{hosts}"


def use_tables(report: Report, engine: Engine, countries: list[Country]) -> None:
    """Migrate, load and query, as on any database."""
    with report.step("Alembic migrates") as result:
        for revision in migrate(engine.url.render_as_string()):
            result(revision)

    with report.step("the ORM loads the IANA zone table") as result:
        stored, zones = load(engine, countries)
        result(f"{zones} zones in {stored} countries")

    with report.step("queries join and aggregate") as result:
        for name, count in countries_with_most_zones(engine, 3):
            result(f"{name}: {count} zones")
        result(f"northernmost: {northernmost_zone(engine)}")


def lose_the_leader(report: Report, engine: Engine, cluster: LocalCluster) -> None:
    """Kill the leader under load, count, and bring it back."""
    with report.step("SIGKILL hits the leader while rows are written") as result:
        writer, victim = write_through_failover(engine, cluster)
        result(f"killed {cluster.addresses[victim]}")
        result(f"writes paused for {writer.longest_pause():.2f} s")
        result(f"tries that failed: {writer.failures}, with unknown outcome: {writer.unknown}")

    with report.step("every acknowledged row is there once") as result:
        stored = verify_rows(engine, writer)
        result(f"{len(writer.acknowledged)} acknowledged, {stored} found")
        result(f"new leader {cluster.wait_leader(SECONDS_TO_RECOVER)}")

    with report.step("the dead member comes back") as result:
        for address, role in bring_back(cluster, victim).items():
            result(f"{address} {role}")


def _ports_to_keep() -> list[int] | None:
    """Return the documented ports if all are free, or else None, for any ports."""
    for port in KEPT_PORTS:
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                return None
    return list(KEPT_PORTS)


def _wait_for_ctrl_c(console: Console, addresses: Sequence[str], url: str) -> None:
    try:  # Ctrl-C may come as soon as the first line is there
        console.print(f"members: {', '.join(addresses)}")
        console.print(f"engine:  create_engine({url!r})", soft_wrap=True)
        console.print("Ctrl-C stops them")
        while True:
            time.sleep(1)  # `signal.pause` sleeps on when the signal comes just before it
    except KeyboardInterrupt:
        console.print("stopping")
