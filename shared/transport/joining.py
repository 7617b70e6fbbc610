"""Asks a control plane for certificates with a join token, for agents and vaults.

The token contains the fingerprint of the cluster's CA. So this reads the CA from any replica
without trusting it, and makes all other requests over connections that this CA verifies.
"""

from __future__ import annotations

import argparse
import hashlib
import http.client
import re
import ssl
import sys
import time
from collections.abc import Callable, Mapping
from typing import Generic, TypeVar
from urllib.parse import urlsplit

import msgspec
from msgspec import Struct

from sdk.connection import ApiConnection, read_body
from shared.derived.problems import error_of
from shared.errors import (
    FieldError,
    NovacronError,
    TextUnreadable,
    Unauthenticated,
    Unavailable,
    ValidationFailed,
)
from shared.model import Problem
from shared.runtime.timeouts import TIMEOUT_FACTOR
from shared.text.join_token import JoinTokenText, parse_join_token
from shared.text.text_files import read_given
from shared.transport import client_tls
from shared.transport.tls import clock_remedy

# A running replica answers at once; a write waits up to 6 s for a leader.
REQUEST_LIMIT_S = 15.0 * TIMEOUT_FACTOR
# Between attempts while no replica can be reached, or until an operator has approved.
PAUSE_S = 2.0
WAIT_S = 600.0
ANSWER_BYTES_MAX = 1024 * 1024
_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----\n?", re.S)

T = TypeVar("T")


class _Answer(Struct, Generic[T], frozen=True):
    approved: bool
    certificates: T | None = None


class _Problem(Struct, frozen=True):
    """An error response; parsed leniently, since a proxy may have sent it."""

    code: str = "unavailable"
    detail: str = ""
    retryable: bool = False
    errors: tuple[FieldError, ...] = ()


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--endpoint",
        action="append",
        required=True,
        metavar="URL",
        help="a replica's API, https://NAME:8443; can be repeated",
    )
    parser.add_argument(
        "--token-file",
        required=True,
        metavar="FILE",
        help="file with the join token (- for standard input)",
    )
    parser.add_argument(
        "--wait",
        type=float,
        default=WAIT_S,
        metavar="SECONDS",
        help="seconds to keep trying (%(default)s)",
    )


class Joining:
    """One attempt to join, with the arguments of ``add_arguments``."""

    def __init__(self, arguments: argparse.Namespace) -> None:
        """Raises NovacronError for an unreadable token."""
        self._text = _read_token(arguments.token_file)
        self._token = parse_join_token(self._text)
        self._endpoints = tuple(arguments.endpoint)
        self._deadline_s = time.monotonic() + arguments.wait

    def ask(self, path: str, fields: Mapping[str, object], kind: type[T], approval: str) -> T:
        """Return the certificates; ``approval`` is the command that an operator may have to run.

        Raises NovacronError for a lasting fault.
        """
        deadline_s, endpoints = self._deadline_s, self._endpoints
        ca = _until(deadline_s, endpoints, lambda e: _read_ca(e, self._token))
        body = msgspec.json.encode({"token": self._text, **fields})
        is_reported = False
        while True:
            data = _until(deadline_s, endpoints, lambda e: _request(e, ca, "POST", path, body))
            try:
                answer = msgspec.json.decode(data, type=_Answer[kind])  # type: ignore[valid-type]
            except msgspec.DecodeError as error:
                detail = f"the control plane sent an unexpected response: {error}"
                raise Unavailable(detail) from error
            if answer.certificates is not None:
                return answer.certificates
            if not is_reported:
                sys.stderr.write(f"waiting for `{approval}`\n")
                is_reported = True
            waiting = "an administrator has not approved this node yet: run this again later"
            _pause(deadline_s, Unavailable(waiting))


def _read_token(source: str) -> str:
    try:
        return read_given(source).strip()
    except TextUnreadable as error:
        raise ValidationFailed((FieldError("/token-file", "unreadable", str(error)),)) from error


def _read_ca(endpoint: str, token: JoinTokenText) -> str:
    """Return the CA certificate with the token's fingerprint. Raises Unauthenticated if there is
    none.
    """
    # The connection is unverified: the answer is compared with the token's fingerprint.
    text = _request(endpoint, None, "GET", "/api/v1/ca").decode("ascii", "replace")
    for pem in _CERTIFICATE.findall(text):
        der = ssl.PEM_cert_to_DER_cert(pem)
        if hashlib.sha256(der).hexdigest() == token.ca_sha256:
            return str(pem)
    raise Unauthenticated(
        f"{endpoint} is not the control plane that issued the join token: its CA differs"
    )


def _trusted(ca: str) -> ssl.SSLContext:
    context = client_tls.trusting(ca_pem=ca)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    return context


def _until(deadline_s: float, endpoints: tuple[str, ...], attempt: Callable[[str], T]) -> T:
    """Return the first endpoint's answer; raise the last error if all of them refuse.

    One replica may be behind the others, or use a certificate that they have replaced.
    """
    while True:
        failures: list[NovacronError] = []
        for endpoint in endpoints:
            try:
                return attempt(endpoint)
            except NovacronError as error:
                failures.append(error)
        if not any(failure.retryable for failure in failures):
            raise failures[-1]
        _pause(deadline_s, failures[-1])


def _pause(deadline_s: float, otherwise: NovacronError) -> None:
    if time.monotonic() + PAUSE_S > deadline_s:
        raise otherwise
    time.sleep(PAUSE_S)


def _request(endpoint: str, ca: str | None, method: str, path: str, body: bytes = b"") -> bytes:
    """Return a response's body. Raises Unavailable, Unauthenticated, or the problem's error."""
    url = urlsplit(endpoint)
    if url.scheme != "https" or not url.hostname:
        fault = FieldError("/endpoint", "bad_format", f"{endpoint} is not https://NAME:PORT")
        raise ValidationFailed((fault,))
    context = client_tls.unverified() if ca is None else _trusted(ca)
    connection = ApiConnection(url.hostname, url.port or 443, REQUEST_LIMIT_S, context, ca or "")
    try:
        connection.request(method, path, body, {"Content-Type": "application/json"})
        response = connection.getresponse()
        data = read_body(response, ANSWER_BYTES_MAX)
    except ssl.SSLCertVerificationError as error:
        reason = clock_remedy(error.verify_code) or error.verify_message
        raise Unauthenticated(f"{endpoint} is not trusted: {reason}") from error
    except (OSError, http.client.HTTPException) as error:
        raise Unavailable(f"{endpoint} cannot be reached: {error}") from error
    finally:
        connection.close()
    if response.status < 300:
        return data
    raise _error(endpoint, response.status, data)


def _error(endpoint: str, status: int, data: bytes) -> NovacronError:
    try:
        problem = msgspec.json.decode(data, type=_Problem)
    except msgspec.DecodeError:
        return Unavailable(f"{endpoint} responded with status {status}")
    return error_of(
        Problem(
            type="",
            title="",
            status=status,
            code=problem.code,
            detail=f"{endpoint}: {problem.detail}",
            retryable=problem.retryable,
            errors=problem.errors,
        )
    )
