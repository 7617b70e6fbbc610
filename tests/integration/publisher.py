"""A web server on loopback that publishes files, and does to its clients what a test wants."""

from __future__ import annotations

import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


class Publisher:
    """``files`` by path; ``redirects`` likewise. ``breaks_at``: answers end after so many bytes."""

    def __init__(self) -> None:
        self.files: dict[str, bytes] = {}
        # These replace ``files`` after the next request.
        self.next_files: dict[str, bytes] = {}
        self.redirects: dict[str, str] = {}
        self.breaks_at: int | None = None
        # Each request's path, and which part of it was asked for.
        self.asked: list[tuple[str, str]] = []
        self.port = 0

    def url(self, path: str) -> str:
        return f"https://127.0.0.1:{self.port}{path}"


@contextmanager
def published(certificate: Path, key: Path) -> Iterator[Publisher]:
    """Serve over TLS until the context is left."""
    publisher = Publisher()

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            _answer(publisher, self)

        def log_message(self, format: str, *args: object) -> None:
            """The tests look at ``asked``."""

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = True
        server.socket = context.wrap_socket(server.socket, server_side=True)
        publisher.port = server.server_port
        serving = threading.Thread(target=server.serve_forever, args=(0.05,))
        serving.start()
        try:
            yield publisher
        finally:
            server.shutdown()
            serving.join()


def _answer(publisher: Publisher, request: BaseHTTPRequestHandler) -> None:
    path, part = request.path, request.headers.get("range", "")
    publisher.asked.append((path, part))
    if path in publisher.redirects:
        request.send_response(302)
        request.send_header("Location", publisher.redirects[path])
        request.send_header("Content-Length", "0")
        request.end_headers()
        return
    content = publisher.files.get(path.partition("?")[0])
    if publisher.next_files:
        publisher.files, publisher.next_files = publisher.next_files, {}
    if content is None:
        request.send_error(404)
        return
    start = int(part.removeprefix("bytes=").removesuffix("-") or 0)
    request.send_response(206 if part else 200)
    request.send_header("Accept-Ranges", "bytes")
    request.send_header("ETag", '"1"')
    if part:
        request.send_header("Content-Range", f"bytes {start}-{len(content) - 1}/{len(content)}")
    request.send_header("Content-Length", str(len(content) - start))
    request.end_headers()
    end = len(content) if publisher.breaks_at is None else start + publisher.breaks_at
    request.wfile.write(content[start:end])
    request.close_connection = True
