"""Reads a disk's flat file from a datastore over HTTPS, in ranges.

Data counts only if the response proves which bytes it has: by a range that includes the first byte
that was requested, or by having the file's whole size.
"""

from __future__ import annotations

import contextlib
import http.client
import posixpath
import re
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from http import HTTPStatus
from typing import Any, NamedTuple, TypeVar
from urllib.parse import quote, urlencode

from vault.importer.frames import PART_BYTES, SourceRequestFailed
from vault.importer.nbd_export import Reply
from vault.vsphere import session as sessions
from vault.vsphere.session import Session

T = TypeVar("T")

# After so much, another copy may have the slot.
RANGE_BYTES = 256 * PART_BYTES
_DESCRIPTOR_BYTES_MAX = 65536
# A user is waiting for a probe.
_PROBE_RETRIES = 2
_RANGE = re.compile(r"bytes\s+(\d{1,20})-(\d{1,20})/(\d{1,20}|\*)", re.I)
_EXTENT = re.compile(r'^\s*(?:RW|RDONLY|NOACCESS)\s+(\d+)\s+(\w+)(?:\s+"([^"]+)")?(.*)$', re.M)


class _File(NamedTuple):
    path: str
    size: int


class FlatFile:
    """Has the methods of ``NbdExport``, for ascending reads. Raises SourceRequestFailed."""

    def __init__(
        self, session: Session, place: Mapping[str, Any], *, is_probe: bool = False
    ) -> None:
        """A probe also tests a range of the descriptor: a running guest locks the flat file."""
        self._session = session
        self._place = place
        self._is_probe = is_probe
        self.size: int = place["size_bytes"]
        self._open = contextlib.ExitStack()
        self._response: http.client.HTTPResponse | None = None
        self._at = self._end = 0
        self._queries = _queries(place["datacenter"], place["datastore"])
        # A response without a range or a length is proven only by where it ends.
        self._is_proven, self._owes_proof = True, False
        try:
            self._flat = _File(self._retried(self._read_descriptor), self.size)
        finally:
            self.close()

    def data_extents(self, start: int, end: int) -> list[tuple[int, int]]:
        """HTTP does not tell where a thin disk has holes."""
        return [(start, end)] if start < end else []

    def read(self, parts: Iterable[tuple[int, int]]) -> Iterator[Reply]:
        for offset, length in parts:
            yield self._retried(partial(self._part, self._flat, offset, length))

    def close(self) -> None:
        self._response = None
        self._open.close()

    def _retried(self, attempt: Callable[[], T]) -> T:
        pauses_s, has_logged_in = list(sessions.BACKOFF_S), False
        if self._is_probe:
            del pauses_s[_PROBE_RETRIES:]
        while True:
            with self._session.errors_explained():
                try:
                    return attempt()
                except _LoggedOut:
                    self.close()
                    if has_logged_in:
                        raise self._refusal(HTTPStatus.UNAUTHORIZED) from None
                    self._session.log_out()
                    self._session.log_in()
                    has_logged_in = True
                except (OSError, http.client.HTTPException) as error:
                    self.close()
                    if self._owes_proof:
                        raise SourceRequestFailed(
                            f"the answer for {self._name} stated no length, and has not ended at "
                            f"the disk's size ({error}): retry, or export an OVA"
                        ) from error
                    if not pauses_s:
                        raise
                    time.sleep(pauses_s.pop(0))

    def _get(self, path: str, headers: Mapping[str, str]) -> http.client.HTTPResponse:
        self.close()
        target = f"/folder/{quote(path)}?{self._queries[0]}"
        is_short = path == self._place["path"]
        response = self._open.enter_context(self._session.get(target, headers, is_short=is_short))
        if response.status == HTTPStatus.NOT_FOUND and is_short and len(self._queries) > 1:
            del self._queries[0]
            return self._get(path, headers)
        if response.status == HTTPStatus.UNAUTHORIZED:
            raise _LoggedOut
        if response.status not in (HTTPStatus.OK, HTTPStatus.PARTIAL_CONTENT):
            raise self._refusal(response.status)
        return response

    def _refusal(self, status: int) -> SourceRequestFailed:
        causes: dict[int, str] = {
            HTTPStatus.UNAUTHORIZED: "the user lacks Datastore.FileManagement",
            HTTPStatus.FORBIDDEN: "the user lacks Datastore.FileManagement",
            HTTPStatus.NOT_FOUND: "the file is missing",
        }
        cause = causes.get(status, "a running guest or a backup tool may have locked it")
        return SourceRequestFailed(f"{self._name} cannot be read (HTTP {status}): {cause}")

    @property
    def _name(self) -> str:
        return f"[{self._place['datastore']}] {self._place['path']}"

    def _read_descriptor(self) -> str:
        """Return the path of the flat file."""
        response = self._get(self._place["path"], {})
        text = response.read(_DESCRIPTOR_BYTES_MAX)
        if response.length and len(text) < _DESCRIPTOR_BYTES_MAX:
            raise http.client.HTTPException("the answer has ended before its stated length")
        self.close()
        path = self._extent(text.decode(errors="replace"))
        if self._is_probe:
            part = self._part(_File(self._place["path"], len(text)), 1, len(text) - 1)
            if part.data != text[1:]:
                raise http.client.HTTPException(f"a range of {self._name} came with other bytes")
        return path

    def _extent(self, descriptor: str) -> str:
        """Return the path of the flat file, which a renamed disk does not share its name with."""
        extents = _EXTENT.findall(descriptor)
        if len(extents) == 1 and "parentFileNameHint" not in descriptor:
            sectors, kind, name, offset = extents[0]
            is_whole = int(sectors) * 512 == self.size and offset.strip() in ("", "0")
            if is_whole and kind in ("VMFS", "FLAT") and name and "/" not in name:
                return str(posixpath.join(posixpath.dirname(self._place["path"]), name))
        raise SourceRequestFailed(
            f"{self._name} does not describe one flat file of the disk's size: export an OVA"
        )

    def _part(self, file: _File, offset: int, length: int) -> Reply:
        """Read a part, from several responses if the source sends less than was requested."""
        reply = Reply(offset, length)
        rest = memoryview(reply.data)
        while rest:
            if self._response is None or not self._at <= offset < self._end:
                self._request(file, offset)
            while self._at < offset:
                self._fill(memoryview(bytearray(min(PART_BYTES, offset - self._at))))
            count = min(len(rest), self._end - offset)
            self._fill(rest[:count])
            rest, offset = rest[count:], offset + count
        if not self._is_proven:
            assert self._response is not None, "it has been read"
            if offset == file.size and self._response.read(1):
                raise http.client.HTTPException(f"the answer for {self._name} is too long")
            self._owes_proof = offset < file.size
        return reply

    def _fill(self, rest: memoryview) -> None:
        assert self._response is not None, "it has been requested"
        while rest:
            if not (count := self._response.readinto(rest)):
                raise http.client.HTTPException("the answer has ended before its stated length")
            rest = rest[count:]
            self._at += count

    def _request(self, file: _File, offset: int) -> None:
        last = min(offset + RANGE_BYTES, file.size) - 1
        response = self._get(file.path, {"Range": f"bytes={offset}-{last}"})
        span = _span_of(response, file.size)
        if span is None or offset not in span:
            raise http.client.HTTPException(f"the answer for {self._name} is not the disk's data")
        self._response, self._at, self._end = response, span.start, span.stop
        self._is_proven = response.length is not None or response.status != HTTPStatus.OK


