"""Escapes users' text for terminals, shells and logs.

Names, paths, statements and values can contain anything. Files with data get them unchanged.
"""

from __future__ import annotations

import logging
import os
import re
import shlex
from pathlib import PurePath
from urllib.parse import quote

#: Characters that a terminal interprets: control characters, line and paragraph separators,
#: marks that reverse the direction of text, and the surrogates of bytes that are not UTF-8.
#: Joiners and blanks of all widths are text: Persian, French, Japanese and emoji need them.
CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")


def printable(text: str, keep: str = "") -> str:
    """Write control characters as escape sequences, such as `\\x1b`, to show text in a terminal.

    `keep`: control characters that stay, such as line ends.
    """
    if text.isprintable():
        return text
    return CONTROL.sub(
        lambda match: match[0] if match[0] in keep else match[0].encode("unicode_escape").decode(),
        text,
    )


def shortened(text: str, length: int = 80) -> str:
    """Return at most `length` characters of a text, for a message; `...` marks a cut."""
    return text if len(text) <= length else f"{text[: length - 3]}..."


def shell_words(*words: str | os.PathLike[str]) -> str:
    """Quote words for a command in a message, so that a shell passes each on as it is.

    Pass paths as `Path`: one that begins with `-` is then written so that it is no option.
    """
    return " ".join(map(_shell_word, words))


def _shell_word(word: str | os.PathLike[str]) -> str:
    text = os.fspath(word)
    if not isinstance(word, str) and text.startswith("-"):
        text = f"./{text}"
    if not CONTROL.search(text):
        return shlex.quote(text)
    # Only $'...' can have control characters without showing them to the terminal.
    text = text.replace("\\", "\\\\").replace("'", "\\'")
    return f"$'{CONTROL.sub(_octal, text)}'"


def _octal(match: re.Match[str]) -> str:
    is_byte = "\udc80" <= match[0] <= "\udcff"
    data = match[0].encode(errors="surrogateescape" if is_byte else "surrogatepass")
    return "".join(f"\\{byte:03o}" for byte in data)


def get_logger(name: str) -> logging.Logger:
    """Return the logger of that name. Each of its messages is one line without control characters.

    So the text of a statement or a name cannot pass for another entry of the log.
    """
    logger = logging.getLogger(name)
    logger.addFilter(_one_line)
    return logger


def _one_line(record: logging.LogRecord) -> bool:
    try:
        message = record.getMessage()
    except TypeError, ValueError:  # `logging` reports this, and does not disturb the caller
        return True

    line = printable(message)
    if line != message:
        record.msg = line
        record.args = ()
    return True


def file_uri(path: PurePath) -> str:
    """Return the URI by which SQLite opens an absolute path.

    `Path.as_uri` makes a host of the server in a path of Windows, which SQLite refuses.
    """
    return "file:///" + quote(os.fsencode(path.as_posix().removeprefix("/")), safe="/:")
