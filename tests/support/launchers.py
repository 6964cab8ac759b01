"""Launchers that change the process of a member, which `monkeypatch` does not reach."""

from __future__ import annotations

import sys
from collections.abc import Sequence

from dqlite_dbapi import __version__
from tests.releases.builds import Release, packages

#: Its arguments begin with the code, and go on with the member's own command line.
_PROGRAM = """
import gc, sys
gc.disable()  # as the member's program does for its imports
exec(sys.argv[1], {})
program, sys.argv[1:] = sys.argv[4], sys.argv[5:]
exec(program)
"""
_ONLY_CONSTANTS = "# This code only sets constants."


def running_first(code: str) -> tuple[str, ...]:
    """Return a launcher that runs Python code in the member's process, before the member."""
    return (sys.executable, "-c", _PROGRAM, code)


def with_constants(constants: dict[str, float], release: Release | None = None) -> tuple[str, ...]:
    """Return a launcher that sets constants of `dqlite_node`, such as `archive.writer.MAX_LAG`."""
    lines = [_importing(release)] if release else []
    for path, value in constants.items():
        module, _, name = f"dqlite_node.{path}".rpartition(".")
        lines += [f"from {module} import {name}", f"import {module} as it", f"it.{name} = {value}"]
    return running_first("\n".join([_ONLY_CONSTANTS, *lines]))


def constants_of(launcher: Sequence[str]) -> str | None:
    """Return the code of a launcher of `with_constants`; "" without a launcher, else None."""
    if not launcher:
        return ""
    code = launcher[-1]
    return (
        code if code.startswith(_ONLY_CONSTANTS) and (*launcher,) == running_first(code) else None
    )


def of_release(release: Release) -> tuple[str, ...]:
    """Return a launcher with which the member runs the code of an earlier release."""
    # The code goes before the PROGRAM in `python -c PROGRAM ...`.
    return ("bash", "-c", 'exec "$1" -c "$0 $3" "${@:4}"', _importing(release))


def _importing(release: Release) -> str:
    """Return code after which a member imports the packages of an earlier release."""
    # The member must take its host for one of its own release, or it would stop to be replaced.
    process = packages(release) / "dqlite_node" / "process"
    module = "agreement" if (process / "agreement.py").exists() else "option_conflicts"
    return (
        f"import sys; sys.path.insert(0, {str(packages(release))!r});"
        f" from dqlite_node.process import {module}; {module}.__version__ = {__version__!r};"
    )
