"""Gets the password for a login from an option, a file, a function or the members' secret."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import lru_cache

from dqlite_dbapi.errors import InterfaceError, NoPassword
from dqlite_dbapi.options import Options, from_environment
from dqlite_dbapi.util.escaping import get_logger

MEMBER_USER = "dqlite-member"  #: the name under which holders of the members' secret log in
OPEN = "open"  #: a line among the secrets that stands for connections without one
MIN_SECRET_LENGTH = 32  #: characters
_MAX_FILE_SIZE = 4096  # bytes
_MAX_FILES = 64
#: Seconds for which a function's password is used. A search for the leader makes many connections.
_PASSWORD_TTL = 1.0
_MAKE_HINT = "make a secret with `openssl rand -hex 32`"
COMMENT_HINT = "if a secret begins with #, write all secrets in one line, and no other line"

#: The last good content of files, by path. A file is missing or empty while it is being replaced.
_last_good: dict[str, tuple[str, ...]] = {}

_log = get_logger("dqlite_dbapi.connection")


@dataclass(frozen=True)
class Secrets:
    """The members' secrets, one in each line of `text` or of the file at `path`.

    A member logs in with the first one, and accepts all. `#` begins a comment. But a random secret
    may begin with that character, so a long word counts as a secret if there is no other line.
    """

    text: str | None = field(default=None, repr=False)
    path: str | None = None

    def read(self) -> tuple[str, ...]:
        """Return the secrets.

        Raises:
            InterfaceError: The file cannot be read, there is no secret, or one is too short or is
                not printable ASCII.
        """
        return self.parse(())[0]

    def parse(self, in_use: Collection[str]) -> tuple[tuple[str, ...], dict[str, int]]:
        """Like `read`, but also return the comments that could be secrets, with their lines.

        Those that are `in_use` stay secrets.
        """
        if self.path is None:
            origin = "the secret"
            text = self.text or ""
        else:
            origin = f"the secret in {self.path}"
            text = _read_file("secret_file", self.path)
        lines = [line.split() for line in text.splitlines()]
        has_several = sum(line not in ([], [OPEN]) for line in lines) > 1

        secrets: list[str] = []
        ambiguous: dict[str, int] = {}
        for number, line in enumerate(lines, 1):
            for word in line:
                if word.startswith("#"):
                    # A `break` below treats the rest of the line as a comment.
                    is_divider = word != text.strip() and not any(map(str.isalnum, word))
                    if len(word) < MIN_SECRET_LENGTH or (is_divider and word not in in_use):
                        break
                    if has_several:
                        ambiguous[word] = number
                        if word not in in_use:
                            break
                _check_secret(word, f"line {number} of {origin}" if has_several else origin, text)
                secrets.append(word)

        if set(secrets) <= {OPEN}:
            hint = COMMENT_HINT if ambiguous else _MAKE_HINT
            raise NoPassword(f"{origin} is {'missing' if any(lines) else 'empty'}", hint=hint)
        return tuple(secrets), ambiguous

    def current(self) -> tuple[str, ...]:
        """Like `read`, but return the last good secrets while their file cannot be used."""
        if (path := self.path) is None:
            return self.read()
        return _or_last_good(path, lambda: self.parse(_last_good.get(path, ()))[0])


def _check_secret(word: str, origin: str, text: str) -> None:
    if word != OPEN and len(word) < MIN_SECRET_LENGTH:
        several = "each line or word is a secret of its own, so join the lines of a wrapped one"
        hint = _MAKE_HINT if word == text.strip() else f"{several}, or {_MAKE_HINT}"
        raise NoPassword(f"{origin} has fewer than {MIN_SECRET_LENGTH} characters", hint=hint)
    if not (word.isascii() and word.isprintable()):
        raise NoPassword(f"{origin} has characters that are not printable ASCII", hint=_MAKE_HINT)


def secret_from_environment() -> dict[str, str]:
    """Return the option `secret` or `secret_file`, if its environment variable is set.

    Raises:
        InterfaceError: The variable is empty.
    """
    return from_environment("secret", "secret_file")


class Credentials:
    """The user name for logins, and the source of the password."""

    def __init__(self, options: Options) -> None:
        """Take the user and the source of the password from `options`.

        Raises:
            InterfaceError: A file or a secret cannot be used.
        """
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
        self._last_result: list[str] = []
        self._is_prefetched = False  # whether a password from `prefetching` waits for its login

        if self._function is None:
            self.password()  # so that a bad file or secret fails now
        else:
            with suppress(TypeError):  # it cannot be hashed
                self._last_result = _last_result_of(self._function, self.user)

    @property
    def is_open(self) -> bool:
        """Whether the first of the secrets says to connect without TLS and without a login.

        Never if an option asks for TLS.
        """
        secrets = self._secrets
        return self._may_be_open and secrets is not None and secrets.current()[0] == OPEN

    @property
    def due_callback(self) -> Callable[[], object] | None:
        """The program's function, if it has to be called now; pass its result to `store`."""
        if self._is_prefetched:
            self._fresh_until = time.monotonic() + _PASSWORD_TTL
            self._is_prefetched = False
        return self._function if time.monotonic() >= self._fresh_until else None

    @contextmanager
    def prefetching(self) -> Iterator[None]:
        """Keep a password that is fetched in the block for the next login, however late that is."""
        self._is_prefetched = False
        before = self._fresh_until
        yield
        self._is_prefetched = self._fresh_until != before

    def store(self, password: object) -> None:
        """Keep the password that the program's function has returned.

        Raises:
            InterfaceError: `password` is empty, or is not a string.
        """
        if not isinstance(password, str) or not password:
            what = "an empty string" if password == "" else type(password).__name__
            raise NoPassword(
                f"the function in the option password has returned {what}",
                hint="return the password as str; only dqlite_dbapi.aio accepts a coroutine"
                " function",
            )

        self._password = password
        self._fresh_until = time.monotonic() + _PASSWORD_TTL
        self._last_result[:] = [password]

    def last_good(self, error: Exception) -> str:
        """Return the function's last password, after the function has raised `error`.

        Raises:
            InterfaceError: The function has not returned a password before.
        """
        problem = "the function in the option password has raised"
        if not self._last_result:
            raise NoPassword(f"{problem} {error!r}") from error
        _log.warning("%s %s, so its last result is used", problem, type(error).__name__)
        return self._last_result[0]

    def password(self) -> str:
        """Return the password for a new connection. Files are read again each time."""
        if self._secrets is not None:
            return next(each for each in self._secrets.current() if each != OPEN)
        if (path := self._file) is not None:
            return _or_last_good(path, lambda: (_first_line(path),))[0]
        return self._password.rstrip("\r\n")  # no password can have a line end


