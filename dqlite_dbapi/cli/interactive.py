"""litecli on a connection to a cluster, with commands for the members."""

from __future__ import annotations

import sqlite3
import sys
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from functools import partial
from io import StringIO
from pathlib import Path
from typing import IO, Any

import click
import litecli.main
from litecli.completion_refresher import CompletionRefresher
from litecli.main import LiteCli, TabularOutputFormatter
from litecli.packages.special.main import COMMANDS, parse_special_command, register_special_command
from litecli.sqlcompleter import SQLCompleter
from prompt_toolkit.application import get_app
from prompt_toolkit.filters import Condition, Filter

from dqlite_dbapi import Error
from dqlite_dbapi.cli.formats import WRITERS
from dqlite_dbapi.cli.shell_commands import Output, register_cluster_commands, split_words
from dqlite_dbapi.cli.shell_session import ShellSession
from dqlite_dbapi.core.escaping import get_logger, printable

_log = get_logger("dqlite_dbapi.cli")
PROMPT = "\\d \\L\\x> "

#: Formats that sqlite3's `.mode` knows by another name.
_MODES = {"box": "psql_unicode", "column": "simple", "line": "vertical", "table": "ascii",
          "tabs": "tsv"}  # fmt: skip


class Refresher(CompletionRefresher):  # type: ignore[misc]
    """Reads the names for the completion over a second connection."""

    def _bg_refresh(
        self, sqlexecute: ShellSession, callbacks: Callable[..., None], completer_options: Any
    ) -> None:
        try:
            second = ShellSession(sqlexecute.options)
            with closing(second.conn):  # type: ignore[type-var]
                again = True
                while again:
                    # litecli sets this event if the schema changes while the names are read.
                    self._restart_refresh.clear()
                    completer = SQLCompleter(**(completer_options or {}))
                    for refresh in self.refreshers.values():
                        refresh(completer, second)
                    again = self._restart_refresh.is_set()
        except Error as error:
            _log.info("cannot read the names for completion: %s", error.details)
            return
        callbacks(completer)


def _continues(shell: LiteCli) -> Filter:
    """Whether Enter begins a new line: within a statement, which ends with a semicolon."""

    def is_open() -> bool:
        text = get_app().current_buffer.text.strip()
        is_command = parse_special_command(text)[0].lower() in COMMANDS
        ends = is_command or text.endswith("\\G") or sqlite3.complete_statement(text)
        return bool(text) and shell.multi_line and not ends

    return Condition(is_open)


# Its own function knows neither commands with a dot nor the statements within a trigger.
litecli.main.cli_is_multiline = _continues


