"""What `--help` shows beyond click's own: help for arguments, defaults in words, and examples.

docs/reference/command-line.md is written from the same definitions.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import click


class _ArgumentWithHelp(click.Argument):
    """A positional argument with a help text, which click itself supports only from 8.5 on."""

    def __init__(self, names: Sequence[str], text: str, **attributes: Any) -> None:
        super().__init__(names, **attributes)
        self.help = text

    def get_help_record(self, ctx: click.Context) -> tuple[str, str]:
        """Return the argument's row in the help."""
        return self.human_readable_name, self.help or ""


def argument[Command: Callable[..., Any]](
    name: str, text: str, **attributes: Any
) -> Callable[[Command], Command]:
    """Return a decorator like `click.argument`, for any number of commands; `text` is the help."""

    def add(command: Command) -> Command:
        # A decorator of click 8.1.3 or older forgets `cls` after its first use.
        return click.argument(name, cls=_ArgumentWithHelp, text=text, **attributes)(command)

    return add


class _OptionWithDefault(click.Option):
    def get_help_record(self, ctx: click.Context) -> tuple[str, str] | None:
        """Leave out the parentheses that click puts around a default in words."""
        record = super().get_help_record(ctx)
        words = self.show_default
        return record and (record[0], record[1].replace(f"default: ({words})", f"default: {words}"))


def option[Command: Callable[..., Any]](
    *names: str, **attributes: Any
) -> Callable[[Command], Command]:
    """Return a decorator like `click.option`, for one whose `show_default` is a text."""
    return click.option(*names, cls=_OptionWithDefault, **attributes)


def examples(*lines: str) -> str:
    """Return an epilog with these command lines, which click does not wrap."""
    return "\n  ".join(("\b\nExamples:", *lines))