@lru_cache(maxsize=64)
def _last_result_of(_function: object, _user: str) -> list[str]:
    """Return the cache for a function's last password, which a pool's connections share."""
    return []


def _first_line(path: str) -> str:
    line = _read_file("password_file", path).partition("\n")[0].removesuffix("\r")
    if not line:
        raise NoPassword(f"password_file: the first line of {path} is empty")
    return line


def _read_file(option: str, path: str) -> str:
    try:
        with open(path, "rb") as file:
            data = file.read(_MAX_FILE_SIZE + 1)
        if len(data) <= _MAX_FILE_SIZE:
            return data.decode("utf-8-sig")
        reason = f"it has more than {_MAX_FILE_SIZE} bytes"
    except OSError as error:
        reason = error.strerror or str(error)
    except ValueError:  # its text would quote a byte of the password
        reason = "it is not text in UTF-8"
    raise NoPassword(f"{option}: {path} cannot be read: {reason}")


def _or_last_good(path: str, read: Callable[[], tuple[str, ...]]) -> tuple[str, ...]:
    try:
        secrets = read()
    except InterfaceError:
        if (last := _last_good.get(path)) is None:
            raise
        return last

    if path not in _last_good and len(_last_good) >= _MAX_FILES:
        _last_good.clear()
    _last_good[path] = secrets
    return secrets
