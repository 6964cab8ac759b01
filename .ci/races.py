"""Sorts the reports of the thread sanitizer; fails if one of them is about our own C code.

Usage: races.py FOLDER, which has the reports in files race.*.

libuv and SQLite are built without the sanitizer, which cannot see how they keep threads apart. So
what it finds in libdqlite and Python is only listed. A report is ours if one of its accesses is
made by our code, itself or through a function such as memcpy. One that has ended a process, as
after a segmentation fault, always counts: the exit status of that process is 0.
"""

from __future__ import annotations

import re
import sys
from collections import Counter
from pathlib import Path

_ACCESS = re.compile(r"  (Previous )?(atomic )?(read|write) of size", re.I)
#: libdqlite closes a descriptor before it removes it from epoll. That has no effect on a file that
#: another thread has opened with the same number meanwhile. `UvWriterClose` removes it twice, and
#: has a frame of its own only the second time.
_REUSED_NUMBER = re.compile(
    r"(?=.*#1 uv__platform_invalidate_fd [^\n]*\n +#2 (UvWriterClose|uvAliveSegmentFinalize) )"
    r"(?=.*#0 open )",
    re.S,
)
_FATAL = re.compile(r"DEADLYSIGNAL|CHECK failed|(ERROR|FATAL): ThreadSanitizer")


def places(report: str) -> tuple[str, ...]:
    """Return the innermost caller of each access, outside the sanitizer's own functions."""
    stacks = report.partition("\n")[2].split("\n\n")
    found = []
    for stack in [each for each in stacks if _ACCESS.match(each)] or stacks:  # else: of locks
        frames = re.findall(r"^ +#\d+ (\S+ \S+) \((?!libtsan)", stack, re.M)
        found += frames[:1]
    return tuple(found)


def main(folder: str) -> int:
    """Print each kind of report in a line, and the first one of each of our kinds in full."""
    counts: Counter[tuple[str, ...]] = Counter()
    ours = {}
    fatal = []
    for path in sorted(Path(folder).glob("race.*")):
        text = path.read_text(encoding="utf-8", errors="replace")
        if end := _FATAL.search(text):
            fatal.append(text[end.start() :])
        for report in re.findall(r"^WARNING: ThreadSanitizer.*?^SUMMARY.*?$", text, re.M | re.S):
            where = places(report)
            counts[where] += 1
            if any("native/" in place for place in where) and not _REUSED_NUMBER.match(report):
                ours.setdefault(where, report)

    print(*fatal, *ours.values(), sep="\n\n")
    for where, count in counts.most_common():
        print(f"{count:4} {'OURS' if where in ours else 'others'}: {' | '.join(where)}")
    return 1 if ours or fatal else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
