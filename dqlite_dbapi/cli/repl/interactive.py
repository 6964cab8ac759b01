"""litecli on a connection to a cluster, with commands for the members."""

from __future__ import annotations

import os
import sqlite3
import sys
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing, suppress
from functools import partial
from io import StringIO
from itertools import chain
from pathlib import Path
from typing import Any, Literal, TextIO

import click
import litecli.main
from cli_helpers.tabular_output.output_formatter import MAX_FIELD_WIDTH
from litecli.clistyle import style_factory
from litecli.completion_refresher import CompletionRefresher
from litecli.main import LiteCli, TabularOutputFormatter
from litecli.packages.special.main import COMMANDS, parse_special_command, register_special_command
from litecli.sqlcompleter import SQLCompleter
from prompt_toolkit.application import get_app
from prompt_toolkit.filters import Condition, Filter

from dqlite_dbapi import Error
from dqlite_dbapi.cli.repl.commands import Output, register_cluster_commands, split_words
from dqlite_dbapi.cli.repl.formats import DATA_WRITERS, ESCAPES, Writer
from dqlite_dbapi.cli.repl.session import ShellSession
from dqlite_dbapi.util.escaping import CONTROL, get_logger, printable

_log = get_logger("dqlite_dbapi.cli")
PROMPT = "\\d \\L\\x> "

#: Formats that sqlite3's `.mode` knows by another name.
_MODES = {"box": "psql_unicode", "column": "simple", "line": "vertical", "table": "ascii",
          "tabs": "tsv"}  # fmt: skip
#: What litecli and its libraries raise for a wrong line or value in the settings.
_CONFIG_ERRORS = (SyntaxError, ValueError, LookupError, TypeError, AttributeError, AssertionError)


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


# litecli's own function knows neither dot commands nor the statements within a trigger.
litecli.main.cli_is_multiline = _continues


class Shell(LiteCli):  # type: ignore[misc]
    """litecli with the cluster in its prompt, and with commands for its members."""

    file_mode: Literal["a", "w"] = "a"  #: how `.output` and `.once` open a file without -o

    def __init__(self, executor: ShellSession) -> None:
        self._file: TextIO | None = None  # of `.output` and `.once`
        self._is_once = False

        settings = _settings()
        try:
            super().__init__(sqlexecute=executor, prompt=PROMPT, liteclirc=str(settings))
            # litecli reads these two later.
            style_factory(self.syntax_style, self.cli_style)
            self.config["main"].as_bool("enable_pager")
        except UnicodeError as error:
            raise click.ClickException(f"{settings} is not in UTF-8; save it as UTF-8") from error
        except _CONFIG_ERRORS as error:
            raise click.ClickException(
                f"{settings} has a mistake: {error}; correct it, or delete the file"
            ) from error

        self.completion_refresher = Refresher()

    def register_special_commands(self) -> None:
        """Register litecli's own commands and those for clusters."""
        super().register_special_commands()
        register_cluster_commands(self.sqlexecute)
        for name, rows, aliases in (
            (".output", "all rows", ()),
            (".once", "the next rows", ("\\o", "\\once")),
        ):
            usage = f"{name} [-o] [file]"
            about = f"Write {rows} to a file; -o: to a new one."
            write = partial(self._write_to, name)
            register_special_command(write, name, usage, about, aliases=aliases)

    def _write_to(self, command: str, arg: str = "", **_: Any) -> list[Output]:
        words = split_words(arg, f"{command} [-o] [FILE]")
        is_new = words[:1] == ["-o"]
        name = " ".join(words[1:] if is_new else words)

        if self._file is not None:
            self._file.close()
            self._file = None

        if name not in ("", "stdout"):  # as in sqlite3's shell
            path = Path(name).expanduser()
            self._file = path.open("w" if is_new else self.file_mode, encoding="utf-8", newline="")
        self._is_once = command == ".once"
        return [(None, None, None, "")]

    def get_prompt(self, string: str) -> str:
        """Fill in `\\L`, the leader, and `\\x`, the marker of an open transaction."""
        leader = self.sqlexecute.leader()
        marker = self.sqlexecute.transaction_marker()
        # litecli accepts colours written as \x1b; protect them from the replacement of \x.
        parts = string.replace("\\L", printable(leader)).replace("\\x1b", "\x1b").split("\\d")
        fill_in = super().get_prompt
        # An escape sequence in the name would become a control character again.
        name = CONTROL.sub("?", self.sqlexecute.dbname).replace("\\x1b", "?")
        return name.join(fill_in(part).replace("\\x", marker) for part in parts)

    def change_table_format(self, arg: str, **options: Any) -> Iterable[tuple[Any, ...]]:
        """Change the output format: one of litecli's, or one that sqlite3's shell has too."""
        formats = sorted({*self.formatter.supported_formats, *_MODES})
        if arg not in formats:
            raise click.ClickException(
                f"there is no format {arg!r}; the formats are {', '.join(formats)}"
            )
        changed: Iterable[tuple[Any, ...]] = super().change_table_format(
            _MODES.get(arg, arg), **options
        )
        return changed

    def format_output(
        self, title: Any, cur: Any, headers: Any, expanded: bool = False, *options: Any
    ) -> Iterable[str]:
        """Return the lines for a terminal; for a file or a pipe, write the rows and return none."""
        rows = iter(cur or ())
        first = next(rows, None)
        if first is not None:
            rows = chain([first], rows)
        style = "vertical" if expanded else self.formatter.format_name

        if self._file is None and sys.stdout.isatty():
            if style in DATA_WRITERS and first is not None:
                lines: Iterable[str] = _as_formatter(DATA_WRITERS[style])(rows, headers)
                return list(map(_sanitize, chain([title] if title else [], lines)))

            # What a database or a member contains must not control the terminal.
            escape = _escape(style, for_terminal=True)
            shown = [tuple(map(escape, row)) for row in rows]
            names = headers and list(map(escape, headers))
            lines = super().format_output(_sanitize(title), shown, names, expanded, *options)
            return list(lines)

        out = self._file or sys.stdout
        if title:
            out.write(f"{_sanitize(title)}\n")
        if first is not None:
            self._write(style, headers, rows, out)
        out.flush()

        if self._is_once and headers:
            self._write_to(".output")
        return []

    def _write(self, style: str, names: Sequence[str], rows: Iterable[Any], out: TextIO) -> None:
        """Write rows with whole values, and without colours."""
        if style in DATA_WRITERS:
            DATA_WRITERS[style](names, rows, out)
            return

        escape = _escape(style, for_terminal=False)
        lines = self.formatter.format_output(
            [tuple(map(escape, row)) for row in rows],
            list(map(escape, names)),
            format_name=style,
            disable_numparse=True,
            preserve_whitespace=True,
            max_field_width=None,
            style=None,
        )
        out.writelines(f"{click.unstyle(line)}\n" for line in lines)

        # The formatter keeps the options of its last call, and a terminal needs the limit.
        self.formatter.format_output([], [], format_name=style, max_field_width=MAX_FIELD_WIDTH)

    def output(self, output: Iterable[str], status: str | None = None) -> None:
        """Print rows, and the line below them."""
        super().output(list(output), _sanitize(status))

    def echo(self, s: str, **options: Any) -> None:
        """Print a message."""
        super().echo(_sanitize(s), **options)


