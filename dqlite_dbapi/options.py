"""The options of a connection, and the parser that reads them.

They come from a URL, a list of addresses, environment variables and keyword arguments.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, fields
from functools import lru_cache
from typing import Any, NamedTuple
from urllib.parse import parse_qsl, quote, unquote

from dqlite_dbapi.errors import InterfaceError
from dqlite_dbapi.util.redaction import HIDDEN, shown_url

DEFAULT_PORT = 9001
DEFAULT_DATABASE = "main"
#: Seconds after which a machine that answers no packet counts as gone: for clients and members.
PEER_TIMEOUT = 8.0
#: The values of `begin`.
BEGIN_MODES = ("deferred", "immediate", "exclusive", "concurrent")
#: A value for `autocommit`: `isolation_level` decides how transactions begin (as in `sqlite3`).
LEGACY_TRANSACTION_CONTROL = -1
#: A database of every cluster, in which members check that their copies are up to date.
MEMBERS_DATABASE = "dqlite-members"
#: The database with the users of a cluster, and what members keep of their passwords.
USERS_DATABASE = "dqlite-users"
#: What stands in the place of a removed database in a member's list of files. No client can open
#: this name, and members of older versions, which copy the files, can load it.
FREE_PLACE = "file:dqlite-free-place"
#: Consistencies of reads that a member's copy may answer, and all there are.
FROM_COPIES = ("session", "stale")
CONSISTENCIES = ("leader", "linearizable", *FROM_COPIES)
#: The sets of SQL functions that come with this package: the only `functions` that a URL may name.
BUILT_IN_FUNCTIONS = ("django", "peewee")
#: Options that a URL may have several times.
LIST_OPTIONS = ("cluster", "functions")
_ADDRESS = re.compile(r"[^\s:]+:[0-9]{2,5}")
_MAX_NAME = 255
_MAX_PORT = 65535
_MAX_SECONDS = 1e9
#: Characters that no host name contains. They show, for example, a list where one host is expected.
_NO_HOST = frozenset(" ,;/?#@[]\\\"'")
_IPV6 = re.compile("[0-9a-fA-F:.]+(%.+)?")


class Event(NamedTuple):
    """Something that happened to a connection, passed to the function in the option `events`.

    `kind`: connect, leader_change, reconnect or retry. `address`: the member that the connection
    uses now, or "". `detail`: a description.
    """

    kind: str
    address: str
    detail: str


@dataclass(frozen=True)
class Options:
    """The options of a connection; times are in seconds.

    Cluster: `addresses` of members; name of the `database`; `node_store`, a file in go-dqlite's
    YAML format, from which addresses are read, and which is kept up to date; `create`: if False, a
    database that does not exist is an error.

    A member of your own, in place of `addresses`: its directory `dir`, as an absolute path; its
    `address` and `bind_address`; the addresses of its `cluster`; its SQL `functions`; and in
    `member_options` further keywords of `dqlite_node.App`.

    Time limits: `connect_timeout` to find the leader; `timeout` for a call with all its retries
    (it starts again with each chunk of a long result or of a large COMMIT; CREATE, ALTER, DROP and
    VACUUM may run longer, unless you set it); `transaction_timeout` from BEGIN to COMMIT;
    `busy_timeout` to wait for another writer; `peer_timeout` for a member's machine that answers no
    packet. To tune TCP directly, set `tcp_user_timeout`, which replaces `peer_timeout`, and
    `keepalive`, the idle time before a keep-alive probe; 0 selects the system's default for either.

    Transactions: mode of `begin`; `autocommit`; `isolation_level`, which sets both (as in
    `sqlite3`); `consistency` of reads: `leader`, `linearizable`, or `session` and `stale` with a
    maximum age of `staleness`; `foreign_keys` (None: the member's default, which is on).

    Login: a `user`, with a `password` (text, or a function that returns it) or a `password_file`;
    or the members' own `secret`, or `secret_file`. A login always uses TLS.

    TLS: `ssl` (True or an `ssl.SSLContext`); the files `tls_ca`, `tls_cert` and `tls_key`;
    `tls_key_password`; `tls_server_name` if all members share one name in their certificates.

    Rows: `detect_types` and `row_factory` as in `sqlite3`.

    Monitoring: `slow_query` logs statements that take longer; `events` is called with each `Event`.
    """

    addresses: tuple[str, ...]
    database: str = DEFAULT_DATABASE
    connect_timeout: float = 10.0
    timeout: float = 30.0
    transaction_timeout: float | None = None
    busy_timeout: float = 5.0
    keepalive: float = 15.0
    tcp_user_timeout: float = 30.0
    begin: str = "deferred"
    autocommit: bool | int = False
    isolation_level: str | None = ""
    consistency: str = "leader"
    staleness: float = 5.0
    foreign_keys: bool | None = None
    detect_types: int = 0
    row_factory: Callable[..., Any] | None = field(default=None, repr=False)
    slow_query: float | None = None
    events: Callable[[Event], object] | None = field(default=None, repr=False)
    node_store: str | None = None
    ssl: object = field(default=None, repr=False)
    tls_ca: str | None = None
    tls_cert: str | None = None
    tls_key: str | None = field(default=None, repr=False)
    tls_key_password: str | None = field(default=None, repr=False)
    tls_server_name: str | None = None
    create: bool = True
    peer_timeout: float = PEER_TIMEOUT
    dir: str | None = None
    address: str | None = None
    bind_address: str | None = None
    cluster: tuple[str, ...] = ()
    functions: tuple[str, ...] = ()
    member_options: Mapping[str, Any] | None = field(default=None, repr=False, hash=False)
    user: str | None = None
    password: str | Callable[[], Any] | None = field(default=None, repr=False)
    password_file: str | None = None
    secret: str | None = field(default=None, repr=False)
    secret_file: str | None = None

    @property
    def logs_in(self) -> bool:
        """Whether there is a user, or the members' secret."""
        return (self.user, self.secret, self.secret_file) != (None, None, None)

    @property
    def uses_tls(self) -> bool:
        """Whether `ssl` or a `tls_` option asks for TLS with certificates."""
        files = (self.tls_ca, self.tls_cert, self.tls_key, self.tls_key_password)
        return bool(self.ssl) or any(each is not None for each in (*files, self.tls_server_name))


def parse(
    target: str | Iterable[str] | Options | None = None,
    database: str | None = None,
    **keywords: object,
) -> Options:
    """Build `Options` from a target and keywords, which override the options in a URL.

    `target`: `dqlite://user:password@h1:p,h2:p/db?option=value`, `dqlite:///db?dir=data`,
    `h1:p,h2:p`, or a list of addresses. None: use `dir`, else `$DQLITE_URL`, else the file
    `node_store`, else `$DQLITE_CLUSTER`, else 127.0.0.1:9001. Values may be text, as in a URL.

    A user without a password gets `$DQLITE_PASSWORD` or `$DQLITE_PASSWORD_FILE`. Without a user and
    without options for TLS, `$DQLITE_SECRET` or `$DQLITE_SECRET_FILE` is used if it is set.

    `InterfaceError` for an unknown option, a wrong value, a user without a password, or a target
    without an address. No member is started.
    """
    given: dict[str, object] = {}
    if isinstance(target, Options):
        given = {item.name: getattr(target, item.name) for item in fields(target)}
        addresses = list(target.addresses)
        del given["addresses"]
        database = database or str(given.pop("database"))
    elif target is None and keywords.get("dir") is not None:
        addresses = []
    else:
        addresses, name, given = _read_target(target)
        database = database or name
    given.pop("database", None)
    for name in _REPLACES.keys() & keywords.keys():
        if keywords[name] is not None:
            given.update(dict.fromkeys(given.keys() & _REPLACES[name]))
    given.update(keywords)
    given.update(_login_of_environment(given))
    for name in given.keys() & _PATHS:  # before the cache: they depend on the working directory
        given[name] = _convert(name, given[name])
    if not addresses and given.get("dir") is None and given.get("node_store") is None:
        addresses = _listed(os.environ.get("DQLITE_CLUSTER") or f"127.0.0.1:{DEFAULT_PORT}")
    if isinstance(target, Options):
        return _checked(tuple(addresses), database, given, keywords)
    # Pools and frameworks pass the same options again and again, so the result is cached; but not
    # passwords, and no values that cannot be compared.
    choices = tuple((name, value.__class__, value) for name, value in given.items())
    if _PLAIN.issuperset(kind for _, kind, _ in choices) and _SECRET.isdisjoint(given):
        return _remembered(tuple(addresses), database, choices)
    return _checked(tuple(addresses), database, given, given)


_PLAIN = frozenset({str, int, float, bool, type(None)})
_SECRET = frozenset({"password", "secret", "tls_key_password"})
_PATHS = ("dir", "password_file", "secret_file")
_PASSWORDS, _SECRETS = ("password", "password_file"), ("secret", "secret_file")
#: With `dir`, the member reads the environment, and tells its connections how to log in.
_INSTEAD_OF_SECRET = frozenset({
    *_SECRETS, *_PASSWORDS, "dir",
    "ssl", "tls_ca", "tls_cert", "tls_key", "tls_key_password", "tls_server_name",
})  # fmt: skip
#: Options of a URL that a keyword replaces, beside the one of its own name.
_REPLACES = {
    "user": _SECRETS,
    **dict.fromkeys(_PASSWORDS, _PASSWORDS),
    **dict.fromkeys(_SECRETS, ("user", *_PASSWORDS, *_SECRETS)),
}


def _login_of_environment(given: Mapping[str, object]) -> dict[str, str]:
    """Return the password or the secret that the options lack, and variables have."""
    chosen = {name for name, value in given.items() if value is not None}
    if "user" in chosen:
        return from_environment(*_PASSWORDS) if chosen.isdisjoint(_PASSWORDS) else {}
    return from_environment(*_SECRETS) if chosen.isdisjoint(_INSTEAD_OF_SECRET) else {}


def from_environment(*names: str) -> dict[str, str]:
    """Return the one of these options that has a variable, such as DQLITE_SECRET, if any has.

    `InterfaceError` if several are set, or an empty one.
    """
    found = {
        name: value for name in names if (value := os.environ.get(_variable(name))) is not None
    }
    if len(found) > 1:
        raise InterfaceError(
            f"{' and '.join(map(_variable, found))} are both set", hint="unset one"
        )
    for name, value in found.items():
        if not value:
            raise InterfaceError(f"{_variable(name)} is empty", hint="give it a value, or unset it")
    return found


def _variable(option: str) -> str:
    return f"DQLITE_{option.upper()}"


@lru_cache(maxsize=64)
def _remembered(
    addresses: tuple[str, ...], database: str | None, choices: tuple[tuple[str, type, Any], ...]
) -> Options:
    """Do the same as `_checked`. The cache also compares types, since `True` equals 1."""
    given = {name: value for name, _, value in choices}
    return _checked(addresses, database, given, given)


def _checked(
    addresses: tuple[str, ...],
    database: str | None,
    given: Mapping[str, object],
    explicit: Mapping[str, object],
) -> Options:
    """Check and convert all values.

    `explicit`: the options that the caller has set, unlike those taken from other `Options`.
    """
    values = {name: _convert(name, value) for name, value in given.items() if name not in _IGNORED}
    _settle_transactions(values, explicit)
    options = Options(
        addresses=tuple(dict.fromkeys(parse_address(address) for address in addresses)),
        database=check_database(database or DEFAULT_DATABASE),
        **values,
    )
    for problem, hint in (*_login_problems(options), *_member_problems(options)):
        raise InterfaceError(problem, hint=hint)
    return options


def _login_problems(options: Options) -> Iterator[tuple[str, str]]:
    """Yield a message and a hint for each option of the login that is missing or one too many."""
    passwords, secrets = (
        [name for name in names if getattr(options, name) is not None]
        for names in (_PASSWORDS, _SECRETS)
    )
    users = [] if options.user is None else ["user"]
    for names in (passwords, users + secrets):
        if len(names) > 1:
            yield f"options {' and '.join(names)} cannot be combined", "remove one of them"
    if passwords and not users:
        yield f"option {passwords[0]} needs the option user", "write dqlite://user:password@host/db"
    if users and not passwords:
        yield (
            "the user has no password",
            "write dqlite://user:password@host/db, give the option password or password_file, or"
            " set DQLITE_PASSWORD",
        )
    if options.ssl is False and options.logs_in:
        yield "ssl is false, but a login always uses TLS", "remove the option ssl"
    if users and options.dir is not None:
        yield (
            "option user cannot be combined with dir",
            "a program with its own member has all rights; secure the member with secret_file",
        )


def _member_problems(options: Options) -> Iterator[tuple[str, str]]:
    """Yield a message and a hint for each option of a member that could not have its effect."""
    if options.dir is None:
        for name in ("address", "bind_address", "cluster", "functions", "member_options"):
            if getattr(options, name):
                yield (
                    f"option {name} is for the program's own member, and needs the option dir",
                    "write dqlite:///database?dir=data to run a member, or"
                    " dqlite://host:port/database to connect to one",
                )
        return
    if options.addresses or options.node_store:
        yield (
            f"option dir cannot be combined with {', '.join(options.addresses) or 'node_store'}",
            "write dqlite:///database?dir=data, with three slashes; the member's own address is"
            " the option address, and those of all members are the option cluster",
        )
    for name in ("bind_address", "cluster"):
        if getattr(options, name) and options.address is None:
            yield f"option {name} needs the option address", "add address=host:port of this machine"
    if options.uses_tls and options.address is None:
        yield (
            "with dir, TLS needs the option address",
            "without address, leave out the options for TLS: a private member needs none, and"
            " those of a running member are used automatically",
        )
    if options.uses_tls and not (options.tls_ca and options.tls_cert):
        yield "with dir, TLS needs tls_ca and tls_cert", "the member uses these files, too"
    for name in options.member_options or ():
        if name in _NO_MEMBER_OPTIONS:
            yield f"member_options cannot have {name}", f"use {_NO_MEMBER_OPTIONS[name]} beside it"


def _read_target(target: str | Iterable[str] | None) -> tuple[list[str], str, dict[str, object]]:
    if target is None:
        target = os.environ.get("DQLITE_URL")
        if not target:
            return [], "", {}
    if isinstance(target, str) and "://" in target:
        return _parse_url(target.strip().removeprefix("\ufeff"))  # the mark of a file
    return _listed(target), "", {}


def _listed(target: str | Iterable[str]) -> list[str]:
    """Return the addresses of a list or of `h1:p,h2:p`; `InterfaceError` if there are none."""
    if isinstance(target, os.PathLike):  # a file, as for `sqlite3`
        target = str(target)
    if isinstance(target, str):
        if re.search(r"[^\s,\[]@", target) and not target.startswith("@"):
            raise InterfaceError(
                f"{shown_url(target)!r} is not an address",
                hint="a URL with a user is written dqlite://user:password@host:port/database",
            )
        addresses = _split_hosts(target)
    else:
        target = list(target)
        is_pair = any(isinstance(each, int) for each in target)  # (host, port)
        addresses = [] if is_pair else [str(each).strip() for each in target]
    if not addresses:
        raise InterfaceError(
            f"{target!r} contains no address of a member",
            hint="use host:port, several of them, or dqlite://host:port/database",
        )
    return addresses


def _parse_url(url: str) -> tuple[list[str], str, dict[str, object]]:
    scheme, _, rest = url.partition("://")
    if scheme.lower() != "dqlite":
        raise InterfaceError(
            f"the URL begins with '{shown_url(scheme)}://' instead of 'dqlite://'",
            hint="use dqlite://host:port/database; other URLs are for SQLAlchemy's create_engine",
        )
    rest, _, query = rest.partition("?")
    hosts, _, name = rest.partition("/")
    given: dict[str, object] = {}
    if "@" in hosts and not hosts.startswith("@"):  # at the beginning: an abstract socket
        login, _, hosts = hosts.rpartition("@")
        parts = zip(("user", "password"), login.split(":", 1), strict=False)
        given = {key: unquote(value) for key, value in parts if value}
    addresses = _split_hosts(unquote(hosts))
    pairs = parse_qsl(query, keep_blank_values=True)
    # Other errors would quote the pieces of a password that has a / or a ? in it.
    if given:
        is_cut = "@" in name or any("@" in key for key, _ in pairs)
    else:
        is_cut = "@" in name + query and not all(map(_is_address, addresses))
    if is_cut:
        raise InterfaceError(
            "the URL has no valid address before its database",
            hint="in a password or a name, write / as %2F, ? as %3F, @ as %40 and % as %25",
        )
    check_url_name(name)
    for key, value in pairs:
        if key == "host":  # further hosts, as in SQLAlchemy's URLs
            addresses += _split_hosts(value)
            continue
        check_url_option(key, value)
        if key in given and key in ("dir", "address", "bind_address", "user", "password"):
            raise InterfaceError(f"option {key} is given twice in the URL")
        given[key] = f"{given[key]},{value}" if key in given and key in LIST_OPTIONS else value
    return addresses, unquote(name), given


def _is_address(text: str) -> bool:
    try:
        parse_address(text)
    except InterfaceError:
        return False
    return True


def check_url_option(name: str, value: str) -> None:
    """Raise `InterfaceError` for an option that is code or loads code: a URL may not have it."""
    if name in _KEYWORDS_ONLY:
        raise InterfaceError(f"option {name} cannot be given in a URL; pass it as a keyword")
    if name == "functions" and not set(_split_hosts(value)).issubset(BUILT_IN_FUNCTIONS):
        raise InterfaceError(
            f"option functions is {shown_url(value)!r}, but a URL cannot load code: it may only"
            f" name {' and '.join(BUILT_IN_FUNCTIONS)}",
            hint="pass functions=[...] as a keyword, or in SQLAlchemy's connect_args",
        )


def _split_hosts(text: str) -> list[str]:
    """Split `h1:p,h2:p`, which may stand in brackets."""
    if text.startswith("[") and text.endswith("]") and "," in text:
        text = text[1:-1]
    return [part.strip() for part in text.split(",") if part.strip()]


@lru_cache(maxsize=1024)
def parse_address(text: str) -> str:
    """Check an address, and add the default port if it has none.

    An address is `host:port`, `[IPv6]:port`, or `@name` for an abstract Unix socket.
    `InterfaceError` for anything else.
    """
    if text.startswith("@"):
        return text
    host, port = split_address(text)
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def is_loopback(address: str) -> bool:
    """Return whether only this machine can connect to it: `localhost`, 127.x.y.z or ::1."""
    import ipaddress

    host, _ = split_address(address)
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host.lower() == "localhost"


@lru_cache(maxsize=1024)
def split_address(text: str) -> tuple[str, int]:
    """Return host, without brackets, and port of an address; `InterfaceError` if it is invalid."""
    if text.startswith("["):
        host, closed, rest = text[1:].partition("]")
        port = rest[1:] if rest.startswith(":") else rest and "?"
        valid = bool(closed)
    elif text.count(":") > 1:  # IPv6 without brackets, so without a port
        host, port, valid = text, "", _IPV6.fullmatch(text) is not None
    else:
        host, _, port = text.partition(":")
        valid = True
    port = port or str(DEFAULT_PORT)
    valid = valid and _NO_HOST.isdisjoint(host) and host.isprintable()
    # A port alone would be taken for a host: 9001 is the IP address 0.0.35.41.
    if not (valid and host and _is_port(port) and not _is_port(host)):
        raise InterfaceError(
            f"{shown_url(text)!r} is not an address",
            hint="write host:port, [IPv6]:port or @name for an abstract Unix socket",
        )
    return host, int(port)


def _is_port(text: str) -> bool:
    is_number = text.isascii() and text.isdigit() and len(text) <= len(str(_MAX_PORT))
    return is_number and 0 < int(text) <= _MAX_PORT


#: What a name has if something else follows a URL: a line end, a comment, an option, or what
#: stands around it in a text, such as a quotation mark or an invisible blank of a web page.
_NO_NAME = re.compile(r"[\x00-\x1f\x7f]|^\s|\s#|&\w+=|[\s/\"'`>,;\u200b\u2060\ufeff]$")


def check_url_name(name: str) -> None:
    """Raise `InterfaceError` if the last part of a URL can hardly be the name that is meant.

    Writing to it would make another database. Percent signs make any name possible.
    """
    found = _NO_NAME.search(name)
    if found is not None:
        raise InterfaceError(
            f"the URL ends with {shown_url(name)[:60]!r}, which is not a plain database name",
            hint="options follow a '?', as in dqlite://host:port/database?timeout=5"
            if "&" in found[0]
            else f"remove {found[0]!r}, or write it as {quote(found[0], safe='')}",
        )


def check_database(name: str) -> str:
    """Return `name`; `InterfaceError` if members would refuse it."""
    if _ADDRESS.fullmatch(name):
        raise InterfaceError(
            f"{name!r} is an address, not the name of a database",
            hint="the address is the first argument, the name the second",
        )
    encoded = name.encode("utf-8", "ignore")
    bad = (
        not 1 <= len(encoded) <= _MAX_NAME
        or encoded.decode() != name  # UTF-8 cannot encode lone surrogates
        or "\0" in name
        or name == ":memory:"
        or name.startswith("file:")
        or name.endswith(("-wal", "-journal"))
    )
    if bad:
        raise InterfaceError(
            f"{shown_url(name)[:60]!r} cannot be the name of a database",
            hint="use 1 to 255 UTF-8 bytes, no NUL, ':memory:', 'file:...', '*-wal' or '*-journal'",
        )
    return name


# -- converters: for a wrong value they raise ValueError, TypeError or KeyError


def _seconds(value: object) -> float:
    seconds = float(value)  # type: ignore[arg-type]
    if not 0 <= seconds < _MAX_SECONDS:
        raise ValueError
    return seconds


def _age(value: object) -> float:
    """Convert a number of seconds; infinity means any age."""
    return float(str(value)) if str(value) == "inf" else _seconds(value)


_WORDS = {
    **dict.fromkeys(("1", "true", "yes", "on"), True),
    **dict.fromkeys(("0", "false", "no", "off"), False),
}


def _boolean(value: object) -> bool:
    return _WORDS[str(value).lower()]


def check_autocommit(value: object) -> bool | int:
    """Convert a value for `autocommit`: True, False or `LEGACY_TRANSACTION_CONTROL`.

    ValueError for anything else, as in `sqlite3`.
    """
    if str(value) == str(LEGACY_TRANSACTION_CONTROL):
        return LEGACY_TRANSACTION_CONTROL
    if str(value).lower() not in _WORDS:
        raise ValueError(f"autocommit is {value!r}; it takes True or False")
    return _boolean(value)


def _one_of(*choices: str) -> Callable[[object], str]:
    def convert(value: object) -> str:
        return choices[choices.index(str(value).lower())]

    return convert


def _optional(convert: Callable[[object], Any]) -> Callable[[object], Any]:
    return lambda value: None if value is None else convert(value)


def _callable(value: object) -> object:
    if not callable(value):
        raise TypeError
    return value


def _directory(value: Any) -> str:
    """Convert a path to an absolute one, so that it means the same after `os.chdir`."""
    path = os.fsdecode(value)
    if not path or "\0" in path:
        raise ValueError
    try:
        return os.path.abspath(os.path.expanduser(path))
    except FileNotFoundError:
        raise InterfaceError(
            f"option dir is {path!r}, but the working directory does not exist any more",
            hint="give an absolute path",
        ) from None


def _text(value: object) -> str:
    if not isinstance(value, str) or not value:
        raise ValueError
    return value


def _user(value: object) -> str:
    if len(name := _text(value)) > _MAX_NAME:
        raise ValueError
    return name


def _file(value: Any) -> str:
    """Convert a path to an absolute one: the file is read again for each connection."""
    try:
        return _directory(value)
    except InterfaceError:
        raise ValueError from None


def _texts(value: Any) -> tuple[str, ...]:
    """Convert a list, or a text with commas between its items."""
    items = tuple(_split_hosts(value) if isinstance(value, str) else value or ())
    if value == "" or not all(isinstance(each, str) for each in items):
        raise ValueError
    return items


def _address(value: object) -> str:
    if not isinstance(value, str):
        raise TypeError
    return parse_address(value)


def check_isolation_level(value: object) -> str | None:
    """Convert a value for `isolation_level`: None, '' or a mode of BEGIN; else ValueError."""
    if value is None or str(value).upper() == "NONE":
        return None
    level = str(value).upper()
    if level not in ("", "DEFERRED", "IMMEDIATE", "EXCLUSIVE"):
        raise ValueError(f"isolation_level string must be '', 'DEFERRED', 'IMMEDIATE', or "
                         f"'EXCLUSIVE', not {value!r}")  # fmt: skip
    return level


_SWITCH = "true or false"
_TIME = "seconds"
_FILE = "a path"

#: For each option, the function that converts its value, and a description for error messages.
_CONVERTERS: Mapping[str, tuple[Callable[[object], Any], str]] = {
    "create": (_boolean, _SWITCH),
    "connect_timeout": (_seconds, _TIME),
    "timeout": (_seconds, _TIME),
    "transaction_timeout": (_optional(_seconds), _TIME),
    "busy_timeout": (_seconds, _TIME),
    "peer_timeout": (_seconds, _TIME),
    "keepalive": (_seconds, _TIME),
    "tcp_user_timeout": (_seconds, _TIME),
    "begin": (_one_of(*BEGIN_MODES), "deferred, immediate, exclusive or concurrent"),
    "autocommit": (check_autocommit, _SWITCH),
    "isolation_level": (check_isolation_level, "deferred, immediate, exclusive or none"),
    "consistency": (_one_of(*CONSISTENCIES), "leader, linearizable, session or stale"),
    "staleness": (_age, _TIME),
    "foreign_keys": (_optional(_boolean), _SWITCH),
    "detect_types": (lambda value: int(str(value)), "PARSE_DECLTYPES and PARSE_COLNAMES"),
    "row_factory": (_optional(_callable), "a callable"),
    "slow_query": (_optional(_seconds), _TIME),
    "events": (_optional(_callable), "a callable"),
    "node_store": (_optional(os.fspath), _FILE),  # type: ignore[arg-type]
    "ssl": (lambda value: _WORDS.get(str(value).lower(), value), "true or an ssl.SSLContext"),
    "tls_ca": (_optional(os.fspath), _FILE),  # type: ignore[arg-type]
    "tls_cert": (_optional(os.fspath), _FILE),  # type: ignore[arg-type]
    "tls_key": (_optional(os.fspath), _FILE),  # type: ignore[arg-type]
    "tls_key_password": (_optional(str), "text"),
    "tls_server_name": (_optional(str), "a name"),
    "user": (_optional(_user), "a name"),
    "password": (
        _optional(lambda value: value if callable(value) else _text(value)),
        "text that is not empty, or a function that returns it",
    ),
    "password_file": (_optional(_file), _FILE),
    "secret": (_optional(_text), "text that is not empty"),
    "secret_file": (_optional(_file), _FILE),
    "dir": (_optional(_directory), "the path of a directory"),
    "address": (_optional(_address), "host:port"),
    "bind_address": (_optional(_address), "host:port"),
    "cluster": (lambda value: tuple(map(parse_address, _texts(value))), "a list of addresses"),
    "functions": (_texts, "a list of names"),
    "member_options": (_optional(dict), "a dict with keywords of dqlite_node.App"),  # type: ignore[arg-type]
}
_KEYWORDS_ONLY = frozenset({"events", "row_factory", "member_options"})
#: Keywords of `App` for which there are options, and these options.
_NO_MEMBER_OPTIONS = {
    **{name: name for name in ("address", "bind_address", "cluster", "functions")},
    "data_dir": "dir",
    **{name: name for name in _SECRETS},
    "start_timeout": "connect_timeout",
    "tls": "tls_ca, tls_cert and tls_key",
    "client_options": "the options of the connection",
}
#: Arguments of `sqlite3.connect`, and options of earlier releases, that have no meaning here.
_IGNORED = frozenset({
    "cached_statements", "check_same_thread", "factory", "uri", "guard", "vacuum",
})  # fmt: skip
#: Arguments of other drivers, and what to use instead.
_ELSEWHERE = {
    **dict.fromkeys(
        ("addresses", "host", "hostname", "port", "server"), "the first argument is host:port"
    ),
    **dict.fromkeys(("db", "dbname"), "the second argument is the name of the database"),
    **dict.fromkeys(("passwd", "username"), "the options are user and password"),
    **dict.fromkeys(("data_dir", "directory", "path"), "the option dir is a member's directory"),
    "bind": "the option bind_address says where a member listens",
    **dict.fromkeys(
        ("archive", "bootstrap", "failure_domain", "standbys", "voters", "weight"),
        "with dir, pass further options of the member in the keyword member_options={...}",
    ),
    **dict.fromkeys(
        ("extension", "extensions"),
        "a URL cannot load code; with dir, pass the keyword member_options={'extensions': [...]}",
    ),
}


def _convert(name: str, value: object) -> Any:
    if name not in _CONVERTERS:
        # Suggest the option with the most similar name.
        known = ["database", *_CONVERTERS]
        import difflib

        near = difflib.get_close_matches(name, known, 1)
        similar = f"did you mean {near[0]!r}?" if near else f"options are {', '.join(known)}"
        raise InterfaceError(f"unknown option {name!r}", hint=_ELSEWHERE.get(name, similar))
    convert, expected = _CONVERTERS[name]
    try:
        return convert(value)
    except (ValueError, TypeError, KeyError):
        shown = HIDDEN if name in _SECRET else shown_url(repr(value))
        raise InterfaceError(f"option {name} is {shown}; it takes {expected}") from None


def _settle_transactions(values: dict[str, Any], explicit: Mapping[str, object]) -> None:
    """Set `begin` and `autocommit` from `isolation_level`, unless they were set explicitly."""
    if "isolation_level" not in explicit:
        return
    level = values["isolation_level"]
    if "autocommit" not in explicit:
        values["autocommit"] = level is None
    if level and "begin" not in explicit:
        values["begin"] = level.lower()
