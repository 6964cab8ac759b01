"""Link files, which contain the URL of a database in a cluster and are opened in its place.

`write_link` writes SQLite's file header before the URL: programs such as SQLAlchemy-Utils look
at them to find out whether a database exists. A file with only the URL is a link, too.

The environment variable DQLITE_LINKS lists more links, as JSON: {absolute path: URL}. `dqlite-py
run --link` sets it, so that a missing file does not become a new, local database.

Programs delete, rename and replace what they believe is their database. So each link has a backup
next to it, `.NAME.dqlite`, from which it is restored; and a process remembers the links that it has
read.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, quote, unquote, unquote_plus, urlsplit

from dqlite_dbapi.errors import OperationalError
from dqlite_dbapi.options import is_url
from dqlite_dbapi.options.declaration import PATH_OPTIONS
from dqlite_dbapi.util.durable import write_file
from dqlite_dbapi.util.escaping import get_logger, shell_words
from dqlite_dbapi.util.redaction import shown_url

VARIABLE = "DQLITE_LINKS"
#: Sizes of SQLite's files are multiples of this. So a link is never read if it may be a database:
#: when a process closes a file, the system drops all locks that the process has on it.
_MIN_PAGE_SIZE = 512
_MAX_SIZE = 4096
_HEADER = "SQLite format 3\0"
_MIN_SIZE = 100  #: bytes that programs expect a database to have at least
_PATH = re.compile("|".join(f"(?<=[?&]{name}=)[^&]+" for name in PATH_OPTIONS))

_log = get_logger("dqlite_dbapi.links")
#: The URLs of the links that this process has read, by their paths.
_seen: dict[str, str] = {}


def find_database(name: Any, uri: bool = False) -> str | None:
    """Return the URL of the cluster's database that `name` stands for, or None for other names.

    `name`, `uri`: as for `sqlite3.connect`. A dqlite URL stands for itself. A link that is
    missing or empty is written again, with a warning in the log. Raises `OperationalError` if a
    link was replaced by a file with other content.
    """
    text = os.fsdecode(name)
    if uri and text.startswith("file:"):
        if "memory" in uri_modes(text):
            return None
        text = unquote(urlsplit(text).path)
        if os.name == "nt" and text[2:3] == ":":  # file:///C:/folder
            text = text.removeprefix("/")

    if is_url(text):
        return text
    if text in ("", ":memory:") or "\0" in text:
        return None
    return _follow(Path(text))


def uri_modes(name: Any) -> list[str]:
    """Return the values of `mode` in a URI such as `file:app.db?mode=ro`; none for other names."""
    text = os.fsdecode(name)
    return parse_qs(urlsplit(text).query).get("mode", []) if text.startswith("file:") else []


def _follow(file: Path) -> str | None:
    """Return the URL that a file stands for; restore a link that a program has removed."""
    declared = declared_links()
    # Match the name that was passed to `run`, or another name of the same file.
    names = os.path.abspath(file), os.path.realpath(file)
    resolved = {os.path.realpath(name): url for name, url in declared.items()}
    named = declared.get(names[0]) or resolved.get(names[1])
    linked = read_link(file)

    if linked is not None:
        _seen.update(dict.fromkeys(names, linked))
        return named or linked

    # The file is not a link now, but a program may have deleted or replaced one.
    former = named or read_link(backup_path(file)) or _seen.get(names[0]) or _seen.get(names[1])
    if former is None:
        return None
    if _has_content(file):
        raise _replaced(names[0], former, is_declared=named is not None)
    _restore_link(file, former)
    return former


def _replaced(file: str, url: str, *, is_declared: bool) -> OperationalError:
    """Return the error for a link that is a local file now: either could have the wanted rows."""
    remove = f"run `rm -f {shell_words(backup_path(Path(file)))}`, and restart the program"
    return OperationalError(
        f"{file} was a link to {shown_url(url)}, and has been replaced by a local file",
        hint="to use the cluster's database, move that file away; to use the file,"
        f" {remove}{' without --link' if is_declared else ''}",
    )


def _has_content(file: Path) -> bool:
    try:
        return file.is_dir() or file.stat().st_size > 0
    except OSError:
        return False


def _restore_link(file: Path, url: str) -> None:
    with suppress(OSError):  # the folder may be read-only; the database can be opened all the same
        _write(Path(os.path.realpath(file)), url)
        _log.warning(
            "%s was missing or empty, and is a link to %s again: that database still has its"
            " tables and rows, which `dqlite-py drop-database` removes",
            file,
            shown_url(url),
        )


def backup_path(file: Path) -> Path:
    """Return the path of the backup that `write_link` keeps of a link."""
    file = Path(os.path.realpath(file))
    return file.parent / f".{file.name}.dqlite"


def declared_links() -> dict[str, str]:
    """Return the links of `dqlite-py run --link`: URLs by absolute path."""
    return dict(json.loads(os.environ.get(VARIABLE) or "{}"))


def read_link(file: Path) -> str | None:
    """Return the URL that a file consists of, or None if the file is missing or is not a link.

    A relative `dir` in it counts from the folder of the link, and is returned as an absolute one.
    """
    try:
        size = file.stat().st_size if file.is_file() else 0
        if not 0 < size < _MAX_SIZE or size % _MIN_PAGE_SIZE == 0:
            return None
        content = file.read_text(encoding="utf-8-sig").removeprefix(_HEADER).strip()
    except OSError, ValueError:
        return None

    if not is_url(content) or len(content.splitlines()) != 1:
        return None
    return with_absolute_dir(content, os.path.dirname(os.path.realpath(file)))


def with_absolute_dir(url: str, folder: str) -> str:
    """Return `url` with its `dir`, `password_file` and `secret_file` counted from `folder`."""
    return _change_relative_dir(url, lambda path: os.path.abspath(os.path.join(folder, path)))


def _change_relative_dir(url: str, change: Callable[[str], str]) -> str:
    def changed(match: re.Match[str]) -> str:
        path = unquote_plus(match[0])
        return match[0] if os.path.isabs(os.path.expanduser(path)) else quote(change(path))

    return _PATH.sub(changed, url)


def write_link(file: Path, url: str, *, is_kept: bool = True) -> None:
    """Atomically replace `file` with a link to `url`. Raises OSError on failure.

    A symbolic link stays, and the file that it leads to is replaced. `is_kept`: whether the link
    gets a backup, from which it is restored if a program removes it.

    A relative `dir`, `password_file` or `secret_file` counts from the working directory. It is
    written relative to the link, so that both can be moved together.
    """
    real = Path(os.path.realpath(file))
    url = _change_relative_dir(url, lambda path: os.path.relpath(path, real.parent))
    _write(real, url)
    if is_kept or backup_path(file).exists():
        _write(backup_path(file), url)


def _write(file: Path, url: str) -> None:
    content = f"{_HEADER}{url}\n".encode().ljust(_MIN_SIZE, b"\n")
    # `read_link` takes a file of such a size for a database.
    if len(content) % _MIN_PAGE_SIZE == 0:
        content += b"\n"

    mode = 0o666 if shown_url(url) == url else 0o600  # only its owner may read a password
    write_file(file, content, is_shared=True, mode=mode)
