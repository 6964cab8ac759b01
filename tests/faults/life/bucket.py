"""As much of S3 as an archive needs, with the objects in a folder, where faults can reach them."""

from __future__ import annotations

import re
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from random import Random
from urllib.parse import parse_qsl, unquote, urlsplit

from dqlite_node.archive.store import FolderStore

ENDPOINT = ("127.0.0.1", 9000)
ENVIRONMENT = {
    "AWS_ENDPOINT_URL": "http://{}:{}".format(*ENDPOINT),
    "AWS_ACCESS_KEY_ID": "user",
    "AWS_SECRET_ACCESS_KEY": "secret",
    "AWS_REGION": "us-east-1",
    "NO_PROXY": ENDPOINT[0],
}
LOCATION = "s3://backups/life"
ABSENT, SLOW, UNRELIABLE = "absent", "slow", "unreliable"
_FOLDER = "life/"
_TIME = "2026-01-01T00:00:00Z"
_PAGE = 50  #: names in one answer to a listing


class Bucket:
    """The objects, and the `trouble` that all servers have with them."""

    def __init__(self, folder: Path, seed: int, latency: float) -> None:
        """`latency`: seconds that each request takes, half of them before it is carried out."""
        self._folder = folder
        self.latency = latency
        self.objects = FolderStore(folder)
        self.trouble = ""
        self.chance = Random(seed)

    def listing(self, query: dict[str, str]) -> str:
        """Answer ListObjectsV2."""
        if "delimiter" in query:
            form = "<CommonPrefixes><Prefix>{}{}/</Prefix></CommonPrefixes>"
            folder = self._folder / query["prefix"].removeprefix(_FOLDER)
            found = FolderStore(folder).folders() if folder.is_dir() else []
            return "".join(form.format(query["prefix"], each) for each in found)
        after = query.get("continuation-token") or query.get("start-after", "")
        prefix, after = (each.removeprefix(_FOLDER) for each in (query["prefix"], after))
        sizes = self.objects.sizes(prefix, after, _PAGE)
        form = "<Contents><Key>{}</Key><Size>{}</Size><LastModified>{}</LastModified></Contents>"
        listed = "".join(form.format(_FOLDER + name, size, _TIME) for name, size in sizes.items())
        if len(sizes) == _PAGE:
            listed += f"<NextContinuationToken>{_FOLDER}{max(sizes)}</NextContinuationToken>"
        return listed


class Server(ThreadingHTTPServer):
    """Listens at `ENDPOINT` in the network namespace of the thread that makes it."""

    request_queue_size = 64

    def __init__(self, bucket: Bucket) -> None:
        super().__init__(ENDPOINT, _Handler)
        self.bucket = bucket

    def handle_error(self, *_: object) -> None:
        """Members are killed in the middle of requests."""


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Server

    def _serve(self) -> None:
        bucket, size = self.server.bucket, int(self.headers.get("Content-Length", 0))
        content = self.rfile.read(size)
        time.sleep(bucket.latency / 2)
        trouble, luck = bucket.trouble, bucket.chance.random()
        is_unreliable = trouble == UNRELIABLE and self.command == "PUT"
        time.sleep(luck if trouble == SLOW and self.command == "PUT" else 0)
        if len(content) < size or trouble == ABSENT:
            self.close_connection = True
        elif is_unreliable and luck < 0.3:
            self._answer(409, _error("ConditionalRequestConflict"))
        elif is_unreliable and luck < 0.6:  # it is stored, but the client does not learn of that
            self._carry_out(content)
            self._answer(500, _error("InternalError"))
        else:
            self._answer(*self._carry_out(content))

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = _serve

    def _carry_out(self, content: bytes) -> tuple[int, bytes]:
        bucket, url = self.server.bucket, urlsplit(self.path)
        name = unquote(url.path).partition(_FOLDER)[2]
        if self.command == "PUT":
            is_new = bucket.objects.create(name, content)
            return (200, b"") if is_new else (412, _error("PreconditionFailed"))
        if self.command in ("POST", "DELETE"):
            names = [name] if name else re.findall(f"<Key>{_FOLDER}(.*?)</Key>", content.decode())
            bucket.objects.remove(names)
            told = "".join(f"<Deleted><Key>{_FOLDER}{each}</Key></Deleted>" for each in names)
            return 200, f"<DeleteResult>{told}</DeleteResult>".encode()
        if not name:
            listed = bucket.listing(dict(parse_qsl(url.query)))
            return 200, f"<ListBucketResult>{listed}</ListBucketResult>".encode()
        stored = bucket.objects.read(name)
        return (404, _error("NoSuchKey")) if stored is None else (200, stored)

    def _answer(self, status: int, content: bytes) -> None:
        time.sleep(self.server.bucket.latency / 2)
        self.send_response(status)
        self.send_header("ETag", '"1"')
        self.send_header("Last-Modified", "Thu, 01 Jan 2026 00:00:00 GMT")
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else content)

    def log_message(self, *_: object) -> None:
        pass


def _error(code: str) -> bytes:
    return f"<Error><Code>{code}</Code><Message>Try again.</Message></Error>".encode()
