"""Changes a VM's disks during its lifetime: grow, attach, detach, CDs.

The record holds the desired disks and the number of the change. The VM's node applies it, whether
the guest runs or not, and reports the number. A change that fails is rolled back: the record
returns to the earlier disks, and the node restores those. There is one change at a time.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.deleted.freed_volumes import free_volumes
from controlplane.commands.memory.saving import with_written_memory
from controlplane.commands.network.vm_allocation import cdrom_of
from controlplane.commands.operations import (
    ATTACH,
    DETACH,
    EJECT_CD,
    GROW_DISK,
    INSERT_CD,
    open_operation,
    put_vm,
    record_done,
)
from controlplane.commands.reservations import check_volume_unreserved, holder_name
from controlplane.commands.resources.disk_keys import key_for_new_disk
from controlplane.commands.schedule_marks import with_refused_snapshot
from controlplane.commands.shared_objects import Records
from controlplane.commands.tpm import replace_firmware, undo_replacement
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL, IMAGES_LEVEL, require_level
from controlplane.commands.vm.moved_disks import with_made_move, with_refused_move
from shared.derived.ceph_images import ceph_pools_of
from shared.derived.disk_claims import backup_tie
from shared.derived.live_changes import plug_tie
from shared.derived.maintenance import work_ban
from shared.derived.snapshot_freezes import without_freeze
from shared.derived.snapshot_memory import discarded_memory, with_outdated_memory
from shared.derived.vm_properties import (
    all_files,
    data_elsewhere,
    disk_of_file,
    disks_change,
    files_of,
    migration_of,
    next_file,
    present_origins,
    reverts_disks,
    unknown_node,
)
from shared.errors import (
    DiskMissing,
    FieldError,
    NameTaken,
    NotFound,
    StateConflict,
    ValidationFailed,
)
from shared.messages.protocol import VmReport
from shared.model import AttemptState, DisksBefore, DiskSpec, Node, Operation, Power, Vm
from shared.parts.attachments import DiskFiles, DiskState, PoolFile, UnconfirmedTop
from shared.parts.restores import NUMBERS_PER_S
from shared.parts.spec_parts import CDROMS_MAX, Cdrom
from shared.parts.tpm import EncryptedFirmware
from shared.records.pools import Pool
from shared.records.volumes import Volume

# As many disks as a spec may have.
DISKS_MAX = 16


class GrowDisk(Struct, frozen=True, kw_only=True, tag="grow_disk"):
    """Returns the operation's id. Raises NotFound, ValidationFailed, StateConflict.

    The guest grows its own file system: cloud-init does so at the next boot.
    """

    vm_id: str
    disk: str
    size_gib: int
    by: Author

    def decide(self, transaction: Transaction) -> str:
        vm = changeable(transaction, self.vm_id)
        disk = disk_of(vm, self.disk)
        if self.size_gib <= disk.size_gib:
            message = f"must be larger than the current {disk.size_gib} GiB: disks cannot shrink"
            raise ValidationFailed((FieldError("/size_gib", "too_small", message),))
        grown = replace(disk, size_gib=self.size_gib)
        disks = tuple(grown if each is disk else each for each in vm.spec.disks)
        update_volumes(transaction, (grown,))
        state = vm.disks
        may_run = is_running(vm) or (vm.status.has_run and vm.spec.power is not Power.STOPPED)
        if may_run and ceph_pools_of(transaction.all_of(Pool), (disk,)):
            # An open RBD image cannot be resized, so the guest continues in a larger one.
            overlay = next_file(vm.id, disk, state.change + 1)
            files = tuple(
                replace(chain, files=(*chain.files, overlay)) if chain.disk == disk.name else chain
                for chain in files_of(vm.id, vm.spec, state)
            )
            state = replace(state, files=files)
        return change_disks(transaction, vm, GROW_DISK, self.by, disks, state)


class AttachVolume(Struct, frozen=True, kw_only=True, tag="attach_volume"):
    """Returns the operation's id. Raises NotFound, NameTaken, StateConflict."""

    vm_id: str
    volume_id: str
    disk: str
    by: Author
    accept_outdated: bool = False

    def decide(self, transaction: Transaction) -> str:
        vm = changeable(transaction, self.vm_id)
        volume = transaction.find(Volume, self.volume_id)
        if volume is None or volume.deleting:
            raise NotFound(f"there is no volume {self.volume_id}")
        if volume.restore:
            raise StateConflict(_why_unrestored(transaction, volume))
        if volume.salvage is not None and volume.salvage.tops:
            raise StateConflict(
                f"the node of volume {volume.name!r} was lost, and has not come back online yet"
            )
        if volume.vm is None and volume.pivot is not None:
            raise StateConflict(
                f"volume {volume.name!r} left its last VM during a merge of its files, and no node "
                "has checked them yet: try again when a node that has them is online"
            )
        if volume.vm is not None:
            holder = holder_name(transaction, volume.tenant, volume.vm)
            raise StateConflict(
                f"volume {volume.name!r} is already attached to {holder}: detach it first "
                f"(novacron volume detach {volume.name})"
            )
        check_volume_unreserved(transaction, volume.id, volume.name)
        if volume.outdated and not self.accept_outdated:
            raise StateConflict(
                f"volume {volume.name!r} may lack its newest data, since another tool had changed "
                f"the disks of its deleted VM ({volume.outdated}): have an administrator copy that "
                "data back, or accept its loss (docs/undelete.md), and then run novacron volume "
                f"attach {volume.name} {vm.name} --accept-outdated"
            )
        if any(disk.name == self.disk for disk in vm.spec.disks):
            raise NameTaken(f"{vm.name!r} already has a disk {self.disk!r}")
        if len(vm.spec.disks) >= DISKS_MAX:
            raise StateConflict(f"{vm.name!r} has {DISKS_MAX} disks, the maximum")
        _check_node(transaction, vm, volume)
        disk = DiskSpec(
            name=self.disk,
            size_gib=volume.size_gib,
            pool=volume.pool,
            volume=volume.id,
            limits=volume.limits,
        )
        # No new file of the volume may reuse the name of an earlier one, in any VM.
        state = replace(vm.disks, change=max(vm.disks.change, volume.change))
        vm = replace(vm, disks=state)
        if volume.files:
            attached_files = DiskFiles(disk=disk.name, files=volume.files)
            # The VM may have had another disk of this name, or this one with other data.
            state = replace(with_invalid_bitmaps(state), files=(*state.files, attached_files))
        else:
            volume = replace(volume, key=volume.key or key_for_new_disk(transaction, vm.tenant))
        if volume.key and vm.replicated_to is not None:
            raise StateConflict(
                f"volume {volume.name!r} is encrypted, so {vm.replicated_to.peer} would get no "
                f"more copies of {vm.name!r}: take the VM out of its recovery plan first"
            )
        state = state.with_key(disk.name, volume.key)
        attached = replace(volume, vm=vm.id, disk=disk.name, outdated="", unconfirmed_top=None)
        transaction.put(replace(attached, updated_at=transaction.now))
        disks, top = (*vm.spec.disks, disk), volume.unconfirmed_top
        return change_disks(transaction, vm, ATTACH, self.by, disks, state, unconfirmed_top=top)


