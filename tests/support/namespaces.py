"""Runs a command as the main process of a container. Such tests need the mark `root`."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Any

#: Words before a command. The kernel kills the processes that are left when it ends.
OWN_PROCESSES = ("unshare", "--pid", "--kill-child", "--mount-proc")
OWN_NETWORK = (*OWN_PROCESSES, "--net")


def main_process(container: subprocess.Popen[Any]) -> int:
    """Return the id that the command's process has outside its container."""
    return int(Path(f"/proc/{container.pid}/task/{container.pid}/children").read_text())
