"""Sends signed requests to an S3 server, and explains its refusals. It follows no redirect."""

from __future__ import annotations

import base64
import hashlib
import hmac
import http.client
import re
import secrets
import ssl
import time
from collections.abc import Generator, Mapping
from contextlib import closing
from io import BytesIO
from typing import BinaryIO
from urllib.parse import quote
from xml.etree import ElementTree as ET

from shared.transport.client_tls import trusting
from vault.bucket.fault import Fault
from vault.bucket.place import Place

TIMEOUT_S = 20.0
PAUSES_S = (0.5, 2.0)
ANSWER_BYTES_MAX = 16 * 1024**2
# A stolen key can write names that XML cannot hold, and radosgw has them in its markers.
_NO_XML = re.compile(r"&#x([01]?[0-9a-fA-F]);|[\x00-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff]")
_KEY = "wrong_key", "{host} does not know the access key: check the key file and --endpoint"
_REGION = "wrong_region", "{url} is not in region {region}: correct --region, or --endpoint"
_DENIED = "access_denied", "the key lacks a right to {url}: give it the policy of docs/off-site.md"
_FULL = "bucket_full", "{url} is full: raise its quota, or add space"
# By the server's error code. Its messages are never shown, since they may quote the key.
REFUSALS = {
    "InvalidAccessKeyId": _KEY,
    "SignatureDoesNotMatch": (
        "wrong_secret",
        "the secret does not belong to the access key at {host}: check the key file",
    ),
    "RequestTimeTooSkewed": (
        "wrong_clock",
        "this machine's clock differs too much from that of {host}: set it, and turn on NTP",
    ),
    "NoSuchBucket": ("no_bucket", "{host} has no bucket {bucket}: check its name, or create it"),
    "InvalidObjectState": (
        "archived",
        "objects of {url} are in an archive storage class: restore them at the provider first",
    ),
    "AuthorizationHeaderMalformed": _REGION,
    "IllegalLocationConstraintException": _REGION,
    "InvalidRegion": _REGION,
    "PermanentRedirect": _REGION,
    "AccessDenied": _DENIED,
    "QuotaExceeded": _FULL,
}


class Refused(Fault):
    """An error that the server has answered with; ``reason`` is its code for it."""

    def __init__(self, place: Place, reason: str, status: int = 0, region: str = "") -> None:
        other = "unavailable", f"{{host}} answers {status} {reason}: check --endpoint, or try later"
        if 300 <= status < 400:
            other = "redirected", "{host} redirects to another address: give that as --endpoint"
        code, detail = REFUSALS.get(reason, other)
        hint = f" (the server names {region})" if region and code == "wrong_region" else ""
        super().__init__(code, detail.format(**place._asdict()) + hint)
        self.reason, self.status = reason, status


