"""Fills in the manual's rows for a member's options: `python -m tests.support.optionpage`."""

from __future__ import annotations

import re
from pathlib import Path

from dqlite_node.keywords import SupervisorOptions
from dqlite_node.option_field import declared
from dqlite_node.settings import NodeOptions, RoleOptions

PAGE = Path(__file__).resolve().parents[2] / "docs" / "reference" / "node.md"
OPTIONS = {
    each.name: each
    for owner in (RoleOptions, SupervisorOptions, NodeOptions)
    for each in declared(owner).values()
}


def updated(page: str) -> str:
    """Return a page in which each row that begins with an option says what is declared."""
    return re.sub(rf"(?m)^\| `({'|'.join(OPTIONS)})` \|.*", lambda row: _row(row[1]), page)


def _row(name: str) -> str:
    option = OPTIONS[name]
    value = "none" if option.default in (None, ()) else str(option.default).removesuffix(".0")
    default = re.sub(r"\$\w+|False", r"`\g<0>`", option.default_text or value)
    text = re.sub(r"^[A-Z](?![A-Z])", lambda first: first[0].lower(), option.description)
    return f"| `{name}` | {default} | {text.removesuffix('.')} |"


if __name__ == "__main__":
    PAGE.write_text(updated(PAGE.read_text()))
