"""What the build backend puts into a wheel; `make wheel` tries the ones to hand on by itself."""

from __future__ import annotations

import email
import os
import re
import shutil
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest

import dqlite_dbapi
from tests.support.compiler import CC
from tests.support.reader import blocks

pytestmark = [pytest.mark.programs, pytest.mark.timeout(600)]

ROOT = Path(__file__).resolve().parent.parent
SOURCES = ["dqlite_dbapi", "sqlalchemy_dqlite", "native", "examples"]
FILES = ["pyproject.toml", "README.md", "LICENSE"]
CODEC = "dqlite_dbapi/_rows.abi3.so"
MEMBER = "dqlite_node/_ffi.abi3.so"
NO_COMPILER = {"PATH": str(Path(sys.executable).parent)}
NO_ENGINE = {"DQLITE_ENGINE": "nowhere"}
PIP = ("-m", "pip", "wheel", "-w", "built", "--no-deps", "--no-index", "--no-build-isolation", ".")
BACKEND = ("-c", "import native_build; native_build.build_wheel('built')")
#: Compiles our own sources quickly. The libraries keep their flags, and their cache.
UNOPTIMIZED = f"""
case "$*" in *" -c native/member/"* | *" -c "*_ffi.c*) set -- "$@" -O0 ;; esac
exec {os.environ.get("CC") or CC} "$@"
"""


@pytest.fixture
def sources(tmp_path):
    """The distribution's sources, with a library's licence beside ours, as .ci/wheel.sh puts it."""
    for name in SOURCES:
        shutil.copytree(ROOT / name, tmp_path / name, ignore=shutil.ignore_patterns("*.so"))
    for name in FILES:
        shutil.copy(ROOT / name, tmp_path)
    (tmp_path / "LICENSE.libexample0").write_text("free")
    (tmp_path / ".engines").symlink_to(ROOT / ".engines")
    return tmp_path


def build(sources, native, environment):
    """Build a wheel; gives the result of the command, and the wheels there are.

    pip does it for `require`. It starts the backend three times, so the others call that directly.
    """
    (sources / "cc").write_text(UNOPTIMIZED)
    command, path = (PIP, {}) if native == "require" else (BACKEND, {"PYTHONPATH": "native"})
    done = subprocess.run(
        [sys.executable, *command],
        cwd=sources,
        env={**os.environ, "DQLITE_NATIVE": native, **path, **environment},
        capture_output=True,
        text=True,
        check=False,
    )
    return done, list((sources / "built").glob("*.whl"))


@pytest.mark.release
@pytest.mark.parametrize(
    ("native", "environment", "compiled"),
    [
        pytest.param("require", {"CC": "sh cc"}, {CODEC, MEMBER}, id="require"),
        pytest.param("off", {}, set(), id="off"),
        pytest.param("auto", NO_COMPILER, set(), id="no compiler"),
        pytest.param("auto", NO_ENGINE, {CODEC}, id="no libdqlite"),
    ],
)
def test_wheel_has_the_expected_tag_extensions_and_licences(sources, native, environment, compiled):
    done, wheels = build(sources, native, environment)
    assert done.returncode == 0, done.stderr
    (wheel,) = wheels
    tag = wheel.stem.split("-", 2)[2]
    assert tag.startswith("cp314-abi3-linux") if compiled else tag == "py3-none-any"
    with zipfile.ZipFile(wheel) as archive:
        names = set(archive.namelist())
        (folder,) = {name.partition("/")[0] for name in names if ".dist-info/" in name}
        metadata = email.message_from_bytes(archive.read(f"{folder}/METADATA"))
    assert {name for name in names if name.endswith(".so")} == compiled
    assert metadata["Version"] == dqlite_dbapi.__version__
    licences = ["LICENSE", "LICENSE.libexample0"]
    assert sorted(metadata.get_all("License-File", [])) == licences
    assert {f"{folder}/licenses/{name}" for name in licences} <= names
    assert {"dqlite_dbapi/py.typed", "dqlite_node/quickstart/alembic.ini"} <= names


@pytest.mark.release
@pytest.mark.parametrize(
    ("environment", "command"),
    [
        pytest.param(NO_COMPILER, "dnf install gcc", id="no compiler"),
        pytest.param(NO_ENGINE, "DQLITE_ENGINE=nowhere", id="no libdqlite"),
        pytest.param({"DQLITE_SOURCE": "nowhere"}, "DQLITE_SOURCE=nowhere", id="no source"),
    ],
)
def test_required_native_build_fails_with_a_remedy_when_tools_are_missing(
    sources, environment, command
):
    done, wheels = build(sources, "require", environment)
    assert done.returncode != 0
    assert wheels == []
    assert command in done.stdout + done.stderr


@pytest.mark.release
def test_an_sdist_carries_the_sources_of_all_libraries(sources):
    def backend(code, folder, **variables):
        command = [sys.executable, "-c", f"import native_build as b; {code}"]
        environment = {**os.environ, "PYTHONPATH": "native", "DQLITE_SOURCE": "", **variables}
        subprocess.run(command, cwd=folder, env=environment, check=True)

    backend("b.build_sdist('built')", sources)
    with tarfile.open(*sources.glob("built/*.tar.gz")) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall(sources / "with space")  # noqa: S202 - it was just made
    (folder,) = (sources / "with space").iterdir()
    backend("b.find_engine()", folder, DQLITE_PLACES="none", DQLITE_SOURCES="")
    unpacked = {each.name for each in folder.glob(".engines/source/*")}  # names follow from digests
    assert len(unpacked) == 5
    assert unpacked <= {each.name for each in ROOT.glob(".engines/source/*")}


@pytest.mark.release
def test_without_tools_make_names_the_command_of_each_package_manager(tmp_path):
    for name in ("id", "uname", "xargs", "echo"):
        (tmp_path / name).symlink_to(shutil.which(name))
    done = subprocess.run(
        ["/bin/sh", ".ci/bootstrap.sh", "demo"],
        cwd=ROOT,
        env={"PATH": str(tmp_path), "VENV": str(tmp_path / "venv"), "PYTHON": sys.executable},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode
    for command in ("recommends gcc libc6-dev", "dnf install gcc", "pacman -S gcc", "add gcc musl"):
        assert command in done.stderr


def test_extras_named_in_the_install_guide_exist_and_resolve(sources):
    """pip finds each extra, and all that it needs; the tests above compile."""
    page = ROOT / "docs" / "guide" / "install.md"
    named = re.findall(r"^\| `(\w+)` \|", page.read_text(encoding="utf-8"), re.M)
    for block in blocks(page, "sh"):
        for extras in re.findall(r"pip install .\.\[(.+)\]", block.code):
            named += extras.split(",")
    assert len(named) > 6
    command = [sys.executable, "-m", "pip", "install", "--dry-run", "--no-index"]
    done = subprocess.run(
        [*command, "--no-build-isolation", f".[{','.join(sorted(set(named)))}]"],
        cwd=sources,
        env={**os.environ, "DQLITE_NATIVE": "off"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert "does not provide the extra" not in done.stderr
