"""Tracks *drift*: what other tools have changed in the domains and disks of this node's VMs.

``agent/drift/guard.py`` compares a domain with the VM's record. This module caches each VM's last
result for the reports, and merges foreign files on request. A *foreign file* is a file of another
tool that holds a disk's latest data, such as the overlay of an external snapshot. The fence stores
these files, because the domain that names them may be undefined later.
"""

from __future__ import annotations

import asyncio
import logging

from msgspec.structs import replace

from agent.drift.comparison import is_file
from agent.drift.differences import REDEFINED
from agent.drift.guard import Drift, DriftGuard, check
from agent.fence import Fence
from agent.hypervisor.disk_plan import (
    newer_file,
)
from agent.hypervisor.disks import GuestDisks, read_pools
from agent.hypervisor.port import Hypervisor
from agent.storage.disk_obstacles import merged_by_others
from shared.derived.vm_properties import disk_of_file
from shared.errors import (
    DiskElsewhere,
    FieldError,
    HypervisorError,
    HypervisorUnavailable,
    PoolSilent,
)
from shared.messages.protocol import Desired
from shared.parts.attachments import PoolFile

log = logging.getLogger("agent.storage.disk_changes")

# An adopted domain that somebody undefines is redefined at once. The incident is reported for this
# long, so that an operator notices.
REDEFINITION_SHOWN_S = 600.0


