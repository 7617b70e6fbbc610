"""Lets a guest's reboot end its QEMU, and tells such an end from a power-off.

libvirt reports both in the same way; only QEMU's own event has the reason. A note in the domain
says that a reboot may end it. It is written before the action is set and removed after it was taken
back, so a domain that has ended without the note was not ended by a reboot.

The functions block, and run in the driver's threads.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import threading
import weakref

import libvirt
import libvirt_qemu
from msgspec.structs import replace

from agent.hypervisor.port import DomainInfo
from agent.libvirt.connection import BUTTON_PRESSED
from agent.libvirt.domains import lifecycle
from agent.libvirt.domains.internal import guest_domains
from shared.model import ObservedPower

# QEMU's event comes on another connection than the domain's state, and usually before it.
EVENT_WAIT_S = 0.5

_NAMESPACE = "https://novacron.dev/xmlns/reboot-ends/1"
_PREFIX = "novacron-reboot-ends"
_ARMED = "<armed/>"
# The guest was asked to reboot by its power button: its power-off is a reboot, too.
_ASKED = "<asked/>"
_QUERY_STATUS = '{"execute": "query-status"}'
_POWER_OFF = "guest-shutdown"
# QEMU gives other reasons when libvirt ends it, which follows each of these.
_REASONS = frozenset({_POWER_OFF, "guest-reset", "host-qmp-system-reset"})
# UNKNOWN: libvirtd has restarted since, and forgotten how the domain ended.
_ENDS = frozenset({ObservedPower.SHUT_OFF, ObservedPower.UNKNOWN})
_NO_NOTE = (libvirt.VIR_ERR_NO_DOMAIN_METADATA, libvirt.VIR_ERR_NO_DOMAIN)

_locks = weakref.WeakValueDictionary[str, threading.RLock]()
_locks_lock = threading.Lock()


class GuestEnds:
    """Remembers why guests have ended, by the names of their domains."""

    def __init__(self) -> None:
        self._reasons: dict[str, str] = {}
        self._awaited: set[str] = set()
        self._pressed: set[str] = set()
        self._powered_off: set[str] = set()

    def record(self, name: str, reason: str) -> None:
        if reason in _REASONS:
            self._reasons[name] = reason
        if reason == BUTTON_PRESSED:
            self._pressed.add(name)
        elif reason == _POWER_OFF and name not in self._pressed:
            self._powered_off.add(name)

    def forget(self, name: str) -> None:
        self._reasons.pop(name, None)
        self._awaited.discard(name)
        self._pressed.discard(name)
        self._powered_off.discard(name)

    def forget_power_offs(self) -> None:
        """Note that events were lost: a guest that has powered off may have booted again."""
        self._powered_off.clear()

    def has_powered_off(self, info: DomainInfo) -> bool:
        """Return whether a domain has ended because its guest powered itself off, unasked."""
        return info.power is ObservedPower.SHUT_OFF and info.name in self._powered_off

    def expect(self, name: str) -> None:
        """Note that a guest is being armed, so that the reason for its end is waited for."""
        self._reasons.pop(name, None)
        self._awaited.add(name)

    async def judge(self, info: DomainInfo, note: str) -> DomainInfo:
        """Return a domain as rebooted if it has ended with a note, unless it is known to have
        powered off unasked.
        """
        if not note:
            return info
        if info.name in self._awaited and info.name not in self._reasons:
            await asyncio.sleep(EVENT_WAIT_S)
        self._awaited.discard(info.name)
        if self._reasons.get(info.name) == _POWER_OFF and note != _ASKED:
            return replace(info, power=ObservedPower.SHUT_OFF)
        return replace(info, power=ObservedPower.STOPPED, rebooted=True)


def note_at_end(connection: libvirt.virConnect, info: DomainInfo) -> str:
    """Return the note of a VM's domain that a reboot may have ended; empty for any other."""
    if info.vm_id is None or info.power not in _ENDS:
        return ""
    domain = lifecycle.find_domain(connection, info.name)
    return "" if domain is None else _note(domain)