def _sanitize(value: Any) -> Any:
    return printable(value, keep="\n\t") if isinstance(value, str) else value


def _escape(style: str, *, for_terminal: bool) -> Callable[[Any], Any]:
    """Return a function that escapes markup and control characters in a value."""
    if escape := ESCAPES.get(style):
        return lambda value: value if isinstance(value, int | float) else escape(value)
    if style.startswith("json") and not for_terminal:
        return lambda value: value
    return _sanitize


def _settings() -> Path:
    """Path of the shell's settings, in litecli's format. History and log are in the same folder.

    If it cannot be written, as in many containers, litecli uses its own settings without a history.
    """
    # An empty or relative value counts as none, as the XDG specification says. Both click and
    # litecli read these variables, and would write to the current folder or to the root.
    for name in ("XDG_CONFIG_HOME", "APPDATA"):
        if not Path(os.environ.get(name, "")).is_absolute():
            os.environ.pop(name, None)

    folder = Path(click.get_app_dir("dqlite-py"))
    path = folder / "config"
    with suppress(OSError):
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        if not path.exists():
            path.write_text(
                f'[main]\nhistory_file = "{folder}/history"\nlog_file = "{folder}/log"\n'
                "less_chatty = True\nmulti_line = True\n",
                encoding="utf-8",
            )
    return path


class _Screen(StringIO):
    """Collects what litecli will show in the terminal."""

    def isatty(self) -> bool:
        return True


def _as_formatter(write: Writer) -> Callable[..., list[str]]:
    """Turn a function that writes rows into a litecli formatter for a terminal."""

    def lines(rows: Iterable[Any], names: Sequence[str], **_: Any) -> list[str]:
        out = _Screen()
        write(names, rows, out)
        return out.getvalue().removesuffix("\n").split("\n")

    return lines


for _name in ("list", "json", "markdown", "spreadsheet"):
    TabularOutputFormatter.register_new_formatter(_name, _as_formatter(DATA_WRITERS[_name]))
