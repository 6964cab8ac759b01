"""The pages' `make` commands take minutes, so `make --dry-run` stands in for them."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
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


def test_help_lists_at_most_ten_targets_and_names_the_way_to_the_others() -> None:
    printed = subprocess.check_output(["make", "help"], cwd=ROOT, text=True)
    everyday = re.findall(r"(?m)^  (\S+)", printed)
    assert {"demo", "test"} <= set(everyday)
    assert len(everyday) <= 10
    assert "make help-all" in printed


#: As pyenv's shims, it fails if the folder names a version that is not installed.
SHIM = f'#!/bin/sh\n[ ! -e .python-version ] && exec "{sys.executable}" "$@"\n'


@pytest.mark.slow
@pytest.mark.parametrize("command", ["python3", "python3.15"])
def test_make_takes_another_python_than_that_of_the_version_file(command, tmp_path):
    for name in ("cat", "find", "head", "id", "sed", "uname"):
        (tmp_path / name).symlink_to(shutil.which(name))
    (tmp_path / command).write_text(SHIM)
    (tmp_path / command).chmod(0o755)
    variables = {"PATH": str(tmp_path), "VENV": str(tmp_path / "venv"), "CC": "cc"}
    bootstrap = ["/bin/sh", ".ci/bootstrap.sh", "environment"]
    subprocess.run(bootstrap, cwd=ROOT, env=variables, check=True)
    assert (tmp_path / "venv" / ".python").read_text() == f"{sys.executable}\n"