class Client:
    def __init__(self, place: Place, access_key_id: str, secret_access_key: str) -> None:
        self._place, self._id, self._secret = place, access_key_id, secret_access_key
        self._tls = trusting() if place.is_secure else None

    def document(self, root: str, query: Mapping[str, str]) -> ET.Element:
        """Return an XML answer about the bucket, without namespaces. Raises Fault."""
        restored = {"x-amz-optional-object-attributes": "RestoreStatus"}
        data = self.send("GET", None, query, headers=restored if "prefix" in query else None)
        mark = secrets.token_hex(8)
        text = _NO_XML.sub(
            lambda it: f"{mark}{int(it[1], 16) if it[1] else ord(it[0]):04x}",
            data.decode(errors="replace"),
        )
        try:
            found = ET.fromstring("" if "<!DOCTYPE" in text else text)
        except ET.ParseError:
            raise self.unreadable() from None
        for element in found.iter():
            element.tag = element.tag.rpartition("}")[2]
            first, *marked = (element.text or "").split(mark)
            element.text = first + "".join(chr(int(it[:4], 16)) + it[4:] for it in marked)
        if not found.tag.startswith(root):
            raise self.unreadable()
        return found

    def unreadable(self) -> Fault:
        return Fault("not_s3", f"{self._place.host} does not answer as S3 does: check --endpoint")

    def send(
        self,
        method: str,
        key: str | None,
        query: Mapping[str, str],
        body: bytes = b"",
        *,
        headers: Mapping[str, str] | None = None,
        limit: int = ANSWER_BYTES_MAX,
        into: BinaryIO | None = None,
    ) -> bytes:
        """Return up to ``limit`` bytes of the answer, or put them ``into`` a file. Raises Fault."""
        place, answer, pauses = self._place, BytesIO(), list(PAUSES_S)
        path = quote(place.path if key is None else f"{place.path}{place.prefix}{key}")
        text = "&".join(f"{name}={quote(value, safe='')}" for name, value in sorted(query.items()))
        while True:
            signed = self._signed(method, path, text, body, headers or {})
            try:
                self._once(
                    method, f"{path}?{text}".rstrip("?"), body, signed, limit, into or answer
                )
            except Fault as fault:
                is_busy = isinstance(fault, Refused) and fault.status in (429, 500, 502, 503, 504)
                if not pauses or not (is_busy or fault.code == "unreachable"):
                    raise
                time.sleep(pauses.pop(0))
            else:
                return answer.getvalue()

    def _once(
        self, method: str, path: str, body: bytes, head: dict[str, str], limit: int, into: BinaryIO
    ) -> None:
        into.seek(0)
        into.truncate()
        with closing(self._answer(method, path, body, head, limit)) as pieces:
            into.writelines(pieces)

    def _answer(
        self, method: str, path: str, body: bytes, head: dict[str, str], limit: int
    ) -> Generator[bytes]:
        host = self._place.host
        connection = (
            http.client.HTTPSConnection(host, timeout=TIMEOUT_S, context=self._tls)
            if self._tls
            else http.client.HTTPConnection(host, timeout=TIMEOUT_S)
        )
        try:
            # From a stream, so that the timeout is for each block and not for the whole body.
            sized = head | {"content-length": str(len(body))}
            connection.request(method, path, BytesIO(body), sized)
            with connection.getresponse() as answer:
                if answer.status >= 300:
                    text = answer.read(65536).decode("ascii", "replace")
                    reason, region = _field("Code", text), _field("Region", text)
                    raise Refused(self._place, reason, answer.status, region)
                while limit and (piece := answer.read(min(limit, 1024**2))):
                    limit -= len(piece)
                    yield piece
                if limit and answer.length:
                    raise http.client.IncompleteRead(b"")
        except ssl.SSLCertVerificationError as error:
            raise Fault(
                "untrusted_certificate",
                f"the certificate of {host} is not trusted ({error.verify_message}): check "
                "--endpoint, or add its CA to this machine (update-ca-certificates)",
            ) from None
        except (OSError, http.client.HTTPException) as error:
            cause = getattr(error, "strerror", None) or type(error).__name__
            detail = f"{host} does not answer ({cause}): check --endpoint, DNS and the firewall"
            raise Fault("unreachable", detail) from None
        finally:
            connection.close()

    def _signed(
        self, method: str, path: str, query: str, body: bytes, headers: Mapping[str, str]
    ) -> dict[str, str]:
        """Return the headers of a request, with its signature of version 4."""
        now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(time.time()))
        digest = hashlib.sha256(body).hexdigest()
        head = {"host": self._place.host, "x-amz-content-sha256": digest, "x-amz-date": now}
        if body:  # Buckets with Object Lock require it.
            md5 = hashlib.md5(body, usedforsecurity=False).digest()
            head["content-md5"] = base64.b64encode(md5).decode()
        head = dict(sorted({**head, **headers}.items()))
        names, lines = ";".join(head), "".join(f"{name}:{head[name]}\n" for name in head)
        request = hashlib.sha256(f"{method}\n{path}\n{query}\n{lines}\n{names}\n{digest}".encode())
        scope, key = (
            f"{now[:8]}/{self._place.region}/s3/aws4_request",
            f"AWS4{self._secret}".encode(),
        )
        for part in (*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{request.hexdigest()}"):
            key = hmac.digest(key, part.encode(), "sha256")
        proof = f"Credential={self._id}/{scope}, SignedHeaders={names}, Signature={key.hex()}"
        return head | {"authorization": f"AWS4-HMAC-SHA256 {proof}"}


def _field(name: str, text: str) -> str:
    found = re.search(rf"<{name}>([\w.-]{{1,64}})</", text)
    return found[1] if found else ""
