"""An HTTP server in front of a provider, which records requests and injects faults."""

from __future__ import annotations

import contextlib
import enum
import http.client
import json
import re
import socket
import ssl
import sys
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import cached_property
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl

_HOP = {"content-length", "connection", "transfer-encoding", "date", "server"}
EBS_ACTIONS = {
    "POST /snapshots": "StartSnapshot",
    "PUT /snapshots/ID/blocks/N": "PutSnapshotBlock",
    "POST /snapshots/completion/ID": "CompleteSnapshot",
    "GET /snapshots/ID/blocks": "ListSnapshotBlocks",
    "GET /snapshots/ID/blocks/N": "GetSnapshotBlock",
}


@dataclass
class Request:
    method: str
    path: str
    headers: dict[str, str]
    body: bytes
    client_port: int = 0

    @cached_property
    def form(self) -> dict[str, str]:
        return dict(parse_qsl(self.body.decode())) if self.method == "POST" else {}

    @cached_property
    def action(self) -> str:
        """Such as ``RunInstances`` or ``GET /v2.1/servers/ID``."""
        path = re.sub(r"[0-9a-f-]{36}|snap-[0-9a-f]+", "ID", self.path.partition("?")[0])
        line = f"{self.method} {re.sub('/blocks/[0-9]+', '/blocks/N', path)}"
        return self.form.get("Action") or EBS_ACTIONS.get(line, line)


@dataclass
class Response:
    status: int
    body: bytes = b""
    headers: dict[str, str] = field(default_factory=dict)


class Fault(enum.Enum):
    # The provider carries out the request; then the connection closes, or stays silent.
    LOSE = enum.auto()
    HANG = enum.auto()


Handler = Callable[[Request], Response]


def as_json(status: int, document: object, **headers: str) -> Response:
    return Response(status, json.dumps(document).encode(), headers)


def forward(port: int, request: Request) -> Response:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=120)) as upstream:
        upstream.request(request.method, request.path, request.body, request.headers)
        answer = upstream.getresponse()
        headers = {name: value for name, value in answer.getheaders() if name.lower() not in _HOP}
        return Response(answer.status, answer.read(), headers)


class FaultProxy:
    """``answers`` are by action. ``faults`` are used once; their key is an action, a request's
    number, or an action with its number among those requests.
    """

    def __init__(self, upstream: Handler) -> None:
        self.upstream = upstream
        self.host = ""
        self.requests: list[Request] = []
        self.faults: dict[str | int | tuple[str, int], Fault | Response | Handler] = {}
        self.answers: dict[str, Response | Handler] = {}
        self.hanging = threading.Event()
        self._lock = threading.Lock()

    def reset(self) -> None:
        for collection in (self.requests, self.faults, self.answers, self.hanging):
            collection.clear()

    def sent(self, action: str) -> list[Request]:
        return [request for request in self.requests if request.action == action]

    def respond(self, request: Request) -> Response | Fault:
        with self._lock:
            earlier = len(self.sent(request.action)) if self.faults else 0
            keys = (request.action, len(self.requests), (request.action, earlier))
            fault = next((self.faults.pop(key) for key in keys if key in self.faults), None)
            self.requests.append(request)
        if isinstance(fault, Fault):
            self.upstream(request)
            return fault
        answer = fault or self.answers.get(request.action, self.upstream)
        return answer if isinstance(answer, Response) else answer(request)


@contextlib.contextmanager
def fault_proxy(
    upstream: Handler, tls: ssl.SSLContext | None = None, listener: socket.socket | None = None
) -> Iterator[FaultProxy]:
    proxy = FaultProxy(upstream)

    class Connection(BaseHTTPRequestHandler):
        protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

        def log_message(self, *_: object) -> None:
            pass

        def serve(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            port = self.client_address[1]
            request = Request(self.command, self.path, dict(self.headers), body, port)
            response = proxy.respond(request)
            is_kept = isinstance(response, Response) and request.action.endswith("SnapshotBlock")
            self.close_connection = not is_kept
            with contextlib.suppress(ConnectionError):
                if response is Fault.HANG:
                    proxy.hanging.set()
                    self.rfile.read(1)
                elif isinstance(response, Response):
                    self.send_response(response.status)
                    for header in (
                        {"Content-Length": len(response.body)} | response.headers
                    ).items():
                        self.send_header(*header)
                    self.send_header("Connection", "keep-alive" if is_kept else "close")
                    self.end_headers()
                    self.wfile.write(response.body)

        do_GET = do_POST = do_PUT = do_DELETE = serve

    with ThreadingHTTPServer(("", 0), Connection, bind_and_activate=False) as server:
        server.socket.close()
        server.socket = listener or socket.create_server(("127.0.0.1", 0), backlog=64)
        # A client that is killed resets the connections that it has kept.
        report = server.handle_error
        server.handle_error = lambda *at: (
            isinstance(sys.exception(), ConnectionError) or report(*at)
        )
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        proxy.host = "{}:{}".format(*server.socket.getsockname())
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield proxy
        finally:
            server.shutdown()
