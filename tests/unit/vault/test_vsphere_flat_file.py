"""Tests which responses to a ranged request count as a disk's data."""

from __future__ import annotations

import contextlib
import http.client
import io
import random
import re
from types import SimpleNamespace

import pytest

from vault.importer.frames import SourceRequestFailed
from vault.vsphere import session as sessions
from vault.vsphere.flat_file import FlatFile

SIZE, PART = 4096, 1024
DISK, OTHER = (random.Random(seed).randbytes(SIZE) for seed in (1, 2))
PLACE = {"datacenter": "dc", "datastore": "ds", "path": "a/a.vmdk", "size_bytes": SIZE}


def response(status, body, *headers, framing="length"):
    if framing == "chunks":
        headers += ("Transfer-Encoding: chunked",)
        body = b"%x\r\n%s\r\n0\r\n\r\n" % (len(body), body)
    elif framing == "length":
        headers += (f"Content-Length: {len(body)}",)
    raw = "\r\n".join((f"HTTP/1.1 {status} X", *headers, "", "")).encode() + body
    made = http.client.HTTPResponse(SimpleNamespace(makefile=lambda _: io.BytesIO(raw)))
    made.begin()
    return made


def ranged(first, last, *headers, status=206, total=SIZE, unit="bytes", **more):
    stated = f"Content-Range: {unit} {first}-{last}/{total}"
    return response(status, DISK[first : last + 1], stated, *headers, **more)


class Datastore:
    """A session whose flat file is served by ``answer(first, last)``."""

    errors_explained = sessions.Session.errors_explained

    def __init__(self, answer):
        self._answer = answer

    def get(self, target, headers, **_):
        if "flat" not in target:
            return contextlib.nullcontext(response(200, b'RW 8 VMFS "a-flat.vmdk"'))
        return contextlib.nullcontext(self._answer(*map(int, re.findall(r"\d+", headers["Range"]))))


def read(answer, start=PART):
    parts = [(offset, PART) for offset in range(start, SIZE, PART)]
    return b"".join(reply.data for reply in FlatFile(Datastore(answer), PLACE).read(parts))


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch):
    monkeypatch.setattr(sessions, "BACKOFF_S", (0.0,))


PROVEN = {
    "exact": ranged,
    "shorter than a part": lambda first, last: ranged(first, min(last, first + 299)),
    "begins earlier": lambda first, last: ranged(first - 100, last),
    "unknown size": lambda first, last: ranged(first, last, total="*"),
    "other case": lambda first, last: ranged(
        first, last, "Content-Encoding: Identity", unit="Bytes"
    ),
    "any type": lambda first, last: ranged(first, last, "Content-Type: text/html"),
    "range in chunks": lambda first, last: ranged(first, last, framing="chunks"),
    "range with status 200": lambda first, last: ranged(first, last, status=200),
    "whole": lambda *_: response(200, DISK),
    "whole in chunks": lambda *_: response(200, DISK, framing="chunks"),
    "whole until the close": lambda *_: response(200, DISK, framing="close"),
}
UNPROVEN = {
    "begins later": lambda first, last: ranged(first + 1, last),
    "ends before": lambda first, _: ranged(0, first - 1),
    "other size": lambda first, last: ranged(first, last, total=SIZE + 1),
    "beyond the end": lambda first, _: ranged(first, SIZE, total="*"),
    "other unit": lambda first, last: ranged(first, last, unit="blocks"),
    "no range": lambda first, _: response(206, DISK[first:]),
    "other length": lambda *_: response(206, DISK, f"Content-Range: bytes 1024-4095/{SIZE}"),
    "compressed": lambda first, last: ranged(first, last, "Content-Encoding: gzip"),
    "unstated range": lambda first, _: response(200, DISK[first:]),
    "too short in chunks": lambda first, _: response(200, DISK[first:], framing="chunks"),
    "too long in chunks": lambda *_: response(200, DISK + b"x", framing="chunks"),
}


@pytest.mark.parametrize("case", PROVEN)
def test_response_that_proves_its_bytes_is_accepted(case):
    assert read(PROVEN[case]) == DISK[PART:]


@pytest.mark.parametrize("case", UNPROVEN)
def test_response_that_does_not_prove_its_bytes_is_refused(case):
    with pytest.raises(SourceRequestFailed):
        read(UNPROVEN[case])


def test_copy_does_not_resume_after_data_that_was_never_proven():
    answers = [response(200, OTHER[: 2 * PART], framing="chunks")]
    with pytest.raises(SourceRequestFailed, match="no length"):
        read(lambda first, last: answers.pop() if answers else ranged(first, last), start=0)
