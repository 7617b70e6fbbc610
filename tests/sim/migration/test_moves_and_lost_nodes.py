"""Migrations one of whose nodes dies at each moment, and is confirmed off by a person."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from agent.simulated.guest import PauseReason
from agent.simulated.migration import SimulatedMigration
from controlplane.services.history.operations import cancel_operation
from controlplane.services.node.lost_nodes import plan_lost_node, remove_lost_node
from shared.derived.vm_properties import LOCATED, condition
from shared.journals.migration import MigrationStage
from shared.model import DiskSpec, ObservedPower, Vm
from shared.parts.spec_parts import MigrationSpec
from tests.sim.bench import ADMIN, Bench, run
from tests.sim.components.node import SHARED_POOL
from tests.worlds.sim.node_loss import lose

SHARED = (DiskSpec(name="root", size_gib=1, pool=SHARED_POOL),)
LOCAL = (DiskSpec(name="root", size_gib=1),)
SPECS: dict[str, dict[str, Any]] = {
    "shared disk": {"disks": SHARED},
    "shared disk, strict": {"disks": SHARED, "migration": MigrationSpec(strict=True)},
    "copied disk": {"disks": LOCAL},
}
Moment = Callable[[Bench], bool]


def vm_of(bench: Bench) -> Vm:
    (vm,) = bench.judge.replay.vms.values()
    return vm


def in_stage(stage: MigrationStage) -> Moment:
    def holds(bench: Bench) -> bool:
        claim = vm_of(bench).status.migration
        return claim is not None and claim.stage is stage

    return holds


def is_copying(bench: Bench) -> bool:
    return any(
        isinstance(each.migration, SimulatedMigration) and each.migration.transfer().bytes_done
        for each in bench.cluster.fabric.relays.values()
    )


def switches_over(bench: Bench) -> bool:
    domains = [d for node in bench.cluster.nodes.values() for d in node.state.domains.values()]
    return any(domain.pause_reason is PauseReason.SWITCHOVER for domain in domains)


def has_arrived(bench: Bench) -> bool:
    moves = [relay.migration for relay in bench.cluster.fabric.relays.values()]
    return any(each is not None and each.switched for each in moves)


MOMENTS: dict[str, Moment] = {
    "it is requested": in_stage(MigrationStage.REQUESTED),
    "the destination prepares": in_stage(MigrationStage.PREPARE),
    "the guest is copied": is_copying,
    "the guest switches over": switches_over,
    "the guest has arrived": has_arrived,
    "the source cleans up": in_stage(MigrationStage.FINALIZE),
}
# After a cancellation in the middle of the transfer.
UNDONE: dict[str, Moment] = {
    "the source aborts": in_stage(MigrationStage.ABORT),
    "both ends are asked": in_stage(MigrationStage.LOOK),
    "the destination cleans up": in_stage(MigrationStage.CLEAN),
    "the source resumes": in_stage(MigrationStage.RESUME),
}


def guests(bench: Bench) -> list[str]:
    """Return the nodes on which the VM's guest executes."""
    return [
        node.name
        for node in bench.cluster.nodes.values()
        if any(domain.executes for domain in node.state.domains.values())
    ]


async def lose_an_end(bench: Bench, end: str, moment: Moment, *, cancel: bool) -> str:
    """Migrate the VM, cut the power of one end at a moment, confirm it, and return its name."""
    home = await bench.where()
    operation = await bench.migrate()
    if cancel:
        await bench.until(lambda: is_copying(bench), look_s=0.001)
        await cancel_operation(bench.cluster.context(), ADMIN, operation.id)
    await bench.until(lambda: moment(bench), look_s=0.001)
    claim = vm_of(bench).status.migration
    assert claim is not None
    if end == "destination":
        await bench.until(lambda: booked(bench) is not None, look_s=0.001)
        home = booked(bench)
    assert home is not None
    await lose(bench, bench.cluster.nodes[home])
    return home


def booked(bench: Bench) -> str | None:
    claim = vm_of(bench).status.migration
    node = None if claim is None else bench.judge.replay.nodes.get(claim.destination or "")
    return None if node is None else node.name


CASES = [
    pytest.param(end, moment, cancel, id=f"{end}, while {name}")
    for end in ("source", "destination")
    for cancel, moments in ((False, MOMENTS), (True, UNDONE))
    for name, moment in moments.items()
]


@pytest.mark.parametrize("spec", SPECS.values(), ids=SPECS.keys())
@pytest.mark.parametrize(("end", "moment", "cancel"), CASES)
def test_migrating_vm_runs_once_after_the_loss_of_either_node(
    end: str, moment: Moment, cancel: bool, spec: dict[str, Any]
) -> None:
    async def story(bench: Bench) -> None:
        await bench.start(**spec)
        lost = await lose_an_end(bench, end, moment, cancel=cancel)
        if spec["disks"] is SHARED:
            await bench.until(lambda: vm_of(bench).status.migration is None, limit_s=60)
            await bench.until(lambda: len(guests(bench)) == 1, limit_s=60)
            assert guests(bench) != [lost]
        else:
            await asyncio.sleep(60)
            assert len(guests(bench)) <= 1
        bench.cluster.nodes[lost].boot()
        await bench.settled()
        assert len(guests(bench)) == 1

    run(story, nodes=3)


