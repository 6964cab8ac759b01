from collections.abc import Callable

from dqlite_dbapi.wire.pyparams import encode_params as encode_params
from dqlite_dbapi.wire.pyparams import encode_row as encode_row
from dqlite_dbapi.wire.pyparams import encode_rows as encode_rows
from dqlite_dbapi.wire.pyparams import join_rows as join_rows
from dqlite_dbapi.wire.pyrows import WholeResult
from dqlite_dbapi.wire.pyrows import decode as decode
from dqlite_dbapi.wire.pyrows import decode_answer as decode_answer
from dqlite_dbapi.wire.pyrows import decode_parts as decode_parts

def ask(
    descriptor: int, message: bytes, watch: Callable[[int], None] | None = None, /
) -> WholeResult | bytes: ...
def take(descriptor: int, /) -> WholeResult | bytes | None: ...
def exchange(
    descriptor: int, message: bytes, before: int, watch: Callable[[int], None] | None = None, /
) -> bytes: ...
