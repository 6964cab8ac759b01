"""Selects the codec for rows and parameters: the C one if it was built, else the Python one.

The environment variable `DQLITE_DBAPI_ACCEL` forces one of them: `c` or `python`.
"""

from __future__ import annotations

import os
from collections.abc import Callable

from dqlite_dbapi.wire import pyparams, pyrows

accelerator = "python"
decode = pyrows.decode
decode_parts = pyrows.decode_parts
decode_answer = pyrows.decode_answer
encode_params = pyparams.encode_params
encode_row = pyparams.encode_row
encode_rows = pyparams.encode_rows
join_rows = pyparams.join_rows
#: `exchange(descriptor, message, received, watch)` sends a message on a blocking socket and returns
#: the first chunk of the answer. If the message is empty, it returns the next chunk of an answer of
#: which `received` bytes have come. It calls `watch()` during a long silence.
#: `ask(descriptor, message, watch)` also decodes the first chunk, as `decode_answer` does, if it is
#: the whole answer. Both are None without the C codec.
exchange: Callable[[int, bytes, int, Callable[[int], None]], bytes] | None = None
ask: Callable[[int, bytes, Callable[[int], None]], pyrows.WholeResult | bytes] | None = None
#: `take(descriptor)` receives like `ask`, but without waiting; None if nothing has come.
take: Callable[[int], pyrows.WholeResult | bytes | None] | None = None

_wanted = os.environ.get("DQLITE_DBAPI_ACCEL") or "auto"
if _wanted not in ("auto", "c", "python"):
    raise ImportError(f"DQLITE_DBAPI_ACCEL is {_wanted!r}; it must be auto, c or python")
if _wanted != "python":
    try:
        from dqlite_dbapi import _rows

        # One assignment, so that an older build without some of them is not used at all.
        (
            decode, decode_parts, decode_answer,
            encode_params, encode_row, encode_rows, join_rows,
            ask, exchange, take,
        ) = (
            _rows.decode, _rows.decode_parts, _rows.decode_answer,
            _rows.encode_params, _rows.encode_row, _rows.encode_rows, _rows.join_rows,
            _rows.ask, _rows.exchange, _rows.take,
        )  # fmt: skip
        accelerator = "c"
    except (ImportError, AttributeError) as missing:  # AttributeError: an older build
        if _wanted == "c":
            raise ImportError("the C codec is not built: reinstall with a C compiler") from missing
