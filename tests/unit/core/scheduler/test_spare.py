"""The rule that new VMs leave room for the loss of any one node."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from controlplane.scheduler.evacuation import restarting
from controlplane.scheduler.headroom import Losses
from controlplane.scheduler.planner import Planner
from controlplane.scheduler.request import unruled
from controlplane.scheduler.snapshot import build_snapshot
from controlplane.scheduler.spare import RULE, SpareCapacity
from shared.derived.states import VmAction
from shared.derived.vm_properties import HELD_BACK, PLACED, condition
from shared.model import Node, ObservedPower, Vm
from shared.parts.cluster.settings import PlacementLimits
from shared.parts.cpu_models import CpuSettings
from shared.parts.placement_policies import SpareNodes
from tests.worlds.core.lost_node import bound
from tests.worlds.core.reconcilers import Term
from tests.worlds.samples.cluster import CLUSTER
from tests.worlds.scheduler.cluster_text import make_vm
from tests.worlds.scheduler.headroom import SETTINGS, a_node

SIZES = (("1", "512"), ("2", "1024"), ("1", "3000"))


def lacks_room(nodes: list[Node], vms: list[Vm]) -> bool:
    planner = Planner(build_snapshot(nodes, vms, SETTINGS))
    losses = Losses().of_each(planner, nodes, restarting(vms))
    return any(each.lacks_room for loss in losses for each in loss.stranded)


@given(st.integers(2, 5), st.lists(st.sampled_from(SIZES), min_size=1, max_size=40))
@settings(deadline=None, max_examples=60)
def test_new_vms_take_what_is_left_beside_any_loss(
    count: int, sizes: list[tuple[str, str]]
) -> None:
    nodes = [a_node(f"n{number}") for number in range(count)]
    vms = [
        make_vm(f"v{number:02}", vcpus=vcpus, memory=memory)
        for number, (vcpus, memory) in enumerate(sizes)
    ]
    planner = Planner(build_snapshot(nodes, [], SETTINGS))

    placements = SpareCapacity().place(planner, vms, nodes, [], unruled)

    assert len(placements) == len(vms)
    placed: list[Vm] = []
    refused: set[tuple[str, str]] = set()
    for vm, size, placement in zip(vms, sizes, placements, strict=True):
        if placement.node is not None:
            placed.append(bound(vm, placement.node))
            continue
        assert placement.reason().startswith(RULE)
        if size in refused:
            # One like it waits for the next pass, even if VMs since then fill the nodes better.
            continue
        refused.add(size)
        # It was right to hold it back: beside those before it, a loss would leave VMs out.
        other = Planner(build_snapshot(nodes, placed, SETTINGS))
        (alone,) = SpareCapacity().place(other, [vm], nodes, placed, unruled)
        assert alone.node is None
    assert not lacks_room(nodes, placed)


def test_placements_beyond_the_limit_of_checks_wait_for_the_next_pass(monkeypatch: Any) -> None:
    monkeypatch.setattr("controlplane.scheduler.spare.CHECKS_MAX", 3)
    nodes = [a_node("a"), a_node("b")]
    vms = [make_vm(f"v{number}", vcpus="1", memory="3000") for number in range(8)]
    planner = Planner(build_snapshot(nodes, [], SETTINGS))

    placements = SpareCapacity().place(planner, vms, nodes, [], unruled)

    assert 0 < len(placements) < len(vms)
    assert all(placement.node is not None for placement in placements)


class Ruled(Term):
    """Two nodes, each with room for three VMs of 4 GiB, in a cluster that refuses."""

    def __init__(self) -> None:
        super().__init__()
        self.sessions.connect(self.world.join("n2"))
        self.set(SpareNodes.REFUSE)

    def set(self, rule: SpareNodes) -> None:
        cluster = replace(
            CLUSTER, shutdown=None, cpu=CpuSettings(), scheduler=PlacementLimits(spare_nodes=rule)
        )
        self.state.put(cluster, self.state.revision + 1)

    def placed(self) -> int:
        return sum(vm.record.status.node is not None for vm in self.state.vms.values())


async def test_many_creations_at_once_leave_a_node_to_spare() -> None:
    term = Ruled()
    for number in range(8):
        term.world.create(f"vm-{number}", memory_mib=4096)
    await term.place.reconcile()
    assert term.placed() == 3

    last = term.state.vm_id_by_name("default", "vm-7")
    assert last is not None
    noted = condition(term.world.vm(last), PLACED)
    assert noted is not None
    assert noted.message.startswith(RULE)
    assert "could not restart" in noted.message
    assert noted.reason == HELD_BACK
    revision = term.state.vms[last].revision
    term.world.clock.at += timedelta(hours=2)
    await term.place.reconcile()
    assert term.placed() == 3
    assert term.state.vms[last].revision == revision, "waiting costs no writes"

    term.set(SpareNodes.WARN)
    await term.place.reconcile()
    assert term.placed() == 6


async def test_a_vm_that_exists_may_always_start_again() -> None:
    term = Ruled()
    term.set(SpareNodes.OFF)
    old = term.world.running("old", memory_mib=4096)
    term.world.act(old, VmAction.STOP)
    term.world.report(old, ObservedPower.STOPPED)
    for number in range(4):
        term.world.create(f"vm-{number}", memory_mib=4096)
    await term.place.reconcile()
    term.set(SpareNodes.REFUSE)
    term.world.act(old, VmAction.START)

    await term.place.reconcile()
    await term.starts.reconcile()

    assert term.world.vm(old).status.generation == 2
