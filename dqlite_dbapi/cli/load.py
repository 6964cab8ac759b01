"""`dqlite-py load`: SQL scripts and CSV files."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from dqlite_dbapi import Options, snapshot
from dqlite_dbapi.cli.arguments import UrlCommand, url_argument
from dqlite_dbapi.cli.backup import FILE, copy_in, load_options
from dqlite_dbapi.cli.csv_load.loader import CsvOptions, import_csv
from dqlite_dbapi.cli.csv_load.reader import SUFFIXES
from dqlite_dbapi.cli.formats import say
from dqlite_dbapi.cli.progress import progress

_SEPARATOR_NAMES = {"tab": "\t", "\\t": "\t", "comma": ",", "semicolon": ";", "pipe": "|"}


def _separator(_context: object, _option: object, text: str | None) -> str | None:
    found = text and _SEPARATOR_NAMES.get(text.lower(), text)
    if found and (len(found) != 1 or found in '"\r\n'):
        raise click.BadParameter(f"{text!r} is not one character, such as ';' or tab")
    return found


def _types(_context: object, _option: object, words: tuple[str, ...]) -> dict[str, str]:
    pairs = [word.rpartition("=") for word in words]
    if any(not (name and kind) for name, _, kind in pairs):
        raise click.BadParameter("write COLUMN=TYPE, such as zip=TEXT")
    return {name: kind for name, _, kind in pairs}


def csv_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options that are for CSV files only, in the order of the help."""
    for option in (
        click.option(
            "--no-resume", is_flag=True, help="CSV: insert all rows, also after an interruption."
        ),
        click.option(
            "--no-quotes", is_flag=True, help="CSV: quotation marks belong to the values."
        ),
        click.option("--pad", is_flag=True, help="CSV: rows may lack their last, empty values."),
        click.option("--decimal-comma", is_flag=True, help="CSV: 1,5 is a number."),
        click.option("--null", metavar="TEXT", help="CSV: text that stands for NULL, such as NA."),
        click.option(
            "--type",
            "types",
            metavar="COLUMN=TYPE",
            multiple=True,
            callback=_types,
            help="CSV: type of a new column, such as zip=TEXT. Can be repeated.",
        ),
        click.option(
            "--separator",
            metavar="CHARACTER",
            callback=_separator,
            help="CSV: what separates the values, such as ';' or tab.  [default: recognised]",
        ),
        click.option(
            "--skip",
            metavar="LINES",
            type=click.IntRange(0),
            default=0,
            help="CSV: number of lines above the column names.",
        ),
    ):
        command = option(command)
    return command


encoding_option = click.option(
    "--encoding", help="Encoding of the file, such as cp1252.  [default: UTF-8]"
)
_FOR_CSV = ("table", "skip", "separator", "types", "null", "decimal_comma", "no_quotes",
            "no_resume", "pad")  # fmt: skip


def csv_wanted(*, no_resume: bool, no_quotes: bool, **others: Any) -> CsvOptions:
    """Return what the options of a command line mean."""
    return CsvOptions(resume=not no_resume, has_quotes=not no_quotes, **others)


@click.command(cls=UrlCommand)
@url_argument
@click.argument("script", type=FILE, metavar="SCRIPT")
@load_options
@csv_options
@click.option("--table", metavar="NAME", help="CSV: the table.  [default: the file's name]")
@encoding_option
def load(url: Options, script: Path, encoding: str | None, **options: Any) -> None:
    """Load a CSV file or an SQL script into URL's database.

    The rows of a CSV file are added to the table of the same name, or --table. If there is none, it
    is created with the column names in the first line. If the table exists, a first line that names
    its columns says which column each value is for. To add the remaining rows after an
    interruption, run the command again.

    For an SQL script, the database must be empty. The script first runs on a temporary SQLite file.
    Checksums and resuming work as for restore.
    """
    context = click.get_current_context()
    given = {
        name
        for name in options
        if context.get_parameter_source(name) is not ParameterSource.DEFAULT
    }
    is_csv = script.suffix.lower() in SUFFIXES or "separator" in given
    for_csv = {name: options.pop(name) for name in _FOR_CSV}
    for name in given:
        if is_csv != (name in for_csv):
            word = {"types": "type", "extensions": "extension"}.get(name, name.replace("_", "-"))
            only = "SQL scripts" if is_csv else "CSV files"
            raise click.UsageError(f"--{word} is for {only} only; {script.name} is none")
    if is_csv:
        table = for_csv.pop("table") or script.stem
        _load_csv(url, script, table, csv_wanted(encoding=encoding, **for_csv))
        return
    copy_in(snapshot.load, url, script, encoding=encoding, **options)


def _load_csv(url: Options, path: Path, table: str, wanted: CsvOptions) -> None:
    with progress(f"load {path.name}", "bytes") as report:
        try:
            done = import_csv(url, path, table, wanted, report)
        except KeyboardInterrupt:
            say("dqlite-py: to add the other rows, run the same command again", err=True)
            raise
    for note in done.notes:
        say(f"dqlite-py: {note}", err=True)
    resumed = f", {done.resumed} of them before an interruption" if done.resumed else ""
    say(f"{table}: {done.rows} rows{resumed}")