def test_a_vm_waits_for_the_lost_node_that_has_its_newest_data_and_says_so() -> None:
    async def story(bench: Bench) -> None:
        await bench.start(disks=LOCAL)
        lost = await cut_off_after_the_switch(bench)
        await bench.until(lambda: condition(vm_of(bench), LOCATED) is not None)
        noted = condition(vm_of(bench), LOCATED)
        assert noted is not None
        assert f"power {lost} on again" in noted.message
        (operation,) = bench.judge.replay.operations.values()
        assert operation.notes == (noted.message,)
        await asyncio.sleep(60)
        assert guests(bench) == []

        bench.cluster.network.heal_all()
        bench.cluster.nodes[lost].boot()
        await bench.settled()
        assert guests(bench) == [lost]
        assert condition(vm_of(bench), LOCATED) is None

    run(story, nodes=3)


def test_a_source_is_not_resumed_after_its_guest_has_written_to_shared_disks_elsewhere() -> None:
    async def story(bench: Bench) -> None:
        await bench.start(disks=SHARED)
        lost = await cut_off_after_the_switch(bench)
        await bench.until(lambda: len(guests(bench)) == 1, limit_s=60)
        attempt = vm_of(bench).status.attempt
        assert attempt is not None
        assert attempt.generation == 3, "neither the guest that left nor the one that arrived"
        bench.cluster.network.heal_all()
        bench.cluster.nodes[lost].boot()
        await bench.settled()

    run(story, nodes=3)


def test_a_guest_continues_where_it_was_when_its_newest_data_is_given_up() -> None:
    async def story(bench: Bench) -> None:
        await bench.start(disks=LOCAL)
        home = await bench.where()
        lost = await cut_off_after_the_switch(bench)
        await give_up(bench, lost)
        await bench.until(lambda: guests(bench) == [home], limit_s=30)
        nodes = bench.judge.replay.nodes
        await bench.until(lambda: lost not in {node.name for node in nodes.values()}, limit_s=30)
        vm = vm_of(bench)
        assert (vm.status.migration, vm.status.leftovers) == (None, ())
        assert condition(vm, LOCATED) is None

    run(story, nodes=3)


def test_a_guest_whose_shared_disk_may_have_changed_starts_again_once_a_person_has_ended_it() -> (
    None
):
    async def story(bench: Bench) -> None:
        shared = DiskSpec(name="data", size_gib=1, pool=SHARED_POOL)
        await bench.start(disks=(*LOCAL, shared))
        home = await bench.where()
        assert home is not None
        await give_up(bench, await cut_off_after_the_switch(bench))
        await bench.until(lambda: "virsh destroy" in waits_for(bench))
        await asyncio.sleep(60)
        assert guests(bench) == []
        (paused,) = bench.cluster.nodes[home].state.domains.values()
        paused.end(ObservedPower.STOPPED)
        await bench.until(lambda: guests(bench) == [home], limit_s=60)

    run(story, nodes=3)


def waits_for(bench: Bench) -> str:
    noted = condition(vm_of(bench), LOCATED)
    return "" if noted is None else noted.message


async def give_up(bench: Bench, name: str) -> None:
    """State that a lost node never returns, once the VM says that it waits for it."""
    await bench.until(lambda: f"node rm --lost {name}" in waits_for(bench))
    plan = await plan_lost_node(bench.cluster.context(), ADMIN, name)
    assert [(each.kind, each.name) for each in plan.losses] == [("newest data", "web-1/root")]
    await remove_lost_node(bench.cluster.context(), ADMIN, name)


async def cut_off_after_the_switch(bench: Bench) -> str:
    """Cut the destination off while only it knows that the guest runs there; then it dies."""
    times = bench.cluster.fabric.times
    bench.cluster.fabric.times = replace(times, reply_s=1.0)
    home = await bench.where()
    await bench.migrate()
    await bench.until(lambda: booked(bench) is not None, look_s=0.001)
    lost = booked(bench)
    assert lost is not None
    assert home is not None
    await bench.until(lambda: switches_over(bench), look_s=0.001)
    network = bench.cluster.network
    for replica in bench.cluster.replicas:
        network.cut(lost, replica)
    await bench.until(lambda: has_arrived(bench), look_s=0.001)
    network.cut(lost, home)
    # libvirt gives the connection up, and resumes the guest on the source as well.
    await asyncio.sleep(2 * times.stall_timeout_s)
    assert guests(bench) == [lost]
    await lose(bench, bench.cluster.nodes[lost])
    return lost
