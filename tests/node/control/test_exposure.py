"""A member does not start if other machines, or readers of its keys, could get at its data."""

from __future__ import annotations

import secrets
import shutil
import subprocess
import tempfile
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from sqlalchemy import create_engine, exc

from dqlite_dbapi import Error, OperationalError, connect
from dqlite_node import App, NodeError, NodeStartError
from tests.support.logins import OLD

pytestmark = pytest.mark.slow

REMEDIES = r"has no secret.*DQLITE_SECRET_FILE.*insecure \(--insecure, DQLITE_INSECURE=1\)"


@pytest.fixture
def public():
    """A folder that all users can enter, unlike `tmp_path`."""
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        Path(folder).chmod(0o755)
        yield Path(folder)


def key_in(folder, mode):
    file = folder / "key"
    file.write_text(secrets.token_hex(32))
    file.chmod(mode)
    return file


@pytest.mark.parametrize("bind", ["0.0.0.0:9001", "[::]:9001", "db1.invalid:9001"])
def test_open_member_does_not_start_beyond_loopback(make_node, tmp_path, bind):
    with pytest.raises(NodeStartError, match=REMEDIES):
        make_node(bind_address=bind).start()
    assert not (tmp_path / "member").exists()


def test_address_counts_unless_there_is_a_bind_address(make_node, port, tmp_path):
    with pytest.raises(NodeStartError, match=REMEDIES):
        App(tmp_path / "app", f"db1.invalid:{port}").start()
    with make_node(f"localhost:{port}") as node:
        node.stop()
        node.set_bind_address(f"0.0.0.0:{port}")
        with pytest.raises(NodeStartError, match=REMEDIES):
            node.start()


def test_service_exits_unless_it_has_the_flag(managers, port):
    (service,) = managers(1)
    words = (f"127.0.0.1:{port}", "--bind", f"0.0.0.0:{port}")
    service.start(*words)
    assert service.process.wait(60) == 1
    assert "--insecure" in service.log()
    service.start(*words, "--insecure")
    service.wait_for("READY=1")
    assert service.stop() == 0


@pytest.mark.parametrize("way", ["variable", "option", "secret"])
def test_url_with_dir_needs_a_secret_or_insecure(port, tmp_path, monkeypatch, way):
    url = f"dqlite:///shop?dir={tmp_path}&address=127.0.0.1:{port}&bind_address=0.0.0.0:{port}"
    with pytest.raises(OperationalError, match=REMEDIES):
        connect(url)
    options = {"member_options": {"insecure": True}} if way == "option" else {}
    if way == "variable":
        monkeypatch.setenv("DQLITE_INSECURE", "1")
    elif way == "secret":
        monkeypatch.setenv("DQLITE_SECRET", OLD)
    with closing(connect(url, **options)) as connection:
        assert connection.execute("SELECT 7").fetchone() == (7,)


@pytest.mark.parametrize("name", ["secret", "secret_file"])
def test_empty_secret_opens_no_member(make_node, port, tmp_path, monkeypatch, name):
    url = f"dqlite:///shop?dir={tmp_path}&address=127.0.0.1:{port}&bind_address=0.0.0.0:{port}"
    with pytest.raises(Error, match="secret"):
        connect(f"{url}&{name}=")
    engine = create_engine(f"{url}&{name}=")  # SQLAlchemy drops the empty value
    with pytest.raises(exc.OperationalError, match=REMEDIES):
        engine.connect()
    engine.dispose()
    with pytest.raises(NodeError, match="secret"):
        make_node(insecure=True, **{name: ""})
    monkeypatch.setenv(f"DQLITE_{name.upper()}", "")
    with pytest.raises(NodeError, match="empty"):
        make_node(insecure=True)


@pytest.mark.parametrize(("value", "error"), [("", REMEDIES), ("0", REMEDIES), ("no", "1 or 0")])
def test_only_1_in_the_variable_lifts_the_rule(make_node, port, monkeypatch, value, error):
    monkeypatch.setenv("DQLITE_INSECURE", value)
    with pytest.raises(NodeStartError, match=error):
        make_node(bind_address=f"0.0.0.0:{port}").start()


def test_insecure_does_not_open_a_secured_member(make_node):
    with make_node(secret=OLD, insecure=True) as node, pytest.raises(Error, match="login"):
        connect(node.address, "shop")
    with pytest.raises(NodeStartError, match="secret"):
        make_node(insecure=True).start()


@pytest.mark.parametrize("name", ["secret_file", "archive_key"])
def test_key_that_all_users_can_read_is_refused(make_node, public, tmp_path, name):
    file = key_in(public, 0o644)
    (link := tmp_path / "link").symlink_to(file)
    options = {"archive": tmp_path / "archive", name: link}
    with pytest.raises(NodeStartError, match="all users of this machine can read") as caught:
        make_node(**options).start()
    with make_node(insecure=True, **options):
        pass
    subprocess.run(["sh", "-c", caught.value.hint.split("`")[1]], check=True)
    with make_node(**options):
        assert file.stat().st_mode & 0o777 == 0o640


def test_key_in_a_private_folder_may_have_any_mode(make_node, public):
    public.chmod(0o750)
    with make_node(secret_file=key_in(public, 0o644)) as node:
        assert node.is_running


def test_public_tls_key_is_refused_unless_it_is_encrypted(make_node, public, certificates):
    files = certificates.member()
    key = Path(shutil.copy(files.key or files.cert, public))
    key.chmod(0o644)
    files = replace(files, key=str(key), key_password=OLD)
    with pytest.raises(NodeStartError, match="all users of this machine can read"):
        make_node(tls=files).start()

    form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    plain = serialization.load_pem_private_key(key.read_bytes(), None)
    key.write_bytes(plain.private_bytes(*form, serialization.BestAvailableEncryption(OLD.encode())))
    with make_node(tls=files) as node:
        assert node.is_running
