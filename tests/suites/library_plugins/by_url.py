"""pytest plugin: an engine for a SQLite file is one for a database of the member at SUITES_URL."""

import os
from functools import partial
from hashlib import sha256

import sqlalchemy
import sqlalchemy.ext.asyncio


def create(original, scheme, url, **options):
    url = sqlalchemy.make_url(url)
    if url.get_backend_name() == "sqlite" and url.database not in (None, "", ":memory:"):
        name = sha256(url.database.encode()).hexdigest()[:16]
        url = sqlalchemy.make_url(os.environ["SUITES_URL"]).set(drivername=scheme, database=name)
        options.pop("connect_args", None)  # they are sqlite3's
    return original(url, **options)


sqlalchemy.create_engine = partial(create, sqlalchemy.create_engine, "dqlite")
sqlalchemy.ext.asyncio.create_async_engine = partial(
    create, sqlalchemy.ext.asyncio.create_async_engine, "dqlite+aio"
)
