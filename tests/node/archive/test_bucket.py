"""Archives in a bucket, at an S3-compatible server on this machine (the package `moto`)."""

from __future__ import annotations

import random
import re
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace
from typing import ClassVar
from urllib.parse import parse_qs, urlsplit

import pytest
from obstore.exceptions import GenericError

from dqlite_node import LocalCluster
from dqlite_node.archive import bucket as bucket_module
from dqlite_node.archive.base_backups import BaseBackups
from dqlite_node.archive.bucket import Bucket, StoreTimeout
from dqlite_node.archive.objects import Position, Start
from dqlite_node.archive.owner import assign
from dqlite_node.archive.store_watch import StoreWatch
from dqlite_node.errors import ArchiveError
from dqlite_node.restore.archive_reader import Archive
from dqlite_node.restore.restore import restore_file
from tests.node.archive.conftest import KEYS
from tests.node.archive.test_archive import (
    WARNS_SOON,
    begin,
    check_chain,
    insert,
    last_number,
    numbers,
)

pytestmark = pytest.mark.slow


@pytest.mark.programs
def test_bucket_creates_lists_and_removes_objects_but_never_overwrites(bucket):
    store = Bucket(bucket)
    assert store.create("a/2", b"first")
    assert not store.create("a/2", b"second")
    assert store.read("a/2") == b"first"
    assert store.read("a/3") is None
    assert store.create("a/1", b"")
    assert store.create("ab/1", b"")
    assert store.names("a/") == ["a/1", "a/2"]
    assert store.names("a/", "a/1") == ["a/2"]
    assert store.names("a/", "", 1) == ["a/1"]
    assert store.folders() == ["a", "ab"]
    store.remove(["a/1", "a/3"])
    assert store.names("a/") == ["a/2"]


@pytest.mark.programs
def test_missing_credentials_error_names_the_variable_to_set(bucket, monkeypatch):
    """Without keys, the store's client asks for those of a cloud's machine."""

    def get(name):
        raise GenericError("Error performing PUT http://169.254.169.254/latest/api/token")

    store = Bucket(bucket)
    monkeypatch.setattr(store, "_store", SimpleNamespace(get=get))
    with pytest.raises(ArchiveError, match="AWS_ACCESS_KEY_ID"):
        store.read("a/1")


