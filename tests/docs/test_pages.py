"""Runs what README.md and docs/ show: as a reader would, on a real cluster."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from dqlite_dbapi import Client
from dqlite_node import LocalCluster
from tests.faults.matrix.faults import FAULTS
from tests.faults.matrix.shapes import SHAPES
from tests.faults.matrix.workloads import WORKLOADS
from tests.faults.outages.situations import SITUATIONS
from tests.support.reader import CLUSTER, Block, Reader, blocks
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[2]
#: Those of maintainers' tools stand beside the tools.
PAGES = [
    ROOT / "README.md",
    ROOT / "benchmarks" / "README.md",
    ROOT / "native" / "queues.md",
    *sorted((ROOT / "docs").rglob("*.md")),
    *(page for folder in ("examples", "native", "tests") for page in ROOT.glob(f"{folder}/*/*.md")),
]
#: test_tutorial.py runs these.
FIRST = [ROOT / "README.md", ROOT / "docs" / "guide" / "tutorial.md"]
#: No election for six seconds: most examples do not retry, and some print who leads.
PATIENT = {"network_latency_ms": 400}
LINK = re.compile(r"\]\((?!\w+:)([^)#]+)")

PROTOCOL = ROOT / "docs" / "contributors" / "protocol.md"
FOLDERS = ["dqlite_dbapi", "sqlalchemy_dqlite", "native", "examples", "benchmarks", "tests", "docs"]
SUFFIXES = {".py", ".pyi", ".c", ".h", ".sh", ".md"}
NUMBERS = r"((?:\d+(?:\.\d+)?(?:,? and |, | to )?)+)"
#: "protocol.md, 3.4", also across lines of a comment. The page itself writes "section 3.4".
CITATION = re.compile(rf"protocol\.md,[\s#*:]+(?:sections? )?{NUMBERS}")
SECTION = re.compile(rf"[Ss]ections? {NUMBERS}")
DOCUMENT = re.compile(r"(?<![\w.\"-])[a-z][\w-]*\.md\b")  # not "page.md", a file that a test makes
#: Names and abbreviations of notes that are not in the repository.
NOTES = re.compile(r"wire[-]protocol|server[-]hazards|reliability[-]anchors|\b[WR] \d+(?:\.\d+)?\b")


def _name(page: Path) -> str:
    return str(page.relative_to(ROOT))


def _to_follow(page: Path) -> list[Block]:
    """In a page for maintainers, commands take too long for a test: only Python is run."""
    shown = blocks(page) if ROOT / "docs" in page.parents else blocks(page, "python")
    return [block for block in shown if not block.test]


@pytest.fixture(scope="module")
def members() -> Iterator[LocalCluster]:
    with LocalCluster(3, **PATIENT) as cluster:
        yield cluster


def _as_new(cluster: LocalCluster) -> list[str]:
    """Undo what the last page has done; return the addresses."""
    with Client(cluster.addresses, timeout=60) as client:
        client.transfer(cluster.members[0].id)
        for name in client.databases():
            client.drop_database(name, force=True)
        wait_until(lambda: client.health().is_healthy, 60, 0.1, client.health)
    return cluster.addresses


@pytest.mark.programs
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    "page", [page for page in PAGES if page not in FIRST and _to_follow(page)], ids=_name
)
def test_examples_of_each_page_run_and_print_the_shown_output(
    page: Path, members: LocalCluster, tmp_path: Path
) -> None:
    shown = _to_follow(page)
    is_needed = any(address in block.code for block in shown for address in CLUSTER)
    with Reader(_as_new(members) if is_needed else [], tmp_path) as reader:
        reader.follow(shown)


def test_the_cluster_for_the_examples_starts(tmp_path: Path) -> None:
    """The other examples get `members` in its place."""
    (start,) = (
        block.code
        for block in blocks(ROOT / "docs" / "guide" / "install.md", "sh")
        if "dqlite_node run" in block.code
    )
    with Reader([], tmp_path) as reader:
        reader.run(start)
        assert "3 of 3 voters" in reader.run("dqlite-py cluster status $CLUSTER")


@pytest.mark.parametrize("page", PAGES, ids=_name)
def test_the_tests_that_a_page_names_exist(page: Path) -> None:
    for block in blocks(page):
        if block.test:
            path, _, name = block.test.partition("::")
            assert f"def {name}(" in (ROOT / path).read_text(encoding="utf-8"), block.test


def test_code_in_a_numbered_step_is_indented_by_four() -> None:
    """With less, the site begins again at 1 after it."""
    texts = {page: page.read_text(encoding="utf-8") for page in (ROOT / "docs").rglob("*.md")}
    assert [page for page, text in texts.items() if re.search(r"^ {1,3}```", text, re.M)] == []


@pytest.mark.parametrize("page", PAGES, ids=_name)
def test_links_between_pages_lead_somewhere(page: Path) -> None:
    targets = LINK.findall(page.read_text(encoding="utf-8"))
    assert [target for target in targets if not (page.parent / target).exists()] == []


def test_faults_readme_lists_every_shape_workload_fault_and_situation() -> None:
    page = (ROOT / "tests" / "faults" / "README.md").read_text(encoding="utf-8")
    names = (*SHAPES, *WORKLOADS, *FAULTS, *SITUATIONS)
    assert [name for name in names if f"`{name}`" not in page] == []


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
