"""libdqlite is linked so that it calls the member's functions in place of SQLite's."""

from __future__ import annotations

import re
import shutil
import subprocess
import tarfile
from pathlib import Path

import pytest

import dqlite_node._ffi
from tests.support.compiler import CC

pytestmark = pytest.mark.release

ROOT = Path(__file__).parents[2]


@pytest.fixture(autouse=True)
def _backend(monkeypatch):
    """The modules of the build, in the checkout."""
    monkeypatch.syspath_prepend(ROOT / "native")
    monkeypatch.chdir(ROOT)
    import native_build  # noqa: F401 - before the path is as it was: setuptools adds to it, once


def test_wrapping_a_function_that_libdqlite_never_calls_fails_the_build(tmp_path):
    import native_build
    from buildlib import libraries

    source, target = tmp_path / "own.c", tmp_path / "libdqlite.o"
    library = libraries.compile_engine(libraries.find_engine()).dqlite
    source.write_text("int __wrap_sqlite3_step(sqlite3_stmt *s) { }")
    native_build.link_engine(library, [str(source)], target)
    source.write_text("int __wrap_sqlite3_stop(sqlite3_stmt *s) { }")
    with pytest.raises(native_build.BuildError):
        native_build.link_engine(library, [str(source)], target)


def test_smoke_test_passes_a_working_build_and_warns_of_untested_versions(capsys):
    from buildlib import smoke_test

    smoke_test.run_smoke_test(Path(dqlite_node._ffi.__file__), "sqlite 9")
    assert "WARNING: members are built with sqlite 9" in capsys.readouterr().err


def test_build_requirements_include_all_packages_that_the_smoke_test_needs():
    text = (ROOT / "pyproject.toml").read_text()
    lists = re.findall(r"^(?:requires|dependencies) = \[(.*?)\]", text, re.M | re.S)
    build, members = (set(re.findall(r'"(.*?)"', each)) for each in lists)
    missing = sorted(re.match(r"\w+", each)[0] for each in members - build)
    # The trial's members have no secret, and compress with zlib.
    assert missing == ["cryptography", "isal", "scramp"]


def test_failed_smoke_test_fails_the_build(tmp_path):
    from buildlib import smoke_test

    module = tmp_path / Path(dqlite_node._ffi.__file__).name
    module.write_text("no library")
    with pytest.raises(smoke_test.BuildError, match="sqlite 9: members failed the trial"):
        smoke_test.run_smoke_test(module, "sqlite 9")


def test_a_module_that_cannot_be_loaded_ends_the_build(tmp_path):
    from buildlib import smoke_test

    source, module = tmp_path / "own.c", tmp_path / "own.so"
    source.write_text("int absent(void); int call(void) { return absent(); }")
    subprocess.run([CC, "-shared", "-fPIC", source, "-o", module], check=True)
    with pytest.raises(smoke_test.BuildError, match=r"cannot be loaded .*absent"):
        smoke_test.check_loads(module)


def test_sqlite3_module_reports_the_pinned_sqlite_version():
    from buildlib import pins

    version = pins.SQLITE.version.replace(".", ", ")
    assert f"({version})" in (ROOT / "dqlite_dbapi/sqlite3.py").read_text()


@pytest.fixture
def copy(tmp_path, monkeypatch):
    """A copy of the tested source, named by DQLITE_SOURCE in a checkout without `.engines`."""
    from buildlib import libraries

    engine = libraries.find_engine()
    shutil.copytree(engine.sources[0].folder, tmp_path / "dqlite")
    (tmp_path / "libraries/usr/lib/any").mkdir(parents=True)
    (tmp_path / "libraries/usr/lib/any/libsqlite3.a").touch()
    for library in engine.sources[1:]:
        shutil.copytree(library.includes[0], tmp_path / "libraries/usr/include", dirs_exist_ok=True)
    (tmp_path / "native").symlink_to(ROOT / "native")
    monkeypatch.setenv("DQLITE_ENGINE", "libraries")
    monkeypatch.setenv("DQLITE_SOURCE", "dqlite")
    monkeypatch.delenv("DQLITE_BUILD_CACHE", raising=False)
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
def test_pinned_source_counts_as_tested_as_a_folder_or_an_archive(copy, monkeypatch, inside):
    from buildlib import libraries

    (copy / "README.md").write_text("not used by the build")
    if inside:
        pack(copy, "source.tar.gz", inside)
        monkeypatch.setenv("DQLITE_SOURCE", "source.tar.gz")
    assert not libraries.find_engine().untested


