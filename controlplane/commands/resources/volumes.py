"""Creates, protects and deletes volumes; ``vm/disks.py`` attaches them."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.deleted.keeping import new_deletion, record_deleted
from controlplane.commands.dismissals import delete_with_dismissals
from controlplane.commands.operations import put_vm
from controlplane.commands.reservations import check_volume_unreserved, holder_name
from controlplane.commands.resources.disk_keys import key_for_new_disk
from controlplane.commands.resources.library import make_named
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import IMAGES_LEVEL, require_level
from shared.derived.disk_merges import files_after_pivot
from shared.derived.problems import named
from shared.errors import NotFound, StateConflict
from shared.model import Node, Operation, Vm
from shared.parts.disk_moves import DiskPivot
from shared.records.volumes import Volume


class CreateVolume(Struct, frozen=True, kw_only=True, tag="create_volume"):
    """Returns the volume's id. Raises NameTaken, UpgradeUnfinished.

    Its file is created when it is attached for the first time.
    """

    name: str
    tenant: str
    size_gib: int
    pool: str
    protected: bool
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, IMAGES_LEVEL, "volumes")
        volume = Volume(
            id="",
            name=self.name,
            tenant=self.tenant,
            created_at=transaction.now,
            updated_at=transaction.now,
            size_gib=self.size_gib,
            pool=self.pool,
            protected=self.protected,
            key=key_for_new_disk(transaction, self.tenant),
        )
        return make_named(transaction, volume, self.by)


class ProtectVolume(Struct, frozen=True, kw_only=True, tag="protect_volume"):
    """Returns the volume's id. Raises NotFound."""

    volume_id: str
    protected: bool
    by: Author

    def decide(self, transaction: Transaction) -> str:
        volume = _volume(transaction, self.volume_id)
        if volume.protected is not self.protected:
            check_volume_unreserved(transaction, volume.id, volume.name)
            transaction.put(replace(volume, protected=self.protected, updated_at=transaction.now))
            action = "volume.protect" if self.protected else "volume.unprotect"
            transaction.audit(action, volume.id, self.by, volume.tenant)
        return volume.id


class DeleteVolume(Struct, frozen=True, kw_only=True, tag="delete_volume"):
    """Returns the volume's id. Raises NotFound; StateConflict for an attached or protected one.

    Without ``purge``, its files are kept for an undelete if possible. Otherwise its record stays
    until its node has deleted them.
    """

    volume_id: str
    by: Author
    purge: bool = False

    def decide(self, transaction: Transaction) -> str:
        volume = _volume(transaction, self.volume_id)
        if volume.vm is not None:
            holder = holder_name(transaction, volume.tenant, volume.vm)
            raise StateConflict(
                f"volume {volume.name!r} is attached to {holder}: detach it first (novacron volume "
                f"detach {volume.name})"
            )
        if transaction.find(Operation, volume.restore) is not None:
            raise StateConflict(
                f"{volume.restore} is still restoring volume {volume.name!r}: cancel that instead "
                f"(novacron op cancel {volume.restore})"
            )
        if volume.protected:
            raise StateConflict(
                f"volume {volume.name!r} is protected from deletion: unprotect it first (novacron "
                f"volume unprotect {volume.name})"
            )
        check_volume_unreserved(transaction, volume.id, volume.name)
        transaction.audit("volume.delete", volume.id, self.by, volume.tenant)
        if deletion := None if self.purge else new_deletion(transaction, volume, self.by):
            record_deleted(transaction, volume, deletion, volume.node)
            forget_volume(transaction, volume, self.by)
        elif volume.files:
            transaction.put(replace(volume, deleting=True, updated_at=transaction.now))
        else:
            forget_volume(transaction, volume, self.by)
        return volume.id


class NoteVolumeGone(Struct, frozen=True, kw_only=True):
    """Deletes the record of a volume whose files its node has deleted, except the ``kept`` ones."""

    volume_id: str
    kept: tuple[str, ...] = ()
    by: Author

    def decide(self, transaction: Transaction) -> None:
        volume = transaction.find(Volume, self.volume_id)
        if volume is None or not volume.deleting:
            return
        if self.kept:
            retained = list(self.kept)
            transaction.event(
                "volume.files_kept", volume.id, self.by, tenant=volume.tenant, files=retained
            )
        forget_volume(transaction, volume, self.by)


class NoteVolumePivot(Struct, frozen=True, kw_only=True):
    """Records what a node has found of the pivot that a detached volume took along."""

    volume_id: str
    pivot: DiskPivot
    is_made: bool

    def decide(self, transaction: Transaction) -> None:
        volume = transaction.find(Volume, self.volume_id)
        if volume is not None and volume.vm is None and volume.pivot == self.pivot:
            files = files_after_pivot(volume.files, self.pivot, is_made=self.is_made)
            transaction.put(replace(volume, files=files, pivot=None))


def volumes_on(transaction: Transaction, node: Node) -> list[Volume]:
    """Return the volumes whose files are bound to a node, oldest first."""
    found = [each for each in transaction.all_of(Volume) if each.node == node.id]
    return sorted(found, key=lambda volume: volume.id)


def leave_node(transaction: Transaction, volume: Volume, node: Node, by: Author) -> None:
    """Bind a volume of a lost node to another node; delete it if its files were only there."""
    heir = _other_node(transaction, node, volume.pool)
    if heir is not None:
        transaction.put(replace(volume, node=heir))
    elif volume.vm is None:
        forget_volume(transaction, volume, by)


def reassign_volumes(transaction: Transaction, node: Node, by: Author) -> None:
    """Bind the volumes of a node that is being removed to other nodes.

    Raises StateConflict for volumes whose files are nowhere else. Volumes being deleted are
    dropped.
    """
    stranded = []
    for volume in volumes_on(transaction, node):
        heir = _other_node(transaction, node, volume.pool)
        # Without the pool's marker, another node may have other storage under that name.
        if heir is not None and volume.pool in transaction.node(heir).usable_shared_pools:
            transaction.put(replace(volume, node=heir))
        elif volume.deleting:
            forget_volume(transaction, volume, by)
        elif volume.vm is None:
            stranded.append(volume.name)
    if stranded:
        raise StateConflict(
            f"node {node.name!r} has the only files of {named('volumes', stranded)}: attach each "
            "to a VM there and migrate the VM, or delete them (novacron volume rm)"
        )


def _other_node(transaction: Transaction, node: Node, pool: str) -> str | None:
    """Return another node that shares the pool, if possible one that can use it now."""
    others = [
        (pool not in other.usable_shared_pools, other.id)
        for other in transaction.nodes()
        if other.id != node.id and pool in other.shared_pools
    ]
    return min(others)[1] if others and pool in node.shared_pools else None


def forget_volume(transaction: Transaction, volume: Volume, by: Author) -> None:
    """Delete a volume's record; the VM whose disk it was may move to its node again."""
    vm = None if volume.salvage is None else transaction.find(Vm, volume.salvage.vm)
    if vm is not None:
        left = tuple(each for each in vm.status.salvaged if each.volume != volume.id)
        put_vm(transaction, replace(vm, status=replace(vm.status, salvaged=left)))
    delete_with_dismissals(transaction, volume)
    transaction.event("volume.deleted", volume.id, by, tenant=volume.tenant, name=volume.name)


def _volume(transaction: Transaction, volume_id: str) -> Volume:
    volume = transaction.find(Volume, volume_id)
    if volume is None or volume.deleting:
        raise NotFound(f"there is no volume {volume_id}")
    return volume
