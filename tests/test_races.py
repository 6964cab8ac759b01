"""`.ci/races.py`: which reports of the thread sanitizer fail the step."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.programs

RACES = Path(__file__).resolve().parents[1] / ".ci" / "races.py"
OUR_CALLER = "open_file native/member/store/files.c:10"
#: The callers of `epoll_ctl` when libdqlite closes a segment's descriptor.
FINALIZING = ("uv__platform_invalidate_fd <null>", "uvAliveSegmentFinalize src/raft/uv_append.c:10")
CLOSING = (FINALIZING[0], "UvWriterClose src/raft/uv_writer.c:10", FINALIZING[1])


def stack(function, *callers):
    frames = [f"    #0 {function} <null> (libtsan.so.2+0x1)"]
    frames += [f"    #{depth} {each} (member.so+0x1)" for depth, each in enumerate(callers, 1)]
    return "\n".join(frames)


def report(read, write):
    return (
        "WARNING: ThreadSanitizer: data race (pid=1)\n"
        f"  Read of size 8 at 0x1 by thread T1:\n{read}\n\n"
        f"  Previous write of size 8 at 0x1 by thread T2:\n{write}\n\n"
        "SUMMARY: ThreadSanitizer: data race\n"
    )


REPORTS = {
    "ours": (report(stack("memcpy", "step <null>"), stack("memcpy", OUR_CALLER)), 1),
    "others": (report(stack("memcpy", "step <null>"), stack("memcpy", "step <null>")), 0),
    "reused descriptor": (report(stack("epoll_ctl", *FINALIZING), stack("open", OUR_CALLER)), 0),
    "removed again": (report(stack("epoll_ctl", *CLOSING), stack("open", OUR_CALLER)), 0),
    "our close": (report(stack("epoll_ctl", *FINALIZING), stack("close", OUR_CALLER)), 1),
    "another reader": (report(stack("epoll_ctl", FINALIZING[0]), stack("open", OUR_CALLER)), 1),
    "fatal": ("ThreadSanitizer:DEADLYSIGNAL\n", 1),
}


@pytest.mark.parametrize(("text", "status"), REPORTS.values(), ids=REPORTS)
def test_only_fatal_reports_and_races_in_our_code_fail(tmp_path, text, status):
    (tmp_path / "race.1").write_text(text, encoding="utf-8")
    result = subprocess.run([sys.executable, RACES, tmp_path], capture_output=True, check=False)
    assert (result.returncode, result.stderr) == (status, b"")
