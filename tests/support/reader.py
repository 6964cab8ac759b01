"""A reader of the manual: saves files, runs commands and types at Python's prompt."""

from __future__ import annotations

import os
import re
import socket
import subprocess
import sys
import textwrap
import urllib.request
from importlib import metadata
from pathlib import Path
from typing import NamedTuple

import pexpect
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

if sys.version_info >= (3, 11):
    import tomllib
else:
    import tomli as tomllib

PROJECT = Path(__file__).resolve().parents[2] / "pyproject.toml"
FENCE = re.compile(
    r"(?P<lead>(?:^.+\n)*)\n^(?P<indent> *)```(?P<language>\w+)\n"
    r"(?P<code>(?:.*\n)*?)(?P=indent)```\n"
    r"(?:\n```text\n(?P<output>(?:.*\n)*?)```\n)?",
    re.M,
)
PRINTED = re.compile(r"^ *print\(.*\)  # (.*\n)", re.M)
#: Where the pages start a member of their own.
OWN_MEMBER = "127.0.0.1:9101"


class Block(NamedTuple):
    """Code, the paragraph above it, and what its comments or a text block say that it prints."""

    language: str
    lead: str
    code: str
    output: str


def blocks(page: Path, *languages: str) -> list[Block]:
    """The page's blocks in these languages, from top to bottom."""
    found, text = [], page.read_text(encoding="utf-8")
    for each in FENCE.finditer(text):
        code = textwrap.dedent(each["code"])
        output = each["output"] or "".join(PRINTED.findall(code))
        found.append(Block(each["language"], each["lead"], code, output))
    assert [block.language for block in found].count("python") == text.count("```python"), page
    return [block for block in found if block.language in languages]


def installed_by(extra: str) -> set[str]:
    """The distributions that `pip install .[extra]` brings."""
    project = tomllib.loads(PROJECT.read_text(encoding="utf-8"))["project"]
    seen, wanted = set(), [f"{project['name']}[{extra}]"]
    while wanted:
        requirement = Requirement(wanted.pop())
        name = canonicalize_name(requirement.name)
        for each in {"", *requirement.extras}:
            if (name, each) in seen:
                continue
            seen.add((name, each))
            if name == project["name"]:
                wanted += project["optional-dependencies"].get(each, project["dependencies"])
                continue
            for text in metadata.requires(name) or []:
                marker = Requirement(text).marker
                if marker is None or marker.evaluate({"extra": each}):
                    wanted.append(text)
    return {name for name, _ in seen}


class Reader:
    """Works in `folder`, with `addresses` in place of the ports 9001 to 9003."""

    def __init__(self, addresses, folder: Path) -> None:
        self.folder = folder
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        self.environment = {**os.environ, "PATH": path, "TERM": "dumb", "HOME": str(folder)}
        self._addresses = {f"127.0.0.1:{9001 + n}": each for n, each in enumerate(addresses)}
        self._starts_members = False

    def has_only(self, extra: str) -> None:
        """From now on, no package can be imported that this extra does not install."""
        kept = installed_by(extra)
        hidden = [
            module
            for module, names in metadata.packages_distributions().items()
            if module.isidentifier() and not kept & set(map(canonicalize_name, names))
            if module not in sys.stdlib_module_names
        ]
        site = self.folder / ".site"
        site.mkdir()
        (site / "sitecustomize.py").write_text(
            f"import sys\nsys.modules.update(dict.fromkeys({hidden!r} - sys.modules.keys()))\n"
        )
        self.environment["PYTHONPATH"] = str(site)

    def _here(self, text: str) -> str:
        if OWN_MEMBER in text:
            with socket.create_server(("127.0.0.1", 0)) as probe:
                self._addresses[OWN_MEMBER] = f"127.0.0.1:{probe.getsockname()[1]}"
        return re.sub(r"127\.0\.0\.1:\d+", lambda found: self._addresses[found[0]], text)

    def save(self, name: str, code: str) -> None:
        """Write a program to a file."""
        self._starts_members = "dqlite_node" in code
        (self.folder / name).write_text(self._here(code), encoding="utf-8")

    def run(self, script: str) -> str:
        """Run lines in a shell; return what they print. Only members and commands may log."""
        command = ["sh", "-ec", self._here(script)]
        done = subprocess.run(
            command,
            cwd=self.folder,
            env=self.environment,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        assert "Traceback" not in done.stderr
        if script.startswith("python") and not self._starts_members:
            assert done.stderr == ""
        return done.stdout

    def _spawn(self, command: str) -> pexpect.spawn:
        options = {"encoding": "utf-8", "timeout": None, "dimensions": (24, 200)}
        return pexpect.spawn(command, cwd=self.folder, env=self.environment, **options)

    def type_at_prompt(self, code: str) -> str:
        """Type each line at the prompt of `python`, in a terminal; return what is printed."""
        printed = ""
        with self._spawn("python") as terminal:
            terminal.delaybeforesend = None
            terminal.expect_exact(">>> ")
            for line in self._here(code).splitlines():
                terminal.sendline(line)
                terminal.expect([r"\n>>> ", r"\n\.\.\. ", pexpect.EOF])
                printed += "".join(f"{each}\n" for each in terminal.before.splitlines()[1:])
        assert "Error" not in printed
        return printed

    def open_served_page(self, command: str) -> str:
        """Start a server, read the page whose address it prints, and press Ctrl-C."""
        with self._spawn(f"{self._here(command)} --port 0") as terminal:
            terminal.expect(r"http://127\.0\.0\.1:\d+/")
            with urllib.request.urlopen(terminal.after) as response:  # noqa: S310
                page = response.read().decode()
            terminal.sendintr()
            terminal.expect(pexpect.EOF)
        return page
