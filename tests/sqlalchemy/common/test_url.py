"""How a URL becomes the driver's arguments, for all four names."""

from __future__ import annotations

import asyncio
import random
import re
from urllib.parse import quote

import pytest
from sqlalchemy import create_engine, make_url, text
from sqlalchemy.exc import ArgumentError
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.pool import AsyncAdaptedQueuePool, QueuePool

from dqlite_dbapi import InterfaceError, parse_options
from dqlite_dbapi.drop_in.link_files import find_database
from dqlite_dbapi.options.parser import FOR_SQLITE
from sqlalchemy_dqlite.common.url import read_url

pytestmark = pytest.mark.versions

A, B, C = "h1:9001", "h2:9002", "h3:9003"
AB = [A, B]
SCHEMES = {
    "dqlite": ("dqlite", "dbapi", QueuePool),
    "dqlite+dbapi": ("dqlite", "dbapi", QueuePool),
    "dqlite+aio": ("dqlite", "aio", AsyncAdaptedQueuePool),
    "sqlite+dqlite": ("sqlite", "dqlite", QueuePool),
    "sqlite+aiodqlite": ("sqlite", "aiodqlite", AsyncAdaptedQueuePool),
}


def arguments(url):
    url = make_url(url)
    positional, options = url.get_dialect()().create_connect_args(url)
    assert positional == []
    assert options.pop(FOR_SQLITE) == url.drivername.startswith("sqlite")
    return options


@pytest.mark.parametrize("scheme", ["dqlite", "sqlite+aiodqlite"])
@pytest.mark.parametrize(
    ("rest", "expected"),
    [
        (f"{A}/db?host={B}&host={C}", {"target": [A, B, C], "database": "db"}),
        (f"{A}/db?host={B}", {"target": AB, "database": "db"}),
        (f"/db?host={A}&host={B}", {"target": AB, "database": "db"}),
        (f"/db?host={A},{B}", {"target": AB, "database": "db"}),
        (f"[{A},{B}]/db", {"target": AB, "database": "db"}),
        (f"[{A}]/db", {"target": [A], "database": "db"}),
        ("[[::1]:9001,[::2]:9002]/db", {"target": ["[::1]:9001", "[::2]:9002"], "database": "db"}),
        ("h1,h2:9001/db", {"target": ["h1:9001", "h2:9001"], "database": "db"}),
        (f"{A}/db", {"target": [A], "database": "db"}),
        (f"{A}/db \n", {"target": [A], "database": "db"}),
        ("h1/db", {"target": ["h1"], "database": "db"}),
        ("[::1]:9001/db", {"target": ["[::1]:9001"], "database": "db"}),
        ("[fe80::1]/db", {"target": ["[fe80::1]"], "database": "db"}),
        (f"{A}/db?host=[::1]:9002", {"target": [A, "[::1]:9002"], "database": "db"}),
        ("/db?host=@socket", {"target": ["@socket"], "database": "db"}),
        ("/db", {"database": "db"}),
        (f"{A}/db?check_same_thread=False&cached_statements=9", {"target": [A], "database": "db"}),
        ("", {}),
        (f"{A}?database=db", {"target": [A], "database": "db"}),
        (f"{A}/db?database=db", {"target": [A], "database": "db"}),
        (f"{A}?timeout=5&begin=immediate&autocommit=yes", {
            "target": [A], "timeout": 5.0, "begin": "immediate", "autocommit": True,
        }),
        (f"{A}?consistency=stale&staleness=2.5", {
            "target": [A], "consistency": "stale", "staleness": 2.5,
        }),
    ],
)  # fmt: skip
def test_each_url_form_yields_the_expected_connect_arguments(scheme, rest, expected):
    url = f"{scheme}://{rest}"
    assert arguments(url) == expected
    assert arguments(make_url(url).render_as_string()) == expected


@pytest.mark.parametrize(
    "rest",
    [
        "user:se@cret@h1:9001/db",
        "h1/db?busy_timeot=1",
        "h1/db?timeout=soon",
        "h1/db?timeout=1&timeout=2",
        "h1/db?begin=later",
        "h1/db?events=print",
        "h1/:memory:",
        "h1/db/",
        "h1/db?database=other",
        "h1/db?target=h2",
        "h1:9001/db?host=@socket",
        "h1/db&timeout=1",
        "h1/db?host=h2:port",
    ],
)
def test_create_engine_refuses_an_invalid_url(rest):
    with pytest.raises(ArgumentError):
        create_engine(f"dqlite://{rest}")


