"""Calls NovaCron's HTTP API on any replica, with an idempotency key for each write."""

from __future__ import annotations

import json
import ssl
import time
import uuid
from http.client import HTTPException
from urllib.error import HTTPError, URLError
from urllib.parse import quote, urlencode
from urllib.request import HTTPSHandler, Request, build_opener

from ansible.module_utils.basic import env_fallback

ARGUMENTS = {
    "endpoint": {
        "type": "list",
        "elements": "str",
        "fallback": (env_fallback, ["NOVACRON_ENDPOINT"]),
    },
    "ca": {"type": "path", "fallback": (env_fallback, ["NOVACRON_CA"])},
    "token": {"type": "str", "no_log": True, "fallback": (env_fallback, ["NOVACRON_TOKEN"])},
    "tenant": {"type": "str", "fallback": (env_fallback, ["NOVACRON_TENANT"])},
    "cell": {"type": "str", "fallback": (env_fallback, ["NOVACRON_CELL"])},
}
REQUIRED = ("endpoint", "ca", "token")

# A write waits for up to 6 s for a leader; an unreachable replica is noticed sooner.
REQUEST_TIMEOUT_S = 30
# An election takes seconds; anything longer is an outage and is reported as an error.
RETRY_FOR_S = 60
RETRY_PERIOD_S = 1
# A request over the account's limit is sent again, as Retry-After says, for so long.
OVER_LIMIT_S = 300
RETRY_AFTER_MAX_S = 60
# The API's own limit for one long poll.
WAIT_S = 30


class ApiError(Exception):
    """A refused request, or a failed connection, which has the ``status`` 0."""

    def __init__(self, message, status=0, problem=None, after_s=1):
        super().__init__(message)
        self.status = status
        self.problem = problem or {}
        self.after_s = after_s

    @property
    def is_over_limit(self):
        return self.problem.get("code") == "too_many_requests"


class Api:
    """Sends requests to the replicas; ``endpoints`` are base URLs without a path.

    Without a ``tenant`` the API takes the token's own. ``cell`` is another cell of the federation
    whose hub the endpoints are.
    """

    def __init__(self, endpoints, ca, token, tenant=None, cell=None):
        self._endpoints = [url.rstrip("/") for url in endpoints]
        self._ca = ca
        self._token = bare_token(token)
        self._tenant = tenant
        self._cell = cell
        self._reaches_cell = False
        self._cell_revision = None

    def find(self, kind, name):
        """Return an object by its name or ID, or None."""
        self._check_cell()
        try:
            return self.request("GET", f"/{kind}/{quote(name)}")
        except ApiError as error:
            if error.status != 404:
                raise
        if self._tenant:
            # Nothing is found in a misspelled tenant either; this is refused there.
            self.request("GET", "/me")
        return None

    def items(self, kind):
        """Return every object of a kind, of one moment."""
        found, cursor = [], None
        while True:
            page = self.request("GET", f"/{kind}", query={"limit": 500, "cursor": cursor})
            found += page["items"]
            cursor = page["next_cursor"]
            if cursor is None:
                return found

    def request(self, method, path, body=None, query=None, if_match=None):
        """Return the response's JSON. Raises ApiError.

        After a connection error or a retryable problem, the request is repeated at the next
        replica. The idempotency key ensures that a repeated write takes effect only once. A request
        over the account's limit waits, and stays with its replica.
        """
        if path != "/me":
            self._check_cell()
        words = {key: value for key, value in (query or {}).items() if value is not None}
        path = f"/api/v1{path}" + (f"?{urlencode(words)}" if words else "")
        headers = {
            "Authorization": f"Bearer {self._token}",
            "Accept": "application/json",
            "User-Agent": "novacron-ansible",
        }
        if self._tenant:
            headers["X-Novacron-Tenant"] = self._tenant
        if self._cell:
            headers["X-Novacron-Cell"] = self._cell
        if self._cell_revision:
            headers["X-Novacron-Min-Cell-Revision"] = self._cell_revision
        if method != "GET":
            headers["Idempotency-Key"] = str(uuid.uuid4())
        if if_match is not None:
            headers["If-Match"] = if_match
        data = None
        if body is not None:
            patch = method == "PATCH"
            headers["Content-Type"] = f"application/{'merge-patch+' if patch else ''}json"
            data = json.dumps(body)
        until = time.monotonic() + RETRY_FOR_S
        while True:
            for endpoint in list(self._endpoints):
                try:
                    return self._send_within_limit(endpoint, method, path, data, headers)
                except ApiError as error:
                    if error.is_over_limit or (error.status and not error.problem.get("retryable")):
                        raise
                    last = error
                    # Later requests start with another replica.
                    self._endpoints.append(self._endpoints.pop(0))
            if time.monotonic() > until:
                raise last
            time.sleep(RETRY_PERIOD_S)

    def wait(self, operation, timeout_s):
        """Return an operation once it has ended. Raises ApiError if it fails or takes too long."""
        until = time.monotonic() + timeout_s
        while operation["state"] in ("pending", "running", "cancelling"):
            left = until - time.monotonic()
            if left <= 0:
                raise ApiError(f"{operation['id']} did not finish in {timeout_s} s; it continues")
            query = {"wait": int(min(max(left, 1), WAIT_S))}
            operation = self.request("GET", f"/operations/{operation['id']}", query=query)
        if operation["state"] != "succeeded":
            problem = operation.get("error") or {}
            reason = problem.get("detail") or problem.get("title") or operation["state"]
            raise ApiError(f"{operation['kind']} did not succeed: {reason}", problem=problem)
        return operation

    def _send_within_limit(self, *request):
        until = time.monotonic() + OVER_LIMIT_S
        while True:
            try:
                return self._send(*request)
            except ApiError as error:
                if not error.is_over_limit or time.monotonic() > until:
                    raise
                time.sleep(error.after_s)

    def _send(self, endpoint, method, path, data, headers):
        try:
            request = Request(endpoint + path, _encoded(data), headers, method=method)
            with _open(request, self._ca) as answer:
                text = answer.read()
        except HTTPError as error:
            with error:
                raise _refusal(error) from error
        except (URLError, OSError, HTTPException) as error:
            raise ApiError(f"{endpoint} does not respond: {error}") from error
        if self._cell:
            self._note_cell(endpoint, answer.headers)
        return json.loads(text) if text else None

    def _check_cell(self):
        """Raise ApiError for an unknown cell, and for an older release, which would ignore it."""
        if self._cell and not self._reaches_cell:
            self.request("GET", "/me")

    def _note_cell(self, endpoint, headers):
        if "X-Novacron-Cell" not in headers:
            message = f"{endpoint} cannot reach the cell {self._cell}: use the federation's hub"
            raise ApiError(message, 400)
        self._reaches_cell = True
        self._cell_revision = headers.get("X-Novacron-Cell-Revision")


