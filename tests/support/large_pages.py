"""Emulates the memory pages of 16 or 64 KiB that many arm64 kernels have."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

from tests.support.compiler import CC


def preload_for_pages(size: int, folder: Path) -> str:
    """Return an `LD_PRELOAD` that gives processes pages of `size` bytes; compiles in `folder`."""
    library = folder / "large_pages.so"
    source = Path(__file__).with_suffix(".c")
    flags = ["-Wall", "-Wextra", "-Werror", "-shared", "-fPIC", f"-DSYSTEM_PAGE={size}"]
    subprocess.run([CC, *flags, source, "-o", library, "-ldl"], check=True)
    return f"{os.environ.get('LD_PRELOAD', '')} {library}"  # a sanitizer has to be first
