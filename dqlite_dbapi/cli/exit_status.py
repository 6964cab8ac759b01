"""Exit statuses of the commands, and error messages of one line on stderr.

0: done. 1: refused or failed. 3: no member or no leader answered in time. 4: a write whose outcome
is unknown. 64: wrong usage, or a package is missing. 130: interrupted. `cluster status` has other
meanings for 0 to 3.
"""

from __future__ import annotations

import io
import re
import sys
from collections.abc import Sequence
from typing import Any

import click

from dqlite_dbapi.cli.formats import say
from dqlite_dbapi.cli.url_argument import UrlCommand
from dqlite_dbapi.errors import AuthenticationError, Error
from dqlite_dbapi.util.redaction import shown_url

DONE = 0
FAILED = 1
UNAVAILABLE = 3
UNKNOWN = 4
USAGE = 64
INTERRUPTED = 130
_MAX_MESSAGE = 3000  #: characters of a message
#: Messages may quote a URL, with its password, that was passed in place of a file or a command.
_URL = re.compile(r"dqlite[\w+]*:/\S+")


def status_of(error: Error) -> int:
    """Return the exit status for an error of the driver."""
    if error.is_ambiguous:
        return UNKNOWN
    is_refused = isinstance(error, AuthenticationError)
    return UNAVAILABLE if error.is_disconnect and not is_refused else FAILED


def explain(error: Exception) -> tuple[str, int]:
    """Return the message and the exit status for an error."""
    if isinstance(error, click.UsageError):
        command = error.ctx.command_path if error.ctx else "dqlite-py"
        return f"{error.format_message()} (see {command} --help)", USAGE
    if isinstance(error, click.ClickException):
        return error.format_message(), FAILED
    if isinstance(error, Error):
        return with_cli_flags(error) or type(error).__name__, status_of(error)
    if isinstance(error, ModuleNotFoundError):
        if sys.platform == "win32" and error.name in sys.stdlib_module_names:
            return f"this command needs Linux: Windows has no module {error.name}", USAGE
        return f"{error.name} is missing: pip install 'dqlite-python[cli]'", USAGE

    assert isinstance(error, OSError)  # noqa: S101 - nothing else is caught
    reason = str(error.strerror or error)
    return f"{error.filename}: {reason}" if error.filename else reason, FAILED


def with_cli_flags(error: Error) -> str:
    """Return the error's text. Hints are written for programs: overwrite=True is --overwrite here.

    The rest of the text may quote SQL, and stays as it is.
    """
    hint = error.hint or ""
    option = re.compile(r"(?<![^\s(`])(\w+)=(?:True\b|'([^']*)')")

    def as_flag(match: re.Match[str]) -> str:
        flag = f"--{match[1].replace('_', '-')}"
        return f"{flag} {match[2]}" if match[2] else flag

    return error.details.replace(hint, option.sub(as_flag, hint))


def _one_line(text: str) -> str:
    """Join the lines of a message, and cut its middle if it quotes a very long text.

    Blanks within a line stay: they may belong to a path in a command.
    """
    if len(text) > _MAX_MESSAGE:
        text = f"{text[: _MAX_MESSAGE // 4]} ... {text[-_MAX_MESSAGE // 2 :]}"
    return " ".join(filter(None, (line.strip() for line in text.split("\n"))))


def _configure_output() -> None:
    """Write UTF-8 to files and pipes in every locale, and escape what a terminal cannot show.

    Files and pipes get line ends as they are: Windows would also change those inside values.
    """
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            if not stream.isatty():
                stream.reconfigure(encoding="utf-8", newline="\n")
            stream.reconfigure(errors="backslashreplace")


class Commands(click.Group):
    """A click group with this module's exit statuses and error messages."""

    command_class = UrlCommand

    def main(  # type: ignore[override]
        self, args: Sequence[str] | None = None, prog_name: str | None = None, **extra: Any
    ) -> Any:
        """Run a command and exit. If the command returns an `int`, that is the exit status."""
        extra["windows_expand_args"] = False  # click would replace %path% in a LIKE pattern
        if not extra.pop("standalone_mode", True):
            return super().main(args, prog_name, standalone_mode=False, **extra)

        _configure_output()
        try:
            status = super().main(args, prog_name, standalone_mode=False, **extra)
        except (click.ClickException, Error, ModuleNotFoundError, OSError) as error:
            text, status = explain(error)
            text = _URL.sub(lambda match: shown_url(match[0]), text)
            say(f"dqlite-py: {_one_line(text)}", err=True)
        except click.Abort:
            say("dqlite-py: interrupted", err=True)
            status = INTERRUPTED

        sys.exit(status if isinstance(status, int) else DONE)
