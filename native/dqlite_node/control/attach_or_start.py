"""Attaches to the member that runs in a directory, or starts one if there is none."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Sequence

from dqlite_dbapi.util.data_directory import member_folder
from dqlite_node import channel
from dqlite_node.channel import DETACH_TIMEOUT
from dqlite_node.channel_messages import Hello
from dqlite_node.control.member_process import MemberProcess
from dqlite_node.errors import NodeError, NodeStartError

RETRY_INTERVAL = 0.05  #: seconds between two attempts
GREETING_TIMEOUT = 30.0  #: seconds in which a shared member has to answer, also on a busy machine
ATTACH_TIMEOUT = 120.0  #: seconds for which other processes may be ending or failing to start


def start_or_attach(
    hello: Hello,
    launcher: Sequence[str],
    timeout: float | None,
    on_change: Callable[[MemberProcess], None],
) -> MemberProcess:
    """Return a process whose member runs and has accepted this program; see `MemberProcess`.

    Raises the member's NodeError, NodeCrashed if it died, NodeStartError after `timeout` seconds.
    """
    own = os.environ.get(channel.OWN_DIRECTORY)
    if own and own == os.path.realpath(member_folder(hello["options"]["data_dir"])):
        raise NodeStartError(
            f"the member in {own} would wait for itself: a module of its SQL functions starts it",
            hint="move the functions to a module that does not start or use the member on import",
        )

    started = time.monotonic()
    is_stopping = False  # the last answer came from a member that stops
    has_met_stop = False  # any answer did
    while True:
        process = MemberProcess(hello, on_change)
        process.open(launcher)
        try:
            _wait(process, hello, timeout, started, is_stopping=is_stopping)
        except BaseException as error:
            if isinstance(error, NodeStartError):
                error.is_behind_stop = has_met_stop
            # Other programs may wait for a shared member, or this one may try again.
            is_wanted = hello["is_shared"] and (process.options or not launcher)
            if process.is_child and not is_wanted:
                process.kill()
            else:
                process.leave()
            raise
        if process.facts:
            return process

        waited = time.monotonic() - started
        is_late = waited > (ATTACH_TIMEOUT if timeout is None else timeout)
        may_retry = not (hello.get("has_waited") or is_late)
        if failure := _failure(process, may_retry=may_retry):
            raise failure

        if process.answer:
            is_stopping = process.answer["event"] == "ending" and not process.is_child
            has_met_stop |= is_stopping and "options" not in process.answer  # else it restarts
        if is_late and is_stopping:
            late = _still_stopping(process, waited)
            late.is_behind_stop = has_met_stop
            raise late
        if is_late:
            raise channel.in_use(hello["options"]["data_dir"])

        hello = {**hello, "inherited": process.answer.get("options", hello["inherited"])}
        hello["has_waited"] = waited >= DETACH_TIMEOUT
        time.sleep(RETRY_INTERVAL)


def _still_stopping(process: MemberProcess, waited: float) -> NodeStartError:
    return NodeStartError(
        f"member {process.name} is still stopping after {waited:.0f} s",
        address=process.address,
        hint="let it finish, since it may be storing its last commits in an archive. To wait"
        " longer, raise connect_timeout for a URL with dir, or else start_timeout",
    )


def _wait(
    process: MemberProcess,
    hello: Hello,
    timeout: float | None,
    started: float,
    *,
    is_stopping: bool,
) -> None:
    """Wait until the member runs, or the channel has ended.

    Raises NodeStartError if the member does not answer, or does not start, in time.
    """
    greeting_timeout = GREETING_TIMEOUT if hello["is_shared"] else DETACH_TIMEOUT
    is_limited = not process.is_child and (timeout is None or timeout > greeting_timeout)
    if is_limited and not process.is_greeted.wait(greeting_timeout):
        raise NodeStartError(
            f"data directory {hello['options']['data_dir']} is in use by another member, whose"
            f" process {process.pid} does not answer",
            hint="resume that process if it is paused, or end it",
        )

    left = None
    if timeout is not None:
        left = max(started + timeout - time.monotonic(), RETRY_INTERVAL)
        left = min(left, threading.TIMEOUT_MAX)
    if not process.is_decided.wait(left):
        if is_stopping and not (process.is_child or process.options):
            raise _still_stopping(process, time.monotonic() - started)
        raise NodeStartError(
            f"member {process.name} did not start within {timeout:g} s",
            address=process.address,
            hint="if its data is large, raise start_timeout (--start-timeout) or omit it; for a URL"
            " with dir, raise connect_timeout",
        )


def _failure(process: MemberProcess, *, may_retry: bool) -> NodeError | None:
    """Return why there is no member, or None if another attempt may succeed.

    may_retry: a refusal is not final, since the member's other processes may be about to detach.
    """
    event = process.answer.get("event")
    if event == "refused":
        error = channel.error_of(process.answer)
        return None if may_retry and isinstance(error, NodeStartError) else error
    if not process.is_child or event in ("ending", "stopped"):
        return None
    return channel.error_of(process.answer) if event == "failed" else process.end()
