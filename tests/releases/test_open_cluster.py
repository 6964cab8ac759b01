"""An open cluster of 0.7.0 on three machines is upgraded and secured, while a program writes."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from dqlite_dbapi import AuthenticationError, OperationalError
from tests.releases.builds import release_of
from tests.releases.machines import MACHINES, Site
from tests.releases.marks import BUILD_TIMEOUT
from tests.support.logins import OLD, replace_secrets
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.root, BUILD_TIMEOUT]

#: The last release whose members started anywhere without a secret.
OPEN_ANYWHERE = release_of("0.7.0")


@pytest.fixture
def site(tmp_path, python_of):
    with ExitStack() as stack:
        yield Site(tmp_path, python_of(OPEN_ANYWHERE), stack)


def test_no_write_fails_from_the_refusal_to_the_secured_cluster(site, tmp_path):
    finish = site.writer("open", python=site.old)
    first = site.services[0]
    assert first.stop() == 0
    site.start(0)
    assert first.process.wait(60) == 1
    assert "DQLITE_INSECURE=1" in first.log()
    assert not site.is_ready(0, seconds=1)
    for number in MACHINES:
        site.restart(number, "DQLITE_INSECURE=1")

    secret = replace_secrets(tmp_path / "secret", "open", OLD)
    variable = f"DQLITE_SECRET_FILE={secret}"
    for number in MACHINES:
        site.restart(number, variable)
    replace_secrets(secret, OLD, "open")
    finish_secured = site.writer("secured", variable)
    finish()

    def is_closed():
        try:
            return not site.query("SELECT 1")
        except AuthenticationError:
            return True
        except OperationalError:  # the member has just closed the open connections
            return False

    replace_secrets(secret, OLD)
    wait_until(is_closed, 60, 0.1)
    finish_secured(secret=OLD)
