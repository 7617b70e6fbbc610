"""Brings a deleted VM or volume back, once its node has seen its files.

A VM gets its last record again, so holds and later fields return by default. Only what is listed
here is reset, or left out.
"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.expiry import ExpiryPatch, with_changed_expiry
from controlplane.commands.network.nic_groups import with_default_group
from controlplane.commands.network.routing import floating_target, with_default_route
from controlplane.commands.network.virtual_ips import free_virtual_ips
from controlplane.commands.network.vm_allocation import (
    free_mac,
    plain_port,
    too_many_ovn_nics,
)
from controlplane.commands.operations import UNDELETE, delete_unused_seeds, put_vm, record_done
from controlplane.commands.peers.marks import with_found_mark
from controlplane.commands.reservations import UNRECORDED_VM, holder_name
from controlplane.commands.resources.kept_images import bring_back
from controlplane.commands.resources.library import change_named
from controlplane.commands.shared_objects import may_use_pool, usable
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.vm.disks import reaches, without_disk
from controlplane.commands.vm.vms import check_name_free
from controlplane.features.undelete.commands.purging import (
    check_not_undeleted,
    recovered_epoch,
    unchanged,
)
from controlplane.features.undelete.rules import why_orphaned
from shared.derived.deleted import pools_of_deleted
from shared.derived.disk_merges import without_pivot
from shared.derived.vm_properties import (
    AS_RECORDED,
    CONNECTED,
    FILTERED,
    NICS_ATTACHED,
    NICS_CHECKED,
    PLACED,
    TPM_RUNNING,
    condition,
    data_hold,
    disk_of_file,
    files_of,
    is_deleted,
    names_volume,
    ports_of,
    transit_hold,
)
from shared.errors import FieldError, NameTaken, StateConflict
from shared.journals.imports import Hold
from shared.model import DEFAULT_TENANT, DiskSpec, NicSpec, Node, ObservedPower, Power, Vm
from shared.parts.attachments import DiskState, Port, bare_address
from shared.parts.nic_places import without_nic
from shared.parts.spec_parts import Cdrom
from shared.records.deleted import Deleted
from shared.records.identity import Tenant
from shared.records.images import Image
from shared.records.imports import Import, Runs
from shared.records.network.routers import FloatingIp, LoadBalancer
from shared.records.volumes import Volume
from shared.runtime.ids import domain_uuid

# These conditions were about its last guest.
_OF_GUEST = frozenset({PLACED, CONNECTED, FILTERED, NICS_ATTACHED, NICS_CHECKED, TPM_RUNNING})


def undeletable(transaction: Transaction, item_id: str, number: int) -> Deleted:
    """Return a deleted VM or volume that may come back. Raises NotFound, StateConflict."""
    epoch, deleted = recovered_epoch(transaction), unchanged(transaction, item_id, number)
    refusal = f"{deleted.name!r} cannot be undeleted"
    if deleted.purge is not None:
        raise StateConflict(f"{refusal}: its purge has begun")
    if why := why_orphaned(transaction, deleted):
        raise StateConflict(f"{refusal}: {why}")
    if deleted.tenant != DEFAULT_TENANT and transaction.find(Tenant, deleted.tenant) is None:
        raise StateConflict(f"{refusal}: the restored cluster backup lacks its tenant")
    check_not_undeleted(transaction, deleted)
    if epoch not in (deleted.epoch, deleted.doubted_in):
        raise StateConflict(
            f"{refusal} until all nodes with its storage pools have reported since the cluster "
            "restore: it may have been undeleted on one of them"
        )
    if deleted.node and transaction.find(Node, deleted.node) is None:
        raise StateConflict(f"{refusal} now: its node was removed")
    for pool in sorted(pools_of_deleted(deleted)):
        if not may_use_pool(transaction, pool, deleted.tenant):
            raise StateConflict(
                f"{refusal}: its tenant may no longer use storage pool {pool!r}; ask an "
                "administrator to share that pool again"
            )
    if deleted.vm and deleted.node and not usable(transaction, Node, deleted.node, deleted.tenant):
        raise StateConflict(
            f"{refusal}: the node that has its disks is reserved for other tenants; ask an "
            "administrator to share that node"
        )
    return deleted


class UndeleteVolume(Struct, frozen=True, kw_only=True, tag="undelete_volume"):
    """Returns the volume's id. Raises NameTaken, NotFound, StateConflict."""

    item_id: str
    number: int
    name: str | None
    by: Author

    def decide(self, transaction: Transaction) -> str:
        deleted = undeletable(transaction, self.item_id, self.number)
        assert deleted.volume is not None, "the id is that of a volume"
        name, tenant = self.name or deleted.name, deleted.tenant
        if transaction.by_name(Volume, name, tenant) is not None:
            raise NameTaken(f"the name {name!r} is taken by another volume: choose one with --name")
        volume = replace(
            deleted.volume,
            name=name,
            node=deleted.node,
            change=max(deleted.volume.change, deleted.number),
            updated_at=transaction.now,
        )
        transaction.delete(Deleted, deleted.id)
        transaction.put(volume)
        transaction.audit("volume.undelete", volume.id, self.by, tenant)
        transaction.event("volume.undeleted", volume.id, self.by, tenant=tenant, name=name)
        return volume.id


