"""Repairs the backing chains in which a merge was interrupted just as it ended.

QEMU ends a block commit by naming the lower file in the overlay's header, and flushes the lower
file only afterwards. If it dies in between, the header skips the upper file, whose data the lower
file may still lack.

A file is deleted as merged only after its QEMU has finished the job. So while a recorded file
exists, it counts: once no guest runs, the header names it again, and the merge is repeated. That is
harmless after a complete merge too, since the upper file hides every cluster that was changed. It
takes no state but the record and the files, so it works after any crash and on any node.

Only the holder of the VM's lock repairs, since it also deletes merged files. Other readers wait.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator

from agent.disk_precedence import Precedence
from agent.hypervisor.disk_plan import PoolVolumes, SkippedFile, chain_of
from agent.hypervisor.disks import GuestDisks, read_near
from shared.derived.disk_merges import has_mergeable_files
from shared.errors import PoolAtWork
from shared.messages.protocol import Desired
from shared.model import VmSpec
from shared.parts.attachments import DiskState, PoolFile

log = logging.getLogger(__name__)


class ChainRepairs:
    def __init__(self, disks: GuestDisks, precedence: Precedence) -> None:
        self._disks = disks
        self._precedence = precedence

    async def repair(
        self, desired: Desired, *, only_disk: str = "", finished: Collection[str] = ()
    ) -> None:
        """Repair the disks of a stopped VM, or one that its guest has yet to get.

        ``finished`` are files whose merge this agent has seen to finish. Raises HypervisorError.
        """
        for skipped in await _find(self._disks, desired.spec, desired.disks, only_disk):
            if skipped.name in finished:
                continue
            message = "%s: the merge of %s may be incomplete, so %s gets it back as backing file"
            log.warning(message, desired.name, skipped.name, skipped.overlay)
            # This also waits until a new agent has ended all helpers, which would end this one.
            await self._precedence.interrupt(desired.vm_id, "its disk files are being repaired")
            await self._disks.relink(desired.domain_name, skipped)


async def check_chains(disks: GuestDisks, spec: VmSpec, state: DiskState) -> None:
    """Raise PoolAtWork until the disks of a stopped VM are repaired."""
    if has_mergeable_files(state) and (found := await _find(disks, spec, state)):
        raise PoolAtWork(f"the interrupted merge of volume {found[0].name!r} is being repaired")


def skipped_files(pool: str, chain: tuple[str, ...], volumes: PoolVolumes) -> Iterator[SkippedFile]:
    """Yield the files of a recorded chain that exist, and that their overlay's header skips."""
    for number in range(1, len(chain) - 1):
        name, overlay = chain[number : number + 2]
        lower = volumes.below.get(overlay)
        if lower in chain[:number] and lower in chain_of(name, volumes):
            yield SkippedFile(pool=pool, name=name, overlay=overlay, top=chain[-1])


async def _find(
    disks: GuestDisks, spec: VmSpec, state: DiskState, only_disk: str = ""
) -> list[SkippedFile]:
    """Return the skipped files of a VM's disks and snapshots."""
    pool_of = {disk.name: disk.pool for disk in spec.disks if only_disk in ("", disk.name)}
    recorded = (*state.files, *(files for saved in state.snapshots for files in saved.files))
    chains = [
        (pool_of[chain.disk], chain.files)
        for chain in recorded
        if len(chain.files) > 2 and chain.disk in pool_of
    ]
    files = {PoolFile(pool=pool, name=name) for pool, chain in chains for name in chain}
    pools = await read_near(disks, files)
    found: dict[tuple[str, str], SkippedFile] = {}
    for pool, chain in chains:
        for skipped in skipped_files(pool, chain, pools[pool]):
            found.setdefault((pool, skipped.overlay), skipped)
    return list(found.values())
