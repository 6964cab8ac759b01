"""The options for TLS: what they make, what they refuse, and the secret that they keep."""

from __future__ import annotations

import base64
import ssl
import traceback
from pathlib import Path
from types import SimpleNamespace

import pytest
from cryptography.hazmat.primitives import serialization

import dqlite_dbapi
from dqlite_dbapi import InterfaceError
from dqlite_dbapi.options import parse
from dqlite_dbapi.tls import from_options, tls_context
from tests.support.tlsproxy import Authority

SECRET = "the-password-of-the-key"


@pytest.fixture(scope="module")
def authority():
    return Authority()


@pytest.fixture
def ca(authority, tmp_path):
    return authority.write(tmp_path)


def test_no_option_means_no_tls():
    assert from_options(parse("m:1")) is None
    assert from_options(parse("m:1", ssl=False)) is None


@pytest.mark.parametrize("switch", [{"ssl": True}, {"tls_server_name": "name"}])
def test_default_context_verifies_certificate_and_host_name(switch):
    tls = from_options(parse("m:1", **switch))
    assert tls.context.verify_mode == ssl.CERT_REQUIRED
    assert tls.context.check_hostname
    assert tls.context.minimum_version == ssl.TLSVersion.TLSv1_2


@pytest.mark.parametrize(
    ("address", "shared", "expected"),
    [
        ("host.example:9001", None, "host.example"),
        ("[::1]:9001", None, "::1"),
        ("10.0.0.1:9001", "name", "name"),
        ("@abstract", "name", "name"),
    ],
)
def test_expected_name_is_tls_server_name_or_else_the_host(address, shared, expected):
    tls = from_options(parse(address, ssl=True, tls_server_name=shared))
    assert tls.name_for(address) == expected


def unverified():
    context = ssl.create_default_context()
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def nameless():
    context = ssl.create_default_context()
    context.check_hostname = False
    return context


def ancient():
    context = ssl.create_default_context()
    with pytest.warns(DeprecationWarning, match="TLSv1_1"):
        context.minimum_version = ssl.TLSVersion.TLSv1_1
    return context


@pytest.mark.parametrize(
    "context",
    [unverified, nameless, ancient, lambda: ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), object],
)
def test_a_context_that_does_not_verify_is_refused(context):
    with pytest.raises(InterfaceError):
        from_options(parse("m:1", ssl=context()))


@pytest.mark.parametrize("oldest", ["MINIMUM_SUPPORTED", "TLSv1_3", "MAXIMUM_SUPPORTED"])
def test_context_without_an_explicit_old_tls_version_is_accepted(oldest):
    context = ssl.create_default_context()
    context.minimum_version = ssl.TLSVersion[oldest]
    assert from_options(parse("m:1", ssl=context)).context is context


@pytest.mark.parametrize(
    "options",
    [
        {"ssl": False, "tls_ca": "ca.pem"},
        {"ssl": ssl.create_default_context(), "tls_ca": "ca.pem"},
        {"tls_key": "key.pem"},
        {"tls_key_password": SECRET},
    ],
)
def test_contradictory_tls_options_are_refused(options):
    with pytest.raises(InterfaceError):
        from_options(parse("m:1", **options))


@pytest.mark.parametrize("option", ["tls_ca", "tls_cert", "tls_key"])
@pytest.mark.parametrize("content", [None, "this is no certificate"])
def test_error_names_the_missing_or_invalid_pem_file(option, content, authority, ca, tmp_path):
    bad = tmp_path / "bad.pem"
    if content is not None:
        bad.write_text(content)
    files = authority.client(tmp_path)
    options = {"tls_ca": ca, "tls_cert": files.cert, "tls_key": files.key, option: str(bad)}
    with pytest.raises(InterfaceError) as caught:
        from_options(parse("m:1", **options))
    assert str(bad) in str(caught.value)


def test_certificate_and_key_may_share_a_file(authority, ca, tmp_path):
    files = authority.client(tmp_path)
    both = tmp_path / "both.pem"
    both.write_bytes(Path(files.cert).read_bytes() + Path(files.key).read_bytes())
    assert tls_context(ca=ca, cert=both).get_ca_certs()


