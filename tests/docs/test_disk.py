"""The budget of disk.md has the members' defaults."""

from __future__ import annotations

from pathlib import Path

import pytest

from dqlite_node.data.checkpoint import apply
from dqlite_node.data.directory import contents
from dqlite_node.data.history import retention
from tests.support.reader import blocks

PAGE = Path(__file__).resolve().parents[2] / "docs" / "topics" / "disk.md"
MIB = 2**20


@pytest.mark.parametrize(
    ("data", "kept_log"), [(0, apply.MIN_KEPT), (800 * MIB, 100 * MIB), (2**40, apply.MAX_KEPT)]
)
def test_documented_disk_budget_matches_the_member_defaults(data: int, kept_log: int) -> None:
    page: dict = {}
    exec(blocks(PAGE, "python")[0].code, page)  # noqa: S102
    log = 2 * kept_log + 64 * MIB
    assert page["everyday"](data) == data + log + retention.MAX_BYTES + contents.MAX_RESERVED
