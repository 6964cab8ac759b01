"""The tutorial and the README work as typed, with only the packages that they install."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import sys
from pathlib import Path

import pytest

from tests.support.reader import SAVE, Block, Reader, blocks

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[2]
#: Root runs the commands without its capabilities; its Python may be unreadable for other users.
UNPRIVILEGED = "" if os.geteuid() else "setpriv --bounding-set=-all --inh-caps=-all"
END = "-- end of a block --"


def _typed(block: Block) -> str:
    """What a reader does with a block, as lines for the shell."""
    if saved := SAVE.search(block.lead):
        return f"cat > {saved['file']} <<'EOF'\n{block.code}EOF\n{saved['command'] or ''}\n"
    assert block.language == "sh", block.code
    return block.code


def _type_all(reader: Reader, steps: list[Block]) -> None:
    """All in one shell, because a page may wait for its background jobs."""
    script = "".join(f"{_typed(step)}echo '{END}'\n" for step in steps)
    *outputs, _ = reader.run(f"{UNPRIVILEGED} bash -ec {shlex.quote(script)}").split(f"{END}\n")
    for step, printed in zip(steps, outputs, strict=True):
        reader.compare(printed, step.output or "...")


@pytest.mark.programs
@pytest.mark.timeout(600)
def test_the_tutorial_needs_only_what_it_installs(tmp_path: Path) -> None:
    install, *steps = blocks(ROOT / "docs" / "guide" / "tutorial.md", "sh", "python")
    (line,) = re.findall(r"^pip install (.*)", install.code, re.M)
    project, *others = shlex.split(line)
    with Reader([], tmp_path) as reader:
        reader.has_only(project.removeprefix(".[").removesuffix("]"), *others)
        _type_all(reader, steps)
    logs = {path.name: path.read_text(encoding="utf-8") for path in tmp_path.glob("*.log")}
    assert len(logs) == 4
    assert {name: text for name, text in logs.items() if "Traceback" in text} == {}


def test_the_readme_works_after_make_demo_and_leaves_the_clone_clean(tmp_path: Path) -> None:
    _make, *steps = blocks(ROOT / "README.md", "sh", "python")
    clone = tmp_path / "clone"
    (clone / ".venv").mkdir(parents=True)
    (clone / ".venv" / "bin").symlink_to(Path(sys.executable).parent)
    shutil.copy(ROOT / ".gitignore", clone)
    with Reader([], tmp_path) as reader:
        reader.has_only("demo")
        reader.run(f"cd clone; git init -q; git add .gitignore; PATH={os.defpath}")
        _type_all(reader, steps)
        assert reader.run("git ls-files --others --exclude-standard") == ""
        query = "'dqlite:///shop?dir=playground/data' 'SELECT * FROM item' --format csv"
        assert reader.run(f".venv/bin/dqlite-py sql {query}").split() == ["name,price", "tea,5"]
