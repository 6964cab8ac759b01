"""What mypy tells users: `snippets/` is checked once, each file of it is one test.

Errors that must come are marked `type: ignore` there; strict mode reports a mark without an error.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

FOLDER = Path(__file__).parent / "snippets"
ROOT = FOLDER.parents[2]
SNIPPETS = sorted(path.name for path in FOLDER.glob("*.py"))


@pytest.fixture(scope="module")
def reported():
    """Lines of mypy's report about the snippets."""
    command = [sys.executable, "-m", "mypy", "--no-error-summary", str(FOLDER)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    if done.returncode not in (0, 1):
        pytest.fail(f"mypy did not run: {done.stderr}; install it: pip install -e '.[dev]'")
    return [line for line in done.stdout.splitlines() if FOLDER.name in Path(line).parts]


@pytest.mark.programs
@pytest.mark.parametrize("name", SNIPPETS)
def test_users_see_these_types(reported, name):
    assert [line for line in reported if f"{name}:" in line] == []


@pytest.mark.release
@pytest.mark.programs
def test_type_checkers_see_sqlite3(tmp_path):
    program = tmp_path / "program.py"
    program.write_text(
        "import dqlite_dbapi.sqlite3 as sqlite3\n"
        "connection: sqlite3.Connection = sqlite3.connect('app.db', timeout=3)\n"
        "reveal_type(connection.execute('SELECT 1'))\n"
        "sqlite3.install()\n"
    )
    options = ["--strict", "--follow-imports=silent", "--cache-dir", str(tmp_path)]
    command = [sys.executable, "-m", "mypy", *options, str(program)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert "sqlite3.Cursor" in done.stdout
    assert done.returncode == 0, done.stdout


def test_there_are_snippets():
    assert {"connections.py", "factories.py", "types.py"} <= set(SNIPPETS)
