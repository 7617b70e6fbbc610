"""Tests what the helper writes to a port, with a socket in place of the device."""

from __future__ import annotations

import errno
import json
import os
import random
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import patch

import pytest

from agent.browse.guest.files import Files, FileSystem
from agent.browse.guest.main import READ_BYTES, Port
from shared.backup_files import frames

CONTENT = random.Random(1).randbytes(2 * READ_BYTES + 12345)


@pytest.fixture
def port(tmp_path: Path) -> Iterator[socket.socket]:
    (tmp_path / "large").write_bytes(CONTENT)
    files = Files([FileSystem(0, "1", 1)], lambda _: bytes(tmp_path), lambda: lambda: None)
    ours, theirs = socket.socketpair()
    with patch.object(os, "open", return_value=theirs.fileno()):
        served = Port(tmp_path)
    with patch.object(os, "_exit"), theirs, ThreadPoolExecutor() as pool, ours:
        ours.settimeout(60)
        pool.submit(served.serve, files)
        yield ours


def download(port: socket.socket, then: bytes = b"") -> tuple[bytes, str]:
    """Return the data and the code of the end."""
    port.sendall(b'{"path": ["0", "1", "large"]}\n' + then)
    decoder, parts = frames.Decoder(), []
    while not decoder.has_ended:
        parts += decoder.feed(port.recv(2**20))
    data = b"".join(part for kind, part in parts if kind == frames.DATA)
    return data, json.loads(bytes(parts[-1][1])).get("code", "")


def test_request_after_a_cancelled_one_gets_the_whole_file(port: socket.socket) -> None:
    data, code = download(port, frames.CANCEL)
    assert code == frames.UNREADABLE
    assert len(data) < READ_BYTES
    assert download(port) == (CONTENT, "")


@pytest.mark.parametrize("number", [errno.EINVAL, errno.EIO])
def test_only_a_refusal_of_direct_reads_is_tolerated(port: socket.socket, number: int) -> None:
    read = os.preadv

    def refusing(file: int, buffers: list[memoryview], offset: int) -> int:
        if offset:
            raise OSError(number, os.strerror(number))
        return read(file, buffers, offset)

    with patch.object(os, "preadv", refusing):
        data, code = download(port)
    failed = CONTENT[:READ_BYTES], frames.UNREADABLE
    assert (data, code) == ((CONTENT, "") if number == errno.EINVAL else failed)
