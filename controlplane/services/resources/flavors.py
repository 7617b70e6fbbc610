"""Serves flavors."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from controlplane.commands.resources.flavors import CreateFlavor, DeleteFlavor
from controlplane.commands.upgrade import IMAGES_LEVEL, require_level
from controlplane.services.context import Context, Principal, write_permission
from controlplane.services.resources.named_resources import ResourceKind, item_after
from controlplane.services.schemas.record_views import view_from
from controlplane.services.scope import needs
from controlplane.services.spec.validation import check_name
from shared.parts.spec_parts import DiskGib, MemoryMib, Vcpus
from shared.records.flavors import Flavor
from shared.text.names import Name, OneLine


class NewFlavor(Struct, frozen=True, kw_only=True):
    """A VM size to create; ``root_gib`` is the size of a VM's first disk."""

    name: Name
    vcpus: Vcpus
    memory_mib: MemoryMib
    root_gib: DiskGib | None = None
    description: OneLine = ""


class FlavorView(Struct, frozen=True, kw_only=True):
    """``root_gib`` is the size of a VM's first disk; null if the flavor does not set it."""

    id: str
    name: str
    created_at: datetime
    description: str
    vcpus: int
    memory_mib: int
    root_gib: int | None


class FlavorList(Struct, frozen=True, kw_only=True):
    items: tuple[FlavorView, ...]
    next_cursor: str | None
    revision: str


@needs(write_permission(Flavor))
async def create_flavor(context: Context, principal: Principal, new: NewFlavor) -> FlavorView:
    """Create a flavor and return it.

    Raises Forbidden, ValidationFailed, NameTaken, UpgradeUnfinished, and what committing raises.
    """
    require_level(context.state, IMAGES_LEVEL, "flavors")
    check_name(new.name)
    flavor = Flavor(
        id="",
        name=new.name,
        created_at=context.clock.now(),
        vcpus=new.vcpus,
        memory_mib=new.memory_mib,
        root_gib=new.root_gib,
        description=new.description,
    )
    flavor_id = await context.execute(CreateFlavor(flavor=flavor, by=principal.author))
    return item_after(context, FLAVORS, flavor_id)


FLAVORS = ResourceKind(
    record=Flavor,
    item=FlavorView,
    listing=FlavorList,
    view=lambda _, stored: view_from(FlavorView, stored.record),
    delete=lambda flavor_id, by: DeleteFlavor(flavor_id=flavor_id, by=by),
    deletes="Delete a flavor; VMs that were created with it do not change",
    create=create_flavor,
    creates="Create a flavor: a named VM size",
    is_shared=True,
)