def arm(domain: libvirt.virDomain) -> None:
    """Let the guest's next reboot end its QEMU, also one that it was asked for already."""
    with _lock_of(domain):
        is_asked = _note(domain) == _ASKED or lifecycle.is_asked_to_reboot(domain)
        _write(domain, _ASKED if is_asked else _ARMED)
        # libvirt does not boot a guest again at its power-off if a reboot ends it.
        lifecycle.end_reboot(domain)
        _set_on_reboot(domain, libvirt.VIR_DOMAIN_LIFECYCLE_ACTION_DESTROY)


def disarm(connection: libvirt.virConnect, name: str) -> None:
    """Let a guest reboot in its QEMU again, whoever owns its domain by now."""
    domain = lifecycle.find_domain(connection, name)
    if domain is None:
        return
    with _lock_of(domain):
        note = _note(domain)
        if not note or not domain.isActive():
            return
        _set_on_reboot(domain, libvirt.VIR_DOMAIN_LIFECYCLE_ACTION_RESTART)
        if note == _ASKED:
            lifecycle.restart_at_power_off(domain)
        # The guest may have ended a moment ago, before libvirt knows it: then the note must stay.
        status = json.loads(libvirt_qemu.qemuMonitorCommand(domain, _QUERY_STATUS, 0))
        if status["return"]["status"] != "shutdown":
            _write(domain, None)


def armed_domains(connection: libvirt.virConnect) -> tuple[str, ...]:
    """Return the running domains with a note; libvirt knows them even if their QEMU hangs."""
    running = guest_domains(connection, libvirt.VIR_CONNECT_LIST_DOMAINS_ACTIVE)
    return tuple(sorted(domain.name() for domain in running if _note(domain)))


def reboot(domain: libvirt.virDomain) -> None:
    with _lock_of(domain):
        if not _note(domain):
            lifecycle.reboot(domain)
            return
        _write(domain, _ASKED)
        lifecycle.press_power_button(domain)


def end_reboot(domain: libvirt.virDomain) -> None:
    with _lock_of(domain):
        if _note(domain) == _ASKED and domain.isActive():
            _write(domain, _ARMED)
        lifecycle.end_reboot(domain)


def shutdown(domain: libvirt.virDomain) -> None:
    end_reboot(domain)
    lifecycle.shutdown(domain)


def reset(domain: libvirt.virDomain) -> None:
    try:
        domain.reset(0)
    except libvirt.libvirtError as error:
        if "Unable to read from monitor" not in str(error) or not _note(domain):
            raise
        return  # An armed QEMU may exit before it answers.
    try:
        end_reboot(domain)
    except libvirt.libvirtError:
        if not _note(domain):  # with one, the reset has ended its QEMU
            raise


def _lock_of(domain: libvirt.virDomain) -> contextlib.AbstractContextManager[bool]:
    """Return the lock that keeps a domain's note and actions together."""
    with _locks_lock:
        return _locks.setdefault(domain.UUIDString(), threading.RLock())


def _note(domain: libvirt.virDomain) -> str:
    try:
        text = domain.metadata(libvirt.VIR_DOMAIN_METADATA_ELEMENT, _NAMESPACE, 0)
    except libvirt.libvirtError as error:
        if error.get_error_code() not in _NO_NOTE:
            raise
        return ""
    return _ASKED if "asked" in text else _ARMED


def _write(domain: libvirt.virDomain, note: str | None) -> None:
    """Write the note of a running domain, also into its definition, which outlives its QEMU."""
    flags = libvirt.VIR_DOMAIN_AFFECT_LIVE
    if domain.isPersistent():
        flags |= libvirt.VIR_DOMAIN_AFFECT_CONFIG
    domain.setMetadata(libvirt.VIR_DOMAIN_METADATA_ELEMENT, note, _PREFIX, _NAMESPACE, flags)


def _set_on_reboot(domain: libvirt.virDomain, action: int) -> None:
    domain.setLifecycleAction(
        libvirt.VIR_DOMAIN_LIFECYCLE_REBOOT, action, libvirt.VIR_DOMAIN_AFFECT_LIVE
    )
