"""Hides passwords in URLs that are shown. For statements, see `dqlite_dbapi.sql.without_values`."""

from __future__ import annotations

import re

HIDDEN = "***"
_IN_QUERY = re.compile(r"(?i)((?:password|passwd|secret)=)[^&]+")
_SCHEME = re.compile(r"[^@]*?\w://|\W*[\w+]+(?::/|//)")
#: A user's name and its colon; not a host and its port.
_USER = re.compile(r"[^:/?\[]*:(?!\d{1,5}(?:,[^@/?]*)?[/?])")


def shown_url(text: str) -> str:
    """Return a URL with `***` for its passwords and secrets. It may be mistyped, or a part of one.

    Use it for every URL, and every part of a URL, in a message or a log.
    """
    text = _IN_QUERY.sub(rf"\1{HIDDEN}", text)
    scheme = _SCHEME.match(text)
    user = _USER.match(text, scheme.end() if scheme else 0)
    if user is None:
        return text
    # A password may have an @ of its own, which should have been written as %40.
    _, at, rest = text[user.end() :].rpartition("@")
    return f"{text[: user.end()]}{HIDDEN}@{rest}" if at else text