def _check_node(transaction: Transaction, vm: Vm, volume: Volume) -> None:
    """Raise StateConflict unless the VM's node can attach a volume."""
    if not reaches(transaction, vm, volume):
        # Members of a tenant see no nodes, so this names none.
        remedy = "an administrator can migrate it there"
        raise StateConflict(
            f"{vm.name!r} is not on the node of volume {volume.name!r}: "
            f"{'start it first' if vm.status.node is None else remedy}"
        )
    if volume.unconfirmed_top is not None and vm.status.node is None:
        raise StateConflict(
            f"a node has to check volume {volume.name!r}, whose last VM was deleted during a "
            f"change of its disks, and {vm.name!r} has no node: start it first"
        )


class DetachVolume(Struct, frozen=True, kw_only=True, tag="detach_volume"):
    """Returns the operation's id. Raises NotFound, StateConflict.

    The volume is free once the node has removed it from the guest.
    """

    volume_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        volume = transaction.resource(Volume, self.volume_id)
        if volume.vm is None:
            raise StateConflict(f"volume {volume.name!r} is not attached to a VM")
        vm = changeable(transaction, volume.vm)
        holding = [s.name for s in vm.disks.snapshots if _has(s.files, volume.disk)]
        if holding:
            raise StateConflict(
                f"snapshot {holding[0]!r} of {vm.name!r} contains volume {volume.name!r}: delete "
                "the snapshot first"
            )
        left = without_disk(vm, volume.disk)
        return change_disks(transaction, vm, DETACH, self.by, left.spec.disks, left.disks)


