"""Reads a disk's flat file from a datastore over HTTPS, in ranges.

Data counts only if the response states exactly the requested part of a file of the disk's size.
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
from typing import Any, TypeVar
from urllib.parse import quote, urlencode

from vault.importer.frames import PART_BYTES, SourceRequestFailed
from vault.importer.nbd_export import Reply
from vault.vsphere import session as sessions
from vault.vsphere.session import Session

T = TypeVar("T")

# After so much, another copy may have the slot.
RANGE_BYTES = 256 * PART_BYTES
_DESCRIPTOR_BYTES_MAX = 65536
_EXTENT = re.compile(r'^\s*(?:RW|RDONLY|NOACCESS)\s+(\d+)\s+(\w+)(?:\s+"([^"]+)")?(.*)$', re.M)


class FlatFile:
    """Has the methods of ``NbdExport``, for ascending reads. Raises SourceRequestFailed."""

    def __init__(self, session: Session, place: Mapping[str, Any]) -> None:
        self._session = session
        self._place = place
        self.size: int = place["size_bytes"]
        self._open = contextlib.ExitStack()
        self._response: http.client.HTTPResponse | None = None
        self._at = self._end = 0
        self._path = self._extent(self._retried(self._descriptor))

    def data_extents(self, start: int, end: int) -> list[tuple[int, int]]:
        """HTTP does not tell where a thin disk has holes."""
        return [(start, end)] if start < end else []

    def read(self, parts: Iterable[tuple[int, int]]) -> Iterator[Reply]:
        for offset, length in parts:
            yield self._retried(partial(self._part, offset, length))

    def close(self) -> None:
        self._response = None
        self._open.close()

    def _retried(self, attempt: Callable[[], T]) -> T:
        pauses_s, has_logged_in = list(sessions.BACKOFF_S), False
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
                except (OSError, http.client.HTTPException):
                    self.close()
                    if not pauses_s:
                        raise
                    time.sleep(pauses_s.pop(0))

    def _get(self, path: str, headers: Mapping[str, str]) -> http.client.HTTPResponse:
        self.close()
        names = {"dcPath": self._place["datacenter"], "dsName": self._place["datastore"]}
        target = f"/folder/{quote(path)}?{urlencode(names, quote_via=quote)}"
        response = self._open.enter_context(self._session.get(target, headers))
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

    def _descriptor(self) -> str:
        response = self._get(self._place["path"], {})
        text = response.read(_DESCRIPTOR_BYTES_MAX).decode(errors="replace")
        self.close()
        return text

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

    def _part(self, offset: int, length: int) -> Reply:
        if self._response is None or not self._at <= offset <= self._end - length:
            self._request(offset)
        while self._at < offset:
            self._fill(Reply(self._at, min(PART_BYTES, offset - self._at)))
        return self._fill(Reply(offset, length))

    def _fill(self, reply: Reply) -> Reply:
        assert self._response is not None, "it has been requested"
        rest = memoryview(reply.data)
        while rest:
            if not (count := self._response.readinto(rest)):
                raise http.client.HTTPException("the answer has ended before its stated length")
            rest = rest[count:]
        self._at += len(reply.data)
        return reply

    def _request(self, start: int) -> None:
        end = min(start + RANGE_BYTES, self.size)
        response = self._get(self._path, {"Range": f"bytes={start}-{end - 1}"})
        if response.status == HTTPStatus.OK:  # It ignores ranges, so this is the whole file.
            start, end, is_right = 0, self.size, True
        else:
            is_right = response.getheader("Content-Range") == f"bytes {start}-{end - 1}/{self.size}"
        is_plain = response.getheader("Content-Encoding", "identity") == "identity"
        is_page = "html" in response.getheader("Content-Type", "")
        # A range states its length also where it comes in chunks.
        is_range = response.status == HTTPStatus.PARTIAL_CONTENT
        has_length = response.length == end - start or (is_range and response.length is None)
        if not (is_right and is_plain and has_length) or is_page:
            raise http.client.HTTPException(f"the answer for {self._name} is not the disk's data")
        self._response, self._at, self._end = response, start, end


class _LoggedOut(Exception):
    """The session has expired."""
