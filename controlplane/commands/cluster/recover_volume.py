"""Gives a volume that is newer than the restored backup its record, or its files, back."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.cluster.found_keys import claim_key
from controlplane.commands.resources.library import make_named
from controlplane.commands.restored import RECOVERING, is_recovering
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, require_level
from shared.derived.vm_properties import change_of_file
from shared.errors import StateConflict
from shared.model import Operation
from shared.parts.restores import NUMBERS_PER_S
from shared.records.deleted import Deleted
from shared.records.volumes import Volume


class RecoverVolume(Struct, frozen=True, kw_only=True, tag="recover_volume"):
    """Returns the volume's id. Raises NameTaken, NotFound, StateConflict, UpgradeUnfinished.

    ``files`` is its backing chain on the node, and ``key`` what their headers name. A recorded
    volume keeps its name and tenant.
    """

    volume_id: str
    name: str
    tenant: str
    pool: str
    node_id: str
    files: tuple[str, ...]
    size_gib: int
    key: str = ""
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, REVIEW_LEVEL, "recovering a volume")
        cluster = transaction.cluster()
        if cluster is None or is_recovering(cluster):
            raise StateConflict(RECOVERING)
        known = transaction.find(Volume, self.volume_id)
        if (deleted := transaction.find(Deleted, self.volume_id)) is not None:
            raise StateConflict(
                f"volume {deleted.name!r} is recorded as deleted: undelete it first (novacron "
                f"volume undelete {deleted.id})"
            )
        if known and (known.vm or known.deleting or transaction.find(Operation, known.restore)):
            raise StateConflict(
                f"volume {known.name!r} is attached, or is being deleted or restored: only a "
                f"detached volume can get other files (novacron volume detach {known.name})"
            )
        if (
            known
            and known.files
            and change_of_file(self.files[-1]) < change_of_file(known.files[-1])
        ):
            raise StateConflict(
                f"{self.files[-1]} is older than the file of volume {known.name!r}: delete it, or "
                "copy its data with qemu-img convert"
            )
        volume = known or Volume(
            id=self.volume_id,
            name=self.name,
            tenant=self.tenant,
            created_at=transaction.now,
            updated_at=transaction.now,
            size_gib=self.size_gib,
        )
        volume = replace(
            volume,
            updated_at=transaction.now,
            size_gib=self.size_gib,
            pool=self.pool,
            node=transaction.node(self.node_id).id,
            files=self.files,
            pivot=None,
            restore="",
            change=max(volume.change, cluster.epoch * NUMBERS_PER_S),
            salvage=volume.salvage and replace(volume.salvage, tops=()),
            key=self.key,
            is_encrypted=bool(self.key),
        )
        if self.key and (why := claim_key(transaction, self.key, volume.tenant)):
            raise StateConflict(f"{self.files[-1]} {why}")
        transaction.audit("volume.recover", volume.id, self.by, volume.tenant)
        if known is None:
            return make_named(transaction, volume, self.by)
        transaction.put(volume)
        return volume.id
