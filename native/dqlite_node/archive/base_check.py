"""Reads a base backup back, before expiry deletes the older data that could replace it."""

from __future__ import annotations

from collections.abc import Callable

from dqlite_node.archive.generation import Generation
from dqlite_node.archive.objects import BaseBackup
from dqlite_node.errors import ArchiveError, FileDamaged


class ReadFailed(ArchiveError):
    """The store has not returned a chunk, which says nothing about the backup."""


class BaseCheck:
    """Reads each base backup at most once, and holds one chunk at a time."""

    def __init__(self, before_chunk: Callable[[], object] = lambda: None) -> None:
        """`before_chunk` may raise an exception to abort a check."""
        self.damage: list[FileDamaged] = []  #: found since the caller last cleared it
        self._before_chunk = before_chunk
        self._results: dict[str, FileDamaged | None] = {}  # by the folder of the chunks

    def is_intact(self, generation: Generation, base: BaseBackup) -> bool:
        """Whether all chunks exist and match their checksums.

        Raises ArchiveError if the store fails; ReadFailed if it does so for a chunk.
        """
        folder = f"{generation.number:06}/data/{base.folder}/"
        if folder not in self._results:
            self._results[folder] = self._first_damage(generation, base, folder)
        if error := self._results[folder]:
            self.damage.append(error)
        return error is None

    def _first_damage(
        self, generation: Generation, base: BaseBackup, folder: str
    ) -> FileDamaged | None:
        try:
            for file_no, count in enumerate(base.chunks):
                for number in range(count):
                    self._before_chunk()
                    generation.contents.get(f"{folder}{file_no}-{number:06}")
        except FileDamaged as error:
            generation.contents.names(folder, limit=1)  # fails if the whole volume is missing
            return FileDamaged(error.message)  # without the traceback, which holds the chunk
        except ArchiveError as error:
            raise ReadFailed(error.message) from error
        return None
