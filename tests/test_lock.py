"""`.ci/lock.txt` fits pyproject.toml. If a test here fails, run `make lock`."""

from __future__ import annotations

import re
import subprocess
import tomllib

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.reader import PROJECT

FILE = tomllib.loads(PROJECT.read_text("utf-8"))
LOCK = (PROJECT.parent / ".ci" / "lock.txt").read_text("utf-8")
PINS = [line for line in LOCK.splitlines() if not line.startswith("#")]
PYTHONS = re.findall(r"Python :: (3\.\d+)", " ".join(FILE["project"]["classifiers"]))


def on_python(version: str, lines: list[str]) -> list[tuple[str, Requirement]]:
    """Return the requirements that apply to this Python, each with its canonical name."""
    environment = {"python_version": version, "python_full_version": f"{version}.0"}
    return [
        (canonicalize_name(each.name), each)
        for each in map(Requirement, lines)
        if each.marker is None or each.marker.evaluate(environment)
    ]


@pytest.mark.parametrize("python", PYTHONS)
def test_lock_has_one_allowed_version_of_each_requirement(python):
    pins = on_python(python, PINS)
    locked = {name: str(pin.specifier).removeprefix("==") for name, pin in pins}
    assert len(locked) == len(pins)

    project = FILE["project"]
    wanted = ["uv", *FILE["build-system"]["requires"], *project["dependencies"]]
    wanted += [each for extra in project["optional-dependencies"].values() for each in extra]
    assert not [
        str(requirement)
        for name, requirement in on_python(python, wanted)
        if name != project["name"]
        if name not in locked or not requirement.specifier.contains(locked[name], prereleases=True)
    ]


def test_lock_has_exact_versions_and_no_address_or_path():
    assert [line for line in PINS if not re.fullmatch(r"[\w-]+==[\w.]+( ; .+)?", line)] == []
    assert "/" not in LOCK


def test_lock_has_the_time_that_make_oldest_needs():
    assert len(re.findall(r"(?m)^# locked at \d{4}-\d\d-\d\dT[\d:]{8}Z$", LOCK)) == 1


@pytest.mark.parametrize("own", [[], ["mine.txt"], ["a.txt", "b.txt"]])
@pytest.mark.parametrize("variable", ["PIP_CONSTRAINT", "PIP_BUILD_CONSTRAINT"])
def test_bootstrap_adds_the_lock_to_the_users_constraints(variable, own):
    script = (PROJECT.parent / ".ci" / "bootstrap.sh").read_text("utf-8")
    exports = [line for line in script.splitlines() if line.startswith("export PIP_")]
    command = ["/bin/sh", "-euc", "\n".join(["lock=lock.txt", *exports, f'echo "${variable}"'])]
    environment = {variable: " ".join(own)} if own else {}
    printed = subprocess.check_output(command, env=environment, text=True)
    assert printed.split() == [*own, "lock.txt"]
