"""Runs what README.md and docs/ show: each python block is a program, on a real cluster."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import pytest

from dqlite_node import LocalCluster
from tests.faults.matrix.faults import FAULTS
from tests.faults.matrix.workloads import WORKLOADS
from tests.faults.outages.situations import SITUATIONS

ROOT = Path(__file__).resolve().parent.parent
#: Those of maintainers' tools stand beside the tools.
PAGES = [
    ROOT / "README.md",
    *sorted((ROOT / "docs").rglob("*.md")),
    *(page for folder in ("examples", "native", "tests") for page in ROOT.glob(f"{folder}/*/*.md")),
]
BLOCK = re.compile(
    r"^```python\n(?P<code>.*?)^```\n(?:\n```text\n(?P<output>.*?)^```\n)?", re.M | re.S
)
#: What members say about their libdqlite and each other stays out of what a block prints.
QUIET = "import logging; logging.getLogger('dqlite_node').addHandler(logging.NullHandler())\n"
LINK = re.compile(r"\]\((?!\w+:)([^)#]+)")

PROTOCOL = ROOT / "docs" / "reference" / "protocol.md"
FOLDERS = ["dqlite_dbapi", "sqlalchemy_dqlite", "native", "examples", "benchmarks", "tests", "docs"]
SUFFIXES = {".py", ".pyi", ".c", ".h", ".sh", ".md"}
NUMBERS = r"((?:\d+(?:\.\d+)?(?:,? and |, | to )?)+)"
#: "protocol.md, 3.4", also across lines of a comment. The page itself writes "section 3.4".
CITATION = re.compile(rf"protocol\.md,[\s#*:]+(?:sections? )?{NUMBERS}")
SECTION = re.compile(rf"[Ss]ections? {NUMBERS}")
DOCUMENT = re.compile(r"(?<![\w.\"-])[a-z][\w-]*\.md\b")  # not "page.md", a file that a test makes
#: Names and abbreviations of notes that are not in the repository.
NOTES = re.compile(r"wire[-]protocol|server[-]hazards|reliability[-]anchors|\b[WR] \d+(?:\.\d+)?\b")


class Block(NamedTuple):
    """A python block, and what the text block right below it says is printed."""

    code: str
    output: str | None


def _blocks(page: Path) -> list[Block]:
    found = BLOCK.finditer(page.read_text(encoding="utf-8"))
    return [Block(each["code"], each["output"]) for each in found]


@pytest.mark.programs
@pytest.mark.parametrize(
    "page", [pytest.param(page, id=str(page.relative_to(ROOT))) for page in PAGES if _blocks(page)]
)
def test_the_code_of_a_page_runs_as_printed(page: Path, cluster: LocalCluster) -> None:
    """From top to bottom: a block may use tables that the blocks above it have made."""
    for block in _blocks(page):
        run_block(block, cluster)


def code_for(block: Block, cluster: LocalCluster) -> str:
    shown = {str(port): address for port, address in enumerate(cluster.addresses, start=9001)}
    return re.sub(r"127\.0\.0\.1:(\d+)", lambda found: shown[found[1]], block.code)


def run_block(block: Block, cluster: LocalCluster) -> None:
    code = code_for(block, cluster)
    strict = ["-W", "error", "-W", "ignore::ResourceWarning"]  # so short a program may just end
    command = [sys.executable, *strict, "-c", QUIET + code]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    assert block.output is None or done.stdout == block.output


def test_the_readmes_program_can_be_pasted_into_the_prompt() -> None:
    """Before Python 3.13, only an empty line ends a block there."""
    block = _blocks(PAGES[0])[0]
    with LocalCluster(3) as cluster:
        code, command = code_for(block, cluster), [sys.executable, "-i", "-q"]
        done = subprocess.run(command, input=code, capture_output=True, text=True, check=False)
    assert re.sub(r"(>>>|\.\.\.) ", "", done.stderr).strip() == ""
    assert block.output is not None
    assert done.stdout.endswith(block.output)


def test_the_readme_has_its_ten_lines() -> None:
    block = BLOCK.search(PAGES[0].read_text(encoding="utf-8"))
    assert block is not None
    assert len([line for line in block["code"].splitlines() if line]) <= 11


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_between_pages_lead_somewhere(page: Path) -> None:
    targets = LINK.findall(page.read_text(encoding="utf-8"))
    assert [target for target in targets if not (page.parent / target).exists()] == []


def test_the_page_on_faults_names_what_can_be_chosen() -> None:
    page = (ROOT / "tests" / "faults" / "README.md").read_text(encoding="utf-8")
    assert [name for name in (*WORKLOADS, *FAULTS, *SITUATIONS) if f"`{name}`" not in page] == []


def _sources() -> list[Path]:
    found = (path for folder in FOLDERS for path in (ROOT / folder).rglob("*"))
    return [path for path in found if path.suffix in SUFFIXES]


def test_cited_sections_of_the_protocol_exist() -> None:
    page = PROTOCOL.read_text(encoding="utf-8")
    sections = set(re.findall(r"^##+ (\d+(?:\.\d+)?) ", page, re.M))
    cited = [(PROTOCOL, numbers) for numbers in SECTION.findall(page)]
    for path in _sources():
        cited += [(path, numbers) for numbers in CITATION.findall(path.read_text(encoding="utf-8"))]
    assert len(cited) > 20
    missing = [
        f"{path.relative_to(ROOT)}: section {number}"
        for path, numbers in cited
        for number in re.findall(r"\d+(?:\.\d+)?", numbers)
        if number not in sections
    ]
    assert missing == []


def test_cited_documents_exist() -> None:
    documents = {path.name for path in (*PAGES, *ROOT.glob("*.md"))}
    missing = []
    for path in _sources():
        text = path.read_text(encoding="utf-8")
        names = [name for name in DOCUMENT.findall(text) if name not in documents]
        missing += [f"{path.relative_to(ROOT)}: {name}" for name in names + NOTES.findall(text)]
    assert missing == []
