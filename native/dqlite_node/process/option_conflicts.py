"""Compares the options that a process asks for with those that the running member has."""

from __future__ import annotations

import json
from collections.abc import Collection
from dataclasses import asdict, fields
from enum import Enum, auto
from typing import Any, NamedTuple

from dqlite_dbapi import __version__
from dqlite_node.channel import Message
from dqlite_node.cluster.membership.shared_settings import without_credentials
from dqlite_node.errors import NodeError, NodeStartError
from dqlite_node.settings import Settings

Options = dict[str, Any]

#: Who the member is, and who can reach it. A process that asks for others cannot use the member.
_STRICT = ("address", "bind_address", "tls", "secret", "secret_file", "node_id")
#: A process without an address takes these as they are.
_NETWORK = (*_STRICT, "cluster")
#: They do not tell how a member runs.
_IGNORED = ("data_dir", "fresh_id", "bootstrap")


class Standing(Enum):
    """What a user thinks of the running member."""

    AGREES = auto()  #: it would have started the same member
    TOLERATES = auto()  #: it has left out the address, or all options
    DIFFERS = auto()  #: it wants another member, but has left out the address or all options
    OBJECTS = auto()  #: it wants another member, and says which


def is_unwanted(standings: Collection[Standing | None]) -> bool:
    """Whether a member with these users has to be replaced; never so that they would take turns."""
    if Standing.AGREES in standings:
        return False
    is_outdated = Standing.DIFFERS in standings and Standing.TOLERATES not in standings
    return is_outdated or Standing.OBJECTS in standings


class Verdict(NamedTuple):
    """The result of `compare`; `remark` is for the user's log."""

    standing: Standing
    remark: str = ""
    refusal: NodeStartError | None = None


def read_options(given: Options, release: str = __version__) -> Options:
    """Check a user's options, and add the defaults; NodeError.

    If the user is of another `release`, those that this one does not know are left out.
    """
    known = {each.name for each in fields(Settings)}
    if release == __version__ and (unknown := given.keys() - known):
        raise NodeError(f"a member has no option {', '.join(sorted(unknown))}")
    values = {name: value for name, value in given.items() if name in known}
    try:
        settings = Settings.from_json(values)
    except TypeError as error:
        raise NodeError(f"an option of the member has the wrong type: {error}") from error
    options: Options = json.loads(json.dumps(asdict(settings)))
    return options


def completed(sent: Options, running: Options | None, release: str = __version__) -> Options:
    """Do as `read_options`, with the options of a running member for what a user leaves out.

    A user without an address takes those for the network, and all if it has given none.
    """
    options = read_options(sent, release)
    if running is None or options["address"]:
        return options
    names = _NETWORK if _given(sent, options) else options.keys() - set(_IGNORED)
    return {**options, **{name: running[name] for name in names if name in running}}


def _given(sent: Options, options: Options) -> Collection[str]:
    """Return which `options` a user without an address has given, apart from the network's."""
    if "tls" in sent:
        # Up to 0.2.0 users also send options that were not given, and this one always.
        place = {name: sent[name] for name in ("address", "bind_address", "data_dir")}
        return _differences(options, read_options({**place, "roles": {}}))
    return {*sent, *sent.get("roles", ())} - {*_NETWORK, *_IGNORED, "roles"}


def compare(hello: Message, running: Options, *, is_needed: bool) -> Verdict:
    """Judge the first message of a user; NodeError if one of its options is wrong.

    is_needed: the member must keep what the user leaves out, for other users or its address.
    """
    asked = read_options(hello["options"], hello["release"])
    wanted = completed(hello["options"], running, hello["release"]) if is_needed else asked
    names = _differences(wanted, running)
    if asked["bootstrap"] and not running["bootstrap"]:  # the member may wait for its cluster
        names.append("bootstrap")
    found = [_describe(name, wanted, running) for name in names]
    if hello["release"] != __version__:
        found.append(f"release {__version__}, not {hello['release']}")
    problem = f"the member in {running['data_dir']} runs with {'; '.join(found)}"
    standing = Standing.DIFFERS if _differences(asked, wanted) else Standing.OBJECTS
    if any(name in _STRICT for name in names):
        hint = "give all processes the same options, or stop those that use it first"
        return Verdict(standing, refusal=NodeStartError(problem, hint=hint))
    if found:
        later = "it is replaced once the processes that asked for these settings have exited"
        return Verdict(standing, f"{problem}; {later}")
    if omitted := ", ".join(_differences(asked, running)):
        return Verdict(
            Standing.TOLERATES,
            f"the member in {running['data_dir']} runs with options that this process does not"
            f" give, and keeps them: {omitted}",
        )
    return Verdict(Standing.AGREES)


def _differences(one: Options, other: Options) -> list[str]:
    def value(options: Options, name: str) -> object:
        if name == "cluster":
            return {each.lower() for each in options[name]} - {options["address"].lower()}
        if name == "address":
            return options[name].lower()
        if name == "bind_address" and options[name] == options["address"]:
            return ""
        return options[name]

    return [name for name in one if name not in _IGNORED and value(one, name) != value(other, name)]


def _describe(name: str, wanted: Options, running: Options) -> str:
    if name in ("tls", "secret"):  # their values are not for the log
        return f"other settings for {name}"
    theirs, ours = running[name], wanted[name]
    if name == "roles" and theirs and ours:
        theirs, ours = (dict(a.items() - b.items()) for a, b in ((theirs, ours), (ours, theirs)))
    elif name == "address":
        theirs = theirs or None
    return without_credentials(f"{name}={theirs!r}, not {ours!r}")