class UndeleteVm(Struct, frozen=True, kw_only=True, tag="undelete_vm"):
    """Returns the id of a finished operation, whose notes say what was left out.

    Raises NameTaken, NotFound, StateConflict, ValidationFailed.
    """

    item_id: str
    number: int
    name: str | None
    by: Author
    expiry: ExpiryPatch | None = None

    def decide(self, transaction: Transaction) -> str:
        since, notes = transaction.savepoint(), list[str]()
        deleted = undeletable(transaction, self.item_id, self.number)
        vm = _stopped(transaction, deleted, self.name or deleted.name)
        if self.expiry is not None:
            vm = with_changed_expiry(transaction, vm, self.expiry)
        notes += bring_back(transaction, deleted, self.by)
        vm = _with_images(transaction, _with_import_hold(transaction, vm, notes), notes)
        if vm.transit is None or vm.transit.given_up is None:  # else a reclaim connects them
            vm = _with_nics(transaction, vm, self.by, notes)
        vm = _with_volumes(transaction, vm, notes)
        if why := transit_hold(vm) or data_hold(vm):
            notes.append(f"it must not start: {why}")
        elif (drift := condition(vm, AS_RECORDED)) is not None:
            notes.append(f"another tool had changed it before its deletion: {drift.message}")
        transaction.delete(Deleted, vm.id)
        transaction.audit(UNDELETE, vm.id, self.by, vm.tenant)
        transaction.event("vm.undeleted", vm.id, self.by, tenant=vm.tenant, name=vm.name)
        put_vm(transaction, with_found_mark(transaction, vm))
        _detach_unusable_floating_ip(transaction, vm, self.by, notes)
        operation_id = record_done(transaction, UNDELETE, vm, self.by)
        transaction.add_notes(since, tuple(notes))
        return operation_id


def _stopped(transaction: Transaction, deleted: Deleted, name: str) -> Vm:
    """Return the VM stopped on its node, without an expiry and outside its group."""
    vm, cleaning = deleted.vm, transaction.find(Vm, deleted.id)
    assert vm is not None, "the id is that of a VM"
    leftovers = () if cleaning is None else cleaning.status.leftovers
    if cleaning and (not is_deleted(cleaning) or any(x.node == deleted.node for x in leftovers)):
        raise StateConflict(
            f"{deleted.name!r} cannot be undeleted until its nodes have removed its domain: try "
            "again when they are online"
        )
    try:
        check_name_free(transaction, vm.tenant, name)
    except NameTaken as taken:
        raise NameTaken(f"{taken}: choose another one with --name") from None
    group, placement = vm.member and vm.member.group, vm.spec.placement
    rules = tuple(rule for rule in placement.anti_affinity if not group or rule.group != group)
    placement = replace(placement, anti_affinity=rules)
    status = replace(
        vm.status,
        node=deleted.node or None,
        generation=max(vm.status.generation, deleted.number),
        leftovers=leftovers,
        power_seen=ObservedPower.ABSENT,
        observed_revision=0,
        answered_request=vm.request_number,
        addresses=(),
        conditions=tuple(noted for noted in vm.status.conditions if noted.type not in _OF_GUEST),
        crashes=0,
        not_before=None,
        fault=None,
        locked_since=None,
        backup=None,
        rests_on="",
        failed_on=(),
        standby_on="",
        salvaged=tuple(s for s in vm.status.salvaged if transaction.find(Volume, s.volume)),
        unrecorded_nics=None,
        resume=None,
    )
    return replace(
        vm,
        name=name,
        spec=replace(vm.spec, power=Power.STOPPED, placement=placement),
        disks=replace(vm.disks, move=None),
        member=None,
        expiry=None,
        request=None,
        scheduled=None,
        status=status,
    )


