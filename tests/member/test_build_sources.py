"""Where the build gets a library's source. The library is made up, and all its places are local."""

from __future__ import annotations

import importlib
import io
import runpy
import shutil
import tarfile
import threading
from contextlib import nullcontext
from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
MAKERS, POOL = Path("makers/zip-1.0.tgz"), Path("mirror/pool/main/z/zip/zip_1.0.orig.tar.gz")


def pack(target, version="1.0", code="int one;"):
    target.parent.mkdir(parents=True, exist_ok=True)
    files = {"VERSION": version, "zip.c": code, "README": str(target)}
    with tarfile.open(target, "w:gz") as archive:
        for name, text in files.items():
            entry = tarfile.TarInfo(f"zip-{version}/{name}")
            entry.size = len(text)
            archive.addfile(entry, io.BytesIO(text.encode()))
    return target


@pytest.fixture
def sources(tmp_path, monkeypatch):
    """The module buildlib.sources, in an empty folder, on a system without apt."""
    monkeypatch.syspath_prepend(ROOT / "native")
    monkeypatch.chdir(tmp_path)
    for name in ("DQLITE_PLACES", "DQLITE_SOURCES", "DQLITE_PINNED"):
        monkeypatch.setenv(name, "")
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setenv("PATH", str(tmp_path))
    return importlib.import_module("buildlib.sources")


@pytest.fixture
def pin(sources, tmp_path):
    """A library whose makers are a server on loopback, which has no files yet."""
    handler = partial(SimpleHTTPRequestHandler, directory=tmp_path / "makers")
    with HTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        found = sources.Pin(
            *("zip", "1.0", "", "0.9", "z/zip/zip_{}.orig.tar.gz"),
            (f"http://127.0.0.1:{server.server_port}/zip-{{0}}.tgz",),
            *("VERSION", r"VERSION|\w+\.c", r".*\.c", (".",), ""),
        )
        yield found._replace(digest=sources.read(found, pack(Path("good.tgz"))).digest)
        server.shutdown()


@pytest.fixture
def debian_has(sources, monkeypatch):
    """Sets the version that Debian's signed lists name."""

    def offer(version, **options):
        archive = pack(Path("signed.tgz"), version, **options)
        monkeypatch.setattr(sources.apt, "signed_sources", lambda _: nullcontext(archive))

    return offer


def test_without_apt_the_source_is_downloaded_from_upstream_and_cached(sources, pin):
    pack(MAKERS)
    found = sources.find_source(pin)
    assert found.is_pinned
    assert sorted(each.name for each in found.folder.iterdir()) == ["VERSION", "zip.c"]
    MAKERS.unlink()
    assert sources.find_source(pin) == found


@pytest.mark.skipif(not shutil.which("apt-get"), reason="needs apt")
def test_apt_is_preferred_to_the_upstream_download(sources, pin, monkeypatch, capsys):
    monkeypatch.setattr(sources.apt, "mirror", lambda: f"copy:{Path.cwd()}/mirror/")
    pack(MAKERS)
    pack(POOL)
    assert sources.find_source(pin).is_pinned
    assert "zip 1.0 from apt" in capsys.readouterr().err


def test_local_source_folder_is_used_and_its_wrong_versions_are_skipped(sources, pin, monkeypatch):
    pack(Path("own/zip-0.9.tgz"), "0.9")
    pack(Path("own/zip-1.0.tgz"))
    monkeypatch.setenv("DQLITE_SOURCES", "own")
    assert sources.find_source(pin).is_pinned


@pytest.mark.parametrize("places", ["apt", "none"])
def test_dqlite_places_can_forbid_upstream_downloads(sources, pin, monkeypatch, capsys, places):
    pack(MAKERS)
    monkeypatch.setenv("DQLITE_PLACES", places)
    with pytest.raises(sources.BuildError, match="cannot get the source"):
        sources.find_source(pin)
    assert "GET" not in capsys.readouterr().err  # the server's log


