"""Keeps an engine's embedded member (option `dir`) running, even while the pool is empty."""

from __future__ import annotations

import weakref
from contextlib import suppress
from typing import TYPE_CHECKING

from sqlalchemy import event
from sqlalchemy.exc import MissingGreenlet

from dqlite_dbapi.embedded_member import MemberHold

from ..common.internals import await_

if TYPE_CHECKING:
    from sqlalchemy.engine import Engine

    from dqlite_dbapi.options import Options


class MemberHolds:
    """Keeps an engine's embedded members running, from the first connect until `dispose`."""

    def __init__(self, engine: Engine) -> None:
        self._engine = weakref.ref(engine)
        self._holds: dict[object, MemberHold] = {}
        self._listens = False

    def on_connect(self, dbapi_connection: object, _record: object) -> None:
        """Hold the member of a new connection; `connect_args` or `creator` may have named it."""
        options: Options | None = getattr(dbapi_connection, "options", None)
        if options is None or options.dir is None:
            return
        engine = self._engine()
        if engine is None:
            return

        hold = MemberHold(options)
        self._holds.setdefault(hold.key, hold)
        if not self._listens:  # only now, because any listener slows all statements down a little
            self._listens = True
            event.listen(engine, "engine_disposed", self._on_dispose)

    def _on_dispose(self, engine: Engine) -> None:
        holds, self._holds = self._holds, {}
        for hold in holds.values():
            if engine.dialect.is_async:
                from dqlite_dbapi.network.async_tasks import call_blocking

                with suppress(MissingGreenlet):  # `sync_engine.dispose()`, as after a fork
                    await_(call_blocking(hold.close))
                    continue
            hold.close()