def test_unknown_option_error_suggests_the_closest_name():
    with pytest.raises(ArgumentError) as caught:
        create_engine("dqlite://h1/db?busy_timeot=1")
    assert "busy_timeout" in str(caught.value)


def test_sqlalchemy_cannot_parse_comma_separated_hosts_with_ports():
    with pytest.raises((ValueError, ArgumentError), match="9001,h2:9002"):  # by the version
        make_url(f"dqlite://{A},{B}/db")


def test_foreign_keys_option_wins_over_the_default():
    url = make_url("dqlite://h1/db?foreign_keys=true")
    _, options = url.get_dialect()().create_connect_args(url)
    assert options["foreign_keys"] is True


@pytest.mark.parametrize("scheme", SCHEMES)
def test_each_scheme_has_the_expected_dialect_driver_and_pool(scheme):
    name, driver, pool = SCHEMES[scheme]
    engine = create_engine(f"{scheme}://h1/db")
    assert (engine.name, engine.driver) == (name, driver)
    assert engine.dialect.is_dqlite
    assert isinstance(engine.pool, pool)


@pytest.mark.parametrize("form", ["[{}]/{}", "/{1}?host={0}"])
def test_bracketed_and_query_string_host_lists_connect(scheme, create, cluster, database, form):
    engine = create(f"{scheme}://" + form.format(",".join(cluster.addresses), database))
    with engine.connect() as connection:
        assert connection.scalar(text("SELECT 42")) == 42


def test_url_without_a_host_uses_the_dqlite_cluster_variable(
    scheme, create, cluster, database, monkeypatch
):
    monkeypatch.delenv("DQLITE_URL", raising=False)
    monkeypatch.setenv("DQLITE_CLUSTER", ",".join(cluster.addresses))
    with create(f"{scheme}:///{database}").connect() as connection:
        assert connection.scalar(text("SELECT 42")) == 42


@pytest.mark.parametrize("spelling", ["dqlite", "dqlite+dbapi", "sqlite+dqlite"])
def test_same_url_works_for_sync_and_async_engines(spelling, single, url_for):
    url = url_for(single.addresses, spelling)
    blocking = create_engine(url)
    with blocking.begin() as connection:
        connection.execute(text("CREATE TABLE t AS SELECT 42"))
    blocking.dispose()

    async def read():
        engine = create_async_engine(url)
        async with engine.connect() as connection:
            value = await connection.scalar(text("SELECT * FROM t"))
        await engine.dispose()
        return value, engine.name, type(engine.pool)

    assert asyncio.run(read()) == (42, blocking.name, AsyncAdaptedQueuePool)


# -- the driver and the dialects agree


def readings(url):
    """Return the options that the driver and a dialect make of a URL; None for a refusal."""
    try:
        driver = parse_options(url)
    except InterfaceError:
        driver = None
    try:
        split = make_url(url)
    except ValueError, ArgumentError:  # several ports
        return driver, None
    try:
        return driver, parse_options(**read_url(split)[0])
    except ArgumentError, InterfaceError:
        return driver, None


