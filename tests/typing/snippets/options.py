"""The options of each entry point: a right call, a misspelt option, and a wrong type."""

import ssl
from pathlib import Path
from typing import assert_type

from dqlite_dbapi import Client, ConnectionPool, ConnectKeywords, Row, aio, connect
from dqlite_node import App, LocalCluster, Node

URL = "dqlite://db1:9001/app"
shared: ConnectKeywords = {"timeout": 3, "secret_file": Path("secret")}

connect(URL, **shared)
connect(URL, ssl=ssl.create_default_context(), check_same_thread=False)
connect(dir=Path("data"), cluster=["db1:9001"], member_options={"voters": 5})
connect(URL, timout=3)  # type: ignore[call-overload]
connect(URL, timeout=[3])  # type: ignore[call-overload]

ConnectionPool(URL, min_size=1, check=ConnectionPool.check_connection, **shared)
assert_type(ConnectionPool(URL, row_factory=Row, max_size=8), ConnectionPool[Row])
ConnectionPool(URL, max_sise=8)  # type: ignore[call-overload]
ConnectionPool(URL, row_factory=Row, max_size="8")  # type: ignore[call-overload]

Client(URL, **shared)
Client(URL, pasword="sesame")  # type: ignore[call-arg]
Client(URL, tls_ca=3)  # type: ignore[arg-type]

app = App("data", "db1:9001", voters=5, archive=Path("archive"), bind_address="0.0.0.0:9001")
App("data", archve="archive")  # type: ignore[call-arg]
App("data", cache_size="1 GB")  # type: ignore[arg-type]

app.connect("shop", row_factory=Row, **shared)
app.connect("shop", autocomit=True)  # type: ignore[call-arg]
app.client(timeout=3)
app.client(timeout=None)  # type: ignore[arg-type]

Node("db1:9001", "data", extensions=[Path("vec0.so")], failure_domain=1)
Node("db1:9001", "data", voters=3)  # type: ignore[call-arg]
Node("db1:9001", "data", network_latency_ms=0.5)  # type: ignore[arg-type]

LocalCluster(3, restart=1, secret_file="secret")
LocalCluster(3, restarts=1)  # type: ignore[call-arg]
LocalCluster(3, secret=b"sesame")  # type: ignore[arg-type]


async def with_asyncio() -> None:
    await aio.connect(URL, **shared)
    await aio.connect(URL, timout=3)  # type: ignore[call-overload]
    await aio.connect(URL, timeout=[3])  # type: ignore[call-overload]

    aio.AsyncConnectionPool(URL, check=aio.AsyncConnectionPool.check_connection)
    aio.AsyncConnectionPool(URL, max_sise=8)  # type: ignore[call-overload]
    aio.AsyncConnectionPool(URL, max_size="8")  # type: ignore[call-overload]

    aio.AsyncClient(URL, **shared)
    aio.AsyncClient(URL, pasword="sesame")  # type: ignore[call-arg]
    aio.AsyncClient(URL, tls_ca=3)  # type: ignore[arg-type]
