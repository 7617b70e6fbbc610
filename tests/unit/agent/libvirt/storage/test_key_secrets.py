"""Tests which keys a node reports while libvirtd does not answer."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest

from agent.libvirt.storage import key_secrets
from shared.parts.encryption.disk_keys import DesiredKey


async def test_hung_libvirtd_does_not_hold_up_the_hello(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_secrets, "LIST_LIMIT_S", 0.01)
    keys = key_secrets.LibvirtKeys(Mock(read=lambda _: asyncio.Event().wait()))
    await keys.configure([DesiredKey(id="disk-key-1", passphrase="p", record=b"record")], ())
    assert await asyncio.wait_for(keys.held(), 30) == {"disk-key-1": b"record"}
