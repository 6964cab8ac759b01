"""Serves the files of a damaged member to its peers, which may need pages for repairs, too.

It answers the two statements that native/member/replication/files.c answers while libdqlite runs.
"""

from __future__ import annotations

import json
import re
from pathlib import Path

from dqlite_dbapi.errors import DAMAGED_PAGE, OperationalError
from dqlite_dbapi.protocol.member_queries import REPAIR
from dqlite_dbapi.wire.log import PAGE
from dqlite_node.data.checkpoint.page_check import RANGE_PAGES, StoredDatabase
from dqlite_node.data.directory.file_names import BASE_AND_LOG
from dqlite_node.data.log.reader import LocalFiles
from dqlite_node.data.verification_result import read_copy_status

_DATABASE = re.compile(r"base/\d+")
_MAX_FILE_SIZE = 1 << 43  #: bytes
_CHUNK_SIZE = (RANGE_PAGES - 1) * PAGE  #: bytes


class StubFiles:
    """Read access to the files of one data directory. Methods raise OSError."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def listing(self) -> str:
        """Return names and sizes, as `dqlite_files()` does."""
        sizes = LocalFiles(self._directory).names()
        return json.dumps([each for each in sizes.items() if BASE_AND_LOG.fullmatch(each[0])])

    def chunk(self, name: str, offset: int) -> bytes | None:
        """Return a chunk of a file, like `dqlite_part()`.

        Raises OperationalError if the page at `offset` is damaged, or the member's copy is
        withheld.
        """
        if BASE_AND_LOG.fullmatch(name) and read_copy_status(self._directory).is_withheld:
            raise OperationalError("this member's copy differs from those of the others")

        name = name.removeprefix(REPAIR)
        path = self._directory / name
        size = _CHUNK_SIZE
        if not BASE_AND_LOG.fullmatch(name) or offset >= _MAX_FILE_SIZE or not path.exists():
            return None

        is_database = _DATABASE.fullmatch(name)
        damage = StoredDatabase(path, name).compare(offset // PAGE + 1) if is_database else None
        if damage and damage.pages:
            # Serve the intact pages before the first damaged one.
            size = min(size, (damage.pages[0] - 1) * PAGE - offset)
            if size <= 0:
                text = f"page {damage.pages[0]} is damaged in {path}"
                raise OperationalError(text, code=DAMAGED_PAGE)

        with path.open("rb") as file:
            file.seek(offset)
            return file.read(size)
