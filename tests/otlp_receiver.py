"""An OTLP/HTTP receiver on loopback, built on ``opentelemetry-proto`` and nothing of NovaCron."""

from __future__ import annotations

import gzip
import ssl
import threading
from collections import deque
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple

from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

PROTOBUF = {"Content-Type": "application/x-protobuf"}


class Answer(NamedTuple):
    status: int = 200
    headers: dict[str, str] = PROTOBUF
    body: bytes = b""


class Request(NamedTuple):
    path: str
    headers: dict[str, str]
    body: bytes


class ReceivedSpan(NamedTuple):
    """``instance`` is the name of the replica or node."""

    trace: str
    id: str
    parent: str
    name: str
    instance: str
    start_ns: int
    end_ns: int
    attributes: dict[str, Any]
    is_error: bool


class Trace:
    """The spans of one trace; of a repeated span, the first counts."""

    def __init__(self, spans: list[ReceivedSpan]) -> None:
        by_id = {span.id: span for span in reversed(spans)}
        self.spans = sorted(by_id.values(), key=lambda span: span.start_ns)
        self.orphans = [span for span in self.spans if span.parent and span.parent not in by_id]
        self.roots = [span for span in self.spans if not span.parent]

    def named(self, name: str) -> list[ReceivedSpan]:
        return [span for span in self.spans if span.name == name]

    def below(self, parent: ReceivedSpan) -> list[ReceivedSpan]:
        return [span for span in self.spans if span.parent == parent.id]

    def lines(self, span: ReceivedSpan, depth: int = 0) -> Iterator[str]:
        took_ms = (span.end_ns - span.start_ns) / 1e6
        yield f"{'  ' * depth}{span.name} {span.instance} {took_ms:.0f} ms"
        for child in self.below(span):
            yield from self.lines(child, depth + 1)


class Receiver:
    """Gives ``answers`` in turn, and then ``usual``. Takes nothing while ``responds`` is clear."""

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        self.answers: deque[Answer] = deque()
        self.usual = Answer()
        self.responds = threading.Event()
        self.responds.set()
        self.requests: list[Request] = []
        self._accepted: list[bytes] = []
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), _handler(self))
        self._server.handle_error = lambda *_: None  # Replicas are killed.
        if tls is not None:
            self._server.socket = tls.wrap_socket(self._server.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self._server.server_port}"

    def __enter__(self) -> Receiver:
        threading.Thread(target=self._server.serve_forever, args=(0.02,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.responds.set()
        self._server.shutdown()
        self._server.server_close()

    def spans(self) -> list[ReceivedSpan]:
        return [span for body in list(self._accepted) for span in _decode(body)]

    def trace(self, trace_id: str) -> Trace:
        return Trace([span for span in self.spans() if span.trace == trace_id])

    def take(self, request: Request) -> Answer | None:
        self.requests.append(request)
        if not self.responds.is_set():
            self.responds.wait()
            return None
        answer = self.answers.popleft() if self.answers else self.usual
        if answer.status == 200:
            self._accepted.append(request.body)
        return answer


def _handler(receiver: Receiver) -> type[BaseHTTPRequestHandler]:
    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self) -> None:
            headers = {name.lower(): value for name, value in self.headers.items()}
            body = self.rfile.read(int(headers["content-length"]))
            if headers.get("content-encoding") == "gzip":
                body = gzip.decompress(body)
            answer = receiver.take(Request(self.path, headers, body))
            if answer is None:
                self.close_connection = True
                return
            self.send_response(answer.status)
            for name, value in {**answer.headers, "Content-Length": len(answer.body)}.items():
                self.send_header(name, str(value))
            self.end_headers()
            self.wfile.write(answer.body)

        def log_message(self, *_: object) -> None:
            pass

    return Handler


def _decode(body: bytes) -> Iterator[ReceivedSpan]:
    for group in ExportTraceServiceRequest.FromString(body).resource_spans:
        instance = _values(group.resource.attributes).get("service.instance.id", "")
        for span in (span for scope in group.scope_spans for span in scope.spans):
            assert (len(span.trace_id), len(span.span_id)) == (16, 8)
            assert 0 < span.start_time_unix_nano <= span.end_time_unix_nano
            yield ReceivedSpan(
                *(span.trace_id.hex(), span.span_id.hex(), span.parent_span_id.hex(), span.name),
                *(instance, span.start_time_unix_nano, span.end_time_unix_nano),
                *(_values(span.attributes), span.status.code == span.status.STATUS_CODE_ERROR),
            )


def _values(attributes: Any) -> dict[str, Any]:
    return {pair.key: getattr(pair.value, pair.value.WhichOneof("value")) for pair in attributes}