class InsertCd(Struct, frozen=True, kw_only=True, tag="insert_cd"):
    """Inserts an image into a VM's first empty CD drive; a stopped VM gets a drive if it has none.

    Returns the operation's id. Raises NotFound, ValidationFailed, StateConflict.
    """

    vm_id: str
    image: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        vm = changeable(transaction, self.vm_id)
        require_level(transaction, HARDWARE_LEVEL, "a CD drive")
        faults: list[FieldError] = []
        filled = cdrom_of(transaction, vm.tenant, self.image, "/image", faults)
        if faults:
            raise ValidationFailed(tuple(faults))
        drives = list(vm.spec.cdroms)
        if filled in drives:
            raise StateConflict(f"{vm.name!r} already has {filled.image!r} in a CD drive")
        empty = next((n for n, each in enumerate(drives) if each.pinned is None), None)
        if empty is not None:
            drives[empty] = filled
        elif len(drives) >= CDROMS_MAX:
            raise StateConflict(f"{vm.name!r} has {CDROMS_MAX} CD drives, all full: eject a CD")
        elif is_running(vm):
            raise StateConflict(
                f"{vm.name!r} has no empty CD drive, and must be stopped to add one: eject a CD, "
                f"or stop the VM first (novacron vm shutdown {vm.name})"
            )
        else:
            drives.append(filled)
        return change_disks(
            transaction, vm, INSERT_CD, self.by, vm.spec.disks, vm.disks, cdroms=tuple(drives)
        )


class EjectCd(Struct, frozen=True, kw_only=True, tag="eject_cd"):
    """Ejects an image from a VM's CD drives, or all images; the drives stay.

    Returns the operation's id. Raises NotFound, StateConflict.
    """

    vm_id: str
    image: str | None
    by: Author

    def decide(self, transaction: Transaction) -> str:
        vm = changeable(transaction, self.vm_id)
        wanted = [
            cdrom
            for cdrom in vm.spec.cdroms
            if cdrom.pinned and self.image in (None, cdrom.image, cdrom.pinned)
        ]
        if not wanted:
            what = "CD" if self.image is None else f"CD {self.image!r}"
            raise StateConflict(f"{vm.name!r} has no {what} in a CD drive")
        drives = tuple(Cdrom() if cdrom in wanted else cdrom for cdrom in vm.spec.cdroms)
        return change_disks(
            transaction, vm, EJECT_CD, self.by, vm.spec.disks, vm.disks, cdroms=drives
        )


def changeable(transaction: Transaction, vm_id: str) -> Vm:
    """Return a VM after checking that its disks may be changed. Raises NotFound, StateConflict."""
    require_level(transaction, IMAGES_LEVEL, "changing a VM's disks")
    vm = transaction.vm(vm_id)
    check_changeable(transaction, vm)
    return vm


def check_changeable(transaction: Transaction, vm: Vm) -> None:
    """Raise StateConflict unless a VM's disks may be changed."""
    if vm.deleting:
        raise StateConflict(f"{vm.name!r} is being deleted")
    if vm.adoption is not None:
        raise StateConflict(
            f"NovaCron cannot change the disks of {vm.name!r}, because it was adopted: change "
            f"them with virsh on its node (domain {vm.domain_name!r})"
        )
    # The files that its node reports would replace those of the change.
    if why := (unknown_node(vm) if vm.status.unproven else data_elsewhere(vm)):
        raise StateConflict(f"the disks of {vm.name!r} cannot be changed now: {why}")
    if migration_of(vm) is not None:
        raise StateConflict(f"{vm.name!r} is being migrated: wait until the migration has finished")
    # A node that is away for long may have nothing left but the VM's definition.
    if at := [left.node for left in vm.status.leftovers if left.disks or not left.empty]:
        names = ", ".join(sorted(transaction.node(node_id).name for node_id in at))
        raise StateConflict(
            f"{vm.name!r} has left {names}, which has not cleaned up yet: wait for it"
        )
    ban = work_ban(transaction.find(Node, vm.status.node or ""))
    if tie := backup_tie(vm) or plug_tie(vm) or ban:
        raise StateConflict(f"the disks of {vm.name!r} cannot be changed now: {tie}")
    if disks_change(vm) and vm.status.node is not None:
        raise StateConflict(
            f"the disks of {vm.name!r} are being changed: wait until the change has finished"
        )


