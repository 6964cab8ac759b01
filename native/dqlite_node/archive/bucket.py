"""Stores an archive in a bucket: S3 or a compatible service, Google Cloud Storage, or Azure.

Access keys and the like come from the environment (AWS_ACCESS_KEY_ID, AWS_ENDPOINT_URL and so on),
or from the machine's role.
"""

from __future__ import annotations

import os
import re
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, wait
from contextlib import contextmanager, suppress
from datetime import timedelta
from functools import cached_property
from itertools import islice
from typing import Any

from dqlite_dbapi.options import PEER_TIMEOUT
from dqlite_dbapi.util.escaping import get_logger
from dqlite_node.archive.hidden_files import is_hidden
from dqlite_node.errors import ArchiveError

#: Seconds for a request, or for the next bytes of an answer, unless a member has its own
#: `peer_timeout`. The store's client has its own sockets, whose options cannot be set.
TIMEOUT = PEER_TIMEOUT
CONNECT_TIMEOUT = 5
LARGE_UPLOAD = 1 << 18  #: bytes above which an upload gets more time
MIN_RATE = 1 << 17  #: bytes per second for such an upload
MAX_DOWNLOAD_TIME = "1d"  #: for an answer that does not stall
MAX_LIST_MINUTES = 15  #: for one page of a listing that may have to pass delete markers
LIFECYCLE_HINT = (
    "a bucket with versioning needs a lifecycle rule that removes old versions and delete markers"
)
RETRIES = 2
CONFLICT_PAUSES = (0.0, 0.1, 0.4, 1.6)  #: seconds before each attempt to store an object
MAX_SHOWN = 300  #: characters of an error
_LIST_BATCH = 1000
_POLL = 0.1  #: seconds
#: The prefixes under which merging deletes. With versioning, each deletion leaves a marker.
_HAS_MARKERS = re.compile(r"\d{6}/((log|checksums|landmarks|clock)/)?")
_TIMED_OUT = re.compile("TimedOut|timed out|504 Gateway Timeout")
_DELETE_BATCH = 1000  #: the most names that S3 takes in one request
_METADATA = "169.254.169.254"  #: where a cloud's machine asks for the keys of its role
_ANSWER = re.compile(r"<Code>(\w+)</Code>.*?<Message>(.*?)</Message>")
_WANTS_CHECKSUM = re.compile("Content-MD5|x-amz-checksum|MissingContentMD5", re.IGNORECASE)
_EXISTS = "412 Precondition Failed"
_RATE_LIMITED = "429 Too Many Requests"
_FORBIDDEN = re.compile("403 Forbidden|AccessDenied")
_NO_BULK_DELETE = re.compile(
    r"POST \S+\?delete.*(405 Method Not Allowed|501 Not Implemented|<Code>NotImplemented)"
)
#: By the scheme: how its variables begin, and the rest of those that name the server.
_VARIABLES = {
    "s3": ("AWS_", ("ENDPOINT_URL_S3", "ENDPOINT_URL", "ENDPOINT")),
    "az": ("AZURE_", ("STORAGE_ENDPOINT", "ENDPOINT")),
    "gs": ("GOOGLE_", ("BASE_URL",)),
}
#: The options of the store's client that variables can set. The timeouts are the member's.
_CLIENT_OPTIONS = (
    "allow_http", "allow_invalid_certificates", "default_content_type", "http1_only",
    "http2_keep_alive_interval", "http2_keep_alive_timeout", "http2_keep_alive_while_idle",
    "http2_max_frame_size", "http2_only", "pool_idle_timeout", "pool_max_idle_per_host",
    "proxy_ca_certificate", "proxy_excludes", "proxy_url", "randomize_addresses", "user_agent",
)  # fmt: skip

_log = get_logger("dqlite_node")


class StoreTimeout(ArchiveError):
    """The store has not answered a request in time."""


def _client_options(location: str) -> dict[str, str]:
    """Return the client's options in the environment, which it ignores once it is given any."""
    start, servers = _VARIABLES[location.partition("://")[0]]
    options = {each: os.environ.get(start + each.upper(), "") for each in _CLIENT_OPTIONS}
    if any(os.environ.get(start + each, "").lower().startswith("http://") for each in servers):
        options["allow_http"] = "true"
    return {name: value for name, value in options.items() if value}


