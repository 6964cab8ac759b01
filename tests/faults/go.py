"""Builds the Go programs of this folder with Debian's go-dqlite."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest

GOPATH = Path("/usr/share/gocode")  #: where Debian's Go libraries are
FLAGS = {"GO111MODULE": "off", "GOPATH": str(GOPATH), "CGO_LDFLAGS_ALLOW": "-Wl,-z,now"}


def build_go(name: str, folder: Path) -> Path:
    """Build NAME.go into `folder`, and return the program's path."""
    library = GOPATH / "src/github.com/canonical/go-dqlite"
    if shutil.which("go") is None or not library.exists():
        packages = "golang-go golang-github-canonical-go-dqlite-dev libdqlite-dev"
        pytest.fail(f"Go is missing: apt-get install {packages}", pytrace=False)
    source = Path(__file__).with_name(f"{name}.go")
    subprocess.run(["go", "build", "-o", folder / name, source], check=True, env=os.environ | FLAGS)
    return folder / name
