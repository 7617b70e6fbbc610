"""Keeps a deleted image for the deleted VMs whose disks are overlays of it."""

from __future__ import annotations

from msgspec import Struct

from controlplane.commands.resources.image_builds import old_build
from controlplane.commands.transaction import Author, Transaction
from shared.derived.deleted import base_images
from shared.records.deleted import Deleted, KeptImage
from shared.records.identity import Share
from shared.records.images import Image


def keep_if_needed(transaction: Transaction, image: Image) -> None:
    if _is_needed(transaction, image.id):
        transaction.put(KeptImage(id=image.id, image=image))


def bring_back(transaction: Transaction, deleted: Deleted, by: Author) -> list[str]:
    """Make a VM's deleted base images old builds that are shared with nobody. Returns notes."""
    notes = []
    for image_id in sorted(base_images(deleted)):
        kept = transaction.find(KeptImage, image_id)
        # The recovery of another VM may have brought it back.
        if kept is not None and transaction.find(Image, image_id) is None:
            image = old_build(transaction, kept.image)
            transaction.delete(KeptImage, image_id)
            transaction.put(image)
            transaction.put(Share(id=image_id, tenants=()))
            transaction.event("image.created", image_id, by, tenant=image.tenant, name=image.name)
            notes.append(f"its base image had been deleted, and is back as {image.name!r}")
    return notes


class ForgetImage(Struct, frozen=True, kw_only=True):
    """Lets the replicas delete a kept image's content, unless a deleted VM needs it."""

    image_id: str

    def decide(self, transaction: Transaction) -> None:
        transaction.check_readable(Deleted)
        is_kept = transaction.find(KeptImage, self.image_id) is not None
        if is_kept and not _is_needed(transaction, self.image_id):
            transaction.delete(KeptImage, self.image_id)


def _is_needed(transaction: Transaction, image_id: str) -> bool:
    return any(image_id in base_images(deleted) for deleted in transaction.all_of(Deleted))
