"""Lets disks that read from a vault what they lack follow into complete local files.

A VM that was started from its backup writes to an overlay, the old file, of what the vault offers.
The new file, which the record names first, gets a copy of all that the guest sees, while it runs.
Then the guest is paused for a moment, in which both files are equal, and goes on in the new one. An
entry in the fence, written before the guest resumes, says that the new file is the newest one:
without it the old file is, or both are. So no crash of the agent, of libvirtd or of the node leaves
it open which file has the guest's latest data.

A disk that moves to another pool switches in the same way (``disk_moves.py``).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial

from msgspec import Struct

from agent.fence import Fence
from agent.hypervisor.disk_plan import AttachedDisk, FollowedDisk, followed_disks, wanted_disks
from agent.hypervisor.disks import CopyNeedsStop, GuestDisks
from agent.hypervisor.port import Caution, Hypervisor
from agent.hypervisor.restores import DiskRestores, short_name
from agent.relay.port import VaultExports
from agent.storage.disk_copy import check_capacity, copy_disk, prepare_capacity
from shared.derived.problems import problem_of
from shared.derived.vm_properties import change_of_file, disk_of_file, own_files, written_files
from shared.errors import HypervisorError, HypervisorUnavailable
from shared.messages.protocol import Desired
from shared.model import ObservedPower, Problem
from shared.parts.attachments import PoolFile

log = logging.getLogger(__name__)

# The guest stands still while the last of its own writes are copied: a second with a slow disk.
SWITCH_BYTES_MAX = 64 * 1024 * 1024
# A copy that ends early, since its vault is away, begins again no more often.
COPY_PERIOD_S = 10.0


class Progress(Struct, frozen=True, kw_only=True):
    """``problem`` is why the disks do not follow now."""

    done_bytes: int = 0
    total_bytes: int = 0
    problem: Problem | None = None


class DiskFollowing:
    """``wake(vm_id)`` reconciles a VM again."""

    def __init__(
        self,
        hypervisor: Hypervisor,
        disks: GuestDisks,
        restores: DiskRestores,
        exports: VaultExports,
        fence: Fence,
        wake: Callable[[str], None],
    ) -> None:
        self._hypervisor = hypervisor
        self._disks = disks
        self._restores = restores
        self._exports = exports
        self._fence = fence
        self._wake = wake
        self._copied: dict[str, dict[str, tuple[int, int]]] = {}  # by VM and disk
        self._problems: dict[str, Problem] = {}
        self._started_s: dict[PoolFile, float] = {}  # by the new file
        self._need_stop: dict[PoolFile, str] = {}  # why, by the new file
        self._offline_copies: dict[str, asyncio.Task[None]] = {}

    def is_complete(self, vm_id: str, old: PoolFile) -> bool:
        """Return whether the disk of a lazily fetched file has followed into a complete one."""
        return any(
            disk_of_file(name) == disk_of_file(old.name)
            and change_of_file(name) > change_of_file(old.name)
            for name in self._fence.facts(vm_id).complete_files
        )

    def progress(self, vm_id: str) -> Progress:
        copied = self._copied.get(vm_id, {}).values()
        return Progress(
            done_bytes=sum(done for done, _ in copied),
            total_bytes=sum(total for _, total in copied),
            problem=self._problems.get(vm_id),
        )

    async def close(self) -> None:
        """Stop copying; no offline copy outlives this."""
        for vm_id in list(self._offline_copies):
            await self.forget(vm_id)

    async def end(self, desired: Desired) -> None:
        """Stop working on a VM's disks, before they are deleted, and end their relays."""
        await self.forget(desired.vm_id)
        if desired.disks.lazy:
            for file in own_files(desired.vm_id, desired.spec, desired.disks):
                await self._exports.close(short_name(file))

    async def forget(self, vm_id: str) -> None:
        """Stop working on a VM's disks."""
        self._copied.pop(vm_id, None)
        self._problems.pop(vm_id, None)
        copying = self._offline_copies.pop(vm_id, None)
        if copying is not None:
            copying.cancel()
            await asyncio.gather(copying, return_exceptions=True)

    async def prepare(self, desired: Desired) -> bool:
        """Return whether a VM's guest can start now: what its disks lack is within reach.

        If the last change gives a disk a complete file, this copies all of it first. A vault that
        does not answer is tried again when the VM is next reconciled.
        """
        if not desired.disks.lazy:
            return True
        try:
            if not await self.follow(desired, runs=False):
                return False
        except HypervisorUnavailable:
            raise
        except HypervisorError as error:
            log.warning("%s: its start is waiting for its disks: %s", desired.name, error)
            return False
        written = written_files(desired.vm_id, desired.spec, desired.disks)
        return all(
            self.is_complete_name(desired.vm_id, file.name)
            or self._exports.is_open(short_name(file))
            for disk, file in zip(desired.spec.disks, written, strict=True)
            if disk.name in desired.disks.lazy
        )

    def is_complete_name(self, vm_id: str, name: str) -> bool:
        """Return whether a file is recorded as complete."""
        return name in self._fence.facts(vm_id).complete_files

    async def follow(self, desired: Desired, *, runs: bool) -> bool:
        """Bring the disks that the last change gives a complete file closer to it.

        Returns False while there is more to do. Raises HypervisorError for what has to be tried
        again.
        """
        follow = self._follow_running if runs else self._follow_offline
        try:
            for each in self._left(desired):
                if not await follow(desired, each):
                    return False
        except HypervisorError as error:
            self._problems[desired.vm_id] = problem_of(error)
            raise
        self._problems.pop(desired.vm_id, None)
        return True

    async def before_resume(self, desired: Desired) -> None:
        """Record to which files a paused guest writes, before it writes anything more.

        An agent may have died after the guest's switch to a new file. A switch that it had asked
        for may also still wait in libvirt, and must not happen any more once the guest runs.
        """
        for each in self._left(desired):
            here = await self._attached(desired, each)
            if here is not None and here.files[-1] == each.old.name and here.busy:
                await self._disks.end_copy(desired.domain_name, desired.generation, here.target)
                self._started_s.pop(each.new, None)  # it has not failed
                here = await self._attached(desired, each)
            if here is not None and here.files[-1] == each.new.name:
                await self._fence.record_complete_file(desired.vm_id, each.new.name)

    def _left(self, desired: Desired) -> tuple[FollowedDisk, ...]:
        """Return the disks that have not followed yet."""
        wanted = wanted_disks(desired.vm_id, desired.spec, desired.disks)
        return tuple(
            disk
            for disk in followed_disks(wanted, desired.disks)
            if not self.is_complete_name(desired.vm_id, disk.new.name)
        )

    async def _follow_running(self, desired: Desired, each: FollowedDisk) -> bool:
        vm_id, name, generation = desired.vm_id, desired.domain_name, desired.generation
        here = await self._attached(desired, each)
        if here is None:
            raise HypervisorError(
                f"the guest writes neither to {each.old.name!r} nor to {each.new.name!r}: another "
                "tool has changed its disks"
            )
        if here.files[-1] == each.new.name:
            await self._fence.record_complete_file(vm_id, each.new.name)
            return True
        copy = await self._disks.copy_of(name, generation, here.target)
        if copy is None:
            if here.busy:
                raise HypervisorError(f"another job is running on disk {here.target}")
            if not self._exports.is_open(short_name(each.old)):
                return False  # the leader's next order opens it
            if each.new in self._need_stop:
                # Otherwise the guest would stand still again, for nothing.
                raise CopyNeedsStop(self._need_stop[each.new])
            now_s = asyncio.get_running_loop().time()
            if now_s < self._started_s.get(each.new, -COPY_PERIOD_S) + COPY_PERIOD_S:
                raise HypervisorError(
                    f"the copy of disk {here.target} ended early, and will be retried soon: check "
                    "whether the vault of the VM's backup can be reached, and read QEMU's log"
                )
            await self._free_space(each.new)
            self._started_s[each.new] = now_s
            log.info("%s: disk %s is being copied while the guest runs", desired.name, here.target)
            try:
                await self._disks.begin_copy(name, generation, here.target, each.new)
            except CopyNeedsStop as error:
                self._need_stop[each.new] = str(error)
                raise
            return False
        if copy.file != each.new.name:
            raise HypervisorError(f"another tool is copying disk {here.target} to {copy.file}")
        self._note(vm_id, each, copy.done_bytes, copy.total_bytes)
        if not copy.has_all or copy.total_bytes - copy.done_bytes > SWITCH_BYTES_MAX:
            try:
                await check_capacity(self._restores, each.new.pool, keep_free=False)
            except HypervisorUnavailable:
                raise
            except HypervisorError:
                await self._disks.end_copy(name, generation, here.target)
                await self._hypervisor.delete_unused((each.new,), Caution.KNOWN)
                raise
            return False
        await self.switch(desired, here.target, each.new)
        if not self.is_complete_name(vm_id, each.new.name):
            return False
        self._started_s.pop(each.new, None)
        return True

    async def has_copy(self, file: PoolFile) -> bool:
        """Return whether a finished copy exists: libvirt may execute a dead agent's deletion late.

        Raises HypervisorUnavailable.
        """
        try:
            content = await self._disks.content(file.pool, [file.name])
        except HypervisorUnavailable:
            raise
        except HypervisorError as error:
            log.warning("the copy %s cannot be checked: %s", file.name, error)
            return False
        return file.name in content.sizes_bytes

    async def switch(self, desired: Desired, target: str, new: PoolFile) -> None:
        """Let a guest go on in the copy of its disk, which is recorded before it writes there.

        If libvirt does not answer, the guest stays paused: it is resumed like any guest that should
        run, after ``before_resume``.
        """
        if not await self.has_copy(new):
            await self.before_resume(desired)  # This ends the job.
            return
        name, generation = desired.domain_name, desired.generation
        domain = await self._hypervisor.domain(name)
        runs = domain is not None and domain.power is ObservedPower.RUNNING
        if runs:
            await self._hypervisor.pause(name, generation)
        try:
            await self._disks.switch_to_copy(name, generation, target)
        except HypervisorUnavailable:
            raise
        except HypervisorError as error:
            log.warning(
                "%s: the background copy of disk %s is delayed: %s", desired.name, target, error
            )
        await self.before_resume(desired)
        if runs:
            await self._hypervisor.resume(name, generation)

    async def _follow_offline(self, desired: Desired, each: FollowedDisk) -> bool:
        """Copy a disk that no guest uses, in the background."""
        vm_id = desired.vm_id
        copying = self._offline_copies.get(vm_id)
        if copying is not None:
            if copying.done():
                del self._offline_copies[vm_id]
                copying.result()  # raises what went wrong
            return self.is_complete_name(vm_id, each.new.name)
        if await self.was_switched(desired, each) or await self._is_only_file(each):
            await self._fence.record_complete_file(vm_id, each.new.name)
            return True
        if self._exports.is_open(short_name(each.old)):
            self._offline_copies[vm_id] = asyncio.create_task(self._copy_offline(vm_id, each))
        return False

    async def was_switched(self, desired: Desired, each: FollowedDisk) -> bool:
        """Return whether the domain's definition names the new file, as libvirt writes it after the
        switch.
        """
        wanted = wanted_disks(desired.vm_id, desired.spec, desired.disks)
        seen = await self._disks.definitions(desired.domain_name, wanted)
        disks = () if seen.persistent is None else seen.persistent.disks
        return any(disk.layers and disk.layers[-1].file == each.new for disk in disks)

    async def _is_only_file(self, each: FollowedDisk) -> bool:
        """Return whether the old file is gone, which happens only once the new one is complete.

        A restored control plane may ask for the copy again, on a node that never made it.
        """
        content = await self._disks.content(each.new.pool, [each.old.name, each.new.name])
        return each.new.name in content.sizes_bytes and each.old.name not in content.sizes_bytes

    async def _copy_offline(self, vm_id: str, each: FollowedDisk) -> None:
        try:
            await self._restores.end_leftover(each.new)
            await self._free_space(each.new)
            note = partial(self._note, vm_id, each)
            await copy_disk(
                self._restores, each.old, each.new, each.disk.size_gib, note, keep_free=False
            )
            await self._fence.record_complete_file(vm_id, each.new.name)
            self._need_stop.pop(each.new, None)
        finally:
            self._wake(vm_id)

    async def _free_space(self, new: PoolFile) -> None:
        """Delete what an earlier attempt has left of the new file; no guest has written to it."""
        await prepare_capacity(self._restores, new.pool, keep_free=False)
        retained = await self._hypervisor.delete_unused((new,), Caution.KNOWN)
        if retained:
            raise HypervisorError(f"a partial copy is in use: {retained[0]}")

    async def _attached(self, desired: Desired, each: FollowedDisk) -> AttachedDisk | None:
        """Return the disk of a running guest that is in its old or in its new file."""
        disks = await self._disks.attached(desired.domain_name, desired.generation)
        names = (each.old.name, each.new.name)
        return next((disk for disk in disks if disk.files[-1] in names), None)

    def _note(self, vm_id: str, each: FollowedDisk, done_bytes: int, total_bytes: int) -> None:
        self._copied.setdefault(vm_id, {})[each.disk.name] = (done_bytes, total_bytes)
