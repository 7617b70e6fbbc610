"""Maps a MigrationOrder to this node's domain, relay name, end state and volumes."""

from __future__ import annotations

from msgspec.structs import replace

from agent.hypervisor.disk_plan import chain_of
from agent.hypervisor.disks import GuestDisks
from agent.hypervisor.port import Caution, Hypervisor, MigrationEnd
from agent.hypervisor.unrecorded_files import unrecorded_files
from shared.derived.vm_properties import (
    all_files,
    arrives_paused,
    files_of,
    files_of_disk,
    is_inherited,
    written_files,
)
from shared.journals.migration import EndState, MigrationStage
from shared.messages.protocol import Desired, MigrationOrder, MigrationRole
from shared.parts.attachments import PoolFile

# The destination reads the same domain state differently from the source.
AS_DESTINATION: dict[EndState, EndState] = {
    EndState.MOVING: EndState.INCOMING,
    EndState.AWAY: EndState.INCOMING,
}
_NEVER_CAME = (MigrationRole.DESTINATION, MigrationStage.CLEAN)


def relay_name(vm_id: str, generation: int) -> str:
    return f"{vm_id}.{generation}"


async def end_of(hypervisor: Hypervisor, desired: Desired, order: MigrationOrder) -> MigrationEnd:
    """Return the state of this end; ABSENT if the domain has another generation than the order.

    A node that the VM leaves must have none of any generation: the VM may start elsewhere then.
    """
    ours = order.source_generation if order.role is MigrationRole.SOURCE else order.generation
    end = await hypervisor.migration_end(desired.domain_name)
    if end is not None and end.generation != ours and order.stage is MigrationStage.FINALIZE:
        domain = await hypervisor.domain(desired.domain_name)
        if domain is not None and domain.vm_id == desired.vm_id:
            end = replace(end, generation=ours)
    if end is None or end.generation != ours:
        return MigrationEnd(generation=ours, state=EndState.ABSENT)
    if order.role is MigrationRole.SOURCE:
        came_to_an_end = end.state is EndState.NEVER_RAN  # after an earlier arrival
        return replace(end, state=EndState.DOWN) if came_to_an_end else end
    if end.state is EndState.HELD:
        # libvirt reports the same state for a guest that has run already and was paused since.
        waits = arrives_paused(desired.spec)
        return replace(end, state=EndState.READY if waits else EndState.RUNNING)
    return replace(end, state=AS_DESTINATION.get(end.state, end.state))


def may_have_written(desired: Desired, file: PoolFile) -> bool:
    """Return whether a VM's guest may have written to a volume of this node."""
    order = desired.migration
    if order is not None and (order.role, order.stage) == _NEVER_CAME:
        return False
    has_run = desired.permitted or desired.has_run
    return has_run and file in all_files(desired.vm_id, desired.spec, desired.disks)


def copied_volumes(desired: Desired, order: MigrationOrder) -> list[tuple[str, str, str, int]]:
    """Return disk, pool, name and size in GiB of each volume whose content is copied."""
    written = written_files(desired.vm_id, desired.spec, desired.disks)
    return [
        (disk.name, file.pool, file.name, disk.size_gib)
        for disk, file in zip(desired.spec.disks, written, strict=True)
        if disk.name in order.copied
    ]


async def files_here(
    hypervisor: Hypervisor, desired: Desired, order: MigrationOrder
) -> list[tuple[str, str]]:
    """Return pool and name of all files here that belong to the copied disks.

    It finds them by name, since the backing files of a disk may have been merged elsewhere since.
    The lowest files of a disk that came from a standby, or was salvaged, have other names.
    """
    found = []
    chains = [*files_of(desired.vm_id, desired.spec, desired.disks)]
    chains += [each for snapshot in desired.disks.snapshots for each in snapshot.files]
    written = written_files(desired.vm_id, desired.spec, desired.disks)
    for disk, file in zip(desired.spec.disks, written, strict=True):
        if disk.name in order.copied:
            here = await hypervisor.volumes(file.pool)
            ours = files_of_disk(here, desired.vm_id, disk, file.name)
            recorded = {name for chain in chains if chain.disk == disk.name for name in chain.files}
            found += [(file.pool, name) for name in here if name in ours or name in recorded]
    return found


async def delete_copies(
    hypervisor: Hypervisor, desired: Desired, order: MigrationOrder, disks: GuestDisks | None = None
) -> None:
    """Delete this end's files of the copied disks, backing files too.

    With ``disks`` also those that only the files' own headers name: the record of a VM that has
    moved as one file has no others. Files whose record a cluster restore has lost stay.
    """
    if order.memory:
        from agent.storage.memory_snapshots import MemorySnapshots

        await MemorySnapshots(hypervisor).delete(order.memory)
    here = await files_here(hypervisor, desired, order)
    files = [PoolFile(pool=pool, name=name) for pool, name in here]
    if disks is not None and not desired.adopted:
        retained = await unrecorded_files(disks, desired, files)
        files = [file for file in files if file not in retained]
        # The lowest first: after an interruption the others still lead to what is left.
        files = list(dict.fromkeys([*await _inherited_files(disks, files), *files]))
    # Files of a VM of our own would be in its way when it comes back.
    caution = Caution.ALL_POOLS if desired.adopted else Caution.KNOWN
    await hypervisor.delete_unused(files, caution, vm_id=desired.vm_id)


async def _inherited_files(disks: GuestDisks, files: list[PoolFile]) -> list[PoolFile]:
    """Return the files below these that came from a standby or were salvaged, lowest first."""
    pools = {pool: await disks.content(pool) for pool in sorted({file.pool for file in files})}
    below = [
        PoolFile(pool=file.pool, name=name)
        for file in files
        for name in chain_of(file.name, pools[file.pool])
        if is_inherited(name, file.name)
    ]
    # A copy that was merged just now is in no chain, and would keep the file below it.
    merged = [
        copy
        for file in below
        for name, lower in sorted(pools[file.pool].below.items())
        if lower == file.name and name.startswith("standby-series-")
        if (copy := PoolFile(pool=file.pool, name=name)) not in below
    ]
    return [*merged, *below]
