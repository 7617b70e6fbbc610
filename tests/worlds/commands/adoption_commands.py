"""Shares the fixtures of ``tests/unit/core/commands/vm/test_commands_adoption.py``."""

from __future__ import annotations

from typing import Any

from controlplane.commands.resources.networks import CreateNetwork
from controlplane.commands.vm.adoption import AdoptDomain
from shared.messages.foreign_domains import ForeignDomain, ForeignNic
from shared.model import DiskSpec, ObservedPower, Vm
from shared.parts.adoption import AdoptionStage
from shared.parts.attachments import DiskFiles
from shared.records.networks import Network
from tests.worlds.core.world import BORN, USER, CoreWorld, spec

UUID = "0f0f0f0f-1111-4222-8333-444444444444"
RUNNING, STOPPED = ObservedPower.RUNNING, ObservedPower.STOPPED


def domain(**changes: Any) -> ForeignDomain:
    fields: dict[str, Any] = {
        "name": "Web Server (old)",
        "uuid": UUID,
        "power": RUNNING,
        "spec": spec(disks=(DiskSpec(name="vda", size_gib=20),)),
        "files": (DiskFiles(disk="vda", files=("web.qcow2",)),),
        "nics": (ForeignNic(mac="52:54:00:aa:bb:cc", bridge="br0"),),
    }
    return ForeignDomain(**{**fields, **changes})


def network(name: str = "office") -> Network:
    return Network(id="", name=name, created_at=BORN, updated_at=BORN, bridge="br0")


def adopted(world: CoreWorld, *, manage: bool = False, **changes: Any) -> str:
    """Return the id of the VM that a domain on ``n1`` becomes."""
    if not world.state.networks:
        world.apply(CreateNetwork(network=network(), by=USER))
    before = set(world.state.vms)
    world.apply(adopt(world, manage=manage, **changes))
    return next(iter(set(world.state.vms) - before))


def adopt(world: CoreWorld, *, manage: bool = False, **changes: Any) -> AdoptDomain:
    return AdoptDomain(
        node_id=world.node_id,
        tenant="default",
        domain=domain(**changes),
        manage=manage,
        by=USER,
    )


def stage(vm: Vm) -> AdoptionStage:
    assert vm.adoption is not None
    return vm.adoption.stage


def managed(world: CoreWorld, **changes: Any) -> str:
    vm_id = adopted(world, manage=True, **changes)
    world.report(vm_id, changes.get("power", RUNNING))
    assert stage(world.vm(vm_id)) is AdoptionStage.MANAGED
    return vm_id
