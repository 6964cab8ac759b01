"""SQL functions that the applications register on their connections, and members must load."""

from __future__ import annotations

from typing import Any
from uuid import uuid4


def register(connection: Any) -> None:
    """Register Airflow's `uuid4()`."""
    connection.create_function("uuid4", 0, lambda: str(uuid4()))
