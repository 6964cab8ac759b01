"""`dqlite-py serve-status`: serves a status page of a cluster, health endpoints and metrics."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import click

from dqlite_dbapi import Client, Options
from dqlite_dbapi.cli.arguments import UrlCommand, url_argument
from dqlite_dbapi.cli.status_server.httpd import HttpServer


@click.command("serve-status", cls=UrlCommand)
@url_argument
@click.option("--host", default="127.0.0.1", show_default=True, help="Address to listen at.")
@click.option(
    "--port",
    type=click.IntRange(0, 65535),
    default=8008,
    show_default=True,
    help="Port to listen at; 0 chooses a free one.",
)
@click.option(
    *("--interval", "interval"),
    type=click.FloatRange(0.1, 3600),
    default=1.0,
    show_default=True,
    help="Seconds between checks.",
)
@click.option(
    *("--timeout", "timeout"),
    type=click.FloatRange(0.1, 60),
    default=1.0,
    show_default=True,
    help="Seconds that a check may take.",
)
@click.option(
    *("--history", "size"),
    type=click.IntRange(10, 3600),
    default=300,
    show_default=True,
    help="Number of checks that the page shows.",
)
@click.option("--read", is_flag=True, help="Also check that URL's database can be read.")
@click.option(
    *("--data-dir", "directory"),
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Data directory of a member on this machine, to add its size and the age of its newest"
    " snapshot to the metrics.",
)
@click.option(
    "--name", default="dqlite", show_default=True, help="Name of the cluster on the page."
)
@click.option(
    *("--allow-cancel", "cancels"),
    is_flag=True,
    help="Allow everyone who can open the page to end statements and holders of write locks.",
)
def serve_status(
    url: Options,
    host: str,
    port: int,
    interval: float,
    timeout: float,
    size: int,
    read: bool,
    directory: Path | None,
    name: str,
    cancels: bool,
) -> None:
    """Serve a status page of the cluster until Ctrl-C.

    Paths: / for browsers, /livez and /readyz for health checks, /metrics for Prometheus. The server
    changes nothing, unless --allow-cancel is given. It has no password and no TLS. To open it to
    other machines, put a web server with both in front of it.
    """
    from dqlite_dbapi.cli.status_server.service import StatusService

    database = url.database if read else None
    with ExitStack() as stack:
        client = stack.enter_context(Client(url))
        status = StatusService(
            client,
            interval=interval,
            timeout=timeout,
            size=size,
            database=database,
            directory=directory,
            name=name,
            cancels=cancels,
        )
        try:
            server = stack.enter_context(HttpServer(host, port, status.routes(), status.forms()))
        except OSError as error:
            reason = f"cannot listen at {host}, port {port}: {error.strerror}"
            raise click.ClickException(f"{reason}; choose others with --host and --port") from error
        stack.callback(status.poller.stop)
        status.poller.start()
        click.echo(server.url)
        server.serve_forever()
