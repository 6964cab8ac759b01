"""The layers of native/member/README.md, checked against what the object files use."""

from __future__ import annotations

import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.compiler import CC

ROOT = Path(__file__).parents[2]
MEMBER = ROOT / "native" / "member"
PAGE = (MEMBER / "README.md").read_text(encoding="utf-8")
LAYERS = re.findall(r"^\| `([a-z]+)` \|", PAGE, re.M)
SOURCES = sorted(MEMBER.rglob("*.c"))
MAX_HEADER_LINES = 300


def rank(path):
    return LAYERS.index(path.parent.name)


def shown(path):
    return str(path.relative_to(MEMBER))


@pytest.fixture(scope="module")
def uses(tmp_path_factory):
    """(file, symbol, file that defines it), for each use of another file's function or variable."""
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(ROOT / "native")
        patch.chdir(ROOT)
        import native_build

        places = [f"-I{folder}" for folder in (MEMBER, *native_build.find_engine().include_dirs)]
    folder = tmp_path_factory.mktemp("objects")

    def symbols_of(source):
        target = folder / f"{source.parent.name}-{source.stem}.o"
        subprocess.run([CC, "-c", *places, source, "-o", target], check=True, cwd=ROOT)
        listed = subprocess.check_output(["nm", "--extern-only", "-P", target], text=True)
        return [(source, *line.split()[:2]) for line in listed.splitlines()]

    with ThreadPoolExecutor(2) as pool:
        symbols = [each for found in pool.map(symbols_of, SOURCES) for each in found]
    homes = {name: source for source, name, kind in symbols if kind != "U"}
    return [
        (source, name, homes[name])
        for source, name, kind in symbols
        if kind == "U" and name in homes
    ]


@pytest.mark.slow
def test_no_file_uses_a_higher_layer(uses):
    assert (MEMBER / "statements/threads.c", "take_commit") in [each[:2] for each in uses]
    upward = [(shown(a), name, shown(b)) for a, name, b in uses if rank(a) < rank(b)]
    assert upward == []


@pytest.mark.slow
def test_no_c_file_depends_on_the_workarounds_layer(uses):
    assert [name for _, name, home in uses if home.parent.name == "workarounds"] == []


@pytest.mark.slow
def test_only_the_startup_and_their_own_layer_use_callbacks(uses):
    users = {
        shown(user)
        for user, name, home in uses
        if name.endswith("_callbacks") and user.parent != home.parent
    }
    assert users == {"server/startup.c"}


def test_each_callback_is_listed_in_the_readme_and_set_at_startup():
    headers = "".join(path.read_text(encoding="utf-8") for path in MEMBER.rglob("*.h"))
    startup = (MEMBER / "server/startup.c").read_text(encoding="utf-8")
    declared = {
        struct: re.findall(r"\(\*(\w+)\)\(", fields)
        for struct, fields in re.findall(r"extern struct (\w+_callbacks) \{(.*?)\}", headers, re.S)
    }
    rows = re.findall(r"^\| `(\w+_callbacks)` \|(.*)", PAGE, re.M)
    assert declared == {struct: re.findall(r"`(\w+)`", names) for struct, names in rows}
    names = [name for each in declared.values() for name in each]
    assert sorted(re.findall(r"^\t\t\.(\w+) = ", startup, re.M)) == sorted(names)


def test_files_include_only_the_public_headers_of_lower_layers():
    wrong = [
        (shown(path), header)
        for path in MEMBER.glob("*/*.[ch]")
        for header in re.findall(r'^#include "(.*/.*)"', path.read_text(encoding="utf-8"), re.M)
        if rank(MEMBER / header) >= rank(path) or header.endswith(("/inside.h", "/commits.h"))
    ]
    assert wrong == []


def test_only_the_tunnels_read_and_write_sockets():
    """`--wrap` does not reach our own files: a call in another one would bypass TLS."""
    call = r"(?<![\w.>])(uv_(try_)?write2?|uv_read_st\w+|send(to|msg|file)?|recv(from|msg)?)\([^)]"
    call += r"|\b(read|write)v?\([^,]*socket"
    users = {shown(each) for each in SOURCES if re.search(call, each.read_text(encoding="utf-8"))}
    without_peers = {"functions/calls.c", "server/local_accounts.c"}  # a child, and the kernel
    assert users == {"common/tunnels_io.c", *without_peers}


def test_headers_are_short():
    sizes = {shown(path): path.read_bytes().count(b"\n") for path in MEMBER.rglob("*.h")}
    assert {name: lines for name, lines in sizes.items() if lines > MAX_HEADER_LINES} == {}


def test_readmes_list_exactly_the_existing_c_files():
    sections = dict(re.findall(r"^### ([a-z]+)\n(.*?)(?=^##)", PAGE, re.M | re.S))
    sections["store"] = (MEMBER / "store/README.md").read_text(encoding="utf-8")
    unlisted = [
        shown(each) for each in SOURCES if f"`{each.name}`" not in sections[each.parent.name]
    ]
    assert unlisted == []
    named = re.findall(rf"`((?:{'|'.join(LAYERS)})/\w+\.c)`", PAGE)
    assert [name for name in named if not (MEMBER / name).exists()] == []