def _with_import_hold(transaction: Transaction, vm: Vm, notes: list[str]) -> Vm:
    """Hold a VM whose source, or another import of that, may have been started since."""
    old_self, own_uuid = vm.old_self, domain_uuid(vm.id)
    # It may also have come back from another cluster.
    arrived = (other for other in transaction.all_of(Vm) if other.instance_id and other.id != vm.id)
    twins = (other for other in arrived if other.domain_uuid == vm.domain_uuid)
    twin = transaction.vm_by_domain(vm.domain_uuid) or next(twins, None)
    if old_self is not None or vm.domain_uuid != own_uuid:
        if any(transaction.unrecorded.vms()):
            raise StateConflict(
                f"{vm.name!r} cannot be undeleted yet: its source may have been imported again, as "
                f"{UNRECORDED_VM}"
            )
        others = (other for other in transaction.all_of(Vm) if other.id != vm.id)
        twin = next((other for other in others if other.domain_uuid == vm.domain_uuid), None)
    if old_self is None:
        if twin is not None:
            raise StateConflict(
                f"{vm.name!r} cannot be undeleted: {holder_name(transaction, vm.tenant, twin.id)} "
                "has its UUID, and may be the same guest: delete that VM first"
            )
        return vm
    record = transaction.find(Import, old_self.id)
    if record and record.vm == vm.id and record.runs is Runs.NEW and twin is None:
        return vm  # A rollback in progress sets the hold itself.
    vm = replace(vm, old_self=(old_self := replace(old_self, hold=Hold.BACK)))
    notes.append(f"it must not start: {old_self.why_held}")
    return vm if twin is None else replace(vm, domain_uuid=own_uuid)


def _with_images(transaction: Transaction, vm: Vm, notes: list[str]) -> Vm:
    def is_usable(image_id: str | None) -> bool:
        return image_id is None or usable(transaction, Image, image_id, vm.tenant) is not None

    notes += (
        f"its CD {cdrom.image!r} is no longer available, so the drive is empty"
        for cdrom in vm.spec.cdroms
        if not is_usable(cdrom.pinned)
    )
    cdroms = tuple(cdrom if is_usable(cdrom.pinned) else Cdrom() for cdrom in vm.spec.cdroms)
    origins = tuple(origin for origin in vm.origins if transaction.find(Image, origin.image))
    changed = replace(vm, spec=replace(vm.spec, cdroms=cdroms), origins=origins)
    if vm.next_image is not None and not is_usable(vm.next_image.id):
        notes.append("its next image is no longer available, so it keeps its present one")
        changed = replace(changed, next_image=None)
        delete_unused_seeds(transaction, vm, changed)
    return changed


def _with_nics(transaction: Transaction, vm: Vm, by: Author, notes: list[str]) -> Vm:
    nics, ports, places = list[NicSpec](), list[Port](), vm.nic_places
    slots = [nic.slot for nic in vm.spec.nics]
    for nic, before in zip(vm.spec.nics, ports_of(vm.id, vm.spec, vm.ports), strict=True):
        if (connected := _connected(transaction, vm, nic, before, ports, notes)) is None:
            places = without_nic(places, slots, len(nics))
            del slots[len(nics)]
        else:
            nics.append(with_default_group(transaction, vm.tenant, *connected, by))
            ports.append(connected[1])
    spec = replace(vm.spec, nics=tuple(nics))
    return replace(vm, spec=spec, ports=with_default_route(transaction, ports), nic_places=places)


def _connected(
    transaction: Transaction,
    vm: Vm,
    nic: NicSpec,
    before: Port,
    others: list[Port],
    notes: list[str],
) -> tuple[NicSpec, Port] | None:
    """Connect a NIC as at a creation, if possible with its MAC and address; None if it cannot."""
    address = before.address and bare_address(before.address)

    def connect(mac: str, wanted: str | None) -> tuple[Port, list[FieldError]]:
        faults: list[FieldError] = []
        asked = replace(nic, mac=mac, address=wanted)
        port = plain_port(transaction, vm.tenant, vm.id, asked, mac, others, "", faults)
        if port.ovn is not None:
            faults += too_many_ovn_nics(transaction, (*others, port), "")
        return port, faults

    port, faults = connect(before.mac, address)
    taken = {fault.pointer for fault in faults}
    if taken & {"/mac", "/address"}:
        mac = free_mac(transaction, f"{vm.id}/{vm.status.generation}", len(others))
        port, faults = connect(
            mac if "/mac" in taken else before.mac, None if "/address" in taken else address
        )
    had_record = before.bridge or before.nat or before.ovn
    # The name of a private overlay network may now mean a network that other tenants share.
    is_exposed = before.ovn is not None and port.ovn is None
    if faults or is_exposed or (had_record and not (port.bridge or port.nat or port.ovn)):
        why = faults[0].message if faults else "that network was deleted"
        notes.append(f"its NIC {before.mac} in network {before.network!r} is left out: {why}")
        return None
    if port.mac != before.mac:
        notes.append(f"its MAC {before.mac} was taken, so it gets {port.mac}")
        nic = replace(nic, mac=None)
    if address and "/address" in taken:
        new = "none" if port.address is None else bare_address(port.address)
        notes.append(f"its address {address} is no longer available, so it gets {new}")
        nic = replace(nic, address=None)
    free = free_virtual_ips(transaction, vm.tenant, port, nic.virtual_ips, others)
    notes += (f"its virtual IP {ip} is no longer free" for ip in nic.virtual_ips if ip not in free)
    return replace(nic, virtual_ips=free), replace(port, virtual_ips=free)


