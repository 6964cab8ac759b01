"""The settings that all members of a cluster should share, as published in their profiles.

Every client can read them, so they contain no secret. `dqlite_dbapi.protocol.profile` compares
them. Their text must stay the same in later versions, or an upgrade would look like a difference.
"""

from __future__ import annotations

import re
from collections.abc import Sized

from dqlite_dbapi import Role
from dqlite_dbapi.protocol.profile import NONE, SQLITE
from dqlite_node.binding import libdqlite
from dqlite_node.binding.function_launcher import start_functions
from dqlite_node.cluster.roles import Targets
from dqlite_node.data.log.packed_segment import Codec
from dqlite_node.settings import RoleOptions, Settings

#: Whichever member leads applies its own value to everybody.
_NUMBERS = (
    "busy_timeout_ms",
    "idle_transaction_timeout",
    "max_transaction_size",
    "network_latency_ms",
    "peer_timeout",
    "statement_memory",
    "statement_timeout",
)
_CREDENTIALS = re.compile(r"(?<=://).*@|[?#].*")
_URL = re.compile(r"\w+://\S+")


def shared_settings(settings: Settings) -> dict[str, str]:
    """Return the shared settings by name, except those without effect on this member.

    Raises NodeError if the SQL functions cannot be loaded, and ArchiveError for a bad key file.
    """
    functions, _ = start_functions(tuple(settings.functions))
    numbers = {name: getattr(settings, name) for name in _NUMBERS}
    texts = {
        "archive": public_location(str(settings.archive or "")),
        "extensions": ", ".join(libdqlite.extension_names(settings.extensions)),
        "functions": ", ".join(libdqlite.function_names(functions)),
        SQLITE: libdqlite.sqlite_version(),
    }

    if settings.archive:
        texts["archive_key"] = Codec(settings.archive_key).fingerprint
        numbers.update(
            archive_interval=settings.archive_interval, archive_keep=settings.archive_keep
        )
    if roles := settings.roles:
        numbers.update(voters=roles.voters, standbys=roles.standbys, adjust_interval=roles.interval)

    texts.update({name: "" if each is None else f"{each:.12g}" for name, each in numbers.items()})
    return {name: value or NONE for name, value in texts.items()}


def wanted_voters(settings: Settings, others: Sized) -> int:
    """Return how many voters the cluster should have, or 0 if the settings do not say.

    The default counts only as far as there are machines: a single member is a cluster, too.
    """
    default = RoleOptions().voters
    if settings.roles is not None and settings.roles.voters != default:
        return settings.roles.voters
    return min(default, len(others) + 1) if others else 0


def first_voters(settings: Settings, others: Sized) -> int:
    """Return how many voters the listed members become when they join, or 0 without a list."""
    size = len(others) + 1
    if size == 1:
        return 0
    if settings.roles is not None:
        return Targets(settings.roles.voters, settings.roles.standbys).voters_of(size)
    return size if settings.join_role == Role.VOTER else 1


def without_credentials(text: str) -> str:
    """Return a text whose URLs have no user, password or query."""
    return _URL.sub(lambda url: _CREDENTIALS.sub("", url[0]), text)


def public_location(location: str) -> str:
    """Return an archive's location without the user, password and query of a URL."""
    return _CREDENTIALS.sub("", location).rstrip("/") if "://" in location else location
