"""Releases VMs: their domains become libvirt's own, and NovaCron forgets them.

The record stays until the node has reported that nothing of NovaCron's is left in the domain. Until
then it is at the stage RELEASING, in which nothing starts, moves or deletes the VM. A node that
cannot release a VM that NovaCron has created changes nothing, and the VM is managed again.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.dismissals import delete_with_dismissals
from controlplane.commands.operations import (
    RELEASE,
    open_operation,
    open_operation_id,
    put_vm,
    vm_removed,
)
from controlplane.commands.shared_objects import Records
from controlplane.commands.standby_series import delete_standby_of, retire, why_copies_stay
from controlplane.commands.transaction import Author, Transaction
from shared.derived.disk_claims import backup_tie
from shared.derived.live_changes import change_tie
from shared.derived.states import check_local, vm_phase
from shared.derived.vm_properties import (
    AS_RECORDED,
    condition,
    disks_change,
    images_of,
    transit_hold,
    unknown_node,
)
from shared.errors import StateConflict
from shared.model import Node, NodeState, Power, Vm, VmPhase
from shared.parts.adoption import Adoption, AdoptionStage
from shared.parts.attachments import bare_address
from shared.records.images import Image
from shared.records.networks import Network
from shared.records.volumes import Volume

_IN_BETWEEN = frozenset({VmPhase.PENDING, VmPhase.STARTING, VmPhase.STOPPING})


class ReleaseVm(Struct, frozen=True, kw_only=True, tag="release_vm"):
    """Returns the operation's id. Raises NotFound; StateConflict with everything in the way.

    The guest goes on as it is.
    """

    vm_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        vm = transaction.vm(self.vm_id)
        check_local(vm)
        if (known := open_operation_id(transaction, RELEASE, vm)) is not None:
            return known
        if blockers := tuple(_blockers(transaction, vm)):
            raise StateConflict(f"cannot release {vm.name!r}: {'; '.join(blockers)}")
        operation_id = open_operation(transaction, RELEASE, vm, self.by)
        transaction.audit(RELEASE, vm.id, self.by, vm.tenant)
        adoption = vm.adoption or Adoption(created=True, autostart=_should_run(vm))
        untouched = vm.adoption is not None and adoption.stage is AdoptionStage.WATCHED
        if untouched and transaction.node(vm.status.node or "").state is not NodeState.READY:
            released(transaction, vm, self.by)  # nothing of ours is there to delete
            return operation_id
        releasing = replace(adoption, stage=AdoptionStage.RELEASING)
        status = replace(vm.status, fault=None)
        put_vm(transaction, replace(vm, adoption=releasing, status=status))
        return operation_id


def released(transaction: Transaction, vm: Vm, by: Author) -> None:
    """Forget a VM whose domain is libvirt's own.

    The records of its volumes are deleted too: their files are disks of that domain, so they must
    not be attached to another VM or deleted. Its addresses stay reserved.
    """
    for volume in _volumes(transaction, vm):
        delete_with_dismissals(transaction, volume)
        transaction.event(
            "volume.released", volume.id, by, tenant=volume.tenant, name=volume.name, vm=vm.id
        )
    for port in vm.ports:
        network = transaction.named(Network, port.network_key)
        if network is not None and port.address is not None:
            reserved = dict.fromkeys(
                (*network.kept, bare_address(port.address), *port.reserved_ips)
            )
            transaction.put(replace(network, kept=tuple(reserved)))
    transaction.event(
        "vm.released", vm.id, by, tenant=vm.tenant, name=vm.name, domain=vm.domain_name
    )
    retire(transaction, transaction.standby_series_of(vm.id))
    delete_standby_of(transaction, vm, by)
    vm_removed(transaction, vm)


def release_notes(records: Records, vm: Vm) -> tuple[str, ...]:
    """Return what a release changes for a VM, and what has to stay for it."""
    return tuple(_notes(records, vm))


def _blockers(transaction: Transaction, vm: Vm) -> Iterator[str]:
    """Yield everything that a release has to wait for, with the way out."""
    status = vm.status
    if vm.deleting:
        yield "it is being deleted"
        return
    if status.unproven is not None:
        yield unknown_node(vm)
        return
    if tie := transit_hold(vm) or backup_tie(vm):
        yield tie
    elif vm.transit is not None:
        yield f"it is migrating to {vm.transit.other.peer}: cancel that (novacron vm reclaim)"
    elif vm.replicated_to is not None:
        yield f"it is in a recovery plan of {vm.replicated_to.peer}: take it out of that first"
    if vm.old_self is not None:
        yield vm.old_self.why_held or (
            "its import could still start the source VM: remove the import first (novacron import "
            f"rm {vm.old_self.name})"
        )
    if status.migration is not None:
        yield f"{status.migration.operation} is migrating it: wait for it to finish"
    if status.leftovers:
        names = _listed(transaction.node(left.node).name for left in status.leftovers)
        yield (
            f"its files from before a migration are still on {names}: wait until they are "
            "deleted, or remove a node that never returns (novacron node rm --lost)"
        )
    if why := why_copies_stay(vm, transaction.standby_series_of(vm.id)):
        yield f"{why}: start it from a copy first (novacron standby start {vm.name})"
    if vm.adoption is None:
        yield from _blockers_of_created(transaction, vm)


def _blockers_of_created(transaction: Transaction, vm: Vm) -> Iterator[str]:
    """Yield the same for a VM that NovaCron has created: its node writes its final definition."""
    attempt, node = vm.status.attempt, transaction.find(Node, vm.status.node or "")
    phase = vm_phase(vm)
    if private := _listed({port.network for port in vm.ports if port.ovn is not None}):
        yield (
            f"only NovaCron's VMs can be in overlay networks ({private}): stop it, remove those "
            f"NICs (novacron vm nic rm {vm.name} NETWORK), and start it again"
        )
    if vm.disks.keys:
        yield (
            "its disks are encrypted, and only NovaCron can give a node their key: export them "
            f"instead (novacron vm export {vm.name})"
        )
    if phase in _IN_BETWEEN:
        yield f"it is {phase.value}: wait until it is running or stopped"
    elif attempt is None or node is None or attempt.node != node.id:
        where = "it has never run" if node is None else f"it has not run on {node.name} yet"
        yield (
            f"{where}, so no node has a domain for it: start it first (novacron vm start "
            f"{vm.name}), or delete it"
        )
    if node is not None and node.state is not NodeState.READY:
        yield f"its node {node.name} is not connected: wait until it is"
    elif node is not None and (node.inventory is None or not node.inventory.releases):
        yield (
            f"the agent of its node {node.name} can release only adopted VMs: upgrade it to this "
            "release"
        )
    if vm.disks.lazy:
        yield (
            "its disks still read from the backup that it was started from: wait until they are "
            f"copied (novacron vm show {vm.name})"
        )
    elif disks_change(vm):
        yield "its disks are being changed: wait until that is done"
    if vm.leaving_nics:
        yield (
            f"its guest has not released the NIC {_listed(vm.leaving_nics)}: shut it down first "
            f"(novacron vm shutdown {vm.name})"
        )
    elif change_tie(vm) and not transaction.operations_on(vm.id):
        yield change_tie(vm)
    for operation in transaction.operations_on(vm.id):
        tied = (vm.status.backup, vm.status.migration)
        if all(claim is None or claim.operation != operation.id for claim in tied):
            yield (
                f"{operation.id} ({operation.kind}) is in progress: wait for it to finish "
                f"(novacron op wait {operation.id})"
            )


def _notes(records: Records, vm: Vm) -> Iterator[str]:
    node = records.find(Node, vm.status.node or "")
    where = "its node" if node is None else f"node {node.name}"
    starts = vm.adoption.autostart if vm.adoption is not None else _should_run(vm)
    yield (
        f"its domain {vm.domain_name} stays on {where} with its disks, and "
        + ("libvirt starts it with its node" if starts else "only virsh can start it")
    )
    yield "NovaCron no longer restarts, migrates or backs it up; existing backups are kept"
    if vm.adoption is not None:
        return
    if vm.next_size is not None:
        yield "it keeps its current size: the pending resize is discarded"
    if volumes := _listed(volume.name for volume in _volumes(records, vm)):
        yield f"its volumes ({volumes}) leave NovaCron with it, as disks of that domain"
    if snapshots := _listed(snapshot.name for snapshot in vm.disks.snapshots):
        yield (
            f"its snapshots ({snapshots}) cannot be restored any more; their files stay, since its "
            "disks may need them: to free their space, delete the snapshots first (novacron vm "
            "snapshot rm)"
        )
    if images := _listed(_image_name(records, image) for image in images_of(vm)):
        yield (
            f"it may read from the copies of its images ({images}) on {where}, which stay as long "
            "as any domain there needs them"
        )
    for name in filter(None, (vm.spec.boot.kernel, vm.spec.boot.initrd)):
        yield f"it boots from the artefact {name} of {where}: keep that file there"
    for port in vm.ports:
        if port.nat is not None:
            yield f"the network {port.network} stays on {where}, and starts with it"
        if port.address is not None:
            address = " and ".join((bare_address(port.address), *port.reserved_ips))
            yield (
                f"it keeps {address} in network {port.network}, which is not assigned "
                "automatically to other VMs"
            )
    if vm.spec.devices:
        devices = _listed(device.name for device in vm.spec.devices)
        yield f"it keeps its devices on {where} ({devices}): no other VM can use them while it runs"
    changed = condition(vm, AS_RECORDED)
    if changed is not None:
        yield (
            "its definition is reset to the recorded one, except for overlay files that other "
            f"tools have added to its disks: {changed.message}"
        )


def _should_run(vm: Vm) -> bool:
    return vm.spec.power is not Power.STOPPED


def _volumes(records: Records, vm: Vm) -> tuple[Volume, ...]:
    """Return the volumes that a VM has attached."""
    found = (records.find(Volume, disk.volume) for disk in vm.spec.disks if disk.volume)
    return tuple(volume for volume in found if volume is not None and volume.vm == vm.id)


def _listed(names: Iterable[str]) -> str:
    return ", ".join(sorted(names))


def _image_name(records: Records, image_id: str) -> str:
    image = records.find(Image, image_id)
    return image_id if image is None else image.name