def _span_of(response: http.client.HTTPResponse, size: int) -> range | None:
    """Return the bytes of a file that a response says it has; None if it is something else."""
    if response.getheader("Content-Encoding", "").strip().lower() not in ("", "identity"):
        return None
    span, length, stated = range(size), response.length, response.getheader("Content-Range")
    is_range = response.status == HTTPStatus.PARTIAL_CONTENT
    if is_range or (stated and length != size):
        found = _RANGE.fullmatch((stated or "").strip())
        if found is None or (found[3] != "*" and int(found[3]) != size) or int(found[2]) >= size:
            return None
        span = range(int(found[1]), int(found[2]) + 1)
    if length is not None:
        return span if length == len(span) else None
    is_page = "html" in response.getheader("Content-Type", "").lower()
    return span if is_range or (len(span) == size and not is_page) else None


def _queries(datacenter: str, datastore: str) -> list[str]:
    """Return the spellings of a datastore to try: vCenter decodes a datacenter's "&" twice."""
    twice = datacenter.replace("&", "%26")
    pairs = ((twice, datastore), (twice, datastore.replace("&", "%26")), (datacenter, datastore))
    return [
        urlencode({"dcPath": path, "dsName": name}, quote_via=quote)
        for path, name in dict.fromkeys(pairs)
    ]


class _LoggedOut(Exception):
    """The session has expired."""
