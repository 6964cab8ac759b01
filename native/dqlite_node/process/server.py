"""Switches what listens at a member's address: libdqlite, the stub server, or nothing."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable

from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.data.checkpoint.checkpointer import Checkpointer
from dqlite_node.data.directory.file_errors import LIMITS_HINT
from dqlite_node.data.overwrite_detection import is_frozen
from dqlite_node.errors import NodeStartError
from dqlite_node.process.engine import Engine

_log = get_logger("dqlite_node")


class Server:
    """Holds at most one `Engine`, and replaces it when the member needs the other kind.

    Hold `lock` from `close` to the next `run` to change the files in between. Take it before the
    checkpointer's lock, never after it.
    """

    def __init__(
        self,
        factory: Callable[[bool], Engine],
        checkpointer: Checkpointer,
        stopping: threading.Event,
    ) -> None:
        """`factory(as_stub)` creates an engine, which runs the stub server if `as_stub`.

        stopping: set when the member stops; `run` is refused from then on.
        """
        self.lock = threading.RLock()
        self.exits_on_failure = False  #: whether the process exits if libdqlite does not start
        self._factory = factory
        self._checkpointer = checkpointer
        self._stopping = stopping
        self._engine: Engine | None = None

    def bind(self, *, as_stub: bool) -> str:
        """Take the port for the first `run`; returns the numeric address. See `Engine.prepare`."""
        self._engine = self._prepare(as_stub)
        return self._engine.bound

    def run(self, *, as_stub: bool = False) -> None:
        """Start libdqlite, or the stub server if `as_stub`, unless it is running already."""
        with self.lock:
            if self._stopping.is_set():
                raise NodeStartError("the member is being stopped")

            if self._engine is not None and self._engine.is_stub is not as_stub:
                self.close()
            if self._engine is None:
                self._engine = self._prepare(as_stub)

            if not self._engine.is_running:
                try:
                    with self._checkpointer.lock:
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
        """Leave consistent files, and stop permanently; the process has to exit after that."""
        if is_frozen():  # libdqlite would rename its open segments
            return
        with self.lock:
            self._checkpointer.finish()
            if self._engine is not None:
                self._engine.stop(exits=True)

    @property
    def trouble(self) -> str:
        """Why the files of the certificate cannot be used, or ""."""
        engine = self._engine
        return engine.keyring.trouble if engine and engine.keyring else ""

    def reload_tls(self) -> None:
        """Reload the certificate and the secret from their files, if there are any."""
        if engine := self._engine:
            engine.reload_tls()

    def _prepare(self, as_stub: bool) -> Engine:
        engine = self._factory(as_stub)
        engine.prepare()
        return engine
