"""Records guests that another tool has migrated off this node, as `virsh migrate` does.

Such a guest has not ended: it runs elsewhere, perhaps on the same disks. libvirt forgets the reason
when it restarts, so the fence has it before any report; if no agent saw it in time, the domain's
log still does. Nothing is done to the VM here until its guest is back, or the leader has given it a
later generation (docs/decisions/0054-migrations-by-other-tools.md).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Container, Mapping

from agent.fence import Fence, VmFacts
from agent.hypervisor.port import DomainInfo, Hypervisor
from shared.derived.problems import named
from shared.derived.states import RUNNING_POWERS
from shared.errors import HypervisorError, HypervisorUnavailable
from shared.journals.migration import EndState
from shared.messages.protocol import Desired
from shared.model import ObservedPower

log = logging.getLogger(__name__)

# libvirt's events come on another connection than its answers.
EVENT_WAIT_S = 0.5


class OutsideMigrations:
    def __init__(self, hypervisor: Hypervisor, fence: Fence, report: Callable[[str], None]) -> None:
        """``report`` tells the operator which logs could not be read, and why."""
        self._report = report
        self._hypervisor = hypervisor
        self._fence = fence
        # Domains whose departure was seen, while the fence cannot be written.
        self._unrecorded: set[str] = set()
        # VM id and domain name of the logs that were read since their guests last ran.
        self._read: set[tuple[str, str]] = set()

    def ignore_own(self, desired: Desired) -> None:
        """Drop libvirt's event if a migration of NovaCron's own explains it."""
        if desired.migration is not None or self._fence.facts(desired.vm_id).outgoing is not None:
            self._hypervisor.take_migrated(desired.domain_name)

    async def has_departed(self, desired: Desired, domain: DomainInfo | None, *, ran: bool) -> bool:
        """Return whether a VM's guest has left; ``ran``: it was here when it was last read."""
        vm_id, generation = desired.vm_id, desired.generation
        facts = self._fence.facts(vm_id)
        if 0 < facts.departed < generation:
            await self._fence.record_departed(vm_id, 0)
        if domain is None and ran:
            await asyncio.sleep(EVENT_WAIT_S)
        is_this = domain is not None and (domain.vm_id, domain.generation) == (vm_id, generation)
        if is_this and not desired.permitted and generation > facts.used_generation:
            # It came here by another tool. Its end counts only once its generation is used.
            await self._fence.use_generation(vm_id, generation)
        if domain is not None and domain.power in RUNNING_POWERS:
            self._read.discard((vm_id, desired.domain_name))
            if desired.adopted and is_this and facts.ran_as != desired.domain_name:
                await self._fence.remember_domain(vm_id, desired.domain_name)
        elif domain is None or is_this:
            await self._read_logs({vm_id: desired.domain_name})
        if domain is None or is_this:
            await self._update(vm_id, desired.domain_name, generation, domain)
        return self._fence.facts(vm_id).departed == generation > 0

    async def read_logs(self, domains: Collection[DomainInfo], skipped: Container[str]) -> None:
        """Record the departures that only logs tell, before all ``domains`` are reported."""
        listed = {domain.vm_id: domain for domain in domains}
        names = {}
        for facts in self._fence.vms():
            domain = listed.get(facts.vm_id)
            if domain is None:
                names[facts.vm_id] = facts.ran_as or facts.vm_id
            elif domain.power not in RUNNING_POWERS and domain.generation == facts.used_generation:
                names[facts.vm_id] = domain.name
        self._read &= set(names.items())
        for vm_id in await self._read_logs(names):
            if vm_id not in skipped:
                generation = self._fence.facts(vm_id).used_generation
                await self._update(vm_id, names[vm_id], generation, listed.get(vm_id))

    async def _read_logs(self, names: Mapping[str, str]) -> list[str]:
        """Return the VMs whose logs say that they have left; ``names`` are domains by VM id."""
        asked = {
            name: vm_id
            for vm_id, name in names.items()
            if (vm_id, name) not in self._read and _is_unaccounted(self._fence.facts(vm_id))
        }
        try:
            left = await self._hypervisor.logged_migrations(asked) if asked else frozenset()
        except HypervisorUnavailable:
            raise
        except HypervisorError as error:  # Otherwise no crashed guest would ever restart here.
            log.warning("libvirt's logs cannot be checked for other tools' migrations: %s", error)
            self._report(f"{named('domains', sorted(asked))}: {error}")
            left = frozenset()
        self._read.update((vm_id, name) for name, vm_id in asked.items())
        self._unrecorded |= left
        return [asked[name] for name in sorted(left)]

    async def note(self, domain: DomainInfo) -> None:
        """Record what a listed domain says, before it is reported without a desired state.

        A paused one may be the destination of NovaCron's own migration, and so says nothing.
        """
        facts = self._fence.facts(domain.vm_id or "")
        if domain.vm_id is None or facts.outgoing is not None:
            return
        has_left = domain.migrated and domain.power not in RUNNING_POWERS
        is_last = domain.generation == facts.used_generation
        if (has_left and is_last) or facts.departed == domain.generation > 0:
            await self._update(domain.vm_id, domain.name, domain.generation, domain)

    async def _update(
        self, vm_id: str, name: str, generation: int, domain: DomainInfo | None
    ) -> None:
        facts = self._fence.facts(vm_id)
        runs = domain is not None and domain.power is ObservedPower.RUNNING
        is_migrated = domain is not None and domain.migrated and facts.sent != generation
        if not runs and (self._hypervisor.take_migrated(name) or is_migrated):
            self._unrecorded.add(name)
        if runs or name not in self._unrecorded:
            if (facts.departed or facts.sent) and (runs or await self._is_paused_here(domain)):
                await self._fence.record_running(vm_id)
        elif 0 < generation <= facts.used_generation and facts.departed != generation:
            log.error("%s: another tool has migrated its guest away", name, extra={"vm": vm_id})
            await self._fence.record_departed(vm_id, generation)
        self._unrecorded.discard(name)

    async def _is_paused_here(self, domain: DomainInfo | None) -> bool:
        """Return whether a guest is paused, and neither arrives nor leaves."""
        if domain is None or domain.power is not ObservedPower.PAUSED:
            return False
        end = await self._hypervisor.migration_end(domain.name)
        return end is not None and end.state is EndState.HELD


def _is_unaccounted(facts: VmFacts) -> bool:
    """Return whether a migration at the end of a VM's log would be news.

    The log of a VM that has not run since it came back ends with its earlier migration.
    """
    has_run = facts.ran_change >= 0 or bool(facts.ran_as)
    return has_run and not (facts.outgoing or facts.sent or facts.departed)
