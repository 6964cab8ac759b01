"""What serves a member's address over its life: libdqlite, the waiting room, or nothing."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable

from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.data.checkpoint.checkpointer import BaseKeeper
from dqlite_node.data.directory.file_errors import LIMITS_HINT
from dqlite_node.data.manifest import is_frozen
from dqlite_node.errors import NodeStartError
from dqlite_node.process.engine import Engine

_log = get_logger("dqlite_node")


class Server:
    """Holds at most one `Engine`, and replaces it when the member needs the other kind.

    Hold `lock` from `close` to the next `run` to change the files in between. Take it before the
    lock of the `BaseKeeper`, never after it.
    """

    def __init__(
        self, new_engine: Callable[[bool], Engine], keeper: BaseKeeper, stopping: threading.Event
    ) -> None:
        """`new_engine(waits)` makes an engine, a waiting room if `waits`.

        stopping: set when the member stops; `run` is refused from then on.
        """
        self.lock = threading.RLock()
        self.exits_on_failure = False  #: whether the process exits if libdqlite does not start
        self._new_engine = new_engine
        self._keeper = keeper
        self._stopping = stopping
        self._engine: Engine | None = None

    def bind(self, *, waits: bool) -> str:
        """Take the port for the first `run`; returns the numeric address. See `Engine.prepare`."""
        self._engine = self._prepare(waits)
        return self._engine.bound

    def run(self, *, waits: bool = False) -> None:
        """Let libdqlite run, or the waiting room if `waits`, unless it does already."""
        with self.lock:
            if self._stopping.is_set():
                raise NodeStartError("the member is being stopped")
            if self._engine is not None and self._engine.is_waiting is not waits:
                self.close()
            if self._engine is None:
                self._engine = self._prepare(waits)
            if not self._engine.is_running:
                try:
                    with self._keeper.lock:
                        self._engine.run()
                except NodeStartError as error:
                    self._engine = None
                    if self.exits_on_failure:
                        # libdqlite keeps the port, so the parent has to start a new process.
                        _log.error("%s", error)
                        os._exit(os.EX_OSERR if error.hint == LIMITS_HINT else os.EX_IOERR)
                    raise

    def close(self) -> None:
        """Stop what runs and free the port, until the next `run`."""
        with self.lock:
            if self._engine is not None:
                self._engine.stop()
                self._engine = None

    def finish(self) -> None:
        """Leave whole files and stop for good; the process has to exit after that."""
        if is_frozen():  # libdqlite would rename its open segments
            return
        with self.lock:
            self._keeper.finish()
            if self._engine is not None:
                self._engine.stop(exits=True)

    @property
    def trouble(self) -> str:
        """Why the files of the certificate cannot be used, or ""."""
        engine = self._engine
        return engine.keyring.trouble if engine and engine.keyring else ""

    def reload_tls(self) -> None:
        """Read the files of the certificate and the secret again, if there are any."""
        if engine := self._engine:
            engine.reload_tls()

    def _prepare(self, waits: bool) -> Engine:
        engine = self._new_engine(waits)
        engine.prepare()
        return engine
