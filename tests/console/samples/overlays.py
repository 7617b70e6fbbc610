"""Fills a cluster in memory with two tenants, whose overlay networks have the same name."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from msgspec.structs import replace

from controlplane.commands.identity.tenants import CreateTenant
from controlplane.commands.resources.networks import CreateNetwork
from controlplane.commands.resources.ovn_networks import CreateOvnNetwork
from controlplane.commands.transaction import Author
from controlplane.commands.vm.vms import CreateVm
from shared.derived.vm_properties import CONNECTED
from shared.model import BootSpec, NicSpec, Node, Power, Vm, VmSpec
from shared.parts.inventory import BridgeFacts
from shared.parts.ovn import OvnFacts
from shared.parts.quota_limits import Quota
from shared.records.identity import Tenant
from shared.records.networks import Network
from tests.worlds.api.world import World

ADA = Author("ada")
OVN = OvnFacts(release="23.03.1", address="10.0.0.1", mtu=1442)
SUBNETS = {"acme": "10.1.0.0/24", "globex": "10.2.0.0/24"}


def fill_overlays(world: World) -> None:
    """Add n1 with OVN, n2 without, the cell's network ``office``, and the tenants of ``SUBNETS``.

    Each may have two networks, and has ``app``. In acme's, ``db`` is stopped and ``web`` has just
    started.
    """
    bridges = (BridgeFacts(name="br0"),)
    node_id = world.join("n1", bridges=bridges, ovn=OVN)
    world.join("n2", bridges=bridges)
    made: dict[str, Any] = dict.fromkeys(("created_at", "updated_at"), world.clock.now())
    for name, subnet in SUBNETS.items():
        tenant = Tenant(id="", name=name, quota=Quota(networks=2), **made)
        tenant_id = world.apply(CreateTenant(tenant=tenant, by=ADA))
        world.apply(CreateOvnNetwork(name="app", tenant=tenant_id, subnet=subnet, by=ADA))
    world.apply(CreateNetwork(network=Network(id="", name="office", bridge="br0", **made), by=ADA))
    acme = tenant_id_of(world, "acme")
    for name, power in (("db", Power.STOPPED), ("web", Power.RUNNING)):
        boot, nics = BootSpec(kernel="tiny-kernel"), (NicSpec(network="app"),)
        spec = VmSpec(vcpus=1, memory_mib=256, power=power, boot=boot, nics=nics)
        world.apply(CreateVm(name=name, tenant=acme, labels={}, spec=spec, by=ADA))
    world.run(vm_of(world, "web").id, node_id)


def tenant_id_of(world: World, name: str) -> str:
    tenant = world.state.named(Tenant, name)
    assert tenant is not None
    return tenant.id


def vm_of(world: World, name: str) -> Vm:
    vm = world.state.named(Vm, name, tenant_id_of(world, "acme"))
    assert vm is not None
    return vm


def node_of(world: World, name: str) -> Node:
    node = world.state.named(Node, name)
    assert node is not None
    return node


def age_connection(world: World, name: str, minutes: int = 2) -> None:
    """Let a VM have waited so long for its NICs."""
    vm, since = vm_of(world, name), world.clock.now() - timedelta(minutes=minutes)
    conditions = tuple(
        replace(each, since=since) if each.type == CONNECTED else each
        for each in vm.status.conditions
    )
    aged = replace(vm, status=replace(vm.status, conditions=conditions))
    world.state.put(aged, world.state.revision)


def report_ovn(world: World, name: str, facts: OvnFacts | None) -> None:
    node = node_of(world, name)
    assert node.inventory is not None
    changed = replace(node, inventory=replace(node.inventory, ovn=facts))
    world.state.put(changed, world.state.revision)
