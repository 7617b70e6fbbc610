"""Moves a running guest to a new top file for a merge, and finds out whether that has happened.

A *pivot* continues the guest in a shallow copy of its top file, which makes libvirt open the
backing chain again. A large top file first gets a new overlay, so that the copy is small. For
either, the agent asks the leader, which names the new file in the record (``DiskState.pivot``).
That blocks no operation: the agent gives the pivot up for any other work, and reports the result,
with which the leader updates all backing chains.

Invariant: the guest is paused for the switch, and the old file is durably deleted before it
resumes. So any node can tell from the files which one has the latest data (decision 86). A pivot
begins only on this process's own request, hence at most once. Runs under the VM's lock, except for
``resume_guests``, for which ``settle`` waits.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection
from pathlib import PurePath

from msgspec import Struct
from msgspec.structs import replace

from agent.disk_precedence import Precedence
from agent.fence import Fence, PivotFacts, RunningGuest
from agent.hypervisor.disk_plan import CopyMode, PoolVolumes, wanted_disks
from agent.hypervisor.disks import GuestDisks
from agent.hypervisor.port import Caution, Hypervisor
from agent.hypervisor.restores import DiskRestores
from agent.storage.disk_copy import check_merge_space
from agent.storage.disk_following import SWITCH_BYTES_MAX
from shared.derived.disk_merges import after_pivot
from shared.derived.states import RUNNING_POWERS
from shared.derived.vm_properties import all_files, disk_of_file, names_volume
from shared.errors import DiskMissing, HypervisorError, HypervisorUnavailable, PoolSilent
from shared.messages.protocol import Desired, Intent
from shared.messages.queries import Query
from shared.model import ObservedPower
from shared.parts.attachments import PoolFile
from shared.parts.disk_moves import DiskPivot, PivotRequest, PivotResult
from shared.runtime.codec import pack, unpack
from shared.runtime.timeouts import TIMEOUT_FACTOR

log = logging.getLogger(__name__)

# A copy that has no less left to do after this time is outrun by the guest.
COPY_LIMIT_S = 30.0 * TIMEOUT_FACTOR
# A pause takes less than a second, unless a pool hangs. systemd waits 30 s for the agent's stop.
STOP_LIMIT_S = 12.0
RESUME_RETRY_S = 2.0

_POWERS = {Intent.RUN: ObservedPower.RUNNING, Intent.PAUSE: ObservedPower.PAUSED}


class _Plan(Struct, kw_only=True):
    """A requested pivot; ``below`` is its copy's backing file, and ``until_s`` set once begun.

    By then, the copy must have less than ``left_bytes`` to do.
    """

    request: PivotRequest
    generation: int
    target: str
    below: str
    until_s: float | None = None
    left_bytes: int | None = None


class Pivots:
    def __init__(
        self,
        hypervisor: Hypervisor,
        disks: GuestDisks,
        restores: DiskRestores,
        fence: Fence,
        precedence: Precedence,
    ) -> None:
        self._hypervisor = hypervisor
        self._disks = disks
        self._restores = restores
        self._fence = fence
        self._precedence = precedence
        self._plans: dict[str, _Plan] = {}
        self._is_stopping = False
        # By VM: the end of a step that may pause its guest.
        self._steps: dict[str, asyncio.Future[None]] = {}
        # The VMs that ``resume_guests`` works on, until they get a desired state.
        self._resuming: dict[str, asyncio.Lock] = {}
        # By VM: why its last pivot failed, or cannot be concluded.
        self.errors: dict[str, HypervisorError] = {}

    def forget(self, vm_id: str) -> None:
        self.withdraw(vm_id)
        self.errors.pop(vm_id, None)

    async def ask(self, desired: Desired, request: PivotRequest, target: str, below: str) -> None:
        """Put a request into the VM's next reports, unless the guest or its files are not ready."""
        facts = self._fence.facts(desired.vm_id).pivot
        if (facts is None or facts.is_clean) and await self._is_as_desired(desired):
            self._plans[desired.vm_id] = _Plan(
                request=request, generation=desired.generation, target=target, below=below
            )

    def withdraw(self, vm_id: str) -> None:
        self._plans.pop(vm_id, None)

    def request(self, vm_id: str) -> PivotRequest | None:
        plan = self._plans.get(vm_id)
        return None if plan is None else plan.request

    def result(self, vm_id: str) -> PivotResult | None:
        facts = self._fence.facts(vm_id).pivot
        if facts is None or facts.is_made is None:
            return None
        return PivotResult(change=facts.pivot.change, is_made=facts.is_made)

    def is_open(self, desired: Desired) -> bool:
        """Return whether another reader could still be wrong about a disk's top file."""
        facts = self._fence.facts(desired.vm_id).pivot
        return desired.disks.pivot is not None or (facts is not None and facts.is_made is None)

    def check_concluded(self, desired: Desired) -> None:
        """Raise PoolSilent if the guest must not start or resume, nor its files be touched."""
        if self.is_open(desired):
            why = self.errors.get(desired.vm_id, "it is in progress")
            raise PoolSilent(f"the last step of a merge of its disk files has not ended: {why}")

    async def stop(self) -> None:
        """Pause no more guests, and wait until the paused ones run: the agent is being stopped."""
        self._is_stopping = True
        if self._steps:
            await asyncio.wait(self._steps.values(), timeout=STOP_LIMIT_S)

    async def resume_guests(self) -> None:
        """Resume the guests that an earlier agent has left paused in a pivot, without a leader.

        Other nodes must take a paused guest for a running one, so this permits no second run.
        """
        self._resuming = {vm_id: asyncio.Lock() for vm_id in self._fence.pivoting_vms()}
        await asyncio.gather(*(self._keep_resuming(*vm) for vm in self._resuming.items()))

    async def _keep_resuming(self, vm_id: str, lock: asyncio.Lock) -> None:
        while vm_id in self._resuming:
            try:
                async with lock:
                    await self._resume(vm_id)
                    return
            except HypervisorError as error:
                log.warning("%s: its guest cannot be resumed after a pivot yet: %s", vm_id, error)
            await asyncio.sleep(RESUME_RETRY_S)

    async def _resume(self, vm_id: str) -> None:
        facts = self._fence.facts(vm_id)
        if (known := facts.pivot) is None or (guest := known.guest) is None:
            return
        name, generation, pivot = guest.domain_name, guest.generation, known.pivot
        if (guest.epoch, guest.revision) != (facts.epoch, facts.revision):
            return  # a later desired state may want it paused
        domain = await self._hypervisor.domain(name)
        if domain is None or domain.io_error or domain.migrated:
            return
        if (domain.power, domain.generation) != (ObservedPower.PAUSED, generation):
            return
        if known.is_made is None:
            known = replace(known, is_made=await self._end_copy(name, generation, pivot))
            await self._fence.record_pivot(vm_id, known)
        if known.is_made:
            if pivot.new not in await self._hypervisor.volumes(pivot.pool):
                raise DiskMissing(f"pool {pivot.pool!r} has no volume {pivot.new!r}")
            await self._hypervisor.delete_volume(pivot.pool, pivot.old, durable=True)
        log.warning("%s: resuming its guest, which a pivot has left paused", vm_id)
        await self._hypervisor.resume(name, generation)
        await self._fence.record_pivot(vm_id, replace(known, guest=None))

    async def settle(self, desired: Desired) -> Desired:
        """Advance or conclude a VM's pivot; return its desired state as the leader will update it.

        Never fails, so that the guest can be stopped: the pivot then stays open.
        """
        vm_id, pivot = desired.vm_id, desired.disks.pivot
        if (resuming := self._resuming.pop(vm_id, None)) is not None:
            await resuming.acquire()
        facts = self._fence.facts(vm_id).pivot
        try:
            if desired.intent is Intent.LEAVE:
                await self.before_leaving(desired)
            if desired.intent in (Intent.LEAVE, Intent.RECEIVE):
                return desired  # the files are another node's
            if facts is not None and not facts.is_clean and facts.pivot != pivot:
                if _has_left(desired, facts.pivot):
                    await self._fence.record_pivot(vm_id, None)
                else:
                    await self._conclude(desired, facts.pivot)
            if pivot is None or await self._advance(desired, pivot):
                return desired
            is_made = await self._conclude(desired, pivot)
        except HypervisorError as error:
            log.warning("%s: the pivot of its disk cannot be concluded: %s", desired.name, error)
            self.errors[vm_id] = error
            return desired
        return replace(desired, disks=after_pivot(desired.disks, is_made=is_made))

    async def answer(self, query: Query) -> bytes:
        """Conclude the pivot of a detached volume by its files. Raises HypervisorError."""
        pivot = unpack(query.payload, DiskPivot)
        for facts in self._fence.vms():
            if facts.pivot is not None and facts.pivot.pivot.new == pivot.new:
                await self._delete_old_again(facts.vm_id)
        volumes = await self._disks.content(pivot.pool)
        _check_has_files(pivot, volumes)
        is_made = was_made(pivot, volumes, ())
        new = PoolFile(pool=pivot.pool, name=pivot.new)
        if not is_made and (kept := await self._hypervisor.delete_unused((new,), Caution.KNOWN)):
            raise HypervisorError(kept[0])
        return pack(is_made)

    async def before_leaving(self, desired: Desired) -> None:
        """Raise HypervisorError while only the fence may tell the result of a VM's last pivot."""
        facts = self._fence.facts(desired.vm_id).pivot
        # The record had the result before it could move the disk to another pool.
        if facts is not None and not any(
            disk.name == facts.pivot.disk and disk.pool != facts.pivot.pool
            for disk in desired.spec.disks
        ):
            await self._delete_old_again(desired.vm_id)

    async def _delete_old_again(self, vm_id: str) -> None:
        """Make the files tell what the fence does, before that is forgotten.

        A power loss can undo the deletion of the old file, which only shared pools sync. Raises
        HypervisorError.
        """
        facts = self._fence.facts(vm_id).pivot
        if facts is None or not facts.is_made or facts.pivot.is_overlay:
            return
        pivot = facts.pivot
        is_shared = {pool.name: pool.shared for pool in (await self._hypervisor.facts()).pools}
        if is_shared.get(pivot.pool):
            return
        try:  # The facts lack a local pool that has not answered yet, and one that was removed.
            volumes = await self._hypervisor.volumes(pivot.pool)
        except HypervisorError as error:
            if pivot.pool in is_shared or isinstance(error, HypervisorUnavailable):
                raise
            return
        if pivot.new in volumes and pivot.old in volumes:
            await self._hypervisor.delete_volume(pivot.pool, pivot.old)

    async def _advance(self, desired: Desired, pivot: DiskPivot) -> bool:
        """Take the next steps; return True while the copy runs, and False to conclude."""
        vm_id = desired.vm_id
        plan = self._plans.pop(vm_id, None)
        asked = PivotRequest(disk=pivot.disk, change=pivot.change - 1, is_overlay=pivot.is_overlay)
        if plan is None or (plan.request, plan.generation) != (asked, desired.generation):
            return False
        is_wanted = desired.may_merge and desired.disks.change == pivot.change
        if not is_wanted or self._precedence.other_activity(vm_id):
            return False
        if not await self._is_as_desired(desired) or self._is_stopping:
            return False
        self._steps[vm_id] = asyncio.get_running_loop().create_future()
        try:
            return await self._step(desired, pivot, plan)
        finally:
            self._steps.pop(vm_id).set_result(None)

    async def _step(self, desired: Desired, pivot: DiskPivot, plan: _Plan) -> bool:
        vm_id = desired.vm_id
        try:
            if plan.until_s is None:
                await self._begin(desired, pivot, plan)
            if pivot.is_overlay:
                return False
            if not await self._is_ready(desired, pivot, plan):
                self._plans[vm_id] = plan
                return True
        except HypervisorError as error:
            self.errors[vm_id] = error
            return False
        await self._switch(desired, pivot, plan.target)
        return False

    async def _begin(self, desired: Desired, pivot: DiskPivot, plan: _Plan) -> None:
        name, generation = desired.domain_name, desired.generation
        new = PoolFile(pool=pivot.pool, name=pivot.new)
        await self._record_open(desired, pivot)  # some QEMUs are paused as a copy begins
        log.info("%s: disk %s continues in %s, for a merge", desired.name, pivot.disk, pivot.new)
        plan.until_s = asyncio.get_running_loop().time() + COPY_LIMIT_S
        if pivot.is_overlay:
            await self._disks.switch_to_overlays(
                name, generation, {plan.target: new}, quiesced=False
            )
            return
        mode = CopyMode(shallow=True, below=plan.below)
        await self._disks.begin_copy(name, generation, plan.target, new, mode)

    async def _record_open(self, desired: Desired, pivot: DiskPivot) -> None:
        guest = None
        if desired.intent is Intent.RUN and not pivot.is_overlay:
            guest = RunningGuest(
                domain_name=desired.domain_name,
                generation=desired.generation,
                epoch=desired.term.epoch,
                revision=desired.revision,
            )
        await self._fence.record_pivot(desired.vm_id, PivotFacts(pivot=pivot, guest=guest))

    async def _is_ready(self, desired: Desired, pivot: DiskPivot, plan: _Plan) -> bool:
        copy = await self._disks.copy_of(desired.domain_name, desired.generation, plan.target)
        if copy is None or copy.file != pivot.new:
            raise HypervisorError(
                f"QEMU aborted the copy of {pivot.old!r}: check whether pool {pivot.pool!r} is "
                "full or has errors, and read QEMU's log"
            )
        left_bytes = copy.total_bytes - copy.done_bytes
        if copy.has_all and left_bytes <= SWITCH_BYTES_MAX:
            return True
        await check_merge_space(self._restores, pivot.pool)
        if (now_s := asyncio.get_running_loop().time()) > (plan.until_s or 0.0):
            if plan.left_bytes is not None and left_bytes >= plan.left_bytes:
                raise HypervisorError(f"the guest writes to {pivot.old!r} faster than it is copied")
            plan.until_s, plan.left_bytes = now_s + COPY_LIMIT_S, left_bytes
        return False

    async def _switch(self, desired: Desired, pivot: DiskPivot, target: str) -> None:
        """Switch to the copy. After a failure, the reconciler resumes the guest once it may."""
        name, generation = desired.domain_name, desired.generation
        await self._disks.content(pivot.pool)  # so that libvirt need not list it during the pause
        await self._record_open(desired, pivot)
        await self._hypervisor.pause(name, generation)
        domain = await self._hypervisor.domain(name)
        try:
            if domain is not None and domain.power is ObservedPower.PAUSED:
                await self._disks.switch_to_copy(name, generation, target)
        except HypervisorError as error:
            self.errors[desired.vm_id] = error
        if await self._decide(desired, pivot):
            await self._delete_old(desired, pivot)
        if desired.intent is Intent.RUN:
            await self._hypervisor.resume(name, generation)

    async def _conclude(self, desired: Desired, pivot: DiskPivot) -> bool:
        """Delete the file that is not needed; return whether the pivot was made."""
        is_made = await self._decide(desired, pivot)
        done = PivotFacts(pivot=pivot, is_made=is_made, is_clean=True)
        if self._fence.facts(desired.vm_id).pivot == done:
            return is_made
        old, new = (PoolFile(pool=pivot.pool, name=name) for name in (pivot.old, pivot.new))
        if is_made:
            await self._disks.redefine(desired.domain_name, (old,), new)
            if not pivot.is_overlay and pivot.new in await self._hypervisor.volumes(pivot.pool):
                await self._delete_old(desired, pivot)
        elif new not in all_files(desired.vm_id, desired.spec, desired.disks):
            await self._hypervisor.delete_unused((new,), Caution.KNOWN)
        await self._fence.record_pivot(desired.vm_id, done)
        return is_made

    async def _delete_old(self, desired: Desired, pivot: DiskPivot) -> None:
        """Until the record has the result, the file's absence is the only proof for other nodes."""
        is_proof = desired.disks.pivot == pivot
        await self._hypervisor.delete_volume(pivot.pool, pivot.old, durable=is_proof)

    async def _decide(self, desired: Desired, pivot: DiskPivot) -> bool:
        """End a pivot, and persist whether it was made; the answer never changes."""
        facts = self._fence.facts(desired.vm_id).pivot
        if facts is not None and facts.pivot == pivot and facts.is_made is not None:
            return facts.is_made
        domain = await self._hypervisor.domain(desired.domain_name)
        if domain is not None and domain.power in RUNNING_POWERS:
            is_made = await self._end_copy(domain.name, domain.generation, pivot)
        else:
            wanted = wanted_disks(desired.vm_id, desired.spec, desired.disks)
            seen = (await self._disks.definitions(desired.domain_name, wanted)).persistent
            layers = [disk.layers[-1] for disk in (seen.disks if seen else ()) if disk.layers]
            defined = [layer.file.name for layer in layers if layer.file is not None]
            volumes = await self._disks.content(pivot.pool)
            if desired.intent is not Intent.REMOVE:
                _check_has_files(pivot, volumes)
            is_made = was_made(pivot, volumes, defined)
            is_flat = is_made and pivot.is_overlay and pivot.new not in volumes.below
            if is_flat and await self._disks.is_blank(pivot.pool, pivot.new):
                raise DiskMissing(f"pool {pivot.pool!r} lacks {pivot.old!r}")
        known = facts if facts is not None and facts.pivot == pivot else PivotFacts(pivot=pivot)
        await self._fence.record_pivot(desired.vm_id, replace(known, is_made=is_made))
        return is_made

    async def _end_copy(self, name: str, generation: int, pivot: DiskPivot) -> bool:
        """End a pivot's copy, to which libvirt may yet switch; return whether the guest has it.

        Until a leader has sent a pool, its files are known by their paths.
        """
        for disk in await self._disks.attached(name, generation):
            if PurePath(disk.files[-1]).name == pivot.old and not pivot.is_overlay:
                copy = await self._disks.copy_of(name, generation, disk.target)
                if copy is not None and PurePath(copy.file).name == pivot.new:
                    await self._disks.end_copy(name, generation, disk.target)
        # The first reading has waited for a call that libvirt was executing, but may predate it.
        attached = await self._disks.attached(name, generation)
        return any(PurePath(file).name == pivot.new for disk in attached for file in disk.files)

    async def _is_as_desired(self, desired: Desired) -> bool:
        domain = await self._hypervisor.domain(desired.domain_name)
        wanted = (_POWERS.get(desired.intent), desired.generation)
        return domain is not None and (domain.power, domain.generation) == wanted


def _has_left(desired: Desired, pivot: DiskPivot) -> bool:
    """Return whether a pivot is that of a volume which the VM no longer has."""
    volume = disk_of_file(pivot.new)
    return names_volume(pivot.new) and all(disk.volume != volume for disk in desired.spec.disks)


def _check_has_files(pivot: DiskPivot, volumes: PoolVolumes) -> None:
    if all(disk_of_file(name) != disk_of_file(pivot.old) for name in volumes.sizes_bytes):
        raise DiskMissing(f"pool {pivot.pool!r} has no file of disk {pivot.disk!r} here")


def was_made(pivot: DiskPivot, volumes: PoolVolumes, defined: Collection[str]) -> bool:
    """Return whether a stopped VM continues in a pivot's new file.

    ``defined`` are the top files in this node's definition of the domain. An overlay counts once it
    has its backing file: it is blank unless the guest has written to it. A migration may have
    flattened it since, if a restored backup repeats the pivot.
    """
    if pivot.new not in volumes.sizes_bytes:
        return False
    if pivot.is_overlay:
        return pivot.new in volumes.below or pivot.old not in volumes.sizes_bytes
    return pivot.old not in volumes.sizes_bytes or pivot.new in defined