class Bucket:
    """Implements `Store`."""

    def __init__(
        self,
        location: str,
        timeout: float | None = None,
        may_wait: Callable[[], bool] | None = None,
    ) -> None:
        """See `open_store`; `timeout` is in place of `TIMEOUT`."""
        self._timeout = timeout or TIMEOUT
        self._may_wait = may_wait
        self._has_reported_wait = False
        self._location = location
        self._is_checked = False
        self._config: dict[str, str] = {}
        self._store = self._open(timeout=MAX_DOWNLOAD_TIME, read_timeout=f"{self._timeout}s")
        self._writers: dict[float, Any] = {}  # by their timeouts

    def _open(self, **timeouts: str) -> Any:
        from obstore.store import from_url

        timeouts["connect_timeout"] = f"{CONNECT_TIMEOUT}s"
        options: Any = {
            "client_options": {**_client_options(self._location), **timeouts},
            "retry_config": {"max_retries": RETRIES, "retry_timeout": timedelta(seconds=5)},
            **self._config,
        }
        with self._translating_errors():
            return from_url(self._location, **options)

    def create(self, name: str, content: bytes) -> bool:
        """See `Store`."""
        if not self._create(name, content):
            return False
        if not self._is_checked and self._create(name, content):
            raise ArchiveError(
                f"the archive {self._location}: the store overwrites existing objects",
                hint="use a store that supports conditional writes (If-None-Match)",
            )
        self._is_checked = True
        return True

    def _create(self, name: str, content: bytes) -> bool:
        try:
            return self._put(name, content)
        except ArchiveError as error:
            if self._config or not _WANTS_CHECKSUM.search(error.message):
                raise

        # A bucket with Object Lock wants a checksum, which some other stores refuse.
        # One assignment: another thread must not see the new options with the old clients.
        self._config, self._writers = {"checksum_algorithm": "sha256"}, {}
        return self._put(name, content)

    def _put(self, name: str, content: bytes) -> bool:
        from obstore.exceptions import AlreadyExistsError, GenericError

        # The client does not report how much it has sent, so a large object gets more time.
        seconds = self._timeout
        if len(content) > LARGE_UPLOAD:
            seconds += 1 << (len(content) // MIN_RATE - 1).bit_length()
        if seconds not in self._writers:
            self._writers[seconds] = self._open(timeout=f"{seconds}s")

        for pause in CONFLICT_PAUSES:
            time.sleep(pause)
            with self._translating_errors():
                try:
                    self._writers[seconds].put(name, content, mode="create")
                except AlreadyExistsError as error:
                    # Also raised for the status 409: "it exists" at Azure, but "try again" at S3.
                    if _EXISTS in str(error) or self._exists(name):
                        return False
                except GenericError as error:
                    # A store may limit the writes of one name before it tests the condition.
                    if _RATE_LIMITED in str(error) and self._exists(name):
                        return False
                    raise
                else:
                    return True
        raise ArchiveError(
            f"the archive {self._location}: the store refuses {name} with a conflict (409), but"
            " has no such object",
            hint="check that no other program writes or deletes there",
        )

    def _exists(self, name: str) -> bool:
        try:
            self._store.head(name)
        except FileNotFoundError:
            return False
        return True

    def read(self, name: str) -> bytes | None:
        """See `Store`."""
        with self._translating_errors():
            try:
                return bytes(self._store.get(name).bytes())
            except FileNotFoundError:
                return None

    def names(self, prefix: str, after: str = "", limit: int | None = None) -> list[str]:
        """See `Store`."""
        return list(self.sizes(prefix, after, limit))

    def sizes(self, prefix: str, after: str, limit: int | None) -> dict[str, int]:
        """See `Store`."""
        sizes: dict[str, int] = {}
        last = ""
        is_ordered = True
        with self._translating_errors():
            for batch in self._pages(prefix, after):
                for name, size in ((each["path"], each["size"]) for each in batch):
                    is_ordered = is_ordered and last <= name
                    last = name
                    # The marker of a folder is listed without its slash, like an object.
                    if name.startswith(prefix) and name > after and not is_hidden(name):
                        sizes[name] = size
                # Some stores, such as S3's directory buckets, list in any order.
                if is_ordered and limit is not None and len(sizes) >= limit:
                    break
        return dict(sorted(sizes.items())[:limit])

    def _pages(self, prefix: str, after: str) -> Iterator[Any]:
        """Yield the pages of a listing."""
        folder = prefix.rstrip("/")
        options = {"offset": after or None, "chunk_size": _LIST_BATCH}
        if self._may_wait is None or not _HAS_MARKERS.fullmatch(prefix):
            yield from self._store.list(folder, **options)
            return

        pages = iter(self._slow_lister.list(folder, **options))
        while page := self._await_page(_next_in_thread(pages), prefix, self._may_wait):
            yield page

    @cached_property
    def _slow_lister(self) -> Any:
        return self._open(timeout=f"{MAX_LIST_MINUTES}m")

    def _await_page(self, page: Future[Any], prefix: str, may_wait: Callable[[], bool]) -> Any:
        began = time.monotonic()
        while not wait([page], _POLL).done:
            waited = time.monotonic() - began
            if waited > self._timeout and not may_wait():
                problem = f"the store has not listed {prefix} within {waited:.0f} s"
                raise StoreTimeout(f"the archive {self._location}: {problem}")

            if waited > self._timeout / 2 and may_wait() and not self._has_reported_wait:
                self._has_reported_wait = True
                _log.warning(
                    "waiting up to %d minutes for the listing of %s in the archive %s; %s",
                    MAX_LIST_MINUTES, prefix, self._location, LIFECYCLE_HINT,
                )  # fmt: skip
        return page.result()

    def folders(self) -> list[str]:
        """See `Store`."""
        with self._translating_errors():
            names = self._store.list_with_delimiter()["common_prefixes"]
        return sorted(each for each in names if not is_hidden(each))

    def remove(self, names: Iterable[str]) -> None:
        """See `Store`. One request deletes up to 1,000 objects, in any order."""
        remaining = iter(names)
        with self._translating_errors():
            while batch := list(islice(remaining, _DELETE_BATCH)):
                self._delete(batch)

    def _delete(self, names: list[str]) -> None:
        from obstore.exceptions import BaseError

        try:
            self._store.delete(names)
        except FileNotFoundError:
            # Google and Azure report a missing object, and the client then skips the rest.
            for name in names:
                with suppress(FileNotFoundError):
                    self._store.delete(name)
        except BaseError as error:
            # S3 checks the right to delete even if there is nothing to delete.
            if not _FORBIDDEN.search(str(error)) or any(map(self._exists, names)):
                raise

    @contextmanager
    def _translating_errors(self) -> Iterator[None]:
        """Convert the store's errors to ArchiveError, with the server's message if there is one."""
        from obstore.exceptions import BaseError

        try:
            yield
        except (BaseError, OSError, ValueError) as error:
            text = " ".join(str(error).partition("Debug source")[0].split())
            answer = _ANSWER.search(text)
            reason = f"{answer[2]} ({answer[1]})" if answer else text[:MAX_SHOWN]
            message = f"the archive {self._location}: {reason}"
            kind = StoreTimeout if _TIMED_OUT.search(str(error)) else ArchiveError
            raise kind(message, hint=_hint(text)) from error


def _next_in_thread(pages: Iterator[Any]) -> Future[Any]:
    """Fetch the next page, or None after the last one.

    Not even Ctrl-C interrupts the store's client, and a pool's thread would delay the exit.
    """
    page: Future[Any] = Future()

    def fetch() -> None:
        try:
            page.set_result(next(pages, None))
        except BaseException as error:  # a panic of the client is no Exception
            page.set_exception(error)

    threading.Thread(target=fetch, name="dqlite_node listing", daemon=True).start()
    return page


def _hint(error: str) -> str | None:
    """Return the remedy for an error of the store's client, if one is known."""
    if _METADATA in error:
        return "the environment has no access keys, such as AWS_ACCESS_KEY_ID"
    if _NO_BULK_DELETE.search(error):
        return "if the store cannot delete objects in bulk, set AWS_DISABLE_BULK_DELETE=true"
    return None
