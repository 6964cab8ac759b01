"""Makes flags of `python -m dqlite_node run` from the options of a member."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from types import NoneType, UnionType
from typing import Annotated, Any, Union, get_args, get_origin, get_type_hints

import click

from dqlite_dbapi.cli.help_text import Command, option
from dqlite_node.node import Node
from dqlite_node.settings import Flag, NodeOptions, RoleOptions, Settings

#: Name of an option -> its type and its flag, in the order of the help.
_OPTIONS = {
    name: get_args(hint)
    for name, hint in get_type_hints(NodeOptions, include_extras=True).items()
    if get_origin(hint) is Annotated
}


def member_flags(first: str, *, before: str | None = None) -> Callable[[Command], Command]:
    """Return a decorator that adds the flags of `NodeOptions` from `first` on.

    before: the first option that is left out; None for all the rest.
    """
    names = list(_OPTIONS)
    wanted = names[names.index(first) : names.index(before) if before else None]

    def add(command: Command) -> Command:
        for name in reversed(wanted):
            hint, flag = _OPTIONS[name]
            command = _option(name, hint, flag)(command)
        return command

    return add


def app_flag(name: str, metavar: str, text: str) -> Callable[[Command], Command]:
    """Return a decorator that adds the flag for an argument of `App`; `text` is its help."""
    return _number(name, getattr(RoleOptions, name.removeprefix("adjust_")), metavar, text)


def node_flag(name: str, metavar: str, text: str) -> Callable[[Command], Command]:
    """Return a decorator that adds the flag for an argument of `Node`; `text` is its help."""
    return _number(name, inspect.signature(Node).parameters[name].default, metavar, text)


def _number(name: str, default: float, metavar: str, text: str) -> Callable[[Command], Command]:
    return click.option(
        _spelled(name), default=default, show_default=True, metavar=metavar, help=text
    )


def _spelled(name: str) -> str:
    return f"--{name.replace('_', '-')}"


def _option(name: str, hint: Any, flag: Flag) -> Callable[[Command], Command]:
    """A flag that describes its default passes none, so that `App` or the member chooses it."""
    kinds = get_args(hint) if get_origin(hint) in (Union, UnionType) else (hint,)
    kind, spelling = kinds[0], flag.name or _spelled(name)
    parts = get_args(kind)  # of a tuple
    form: dict[str, Any]
    if flag.choices:
        form = {"type": click.Choice(flag.choices)}
    elif kind is bool and NoneType in kinds:
        spelling, form = f"{spelling}/--no-{spelling[2:]}", {"default": None}
    elif kind is bool:
        form = {"is_flag": True}
    elif ... in parts:
        form = {"type": parts[0], "multiple": True}
    elif parts:
        form = {"type": parts[0], "nargs": len(parts)}
    else:
        form = {"type": kind}
    if flag.default:
        form["show_default"] = flag.default
    elif hint in (int, float):
        form |= {"default": getattr(Settings, name), "show_default": True}
    return option(spelling, name, metavar=flag.metavar, help=flag.help, **form)
