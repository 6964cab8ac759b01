"""The pages' `make` commands take minutes, so `make --dry-run` stands in for them."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
from pathlib import Path

import pytest

from tests.support.reader import blocks

ROOT = Path(__file__).resolve().parents[2]


@pytest.mark.parametrize("page", ["README.md", "docs/contributors/contribute.md"])
def test_make_accepts_the_commands_of_a_page(page: str) -> None:
    lines = [line for block in blocks(ROOT / page, "sh") for line in block.code.splitlines()]
    commands = [shlex.split(line, comments=True) for line in lines]
    arguments = [words[words.index("make") + 1 :] for words in commands if "make" in words]
    assert arguments
    for each in arguments:
        subprocess.run(["make", "--dry-run", *each], cwd=ROOT, check=True, capture_output=True)
    paths = re.findall(r"(?:tests|\.ci)/[\w/.]+", " ".join(lines))
    assert [path for path in paths if not (ROOT / path).exists()] == []


@pytest.mark.parametrize("target", ["demo", "test"])
def test_make_fails_on_macos_and_lists_the_alternatives(target: str, tmp_path: Path) -> None:
    (tmp_path / "uname").write_text("#!/bin/sh\necho Darwin\n")
    (tmp_path / "uname").chmod(0o755)
    command = ["make", target, f"VENV={tmp_path}/venv"]
    variables = os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    done = subprocess.run(
        command, cwd=ROOT, env=variables, capture_output=True, text=True, check=False
    )
    assert done.returncode
    for advice in ("needs Linux", "pip install", "docker compose up", "make test-client"):
        assert advice in done.stderr
    assert not (tmp_path / "venv").exists()


def test_help_opens_with_at_most_ten_targets() -> None:
    printed = subprocess.check_output(["make", "help"], cwd=ROOT, text=True)
    everyday = re.findall(r"(?m)^  (\S+)", printed.partition("\n\n")[0])
    assert {"demo", "test"} <= set(everyday)
    assert len(everyday) <= 10
