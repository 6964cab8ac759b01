"""`python -m dqlite_node`: run a member, recover a cluster, make certificates, see the demo."""

from __future__ import annotations

import sys

import click

if sys.platform == "win32":  # the imports would fail
    sys.exit("Error: members run only on Linux: use containers or WSL")

from dqlite_node import __version__, engine_version
from dqlite_node.cli import commands
from dqlite_node.cli.certificates import certs
from dqlite_node.earlier import show_features


def _print_version(context: click.Context, _option: click.Parameter, wanted: bool) -> None:
    if wanted:
        click.echo(f"dqlite-python {__version__}, libdqlite {engine_version()}")
        context.exit()


@click.group()
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_print_version,
    help="Print the versions of this package and of libdqlite.",
)
def cli() -> None:
    """Run members of a dqlite cluster."""


@cli.command(
    context_settings={"ignore_unknown_options": True, "help_option_names": []},
    add_help_option=False,
)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def demo(arguments: tuple[str, ...]) -> None:
    """Run a three-member cluster that loses its leader."""
    try:
        from dqlite_node.quickstart.show import main
    except ModuleNotFoundError as error:
        raise click.ClickException(
            f"{error.name} is missing: pip install 'dqlite-python[alembic,cli]'"
        ) from None
    sys.exit(main(arguments))


for command in (commands.run, commands.recover, certs, show_features):
    cli.add_command(command)


if __name__ == "__main__":
    cli(prog_name="python -m dqlite_node")
