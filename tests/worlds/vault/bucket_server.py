"""Serves a bucket in memory as S3 on the loopback address. It checks no signature."""

from __future__ import annotations

import contextlib
import hashlib
import threading
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

from shared.parts.cluster.buckets import BucketPlace
from tests.worlds.vault.memory_bucket import MemoryBucket

LIFECYCLE = (
    "<LifecycleConfiguration><Rule><Status>Enabled</Status><NoncurrentVersionExpiration>"
    "<NoncurrentDays>30</NoncurrentDays></NoncurrentVersionExpiration></Rule>"
    "</LifecycleConfiguration>"
)


class BucketServer(ThreadingHTTPServer):
    """Segments are transferred only while ``flowing`` is set; ``held`` tells that one waits.

    ``refusal`` is the error code for each request.
    """

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.bucket, self.refusal, self.lifecycle = MemoryBucket(), "", LIFECYCLE
        self.place = BucketPlace(
            url=self.bucket.url, endpoint=f"http://127.0.0.1:{self.server_port}"
        )
        self.lock, self.flowing, self.held = threading.Lock(), threading.Event(), threading.Event()
        self.flowing.set()

    def hold(self) -> None:
        self.held.clear()
        self.flowing.clear()

    def handle_error(self, *_: object) -> None:
        """Clients are killed in the middle of requests."""


@contextlib.contextmanager
def bucket_server() -> Iterator[BucketServer]:
    with BucketServer() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server
        finally:
            server.flowing.set()
            server.shutdown()


class _Handler(BaseHTTPRequestHandler):
    server: BucketServer

    def log_message(self, *_: object) -> None:
        pass

    def _serve(self) -> None:
        url, server = urlsplit(self.path), self.server
        key = url.path.removeprefix("/acme").removeprefix("/main").removeprefix("/")
        length = int(self.headers.get("Content-Length", 0))
        if self.headers.get("Expect"):
            self.wfile.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        body = self.rfile.read(length)
        if "/data/" in key and self.command != "HEAD" and not server.flowing.is_set():
            server.held.set()
            server.flowing.wait()
        if len(body) < length:
            return
        with server.lock:
            server.bucket.now_s = time.time()
            status, answer = self._answer(url.path, key, dict(parse_qsl(url.query, True)), body)
        data = answer.encode() if isinstance(answer, str) else answer
        if status >= 400:
            data = b"<Error><Code>%s</Code></Error>" % data
        digest = hashlib.md5(body or data, usedforsecurity=False).hexdigest()
        self.send_response(status)
        self.send_header("ETag", f'"{digest}"')
        self.send_header("Content-Length", str(len(data)))
        self.send_header("Last-Modified", self.date_time_string())
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(data)

    do_GET = do_HEAD = do_PUT = do_DELETE = _serve

    def _answer(
        self, path: str, key: str, query: dict[str, str], body: bytes
    ) -> tuple[int, bytes | str]:
        bucket = self.server.bucket
        if self.server.refusal or (self.command == "DELETE" and "versionId" in query):
            return 403, self.server.refusal or "AccessDenied"
        if self.command in ("PUT", "DELETE"):
            bucket.put(key, body if self.command == "PUT" else None)
            return 200, b""
        if path.startswith("/acme/main"):
            data = bucket.read(key, query.get("versionId", ""))
            return (404, "NoSuchKey") if data is None else (200, data)
        if "lifecycle" in query:
            return (200, self.server.lifecycle) if self.server.lifecycle else (403, "AccessDenied")
        return 200, self._document(query)

    def _document(self, query: dict[str, str]) -> str:
        bucket = self.server.bucket
        if "versioning" in query:
            status = "Enabled" if bucket.is_versioned else "Suspended"
            return f"<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>"
        prefix, has_versions = query["prefix"], "versions" in query
        found = (bucket.versions if has_versions else bucket.objects)(prefix.removeprefix("main/"))
        tag, entries = "Version" if has_versions else "Contents", dict[str, None]()
        for it in found:
            folder, below, _ = f"main/{it.key}".removeprefix(prefix).partition("/")
            at = datetime.fromtimestamp(it.at_s, UTC).isoformat(timespec="milliseconds")
            entry = (
                f"<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>"
                if below and query.get("delimiter")
                else f"<{tag}><Key>main/{it.key}</Key><Size>{it.size}</Size><ETag>{it.etag}</ETag>"
                f"<LastModified>{at[:-6]}Z</LastModified><VersionId>{it.version}</VersionId>"
                f"<IsLatest>{str(it.is_current).lower()}</IsLatest></{tag}>"
            )
            entries[entry] = None
        return f"<ListResult><IsTruncated>false</IsTruncated>{''.join(entries)}</ListResult>"
