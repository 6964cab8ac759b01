"""A reader of the manual: saves files, runs commands and types at Python's prompt."""

from __future__ import annotations

import doctest
import os
import re
import signal
import subprocess
import sys
import tempfile
import textwrap
import tomllib
from collections.abc import Iterable
from contextlib import suppress
from importlib import metadata
from pathlib import Path
from typing import NamedTuple

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.ports import reserve_port
from tests.support.waiting import wait_until

PROJECT = Path(__file__).resolve().parents[2] / "pyproject.toml"
FENCE = re.compile(
    r"(?P<lead>(?:^(?! *(?:```|<!--)).+\n)*)\n(?: *<!-- test: (?P<test>\S+) -->\n\n?)?"
    r"^(?P<indent> *)```(?P<language>\w+)\n(?P<code>(?:.*\n)*?)(?P=indent)```\n"
    r"(?:\n(?P=indent)```text\n(?P<output>(?:.*\n)*?)(?P=indent)```\n)?",
    re.M,
)
PRINTED = re.compile(r"^ *print\(.*\)  # (.*\n)", re.M)
SAVE = re.compile(
    r"(?P<verb>[Ss]ave|[Aa]dd) \w+ (?:as|to) `(?P<file>.+?)`(?:, and run `(?P<command>.+?)`)?"
)
ADDRESS = re.compile(r"(?:127\.0\.0\.1|10\.0\.0\.\d+):\d+")
#: Where the pages expect a cluster.
CLUSTER = ("127.0.0.1:9001", "127.0.0.1:9002", "127.0.0.1:9003")
_STRICT = "-W error -W ignore::ResourceWarning"  # so short a program may just end


class Block(NamedTuple):
    """Code, the paragraph above it, and what its comments or a text block say that it prints.

    `test` is the test that a comment above the block names, if `Reader.follow` cannot run it.
    """

    language: str
    lead: str
    code: str
    output: str
    test: str | None


def blocks(page: Path, *languages: str) -> list[Block]:
    """The page's blocks, from top to bottom; if `languages` are given, only those in them."""
    found = []
    text = page.read_text(encoding="utf-8")
    for each in FENCE.finditer(text):
        code = textwrap.dedent(each["code"])
        output = textwrap.dedent(each["output"] or "") or "".join(PRINTED.findall(code))
        lead = " ".join(each["lead"].split())
        found.append(Block(each["language"], lead, code, output, each["test"]))
    examples = [block for block in found if block.language != "text"]
    assert len(examples) == len(re.findall(r"```(?!text)\w", text)), f"{page}: no empty line above?"
    return [block for block in found if block.language in languages or not languages]


def shown(page: str, words: str) -> str:
    """The first example of a page of the guide, or of a topic, that contains `words`."""
    paths = (PROJECT.parent / "docs" / part / f"{page}.md" for part in ("guide", "topics"))
    found = blocks(next(filter(Path.exists, paths)), "sh", "python", "ini", "yaml")
    return next(block.code for block in found if words in block.code)


def quoted(page: Path, beginning: str) -> str:
    """The command or URL in a page's text that begins like this."""
    return re.findall(rf"`({re.escape(beginning)}.*?)`", page.read_text("utf-8"))[0]


def installed_by(extra: str, *others: str) -> set[str]:
    """The distributions that `pip install .[extra] others` brings."""
    project = tomllib.loads(PROJECT.read_text(encoding="utf-8"))["project"]
    seen = set()
    wanted = [f"{project['name']}[{extra}]", *others]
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


def _running_groups() -> set[int]:
    """The process groups that have a process other than a zombie."""
    found = set()
    for path in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            state, _, group, *_ = path.read_bytes().rpartition(b")")[2].split()
            if state != b"Z":
                found.add(int(group))
    return found


