from __future__ import annotations

import dataclasses
import json
import logging
import ssl
import time
from datetime import timedelta
from pathlib import Path

import pytest
from cryptography import x509

from dqlite_dbapi import Client
from dqlite_dbapi.util.x509 import Link
from dqlite_node import LocalCluster, NodeError, NodeStartError
from dqlite_node.cli.certificates import issue, make_authority
from dqlite_node.gate.tls import Keyring, TLSFiles, load
from tests.support.certificates import HOSTS

pytestmark = pytest.mark.slow

ADDRESS = "127.0.0.1:9001"


def test_valid_member_certificate_loads_for_each_of_its_hosts(certificates):
    for address in (ADDRESS, "localhost:1", "[::1]:9001"):
        own = load(certificates.member(), address).own
        assert own.roles == {"member"}
        assert own.expires > time.time()


@pytest.mark.parametrize(
    "name",
    ["client", "operator", "elsewhere", "expired", "misnumbered", "other/member", "missing"],
)
def test_certificate_that_peers_would_reject_is_refused_with_a_hint(certificates, name):
    with pytest.raises(NodeStartError) as caught:
        load(certificates.member(name), ADDRESS)
    assert caught.value.address == ADDRESS
    assert caught.value.hint


def test_mismatched_key_and_certificate_are_refused(certificates):
    files = dataclasses.replace(certificates.member(), key=certificates.path("client.key"))
    with pytest.raises(NodeStartError):
        load(files, ADDRESS)


def test_certificate_may_match_server_name_instead_of_the_address(certificates):
    files = certificates.member("elsewhere", server_name="elsewhere.example")
    assert load(files, ADDRESS).own.holds("elsewhere.example")


@pytest.mark.parametrize("change", [{"default_role": "king"}, {"connections": 0}])
def test_invalid_tls_settings_are_refused(change):
    with pytest.raises(NodeError):
        TLSFiles("ca.pem", "own.pem", **change)


def test_relative_paths_are_resolved_at_construction(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    files = TLSFiles("ca.pem", "own.pem", "own.key")
    monkeypatch.chdir("/")
    assert files.ca == str(tmp_path / "ca.pem")


def test_tls_files_round_trip_through_json(certificates):
    files = certificates.member(server_name="x", key_password="secret", connections=7)
    assert TLSFiles.from_json(json.loads(json.dumps(dataclasses.asdict(files)))) == files
    assert TLSFiles.from_json(None) is None


def test_refresh_loads_valid_new_certificates_and_ignores_invalid_ones(
    certificates, tmp_path, own_log
):
    files = certificates.copy(tmp_path / "own")
    ring = Keyring(files, ADDRESS)
    first = ring.current
    ring.refresh()
    assert ring.current is first
    certificates.replace(tmp_path / "own", "expired")
    ring.refresh()
    assert ring.current is first
    assert [record.levelno for record in own_log.records] == [logging.ERROR]
    ring.refresh()
    assert len(own_log.records) == 1
    certificates.replace(tmp_path / "own", "ending")
    ring.refresh()
    assert ring.current.own.expires < first.own.expires
    current = ring.current
    ring.refresh(always=True)
    assert ring.current is not current


def test_not_yet_valid_certificate_is_loaded_once_it_becomes_valid(
    certificates, tmp_path, own_log, monkeypatch
):
    """The clock of the machine that has made it is ahead."""
    monkeypatch.setattr("dqlite_node.cli.certificates.CLOCK_SKEW", timedelta(seconds=-3))
    issue(certificates.directory, "soon", ["member"], hosts=HOSTS, ids=[3])
    ring = Keyring(certificates.copy(tmp_path / "own"), ADDRESS)
    certificates.replace(tmp_path / "own", "soon")
    deadline = time.monotonic() + 10
    while ring.current.own.ids != {3}:
        assert time.monotonic() < deadline
        ring.refresh()
        time.sleep(0.1)
    assert len(own_log.records) <= 1


def test_old_certificate_stays_in_use_while_the_key_file_is_missing(certificates, tmp_path):
    files = certificates.copy(tmp_path / "own")
    ring = Keyring(files, ADDRESS)
    first = ring.current
    (tmp_path / "own" / "own.key").unlink()
    ring.refresh()
    assert ring.current is first
    certificates.replace(tmp_path / "own", "numbered")
    ring.refresh()
    assert ring.current.own.ids == {2}


@pytest.mark.parametrize(("name", "warnings"), [("member", 0), ("ending", 1)])
def test_expiring_certificate_warns_once(certificates, own_log, name, warnings):
    ring = Keyring(certificates.member(name), ADDRESS)
    ring.warn_of_expiry()
    ring.warn_of_expiry()
    assert [record.levelno for record in own_log.records] == [logging.WARNING] * warnings


@pytest.mark.slow
def test_expiring_ca_is_reported_in_the_log_and_in_health(tmp_path, own_log):
    authority, _ = make_authority(tmp_path / "pki", days=3)
    files = TLSFiles(authority.cert, *issue(tmp_path / "pki", "own", ["member"], hosts=HOSTS))
    Keyring(files, ADDRESS).warn_of_expiry()
    assert "expires in 2 days" in own_log.text
    with (
        LocalCluster(1, tls=files) as cluster,
        Client(cluster.addresses, **files.client_options) as client,
    ):
        health = client.health(10)
    assert 2.9 < health.members[0].certificate_days < 3
    assert [each for each in health.warnings if "or its authority, expires in 3 days" in each]


@pytest.mark.parametrize("days", [1, 40 * 365])  # from 2050 on, years have four digits
def test_public_key_and_expiry_are_parsed_from_a_certificate(tmp_path, days):
    pem = make_authority(tmp_path, days=days)[0].cert.read_text()
    link, known = (
        Link.from_der(ssl.PEM_cert_to_DER_cert(pem)),
        x509.load_pem_x509_certificate(pem.encode()),
    )
    assert link.expires == known.not_valid_after_utc.timestamp()
    assert link.key.endswith(known.public_key().public_numbers().y.to_bytes(32, "big"))


def test_ca_folder_loads_only_files_with_hashed_names(certificates, tmp_path):
    (tmp_path / "0123abcd.0").write_text(Path(certificates.path("ca.pem")).read_text())
    (tmp_path / "unused.pem").write_text(Path(certificates.path("other/ca.pem")).read_text())
    found = dataclasses.replace(certificates.member(), ca=tmp_path).authorities()
    assert found == certificates.member().authorities() != {}
