"""Sends requests to the Kubernetes API. Several threads may share one client."""

from __future__ import annotations

import http.client
import socket
import threading
from datetime import UTC, datetime
from http import HTTPStatus
from urllib.parse import quote, urlencode, urlsplit

import msgspec

from controlplane.cli.kubernetes.kubeconfig import Access
from controlplane.cli.kubernetes.names import GROUP, VERSION, plural_of
from sdk.connection import reason_of
from sdk.errors import ClientError
from sdk.objects import Fields

TIMEOUT_S = 30.0
PAGE_LIMIT = 500
# 250,000 objects, fifty times the Nodes that Kubernetes supports.
PAGES_MAX = 500
_VERSIONS = {
    **dict.fromkeys(("Event", "Node", "Secret", "Service"), "v1"),
    "Lease": "coordination.k8s.io/v1",
    "SelfSubjectAccessReview": "authorization.k8s.io/v1",
}


class KubeError(ClientError):
    """A request has failed. ``status`` is 0 if there was no response."""

    def __init__(self, message: str, path: str = "", status: int = 0) -> None:
        super().__init__(f"Kubernetes: {message}")
        self.path = path
        self.status = status


def api_version_of(kind: str) -> str:
    return _VERSIONS.get(kind, f"{GROUP}/{VERSION}")


def path_of(kind: str, namespace: str = "", name: str = "") -> str:
    version = api_version_of(kind)
    parts = ["", "apis" if "/" in version else "api", version]
    parts += ("namespaces", quote(namespace, safe="")) if namespace else ()
    return "/".join((*parts, plural_of(kind), *([quote(name, safe="")] if name else ())))


def place_of(kind: str, item: Fields) -> str:
    return path_of(kind, item["metadata"].get("namespace", ""), item["metadata"]["name"])


def timestamp(form: str = "%Y-%m-%dT%H:%M:%SZ") -> str:
    return datetime.now(UTC).strftime(form)


class _Connection(http.client.HTTPConnection):
    def __init__(self, access: Access, timeout_s: float) -> None:
        server = urlsplit(access.server)
        super().__init__(server.hostname or "", server.port or 443, timeout_s)
        self._access = access

    def connect(self) -> None:
        plain = socket.create_connection((self.host, self.port), self.timeout)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        name = self._access.server_name or self.host
        self.sock = self._access.tls.wrap_socket(plain, server_hostname=name)


class KubeApi:
    """The methods raise KubeError."""

    def __init__(self, access: Access, timeout_s: float = TIMEOUT_S) -> None:
        self.access = access
        self._timeout_s = timeout_s
        self._prefix = urlsplit(access.server).path.rstrip("/")
        self._idle: list[_Connection] = []
        self._lock = threading.Lock()

    def send(self, method: str, path: str, body: Fields | None = None) -> Fields:
        """A PATCH is a JSON merge patch."""
        data = None if body is None else msgspec.json.encode(body)
        try:
            status, content = self._exchange(method, self._prefix + path, data)
        except (OSError, http.client.HTTPException, ValueError) as error:
            # The text of a ValueError may have the token.
            reason = "invalid token" if type(error) is ValueError else reason_of(error)
            raise KubeError(f"no response from {self.access.server}: {reason}") from error
        try:
            answer = msgspec.json.decode(content, type=Fields)
        except msgspec.DecodeError:
            answer = {}
        if status >= HTTPStatus.MULTIPLE_CHOICES or not answer:
            message = answer.get("message") or f"{method} {path}: status {status}"
            raise KubeError(message, path, status)
        return answer

    def list(self, kind: str, namespace: str = "") -> list[Fields]:
        """Return all objects of a kind, as of one moment that is not earlier than the call."""
        items: list[Fields] = []
        query = {"limit": str(PAGE_LIMIT)}
        for _ in range(PAGES_MAX):
            page = self.send("GET", f"{path_of(kind, namespace)}?{urlencode(query)}")
            items += page.get("items") or ()
            if not (cursor := page["metadata"].get("continue")):
                return items
            query["continue"] = cursor
        raise KubeError(f"the list of {plural_of(kind)} has more than {PAGES_MAX} pages")

    def close(self) -> None:
        with self._lock:
            idle, self._idle = self._idle, []
        for connection in idle:
            connection.close()

    def _exchange(self, method: str, target: str, data: bytes | None) -> tuple[int, bytes]:
        media_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Content-Type": media_type, "User-Agent": "novacron-kubernetes"}
        if token := self.access.token():
            headers["Authorization"] = f"Bearer {token}"
        while True:
            with self._lock:
                reused = self._idle.pop() if self._idle else None
            connection = reused or _Connection(self.access, self._timeout_s)
            try:
                connection.request(method, target, data, headers)
                response = connection.getresponse()
                content = response.read()
            except BaseException as error:
                connection.close()
                # The server closes idle connections. Writes name a resourceVersion, so none
                # happens twice.
                if reused and isinstance(error, OSError) and not isinstance(error, TimeoutError):
                    continue
                raise
            with self._lock:
                self._idle.append(connection)
            return response.status, content
