"""An HTTP server in front of a provider, which records requests and injects faults."""

from __future__ import annotations

import contextlib
import enum
import http.client
import json
import re
import ssl
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import cached_property
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl

_HOP = {"content-length", "connection", "transfer-encoding", "date", "server"}


@dataclass
class Request:
    method: str
    path: str
    headers: dict[str, str]
    body: bytes

    @cached_property
    def form(self) -> dict[str, str]:
        return dict(parse_qsl(self.body.decode()))

    @cached_property
    def action(self) -> str:
        """Such as ``RunInstances`` or ``GET /v2.1/servers/ID``."""
        path = re.sub(r"[0-9a-f-]{36}", "ID", self.path.partition("?")[0])
        return self.form.get("Action") or f"{self.method} {path}"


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

    def reset(self) -> None:
        for collection in (self.requests, self.faults, self.answers, self.hanging):
            collection.clear()

    def sent(self, action: str) -> list[Request]:
        return [request for request in self.requests if request.action == action]

    def respond(self, request: Request) -> Response | Fault:
        keys = (
            request.action,
            len(self.requests),
            (request.action, len(self.sent(request.action))),
        )
        fault = next((self.faults.pop(key) for key in keys if key in self.faults), None)
        self.requests.append(request)
        if isinstance(fault, Fault):
            self.upstream(request)
            return fault
        answer = fault or self.answers.get(request.action, self.upstream)
        return answer if isinstance(answer, Response) else answer(request)


@contextlib.contextmanager
def fault_proxy(upstream: Handler, tls: ssl.SSLContext | None = None) -> Iterator[FaultProxy]:
    proxy = FaultProxy(upstream)

    class Connection(BaseHTTPRequestHandler):
        def log_message(self, *_: object) -> None:
            pass

        def serve(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            response = proxy.respond(Request(self.command, self.path, dict(self.headers), body))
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
                    self.end_headers()
                    self.wfile.write(response.body)

        do_GET = do_POST = do_PUT = do_DELETE = serve

    with ThreadingHTTPServer(("127.0.0.1", 0), Connection) as server:
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        proxy.host = f"127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield proxy
        finally:
            server.shutdown()