@pytest.mark.parametrize(
    ("damage", "said"),
    [
        pytest.param(Path.unlink, "404", id="missing"),
        pytest.param(lambda it: it.write_bytes(it.read_bytes()[:90]), "whole tar", id="cut"),
        pytest.param(partial(pack, code="int two;"), "were altered", id="altered"),
        pytest.param(partial(pack, version="1.1"), "has version 1.1", id="another version"),
    ],
)
def test_a_bad_download_is_refused_and_not_kept(sources, pin, damage, said):
    damage(pack(MAKERS))
    with pytest.raises(sources.BuildError, match=f"(?s)no apt.*{said}.*DQLITE_SOURCES"):
        sources.find_source(pin)
    pack(MAKERS)
    assert sources.find_source(pin).is_pinned


def test_unavailable_pinned_version_falls_back_to_the_debian_version(sources, pin, debian_has):
    debian_has("1.1")
    found = sources.find_source(pin)
    assert not found.is_pinned
    assert found.difference == "zip 1.1 instead of the pinned 1.0"
    debian_has("1.2")
    assert sources.find_source(pin) == found


def test_release_build_refuses_even_a_cached_fallback_version(
    sources, pin, debian_has, monkeypatch
):
    debian_has("1.1")
    sources.find_source(pin)
    monkeypatch.setenv("DQLITE_PINNED", "1")
    with pytest.raises(sources.BuildError, match="DQLITE_PINNED=1 allows none"):
        sources.find_source(pin)


@pytest.mark.parametrize(("version", "said"), [("0.8", "too old"), ("1.0", "were altered")])
def test_too_old_or_altered_debian_source_is_refused_as_a_fallback(
    sources, pin, debian_has, version, said
):
    debian_has(version, code="int two;")
    with pytest.raises(sources.BuildError, match=f"another version: .*{said}"):
        sources.find_source(pin)


@pytest.mark.parametrize("name", ["DQLITE_PLACES", "DQLITE_SOURCES", "DQLITE_PINNED"])
def test_invalid_environment_variable_is_named_in_the_error(sources, pin, monkeypatch, name):
    monkeypatch.setenv(name, "wrong")
    with pytest.raises(sources.BuildError, match=f"{name}=wrong"):
        sources.find_source(pin)


@pytest.mark.parametrize("version", [[], ["1.1"]])
def test_pin_script_updates_the_version_and_digest(sources, pin, debian_has, monkeypatch, version):
    debian_has("1.1")
    newer = sources.read(pin, pack(Path("makers/zip-1.1.tgz"), "1.1"))
    table = Path("native/buildlib/pins.py")
    table.parent.mkdir(parents=True)
    table.write_text(f'version="1.0",\n    digest="{pin.digest}",')
    monkeypatch.setattr("buildlib.pins.PINS", [pin])
    monkeypatch.setattr("sys.argv", ["pin.py", "zip", *version])
    runpy.run_path(str(ROOT / ".ci/pin.py"), run_name="__main__")
    assert table.read_text() == f'version="1.1",\n    digest="{newer.digest}",'


def test_a_new_pin_of_libdqlite_shows_changes_to_replaced_code(sources, pin, monkeypatch, capsys):
    def code(value, *names):
        functions = (f"int *{name}(int a,\n\tint b)\n{{\n\treturn {value};\n}}\n" for name in names)
        return "int *same(int a, int b);\n" + "".join(functions)

    old = pack(MAKERS, code=code(1, "edited", "not_same", "same", "gone"))
    pack(Path("makers/zip-1.1.tgz"), "1.1", code(2, "not_same", "edited") + code(1, "same"))
    pin = pin._replace(digest=sources.read(pin, old).digest)
    wrappers = b"REPLACED(edited);\nREPLACED(gone);\nREPLACED(malloc);\nREPLACED(same);\n"
    files = {"member/engine.h": wrappers, "buildlib/pins.py": b""}
    sources.Release("", files).write(Path("native"))
    monkeypatch.setenv("DQLITE_SOURCE", "")
    monkeypatch.setattr("buildlib.pins.DQLITE", pin)
    monkeypatch.setattr("buildlib.pins.PINS", [pin])
    monkeypatch.setattr("sys.argv", ["pin.py", "zip", "1.1"])
    runpy.run_path(str(ROOT / ".ci/pin.py"), run_name="__main__")
    printed = capsys.readouterr().out
    assert "-\treturn 1;\n+\treturn 2;\n" in printed
    assert "wraps or replaces: edited, gone.\n" in printed