class _Slow(BaseHTTPRequestHandler):
    """Needs five seconds to take or to give a large content."""

    contents: ClassVar[dict[str, bytes]] = {}

    def do_PUT(self):
        content = self.rfile.read(int(self.headers["Content-Length"]))
        is_new = self.contents.setdefault(self.path, content) is content
        time.sleep(5 if is_new else 0)
        self.send_response(200 if is_new else 412)
        self.send_header("ETag", "1")
        self.send_header("Content-Length", "0")
        self.end_headers()

    def do_GET(self):
        content = self.contents[self.path]
        self.send_response(200)
        self.send_header("ETag", "1")
        self.send_header("Last-Modified", "Thu, 01 Jan 2026 00:00:00 GMT")
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        for start in range(0, len(content), len(content) // 32):
            self.wfile.write(content[start : start + len(content) // 32])
            time.sleep(5 / 32)


@pytest.mark.oldest
def test_slow_transfer_of_a_large_object_does_not_time_out(monkeypatch):
    """It may take longer than other requests, as long as something arrives."""
    monkeypatch.setattr(bucket_module, "TIMEOUT", 4)
    monkeypatch.setattr(bucket_module, "LARGE_UPLOAD", 1 << 16)
    content = bytes(2 << 20)
    monkeypatch.setattr(_Slow, "contents", {"/backups/books/a/1": content})
    with ThreadingHTTPServer(("127.0.0.1", 0), _Slow) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        address = f"http://127.0.0.1:{server.server_port}"
        for name, value in {**KEYS, "AWS_ENDPOINT_URL": address}.items():
            monkeypatch.setenv(name, value)
        store = Bucket("s3://backups/books")
        with ThreadPoolExecutor(1) as pool:
            read = pool.submit(store.read, "a/1")
            assert store.create("a/2", content)
        assert read.result() == content == _Slow.contents["/backups/books/a/2"]
        server.shutdown()


@pytest.mark.programs
def test_archive_in_a_bucket_survives_a_failover_and_a_change_of_owner(
    bucket, tmp_path, eventually
):
    """Another member takes over, each moment can be restored, and the owner can change."""
    with LocalCluster(3, archive=bucket) as cluster:
        begin(cluster.addresses)
        moment = insert(cluster.addresses, 30)
        cluster.kill(cluster.leader_index())
        insert(cluster.addresses, 30)
        eventually(lambda: last_number(bucket, tmp_path / "then") == 60)
    restore_file(bucket, "app", tmp_path / "then", moment)
    assert len(numbers(tmp_path / "then")) == 30
    check_chain(bucket)
    assert Archive(bucket).check() > 0
    with LocalCluster(1, archive=bucket) as other:
        begin(other.addresses)
        insert(other.addresses, 1)
        eventually(lambda: "belongs to another cluster" in other.members[0].trouble)
        for member_id in (77, other.members[0].id):
            assign(Archive(bucket), member_id)
        eventually(lambda: last_number(bucket, tmp_path / "then") == 1)


@pytest.mark.release
@pytest.mark.programs
def test_missing_bucket_is_reported_and_the_cluster_still_accepts_writes(bucket, eventually):
    """It is a warning, and the cluster works."""
    with pytest.raises(ArchiveError, match="NoSuchBucket"):
        Bucket("s3://nowhere/books").create("a", b"")
    with LocalCluster(1, archive="s3://nowhere/books", **WARNS_SOON) as cluster:
        begin(cluster.addresses)
        eventually(lambda: "NoSuchBucket" in cluster.members[0].trouble)
        insert(cluster.addresses, 10)


class _Locked(BaseHTTPRequestHandler):
    """A bucket with Object Lock and a default retention."""

    names: ClassVar[set[str]] = set()

    def do_PUT(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        status, text = 412 if self.path in self.names else 200, b""
        if "x-amz-checksum-sha256" in self.headers:
            self.names.add(self.path)
        else:
            status = 400
            text = (
                b"<Error><Code>InvalidRequest</Code><Message>Content-MD5 OR x-amz-checksum- HTTP"
                b" header is required for Put Object requests with Object Lock parameters</Message>"
            )
        self.send_response(status)
        self.send_header("ETag", "1")
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)


def _use_server(monkeypatch, port, variable="AWS_ENDPOINT_URL"):
    """Name the test's server. Without `variable`, a client would try TLS at the same port."""
    elsewhere = {"AWS_ENDPOINT_URL": f"https://127.0.0.1:{port}"}
    for name, value in {**KEYS, **elsewhere, variable: f"http://127.0.0.1:{port}"}.items():
        monkeypatch.setenv(name, value)


@pytest.mark.parametrize("variable", ["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"])
def test_objects_can_be_created_in_a_bucket_with_object_lock(monkeypatch, variable):
    with ThreadingHTTPServer(("127.0.0.1", 0), _Locked) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        _use_server(monkeypatch, server.server_port, variable)
        store = Bucket("s3://backups/books")
        assert store.create(variable, b"first")
        assert not store.create(variable, b"second")
        server.shutdown()


def test_requests_to_a_silent_store_time_out(monkeypatch):
    assert bucket_module.TIMEOUT <= 10
    monkeypatch.setattr(bucket_module, "RETRIES", 0)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        _use_server(monkeypatch, silent.getsockname()[1])
        store = Archive("s3://backups/books", timeout=0.05).store
        for call in (store.read, store.names, lambda name: store.create(name, b"")):
            with pytest.raises(ArchiveError, match="sending request"):
                call("a/")


class _Scripted(BaseHTTPRequestHandler):
    """Has the `keys` of its server, lists them in that order, and refuses `conflicts` uploads.

    The server's `if_exists` and `if_missing` are the statuses of an upload under a name that
    exists, and of the deletion of one that does not. `refusals` has an answer for a whole method.
    """

    def parse_request(self):
        if not super().parse_request():
            return False
        self.content = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        if refusal := self.server.refusals.get(self.command):
            self._answer(*refusal)
        return not refusal

    def do_PUT(self):
        if self.server.conflicts:
            self.server.conflicts -= 1
            self._answer(409, "<Error><Code>ConditionalRequestConflict</Code></Error>")
        elif self._key() in self.server.keys:
            self._answer(self.server.if_exists)
        else:
            self.server.keys.append(self._key())
            self._answer(200)

    def do_POST(self):
        keys = re.findall("<Key>(.*?)</Key>", self.content)
        self.server.keys = sorted(set(self.server.keys) - set(keys))
        deleted = "".join(f"<Deleted><Key>{each}</Key></Deleted>" for each in keys)
        self._answer(200, f"<DeleteResult>{deleted}</DeleteResult>")

    def do_DELETE(self):
        if self._key() in self.server.keys:
            self.server.keys.remove(self._key())
            self._answer(204)
        else:
            self._answer(self.server.if_missing)

    def do_HEAD(self):
        self._answer(200 if self._key() in self.server.keys else 404)

    def do_GET(self):
        query = {name: value for name, (value,) in parse_qs(urlsplit(self.path).query).items()}
        if "prefix" not in query:
            self._answer(404)
            return
        keys = [each for each in self.server.keys if each.startswith(query["prefix"])]
        start = int(query.get("continuation-token", 0))
        end = start + 1000
        facts = "<Size>0</Size><LastModified>2026-01-01T00:00:00Z</LastModified>"
        page = "".join(f"<Contents><Key>{each}</Key>{facts}</Contents>" for each in keys[start:end])
        more = f"<NextContinuationToken>{end}</NextContinuationToken>" if keys[end:] else ""
        self._answer(200, f"<ListBucketResult>{page}{more}</ListBucketResult>")

    def _key(self):
        return urlsplit(self.path).path.removeprefix("/backups/")

    def _answer(self, status, text=""):
        self.server.requests.append((self.path, self.headers["User-Agent"]))
        self.send_response(status)
        self.send_header("ETag", "1")
        self.send_header("Last-Modified", "Thu, 01 Jan 2026 00:00:00 GMT")
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())


@pytest.fixture
def server(monkeypatch):
    monkeypatch.setattr(bucket_module, "CONFLICT_PAUSES", (0, 0, 0))
    monkeypatch.setattr(bucket_module, "RETRIES", 0)
    monkeypatch.setattr(ThreadingHTTPServer, "request_queue_size", 64)
    with ThreadingHTTPServer(("127.0.0.1", 0), _Scripted) as server:
        server.keys, server.requests, server.conflicts = [], [], 0
        server.if_exists, server.if_missing, server.refusals = 412, 204, {}
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        _use_server(monkeypatch, server.server_port)
        yield server
        server.shutdown()


def test_conflict_is_retried_unless_the_object_exists(server):
    store = Bucket("s3://backups/books")
    server.conflicts = 2
    assert store.create("a/1", b"content")
    server.conflicts = 100
    assert not store.create("a/1", b"content")
    with pytest.raises(ArchiveError, match="refuses a/2 with a conflict"):
        store.create("a/2", b"content")
    assert server.keys == ["books/a/1"]


def test_rate_limit_on_an_existing_object_is_treated_as_already_created(server):
    server.if_exists = 429
    store = Bucket("s3://backups/books")
    assert store.create("a/1", b"first")
    assert not store.create("a/1", b"second")
    assert server.keys == ["books/a/1"]


def test_a_rate_limit_for_a_new_name_is_an_error(server):
    server.refusals["PUT"] = (429,)
    with pytest.raises(ArchiveError, match="429 Too Many Requests"):
        Bucket("s3://backups/books").create("a/1", b"content")


def test_a_store_that_overwrites_is_refused(server):
    server.if_exists = 200
    with pytest.raises(ArchiveError, match="overwrites existing objects"):
        Bucket("s3://backups/books").create("a/1", b"content")


@pytest.mark.oldest
@pytest.mark.parametrize(("count", "requests"), [(0, 0), (1000, 1), (2001, 3)])
def test_one_request_deletes_a_thousand_objects(server, count, requests):
    names = [f"a/{number:04}" for number in range(count)]
    server.keys = [f"books/{each}" for each in (*names, "b/1")]
    Bucket("s3://backups/books").remove(iter(names))
    assert server.keys == ["books/b/1"]
    assert len(server.requests) == requests


@pytest.mark.oldest
@pytest.mark.parametrize(
    "refusal", [(405,), (501,), (400, "<Error><Code>NotImplemented</Code></Error>")]
)
def test_a_store_without_bulk_deletes_works_with_the_variable_that_the_hint_names(
    server, monkeypatch, refusal
):
    server.keys, server.refusals = ["books/a/1", "books/a/2"], {"POST": refusal}
    with pytest.raises(ArchiveError) as caught:
        Bucket("s3://backups/books").remove(["a/1", "a/2"])
    monkeypatch.setenv(*caught.value.hint.split()[-1].split("="))
    Bucket("s3://backups/books").remove(["a/1", "a/2"])
    assert server.keys == []


def test_a_missing_object_does_not_keep_the_others_from_being_deleted(server, monkeypatch):
    monkeypatch.setenv("AWS_DISABLE_BULK_DELETE", "true")
    names = [f"a/{number:02}" for number in range(60)]
    server.keys, server.if_missing = [f"books/{each}" for each in names[1:]], 404
    Bucket("s3://backups/books").remove(names)
    assert server.keys == []


_DENIED = "<Code>AccessDenied</Code><Message>Access Denied</Message>"


@pytest.mark.parametrize(
    "refusal",
    [
        (403, f"<Error>{_DENIED}</Error>"),
        (200, f"<DeleteResult><Error><Key>books/a/2</Key>{_DENIED}</Error></DeleteResult>"),
    ],
    ids=["request", "object"],
)
def test_only_an_object_that_exists_needs_the_right_to_delete(server, refusal):
    """`assign-archive` first deletes an earlier assignment, and usually there is none."""
    server.keys, server.refusals = ["books/a/1"], {"POST": refusal}
    store = Bucket("s3://backups/books")
    store.remove(["a/2"])
    with pytest.raises(ArchiveError, match="AccessDenied"):
        store.remove(["a/2", "a/1"])


def test_markers_of_folders_and_hidden_files_are_not_listed(server):
    server.keys = ["books/", "books/a/", "books/a/.DS_Store", "books/a/1", "books/b/"]
    store = Bucket("s3://backups/books")
    assert store.names("a/") == store.names("a/", "", 1) == ["a/1"]
    assert store.names("b/") == []


@pytest.mark.parametrize(("is_ordered", "pages"), [(True, 1), (False, 3)])
def test_limited_listing_returns_the_first_names_in_order(server, is_ordered, pages):
    names = [f"a/{number:04}" for number in range(2500)]
    server.keys = [f"books/{each}" for each in names]
    if not is_ordered:
        random.Random(1).shuffle(server.keys)
    assert Bucket("s3://backups/books").names("a/", names[9], 20) == names[10:30]
    assert len(server.requests) == pages


@pytest.mark.parametrize(
    ("scheme", "start", "variables"),
    [
        ("s3", "AWS_", {"ENDPOINT_URL": "{}"}),
        ("gs", "GOOGLE_", {"BASE_URL": "{}", "SKIP_SIGNATURE": "true"}),
        (
            "az",
            "AZURE_STORAGE_",
            {"ENDPOINT": "{}", "ACCOUNT_NAME": "user", "ACCOUNT_KEY": "c2VjcmV0"},
        ),
    ],
)
def test_proxy_from_the_environment_is_used(server, monkeypatch, scheme, start, variables):
    with socket.socket() as unused:  # it does not listen, so only the proxy can answer
        unused.bind(("127.0.0.1", 0))
        endpoint = f"http://127.0.0.1:{unused.getsockname()[1]}"
        for name, value in variables.items():
            monkeypatch.setenv(start + name, value.format(endpoint))
        vendor = start.partition("_")[0]
        monkeypatch.setenv(f"{vendor}_PROXY_URL", f"http://127.0.0.1:{server.server_port}")
        monkeypatch.setenv(f"{vendor}_USER_AGENT", "books")
        assert Bucket(f"{scheme}://backups/books").read("a/1") is None
    ((url, agent),) = server.requests
    assert (url.startswith(endpoint), agent) == (True, "books")


@pytest.fixture
def stalled(monkeypatch):
    """The settings of a member whose store accepts connections, and never answers."""
    monkeypatch.setattr(bucket_module, "RETRIES", 0)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        _use_server(monkeypatch, silent.getsockname()[1])
        yield SimpleNamespace(
            archive="s3://backups/books", archive_key=None, peer_timeout=0.05, address="db1:9001"
        )


def test_reader_waits_for_a_slow_listing_and_says_so(server, monkeypatch, caplog, eventually):
    def answer_late(handler, answer=_Scripted.do_GET):
        eventually(lambda: "waiting up to 15 minutes for the listing" in caplog.text)
        answer(handler)

    monkeypatch.setattr(_Scripted, "do_GET", answer_late)
    server.keys = ["books/000001/log/1"]
    store = Archive("s3://backups/books", timeout=0.01).store
    assert store.names("000001/log/") == ["000001/log/1"]


def test_writer_does_not_wait_for_a_slow_listing(stalled):
    with pytest.raises(StoreTimeout):
        StoreWatch().open(stalled).names("000001/log/")


@pytest.mark.parametrize("reason", ["stop", "new generation"])
def test_slow_expiry_gives_way_and_warns(stalled, monkeypatch, caplog, eventually, reason):
    position = Position(1, Start(1, 1, 0, 0), 5)
    backups = BaseBackups(stalled, None, lambda: position)
    backups._known, backups._next_clean = (position.key, None), 0
    monkeypatch.setattr(backups, "_is_due", lambda _: False)
    monkeypatch.setattr(backups, "_kept_since", lambda archive, _: archive.names("000001/log/"))
    threading.Thread(target=backups._maintain, args=[position], daemon=True).start()
    eventually(lambda: "waiting up to" in caplog.text)

    if reason == "stop":
        backups._is_finishing = True
    else:
        position = Position(2, Start(5, 2, 4, 1), 5)
    eventually(lambda: "could not expire old data" in caplog.text)
