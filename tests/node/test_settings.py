"""Settings that are refused, or warned about, before a member starts."""

from __future__ import annotations

import inspect
import re
import socket
from dataclasses import astuple
from typing import get_type_hints

import pytest

from dqlite_node import App, Node, NodeError
from dqlite_node.settings import NodeOptions, RoleOptions, Settings, layout_warnings

pytestmark = pytest.mark.slow


def test_a_name_that_is_a_loopback_address_here(monkeypatch):
    """As Debian's installer writes it to /etc/hosts."""
    members = ("db1:9001", "db2:9001", "db3:9001")
    settings = Settings("db1:9001", "db1:9001", "", None, 1, members)
    assert layout_warnings(settings.bound_to("0.0.0.0:9001")) == []
    found = [(socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.1.1", 0))]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
    (warning,) = layout_warnings(settings)
    assert "127.0.1.1:9001" in warning


def test_options_for_snapshots_are_accepted():
    settings = Settings("127.0.0.1:9001", "", "", None, 1, snapshot_params=(2_000, 260_000))
    (warning,) = layout_warnings(settings)
    assert "snapshot_params" in warning


@pytest.mark.parametrize("name", ["cache_size", "statement_memory", "max_transaction_size"])
@pytest.mark.parametrize("size", [0, 4096, -1, 2**63, "64M", 1e9, True])
def test_a_wrong_size(name, size):
    with pytest.raises(NodeError, match=f"{name} must be from .* not {re.escape(repr(size))}"):
        Node("127.0.0.1:9001", "unused", **{name: size})


def test_each_option_is_a_setting_of_the_same_type():
    own = {"fresh_id", *inspect.signature(Node).parameters}
    settings = {name: kind for name, kind in get_type_hints(Settings).items() if name not in own}
    assert get_type_hints(NodeOptions) == settings


def test_each_option_is_explained():
    words = set(re.findall(r"\w+", Node.__doc__))
    assert NodeOptions.__annotations__.keys() - words == {"roles"}  # `App` sets it


def test_an_app_has_the_defaults_of_the_settings():
    defaults = {name: each.default for name, each in inspect.signature(App).parameters.items()}
    roles = tuple(defaults[name] for name in ("voters", "standbys", "weight", "adjust_interval"))
    assert roles == astuple(RoleOptions())
    for name in defaults.keys() & NodeOptions.__annotations__.keys():
        assert defaults[name] == getattr(Settings, name), name


@pytest.mark.parametrize("name", ["archive", "archive_key"])
def test_an_empty_path_switches_nothing_off(name):
    with pytest.raises(NodeError, match=f"{name} is empty"):
        Node("127.0.0.1:9001", "unused", **{"archive": "folder", name: ""})