def bare_token(text):
    """Return a token without the line break and the byte-order mark of its file."""
    return text.strip("\ufeff \t\r\n")


def require_connection(module):
    """Fail a module that lacks an option of the connection."""
    missing = [name for name in REQUIRED if not module.params[name]]
    if missing:
        module.fail_json(
            msg="; ".join(
                f"{name} is missing: set it, or NOVACRON_{name.upper()} in the environment"
                for name in missing
            )
        )


def connect(module):
    """Return the API client for a module's options; fails the module if an option is missing."""
    require_connection(module)
    return Api(*(module.params[name] for name in (*REQUIRED, "tenant", "cell")))


class _WithoutSni(ssl.SSLContext):
    """Verifies the host name without sending it, so that a replica serves its own certificate."""

    def wrap_socket(self, sock, server_hostname):
        self.check_hostname = False
        link = super().wrap_socket(sock)
        names = link.getpeercert().get("subjectAltName", ())
        if server_hostname.lower() not in (name.lower() for kind, name in names if kind == "DNS"):
            link.close()
            raise ssl.SSLCertVerificationError(f"the certificate is not for {server_hostname}")
        return link


def _open(request, ca):
    """Send a request; under the public host name, the first certificate may be of another CA."""

    def send(context):
        return build_opener(HTTPSHandler(context=context)).open(request, timeout=REQUEST_TIMEOUT_S)

    try:
        return send(_trusting(ca))
    except URLError as error:
        if not isinstance(error.reason, ssl.SSLCertVerificationError):
            raise
    context = _WithoutSni(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(ca)
    return send(context)


def _trusting(ca):
    """Return a TLS context that trusts the CA in a file, also if it is a home-made one.

    Python 3.13 refuses most of those; ``open_url`` cannot be told otherwise.
    """
    context = ssl.create_default_context(cafile=ca)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def _encoded(data):
    return None if data is None else data.encode()


def _refusal(error):
    try:
        problem = json.loads(error.read())
    except (ValueError, OSError, HTTPException):
        problem = {}
    messages = [problem.get("detail") or problem.get("title") or f"HTTP {error.code}"]
    messages += [f"{fault['pointer']}: {fault['message']}" for fault in problem.get("errors", [])]
    header = error.headers.get("Retry-After", "")[:9]
    after_s = min(max(int(header), 1), RETRY_AFTER_MAX_S) if header.isdecimal() else 1
    return ApiError("; ".join(messages), error.code, problem, after_s)
