"""Tracks by libvirt's events which guests a migration has taken off this node.

The state of a domain says that as well, but ``virsh migrate --undefinesource`` leaves no domain.
"""

from __future__ import annotations

import libvirt

# Nobody asks for the departures of foreign domains. The others are taken within seconds.
NAMES_MAX = 1024

_DEPARTS = frozenset(
    {
        (libvirt.VIR_DOMAIN_EVENT_SUSPENDED, libvirt.VIR_DOMAIN_EVENT_SUSPENDED_MIGRATED),
        (libvirt.VIR_DOMAIN_EVENT_SUSPENDED, libvirt.VIR_DOMAIN_EVENT_SUSPENDED_POSTCOPY),
        (libvirt.VIR_DOMAIN_EVENT_STOPPED, libvirt.VIR_DOMAIN_EVENT_STOPPED_MIGRATED),
    }
)
_RUNS_HERE = frozenset({libvirt.VIR_DOMAIN_EVENT_RESUMED, libvirt.VIR_DOMAIN_EVENT_STARTED})


class MigratedDomains:
    def __init__(self) -> None:
        self._names: dict[str, bool] = {}

    def record_event(self, name: str, event: int, detail: int) -> None:
        if (event, detail) in _DEPARTS:
            self._names[name] = True
            if len(self._names) > NAMES_MAX:
                del self._names[next(iter(self._names))]
        elif event in _RUNS_HERE:
            self._names.pop(name, None)

    def take(self, name: str) -> bool:
        return self._names.pop(name, False)
