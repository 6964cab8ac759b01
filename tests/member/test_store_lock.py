"""Who gets the store's lock."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.support.compiler import CC

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
SOURCES = ("tests/member/store_lock.c", "native/member/store/keeper.c")
#: The rest of keeper.c would need the whole store.
ONLY_USED = ("-ffunction-sections", "-Wl,--gc-sections")


def test_event_loop_gets_the_lock_before_the_readers_that_wait_for_it(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "native")
    monkeypatch.chdir(ROOT)
    import native_build

    headers = [f"-isystem{folder}" for folder in native_build.find_engine().include_dirs]
    program = tmp_path / "store_lock"
    flags = ("-pthread", "-Inative/member", *headers, *ONLY_USED)
    subprocess.run([CC, *flags, *SOURCES, "-o", program], check=True)
    order = subprocess.run([program], capture_output=True, text=True, check=True, timeout=60)
    assert order.stdout.split() == ["loop"] + ["reader"] * 8