def change_disks(
    transaction: Transaction,
    vm: Vm,
    kind: str,
    by: Author,
    disks: tuple[DiskSpec, ...],
    state: DiskState,
    *,
    cdroms: tuple[Cdrom, ...] | None = None,
    firmware: EncryptedFirmware | None = None,
    unconfirmed_top: UnconfirmedTop | None = None,
) -> str:
    """Write a VM's new desired disks, and return the operation that ends once they are applied.

    ``firmware`` belongs to these disks; the VM keeps the parts that it lacks.
    """
    _check_not_mounted(vm, {disk.name for disk in vm.spec.disks} - {disk.name for disk in disks})
    number = vm.disks.change + 1
    spec = replace(vm.spec, disks=disks, cdroms=vm.spec.cdroms if cdroms is None else cdroms)
    changed = replace(vm, spec=spec, disks=replace(state, change=number))
    transaction.audit(kind, vm.id, by, vm.tenant)
    transaction.event(f"{kind}_requested", vm.id, by, tenant=vm.tenant)
    before = DisksBefore(
        disks=vm.spec.disks, state=vm.disks, cdroms=vm.spec.cdroms, unconfirmed_top=unconfirmed_top
    )
    if firmware is not None:
        variables = vm.uefi_variables if firmware.uefi_variables else None
        before = replace(before, uefi_variables=variables, tpm_replaced=firmware.tpm is not None)
        changed = replace_firmware(transaction, changed, firmware)
    if vm.status.node is None:
        # No file exists yet that would have to change.
        operation_id = record_done(transaction, kind, vm, by)
        free_volumes(transaction, vm, retained=disks)
        put_vm(transaction, changed)
        return operation_id
    operation_id = open_operation(transaction, kind, vm, by, number)
    put_vm(transaction, replace(changed, disks_before=before))
    return operation_id


def _check_not_mounted(vm: Vm, leaving: set[str]) -> None:
    """Raise StateConflict if a container has, or may still have, a mount on one of some disks."""
    if vm.spec.container is None or not leaving:
        return
    coming = () if vm.next_image is None else vm.next_image.container.mounts
    for mount in (*vm.spec.container.mounts, *coming):
        if mount.disk in leaving:
            raise StateConflict(
                f"{vm.name!r} mounts {mount.disk!r} at {mount.path}: remove that mount first "
                f"(novacron vm set {vm.name} --unmount {mount.disk})"
            )
    if (attempt := vm.status.attempt) is not None and attempt.state is not AttemptState.ENDED:
        raise StateConflict(
            f"a container keeps its mounts until it stops: shut {vm.name!r} down first"
        )


