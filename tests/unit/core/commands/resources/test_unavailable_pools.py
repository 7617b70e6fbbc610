"""Tests who inherits a removed node's volumes while other nodes cannot use their shared pool."""

from __future__ import annotations

from types import SimpleNamespace

from msgspec.structs import replace

from controlplane.commands.resources.volumes import leave_node, reassign_volumes
from shared.errors import StateConflict
from shared.parts.inventory import PoolFacts
from tests.worlds.commands.disks import make_volume, volume, world
from tests.worlds.core.world import INVENTORY, USER

__all__ = ["world"]


def share(world, node_id, *, unavailable=False):
    pool = PoolFacts(name="nfs", capacity_gib=9, free_gib=9, shared=True, unavailable=unavailable)
    node = replace(world.node(node_id), inventory=replace(INVENTORY, pools=(pool,)))
    world.state.put(node, world.state.revision)
    return node_id


def volume_beside_unmounted_node(world):
    make_volume(world, pool="nfs")
    world.state.put(replace(volume(world), node=share(world, world.node_id)), world.state.revision)
    return share(world, world.join("unmounted"), unavailable=True)


def test_removal_waits_for_a_node_that_can_use_the_pool(world):
    volume_beside_unmounted_node(world)
    remove = SimpleNamespace(decide=lambda change: reassign_volumes(change, world.node(), USER))
    assert isinstance(world.refused(remove), StateConflict)
    mounted = share(world, world.join("mounted"))
    world.apply(remove)
    assert volume(world).node == mounted


def test_volume_of_a_lost_node_survives_an_outage_of_its_pool(world):
    other = volume_beside_unmounted_node(world)
    world.apply(
        SimpleNamespace(decide=lambda change: leave_node(change, volume(world), world.node(), USER))
    )
    assert volume(world).node == other
