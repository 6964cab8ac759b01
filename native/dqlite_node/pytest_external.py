"""Fixtures that make databases on the cluster of `DQLITE_TEST_URL`, and drop only those.

`pytest_plugin` loads this plugin if the variable is set. Its fixtures override those of that one.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pytest

from dqlite_dbapi import Client, Error, InterfaceError
from dqlite_dbapi.options.declaration import PATH_OPTIONS
from dqlite_dbapi.options.url import interpret, split_url
from dqlite_dbapi.util.redaction import shown_url
from dqlite_node.pytest_plugin import URL_VARIABLE, hide_credentials, unique_name, url_of

_UrlFactory = Callable[[str], str]  #: takes the name of a database


@pytest.fixture(scope="session")
def _dqlite_url_for(
    tmp_path_factory: pytest.TempPathFactory, pytestconfig: pytest.Config
) -> _UrlFactory:
    """Check the cluster once, so that not every test waits for one that is down."""
    try:
        addresses, options = _parse_url(os.environ.get(URL_VARIABLE, ""))
        for name in options.keys() & PATH_OPTIONS:  # tests may change the working directory
            options[name] = pytestconfig.invocation_params.dir / os.path.expanduser(options[name])
        url_for = partial(url_of, addresses, **hide_credentials(options, tmp_path_factory))
        _drop(url_for, unique_name())  # a user who may not do this would leave databases behind
    except Error as error:
        message = f"cannot make and drop databases at {URL_VARIABLE}: {error}"
        raise pytest.fail.Exception(message, pytrace=False) from None
    return url_for


@pytest.fixture
def dqlite_url(request: pytest.FixtureRequest, _dqlite_url_for: _UrlFactory) -> Iterator[str]:
    """URL of a new, empty database at `DQLITE_TEST_URL`, which is dropped after the test.

    If the test uses `dqlite_cluster`, the database is on those members.
    """
    if {"dqlite_cluster", "dqlite_session_cluster"}.intersection(request.fixturenames):
        yield request.getfixturevalue("dqlite_url")  # the fixture that this one overrides
    else:
        yield from _temporary_database(_dqlite_url_for)


@pytest.fixture(scope="session")
def dqlite_session_url(_dqlite_url_for: _UrlFactory) -> Iterator[str]:
    """URL of a new, empty database at `DQLITE_TEST_URL`, which is dropped after the session."""
    yield from _temporary_database(_dqlite_url_for)


def _temporary_database(url_for: _UrlFactory) -> Iterator[str]:
    database = unique_name()
    yield url_for(database)
    _drop(url_for, database)


def _drop(url_for: _UrlFactory, database: str) -> None:
    with Client(url_for(database)) as client:
        client.drop_database(database, missing_ok=True, force=True)


def _parse_url(url: str) -> tuple[list[str], dict[str, Any]]:
    """Return the addresses and options of a URL, but not its database.

    Raises InterfaceError if the URL is invalid, has no host, or has `tls_key_password`.
    """
    target = interpret(split_url(url)) if "://" in url else None
    # Without a host, SQLAlchemy would use DQLITE_URL, which may name the production cluster.
    if target is None or not target.addresses:
        raise InterfaceError(
            f"{shown_url(url)!r} is not a URL with a host", hint="write dqlite://host:port"
        )

    options = dict(target.options)
    if options.pop("mode", "").lower() == "ro":
        raise InterfaceError(
            "the URL has mode=ro, but tests create and drop databases",
            hint="name a cluster that they may write to",
        )
    options.pop("create", None)  # it is about the URL's own database, as is mode=rw
    if "tls_key_password" in options:
        raise InterfaceError(
            "pytest would print tls_key_password when a test fails",
            hint="give the tests a key without a password",
        )

    for name in ("timezone", "strict_migrations", "ilike"):
        if (value := getattr(target, name)) is not None:
            options[name] = value
    return target.addresses, options
