"""A client on Windows logs in to members that have a secret."""

from __future__ import annotations

import asyncio
from contextlib import closing

import pytest

import dqlite_dbapi
import dqlite_dbapi.aio
from dqlite_node import LocalCluster
from tests.support.logins import OLD

pytestmark = pytest.mark.windows


def test_login_accepts_secret_and_password_files_with_crlf(tmp_path):
    secret, password = tmp_path / "secret", tmp_path / "password"
    secret.write_text(f"{OLD}\n", newline="\r\n")
    login = {"user": "web", "password_file": password, "autocommit": True}

    async def read(addresses):
        connection = await dqlite_dbapi.aio.connect(addresses, **login)
        try:
            return await (await connection.execute("SELECT x FROM t")).fetchall()
        finally:
            await connection.close()

    with LocalCluster(1, secret=OLD) as cluster:
        with dqlite_dbapi.Client(cluster.addresses, secret_file=secret) as client:
            password.write_text(f"{client.add_user('web')}\n", newline="\r\n")
        with closing(dqlite_dbapi.connect(cluster.addresses, **login)) as connection:
            connection.execute("CREATE TABLE t AS SELECT 7 AS x")
        assert asyncio.run(read(cluster.addresses)) == [(7,)]
        with pytest.raises(dqlite_dbapi.AuthenticationError):
            dqlite_dbapi.connect(cluster.addresses, user="web", password="wrong")