class Shell(LiteCli):  # type: ignore[misc]
    """litecli with the cluster in its prompt, and with commands for its members."""

    file_mode = "a"  #: how `.output` and `.once` open a file, unless they are given -o

    def __init__(self, executor: ShellSession) -> None:
        self._file: IO[str] | None = None  # of `.output` and `.once`
        self._is_once = False
        super().__init__(sqlexecute=executor, prompt=PROMPT, liteclirc=str(_settings()))
        self.completion_refresher = Refresher()

    def register_special_commands(self) -> None:
        """Register litecli's own commands and those for clusters."""
        super().register_special_commands()
        register_cluster_commands(self.sqlexecute)
        for name, rows, aliases in (
            (".output", "all rows", ()),
            (".once", "the next rows", ("\\o", "\\once")),
        ):
            usage, about = f"{name} [-o] [file]", f"Write {rows} to a file; -o: to a new one."
            write = partial(self._write_to, name)
            register_special_command(write, name, usage, about, aliases=aliases)

    def _write_to(self, command: str, arg: str = "", **_: Any) -> list[Output]:
        words = split_words(arg, f"{command} [-o] [FILE]")
        is_new = words[:1] == ["-o"]
        name = " ".join(words[is_new:])
        if self._file is not None:
            self._file.close()
            self._file = None
        if name not in ("", "stdout"):  # as in sqlite3's shell
            mode = "w" if is_new else self.file_mode
            self._file = Path(name).expanduser().open(mode, encoding="utf-8")
        self._is_once = command == ".once"
        return [(None, None, None, "")]

    def to_file(self, output: Iterable[str]) -> list[str]:
        """Write lines to the file that `.output` or `.once` has named; return them without one."""
        lines = list(output)
        if self._file is None or not lines:
            return lines
        self._file.writelines(f"{line}\n" for line in lines)
        self._file.flush()
        if self._is_once:
            self._write_to(".output")
        return []

    def get_prompt(self, string: str) -> str:
        """Fill in `\\L`, the leader, and `\\x`, the mark of an open transaction."""
        leader, mark = self.sqlexecute.leader(), self.sqlexecute.transaction_mark()
        # litecli accepts colours written as \x1b; protect them from the replacement of \x.
        text: str = super().get_prompt(string.replace("\\L", leader).replace("\\x1b", "\x1b"))
        return text.replace("\\x", mark)

    def change_table_format(self, arg: str, **options: Any) -> Iterable[tuple[Any, ...]]:
        """Change the output format: one of litecli's, or one that sqlite3's shell has too."""
        formats = sorted({*self.formatter.supported_formats, *_MODES})
        if arg not in formats:
            raise click.ClickException(f"there is no format {arg!r}, but {', '.join(formats)}")
        changed: Iterable[tuple[Any, ...]] = super().change_table_format(
            _MODES.get(arg, arg), **options
        )
        return changed

    # What a database or a member contains must not control the terminal.

    def format_output(
        self, title: Any, cur: Any, headers: Any, *options: Any, **more: Any
    ) -> Iterable[str]:
        """Format rows, with control characters escaped."""
        rows = cur and [tuple(map(self.escaped, row)) for row in cur]
        names = headers and [self.escaped(name) for name in headers]
        lines: Iterable[str] = super().format_output(
            self.escaped(title), rows, names, *options, **more
        )
        return lines

    def escaped(self, value: Any) -> Any:
        """Escape control characters in a text, but not in formats that other programs read."""
        is_data = self.formatter.format_name.startswith(("csv", "tsv", "json"))
        is_shown = self._file is None and sys.stdout.isatty()
        return value if is_data and not is_shown else _shown(value)

    def output(self, output: Iterable[str], status: str | None = None) -> None:
        """Print rows, or write them to a file, and the line below them."""
        super().output(self.to_file(output), _shown(status))

    def echo(self, s: str, **options: Any) -> None:
        """Print a message."""
        super().echo(_shown(s), **options)


def _shown(value: Any) -> Any:
    return printable(value, keep="\n\t") if isinstance(value, str) else value


def _settings() -> Path:
    """Path of the shell's settings, in litecli's format. History and log are in the same folder.

    If it cannot be written, as in many containers, litecli uses its own settings without a history.
    """
    folder = Path(click.get_app_dir("dqlite-py"))
    path = folder / "config"
    with suppress(OSError):
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        if not path.exists():
            path.write_text(
                f"[main]\nhistory_file = {folder / 'history'}\nlog_file = {folder / 'log'}\n"
                "less_chatty = True\nmulti_line = True\n",
                encoding="utf-8",
            )
    return path


def _lines_of(write: Callable[..., None]) -> Callable[..., list[str]]:
    """Make one of litecli's output formats of a function that `dqlite-py sql` uses."""

    def lines(rows: Iterable[Any], names: Iterable[str], **_: Any) -> list[str]:
        out = StringIO()
        write(names, rows, out)
        return out.getvalue().removesuffix("\n").split("\n")

    return lines


def _write_list(names: Iterable[str], rows: Iterable[Iterable[Any]], out: IO[str]) -> None:
    for row in (names, *rows):
        out.write("|".join("" if value is None else str(value) for value in row) + "\n")


TabularOutputFormatter.register_new_formatter("list", _lines_of(_write_list))
TabularOutputFormatter.register_new_formatter("json", _lines_of(WRITERS["json"]))
TabularOutputFormatter.register_new_formatter("markdown", _lines_of(WRITERS["md"]))
