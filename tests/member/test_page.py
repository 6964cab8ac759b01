"""Pages about the member's C code name the tests and the functions that are there."""

from __future__ import annotations

import re
from pathlib import Path

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
PAGE = ROOT / "native" / "member" / "statements" / "README.md"


def test_each_harmful_statement_in_the_readme_names_existing_tests():
    cells = re.findall(r"^\| .* \| ([^|]+) \|$", PAGE.read_text(encoding="utf-8"), re.M)
    named = [re.findall(r"`(test_\w+)`", cell) for cell in cells if cell != "test"]
    tests = {
        name
        for folder in (HERE, HERE.parent / "faults")
        for path in folder.glob("test_*.py")
        for name in re.findall(r"^def (test_\w+)", path.read_text(encoding="utf-8"), re.M)
    }
    assert named
    assert all(named)
    assert not {name for names in named for name in names} - tests


def test_readme_lists_each_wrapped_c_function():
    page = (ROOT / "native" / "member" / "README.md").read_text(encoding="utf-8")
    listed = {
        f"{folder}/{file}": set(re.findall(r"`(\w+)`", names))
        for folder, section in re.findall(r"^### ([a-z]+)\n(.*?)(?=^##)", page, re.M | re.S)
        for file, names in re.findall(r"^\| `(\w+\.c)` \| .* \| (.*) \|$", section, re.M)
    }
    sources = ROOT / "native" / "member"
    defined = {
        str(path.relative_to(sources)): set(
            re.findall(r"^\w.*\b__wrap_(\w+)\(", path.read_text(encoding="utf-8"), re.M)
        )
        for path in sources.rglob("*.c")
    }
    assert listed == {file: names for file, names in defined.items() if names}


def test_each_libdqlite_workaround_names_an_existing_test_file():
    """By a test that is there."""
    sources = ROOT / "native" / "member"
    others = ("replication/leadership.c", "replication/replication.c", "statements/buffer.c")
    workarounds = [each for each in sources.glob("workarounds/*.c") if each.name != "disk.c"]
    mends = [*workarounds, *(sources / each for each in others)]  # disk.c only saves time
    named = [re.findall(r"tests/[\w/]+/test_\w+\.py", path.read_text()) for path in mends]
    assert named
    assert all(tests and (ROOT / tests[0]).exists() for tests in named)
