"""Members in which a few MB do what GB do elsewhere: overflow the cache, and go in many parts."""

from __future__ import annotations

from typing import Any

MIB = 1 << 20
#: A `launcher` with which transactions of 64 kB or more are sent in parts of 16 kB.
SMALL_PARTS = ("env", "DQLITE_PART_PAGES=4")
#: Options with which pages leave the cache, and the base follows the log, all the time.
SMALL_MEMORY: dict[str, Any] = {"cache_size": MIB, "kept_log": MIB}
SMALL: dict[str, Any] = {**SMALL_MEMORY, "launcher": SMALL_PARTS}
