"""Fills a cluster in memory with VMs behind a router, and an outside network."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from controlplane.commands.resources.networks import CreateNetwork
from controlplane.commands.resources.ovn_networks import CreateOvnNetwork
from controlplane.commands.vm.vms import CreateVm
from controlplane.features.ovn.commands import NoteOvnService
from controlplane.features.routers.commands.routers import CreateRouter
from shared.model import DEFAULT_TENANT, BootSpec, NicSpec, Vm, VmSpec
from shared.parts.ovn import OutsideNetwork, OvnState, UplinkFacts
from shared.records.networks import Network
from tests.console.samples.overlays import ADA, OVN
from tests.worlds.api.world import World


def fill_routing(world: World) -> None:
    """Add two nodes with an uplink. web-1 and web-2 run in ``app``, behind the router ``edge``."""
    ovn = replace(OVN, uplinks=(UplinkFacts(name="wan", bridge="br0", mtu=1500),))
    nodes = [world.join(name, ovn=ovn) for name in ("n1", "n2")]
    now = world.clock.now()
    public = Network(
        id="",
        name="public",
        created_at=now,
        updated_at=now,
        subnet="192.0.2.0/24",
        gateway="192.0.2.1",
        first="192.0.2.100",
        last="192.0.2.199",
        outside=OutsideNetwork(uplink="wan", key=0),
    )
    world.apply(CreateNetwork(network=public, by=ADA))
    own: dict[str, Any] = {"tenant": DEFAULT_TENANT, "by": ADA}
    world.apply(CreateRouter(name="edge", outside="public", **own))
    world.apply(CreateOvnNetwork(name="app", subnet="10.1.0.0/24", router="edge", **own))
    world.apply(NoteOvnService(state=OvnState.SERVING, replica="r1", release=OVN.release, why=""))
    boot, nics = BootSpec(kernel="tiny-kernel"), (NicSpec(network="app"),)
    spec = VmSpec(vcpus=1, memory_mib=256, boot=boot, nics=nics)
    for name, node_id in zip(("web-1", "web-2"), nodes, strict=True):
        world.apply(CreateVm(name=name, labels={"app": "web"}, spec=spec, **own))
        vm = world.state.named(Vm, name, DEFAULT_TENANT)
        assert vm is not None
        world.run(vm.id, node_id)
