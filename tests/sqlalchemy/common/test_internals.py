"""The private names of SQLAlchemy and Alembic stand in one module, which checks them."""

from __future__ import annotations

import ast
import inspect
import re
from functools import cache
from importlib import import_module
from operator import attrgetter
from pathlib import Path

import pytest
from alembic.migration import MigrationContext
from alembic.util import CommandError

from sqlalchemy_dqlite.common import internals

pytestmark = pytest.mark.oldest

FOLDER = Path(internals.__file__).parents[1]
FILES = sorted(set(FOLDER.rglob("*.py")) - {Path(internals.__file__)})
ENTRIES = [(module, name) for module, names in internals.NAMES.items() for name in names.split()]
LISTED = {word for _, name in ENTRIES for word in re.findall(r"\w+", name)}
UTILITIES = ("sqlalchemy.util", "alembic.util.")


def is_library(module):
    return module.partition(".")[0] in internals.VERSIONS


def is_private(name):
    return isinstance(name, str) and re.fullmatch(r"_[a-zA-Z]\w*", name) is not None


def is_own_attribute(node):
    return isinstance(node, ast.Attribute) and bool(
        re.fullmatch(r"self|cls|super\(.*\)", ast.unparse(node.value))
    )


def foreign_names(tree):
    """The private names that code takes from other objects, and its imports of utilities."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute) and not is_own_attribute(node):
            yield from filter(is_private, [node.attr])
        elif isinstance(node, ast.Call):
            yield from filter(is_private, [each.arg for each in node.keywords])
            if ast.unparse(node.func) in ("getattr", "setattr", "hasattr"):
                yield from filter(is_private, [getattr(node.args[1], "value", None)])
        elif isinstance(node, ast.ImportFrom) and not node.level and is_library(node.module):
            is_utility = node.module.startswith(UTILITIES)
            yield from (each.name for each in node.names if is_utility or is_private(each.name))


def test_scanner_finds_each_kind_of_private_name_use():
    code = """
x._a; self._own; self._own._b; f(_c=1); getattr(x, "_d", None); x.__name__
from sqlalchemy.orm.session import Session, _e
from sqlalchemy.util import f
from alembic.util import CommandError
"""
    assert set(foreign_names(ast.parse(code))) == {"_a", "_b", "_c", "_d", "_e", "f"}


@pytest.mark.slow
def test_only_the_internals_module_uses_private_sqlalchemy_or_alembic_names():
    found = {file.name: list(foreign_names(ast.parse(file.read_text()))) for file in FILES}
    assert {file: names for file, names in found.items() if names} == {}


def test_internals_module_lists_every_private_name_that_it_uses():
    used = set(foreign_names(ast.parse(Path(internals.__file__).read_text())))
    assert "_migrations_fn" in used
    assert used - LISTED == internals.NAMES_OF_2_0


@cache
def names_of(base):
    """The attributes of a class, and those that its methods use."""
    methods = filter(inspect.isfunction, vars(base).values())
    return {*vars(base), *(name for each in methods for name in each.__code__.co_names)}


@pytest.mark.slow
def test_the_private_names_that_subclasses_inherit_are_listed():
    used = set()
    # SQLAlchemy's test plugin has to be set up for the two that are left out.
    for file in (each for each in FILES if each.stem not in ("provision", "requirements")):
        name = ".".join(file.relative_to(FOLDER.parent).with_suffix("").parts)
        module = import_module(name.removesuffix(".__init__"))
        for node in ast.parse(file.read_text()).body:
            if isinstance(node, ast.ClassDef):
                kind = getattr(module, node.name)
                own = set(vars(kind)) & set(re.findall(r"\w+", ast.unparse(node)))
                own |= {each.attr for each in ast.walk(node) if is_own_attribute(each)}
                for base in kind.__mro__:
                    if is_library(base.__module__):
                        used |= set(filter(is_private, own & names_of(base)))
    assert "_exec" in used
    assert used - LISTED == set()


def rename(monkeypatch, folder, module_name, name):
    """Take a name from a module, as a new release might; return the name."""
    module = import_module(module_name)
    if name.startswith("("):
        word = name.strip("()").removeprefix("self.")
        source = re.sub(rf"\b{word}\b", f"{word}_v2", inspect.getsource(module))
        (folder / "renamed.py").write_text(source)
        monkeypatch.setattr(module, "__file__", str(folder / "renamed.py"))
        return word
    path, _, last = name.rpartition(".")
    owner = attrgetter(path)(module) if path else module
    if "." in name and isinstance(getattr(owner, last), owner):  # a member of an Enum
        monkeypatch.delattr(module, path)
        return name
    for each in getattr(owner, "__mro__", [owner]):
        if last in vars(each):
            monkeypatch.delattr(each, last)
    return name


@pytest.mark.parametrize(("module", "name"), ENTRIES)
def test_missing_private_name_is_reported_with_the_tested_versions(
    monkeypatch, tmp_path, module, name
):
    library = module.partition(".")[0]
    title, _, tested = internals.VERSIONS[library]
    shown = rename(monkeypatch, tmp_path, module, name)
    with pytest.raises(ImportError) as caught:
        internals._check(library, ImportError)
    assert f"{module} has no {shown}. It was tested with {title} {tested}" in str(caught.value)


@pytest.mark.parametrize("library", internals.VERSIONS)
def test_pyproject_version_bounds_match_the_supported_versions(library):
    project = (Path(__file__).parents[3] / "pyproject.toml").read_text(encoding="utf-8")
    bounds = re.findall(rf'"{library}(?:\[\w+\])?([<>=~!][^"]*)"', project, re.I)
    assert set(bounds) == {internals.VERSIONS[library][1]}


def test_alembic_is_checked_when_a_context_is_made(monkeypatch, tmp_path):
    rename(monkeypatch, tmp_path, "alembic.command", "(dont_mutate)")
    internals.check_alembic.cache_clear()
    with pytest.raises(CommandError, match="has no dont_mutate"):
        MigrationContext.configure(dialect_name="dqlite")
    assert MigrationContext.configure(dialect_name="sqlite").impl.__dialect__ == "sqlite"
