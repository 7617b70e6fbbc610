"""Detects domains whose QEMU hangs, so that no call waits for their XML.

libvirt 11.3 returns a domain's XML only after the domain's current job, and a hung QEMU never
finishes one: the caller waits for 30 s. Release 9.0 answers at once.
"""

from __future__ import annotations

import time
from weakref import WeakKeyDictionary

import libvirt

from shared.errors import HypervisorError
from shared.runtime.timeouts import TIMEOUT_FACTOR

# QEMU answers within milliseconds, on a busy node within a fraction of a second.
HUNG_AFTER_MS = 1_000 * TIMEOUT_FACTOR
_POLL_S = 0.02
# Untested releases between 9.0 and 11.3 count as the later one, which costs one quick call.
_XML_WAITS_SINCE = 9_001_000
# A command to QEMU is in progress, alone or as part of a migration, a save or a start.
_BUSY = frozenset({libvirt.VIR_DOMAIN_CONTROL_OCCUPIED, libvirt.VIR_DOMAIN_CONTROL_JOB})

# libvirtd has one release for as long as a connection to it lasts.
_releases: WeakKeyDictionary[libvirt.virConnect, int] = WeakKeyDictionary()


class QemuBusy(HypervisorError):
    """A domain's QEMU hangs, or libvirt has not finished another call for it."""


def would_block(domain: libvirt.virDomain) -> bool:
    """Return whether libvirt would wait for a domain's QEMU before it returns the domain's XML.

    Takes up to HUNG_AFTER_MS while the QEMU is busy, since it may have just hung. One that only
    has many short commands, from tools that ask without pause, does not hang.
    """
    if _release_of(domain.connect()) < _XML_WAITS_SINCE or not domain.isActive():
        return False
    end, longest_ms = time.monotonic() + HUNG_AFTER_MS / 1_000, 0
    while True:
        try:
            state, _, for_ms = domain.controlInfo(0)
        except libvirt.libvirtError as error:
            if error.get_error_code() != libvirt.VIR_ERR_OPERATION_INVALID:  # it has just stopped
                raise
            return False
        if state not in _BUSY:
            return False
        # For a job, libvirt reports the age of the whole job, not of the last command.
        is_hung = state == libvirt.VIR_DOMAIN_CONTROL_OCCUPIED and for_ms > HUNG_AFTER_MS
        longest_ms = max(longest_ms, int(for_ms))
        if is_hung or time.monotonic() > end:
            return longest_ms > HUNG_AFTER_MS // 2
        time.sleep(_POLL_S)


def is_busy(domain: libvirt.virDomain) -> bool:
    """Return whether libvirt has a command to a running domain's QEMU in progress."""
    return domain.controlInfo(0)[0] in _BUSY


def xml_of(domain: libvirt.virDomain, flags: int = 0) -> str:
    """Return a domain's XML. Raises QemuBusy at once where libvirt would wait for it."""
    if would_block(domain):
        raise QemuBusy(f"the QEMU of domain {domain.name()!r} does not respond to libvirt")
    return str(domain.XMLDesc(flags))


def _release_of(connection: libvirt.virConnect) -> int:
    release = _releases.get(connection)
    if release is None:
        release = _releases[connection] = int(connection.getLibVersion())
    return release