def with_disk_report(transaction: Transaction, vm: Vm, report: VmReport) -> Vm:
    """Return a VM after its node's report on a change of its disks: applied or refused."""
    if not disks_change(vm) or report.disk_change != vm.disks.change:
        return vm
    if (move := vm.disks.move) is not None and move.switching:
        if report.disk_fault is not None:
            return with_refused_move(vm)
        vm = with_made_move(transaction, vm, move)
    if report.disk_fault is None:
        vm = with_written_memory(transaction, vm, report.memory_mib)
        if report.missed_freeze:
            vm = without_freeze(vm, vm.disks_before)
        free_volumes(transaction, vm, retained=vm.spec.disks)
        # Disks that read from a vault do so until the change by which they are copied.
        before = None if vm.disks_before is None else vm.disks_before.state
        lazy = vm.disks.lazy if before is None or before.lazy != vm.disks.lazy else ()
        return replace(
            vm,
            disks=replace(vm.disks, discarded=(), files=with_volume_files(vm), lazy=lazy),
            disks_before=None,
            origins=present_origins(vm),
            status=replace(vm.status, disk_change=report.disk_change),
        )
    if vm.disks_before is None:
        return vm  # There are no earlier disks to return to: the node tries again.
    if reverts_disks(vm):
        refused = vm.disks_before.refused
        if refused is None or not report.disks_went_on:
            return vm
        update_volumes(transaction, vm.disks_before.disks)
        if vm.disks_before.tpm_replaced:
            undo_replacement(transaction, vm.id)
        return _with_refused_change(vm, refused)
    if (top := vm.disks_before.unconfirmed_top) and report.disk_fault.code != DiskMissing.code:
        # A node refuses an attach only while no guest has had the file, or if the file is lost.
        volume = transaction.find(Volume, disk_of_file(top.file))
        if volume is not None and volume.vm == vm.id:
            transaction.put(replace(volume, unconfirmed_top=top))
    marked = with_refused_snapshot(transaction, vm, vm.disks_before.state, report.disk_fault)
    return _rolled_back(transaction, marked, vm.disks_before)


def _why_unrestored(transaction: Transaction, volume: Volume) -> str:
    if transaction.find(Operation, volume.restore) is not None:
        return f"{volume.restore} is still restoring volume {volume.name!r}: wait for it to finish"
    return (
        f"volume {volume.name!r} may be incomplete, since the control plane was lost during its "
        "restore: delete it and repeat that, or if a guest has used it, see novacron volume recover"
    )


def _rolled_back(transaction: Transaction, vm: Vm, before: DisksBefore) -> Vm:
    """Return a VM with its earlier disks; files created for the refused change are discarded.

    A volume whose attaching was refused is free once the node has deleted the files created for it.
    """
    wanted = {each.name: each for each in before.disks}
    new_files = _all_files(vm) - _files_in(vm, before.disks, before.state)
    for disk in vm.spec.disks:
        volume = None if disk.volume is None else transaction.find(Volume, disk.volume)
        if volume is not None and disk.name not in wanted:
            new_files -= {PoolFile(pool=volume.pool, name=name) for name in volume.files}
    cluster = transaction.cluster()
    floor = cluster.epoch * NUMBERS_PER_S if cluster and cluster.restored else 0
    if before.state.rewound < vm.disks.rewound < floor <= vm.disks.change:
        new_files.clear()  # A restored backup has repeated it, and a guest may have used them.
    new_files.update(discarded_memory(vm.disks, before.state))
    update_volumes(transaction, before.disks)
    discarded = (*before.state.discarded, *sorted(new_files, key=_pool_and_name))
    state = replace(before.state, change=vm.disks.change + 1, discarded=discarded)
    if before.tpm_replaced:
        undo_replacement(transaction, vm.id)
    if before.uefi_variables is not None:
        vm = replace(vm, uefi_variables=before.uefi_variables)
    return replace(
        vm,
        spec=replace(vm.spec, disks=before.disks, cdroms=before.cdroms),
        disks=state,
        disks_before=DisksBefore(
            disks=vm.spec.disks,
            state=state,
            refused=vm.disks,
            cdroms=vm.spec.cdroms,
            tpm_replaced=before.tpm_replaced,
        ),
    )


def _with_refused_change(vm: Vm, refused: DiskState) -> Vm:
    """Return a VM that keeps a refused change, because its guest writes to those files."""
    assert vm.disks_before is not None, "only what is taken back can go on"
    changed = replace(
        vm,
        spec=replace(vm.spec, disks=vm.disks_before.disks, cdroms=vm.disks_before.cdroms),
        disks=replace(refused, change=vm.disks.change + 1),
        disks_before=None,
    )
    return replace(changed, disks=replace(changed.disks, files=with_volume_files(changed)))


def with_invalid_bitmaps(state: DiskState) -> DiskState:
    """Return the state for a change after which the disks' dirty bitmaps cannot be trusted."""
    return replace(state, rewound=state.change + 1, misleading=None)


