"""Where a login gets its password: from an option, a file, a function or the members' secret."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass, field

from dqlite_dbapi.errors import InterfaceError, NoPassword
from dqlite_dbapi.options import Options, from_environment

MEMBER_USER = "dqlite-member"  #: the name under which holders of the members' secret log in
OPEN = "open"  #: a line among the secrets that stands for connections without one
SHORTEST_SECRET = 32  #: characters
_LONGEST_FILE = 4096  # bytes
_MOST_FILES = 64
#: Seconds for which a function's password is used. A search for the leader makes many connections.
_FRESH = 1.0
_MAKE = "make a secret with `openssl rand -hex 32`"

#: The last good content of files, by path. A file is missing or empty while it is being replaced.
_last_good: dict[str, tuple[str, ...]] = {}


@dataclass(frozen=True)
class Secrets:
    """The members' secrets, one in each line of `text` or of the file at `path`.

    A member logs in with the first one, and accepts all.
    """

    text: str | None = field(default=None, repr=False)
    path: str | None = None

    def read(self) -> tuple[str, ...]:
        """Return the secrets; `InterfaceError` if there is none, or a short one."""
        place = "the secret" if self.path is None else f"the secret in {self.path}"
        text = (self.text or "") if self.path is None else _content("secret_file", self.path)
        found = tuple(text.split())
        real = [each for each in found if each != OPEN]
        if not real:
            raise NoPassword(f"{place} is {'missing' if found else 'empty'}", hint=_MAKE)
        if min(map(len, real)) < SHORTEST_SECRET:
            hint = _MAKE if len(real) == 1 else f"each line or word is a secret of its own; {_MAKE}"
            raise NoPassword(f"{place} has fewer than {SHORTEST_SECRET} characters", hint=hint)
        if not all(each.isascii() and each.isprintable() for each in real):
            raise NoPassword(f"{place} has characters that are not printable ASCII", hint=_MAKE)
        return found

    def current(self) -> tuple[str, ...]:
        """Do as `read`, but return the last good secrets while their file cannot be used."""
        return self.read() if self.path is None else _or_last_good(self.path, self.read)


def secret_from_environment() -> dict[str, str]:
    """Return `secret` or `secret_file`, if its variable is set; `InterfaceError` if it is empty."""
    return from_environment("secret", "secret_file")


class Credentials:
    """The user with whom connections log in, and the source of the password."""

    def __init__(self, options: Options) -> None:
        """`InterfaceError` for a file or a secret that cannot be used."""
        self.user = options.user or MEMBER_USER
        #: Whether connections log in. With `dir`, they use their member's certificate instead.
        self.logs_in = options.dir is None or options.tls_cert is None
        self._may_be_open = not options.uses_tls
        self._secrets = None if options.user else Secrets(options.secret, options.secret_file)
        self._file = options.password_file
        source = options.password
        self._function = source if callable(source) else None
        self._password = source if isinstance(source, str) else ""
        self._fresh_until = 0.0
        if self._function is None:
            self.password()

    @property
    def is_open(self) -> bool:
        """Whether the first of the secrets says to connect without TLS and without a login.

        Never if an option asks for TLS.
        """
        secrets = self._secrets
        return self._may_be_open and secrets is not None and secrets.current()[0] == OPEN

    @property
    def due(self) -> Callable[[], object] | None:
        """The program's function, if it has to be called now; pass its result to `take`."""
        return self._function if time.monotonic() >= self._fresh_until else None

    def take(self, password: object) -> None:
        """Keep what the program's function has returned; `InterfaceError` if it is no password."""
        if not isinstance(password, str) or not password:
            what = "an empty string" if password == "" else type(password).__name__
            raise NoPassword(
                f"the function in the option password has returned {what}",
                hint="return the password as str; only dqlite_dbapi.aio accepts a coroutine"
                " function",
            )
        self._password, self._fresh_until = password, time.monotonic() + _FRESH

    @staticmethod
    def failure(error: Exception) -> InterfaceError:
        """Return the driver's error for one that the program's function has raised."""
        return NoPassword(f"the function in the option password has raised {error!r}")

    def password(self) -> str:
        """Return the password for a new connection. Files are read again each time."""
        if self._secrets is not None:
            return next(each for each in self._secrets.current() if each != OPEN)
        if (path := self._file) is not None:
            return _or_last_good(path, lambda: (_first_line(path),))[0]
        return self._password


def _first_line(path: str) -> str:
    line = _content("password_file", path).partition("\n")[0].removesuffix("\r")
    if not line:
        raise NoPassword(f"password_file: the first line of {path} is empty")
    return line


def _content(option: str, path: str) -> str:
    try:
        with open(path, "rb") as file:
            data = file.read(_LONGEST_FILE + 1)
        if len(data) <= _LONGEST_FILE:
            return data.decode("utf-8-sig")
        reason = f"it has more than {_LONGEST_FILE} bytes"
    except OSError as error:
        reason = error.strerror or str(error)
    except ValueError:  # its text would quote a byte of the password
        reason = "it is not text in UTF-8"
    raise NoPassword(f"{option}: {path} cannot be read: {reason}")


def _or_last_good(path: str, read: Callable[[], tuple[str, ...]]) -> tuple[str, ...]:
    try:
        found = read()
    except InterfaceError:
        if (last := _last_good.get(path)) is None:
            raise
        return last
    if path not in _last_good and len(_last_good) >= _MOST_FILES:
        _last_good.clear()
    _last_good[path] = found
    return found
