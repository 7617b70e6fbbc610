"""Migrations of VMs in overlay networks: they begin only if the destination can connect the VM, and
its NICs end where the record says.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable

import pytest
from msgspec.structs import replace

from agent.hypervisor.ovn_faults import OvnFault
from controlplane.features.ovn.simulated import DEBIAN_13
from controlplane.sagas.engine import LOG_WAIT_AFTER_S
from controlplane.sagas.migrate import PREPARE_LIMIT
from controlplane.services.history.operations import cancel_operation
from controlplane.services.node.drains import drain_node
from controlplane.services.schemas.requests import DrainOrder, NewSnapshot
from controlplane.services.vm.disks import take_snapshot
from shared.errors import NovacronError
from shared.journals.migration import MigrationStage
from shared.model import DiskSpec, NicSpec, OperationState
from shared.parts.ovn import OvnState
from shared.parts.spec_parts import MigrationSpec
from tests.sim.bench import ADMIN
from tests.sim.components.process import later
from tests.sim.overlay_bench import LEADER_FAULTS, OverlayBench, run

# A guest stands still for 0.1 s.
SILENCE_S = 0.25
STEPS = ("admit", "precheck", "claim", "prepare", "transfer", "switch", "finalize")
UNDOS = ("undo-transfer", "undo-prepare", "undo-admit")
FAULTS = ("kill", "freeze", "depose", "databases", "source", "destination")
IN_EVERY_RUN = {
    ("prepare", "kill"),
    ("transfer", "freeze"),
    ("transfer", "destination"),
    ("switch", "depose"),
}


def stage(bench: OverlayBench) -> MigrationStage | None:
    claim = bench.vm("a").status.migration
    return None if claim is None else claim.stage


def phase(bench: OverlayBench) -> str:
    return next((each.phase for each in bench.replay.operations.values() if each.saga), "")


async def until_logged(caplog: pytest.LogCaptureFixture, text: str) -> None:
    with caplog.at_level(logging.INFO, "controlplane.sagas.engine"):
        await asyncio.sleep(LOG_WAIT_AFTER_S + 5)
    assert text in caplog.text


def strike(bench: OverlayBench, fault: str) -> Callable[[], None]:
    """Cause a fault, and return what mends it."""
    if fault == "databases":
        for replica in bench.cluster.replicas.values():
            replica.ovn.lose_copy()
        return lambda: None
    if fault in ("source", "destination"):
        node = bench.first if fault == "source" else bench.third
        node.crash_agent()
        return node.start_agent
    return {each.__name__: each for each in LEADER_FAULTS}[fault](bench, bench.leader)


@pytest.mark.parametrize("is_strict", [False, True], ids=["plain", "strict"])
def test_migrating_guest_is_silent_only_while_it_stands_still(is_strict: bool) -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin(migration=MigrationSpec(strict=is_strict))
        async with bench.talking(1.0 if is_strict else SILENCE_S):
            operation = await bench.move()
            await bench.until(lambda: stage(bench) is MigrationStage.TRANSFER)
            assert bench.allowed_nodes("a") == (bench.first.name, bench.third.name)
            assert (await bench.ended(operation)).state is OperationState.SUCCEEDED
            await bench.settled(2)
        assert bench.allowed_nodes("a") == (bench.third.name,)

    run(story)


def test_migration_waits_for_a_destination_that_does_not_follow(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin()
        bench.third.ovn.deafen()
        async with bench.talking(SILENCE_S):
            operation = await bench.move()
            await until_logged(
                caplog, "is waiting: the destination does not apply overlay network changes"
            )
            assert not bench.third.state.domains

            bench.third.ovn.mend()
            assert (await bench.ended(operation, 10)).state is OperationState.SUCCEEDED

    run(story)


def test_migration_gives_up_on_a_destination_that_does_not_follow() -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin()
        bench.third.ovn.deafen()
        async with bench.talking():
            assert "would arrive without its networks" in await bench.fails(await bench.move())
            await asyncio.sleep(1)
        assert bench.allowed_nodes("a") == (bench.first.name,)

    run(story)


def test_time_for_copying_files_does_not_count_as_waiting_for_networks() -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin(disks=(DiskSpec(name="root", size_gib=1),))
        context = bench.cluster.context()
        await bench.succeeds(take_snapshot(context, ADMIN, "a", NewSnapshot(name="s")))
        fetch_s = PREPARE_LIMIT.total_seconds() + 7
        bench.cluster.fabric.times = replace(bench.cluster.fabric.times, fetch_s=fetch_s)

        ended = await bench.ended(await bench.move(), 2 * fetch_s)

        assert ended.state is OperationState.SUCCEEDED

    run(story)


def test_migration_waits_for_a_destination_that_ceases_to_follow_while_it_prepares() -> None:
    """The destination has taken in both nodes long before its files are copied."""

    async def story(bench: OverlayBench) -> None:
        await bench.begin(disks=(DiskSpec(name="root", size_gib=1),))
        context = bench.cluster.context()
        await bench.succeeds(take_snapshot(context, ADMIN, "a", NewSnapshot(name="s")))
        bench.cluster.fabric.times = replace(bench.cluster.fabric.times, fetch_s=10.0)
        async with bench.talking(SILENCE_S):
            operation = await bench.move()
            await asyncio.sleep(5)
            assert stage(bench) is MigrationStage.PREPARE
            bench.third.ovn.deafen()
            await asyncio.sleep(20)
            assert stage(bench) is MigrationStage.PREPARE

            bench.third.ovn.mend()
            assert (await bench.ended(operation)).state is OperationState.SUCCEEDED

    run(story)


def test_migration_waits_while_the_databases_do_not_start(caplog: pytest.LogCaptureFixture) -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin()
        bench.leader.ovn.fault = "disk full"
        bench.leader.ovn.kill()
        async with bench.talking(SILENCE_S):
            operation = await bench.move()
            await until_logged(caplog, "the OVN databases fail to start")
            bench.leader.ovn.fault = ""
            assert (await bench.ended(operation, 20)).state is OperationState.SUCCEEDED

    run(story)


def test_drain_under_a_newer_leader_moves_only_vms_without_overlay_networks() -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin()
        await bench.add_vm("plain", bench.first, nics=(NicSpec(network="lan"),))
        bench.leader.ovn.installed = DEBIAN_13
        bench.leader.ovn.kill()
        await bench.until(lambda: bench.state is OvnState.TOO_NEW, 10)
        async with bench.talking():
            drain = await drain_node(bench.cluster.context(), ADMIN, bench.first.name, DrainOrder())
            assert "the leader's OVN is newer than a node's" in await bench.fails(drain)
        assert bench.places()["a"] == bench.first.name != bench.places()["plain"]

    run(story)


def test_drain_passes_over_a_node_that_cannot_connect_guests() -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin()
        bench.third.ovn.fail(OvnFault.NO_SWITCH)
        await asyncio.sleep(3)
        async with bench.talking(SILENCE_S):
            context = bench.cluster.context()
            await bench.succeeds(drain_node(context, ADMIN, bench.first.name, DrainOrder()))
        assert bench.places()["a"] == bench.second.name

    run(story)


@pytest.mark.parametrize(
    ("step", "fault"),
    [
        pytest.param(step, fault, marks=() if (step, fault) in IN_EVERY_RUN else pytest.mark.long)
        for step in (*STEPS, *UNDOS)
        for fault in FAULTS
    ],
)
def test_nic_ends_where_the_record_says_after_a_fault_in_a_step(step: str, fault: str) -> None:
    async def story(bench: OverlayBench) -> None:
        await bench.begin()
        mends: list[Callable[[], None]] = []

        def aim() -> None:
            if phase(bench) == step:
                bench.hooks.clear()
                later(0.0, lambda: mends.append(strike(bench, fault)))

        bench.hooks.append(aim)
        asking = bench.leader.process
        assert asking is not None
        asking.spawn(ask(bench, cancels=step in UNDOS), "request")
        await bench.until(lambda: bool(mends), 10)
        await asyncio.sleep(12)
        mends[0]()
        await bench.settled()
        home = bench.places()["a"]
        assert bench.allowed_nodes("a") == (home,)
        assert [n.name for n in (bench.first, bench.third) if n.state.ovn_taps()] == [home]
        assert bench.talk()

    async def ask(bench: OverlayBench, *, cancels: bool) -> None:
        with contextlib.suppress(NovacronError):
            operation = await bench.move()
            if cancels:
                await bench.until(lambda: bool(bench.third.state.domains))
                await cancel_operation(bench.cluster.context(), ADMIN, operation.id)

    run(story, replicas=2)
