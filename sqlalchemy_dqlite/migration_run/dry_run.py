"""Recognizes a dry run that shows only at its end, where env.py or its caller calls `rollback()`.

Whether a run may commit on its way has to be known earlier, so their source has to tell.
"""

from __future__ import annotations

import ast
import inspect
import textwrap
import traceback
from types import FrameType

_LIBRARIES = ("alembic", "sqlalchemy", "sqlalchemy_dqlite")


def caller_may_roll_back(connection: object) -> bool:
    """Whether a calling function that has `connection` goes on to a rollback without an error."""
    return any(
        "rollback" in frame.f_code.co_names
        and frame.f_globals.get("__name__", "").partition(".")[0] not in _LIBRARIES
        and any(value is connection for value in frame.f_locals.values())
        and _rolls_back_after(frame, line)
        for frame, line in traceback.walk_stack(inspect.currentframe())
    )


def _rolls_back_after(frame: FrameType, line: int) -> bool:
    try:
        lines, first = inspect.getsourcelines(frame)
        tree = ast.parse(textwrap.dedent("".join(lines)))
    except (OSError, SyntaxError):
        return True
    return _has_rollback(tree, line - max(first - 1, 0))


def _has_rollback(node: ast.AST, first_line: int) -> bool:
    if isinstance(node, ast.Attribute) and node.attr == "rollback":
        return node.lineno >= first_line
    parts = () if isinstance(node, ast.ExceptHandler) else ast.iter_child_nodes(node)
    return any(_has_rollback(part, first_line) for part in parts)
