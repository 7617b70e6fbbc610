"""Checks that a new build of an image can take the place of the old one."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from controlplane.commands.transaction import Transaction
from shared.errors import ImageUnfit
from shared.records.images import Image, ImageFormat
from shared.records.templates import Template
from shared.text.units import GIB

# Leaves space for a suffix such as ".20260131-2" in a name of 63 characters.
STEM_MAX = 48
_KINDS = {ImageFormat.ISO: "an ISO image", ImageFormat.CONTAINER: "a container image"}


def old_build(transaction: Transaction, image: Image) -> Image:
    """Return an image as superseded, with a free name that has its date."""
    dated = name = f"{image.name[:STEM_MAX]}.{image.created_at:%Y%m%d}"
    number = 1
    while transaction.by_name(Image, name, image.tenant) is not None:
        number += 1
        name = f"{dated}-{number}"
    return replace(image, name=name, superseded=True, protected=False, updated_at=transaction.now)


def check_same_kind(old: Image, new_format: ImageFormat) -> None:
    """Raise ImageUnfit if what names the old image could not use a build of this format."""
    was, becomes = (_KINDS.get(found, "a disk image") for found in (old.format, new_format))
    if was != becomes:
        raise ImageUnfit(f"{old.name!r} is {was}, but its new build is {becomes}: use another name")


def outgrown_templates(
    templates: Iterable[Template], tenant: str, name: str, virtual_bytes: int
) -> tuple[str, ...]:
    """Return a note for each of a tenant's templates whose disk is too small for a new build."""
    needed_gib = -(-virtual_bytes // GIB)
    notes = (
        f"the new build needs {needed_gib} GiB, but disk {disk.name!r} of template "
        f"{template.name!r} has {disk.size_gib} GiB: create the template again with a larger disk"
        for template in templates
        if template.tenant == tenant
        for disk in template.spec.disks or ()
        if disk.source and disk.source.image == name and (disk.size_gib or needed_gib) < needed_gib
    )
    return tuple(sorted(notes))
