"""Usage: restore_each.py ARCHIVE <TIMES. Restores the database `app` at each time of a JSON list.

Prints a JSON list with the file for each time; null where the archive was refused.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path

from dqlite_node.errors import ArchiveError
from dqlite_node.restore.restore import restore_file


def restore(moment: float) -> str | None:
    """Restore without the checksums, which must not be what prevents wrong rows."""
    try:
        restore_file(sys.argv[1], "app", Path(f"{moment}.db"), moment, verify=False)
    except ArchiveError:
        return None
    return f"{moment}.db"


print(json.dumps([*map(restore, json.load(sys.stdin))]))
