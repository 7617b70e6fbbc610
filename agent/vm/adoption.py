"""Marks domains that others have made as managed, and releases them, as the leader asks.

A watched domain is only read. A managed one gets a mark in its metadata: its VM and its generation.
That generation is used up first, so that nothing starts it a second time. A release removes the
mark; a domain that NovaCron has made also gets a definition that does not need the agent. The guest
notices none of this. Works under the VM's lock.
"""

from __future__ import annotations

import logging

from msgspec.structs import replace

from agent.definition import definition_of
from agent.fence import Fence
from agent.guest.tpm_states import TpmStates
from agent.guest.uefi_variables import is_nvram_lost, put_uefi_variables
from agent.hypervisor.port import DomainInfo, Hypervisor
from agent.storage.disk_changes import DiskChanges
from shared.derived.states import RUNNING_POWERS
from shared.errors import HypervisorError, HypervisorUnavailable
from shared.messages.protocol import Desired, Intent

log = logging.getLogger(__name__)

ADOPTION_INTENTS = frozenset({Intent.WATCH, Intent.ADOPT, Intent.RELEASE})
# A domain that is to be removed, or has left this node, must not come back.
_KEEPING_INTENTS = frozenset({Intent.RUN, Intent.PAUSE, Intent.STOP})


class Adoptions:
    def __init__(
        self, hypervisor: Hypervisor, fence: Fence, changes: DiskChanges, tpms: TpmStates
    ) -> None:
        self._hypervisor = hypervisor
        self._fence = fence
        self._changes = changes
        self._tpms = tpms

    async def reconcile(self, desired: Desired) -> DomainInfo | None:
        """Watch, mark or release the domain, and return it; None when it is not here (any more).

        Raises HypervisorError.
        """
        domain = await self._find(desired)
        if desired.intent is Intent.RELEASE and not desired.adopted:
            return await self._release(desired, domain)
        if domain is None or desired.intent is Intent.WATCH:
            return domain
        self._fence.check(desired.term, desired.vm_id, desired.revision)
        if desired.intent is Intent.RELEASE:
            if domain.vm_id is not None:
                await self._preserve_released(domain)
                log.info("%s: released", desired.name)
                await self._hypervisor.unmark(
                    domain.name, desired.vm_id, autostart=desired.autostart
                )
            return await self._find(desired)
        if (domain.vm_id, domain.generation) != (desired.vm_id, desired.generation):
            log.info("%s: marked as managed", desired.name)
            await self._fence.use_generation(desired.vm_id, desired.generation)
            if domain.power in RUNNING_POWERS:
                await self._fence.remember_domain(desired.vm_id, domain.name)
            await self._hypervisor.mark(definition_of(desired, desired.generation))
        return await self._find(desired)

    async def _preserve_released(self, domain: DomainInfo) -> None:
        """Define a domain again, if necessary, that is given back.

        If that fails, it is given back as others have left it: a release is never held up.
        """
        try:
            await self._hypervisor.preserve(domain.name, domain.generation)
        except HypervisorUnavailable:
            raise
        except HypervisorError as error:
            log.warning("%s: cannot be defined again: %s", domain.name, error)

    async def _release(self, desired: Desired, domain: DomainInfo | None) -> DomainInfo | None:
        """Release a domain that NovaCron has made.

        Raises HypervisorUnavailable if that has to be repeated; any other HypervisorError before
        anything is released.
        """
        if domain is None and not self._fence.facts(desired.vm_id).used_generation:
            return None  # it was released before, and has been undefined since
        if domain is None or domain.vm_id is not None:
            runs = domain is not None and domain.power in RUNNING_POWERS
            await self._changes.check_release(desired, runs=runs)
            if not runs and not await self._tpms.prepare(desired):
                raise HypervisorError("its earlier TPM state is still being saved: try again")
            is_outdated = domain is None or desired.uefi_restored
            if not runs and (is_outdated or await is_nvram_lost(self._hypervisor, desired)):
                await put_uefi_variables(self._hypervisor, desired)
            self._fence.check(desired.term, desired.vm_id, desired.revision)
        log.info("%s: released", desired.name)
        definition = replace(
            definition_of(desired, desired.generation),
            elsewhere=self._changes.drift.elsewhere(desired.vm_id),
        )
        await self._hypervisor.release(definition, autostart=desired.autostart)
        return await self._find(desired)

    async def repair(self, desired: Desired, domain: DomainInfo | None) -> bool:
        """Undo what other tools did to a managed domain, if NovaCron could not go on with it.

        Returns whether the domain has to be read again.
        """
        if not desired.adopted or domain is None:
            return False
        if domain.vm_id is None:
            return await self._mark_again(desired, domain)
        if desired.intent in _KEEPING_INTENTS and domain.vm_id == desired.vm_id:
            await self._preserve(desired, domain)
        return False

    async def _preserve(self, desired: Desired, domain: DomainInfo) -> None:
        """Keep a domain from being gone after its next stop.

        One that runs under another generation is left alone, as for every other action.
        """
        if domain.power in RUNNING_POWERS and domain.generation != desired.generation:
            return
        self._fence.check(desired.term, desired.vm_id, desired.revision)
        if await self._hypervisor.preserve(domain.name, domain.generation):
            log.warning("%s: was undefined while running, and has been redefined", desired.name)
            self._changes.drift.record_redefinition(desired.vm_id)

    async def _mark_again(self, desired: Desired, domain: DomainInfo) -> bool:
        """Mark a managed domain again after another tool has redefined it without our mark; return
        whether it did.

        A domain that runs while its permit is unused is left alone: it was not started under that
        permit.
        """
        used = self._fence.facts(desired.vm_id).used_generation >= desired.generation
        if domain.uuid != desired.domain_uuid or (domain.power in RUNNING_POWERS and not used):
            return False
        self._fence.check(desired.term, desired.vm_id, desired.revision)
        log.info(
            "%s: was redefined without NovaCron's metadata, which has been restored", desired.name
        )
        await self._hypervisor.mark(definition_of(desired, desired.generation))
        return True

    async def _find(self, desired: Desired) -> DomainInfo | None:
        domain = await self._hypervisor.domain(desired.domain_name)
        if domain is None or domain.uuid != desired.domain_uuid:
            return None
        if domain.vm_id not in (None, desired.vm_id):
            if desired.intent is Intent.RELEASE:
                return None  # it was adopted again, as another VM
            raise HypervisorError(f"domain {domain.name!r} belongs to {domain.vm_id}")
        return domain
