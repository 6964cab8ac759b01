"""The list of the tables that this package creates, and the places that cannot import it."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from dqlite_dbapi.sql.internal_tables import OWN_TABLES, PROGRESS_TABLES

ROOT = Path(__file__).resolve().parents[3]


def test_member_authorizer_lists_the_load_progress_tables():
    text = (ROOT / "native/member/statements/authorizer.c").read_text(encoding="utf-8")
    (listed,) = re.findall(r"drivers_tables\[\] = \{(.*?)\}", text, re.DOTALL)
    assert set(re.findall(r'"(\w+)"', listed)) == PROGRESS_TABLES


def test_migrations_page_lists_all_internal_tables():
    text = (ROOT / "docs/reference/migrations.md").read_text(encoding="utf-8")
    assert set(re.findall(r"`(\w+)`", text)) >= OWN_TABLES


@pytest.mark.slow
def test_internal_table_names_are_defined_in_only_one_module():
    """Docstrings and comments may: they write a name between backticks."""
    spelled = re.compile(rf"(?<![`\w])({'|'.join(OWN_TABLES)})\b")
    folders = ("dqlite_dbapi", "sqlalchemy_dqlite", "native/dqlite_node")
    files = [path for folder in folders for path in (ROOT / folder).rglob("*.py")]
    found = [path.name for path in files if spelled.search(path.read_text(encoding="utf-8"))]
    assert found == ["internal_tables.py"]
