"""Changes a member's copy so that the checksums of its pages stay valid."""

from __future__ import annotations

from dqlite_dbapi.wire.log import PAGE
from dqlite_node.data.base import Base
from dqlite_node.data.database_file import DatabaseFile


def forge(directory, old: bytes, new: bytes, database: str = "app") -> None:
    """Replace the first `old` in the file of a database, which the base must have."""
    base = Base(directory)
    path = base.folder / str(base.mark.places[database])
    content = path.read_bytes()
    number = content.index(old) // PAGE
    with DatabaseFile(path) as file:
        file.write(number + 1, content[number * PAGE : (number + 1) * PAGE].replace(old, new, 1))