def random_url(rng):
    """Return the pieces of a valid URL, and the options that it stands for."""
    addresses = rng.sample([A, B, C, "10.0.0.1:9", "[::1]:9004"], rng.randrange(4))
    database = rng.choice(["", "main", "shop", "app.db", "a/b", "bücher", "a+b"])
    odd = "".join(rng.choices("a:/?@&=%+#, é", k=6))
    choices = {
        "timeout": rng.choice([30, 2.5]), "keepalive": 15, "foreign_keys": rng.random() < 0.5,
        "begin": "IMMEDIATE", "isolation_level": "none", "staleness": "inf", "create": "no",
        "check_same_thread": False,
    }  # fmt: skip
    options = dict(rng.sample(list(choices.items()), rng.randrange(4)))
    if not addresses:
        options |= {"dir": odd, "address": A, "cluster": f"{A},{B}", "secret_file": odd}
    query = [f"{name}={quote(str(value))}" for name, value in options.items()]
    query += rng.sample(["timezone=utc", f"database={quote(database) or 'main'}"], rng.randrange(3))
    login = ""
    if addresses and rng.random() < 0.5:
        options |= {"user": "ann@home", "password": odd}
        login = f"ann%40home:{quote(odd, safe='')}@"
    count = rng.randint(0, len(addresses))
    hosts = ",".join(addresses[:count])
    if count > 1 or (count and rng.random() < 0.3):
        hosts = f"[{hosts}]"
    query += [f"host={each}" for each in addresses[count:]]
    path = f"/{database}" if database else rng.choice(["", "/"])
    pieces = [f"{rng.choice(list(SCHEMES))}://", login, hosts, path, "?" + "&".join(query)]
    return pieces, parse_options(addresses or None, database, **options)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_driver_and_dialect_parse_random_urls_identically(seed):
    rng = random.Random(seed)
    for _ in range(500):
        pieces, expected = random_url(rng)
        url = "".join(pieces)
        driver, dialect = readings(url)
        assert driver == dialect == expected, url
        assert driver.given == dialect.given, url
        assert find_database(url) == url


#: What may be added to each piece of a URL, by the number of the piece.
MISTAKES = {
    1: ["bob@", "bob:p/w@", "bob:p?w@", "bob:p@w@"],
    2: [",h4", ",h4:9", ":9", ":x", ",", " "],
    3: ["/", " ", "&timeout=1", "-wal", "#x"],
    4: [
        "&database=shop", "&database=other", "&database=", "&timeout=1", "&timeout=", "&dir=x",
        "&timezone=mars", "&host=@socket", "&host=[h5,h6]", "&user=bob&password=a@b", "&cluster=h4",
        "&functions=os", "&events=print", "&secret_file=", "&target=h", "&addresses=h",
    ],
}  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_an_ambiguous_url_has_one_meaning_or_is_refused(seed):
    rng, agreed = random.Random(seed), 0
    for _ in range(1000):
        pieces, _ = random_url(rng)
        for place in rng.sample(list(MISTAKES), rng.randint(1, 2)):
            pieces[place] += rng.choice(MISTAKES[place])
        if re.search(r"\][^:/]", pieces[2] + pieces[3]):
            continue  # SQLAlchemy drops the rest of such a URL before a dialect sees it
        driver, dialect = readings(url := "".join(pieces))
        if driver and dialect:
            assert driver == dialect, url
            agreed += 1
    assert 50 < agreed < 950


@pytest.mark.parametrize("rest", ["", "/db?timeout=3", "/db?dir=data"])
def test_driver_and_dialect_resolve_a_url_without_a_host_identically(rest, monkeypatch):
    monkeypatch.setenv("DQLITE_URL", f"dqlite+aio://ann:pw@{B}/app?timeout=9")
    driver, dialect = readings(f"sqlite+dqlite://{rest}")
    assert driver == dialect
    assert driver.addresses == (() if "dir" in rest else (B,))


@pytest.mark.parametrize(
    ("rest", "timezone", "keys"),
    [
        ("", "utc", True),
        ("/db?timezone=naive&foreign_keys=false", "naive", False),
        ("/db?dir=data", None, None),
        (A, None, None),
    ],
)
def test_dialect_options_come_from_dqlite_url_unless_overridden(rest, timezone, keys, monkeypatch):
    monkeypatch.setenv("DQLITE_URL", f"dqlite://{B}/app?timezone=utc&foreign_keys=true")
    engine = create_engine(f"dqlite://{rest}")
    _, options = engine.dialect.create_connect_args(engine.url)
    assert (engine.dialect.timezone, options.get("foreign_keys")) == (timezone, keys)


@pytest.mark.parametrize("hosts", ["[::1]:1,[::2]", "[[::1]:1,[::2]]"])
def test_list_of_ipv6_hosts_is_parsed(hosts):
    driver, dialect = readings(f"dqlite:///db?host={hosts}")
    assert driver.addresses == dialect.addresses == ("[::1]:1", "[::2]:9001")
