"""Finds out whether the tests with the mark `root` can run here."""

from __future__ import annotations

import os
import re
import subprocess
from functools import cache
from pathlib import Path

_CAP_NET_ADMIN = 1 << 12


@cache
def has_privileges() -> bool:
    """Whether this process may mount file systems, and make and configure network namespaces.

    Root in an ordinary container may not. A security module can refuse a mount in spite of
    CAP_SYS_ADMIN, so this tries one, in a namespace that ends with the command.
    """
    (effective,) = re.findall(r"CapEff:\s*(\w+)", Path("/proc/self/status").read_text())
    if os.geteuid() != 0 or not int(effective, 16) & _CAP_NET_ADMIN:
        return False
    trial = ["unshare", "--mount", "--net", "true"]
    return subprocess.run(trial, capture_output=True, check=False).returncode == 0
