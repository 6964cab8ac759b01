"""Properties of the encoding of deltas, under the sanitizers. SEED and ENTRIES vary the run."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from tests.support.compiler import CC

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
SOURCES = (
    "tests/member/delta_properties.c",
    "native/member/replication/delta_format.c",
    "native/member/common/checksum.c",
)
#: Older sanitizers can crash in a program that is loaded at a random address.
SANITIZERS = ("-fsanitize=address,undefined", "-fno-sanitize-recover=all", "-no-pie")


def test_a_delta_gives_the_exact_entry_or_is_refused(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "native")
    monkeypatch.chdir(ROOT)
    import native_build

    headers = [f"-isystem{folder}" for folder in native_build.find_engine().include_dirs]
    monkeypatch.delenv("LD_PRELOAD", raising=False)  # `make sanitize` may have another one there
    monkeypatch.setenv("ASAN_OPTIONS", "detect_leaks=0")
    program = tmp_path / "properties"
    flags = ["-g", "-O1", "-Wall", "-Wextra", "-Werror", "-Inative/member", *headers, *SANITIZERS]
    subprocess.run([CC, *flags, *SOURCES, "-o", program], check=True)

    seed, entries = os.environ.get("SEED") or "1", os.environ.get("ENTRIES") or "500"
    deltas, whole, refusals = map(int, subprocess.check_output([program, seed, entries]).split())
    print(f"{deltas} deltas, {whole} whole entries, {refusals} damaged deltas refused")
    assert refusals > deltas > whole > 0
