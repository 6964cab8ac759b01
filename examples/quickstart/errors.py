"""The quickstart's exception."""

from __future__ import annotations


class QuickstartError(Exception):
    """A check has failed, or a required file is missing."""
