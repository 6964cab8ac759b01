"""The messages of the control channel, each a line of JSON.

Releases talk to each other in this format. So add only optional keys, and change none.

1. The caller sends a `Hello`.
2. The member answers "accepted", "refused" or "ending", and then "state" at each change.
3. The caller sends a `StopRequest`, or closes the channel.
4. The member answers "left" if it goes on running. Otherwise it answers "stopped" or "failed".

A process may also send a `StopRequest` as its first message, see `control.server_workers`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Literal, TypedDict

Options = dict[str, Any]  #: a member's `Settings` as JSON
Event = Literal["accepted", "refused", "ending", "state", "left", "stopped", "failed"]


class _RequiredHello(TypedDict):
    options: Options  #: those that the caller gives
    inherited: Options | None  #: those of the last member, for a caller without an address
    returns: bool  #: the member has run before, so it must not begin in an empty directory
    is_shared: bool  #: other processes may attach to the member
    release: str  #: the caller's version


class Hello(_RequiredHello, total=False):
    """The first message of a process that starts a member, or attaches to one."""

    is_url: bool  #: the caller's connections follow the member to another address
    has_waited: bool  #: other processes have had their time to detach
    last_address: str  #: of the last member in this directory, or ""
    debug: bool  #: a new member logs at the level DEBUG


class StopRequest(TypedDict, total=False):
    """The last message of an attached process. The member stops if no other process needs it."""

    stop: str  #: what to hand over first: ALL, LEADERSHIP or NOTHING
    seconds: float  #: the time limit for that handover
    reason: str  #: EXIT, WORKER_EXIT or FREED; empty or missing for `close`


class State(TypedDict, total=False):
    """What a member reports about itself. Each key is missing until its value is known."""

    folder: str  #: the real path of the member's folder
    lock: Sequence[int]  #: the device and the inode of its lock file
    token: tuple[int, str]  #: that file's modification time in ns, and the socket's name
    facts: tuple[int, str, str]  #: a `MemberInfo`, once the member runs
    directory_id: str  #: tells the directory from an earlier one at its path
    phase: str  #: SERVING, JOINING, NO_SPACE or REPLACED
    trouble: str  #: all known problems
    conflict: str  #: why the member cannot take part in its cluster, or ""
    has_caught_up: bool  #: it has a leader, and the newest writes
    members: Sequence[Sequence[Any]]  #: a `NodeInfo` for each, if it manages roles
    has_role: bool  #: it has got its role in the cluster
    archiving: float  #: changes while a stopping member completes its archive


class Details(State, total=False):
    """All keys of an answer other than its event. Only the event "state" has those of `State`."""

    options: Options | None  #: "accepted": the member's; "ending": those for the next member
    log: int  #: "accepted", with the log's descriptor: the offset from which to forward it
    archive: list[int] | None  #: "accepted": the device and the inode of the archive's folder
    remark: str  #: "accepted": how the caller's options differ, for its log
    level: int  #: the log level of that remark
    wants_restart: bool  #: "stopped": the attached processes have to start a new member
    kind: str  #: "refused" and "failed": the name of a `NodeError`'s class
    message: str  #: that error's message
    address: str | None  #: its address
    hint: str | None  #: its hint


class Answer(Details, total=False):
    """A message of the member."""

    event: Event
