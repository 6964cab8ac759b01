"""Writes the reference of both commands from their definitions; run this module to update it.

The part of the page above `MARK` is written by hand. Nothing here uses click's own formatting,
which differs between its versions.
"""

from __future__ import annotations

import inspect
import re
import textwrap
from collections.abc import Iterator
from itertools import takewhile
from pathlib import Path

import click

from dqlite_dbapi.cli.main import cli as client_commands
from dqlite_dbapi.cli.url_argument import url_argument
from dqlite_node.__main__ import cli as member_commands
from tests.support.optionpage import OPTIONS as MEMBER_OPTIONS

PAGE = Path(__file__).resolve().parents[2] / "docs" / "reference" / "command-line.md"
UPDATE = "python -m tests.support.commandpage"
MARK = f"<!-- The rest of this page is written by `{UPDATE}`. Edit the commands instead. -->\n"
PROGRAMS = {"dqlite-py": client_commands, "python -m dqlite_node": member_commands}
#: Names of values that are units.
UNITS = ("SECONDS", "MILLISECONDS", "DAYS", "BYTES", "ROWS", "LINES")
_WIDTH = 120
_FEW = 3  #: so many parameters are described again rather than linked
#: What is code in a help text, unless it is in backticks already: flags, variables, URLs, paths.
_CODE = re.compile(r"`[^`]*`|(?<![^\s(])(--[a-z][\w-]*|\$?DQLITE_\w+|(?:\w+://|[/?])\S*\w)")


def contexts() -> list[click.Context]:
    """Return the contexts of both programs, and of all their visible commands."""
    return [each for name, command in PROGRAMS.items() for each in _walk(command, name, None)]


def _walk(
    command: click.Command, name: str, parent: click.Context | None
) -> Iterator[click.Context]:
    # With its settings, since a command keeps the help option of the first context that asks.
    context = click.Context(command, parent, name, terminal_width=80, **command.context_settings)
    yield context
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
        yield "\n".join(("```text", *lines, "```"))
    yield from _parameters(context)
    if below := [each for each in contexts() if _is_child(each, context)]:
        yield _wrapped(f"Commands: {', '.join(map(_link, below))}.")


def _parameters(context: click.Context) -> Iterator[str]:
    """Describe a command's own parameters, and only name those that are described elsewhere."""
    usual_url = _item(url_argument(click.Command("")).params[0])
    own = [each for each in context.command.params if _item(each) != usual_url]
    where, shared = _described_elsewhere(context, own)
    if items := [_wrapped(_item(each), "- ") for each in own if each not in shared]:
        yield "\n".join(items)
    if shared:
        names = (f"`{name}`" for each in shared for name in _names(each))
        yield _wrapped(f"{where}: {', '.join(names)}.")


def _described_elsewhere(
    context: click.Context, parameters: list[click.Parameter]
) -> tuple[str, list[click.Parameter]]:
    if _title(context) == "dqlite_node run":
        where = "The other flags set [a member's options](node.md#arguments)"
        return where, [each for each in parameters if each.name in MEMBER_OPTIONS]
    for earlier in takewhile(lambda each: each.command is not context.command, contexts()):
        items = set(map(_item, earlier.command.params))
        if len(shared := [each for each in parameters if _item(each) in items]) > _FEW:
            return f"As for {_link(earlier)}", shared
    return "", []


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


def _names(parameter: click.Parameter) -> list[str]:
    if isinstance(parameter, click.Option):
        return [*parameter.opts, *parameter.secondary_opts]
    return [parameter.human_readable_name.strip("[]")]


def _item(parameter: click.Parameter) -> str:
    """Return for example "**`--timeout SECONDS`** (above 0; default: `60.0`). Time ..."."""
    name = ", ".join(_names(parameter))
    facts = [_allowed(parameter.type)]
    if isinstance(parameter, click.Option):
        name += "" if parameter.is_flag else f" {parameter.metavar or 'VALUE'}"
        facts.append(_default(parameter))
    described = f" ({'; '.join(filter(None, facts))})" if any(facts) else ""
    return f"**`{name}`**{described}. {_marked(getattr(parameter, 'help', ''))}"


def _allowed(kind: click.ParamType) -> str:
    """Return the choices or the range of a value; that it is not negative goes without saying."""
    if isinstance(kind, click.Choice):
        return ", ".join(f"`{each}`" for each in kind.choices)
    if not isinstance(kind, click.IntRange | click.FloatRange):
        return ""
    if kind.max is not None:
        return f"{kind.min} to {kind.max}"
    if kind.min_open:
        return f"above {kind.min}"
    return f"at least {kind.min}" if kind.min else ""


def _default(option: click.Option) -> str:
    if option.required:
        return "required"
    if isinstance(option.show_default, str):
        return f"default: {_marked(option.show_default)}"
    return f"default: `{option.default}`" if option.show_default and not option.is_flag else ""


if __name__ == "__main__":
    PAGE.write_text(updated(PAGE.read_text(encoding="utf-8")), encoding="utf-8")
