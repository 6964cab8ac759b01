"""Write the blocking twins of modules in dqlite_dbapi/aio, or with --check look for old ones.

    python .ci/blocking.py [--check]

Whoever changes one of these modules changes the one in aio, and runs this. `calls` differs by more
than `await`, and stands by itself.
"""

from __future__ import annotations

import re
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

DRIVER = Path(__file__).resolve().parents[1] / "dqlite_dbapi"
MODULES = (
    *("cluster", "connection", "cursor", "pool"),
    *("replica_reads", "retry", "snapshot", "transaction"),
)
NOTE = "# Made from aio/{}.py by .ci/blocking.py: change that file.\n"
#: Patterns and what stands for them in the blocking world, in this order.
RULES = (
    (r"\basync (def|with|for)\b", r"\1"),
    (r"\bawait ", ""),
    (r"\basyncio\.to_thread\(([\w.]+), ", r"\1("),
    (r"\bin_thread\([\w.]+, ([\w.]+), ", r"\1("),
    (r"\basyncio\.sleep\b", "time.sleep"),
    (r"^import asyncio\n", ""),
    (r"^from dqlite_dbapi\.aio\.awaitables .*\n", ""),
    (r"\b(Connect|Execut)ing\((.*)\)$", r"\2"),
    (r"\bConnecting\[", "AsyncConnection["),
    (r"\bExecuting\[", "AsyncCursor["),
    (r"\bAwaitable\[((?:[^][]|\[[^][]*\])*)\]", r"\1"),
    (r"\bAsyncIO\b", "SyncIO"),
    (r"\basync_(io|tasks)\b", r"sync_\1"),
    (r"\.terminate\(\)", ".close()"),
    (r"\bdqlite_dbapi\.aio\b", "dqlite_dbapi"),
    (r"\bStopAsyncIteration\b", "StopIteration"),
    (r"\b(Abstract)?Async(?=[A-Z])", r"\1"),
    (r"\basync(?=contextmanager)", ""),
    (r"for (\w+) in (\w+):\n\s+yield \1$", r"yield from \2"),
    (r"\b__a(enter|exit|iter|next)__", r"__\1__"),
)


def blocking(name: str) -> str:
    """The text of the blocking module `name`."""
    text = (DRIVER / "aio" / f"{name}.py").read_text(encoding="utf-8")
    for pattern, replacement in RULES:
        text = re.sub(pattern, replacement, text, flags=re.MULTILINE)
    docstring = text.index('"""\n', 3) + 4
    text = f"{text[:docstring]}\n{NOTE.format(name)}{text[docstring:]}"

    for words in (("check", "--fix", "--quiet"), ("format", "--quiet")):
        command = [sys.executable, "-m", "ruff", *words, "--stdin-filename"]
        command += [str(DRIVER / f"{name}.py"), "-"]
        text = subprocess.run(command, input=text, stdout=-1, text=True, check=True).stdout
    return text


def main(arguments: list[str]) -> int:
    """Write what is missing or old; with `--check` name it instead, and exit with status 1."""
    if find_spec("ruff") is None:
        print("ruff is missing: run `make blocking`, which installs it", file=sys.stderr)
        return 1

    old = []
    for name in MODULES:
        path = DRIVER / f"{name}.py"
        text = blocking(name)
        if not path.exists() or path.read_text(encoding="utf-8") != text:
            old.append(f"{path.name} is not what .ci/blocking.py makes of aio/{path.name}")
            if "--check" not in arguments:
                path.write_text(text, encoding="utf-8")

    if "--check" in arguments and old:
        print("\n".join(old), "run: make blocking", sep="\n", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