@pytest.fixture
def encrypted(authority, tmp_path):
    """A client's files with an encrypted key."""
    files = authority.client(tmp_path)
    path = Path(files.key)
    key = serialization.load_pem_private_key(path.read_bytes(), None)
    cipher = serialization.BestAvailableEncryption(SECRET.encode())
    form = (serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8)
    path.write_bytes(key.private_bytes(*form, cipher))
    return {"tls_cert": files.cert, "tls_key": files.key}


def test_encrypted_key_needs_the_right_password(encrypted, ca):
    assert from_options(parse("m:1", tls_ca=ca, tls_key_password=SECRET, **encrypted)) is not None
    for password in ({}, {"tls_key_password": "wrong"}):
        with pytest.raises(InterfaceError) as caught:
            from_options(parse("m:1", tls_ca=ca, **encrypted, **password))
        assert encrypted["tls_key"] in str(caught.value)


def test_the_password_is_shown_nowhere(encrypted, ca, tmp_path, caplog):
    options = {"tls_ca": ca, "tls_key_password": SECRET, **encrypted, "connect_timeout": 0.2}
    parsed = parse("127.0.0.1:1", **options)
    tls = from_options(parsed)
    shown = [repr(parsed), str(parsed), repr(tls), str(tls)]
    failing = [
        lambda: dqlite_dbapi.connect("127.0.0.1:1", **options),
        lambda: from_options(parse("m:1", **{**options, "tls_key": str(tmp_path / "none")})),
        lambda: from_options(parse("m:1", **{**options, "tls_cert": encrypted["tls_key"]})),
        lambda: parse("m:1", **{**options, "timeout": "soon"}),
    ]
    for action in failing:
        with pytest.raises(dqlite_dbapi.Error) as caught:
            action()
        shown += [repr(caught.value), *traceback.format_exception(caught.value)]
    assert SECRET not in "".join(shown) + caplog.text


def test_an_unusable_key_is_reported(authority, encrypted, ca, tmp_path):
    """OpenSSL itself only says "PEM lib" for each of them."""
    (tmp_path / "other").mkdir()
    other = authority.client(tmp_path / "other")
    cert = encrypted["tls_cert"]
    for options, said in (
        ({**encrypted, "tls_key_password": "wrong"}, "tls_key_password is wrong"),
        ({"tls_cert": cert}, "has no private key"),
        ({"tls_cert": cert, "tls_key": other.key}, "does not belong to the certificate"),
    ):
        with pytest.raises(InterfaceError) as caught:
            from_options(parse("m:1", tls_ca=ca, **options))
        assert said in str(caught.value)


def _der(pem):
    return base64.b64decode(pem.split(b"-----")[2])


@pytest.mark.parametrize("option", ["tls_ca", "tls_cert", "tls_key"])
@pytest.mark.parametrize(
    ("change", "said"),
    [
        (_der, "DER"),
        (lambda pem: pem.decode().encode("utf-16"), "UTF-16"),
        (lambda pem: pem.replace(b"\n", b"\\n"), "joined lines"),
        (lambda pem: b"  " + pem.replace(b"\n", b"\n  "), "indented"),
        (lambda pem: b"", "has no "),
    ],
)
def test_a_file_in_another_format_is_reported(authority, ca, tmp_path, option, change, said):
    files = authority.client(tmp_path)
    options = {"tls_ca": ca, "tls_cert": files.cert, "tls_key": files.key}
    other = tmp_path / "other.pem"
    other.write_bytes(change(Path(options[option]).read_bytes()))
    with pytest.raises(InterfaceError, match=said) as caught:
        tls_context(**{name[4:]: path for name, path in {**options, option: other}.items()})
    assert str(other) in caught.value.message


def test_system_trust_store_is_cached_for_a_minute(monkeypatch, ca):
    def context_at(seconds):
        monkeypatch.setattr("dqlite_dbapi.tls.time", SimpleNamespace(monotonic=lambda: seconds))
        return from_options(parse("m:1", ssl=True)).context

    first = context_at(0)
    assert context_at(59) is first
    assert context_at(60) is not first
    monkeypatch.setenv("SSL_CERT_FILE", ca)
    assert context_at(0) is not first
