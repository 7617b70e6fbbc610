"""Tests that a guest's clock is set only if it is certainly wrong, however slow the answer."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta
from typing import Any, cast

import libvirt
import libvirt_qemu
import pytest

from agent.libvirt.domains.guest_agents import _set_clock
from shared.runtime.clock import Clock

BEGIN = datetime(2026, 1, 1, tzinfo=UTC)


class SlowGuest:
    """A domain, and the node's clock, which goes on while the guest answers."""

    def __init__(self, off_s: float) -> None:
        self._off_s = off_s
        self._now = BEGIN
        self.was_set = False
        self.limit_s = libvirt.VIR_DOMAIN_AGENT_RESPONSE_TIMEOUT_BLOCK

    def now(self) -> datetime:
        return self._now

    def answer(self, *question: object) -> str:
        self._now += timedelta(seconds=1)
        shown_s = self._now.timestamp() + self._off_s
        self._now += timedelta(seconds=1)
        return json.dumps({"return": int(shown_s * 1e9)})

    def agentSetResponseTimeout(self, limit_s: int, flags: int) -> None:
        self.limit_s = limit_s

    def setTime(self, time: dict[str, Any], flags: int) -> None:
        self.was_set = True


@pytest.mark.parametrize(("off_s", "is_set"), [(0.0, False), (-1.5, True), (1.5, True)])
def test_only_a_clock_that_is_off_for_certain_is_set(
    off_s: float, is_set: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    guest = SlowGuest(off_s)
    monkeypatch.setattr(libvirt_qemu, "qemuAgentCommand", guest.answer)
    assert _set_clock(cast(libvirt.virDomain, guest), cast(Clock, guest)) is is_set
    assert guest.was_set is is_set
    assert guest.limit_s == libvirt.VIR_DOMAIN_AGENT_RESPONSE_TIMEOUT_BLOCK, "as it was before"
