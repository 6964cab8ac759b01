"""libdqlite is linked so that it calls the member's functions in place of SQLite's."""

from __future__ import annotations

import shutil
import subprocess
import tarfile
from pathlib import Path

import pytest

import dqlite_node._ffi

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]


@pytest.fixture(autouse=True)
def _backend(monkeypatch):
    """The modules of the build, in the checkout."""
    monkeypatch.syspath_prepend(ROOT / "native")
    monkeypatch.chdir(ROOT)
    import native_build  # noqa: F401 - before the path is as it was: setuptools adds to it, once


def test_a_function_that_libdqlite_does_not_call_ends_the_build(tmp_path):
    import native_build

    source, target = tmp_path / "own.c", tmp_path / "libdqlite.o"
    library = native_build.objects(native_build.find_engine())
    source.write_text("int __wrap_sqlite3_step(sqlite3_stmt *s) { }")
    native_build.link_engine(library, [str(source)], target)
    source.write_text("int __wrap_sqlite3_stop(sqlite3_stmt *s) { }")
    with pytest.raises(native_build.SetupError):
        native_build.link_engine(library, [str(source)], target)


def test_the_trial_of_untested_versions_accepts_the_tested_one():
    import native_engine

    engine = native_engine.find_engine()
    native_engine.try_members(engine, Path(dqlite_node._ffi.__file__))


@pytest.fixture
def copy(tmp_path, monkeypatch):
    """A copy of the tested source, named by DQLITE_SOURCE in a checkout without `.engines`."""
    import native_engine

    engine = native_engine.find_engine()
    shutil.copytree(engine.source.folder, tmp_path / "dqlite")
    (tmp_path / "libraries/usr/lib/any").mkdir(parents=True)
    (tmp_path / "libraries/usr/lib/any/libsqlite3.a").touch()
    (tmp_path / "libraries/usr/include").symlink_to(engine.headers.absolute())
    (tmp_path / "native").symlink_to(ROOT / "native")
    monkeypatch.setenv("DQLITE_ENGINE", "libraries")
    monkeypatch.setenv("DQLITE_SOURCE", "dqlite")
    monkeypatch.chdir(tmp_path)
    return Path("dqlite")


def change(file, old, new):
    assert old in file.read_text()
    file.write_text(file.read_text().replace(old, new, 1))


def pack(folder, target, inside="dqlite-1"):
    Path(target).parent.mkdir(parents=True, exist_ok=True)
    with tarfile.open(target, "w:gz", compresslevel=1) as archive:
        archive.add(folder, inside)


@pytest.mark.parametrize("inside", [None, "dqlite-1", "."])
def test_the_tested_source_needs_no_trial_as_a_folder_or_an_archive(copy, monkeypatch, inside):
    import native_engine

    (copy / "README.md").write_text("not used by the build")
    if inside:
        pack(copy, "source.tar.gz", inside)
        monkeypatch.setenv("DQLITE_SOURCE", "source.tar.gz")
    assert not native_engine.find_engine().needs_trial


def test_a_changed_source_needs_the_trial_unless_it_only_gives_headers(copy):
    import native_engine

    change(copy / "src/vfs.c", "0x40000000;", "0x20000000;")
    assert native_engine.find_engine().needs_trial
    own = Path("libraries/usr/lib/any/libdqlite.a")
    own.touch()
    engine = native_engine.find_engine()
    assert not engine.needs_trial
    assert native_engine.objects(engine) == [own]


def test_a_download_that_is_not_the_tested_source_is_refused(copy, monkeypatch):
    import native_source

    version = native_source.find_source().version
    monkeypatch.delenv("DQLITE_SOURCE")
    change(copy / "include/dqlite.h", "DQLITE_VERSION_MAJOR 1", "DQLITE_VERSION_MAJOR 2")
    pack(copy, f".engines/download/dqlite_{version}.orig.tar.gz")
    with pytest.raises(native_source.SetupError, match=r"has the digest .* remove it"):
        native_source.find_source()


@pytest.mark.parametrize(
    ("named", "said"),
    [
        ("nowhere", "is no folder or whole tar archive"),
        ("dqlite/LICENSE", "is no folder or whole tar archive"),
        ("half.tar.gz", "is no folder or whole tar archive"),
        ("dqlite/src", "is not libdqlite's source"),
        ("dqlite", "is libdqlite 0.* can lose data"),
    ],
)
def test_what_is_no_usable_source_is_refused(copy, monkeypatch, named, said):
    import native_source

    change(copy / "include/dqlite.h", "DQLITE_VERSION_MAJOR 1", "DQLITE_VERSION_MAJOR 0")
    pack(copy, "half.tar.gz")
    Path("half.tar.gz").write_bytes(Path("half.tar.gz").read_bytes()[:50_000])
    monkeypatch.setenv("DQLITE_SOURCE", named)
    with pytest.raises(native_source.SetupError, match=f"DQLITE_SOURCE={named} {said}"):
        native_source.find_source()


def test_objects_are_compiled_once_for_each_source_and_flags(copy, monkeypatch):
    import native_engine

    def compiled():
        (file,) = native_engine.objects(native_engine.find_engine())
        return file, file.stat().st_mtime_ns

    for file in copy.rglob("*.c"):
        file.unlink()
    (copy / "src/server.c").write_text("int one;")
    monkeypatch.setenv("CC", "gcc")
    first = compiled()
    monkeypatch.setenv("CC", "env gcc -pthread")
    assert compiled() == first
    monkeypatch.setenv("CFLAGS", "-fsanitize=undefined")
    second = compiled()
    (copy / "src/server.c").write_text("int two;")
    assert len({first[0], second[0], compiled()[0]}) == 3


def test_the_compiler_refuses_a_replaced_function_of_another_type(copy):
    import native_engine

    change(copy / "src/lib/buffer.h", "void buffer__reset(", "int buffer__reset(")
    places = [f"-I{folder}" for folder in native_engine.find_engine().include_dirs]
    command = [
        "cc",
        "-fsyntax-only",
        "-Inative/member",
        *places,
        "native/member/statements/buffer.c",
    ]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode
    assert "__wrap_buffer__reset" in done.stderr


@pytest.mark.parametrize(
    "text", ['#include "engine.h"\nint __wrap_sqlite3_reset(', "int __wrap_sqlite3_step("]
)
def test_a_replaced_function_that_the_compiler_cannot_check_ends_the_build(tmp_path, text):
    import native_build

    (tmp_path / "own.c").write_text(text)
    with pytest.raises(native_build.SetupError, match="REPLACED"):
        native_build.check_declared([str(tmp_path / "own.c")])


def test_functions_for_an_older_c_library_do_not_call_themselves(tmp_path):
    """From glibc 2.38 on, <stdlib.h> makes strtol() another name of __isoc23_strtol()."""
    header = "#include_next <stdlib.h>\n#define strtol __isoc23_strtol\n"
    (tmp_path / "stdlib.h").write_text(header)
    source, target = ROOT / "native/member/common/older_glibc.c", tmp_path / "older_glibc.o"
    subprocess.run(["cc", "-O2", f"-I{tmp_path}", "-c", source, "-o", target], check=True)
    names = subprocess.run(["nm", "-u", target], check=True, capture_output=True, text=True).stdout
    assert "strtol" in names.split()
