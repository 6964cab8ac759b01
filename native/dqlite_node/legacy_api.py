"""Names and options of earlier releases, kept for backward compatibility."""

from __future__ import annotations

from typing import Any

from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.errors import NodeError
from dqlite_node.settings import NodeOptions

#: What `features` reported about libdqlite. Members have all of it now.
_FEATURES = (
    *("version_string", "set_snapshot_params_v2", "set_block_size", "enable_disk_mode"),
    *("set_target_voters", "set_target_standbys", "set_pool_thread_count", "set_auto_recovery"),
    *("set_snapshot_compression", "enable_role_management", "set_busy_timeout", "handover"),
    "describe_last_entry",
)

_log = get_logger("dqlite_node")


def check_options(options: dict[str, Any]) -> None:
    """Raise TypeError for a keyword that `Node` does not have; `in_process` is removed."""
    if options.pop("in_process", False):
        _log.warning("in_process has no effect any more: each member has a process of its own")
    if unknown := options.keys() - NodeOptions.__annotations__.keys():
        raise TypeError(f"Node has no option {', '.join(sorted(unknown))}")


class NodeCompat:
    """Methods of `Node` under earlier names."""

    def wait_level(self, timeout: float = 60.0) -> None:
        """Do the same as `wait_caught_up`."""
        self.wait_caught_up(timeout)  # type: ignore[attr-defined]


class AppCompat:
    """Attributes of `App` under earlier names."""

    @property
    def failure(self) -> NodeError | None:
        """The same as `node.crash`."""
        crash: NodeError | None = self.node.crash  # type: ignore[attr-defined]
        return crash


def features() -> dict[str, bool]:
    """Return what libdqlite can do: by now, all of it."""
    return dict.fromkeys(_FEATURES, True)


def is_recommended() -> bool:
    """Whether libdqlite has no known faults that lose data: members refuse to start with others."""
    return True
