"""Writes the reference of both commands from their definitions; run this module to update it.

The part of the page above `MARK` is written by hand. Nothing here uses click's own formatting,
which differs between its versions.
"""

from __future__ import annotations

import inspect
import re
import textwrap
from collections.abc import Iterator
from pathlib import Path

import click

from dqlite_dbapi.cli.main import cli as client_commands
from dqlite_node.__main__ import cli as member_commands

PAGE = Path(__file__).resolve().parents[2] / "docs" / "reference" / "command-line.md"
UPDATE = "python -m tests.support.commandpage"
MARK = f"<!-- The rest of this page is written by `{UPDATE}`. Edit the commands instead. -->\n"
PROGRAMS = {"dqlite-py": client_commands, "python -m dqlite_node": member_commands}
#: Names of values that are units.
UNITS = ("SECONDS", "MILLISECONDS", "DAYS", "BYTES", "ROWS", "LINES")
_WIDTH = 120
_PATHS = ("FILE", "DIRECTORY")
#: What is code in a help text, unless it is in backticks already: flags, variables, URLs, paths.
_CODE = re.compile(r"`[^`]*`|(?<![^\s(])(--[a-z][\w-]*|\$?DQLITE_\w+|(?:\w+://|[/?])\S*\w)")


def contexts() -> list[click.Context]:
    """Return the contexts of both programs, and of all their visible commands."""
    return [each for name, command in PROGRAMS.items() for each in _walk(command, name, None)]


def _walk(
    command: click.Command, name: str, parent: click.Context | None
) -> Iterator[click.Context]:
    yield (context := click.Context(command, parent, name, terminal_width=80))
    if isinstance(command, click.Group):
        for each in command.list_commands(context):
            below = command.get_command(context, each)
            if below is not None and not below.hidden:
                yield from _walk(below, each, context)


def rendered() -> str:
    """Return the text of `--help` for each command."""
    return "\n".join(context.command.get_help(context) for context in contexts())


def example_lines(command: click.Command) -> list[str]:
    """Return the lines of the examples at the end of a command's help."""
    return textwrap.dedent((command.epilog or "").partition("Examples:\n")[2]).splitlines()


def updated(page: str) -> str:
    """Return the text of the page, with the part below `MARK` as the commands are now."""
    blocks = (block for context in contexts() for block in _section(context))
    return f"{page[: page.index(MARK)]}{MARK}\n" + "\n\n".join(blocks) + "\n"


def _section(context: click.Context) -> Iterator[str]:
    command = context.command
    yield f"{'###' if context.parent else '##'} `{_title(context)}`"
    yield from (_wrapped(_marked(each)) for each in _paragraphs(command))
    arguments = [each for each in command.params if isinstance(each, click.Argument)]
    words = [context.command_path, *["[OPTIONS]"] * (len(command.params) > len(arguments))]
    words += [*map(_in_usage, arguments), *["COMMAND"] * isinstance(command, click.Group)]
    yield f"Usage: `{' '.join(words)}`"
    if lines := example_lines(command):
        yield from ("For example:", "\n".join(("```text", *lines, "```")))
    if command.params:
        yield "\n".join(_wrapped(_item(each), "- ") for each in command.params)
    if below := [each for each in contexts() if _is_child(each, context)]:
        rows = (f"| {_link(each)} | {_marked(_paragraphs(each.command)[0])} |" for each in below)
        yield "\n".join(("| command | what it does |", "|---|---|", *rows))


def _is_child(context: click.Context, parent: click.Context) -> bool:
    return context.parent is not None and context.parent.command is parent.command


def _title(context: click.Context) -> str:
    """Without `python -m`, of which GitHub and MkDocs would make different anchors."""
    return context.command_path.removeprefix("python -m ")


def _link(context: click.Context) -> str:
    return f"[`{context.info_name}`](#{_title(context).replace(' ', '-')})"


def _paragraphs(command: click.Command) -> list[str]:
    return [" ".join(each.split()) for each in inspect.cleandoc(command.help or "").split("\n\n")]


def _marked(text: str) -> str:
    return _CODE.sub(lambda found: f"`{found[1]}`" if found[1] else found[0], text)


def _wrapped(text: str, bullet: str = "") -> str:
    return textwrap.fill(
        text,
        _WIDTH,
        initial_indent=bullet,
        subsequent_indent=" " * len(bullet),
        break_long_words=False,
        break_on_hyphens=False,
    )


def _in_usage(argument: click.Argument) -> str:
    name = argument.human_readable_name.strip("[]") + "..." * (argument.nargs < 0)
    return name if argument.required else f"[{name}]"


def _item(parameter: click.Parameter) -> str:
    """Return for example "**`--timeout SECONDS`** (number, in seconds; default: 1.0). Time ..."."""
    if isinstance(parameter, click.Option):
        value = "" if parameter.is_flag else parameter.metavar or "VALUE"
        name = f"{', '.join((*parameter.opts, *parameter.secondary_opts))} {value}".strip()
        facts = [_kind(parameter), _default(parameter)]
    else:
        name = parameter.human_readable_name.strip("[]")
        facts = [_kind(parameter), "" if parameter.required else "optional"]
    described = "; ".join(filter(None, facts))
    return f"**`{name}`** ({described}). {_marked(getattr(parameter, 'help', ''))}"


def _kind(parameter: click.Parameter) -> str:
    kind = parameter.type
    if isinstance(parameter, click.Option) and parameter.is_flag:
        return "flag"
    if isinstance(kind, click.Choice):
        return "one of " + ", ".join(f"`{each}`" for each in kind.choices)
    if isinstance(kind, click.Path) or parameter.metavar in _PATHS:
        return "path"
    if not kind.name.startswith(("integer", "float")):
        return "text"
    number = "integer" if kind.name.startswith("integer") else "number"
    parts = [f"{parameter.nargs} {number}s" if parameter.nargs > 1 else number]
    parts += [f"in {unit.lower()}" for unit in UNITS if unit == parameter.metavar]
    if isinstance(kind, click.IntRange | click.FloatRange):
        least = f"{'above' if kind.min_open else 'at least'} {kind.min}"
        parts.append(least if kind.max is None else f"from {kind.min} to {kind.max}")
    return ", ".join(parts)


def _default(option: click.Option) -> str:
    if option.required:
        return "required"
    if isinstance(option.show_default, str):
        return f"default: {_marked(option.show_default)}"
    if option.is_flag:
        return ""
    return f"default: `{option.default}`" if option.show_default else "default: none"


if __name__ == "__main__":
    PAGE.write_text(updated(PAGE.read_text(encoding="utf-8")), encoding="utf-8")