def _detach_unusable_floating_ip(
    transaction: Transaction, vm: Vm, by: Author, notes: list[str]
) -> None:
    """A floating IP still names its deleted VM, although load balancers may have taken it."""
    for address in [address for address in transaction.all_of(FloatingIp) if address.vm == vm.id]:
        is_taken = any(lb.floating_ip == address.id for lb in transaction.all_of(LoadBalancer))
        if is_taken or floating_target(transaction, address) is None:
            why = "a load balancer has it" if is_taken else "it is no longer behind that router"
            notes.append(f"its floating IP {address.name} is left out: {why}")
            change_named(transaction, "floating_ip", replace(address, vm=""), by)


def _with_volumes(transaction: Transaction, vm: Vm, notes: list[str]) -> Vm:
    """Attach the volumes that are as the deletion left them, and leave out the others."""
    if (pivot := vm.disks.pivot) is not None and names_volume(pivot.new):
        volume = transaction.find(Volume, disk_of_file(pivot.new))  # It has taken the pivot along.
        vm = without_pivot(vm, is_made=volume is not None and pivot.new in volume.files)
    earlier = () if vm.disks_before is None else vm.disks_before.disks
    chains = {chain.disk: chain.files for chain in files_of(vm.id, vm.spec, vm.disks)}
    disks = {disk.name: disk for disk in (*earlier, *vm.spec.disks) if disk.volume is not None}
    for disk in disks.values():
        volume = transaction.find(Volume, disk.volume or "")
        if why := _why_left_out(transaction, vm, volume, chains.get(disk.name, ())):
            notes.append(f"the volume of its disk {disk.name!r} is left out: {why}")
            vm = _without_volume(vm, disk)
            continue
        assert volume is not None, "it would be left out"
        # The VM's own hold covers an outdated volume.
        attached = replace(volume, vm=vm.id, disk=disk.name, outdated="")
        transaction.put(replace(attached, updated_at=transaction.now))
        # The files that only a snapshot had of it were deleted with the VM.
        state = _without_chains(vm.disks, disk.name, but=volume.files)
        notes += (
            f"its snapshot {before.name!r} no longer has volume {volume.name!r}"
            for before, after in zip(vm.disks.snapshots, state.snapshots, strict=True)
            if before != after
        )
        vm = replace(vm, disks=state)
    return vm


def _why_left_out(
    transaction: Transaction, vm: Vm, volume: Volume | None, files: tuple[str, ...]
) -> str:
    if volume is None or volume.deleting:
        return "it was deleted"
    if volume.vm is not None or transaction.unrecorded.with_volume(volume.id):
        return f"{volume.name!r} is attached to another VM"
    if vm.disks_before is not None or volume.pivot is not None:
        return f"the disks were being changed: attach {volume.name!r} again"
    if (
        volume.files != files
        or volume.change > vm.disks.change
        or not reaches(transaction, vm, volume)
    ):
        return f"{volume.name!r} has been used since"
    return ""


def _without_volume(vm: Vm, disk: DiskSpec) -> Vm:
    vm = without_disk(vm, disk.name)
    if (before := vm.disks_before) is not None:
        files = tuple(chain for chain in before.state.files if chain.disk != disk.name)
        state = replace(_without_chains(before.state, disk.name), files=files)
        disks = tuple(other for other in before.disks if other.name != disk.name)
        vm = replace(vm, disks_before=replace(before, disks=disks, state=state))
    if (container := vm.spec.container) is not None:
        mounts = tuple(mount for mount in container.mounts if mount.disk != disk.name)
        vm = replace(vm, spec=replace(vm.spec, container=replace(container, mounts=mounts)))
    return replace(vm, disks=_without_chains(vm.disks, disk.name))


def _without_chains(state: DiskState, disk: str, but: tuple[str, ...] = ()) -> DiskState:
    """Remove a disk from the snapshots that have other files of it than ``but``."""
    snapshots = tuple(
        replace(s, files=tuple(c for c in s.files if c.disk != disk or set(c.files) <= set(but)))
        for s in state.snapshots
    )
    return replace(state, snapshots=snapshots)
