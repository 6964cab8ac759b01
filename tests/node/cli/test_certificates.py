from __future__ import annotations

import datetime
import ssl
import stat
import sys

import pytest
from click.testing import CliRunner
from cryptography import x509

from dqlite_node import NodeError
from dqlite_node.cli.certificates import certs as command
from dqlite_node.cli.certificates import issue, make_authority, pair_in
from dqlite_node.gate.tls import Certificate, TLSFiles, load

pytestmark = [pytest.mark.slow, pytest.mark.oldest]


def files(directory, name):
    pair = pair_in(directory, name)
    return TLSFiles(str(directory / "ca.pem"), str(pair.cert), str(pair.key))


def run(*arguments):
    return CliRunner().invoke(command, [str(each) for each in arguments])


def test_command_creates_a_ca_and_private_key_pairs_for_all_roles(tmp_path):
    directory = tmp_path / "pki"
    done = run(
        directory, "--member", "10.0.0.1,db1.example", "--member", "::1", "--client", "app",
        "--backup", "nightly", "--operator", "admin", "--days", 30,
    )  # fmt: skip
    assert done.exit_code == 0, done.output
    made = sorted(path.name for path in directory.iterdir())
    names = ["10.0.0.1", "_1", "admin", "app", "ca", "nightly"]
    assert made == sorted(f"{name}.{kind}" for name in names for kind in ("pem", "key"))
    assert {stat.S_IMODE(path.stat().st_mode) for path in directory.iterdir()} == {0o600}
    assert stat.S_IMODE(directory.stat().st_mode) == 0o700
    for host in ("10.0.0.1", "db1.example"):
        own = load(files(directory, "10.0.0.1"), f"{host}:9001").own
        assert own.roles == {"member"}
        assert own.hosts == {"10.0.0.1", "db1.example"}
    assert load(files(directory, "::1"), "[::1]:9001").own.holds("::1")


def test_pairs_can_be_added_and_renewed_and_are_not_overwritten(tmp_path):
    assert run(tmp_path, "--client", "one").exit_code == 0
    before = (tmp_path / "ca.pem").read_bytes(), (tmp_path / "one.pem").read_bytes()
    assert run(tmp_path, "--client", "two").exit_code == 0
    assert run(tmp_path, "--client", "one").exit_code == 1
    assert ((tmp_path / "ca.pem").read_bytes(), (tmp_path / "one.pem").read_bytes()) == before
    assert run(tmp_path, "--client", "one", "--renew").exit_code == 0
    assert (tmp_path / "ca.pem").read_bytes() == before[0]
    assert (tmp_path / "one.pem").read_bytes() != before[1]


def test_a_machine_whose_clock_is_behind_can_use_a_new_pair(tmp_path):
    run(tmp_path, "--client", "app")
    for name in ("ca", "app"):
        certificate = x509.load_pem_x509_certificate(pair_in(tmp_path, name).cert.read_bytes())
        behind = datetime.datetime.now(datetime.UTC) - datetime.timedelta(hours=23)
        assert certificate.not_valid_before_utc < behind


@pytest.mark.parametrize("name", ["app", "nightly", "admin"])
def test_a_client_cannot_pose_as_a_member(tmp_path, name):
    run(tmp_path, "--client", "app", "--backup", "nightly", "--operator", "admin")
    with pytest.raises(NodeError):
        load(files(tmp_path, name), "127.0.0.1:9001")


def test_ids_are_in_the_certificate(tmp_path):
    assert run(tmp_path, "--member", "localhost", "--id", 3, "--id", 5).exit_code == 0
    assert load(files(tmp_path, "localhost"), "localhost:1").own.ids == {3, 5}


@pytest.mark.parametrize(("role", "warns"), [("--client", True), ("--member", False)])
def test_id_without_a_member_prints_a_warning(tmp_path, role, warns):
    done = run(tmp_path, role, "localhost", "--id", 3)
    assert done.exit_code == 0
    assert ("--id has no effect" in done.output) == warns


@pytest.mark.parametrize(
    "arguments", [["--member", ","], ["--member", "bücher"], ["--client", "ca"]]
)
def test_invalid_arguments_exit_with_an_error_and_no_traceback(tmp_path, arguments):
    done = run(tmp_path, *arguments)
    assert done.exit_code == 1
    assert isinstance(done.exception, SystemExit)


@pytest.mark.parametrize("wrong", [("--days", 0), ("--days", 10**9), ("--id", 0)])
def test_invalid_renewal_keeps_the_existing_certificate(tmp_path, wrong):
    run(tmp_path, "--member", "localhost")
    before = (tmp_path / "localhost.pem").read_bytes()
    done = run(tmp_path, "--member", "localhost", "--renew", *wrong)
    assert isinstance(done.exception, SystemExit)
    assert (tmp_path / "localhost.pem").read_bytes() == before


@pytest.mark.parametrize(("roles", "hosts"), [([], ["h"]), (["king"], ["h"]), (["member"], [])])
def test_certificate_with_invalid_roles_is_not_issued(tmp_path, roles, hosts):
    make_authority(tmp_path)
    with pytest.raises(NodeError):
        issue(tmp_path, "x", roles, hosts=hosts)


def test_ca_without_its_key_is_refused(tmp_path):
    make_authority(tmp_path)
    (tmp_path / "ca.key").unlink()
    with pytest.raises(NodeError) as caught:
        make_authority(tmp_path)
    assert caught.value.hint
    with pytest.raises(NodeError):
        issue(tmp_path, "x", ["client"])


def test_missing_cryptography_package_gives_an_install_hint(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "cryptography", None)
    with pytest.raises(NodeError) as caught:
        make_authority(tmp_path)
    assert "pip install" in caught.value.hint
    assert run(tmp_path).exit_code == 1


def test_key_password_is_not_in_the_repr(tmp_path):
    shown = repr(TLSFiles("ca", "cert", "key", key_password="secret"))
    assert "secret" not in shown


def test_third_party_certificate_is_parsed_and_unknown_roles_give_no_rights():
    decoded = {
        "subjectAltName": (("DNS", "*.Example.org"), ("URI", "dqlite://role/king"), ("URI", "x:y")),
        "notAfter": "Jan  5 09:34:43 2030 GMT",
    }
    found = Certificate.from_peer(decoded)
    assert not found.roles
    assert not found.identity.rights
    assert not Certificate.from_peer(decoded, "client").roles
    assert Certificate.from_peer({}, "client").roles == {"client"}
    assert found.holds("db1.example.org")
    assert not found.holds("a.b.example.org")
    assert not found.holds("example.org")
    assert found.expires == ssl.cert_time_to_seconds(decoded["notAfter"])
