"""Tracks whether a migrated-in domain ever ran on this node before it stopped.

libvirt makes an incoming domain persistent before it resumes the guest. If QEMU dies between the
two, the domain looks like any stopped guest; if QEMU dies during the resume, the domain looks like
one that failed to start, although it has written to its disks. Only the events of that moment tell
these cases apart. They arrive in order, but on another connection than answers do. Events before a
lost connection are unknown: then libvirt's own state counts.
"""

from __future__ import annotations

import enum

import libvirt

from shared.journals.migration import EndState

_ENDED = frozenset({libvirt.VIR_DOMAIN_EVENT_STOPPED, libvirt.VIR_DOMAIN_EVENT_CRASHED})


class _Phase(enum.Enum):
    ARRIVED = enum.auto()
    RAN = enum.auto()
    NEVER_RAN = enum.auto()


# A domain has stopped, but its event is still on the way: UNKNOWN.
_ENDS = {
    _Phase.ARRIVED: EndState.UNKNOWN,
    _Phase.RAN: EndState.DOWN,
    _Phase.NEVER_RAN: EndState.NEVER_RAN,
}


class IncomingDomains:
    """Follows libvirt's lifecycle events; holds one entry for each migrated-in domain.

    The next start of the domain, its undefinition, or ``remove`` deletes the entry.
    """

    def __init__(self) -> None:
        self._phases: dict[str, _Phase] = {}

    def record_event(self, name: str, event: int, detail: int) -> None:
        if event == libvirt.VIR_DOMAIN_EVENT_STARTED:
            if detail == libvirt.VIR_DOMAIN_EVENT_STARTED_MIGRATED:
                self._phases[name] = _Phase.ARRIVED
            else:
                self.remove(name)
        elif event == libvirt.VIR_DOMAIN_EVENT_UNDEFINED:
            self.remove(name)
        elif name not in self._phases:
            return
        elif event == libvirt.VIR_DOMAIN_EVENT_RESUMED:
            self._phases[name] = _Phase.RAN
        elif event in _ENDED and self._phases[name] is _Phase.ARRIVED:
            self._phases[name] = _Phase.NEVER_RAN

    def remove(self, name: str) -> None:
        """Record that the domain does not exist."""
        self._phases.pop(name, None)

    def forget(self) -> None:
        """Record that events were lost."""
        self._phases.clear()

    def has_run(self, name: str) -> bool | None:
        """Return whether a migrated-in guest has run here since; None if unknown."""
        phase = self._phases.get(name)
        return None if phase is None else phase is _Phase.RAN

    def end_state(self, name: str, end: EndState) -> EndState:
        """Correct the state ``end``, which libvirt reports, by the recorded events."""
        if end not in (EndState.DOWN, EndState.NEVER_RAN) or name not in self._phases:
            return end
        return _ENDS[self._phases[name]]
