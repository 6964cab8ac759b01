"""Gets a user its member: the one that runs in the directory, or a new one after that has ended."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Sequence

from dqlite_dbapi.util.data_directory import member_folder
from dqlite_node import channel
from dqlite_node.channel import PREDECESSOR, Message
from dqlite_node.control.member_process import MemberProcess
from dqlite_node.errors import NodeError, NodeStartError

PAUSE = 0.05  #: seconds between two attempts
SHARED_ANSWER = 30.0  #: seconds in which a shared member has to answer, also on a busy machine
LONGEST_CHANGE = 120.0  #: seconds for which other processes may be ending or failing to start


def start_or_attach(
    hello: Message,
    launcher: Sequence[str],
    timeout: float | None,
    on_change: Callable[[MemberProcess], None],
) -> MemberProcess:
    """Return a process whose member runs and has accepted this user; see `MemberProcess`.

    Raises the member's NodeError, NodeCrashed if it died, NodeStartError after `timeout` seconds.
    """
    own = os.environ.get(channel.OWN_DIRECTORY)
    if own and own == os.path.realpath(member_folder(hello["options"]["data_dir"])):
        raise NodeStartError(
            f"the member in {own} would wait for itself: a module of its SQL functions starts it",
            hint="move the functions to a module that does not start or use the member on import",
        )
    began = time.monotonic()
    while True:
        process = MemberProcess(hello, on_change)
        process.open(launcher)
        try:
            _wait(process, hello, timeout, began)
        except BaseException:
            # Other users may wait for a shared member, or this one may try again.
            is_wanted = hello["is_shared"] and (process.options or not launcher)
            if process.is_child and not is_wanted:
                process.kill()
            else:
                process.leave()
            raise
        if process.facts:
            return process
        waited = time.monotonic() - began
        is_late = waited > (LONGEST_CHANGE if timeout is None else timeout)
        if error := _failure(process, is_patient=not (hello.get("has_waited") or is_late)):
            raise error
        if is_late:
            raise channel.in_use(hello["options"]["data_dir"])
        hello = {**hello, "inherited": process.answer.get("options", hello["inherited"])}
        hello["has_waited"] = waited >= PREDECESSOR
        time.sleep(PAUSE)


def _wait(process: MemberProcess, hello: Message, timeout: float | None, began: float) -> None:
    """Wait until the member runs, or the channel has ended; NodeStartError."""
    patience = SHARED_ANSWER if hello["is_shared"] else PREDECESSOR
    is_limited = not process.is_child and (timeout is None or timeout > patience)
    if is_limited and not process.is_greeted.wait(patience):
        raise NodeStartError(
            f"data directory {hello['options']['data_dir']} is in use by another member, whose"
            f" process {process.pid} does not answer",
            hint="resume that process if it is paused, or end it",
        )
    left = None if timeout is None else max(began + timeout - time.monotonic(), PAUSE)
    if not process.is_decided.wait(left and min(left, threading.TIMEOUT_MAX)):
        raise NodeStartError(
            f"member {process.name} did not start within {timeout:g} s",
            address=process.address,
            hint="if its data is large, raise start_timeout (--start-timeout) or omit it; for a URL"
            " with dir, raise connect_timeout",
        )


def _failure(process: MemberProcess, *, is_patient: bool) -> NodeError | None:
    """Return why there is no member; None if another attempt may succeed.

    is_patient: the users of a member that refuses this one may be about to go.
    """
    event = process.answer.get("event")
    if event == "refused":
        error = channel.error_of(process.answer)
        return None if is_patient and isinstance(error, NodeStartError) else error
    if not process.is_child or event in ("ending", "stopped"):
        return None
    return channel.error_of(process.answer) if event == "failed" else process.end()
