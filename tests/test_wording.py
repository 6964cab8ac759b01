"""Messages, `--help` and the manual use the field's words, and not those of the code."""

from __future__ import annotations

import ast
import importlib
import inspect
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent
SOURCES = ["dqlite_dbapi", "sqlalchemy_dqlite", "native/dqlite_node", "examples/quickstart"]
#: The code's phrases, and what to write for users instead.
INSTEAD = {
    r"(?:takes?|taking|took) part": "is available",
    r"takes? (?:no )?(?:transactions in )?parts": "supports chunked transactions",
    r"found a (?:new )?cluster|(?:to|may) found|found(?:s|ed|ing|er)": "bootstrap",
    r"ha(?:s|ve) not told|(?:does|did) not tell its": "report",
    r"steps? of the base": "checkpoint",
    r"patience": "timeout",
    r"anew": "again",
}
#: Not as a part of a name, such as `founding_wait.py` or `session.patience`.
PHRASES = re.compile(rf" [(*]*(?:{'|'.join(f'({each})' for each in INSTEAD)})(?![\w`]|\.\w)")
#: An installed package has no pages. The words are the code's terms, but fine in prose.
NOT_IN_MESSAGES = re.compile(
    r"\w\.md\b|\b(?:docs|tests|examples)/|; it takes\b|(?<! a) moments?\b| mend(?:s|ed)?\b"
    r"|(?:make|no|little|more) room"
)
PUBLIC = [
    *("dqlite_dbapi", "dqlite_dbapi.aio", "dqlite_dbapi.snapshot", "dqlite_dbapi.sqlite3"),
    *("dqlite_dbapi.types", "dqlite_node", "sqlalchemy_dqlite"),
]
JOINT = re.compile(r'"\s+f?"')  #: between two pieces of one string


def _advice(text: str) -> list[str]:
    better = list(INSTEAD.values())
    found = PHRASES.finditer(" ".join(["", *text.lower().replace('"', " ").split()]))
    return [f"{each[0].strip()!r}: write {better[(each.lastindex or 0) - 1]!r}" for each in found]


def _makes_command(decorator: ast.expr) -> bool:
    return bool(re.search(r"click\.|command|group", ast.unparse(decorator)))


def _python_texts(source: str) -> Iterator[str]:
    """Yield paths, and strings of several words. Of docstrings only the `--help` of commands."""
    docstrings = set()
    for node in ast.walk(ast.parse(source)):  # parents come first
        match node:
            case ast.Expr(value):
                docstrings.add(value)
            case ast.FunctionDef() if any(map(_makes_command, node.decorator_list)):
                yield ast.get_docstring(node) or ""
            case ast.Constant(str(text)) if re.search("[ /]", text) and node not in docstrings:
                yield text


def _texts(path: Path, finds: Callable[[str], object] = _advice) -> Iterator[str]:
    """Yield what users may read of a file, unless `finds` finds nothing in all its source."""
    source = path.read_text(encoding="utf-8")
    if path.suffix == ".md":
        yield source
    elif path.suffix != ".py":
        code = re.sub(r"/\*.*?\*/", "", JOINT.sub("", source), flags=re.S)
        yield from re.findall(r'"((?:[^"\\\n]|\\.)*)"', code)
    elif finds(JOINT.sub("", source)):  # to parse all files would take seconds
        yield from _python_texts(source)


def _files() -> Iterator[Path]:
    for folder in SOURCES:
        yield from (ROOT / folder).rglob("*.py")
    yield from (ROOT / "native" / "member").rglob("*.[ch]")
    yield from ROOT.glob("*.md")
    yield from (page for page in (ROOT / "docs").rglob("*.md") if page.name != "code-map.md")


@pytest.mark.slow
def test_messages_and_manual_contain_no_banned_jargon() -> None:
    breaches = [
        f"{path.relative_to(ROOT)}: {advice}"
        for path in _files()
        for text in _texts(path)
        for advice in _advice(text)
    ]
    assert not breaches, "\n".join(breaches)


@pytest.mark.slow
def test_messages_and_help_mention_no_repository_paths_or_internal_terms() -> None:
    breaches = [
        f"{path.relative_to(ROOT)}: {text}"
        for path in _files()
        if path.suffix != ".md"
        for text in _texts(path, NOT_IN_MESSAGES.search)
        if NOT_IN_MESSAGES.search(text)
    ]
    assert not breaches, "\n".join(breaches)


@pytest.mark.parametrize("name", PUBLIC)
def test_public_docstrings_mention_no_repository_paths_or_internal_terms(name: str) -> None:
    module = importlib.import_module(name)
    public = [module, *_public_members(module)]
    public += [each for kind in public if inspect.isclass(kind) for each in _public_members(kind)]
    texts = {" ".join((inspect.getdoc(each) or "").split()) for each in public}
    breaches = [text for text in texts if NOT_IN_MESSAGES.search(text) or _advice(text)]
    assert not breaches, "\n".join(breaches)


def _public_members(owner: object) -> list[object]:
    names = [name for name in dir(owner) if name == "__init__" or not name.startswith("_")]
    return [getattr(owner, name, None) for name in getattr(owner, "__all__", names)]


@pytest.mark.parametrize(
    ("source", "count"),
    [
        ('raise Error(f"{n} voters take" " part")', 1),
        ('@click.command()\ndef run():\n    """Found a\n    cluster."""', 1),
        ('def run():\n    """Found a cluster."""', 0),
        ('log("no leader was found, see founding_wait.py")', 0),
    ],
)
def test_jargon_check_covers_messages_and_help_but_not_other_docstrings(
    source: str, count: int
) -> None:
    assert sum(len(_advice(text)) for text in _python_texts(source)) == count