def test_modified_source_counts_as_untested_unless_only_its_headers_are_used(copy):
    from buildlib import libraries

    change(copy / "src/vfs.c", "0x40000000;", "0x20000000;")
    assert "a changed libdqlite" in libraries.find_engine().untested
    own = Path("libraries/usr/lib/any/libdqlite.a")
    own.touch()
    engine = libraries.find_engine()
    assert not engine.untested
    assert libraries.compile_engine(engine).dqlite == [own]


@pytest.mark.parametrize("variable", ["DQLITE_SOURCE", "DQLITE_ENGINE"])
def test_a_release_takes_nothing_but_the_pinned_sources(copy, monkeypatch, variable):
    from buildlib import libraries

    change(copy / "src/vfs.c", "0x40000000;", "0x20000000;")
    if variable == "DQLITE_SOURCE":
        monkeypatch.delenv("DQLITE_ENGINE")
        monkeypatch.setattr(libraries, "PINS", [libraries.DQLITE])
    monkeypatch.setenv("DQLITE_PINNED", "1")
    with pytest.raises(libraries.BuildError, match=f"{variable}=.* not the pinned"):
        libraries.find_engine()


@pytest.mark.parametrize(
    ("named", "said"),
    [
        ("nowhere", "not a folder or a whole tar archive"),
        ("dqlite/LICENSE", "not a folder or a whole tar archive"),
        ("half.tar.gz", "not a folder or a whole tar archive"),
        ("dqlite/src", "not the source of libdqlite"),
        ("dqlite", "libdqlite 0.* is too old"),
    ],
)
def test_unusable_dqlite_source_is_refused_with_the_reason(copy, monkeypatch, named, said):
    from buildlib import sources

    change(copy / "include/dqlite.h", "DQLITE_VERSION_MAJOR 1", "DQLITE_VERSION_MAJOR 0")
    pack(copy, "half.tar.gz")
    Path("half.tar.gz").write_bytes(Path("half.tar.gz").read_bytes()[:50_000])
    monkeypatch.setenv("DQLITE_SOURCE", named)
    with pytest.raises(sources.BuildError, match=f"DQLITE_SOURCE={named}: {said}"):
        sources.find_source(sources.DQLITE)


def test_objects_are_compiled_once_for_each_source_and_flags(copy, monkeypatch):
    from buildlib import libraries

    def compiled():
        (file,) = libraries.compile_engine(libraries.find_engine()).dqlite
        return file, file.stat().st_mtime_ns

    for file in copy.rglob("*.c"):
        file.unlink()
    (copy / "src/server.c").write_text("int one;")
    monkeypatch.setenv("CC", "cc")
    first = compiled()
    monkeypatch.setenv("CC", "env cc -pthread")
    assert compiled() == first
    monkeypatch.setenv("CFLAGS", "-fsanitize=undefined")
    second = compiled()
    (copy / "src/server.c").write_text("int two;")
    assert len({first[0], second[0], compiled()[0]}) == 3


def test_wrapper_with_a_mismatched_signature_fails_to_compile(copy):
    from buildlib import libraries

    change(copy / "src/lib/buffer.h", "void buffer__reset(", "int buffer__reset(")
    places = [f"-I{folder}" for folder in libraries.find_engine().include_dirs]
    command = [
        CC,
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
def test_wrapper_without_a_signature_check_fails_the_build(tmp_path, text):
    import native_build

    (tmp_path / "own.c").write_text(text)
    with pytest.raises(native_build.BuildError, match="REPLACED"):
        native_build.check_declared([str(tmp_path / "own.c")])


def test_functions_for_an_older_c_library_do_not_call_themselves(tmp_path):
    """From glibc 2.38 on, <stdlib.h> makes strtol() another name of __isoc23_strtol()."""
    header = "#include_next <stdlib.h>\n#define strtol __isoc23_strtol\n"
    (tmp_path / "stdlib.h").write_text(header)
    source, target = ROOT / "native/libdqlite/prebuilt.c", tmp_path / "prebuilt.o"
    subprocess.run([CC, "-O2", f"-I{tmp_path}", "-c", source, "-o", target], check=True)
    names = subprocess.run(["nm", "-u", target], check=True, capture_output=True, text=True).stdout
    assert "strtol" in names.split()
