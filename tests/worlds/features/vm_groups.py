"""Builds VM groups, for the worlds that need one of every kind."""

from __future__ import annotations

from typing import Any

from controlplane.commands.transaction import Author
from controlplane.features.vm_groups.commands.groups import CreateVmGroup
from shared.model import BootSpec, VmSpec
from shared.records.vm_groups import GroupVersion, VmGroup
from tests.worlds.api.world import BORN, World

SPEC = VmSpec(vcpus=1, memory_mib=256, boot=BootSpec(kernel="tiny-kernel"))


def version(number: int = 1, **fields: Any) -> GroupVersion:
    return GroupVersion(number=number, created_at=BORN, template="web", spec=SPEC, **fields)


def vm_group(name: str = "web", tenant: str = "default", **fields: Any) -> VmGroup:
    fields = {"id": "", "count": 0, "versions": (version(),), **fields}
    return VmGroup(name=name, tenant=tenant, created_at=BORN, updated_at=BORN, **fields)


def add_vm_group(world: World, name: str, tenant: str) -> dict[str, str]:
    """Return the id of a new group that can be rolled back, by its kind."""
    group = vm_group(f"{name}-vm-group", tenant, versions=(version(proven=True), version(2)))
    return {"vm_group": world.apply(CreateVmGroup(group=group, by=Author(f"{name}-user")))}
