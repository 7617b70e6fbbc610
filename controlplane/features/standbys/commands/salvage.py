"""Makes protected volumes of the disks that a VM leaves on a lost node.

They have the minutes that the standby lacks, so only people delete them. A volume's own file is an
empty overlay over the old ones, which the node makes when it returns.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.resources.library import make_named
from controlplane.commands.resources.volumes import forget_volume
from controlplane.commands.tpm import retain_firmware
from controlplane.commands.transaction import Author, Transaction
from shared.derived.disk_merges import after_pivot
from shared.derived.vm_properties import all_files, change_of_file, disk_of_file, files_of
from shared.journals.standby_starts import Salvage, SalvagedOn
from shared.model import DiskSpec, Vm
from shared.parts.attachments import DiskState
from shared.records.volumes import Volume

BY = Author("leader")
_NAME_CHARS_MAX = 63


class _OldDisk(Struct, kw_only=True):
    """A disk's files in one pool, and with one key."""

    disk: DiskSpec
    key: str
    tops: list[str]
    files: set[str]


class NoteSalvaged(Struct, frozen=True, kw_only=True):
    """Records the files of a salvaged volume, which can be attached from now on.

    Without ``files`` its node finds none of them. The volume then waits on, since the pool may not
    be mounted yet, unless a person has deleted it, or its disk is in another pool.
    """

    volume_id: str
    files: tuple[str, ...]

    def decide(self, transaction: Transaction) -> None:
        volume = transaction.find(Volume, self.volume_id)
        if volume is None or volume.salvage is None or not volume.salvage.tops:
            return
        if not self.files:
            if volume.deleting or _is_in_other_pool(transaction, volume, volume.salvage):
                forget_volume(transaction, volume, BY)
            return
        others = tuple(file for file in volume.salvage.other_files if file not in self.files)
        salvage = replace(volume.salvage, tops=(), other_files=others)
        # No file that the volume gets later may have the number of one below it.
        change = max(map(change_of_file, self.files))
        transaction.put(
            replace(
                volume,
                files=self.files,
                salvage=salvage,
                change=change,
                updated_at=transaction.now,
                is_encrypted=bool(volume.key),
            )
        )
        transaction.event("volume.salvaged", volume.id, BY, tenant=volume.tenant, name=volume.name)


def salvage_disks(
    transaction: Transaction, vm: Vm, replaced: tuple[DiskSpec, ...], by: Author
) -> tuple[SalvagedOn, ...]:
    """Write a volume for each disk of a VM that a copy replaces, and return them.

    A disk whose removal its node has not reported gets one too: no other record names its files.
    """
    node_id = vm.status.node or ""
    firmware = retain_firmware(transaction, vm, "start from standby")
    made = []
    for old in _old_disks(vm, {(disk.name, disk.volume) for disk in replaced}):
        volume_id = transaction.new_id("volume")
        volume = Volume(
            id=volume_id,
            name=_free_name(transaction, vm, old.disk.name),
            tenant=vm.tenant,
            created_at=transaction.now,
            updated_at=transaction.now,
            size_gib=old.disk.size_gib,
            pool=old.disk.pool,
            node=node_id,
            files=(f"{volume_id}.qcow2",),
            protected=True,
            key=old.key,
            salvage=Salvage(
                vm=vm.id,
                domain_name=vm.domain_name,
                disk=old.disk.name,
                tops=tuple(old.tops),
                other_files=tuple(sorted(old.files)),
                firmware=firmware,
            ),
        )
        made.append(SalvagedOn(volume=make_named(transaction, volume, by), node=node_id))
    return tuple(made)


def _is_in_other_pool(transaction: Transaction, volume: Volume, salvage: Salvage) -> bool:
    """Return whether a disk that was changing its pool has been salvaged at its other end."""
    vm = transaction.find(Vm, salvage.vm)
    others = (transaction.find(Volume, each.volume) for each in vm.status.salvaged) if vm else ()
    return any(
        (each.created_at, each.salvage.disk) == (volume.created_at, salvage.disk)
        for each in others
        if each is not None and each.salvage is not None and not each.salvage.tops
    )


def _old_disks(vm: Vm, replaced: set[tuple[str, str | None]]) -> list[_OldDisk]:
    """Return what the node may have of disks; of one that was being moved, both ends."""
    found: dict[tuple[str, str, str], _OldDisk] = {}
    present = {disk.name for disk in vm.spec.disks}
    for disks, state in _states(vm):
        for disk in disks:
            is_removed = disk.volume is None and disk.name not in present
            if (disk.name, disk.volume) not in replaced and not is_removed:
                continue
            spec = replace(vm.spec, disks=(disk,))
            key = state.key_of(disk.name)
            old = found.setdefault(
                (disk.name, disk.pool, key), _OldDisk(disk=disk, key=key, tops=[], files=set())
            )
            top = files_of(vm.id, spec, state)[0].files[-1]
            old.tops += [] if top in old.tops else [top]
            old.files |= {file.name for file in all_files(vm.id, spec, state)}
    # The node may not have deleted these yet, such as the file of a restore that its loss ended.
    used = {(old.disk.pool, name) for old in found.values() for name in old.files}
    discarded = {(file.pool, file.name) for file in vm.disks.discarded} - used
    for old in found.values():
        own = (old.disk.pool, disk_of_file(old.tops[0]))
        old.files |= {name for pool, name in discarded if (pool, disk_of_file(name)) == own}
    return list(found.values())


def _states(vm: Vm) -> Iterator[tuple[tuple[DiskSpec, ...], DiskState]]:
    """Yield the disks that the VM's node may have made, those with the newest files first.

    The old file of a pivot to a copy is the newest for as long as it exists.
    """
    for disks, state in _recorded_states(vm):
        is_overlay = state.pivot is not None and state.pivot.is_overlay
        for is_made in (is_overlay, not is_overlay):
            yield disks, after_pivot(state, is_made=is_made)


def _recorded_states(vm: Vm) -> Iterator[tuple[tuple[DiskSpec, ...], DiskState]]:
    before = vm.disks_before
    if before is not None and before.refused is not None:
        yield before.disks, before.refused
    yield vm.spec.disks, vm.disks
    if before is not None and before.refused is None:
        yield before.disks, before.state


def _free_name(transaction: Transaction, vm: Vm, disk: str) -> str:
    """Return a name such as ``db-1-root-20260301-1200``."""
    moment = f"-{transaction.now:%Y%m%d-%H%M}"
    ends = itertools.chain((moment,), (f"{moment}-{number}" for number in itertools.count(2)))
    names = (f"{vm.name}-{disk}"[: _NAME_CHARS_MAX - len(end)] + end for end in ends)
    return next(name for name in names if transaction.by_name(Volume, name, vm.tenant) is None)