class Reader:
    """Works in `folder`, with `addresses` in place of `CLUSTER`, and free ports for the others.

    At the end of a `with` block, it stops what its commands have left in the background.
    """

    def __init__(self, addresses, folder: Path) -> None:
        self.folder = folder
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        self.environment = {**os.environ, "PATH": path, "TERM": "dumb", "HOME": str(folder)}
        self._addresses = dict(zip(CLUSTER, addresses, strict=False))
        self._directory = folder  # where `cd` has led
        self._groups: list[int] = []
        self._may_log = False

    def __enter__(self) -> Reader:
        return self

    def __exit__(self, *_: object) -> None:
        for group in reversed(self._groups):
            with suppress(ProcessLookupError):
                os.killpg(group, signal.SIGTERM)
        wait_until(lambda: not _running_groups() & {*self._groups}, 60)

    def has_only(self, extra: str, *others: str) -> None:
        """From now on, only what this extra and these distributions install can be imported."""
        kept = installed_by(extra, *others)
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

    def _address(self, shown: str) -> str:
        if shown not in self._addresses:
            with reserve_port() as reserved:
                self._addresses[shown] = f"127.0.0.1:{reserved.getsockname()[1]}"
        return self._addresses[shown]

    def _here(self, text: str) -> str:
        text = ADDRESS.sub(lambda found: self._address(found[0]), text)
        return re.sub(
            r"(?<=--port )[1-9]\d*",
            lambda found: self._address(f"127.0.0.1:{found[0]}").partition(":")[2],
            text,
        )

    def save(self, name: str, code: str, *, append: bool = False) -> None:
        """Write a program to a file."""
        self._may_log |= "dqlite_node" in code or "logging" in code
        path = self._directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("a" if append else "w", encoding="utf-8") as file:
            file.write(self._here(code))

    def run(self, script: str) -> str:
        """Run lines in a shell; return what they print. Variables and `cd` last to the next call.

        Only members, commands and programs that set up logging may write to stderr.
        """
        with tempfile.TemporaryDirectory() as folder:  # not pipes, which `&` would keep open
            out, err, state = (Path(folder, name) for name in ("out", "err", "state"))
            with out.open("w") as stdout, err.open("w") as stderr:
                shell = subprocess.Popen(
                    ["bash", "-aec", f"trap 'env -0 >{state}' EXIT\n{self._here(script)}"],
                    cwd=self._directory,
                    env=self.environment,
                    stdin=subprocess.DEVNULL,
                    stdout=stdout,
                    stderr=stderr,
                    start_new_session=True,
                )

            self._groups.append(shell.pid)
            shell.wait()
            printed, logged, variables = (path.read_text("utf-8") for path in (out, err, state))

        assert shell.returncode == 0, script + printed + logged
        assert "Traceback" not in logged, script + logged
        if re.fullmatch(r"python (?!-m).*\s*", script) and not self._may_log:
            assert logged == ""

        self.environment = dict(each.split("=", 1) for each in variables.split("\0")[:-1])
        self._directory = Path(self.environment["PWD"])
        return printed

    def follow(self, shown: Iterable[Block]) -> None:
        """Do what these blocks say, in order, and compare the output. See contribute.md."""
        program: list[Block] = []
        for block in shown:
            saved = SAVE.search(block.lead)
            if block.language == "python" and not saved:
                program.append(block)
                continue
            if block.language == "sh" or (saved and saved["command"]):
                self._run_program(program)
                program = []
            if saved:
                self.save(saved["file"], block.code, append=saved["verb"].lower() == "add")
                if saved["command"]:
                    self.compare(self.run(saved["command"]), block.output)
            elif block.language == "sh":
                self.compare(self.run(block.code), block.output or "...")
            else:
                assert block.language == "text", f"no test runs this block:\n{block.code}"
        self._run_program(program)

    def _run_program(self, program: list[Block]) -> None:
        if program:
            self.save("page.py", "\n".join(block.code for block in program))
            printed = self.run(f"python {_STRICT} page.py")
            self.compare(printed, "".join(block.output for block in program))

    def compare(self, printed: str, shown: str) -> None:
        """The amount of white space does not count, and `...` stands for any text."""
        flags = doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE
        is_same = doctest.OutputChecker().check_output(self._here(shown), printed, flags)
        assert is_same, f"the page shows\n{self._here(shown)}\nbut the output is\n{printed}"
