"""Prepares and starts the guest of a VM. Works under the VM's lock."""

from __future__ import annotations

import contextlib
import logging

from msgspec.structs import replace

from agent.definition import check_ovn, definition_of, put_seed
from agent.fence import Fence
from agent.guest.tpm_files import has_tpm
from agent.guest.tpm_states import TpmStates
from agent.guest.uefi_variables import is_nvram_lost, put_uefi_variables
from agent.hypervisor.port import DomainInfo, Hypervisor
from agent.hypervisor.tpms import is_state_rejected
from agent.node_health import NodeHealth
from agent.storage.disks import Disks
from shared.derived.problems import problem_of
from shared.derived.states import RUNNING_POWERS
from shared.errors import DiskElsewhere, HypervisorError, HypervisorUnavailable, TpmStateMissing
from shared.messages.protocol import Desired, Intent
from shared.model import Problem
from shared.parts.encryption.disk_keys import DiskInClear, KeyMissing

log = logging.getLogger(__name__)

# libvirt sends no event when it gives up a start.
START_POLL_S = 1.0
# With these errors a start waits, and its permit stays unused.
WAITS = (DiskElsewhere, TpmStateMissing, KeyMissing, DiskInClear)


class Starts:
    """``faults`` say why the last start of a VM has failed, by its id."""

    def __init__(
        self,
        hypervisor: Hypervisor,
        fence: Fence,
        disks: Disks,
        health: NodeHealth,
        tpms: TpmStates,
    ) -> None:
        self._hypervisor = hypervisor
        self._fence = fence
        self._disks = disks
        self._health = health
        self._tpms = tpms
        self.faults: dict[str, Problem] = {}
        # Those of guests that their last start has resumed from memory.
        self.generation_ids: dict[str, str] = {}

    async def start(self, desired: Desired, *, is_new: bool, has_seed: bool = False) -> bool:
        """Start a VM; its permit is used up, durably, before libvirt is asked to start.

        While its disks or its TPM are not ready, return False and leave the permit unused.
        ``has_seed``: the cloud-init disk of its last start is used again.
        """
        self.faults.pop(desired.vm_id, None)
        self.generation_ids.pop(desired.vm_id, None)
        try:
            await check_ovn(self._hypervisor, desired, runs=False)
            if not await self._disks.make(desired):
                return False
            if not await self._tpms.prepare(desired, may_be_new=not has_seed):
                return False
            if not has_seed:
                await put_seed(self._hypervisor, desired)
            if is_new or desired.uefi_restored or await is_nvram_lost(self._hypervisor, desired):
                await put_uefi_variables(self._hypervisor, desired)
            loads = not has_seed and await self._prepare_load(desired)
            definition = definition_of(desired, desired.generation)
            elsewhere = self._disks.changes.drift.elsewhere(desired.vm_id)
            await self._hypervisor.define(replace(definition, elsewhere=elsewhere))
            await self._fence.record_update("")  # Only a returned node gets a guest.
            await self._fence.use_generation(desired.vm_id, desired.generation)
            self._fence.check(desired.term, desired.vm_id, desired.revision)
            if loads:
                await self._load(desired)
            else:
                await self.before_run(desired)
                await self._hypervisor.start(desired.domain_name, desired.generation)
            self._health.note_start()
        except (HypervisorUnavailable, *WAITS):
            raise  # try again: the outcome is unknown, or an operator has to act first
        except HypervisorError as error:
            await self._fence.use_generation(desired.vm_id, desired.generation)
            if has_tpm(desired) and is_state_rejected(error):
                await self._note_rejected_tpm(desired, error)
            else:
                self._note_failure(desired, error)
        return True

    async def before_run(self, desired: Desired) -> None:
        """Persist that a guest is about to run, if a snapshot's memory is outdated by that."""
        if desired.resume is not None:
            await self._fence.use_memory(desired.vm_id, desired.resume.change)

    async def read_generation_id(self, desired: Desired, domain: DomainInfo | None) -> None:
        """Read the generation ID of a guest whose load this agent has not seen end."""
        vm_id, generation = desired.vm_id, desired.generation
        if vm_id in self.generation_ids or domain is None or domain.power not in RUNNING_POWERS:
            return
        if self._fence.facts(vm_id).loading_generation == generation == domain.generation > 0:
            with contextlib.suppress(HypervisorError):  # A QEMU that hangs must still be stopped.
                found = await self._hypervisor.memory.generation_id(domain.name, generation)
                self.generation_ids[vm_id] = found

    async def _prepare_load(self, desired: Desired) -> bool:
        if desired.resume is None:
            if self._fence.facts(desired.vm_id).loading_generation == desired.generation:
                await self._fence.record_loading(desired.vm_id, 0)  # It boots after all.
            return False
        from agent.vm.memory_loads import prepare_load

        return await prepare_load(self._hypervisor, self._fence, desired)

    async def _load(self, desired: Desired) -> None:
        """Resume the guest from memory. If this is interrupted, it resumes like any paused one."""
        from agent.vm.memory_loads import load_memory

        self.generation_ids[desired.vm_id] = await load_memory(self._hypervisor, desired)
        self._fence.check(desired.term, desired.vm_id, desired.revision)
        await self.before_run(desired)
        await self._hypervisor.resume(desired.domain_name, desired.generation)

    def follow(self, desired: Desired, domain: DomainInfo | None) -> bool:
        """Return whether libvirt is still starting a guest; note the fault of a start that failed.

        A starting domain is neither paused nor stopped, and is not reported. If the leader has
        already ended the attempt, this returns False: it must learn that the domain is active.
        """
        attempt = (desired.vm_id, desired.generation)
        if domain is None or (domain.vm_id, domain.generation) != attempt:
            return False
        if domain.start_error and desired.permitted and desired.vm_id not in self.faults:
            self._note_failure(desired, domain.start_error)
        restarts = self._fence.facts(desired.vm_id).restarting == desired.generation
        is_awaited = desired.permitted or (restarts and desired.intent is Intent.RUN)
        return domain.starting and is_awaited

    async def _note_rejected_tpm(self, desired: Desired, error: HypervisorError) -> None:
        explained = HypervisorError(
            "swtpm cannot load the TPM state, so the next start uses the control plane's copy. If "
            f"that fails too, restore a backup or run novacron vm reset-tpm ({error})"
        )
        self._note_failure(desired, explained)
        await self._tpms.reject(desired)

    def _note_failure(self, desired: Desired, error: HypervisorError) -> None:
        facts, resume = self._fence.facts(desired.vm_id), desired.resume
        is_loading = facts.loading_generation == desired.generation
        if resume is not None and is_loading and facts.resumed_revert != resume.change:
            from agent.vm.memory_loads import with_remedy

            error = with_remedy(desired, error)
        else:
            self._health.note_refused_start(error)
        self.faults[desired.vm_id] = problem_of(error)
        log.warning("%s: the start failed: %s", desired.name, error)
