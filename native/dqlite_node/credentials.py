"""Finds a member's secret or certificate in its options, and passes them on to its own clients."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from dqlite_dbapi import Error
from dqlite_dbapi.passwords import secret_from_environment
from dqlite_node.errors import NodeError

SECRET_OPTIONS = ("secret", "secret_file")
SECRET_VARIABLES = ("DQLITE_SECRET", "DQLITE_SECRET_FILE")


def with_secret(options: Mapping[str, Any], address: str | None) -> dict[str, Any]:
    """Return a member's options, with the environment's secret if they have none.

    A private member, which has no `address`, needs none. Raises NodeError for an empty variable.
    """
    if not address or _secret_in(options):
        return dict(options)
    try:
        return {**options, **secret_from_environment()}
    except Error as error:
        raise NodeError(error.message, address=address, hint=error.hint) from None


def client_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the driver options to connect to a member with these options, which may be JSON."""
    if not (tls := options.get("tls")):
        return _secret_in(options)
    from dqlite_node.gate.tls import TLSFiles

    return (TLSFiles(**tls) if isinstance(tls, Mapping) else tls).client_options


def merge_options(defaults: Mapping[str, Any], overrides: Mapping[str, Any]) -> dict[str, Any]:
    """Merge driver options; a user or a secret in `overrides` replaces the member's secret."""
    has_login = overrides.get("user") is not None or _secret_in(overrides)
    kept = {name: value for name, value in defaults.items() if name not in SECRET_OPTIONS}
    return {**(kept if has_login else defaults), **overrides}


def _secret_in(options: Mapping[str, Any]) -> dict[str, Any]:
    return {name: options[name] for name in SECRET_OPTIONS if options.get(name) is not None}
