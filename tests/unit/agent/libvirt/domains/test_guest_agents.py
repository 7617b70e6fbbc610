"""Tests how libvirt's errors from a guest agent are interpreted, on Debian 12 and 13."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, cast

import libvirt
import libvirt_qemu
import pytest

from agent.libvirt.connection import LibvirtLink
from agent.libvirt.domains.guest_agents import (
    UNRESPONSIVE_TTL_S,
    LibvirtGuestAgents,
    _answer,
    _NotConnected,
    _read_addresses,
    _read_facts,
)
from shared.errors import GuestSilent, HypervisorError
from shared.runtime.clock import SystemClock
from tests.sim.virtual_loop import run_virtual

UNRESPONSIVE, UNSYNCED, PAUSED, NO_CHANNEL, TIMEOUT = 86, 97, 55, 74, 112
REFUSED_BY_9, REFUSED_BY_11 = 1, 113
NO_SUPPORT = 3


CHANNEL = "<target type='virtio' name='org.qemu.guest_agent.0'{state}/>"


class Domain:
    """A running domain; ``state`` is that of its agent's channel."""

    def __init__(self, state: str = " state='connected'") -> None:
        self._channel = CHANNEL.format(state=state)

    def isActive(self) -> int:
        return 1

    def connect(self) -> Domain:
        return self

    def getLibVersion(self) -> int:
        return 9_000_000

    def XMLDesc(self, _flags: int) -> str:
        return f"<domain><devices><channel>{self._channel}</channel></devices></domain>"


class Link:
    """Answers every call with silence, as for a guest without an agent."""

    def __init__(self) -> None:
        self.calls = 0
        self.during: Callable[[], None] = lambda: None

    async def ask_guest(self, _work: object, _timeout_s: float) -> object:
        self.calls += 1
        self.during()
        raise _NotConnected("none")


def fail_with(code: int, monkeypatch: pytest.MonkeyPatch, answered: str = "none") -> None:
    """Have libvirt answer every command with an error, but one."""

    def ask(_domain: object, command: str, *_: Any) -> str:
        if answered in command:
            return '{"return": {}}'
        error = libvirt.libvirtError("told by libvirt")
        error.err = (code, 0, "told by libvirt", 2, "", "", "", 0, 0)
        raise error

    monkeypatch.setattr(libvirt_qemu, "qemuAgentCommand", ask)


@pytest.mark.parametrize(
    "code",
    [UNRESPONSIVE, UNSYNCED, PAUSED, NO_CHANNEL, TIMEOUT, REFUSED_BY_9, REFUSED_BY_11],
)
def test_an_agent_that_does_not_answer_is_silent(
    code: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    fail_with(code, monkeypatch)
    with pytest.raises(GuestSilent):
        _answer(cast(libvirt.virDomain, Domain()), _read_addresses)


@pytest.mark.parametrize("code", [REFUSED_BY_9, REFUSED_BY_11])
def test_an_agent_that_refuses_some_commands_still_tells_the_rest(
    code: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    fail_with(code, monkeypatch, answered="guest-ping")
    assert _answer(cast(libvirt.virDomain, Domain()), _read_facts).interfaces == ()


def test_unrelated_libvirt_error_is_not_taken_for_a_silent_guest_agent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    fail_with(NO_SUPPORT, monkeypatch)
    with pytest.raises(libvirt.libvirtError) as caught:
        _answer(cast(libvirt.virDomain, Domain()), _read_addresses)
    assert not isinstance(caught.value, HypervisorError)


@pytest.mark.parametrize(
    ("state", "kind"),
    [
        (" state='disconnected'", _NotConnected),
        (" state='connected'", GuestSilent),
        ("", GuestSilent),
    ],
)
def test_only_libvirts_word_that_no_agent_is_connected_is_taken(
    state: str, kind: type[GuestSilent], monkeypatch: pytest.MonkeyPatch
) -> None:
    fail_with(UNRESPONSIVE, monkeypatch)
    with pytest.raises(GuestSilent) as caught:
        _answer(cast(libvirt.virDomain, Domain(state)), _read_addresses)
    assert type(caught.value) is kind


def test_a_guest_without_an_agent_is_asked_again_once_one_may_have_connected() -> None:
    async def play() -> None:
        link = Link()
        agents = LibvirtGuestAgents(cast(LibvirtLink, link), SystemClock())

        async def calls_after_asking_twice() -> int:
            before = link.calls
            for _ in range(2):
                with pytest.raises(GuestSilent):
                    await agents.addresses("vm-1", 1)
            return link.calls - before

        assert await calls_after_asking_twice() == 1
        agents.forget_unresponsive("vm-2")
        assert await calls_after_asking_twice() == 0
        agents.forget_unresponsive("vm-1")
        assert await calls_after_asking_twice() == 1
        await asyncio.sleep(UNRESPONSIVE_TTL_S)
        assert await calls_after_asking_twice() == 1
        agents.forget_unresponsive()
        # One connects while libvirt is still being asked.
        link.during = lambda: agents.forget_unresponsive("vm-1")
        assert await calls_after_asking_twice() == 2

    run_virtual(play())
