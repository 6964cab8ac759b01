"""The types of options: which values each accepts, as text or as an object."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any, NamedTuple

from dqlite_dbapi.errors import InterfaceError
from dqlite_dbapi.options.names import MAX_NAME, MEMORY_HINT, parse_address, split_list

#: The values of `begin`.
BEGIN_MODES = ("deferred", "immediate", "exclusive", "concurrent")
#: A value for `autocommit`: `isolation_level` decides how transactions begin (as in `sqlite3`).
LEGACY_TRANSACTION_CONTROL = -1
#: The consistency levels that a replica may serve, and all levels.
FROM_COPIES = ("session", "stale")
CONSISTENCIES = ("leader", "linearizable", *FROM_COPIES)
_MAX_SECONDS = 1e9


class ValueType(NamedTuple):
    """The values that an option accepts."""

    convert: Callable[[Any], Any]  #: ValueError, TypeError or KeyError for a wrong value
    expected: str  #: the bounds, for error messages
    is_list: bool = False  #: a URL may have it several times
    is_path: bool = False  #: it is made absolute, so it depends on the working directory
    is_secret: bool = False  #: it is neither shown nor cached
    is_code: bool = False  #: it is code or can load code, so a URL may not have it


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

    Raises ValueError for anything else, as in `sqlite3`.
    """
    if str(value) == str(LEGACY_TRANSACTION_CONTROL):
        return LEGACY_TRANSACTION_CONTROL
    if str(value).lower() not in _WORDS:
        raise ValueError(f"autocommit is {value!r}; it must be True or False")
    return _boolean(value)


def one_of(*choices: str) -> ValueType:
    """Return the type of an option that is one of these words, in upper or lower case."""
    return ValueType(
        lambda value: choices[choices.index(str(value).lower())],
        f"{', '.join(choices[:-1])} or {choices[-1]}",
    )


def _callable(value: object) -> object:
    if not callable(value):
        raise TypeError
    return value


def _absolute(value: Any) -> str:
    """Convert a path to an absolute one, so that it means the same after `os.chdir`."""
    path = os.fsdecode(value)
    if not path or "\0" in path:
        raise ValueError
    try:
        return os.path.abspath(os.path.expanduser(path))
    except FileNotFoundError:
        raise InterfaceError(
            f"the path {path!r} is relative, but the working directory does not exist any more",
            hint="give an absolute path",
        ) from None


def _directory(value: Any) -> str:
    # An existing folder of this name may have data, and still opens.
    if os.fsdecode(value) == ":memory:" and not os.path.isdir(value):
        raise InterfaceError("option dir cannot be ':memory:'", hint=MEMORY_HINT)
    return _absolute(value)


def _text(value: object) -> str:
    if not isinstance(value, str) or not value:
        raise ValueError
    return value


def _user(value: object) -> str:
    if len(name := _text(value)) > MAX_NAME:
        raise ValueError
    return name


def _texts(value: Any) -> tuple[str, ...]:
    """Convert a list, or a text with commas between its items."""
    items = tuple(split_list(value) if isinstance(value, str) else value or ())
    if value == "" or not all(isinstance(each, str) for each in items):
        raise ValueError
    return items


def _address(value: object) -> str:
    if not isinstance(value, str):
        raise TypeError
    return parse_address(value)


def check_isolation_level(value: object) -> str | None:
    """Convert a value for `isolation_level`: None, '' or a mode of BEGIN.

    Raises ValueError for anything else.
    """
    if value is None or str(value).upper() == "NONE":
        return None
    level = str(value).upper()
    if level not in ("", "DEFERRED", "IMMEDIATE", "EXCLUSIVE"):
        raise ValueError(f"isolation_level string must be '', 'DEFERRED', 'IMMEDIATE', or "
                         f"'EXCLUSIVE', not {value!r}")  # fmt: skip
    return level


SECONDS = ValueType(_seconds, f"a number of seconds, at least 0 and below {_MAX_SECONDS:,.0f}")
AGE = ValueType(_age, f"{SECONDS.expected}, or inf")
BOOLEAN = ValueType(_boolean, "true or false")
AUTOCOMMIT = ValueType(check_autocommit, "true, false or -1")
ISOLATION_LEVEL = ValueType(check_isolation_level, "deferred, immediate, exclusive or none")
PARSE_FLAGS = ValueType(lambda value: int(str(value)), "PARSE_DECLTYPES, PARSE_COLNAMES or both")
SSL = ValueType(lambda value: _WORDS.get(str(value).lower(), value), "true or an ssl.SSLContext")
NAME = ValueType(str, "a name")
NAMES = ValueType(_texts, "a list of names", is_list=True)
USER = ValueType(_user, f"a name of 1 to {MAX_NAME} characters")
ADDRESS = ValueType(_address, "host:port")
ADDRESSES = ValueType(
    lambda value: tuple(map(parse_address, _texts(value))), "a list of addresses", is_list=True
)
FILE = ValueType(os.fspath, "a path")
ABSOLUTE_FILE = ValueType(_absolute, "a path", is_path=True)
DIRECTORY = ValueType(_directory, "the path of a directory", is_path=True)
SECRET = ValueType(_text, "text that is not empty", is_secret=True)
KEY_PASSWORD = ValueType(str, "text", is_secret=True)
PASSWORD = ValueType(
    lambda value: value if callable(value) else _text(value),
    "text that is not empty, or a function that returns it",
    is_secret=True,
)
CALLABLE = ValueType(_callable, "a callable", is_code=True)
APP_KEYWORDS = ValueType(dict, "a dict with keywords of dqlite_node.App", is_code=True)