def update_volumes(transaction: Transaction, disks: Iterable[DiskSpec]) -> None:
    """Give the records of attached volumes the sizes and I/O limits of their disks."""
    for disk in disks:
        volume = None if disk.volume is None else transaction.find(Volume, disk.volume)
        if volume is not None and (volume.size_gib, volume.limits) != (disk.size_gib, disk.limits):
            changed = replace(volume, size_gib=disk.size_gib, limits=disk.limits)
            transaction.put(replace(changed, updated_at=transaction.now))


def without_disk(vm: Vm, name: str) -> Vm:
    """Return a VM without a disk and without the record of its files."""
    disks = tuple(disk for disk in vm.spec.disks if disk.name != name)
    files = tuple(file for file in vm.disks.files if file.disk != name)
    state = replace(vm.disks.with_key(name, ""), files=files)
    return replace(vm, spec=replace(vm.spec, disks=disks), disks=state)


def discard_unused_files(vm: Vm, state: DiskState) -> DiskState:
    """Return the state with files that neither a disk nor a snapshot uses marked as discarded."""
    gone = sorted(_all_files(vm) - _files_in(vm, vm.spec.disks, state), key=_pool_and_name)
    return replace(state, discarded=(*state.discarded, *gone, *discarded_memory(vm.disks, state)))


def files_merged(vm: Vm, merged: tuple[PoolFile, ...]) -> Vm:
    """Return a VM without its merged files in its disks and snapshots."""
    gone = {file.name for file in merged}
    if not gone or vm.disks_before is not None:
        return vm  # The node reports them again until they are in no record.
    snapshots = tuple(
        replace(snapshot, files=without_files(snapshot.files, gone))
        for snapshot in vm.disks.snapshots
    )
    files = without_files(vm.disks.files, gone)
    merged_state = replace(vm.disks, files=files, snapshots=snapshots)
    return replace(vm, disks=with_outdated_memory(vm.disks, merged_state))


def without_files(files: tuple[DiskFiles, ...], gone: set[str]) -> tuple[DiskFiles, ...]:
    """Return backing chains without some of their files."""
    return tuple(
        replace(file, files=tuple(name for name in file.files if name not in gone))
        for file in files
    )


def reaches(records: Records, vm: Vm, volume: Volume) -> bool:
    """Return whether the VM's node can reach the volume's files, if there are any."""
    if volume.node in (None, vm.status.node):
        return True
    node = records.find(Node, volume.node or "")
    pools = () if node is None or node.inventory is None else node.inventory.pools
    return any(pool.name == volume.pool and pool.shared for pool in pools)


def is_running(vm: Vm) -> bool:
    return vm.status.attempt is not None and vm.status.attempt.state is AttemptState.RUNNING


def _pool_and_name(file: PoolFile) -> tuple[str, str]:
    return file.pool, file.name


def _all_files(vm: Vm) -> set[PoolFile]:
    return all_files(vm.id, vm.spec, vm.disks)


def _files_in(vm: Vm, disks: tuple[DiskSpec, ...], state: DiskState) -> set[PoolFile]:
    return all_files(vm.id, replace(vm.spec, disks=disks), state)


def disk_of(vm: Vm, name: str) -> DiskSpec:
    """Return a VM's disk by its name. Raises NotFound."""
    for disk in vm.spec.disks:
        if disk.name == name:
            return disk
    raise NotFound(f"{vm.name!r} has no disk {name!r}")


def _has(files: tuple[DiskFiles, ...], disk: str) -> bool:
    return any(file.disk == disk for file in files)


def with_volume_files(vm: Vm) -> tuple[DiskFiles, ...]:
    """Return the recorded files of a VM's disks, and those of every attached volume.

    A node may create a missing volume only if it is not listed here.
    """
    recorded = {file.disk for file in vm.disks.files}
    attached = {disk.name for disk in vm.spec.disks if disk.volume is not None}
    made_of = files_of(vm.id, vm.spec, vm.disks)
    return (*vm.disks.files, *(each for each in made_of if each.disk in attached - recorded))
