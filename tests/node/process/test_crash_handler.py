"""A member that crashes has to end, so that it is started again: its handler must never wait."""

from __future__ import annotations

import os
import signal
import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

#: In a thread that has never run a statement. The C library aborts while it holds the heap's lock.
DOUBLE_FREE = """
import ctypes, resource, threading
from dqlite_node._ffi import lib

def free_twice():
    block, _behind = libc.malloc(50000), libc.malloc(50000)
    libc.free(ctypes.c_void_p(block))
    libc.free(ctypes.c_void_p(block))

resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
libc = ctypes.CDLL(None)
libc.malloc.restype = ctypes.c_void_p
lib.member_watch_crashes()
threading.Thread(target=free_twice).start()
"""


def test_a_crash_within_malloc_ends_the_process():
    command = [sys.executable, "-c", DOUBLE_FREE]
    one_lock = {**os.environ, "MALLOC_ARENA_MAX": "1"}
    done = subprocess.run(command, env=one_lock, capture_output=True, timeout=30, check=False)
    assert done.returncode == -signal.SIGABRT, done.stderr
