"""Tests journal entries on a socket like journald's, short ones and long ones."""

from __future__ import annotations

import array
import os
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from shared.runtime import journal


@pytest.fixture
def journald(tmp_path: Path) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listening:
        listening.bind(str(tmp_path / "socket"))
        listening.settimeout(5)
        yield listening


def test_an_entry_is_a_datagram_of_fields(journald: socket.socket) -> None:
    fields = {"MESSAGE": "a = b\nand ü", "novacron_vm": "vm-1"}
    journal.send(fields, journald.getsockname())
    # Twelve bytes, with the line end within and ü as two.
    length = b"\x0c\0\0\0\0\0\0\0"
    expected = b"MESSAGE\n" + length + "a = b\nand ü\n".encode() + b"NOVACRON_VM=vm-1\n"
    assert journald.recv(4096) == expected


def test_a_field_may_have_several_values(journald: socket.socket) -> None:
    journal.send({"novacron_trace": ("a", "b"), "MESSAGE": "x"}, journald.getsockname())
    assert journald.recv(4096) == b"NOVACRON_TRACE=a\nNOVACRON_TRACE=b\nMESSAGE=x\n"


def test_sending_without_waiting_raises_when_journald_is_slow(journald: socket.socket) -> None:
    def send_for_ever() -> None:
        while True:
            journal.send({"MESSAGE": "x" * 50_000}, journald.getsockname(), wait=False)

    with pytest.raises(BlockingIOError):
        send_for_ever()


def test_an_entry_that_is_too_long_for_a_datagram_comes_as_a_file(journald: socket.socket) -> None:
    message = "x" * (8 << 20)
    journal.send({"MESSAGE": message}, journald.getsockname())
    data, ancillary, _, _ = journald.recvmsg(4096, socket.CMSG_SPACE(4))
    assert data == b""
    (descriptor,) = array.array("i", ancillary[0][2])
    with os.fdopen(descriptor, "rb") as file:
        file.seek(0)
        assert file.read() == f"MESSAGE={message}\n".encode()
        with pytest.raises(PermissionError):
            os.ftruncate(descriptor, 0)
