"""Gives VMs of a cluster in memory the copies that the leader and two nodes would have made."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from msgspec.structs import replace

from controlplane.commands.node.nodes import SetNodeState
from controlplane.features.standbys.commands.standbys import CreateStandby
from shared.journals.standby_starts import Salvage, SalvagedOn, StandbyStart
from shared.model import DEFAULT_TENANT, NodeState, Record, Vm
from shared.records.standbys import Standby, StandbyCopy, StandbyDisk, StandbySeries
from shared.records.volumes import Volume
from tests.worlds.api.world import SYSTEM, World


def vm_named(world: World, name: str) -> Vm:
    vm = world.state.named(Vm, name, DEFAULT_TENANT)
    assert vm is not None
    return vm


def node_id(world: World, name: str) -> str:
    return world.state.node_id_by_name(name) or ""


def add_standby(world: World, name: str, **fields: Any) -> str:
    now = world.clock.now()
    standby = Standby(id="", name=name, created_at=now, updated_at=now, **fields)
    return world.apply(CreateStandby(standby=standby, by=SYSTEM))


def keep_copies(
    world: World, name: str, node: str, *ages_s: int, problem: str = ""
) -> StandbySeries:
    """Let a node keep copies of a VM that are so old, the oldest first."""
    vm, now = vm_named(world, name), world.clock.now().replace(microsecond=0)
    disks = tuple(StandbyDisk(name=d.name, pool=d.pool, size_gib=d.size_gib) for d in vm.spec.disks)
    copies = tuple(
        StandbyCopy(
            id=f"copy-{age_s}",
            at=now - timedelta(seconds=age_s),
            disks=disks,
            generation=vm.status.generation,
            change=0,
            sent_bytes=3 << 20,
            took_s=2.0,
        )
        for age_s in ages_s
    )
    series = StandbySeries(
        id=f"standby-series-{name}",
        vm=vm.id,
        standby="",
        created_at=now,
        node=node_id(world, node),
        disks=disks if node else (),
        copies=copies,
        problem=problem,
    )
    put_record(world, series)
    return series


def salvage(world: World, name: str, node: str, *, waits: bool) -> None:
    """Let a VM have started from a copy that lacked 250 s, and left its disk on a node."""
    vm, now = vm_named(world, name), world.clock.now().replace(microsecond=0)
    origin = Salvage(vm=vm.id, domain_name=vm.domain_name, disk="root", tops=("top",) * waits)
    volume = Volume(
        id="volume-old",
        name=f"{name}-root-old",
        created_at=now,
        updated_at=now,
        size_gib=1,
        pool="default",
        node=node_id(world, node),
        protected=True,
        salvage=origin,
    )
    start = StandbyStart(at=now, missing_from=now - timedelta(seconds=250), missing_until=now)
    left = SalvagedOn(volume=volume.id, node=node_id(world, node))
    put_record(world, volume)
    put_record(world, replace(vm, status=replace(vm.status, standby_start=start, salvaged=(left,))))


def silence(world: World, node: str) -> None:
    world.apply(SetNodeState(node_id=node_id(world, node), state=NodeState.SILENT, by=SYSTEM))


def put_record(world: World, record: Record) -> None:
    """Write a record past all commands."""
    revision = world.state.revision + 1
    world.state.put(record, revision)
    world.state.advanced(revision)
