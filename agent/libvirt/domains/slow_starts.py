"""Follows starts that outlast the time limit of their call, and go on in the call's thread.

QEMU may need minutes to pin the memory of a large guest with PCI devices. The caller has an error
by then that proves nothing, and learns the outcome from the domain.
"""

from __future__ import annotations

import libvirt
from msgspec.structs import replace

from agent.hypervisor.port import DomainInfo
from agent.libvirt.connection import hypervisor_error
from agent.libvirt.domains import lifecycle
from shared.derived.states import RUNNING_POWERS
from shared.errors import HypervisorError
from shared.model import ObservedPower


class SlowStarts:
    """Remembers the starts in progress and the errors of failed ones, by domain name."""

    def __init__(self) -> None:
        self._in_progress: set[tuple[str, int]] = set()
        self._errors: dict[str, tuple[int, HypervisorError]] = {}

    def start(
        self, domain: libvirt.virDomain, generation: int, act: lifecycle.DomainAct | None = None
    ) -> None:
        """Boot a domain, or start it with ``act``; blocks, in one of the driver's threads."""
        name = domain.name()
        self.forget(name)
        self._in_progress.add((name, generation))
        try:
            (act or lifecycle.start)(domain)
        except libvirt.libvirtError as error:
            if not domain.isActive():
                self._errors[name] = (generation, hypervisor_error(error))
            raise
        finally:
            self._in_progress.discard((name, generation))

    def forget(self, name: str) -> None:
        self._errors.pop(name, None)

    def describe(self, domain: libvirt.virDomain, before: DomainInfo | None) -> DomainInfo | None:
        """Return the state of a domain with what is known of its start; None once it is gone."""
        # Read first: libvirt shows a start as failed before the call returns the error.
        in_progress = self._in_progress.copy()
        info = lifecycle.describe(domain, before)
        if info is None:
            return None
        if info.power in RUNNING_POWERS:
            if not info.starting:
                self.forget(info.name)
            return info
        if (info.name, info.generation) in in_progress:
            return replace(info, starting=True)
        generation, error = self._errors.get(info.name, (0, None))
        has_failed = generation == info.generation and info.power is ObservedPower.CRASHED
        return replace(info, start_error=error) if has_failed else info
