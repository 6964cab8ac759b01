"""Restores are tested on the archives and logs that the tests of archives make."""

from tests.node.archive.conftest import folder, log, make_writer, requests

__all__ = ["folder", "log", "make_writer", "requests"]