class DriftTracker:
    def __init__(self, hypervisor: Hypervisor, disks: GuestDisks, fence: Fence) -> None:
        self._hypervisor = hypervisor
        self._disks = disks
        self._fence = fence
        self._guard = DriftGuard(disks, fence)
        self._drifts: dict[str, Drift] = {}
        # Foreign overlays on the VMs' own files, by VM and disk.
        self._elsewhere: dict[str, dict[str, PoolFile]] = {}
        # By VM: the number of the last merge request, and the disks whose merge has started.
        self._merges: dict[str, tuple[int, frozenset[str]]] = {}
        # By adopted VM: until when the redefinition of its domain is reported.
        self._redefined_until_s: dict[str, float] = {}

    def forget(self, vm_id: str) -> None:
        self._drifts.pop(vm_id, None)
        self._elsewhere.pop(vm_id, None)
        self._merges.pop(vm_id, None)
        self._redefined_until_s.pop(vm_id, None)

    def elsewhere(self, vm_id: str) -> dict[str, PoolFile]:
        """Return the foreign files that a VM's definition has to name, by disk.

        The last ``compare_for_start`` or ``check_running`` has found them.
        """
        return self._elsewhere.get(vm_id, {})

    def differences(self, vm_id: str) -> tuple[FieldError, ...] | None:
        """Return the differences that the last comparison of the VM's domain found."""
        reported, gone = self._drifts.get(vm_id, Drift()).differences, self.late_detached(vm_id)
        return reported and tuple(
            difference for difference in reported if difference.pointer not in gone
        )

    def late_detached(self, vm_id: str) -> tuple[str, ...]:
        """Return the disks that a guest released after the detach had timed out."""
        asked = self._fence.facts(vm_id).asked_for
        missing = self._drifts.get(vm_id, Drift()).missing
        return tuple(disk.name for disk in missing if disk_of_file(disk.files[-1]) in asked)

    def files(self, vm_id: str) -> tuple[tuple[str, ...], ...]:
        """Return the backing chains of disks whose guest writes to another file than recorded."""
        return self._drifts.get(vm_id, Drift()).files

    def record(self, vm_id: str, drift: Drift) -> None:
        self._drifts[vm_id] = drift

    def record_redefinition(self, vm_id: str) -> None:
        """Report for a while that an adopted domain was undefined, and is defined again."""
        now_s = asyncio.get_running_loop().time()
        self._redefined_until_s[vm_id] = now_s + REDEFINITION_SHOWN_S

    def record_blocked_start(self, vm_id: str, error: DiskElsewhere) -> None:
        """Record why a VM cannot start, unless its record is about to be updated."""
        if not self.files(vm_id):
            self._drifts[vm_id] = Drift(differences=(FieldError("", error.code, str(error)),))

    async def compare(self, desired: Desired) -> None:
        """Compare a domain with the VM's record, unless a change of the disks is in progress."""
        if desired.adopted:
            self._drifts[desired.vm_id] = Drift(differences=self._of_adopted(desired.vm_id))
            return
        if desired.disks_change:
            # The cached result refers to the record before the change: retain only its differences.
            known = self._drifts.get(desired.vm_id, Drift())
            self._drifts[desired.vm_id] = Drift(differences=known.differences)
            return
        try:
            await self.compare_or_raise(desired)
        except PoolSilent as error:
            log.info("%s: the comparison of its domain is postponed: %s", desired.name, error)
        except HypervisorUnavailable:
            raise
        except HypervisorError as error:
            log.warning("%s: the comparison of its domain failed: %s", desired.name, error)

    async def compare_or_raise(self, desired: Desired) -> None:
        """Compare a managed VM whose disks are not being changed. Raises HypervisorError."""
        drift = await self._guard.compare(desired)
        if drift.foreign_files is None and await self._may_be_elsewhere(desired.vm_id):
            # None leaves the reported differences in force. If they were cleared, the VM could
            # start on another node, without the foreign file.
            drift = replace(drift, differences=None)
        self._drifts[desired.vm_id] = drift
        if drift.runs:
            await self._fence.remember_run(desired.vm_id, desired.disks.change)
        if drift.foreign_files is not None:
            # Only for regular files can the agent check later whether they still exist.
            files = (foreign for foreign in drift.foreign_files if is_file(foreign.last))
            await self._fence.remember_foreign_files(desired.vm_id, tuple(files))

    async def compare_for_start(self, desired: Desired) -> Drift:
        """Find the files with which a stopped VM has to start. Raises DiskElsewhere.

        The result has ``files`` if the guest last wrote to other files of its own than the recorded
        ones. They are reported only after the caller has passed the result to ``record``.
        """
        known = self._drifts.get(desired.vm_id, Drift())
        self._drifts[desired.vm_id] = Drift(differences=known.differences)
        await self._fence.ask_for_disks(desired.vm_id, ())  # a stopped guest releases no disk
        known_files = self._fence.facts(desired.vm_id).foreign_files
        self._elsewhere.pop(desired.vm_id, None)
        self._elsewhere[desired.vm_id] = await self._guard.check_start(desired, known_files)
        files = await self._guard.merged(desired) or await self._guard.lost_overlays(desired)
        return Drift(differences=known.differences, files=files)

    async def check_running(self, desired: Desired) -> None:
        """Raise DiskElsewhere if a running guest uses files that no new definition would name."""
        drift = await self._guard.compare(desired)
        found = drift.foreign_files or ()
        check(desired, tuple(foreign for foreign in found if foreign.file is None), runs=True)
        self._elsewhere[desired.vm_id] = {
            foreign.disk: foreign.file for foreign in found if foreign.file is not None
        }
        if drift.files:
            raise DiskElsewhere(merged_by_others(drift.files))

    async def check_newest(self, desired: Desired) -> None:
        """Raise HypervisorError if an unrecorded overlay may hold a disk's latest data."""
        pools = await read_pools(self._disks, desired)
        wanted = await self._guard.unconfirmed_disks(desired)
        if newer := newer_file(wanted, pools, desired.disks.discarded):
            raise HypervisorError(
                f"volume {newer.name!r} in pool {newer.pool!r} is an overlay of the file that the "
                "VM would start with, and is not in its record. After a restore of the cluster it "
                "has the guest's latest data: merge it into its backing file (qemu-img commit). If "
                "another tool merged it already (event vm.files_merged_outside), it is too old: "
                "do not merge it. Then move it away, and start the VM. For a detached volume, "
                "novacron volume recover records such a file instead"
            )

    async def check_move(self, desired: Desired) -> tuple[FieldError, ...]:
        """Return the changes by other tools that prevent a running domain from moving."""
        pools = (await self._hypervisor.facts()).pools
        return await self._guard.check_move(desired, {pool.name for pool in pools if pool.shared})

    async def merge_others(self, desired: Desired) -> bool:
        """Merge foreign overlays into a running guest's own files; return False until done.

        Raises HypervisorError.
        """
        found = await self._guard.foreign_files(desired, runs=True)
        check(desired, tuple(foreign for foreign in found if not foreign.over), runs=True)
        assert desired.request is not None, "only a request merges them"
        number, started = self._merges.get(desired.vm_id, (0, frozenset()))
        if number != desired.request.number:
            started = frozenset()
        for foreign in found:
            begins = foreign.target not in started
            await self._disks.merge_down(
                desired.domain_name, desired.generation, foreign.target, foreign.ours, begins=begins
            )
            started |= {foreign.target}
            self._merges[desired.vm_id] = (desired.request.number, started)
        return not found

    async def before_resume(self, desired: Desired) -> None:
        """Abort the merges of foreign overlays that could miss a paused guest's next writes."""
        await self._disks.end_early_merges(desired.domain_name, desired.generation)
        self._merges.pop(desired.vm_id, None)

    def _of_adopted(self, vm_id: str) -> tuple[FieldError, ...]:
        """Return the differences of an adopted domain, which keeps its own definition."""
        until_s = self._redefined_until_s.get(vm_id)
        if until_s is None or asyncio.get_running_loop().time() > until_s:
            return ()
        return (FieldError("", "undefined", REDEFINED),)

    async def _may_be_elsewhere(self, vm_id: str) -> bool:
        """Return whether a foreign file that last held one of the VM's disks may still exist."""
        for foreign in self._fence.facts(vm_id).foreign_files:
            if await self._disks.may_exist(foreign.last):
                return True
        return False
