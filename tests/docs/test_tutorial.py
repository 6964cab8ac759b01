"""The tutorial and the README work as typed, with only the packages that they install."""

from __future__ import annotations

import os
import re
import shlex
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


@pytest.mark.programs
@pytest.mark.timeout(600)
def test_the_tutorial_needs_only_what_it_installs(tmp_path: Path) -> None:
    """All in one shell, because the page waits for its background jobs."""
    install, *steps = blocks(ROOT / "docs" / "tutorial.md", "sh", "python")
    (line,) = re.findall(r"^pip install (.*)", install.code, re.M)
    project, *others = shlex.split(line)
    with Reader([], tmp_path) as reader:
        reader.has_only(project.removeprefix(".[").removesuffix("]"), *others)
        reader.save("typed.sh", "".join(f"{_typed(step)}echo '{END}'\n" for step in steps))
        *outputs, _ = reader.run(f"{UNPRIVILEGED} bash -e typed.sh").split(f"{END}\n")
        for step, printed in zip(steps, outputs, strict=True):
            reader.compare(printed, step.output or "...")
    logs = {path.name: path.read_text(encoding="utf-8") for path in tmp_path.glob("*.log")}
    assert len(logs) == 4
    assert {name: text for name, text in logs.items() if "Traceback" in text} == {}


def test_the_first_query_can_be_typed_at_the_prompt_after_make_demo(tmp_path: Path) -> None:
    (block,) = blocks(ROOT / "README.md", "python")
    reader = Reader([], tmp_path)
    reader.has_only("demo")
    assert reader.type_at_prompt(block.code) == block.output
