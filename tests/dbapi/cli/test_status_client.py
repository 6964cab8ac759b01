"""The client of `serve-status` keeps its connections, and still sees what changes."""

from __future__ import annotations

from types import SimpleNamespace
from urllib.parse import urlencode

import pytest

from dqlite_dbapi.cli.status_server.client import MAX_AGE, StatusClient
from dqlite_dbapi.network import dialing
from dqlite_dbapi.options import parse
from dqlite_node import LocalCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
PATIENCE = 30.0


@pytest.fixture
def site(certificates, tmp_path, monkeypatch):
    """A member whose certificate ends in a week, a client, its clock, and what it has dialled."""
    site = SimpleNamespace(now=0.0, dialled=[])
    connect = dialing.connect

    def counting(address, *arguments):
        site.dialled.append(address)
        return connect(address, *arguments)

    with LocalCluster(1, tls=certificates.copy(tmp_path / "pki", "ending")) as site.cluster:
        (site.address,) = site.cluster.addresses
        url = parse(f"dqlite://{site.address}/main?{urlencode(certificates.options())}")
        monkeypatch.setattr(dialing, "connect", counting)
        with StatusClient(url, lambda: site.now) as site.client:
            yield site


def check(site, database=None):
    """Ask what one check of the server asks; return the member's health."""
    health = site.client.health(PATIENCE, database=database)
    site.client.inspect(site.address)
    site.client.databases(site.address)
    assert health.confirmed is (True if database else None)
    return health.members[0]


def logins(site, checks, database=None):
    site.dialled.clear()
    for _ in range(checks):
        check(site, database)
    return site.dialled.count(site.address)


def test_checks_share_one_connection_until_it_is_old(site):
    check(site)
    assert logins(site, 5) == 0
    assert logins(site, 5, "main") == 5  # only the read opens a database
    site.now += MAX_AGE
    assert logins(site, 5) == 1


def test_certificate_days_count_down_and_follow_a_renewal(site, certificates, tmp_path):
    first, second, third = (check(site).certificate_days for _ in range(3))
    assert 7 > first > second > third > 6.9

    def is_renewed():
        site.now += MAX_AGE
        return check(site).certificate_days > 364

    certificates.replace(tmp_path / "pki", "member")
    site.cluster.members[0].reload_tls()
    wait_until(is_renewed)
    assert 364 < check(site).certificate_days < 366


def test_reused_connection_notices_a_member_stop_and_restart(site, certificates, tmp_path):
    check(site)
    site.cluster.kill(0)
    (down,) = site.client.health(PATIENCE).members
    assert (down.reachable, down.certificate_days) == (False, None)

    certificates.replace(tmp_path / "pki", "member")
    site.cluster.heal()
    assert 364 < check(site).certificate_days < 366
