"""Tests that a new encrypted volume stays only if its header has reached the storage."""

from __future__ import annotations

import contextlib
import json
import os
import socket
from pathlib import Path
from unittest.mock import Mock

import pytest

from agent.copying import opener
from agent.libvirt.storage import encrypted_files
from agent.libvirt.storage.qcow2_header import HEAD_BYTES
from shared.errors import HypervisorError


@pytest.mark.parametrize("flushed_before", [0, 1])
@pytest.mark.parametrize(
    ("word", "reason", "stays"),
    [
        ("failed", "Input/output error", False),
        ("failed", "Permission denied: export it with no_root_squash", True),
        ("refused", "it is behind a link", True),
    ],
)
def test_volume_that_cannot_be_flushed_is_deleted(monkeypatch, word, reason, stays, flushed_before):
    volumes, sync, (ours, unit) = Mock(), Mock(), socket.socketpair(type=socket.SOCK_SEQPACKET)
    volumes.find_pool().storageVolLookupByName().path.return_value = "/pool/a"
    monkeypatch.setattr(encrypted_files, "volumes", volumes)
    monkeypatch.setattr(encrypted_files, "upload", Mock())
    monkeypatch.setattr(os, "sync", sync)
    monkeypatch.setattr(opener, "connected", lambda _: contextlib.nullcontext(opener.Opener(ours)))
    outcome = contextlib.nullcontext() if stays else pytest.raises(HypervisorError, match=reason)
    with ours, unit, outcome:
        for answer in [{}] * flushed_before + [{"error": word, "reason": reason}] * 2:
            unit.send(json.dumps(answer).encode())
        encrypted_files.write_volume(Mock(), "pool", "a", lambda: b"x" * HEAD_BYTES, Path("/unit"))
    assert (sync.called, volumes.delete.called) == (stays, not stays)
