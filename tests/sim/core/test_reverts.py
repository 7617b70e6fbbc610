"""Tests a revert with a restart and what happens to it meanwhile, and snapshots of lost nodes.

The tests of sagas kill a revert's leader.
"""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from msgspec.structs import replace

from agent.simulated.disks import SimulatedDisks
from agent.simulated.driver import SimulatedDriver
from controlplane.commands.vm import reports
from controlplane.services.history.operations import cancel_operation
from controlplane.services.node.nodes import set_cordon
from controlplane.services.schemas.requests import CordonOrder, NewSnapshot, NewVm, RevertOrder
from controlplane.services.schemas.views import OperationView
from controlplane.services.vm.disks import delete_snapshot, revert_vm, take_snapshot
from controlplane.services.vm.vms import act_on_vm, create_vm, delete_vm
from shared.derived.states import VmAction, vm_phase
from shared.errors import HypervisorError, RecordUnreadable, RevertRefused, StateConflict
from shared.model import DiskSpec, OperationState, Power, VmPhase
from shared.parts.hardware import HardwareSpec
from shared.parts.spec_parts import HaSpec
from shared.records.tpm import TpmState, TpmVersion
from tests.sim.bench import ADMIN
from tests.sim.components.encryptor import PlainEncryptor
from tests.sim.disaster import Disaster
from tests.sim.kept_backups import PutRecords, contents, write
from tests.sim.observers.events import DeleteAsked
from tests.sim.standby_bench import LOCAL, StandbyBench, run
from tests.worlds.sim.node_loss import SHARED, confirm, until_silent

NAME = "web-1"
THEN, SINCE, LATER = 11, 22, 33


async def prepare(bench: StandbyBench, disks: tuple[DiskSpec, ...] = LOCAL, **spec: Any) -> None:
    await bench.begin(disks, **spec)
    write(bench.node, bench.vm, {1: THEN})
    await snapshot(bench, "then")
    write(bench.node, bench.vm, {1: SINCE})


async def snapshot(bench: StandbyBench, name: str) -> None:
    new = NewSnapshot(name=name)
    await bench.succeeds(take_snapshot(bench.cluster.context(), ADMIN, NAME, new))


async def revert(bench: StandbyBench, name: str = "then") -> OperationView:
    return await revert_vm(bench.cluster.context(), ADMIN, NAME, name, RevertOrder(restart=True))


async def act(bench: StandbyBench, action: VmAction) -> OperationView:
    return await act_on_vm(bench.cluster.context(), ADMIN, NAME, action)


async def until_phase(bench: StandbyBench, operation: OperationView, phase: str) -> None:
    operations = bench.replay.operations
    await bench.until(lambda: operations[operation.id].phase == phase, look_s=0.001)


async def outcome(bench: StandbyBench, operation: OperationView) -> tuple[str, VmPhase, int]:
    """Return the operation's error code, and the VM's phase and data once all is at rest."""
    await bench.until(lambda: operation.id in bench.replay.finished, 1000, look_s=1)
    error = bench.replay.finished[operation.id].error
    await bench.settled()
    return "" if error is None else error.code, vm_phase(bench.vm), data(bench)


def data(bench: StandbyBench) -> int:
    return contents(bench.node, bench.vm)["root"][1]


def refuse_overlays(monkeypatch: pytest.MonkeyPatch) -> None:
    async def refuse(*_: object) -> None:
        raise HypervisorError("No space left on device")

    monkeypatch.setattr(SimulatedDisks, "create_overlay", refuse)


@pytest.mark.parametrize("before", [None, VmAction.STOP, VmAction.PAUSE])
def test_vm_runs_on_the_snapshot_and_on_its_cordoned_node(before: VmAction | None) -> None:
    async def story(bench: StandbyBench) -> None:
        await prepare(bench, hardware=HardwareSpec(tpm=True), ha=HaSpec(restart=False))
        home = bench.node.name
        if before is not None:
            await bench.succeeds(act(bench, before))
        if before is not VmAction.STOP:
            await set_cordon(bench.cluster.context(), ADMIN, home, CordonOrder(), cordoned=True)
        assert await outcome(bench, await revert(bench)) == ("", VmPhase.RUNNING, THEN)
        assert (bench.node.name, bench.vm.status.crashes) == (home, 0)

    run(story, nodes=2)


def test_vm_is_reverted_past_a_later_snapshot_and_back_to_it() -> None:
    async def story(bench: StandbyBench) -> None:
        await prepare(bench)
        await snapshot(bench, "later")
        for name, content in (("then", THEN), ("later", SINCE)):
            write(bench.node, bench.vm, {1: LATER})
            assert await outcome(bench, await revert(bench, name)) == ("", VmPhase.RUNNING, content)

    run(story, nodes=1)


def test_every_reason_is_given_before_the_power_is_cut() -> None:
    async def story(bench: StandbyBench) -> None:
        await prepare(bench)
        before, storage = bench.vm, bench.node.state.storage
        lower, top = before.disks.files[0].files
        del storage.pool("default")[lower]
        storage.pool("default")["theirs.qcow2"] = 1
        storage.over["default", "theirs.qcow2"] = top
        with pytest.raises(RevertRefused) as refused:
            await revert(bench)
        assert [error.code for error in refused.value.errors] == ["disk_missing", "foreign_overlay"]

        bench.node.crash_agent()  # Not yet known to be unreachable.
        with pytest.raises(RevertRefused, match="unreachable"):
            await revert(bench)
        assert (bench.vm.spec, bench.vm.disks) == (before.spec, before.disks)
        assert bench.node.found().running

    run(story, nodes=2)


def test_file_that_another_change_has_yet_to_create_is_not_called_missing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def story(bench: StandbyBench) -> None:
        await prepare(bench)
        monkeypatch.setattr("controlplane.services.vm.reverts._ask_node", None)
        await take_snapshot(bench.cluster.context(), ADMIN, "web-1", NewSnapshot(name="other"))
        with pytest.raises(RevertRefused) as refused:
            await revert(bench)
        assert [error.code for error in refused.value.errors] == ["disks_in_use"]

    run(story, nodes=1)


def test_undecryptable_tpm_state_refuses_before_the_power_is_cut(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def refuse(*_: object) -> bytes:
        raise RecordUnreadable("it is damaged")

    async def story(bench: StandbyBench) -> None:
        await prepare(bench, hardware=HardwareSpec(tpm=True))
        monkeypatch.setattr(PlainEncryptor, "decrypt", refuse)
        with pytest.raises(RevertRefused, match="it is damaged") as refused:
            await revert(bench)
        assert [error.code for error in refused.value.errors] == ["tpm_state_missing"]
        assert (bench.vm.status.backup, data(bench)) == (None, SINCE)

    run(story, nodes=1)


def test_missing_tpm_state_refuses_a_snapshot_that_has_none() -> None:
    async def story(bench: StandbyBench) -> None:
        await prepare(bench, hardware=HardwareSpec(tpm=True))
        await bench.succeeds(act(bench, VmAction.STOP))
        await bench.settled()
        vm, leading = bench.vm, bench.cluster.leading()
        assert leading is not None
        disks = replace(vm.disks, snapshots=(replace(vm.disks.snapshots[0], firmware=""),))
        missing = TpmState(id=vm.id, current=TpmVersion(used=True, generation=99))
        await leading.leader.apply(PutRecords((replace(vm, disks=disks), missing)), 5)
        with pytest.raises(RevertRefused, match="reset-tpm"):
            await revert(bench)

    run(story, nodes=1)


def test_stopped_vm_that_could_not_start_is_not_reverted() -> None:
    async def story(bench: StandbyBench) -> None:
        await prepare(bench)
        await bench.succeeds(act(bench, VmAction.STOP))
        spec = replace(bench.vm.spec, disks=(), memory_mib=3072, power=Power.RUNNING)
        await bench.succeeds(
            create_vm(bench.cluster.context(), ADMIN, NewVm(name="big", spec=spec))
        )
        with pytest.raises(RevertRefused, match=r"it could not start: .*memory"):
            await revert(bench)
        assert data(bench) == SINCE

    run(story, nodes=1, node_memory_mib=4096)


@pytest.mark.parametrize("phase", [VmPhase.RUNNING, VmPhase.STOPPED])
def test_vm_returns_to_its_power_and_data_if_the_node_refuses(
    phase: VmPhase, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def story(bench: StandbyBench) -> None:
        await prepare(bench, ha=HaSpec(restart=False))
        if phase is VmPhase.STOPPED:
            await bench.succeeds(act(bench, VmAction.STOP))
        refuse_overlays(monkeypatch)
        operation = await revert(bench)
        assert await outcome(bench, operation) == ("hypervisor", phase, SINCE)
        error = (await bench.ended(operation)).error
        assert error is not None
        assert error.detail.endswith("keeps its data: No space left on device")

    run(story, nodes=2)


def test_failed_start_ends_the_operation_and_says_that_the_vm_was_reverted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def refuse(*_: object, **__: object) -> None:
        raise HypervisorError("QEMU has exited")

    async def story(bench: StandbyBench) -> None:
        await prepare(bench, ha=HaSpec(restart=False))
        monkeypatch.setattr(SimulatedDriver, "start", refuse)
        operation = await revert(bench)
        assert await outcome(bench, operation) == ("hypervisor", VmPhase.STOPPED, THEN)
        assert "was reverted, but cannot start" in str((await bench.ended(operation)).error)

    run(story, nodes=1)


@pytest.mark.parametrize(
    ("phase", "request_", "expected"),
    [
        ("stop", "cancel", ("cancelled", VmPhase.RUNNING, SINCE)),
        ("disks", "cancel", ("", VmPhase.RUNNING, THEN)),
        ("stop", "stop", ("superseded", VmPhase.STOPPED, THEN)),
        ("disks", "stop", ("superseded", VmPhase.STOPPED, THEN)),
        ("stop", "crash", ("", VmPhase.RUNNING, THEN)),
        ("stop", "power off", ("", VmPhase.RUNNING, THEN)),
        ("stop", "reboot the node", ("", VmPhase.RUNNING, THEN)),
        ("disks", "reboot the node", ("", VmPhase.RUNNING, THEN)),
    ],
)
def test_interference(phase: str, request_: str, expected: tuple[str, VmPhase, int]) -> None:
    async def story(bench: StandbyBench) -> None:
        await prepare(bench, ha=HaSpec(restart=False))
        operation, node = await revert(bench), bench.node
        await until_phase(bench, operation, phase)
        if request_ == "cancel" and phase == "disks":
            with pytest.raises(StateConflict, match="no longer be cancelled"):
                await cancel_operation(bench.cluster.context(), ADMIN, operation.id)
        elif request_ == "cancel":
            await cancel_operation(bench.cluster.context(), ADMIN, operation.id)
        elif request_ == "stop":
            await act(bench, VmAction.STOP)
        elif request_ == "crash":
            node.state.guest_crashes(bench.vm.domain_name)
        elif request_ == "power off":
            node.state.guest_powers_off(bench.vm.domain_name)
        else:
            node.lose_power()
            node.boot()
        assert await outcome(bench, operation) == expected

    run(story, nodes=2)


@pytest.mark.parametrize("phase", ["stop", "disks"])
def test_deletion_ends_the_revert(phase: str) -> None:
    async def story(bench: StandbyBench) -> None:
        await prepare(bench)
        operation, node = await revert(bench), bench.node
        await until_phase(bench, operation, phase)
        bench.cluster.observe(DeleteAsked(bench.vm_id))
        await bench.succeeds(delete_vm(bench.cluster.context(), ADMIN, NAME))
        assert (await bench.ended(operation)).state is not OperationState.SUCCEEDED
        await bench.settled()
        await bench.purge(bench.vm_id)
        assert not node.found().volumes

    run(story, nodes=2)


@pytest.mark.parametrize(
    ("phase", "expected"),
    [("stop", ("node_lost", VmPhase.RUNNING, SINCE)), ("disks", ("", VmPhase.RUNNING, THEN))],
)
def test_ha_restart_follows_the_loss_of_the_node(
    phase: str, expected: tuple[str, VmPhase, int]
) -> None:
    async def story(bench: StandbyBench) -> None:
        await prepare(bench, SHARED)
        operation, lost = await revert(bench), bench.node
        await until_phase(bench, operation, phase)
        lost.lose_power()
        await until_silent(bench, lost)
        assert bench.replay.operations[operation.id].phase == phase, "silence proves nothing"
        await confirm(bench, lost)
        await bench.until_running_beside(lost, 30)
        lost.boot()
        assert await outcome(bench, operation) == expected

    run(story, nodes=2)


def test_stopped_vm_does_not_start_unreverted_after_the_loss_of_its_node(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def story(bench: StandbyBench) -> None:
        await prepare(bench, SHARED)
        await bench.succeeds(act(bench, VmAction.STOP))
        operation, lost = await revert(bench), bench.node
        await until_phase(bench, operation, "disks")
        lost.lose_power()
        with monkeypatch.context() as patch:
            refuse_overlays(patch)
            await until_silent(bench, lost)
            await confirm(bench, lost)
            await asyncio.sleep(60)
        assert vm_phase(bench.vm) is VmPhase.STOPPED
        lost.boot()
        assert await outcome(bench, operation) == ("node_lost", VmPhase.STOPPED, THEN)

    run(story, nodes=2)


@pytest.mark.parametrize("overlays", ["missing", "one missing", "written"])
@pytest.mark.parametrize("change", ["take", "delete"])
def test_ha_restart_completes_an_unconfirmed_change_of_snapshots(
    change: str, overlays: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def story(bench: StandbyBench) -> None:
        await prepare(bench, (*SHARED, replace(SHARED[0], name="data")))
        lost, context = bench.node, bench.cluster.context()
        storage, pool = lost.state.storage, SHARED[0].pool
        if overlays != "written":
            lost.lose_power()
        with monkeypatch.context() as patch:
            patch.setattr(reports, "with_disk_report", lambda _, vm, __: vm)  # A lost report.
            if change == "take":
                await take_snapshot(context, ADMIN, NAME, NewSnapshot(name="later"))
            else:
                await delete_snapshot(context, ADMIN, NAME, "then")
            await bench.until(lambda: bench.vm.disks_before is not None)
            *_, lower, top = bench.vm.disks.files[0].files
            if overlays == "written":
                await bench.until(lambda: top in storage.pool(pool))
                write(lost, bench.vm, {1: LATER})
                lost.lose_power()
            elif overlays == "one missing":
                storage.pool(pool)[top], storage.over[pool, top] = 1, lower
            await until_silent(bench, lost)
        assert bench.vm.disks_before is not None
        await confirm(bench, lost)
        await bench.until_running_beside(lost, 30)
        lost.boot()
        await bench.settled()
        newest = LATER if overlays == "written" else SINCE
        assert [blocks[1] for blocks in contents(bench.node, bench.vm).values()] == [newest] * 2
        assert len(bench.vm.disks.snapshots) == (2 if change == "take" else 0)
        if change == "take":
            assert await outcome(bench, await revert(bench, "later")) == (
                "",
                VmPhase.RUNNING,
                SINCE,
            )

    run(story, nodes=2)


def test_guest_of_a_node_that_stays_unreachable_is_left_alone() -> None:
    async def story(bench: StandbyBench) -> None:
        await prepare(bench)
        operation, generation = await revert(bench), bench.vm.status.generation
        bench.node.crash_agent()
        await bench.until(lambda: operation.id in bench.replay.finished, 1000, look_s=5)
        bench.node.start_agent()
        assert await outcome(bench, operation) == ("deadline_exceeded", VmPhase.RUNNING, SINCE)
        assert bench.vm.status.generation == generation

    run(story, nodes=1)


@pytest.mark.parametrize("since", ["runs", "stopped", "snapshot", "refused", "refused, stopped"])
@pytest.mark.parametrize("phase", ["stop", "disks"])
def test_restored_control_plane_repeats_no_revert(
    phase: str, since: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def story(bench: StandbyBench) -> None:
        await prepare(bench)
        disaster, operation = Disaster(bench), await revert(bench)
        await until_phase(bench, operation, phase)
        bench.node.crash_agent()
        backup = await disaster.back_up()
        with monkeypatch.context() as patch:
            if "refused" in since:
                refuse_overlays(patch)
            bench.node.start_agent()
            await outcome(bench, operation)
        if since == "snapshot":
            await snapshot(bench, "later")
        write(bench.node, bench.vm, {1: LATER})
        if since not in ("runs", "refused"):
            await bench.succeeds(act(bench, VmAction.STOP))

        await disaster.strike(backup)
        await disaster.until_recovered()
        await disaster.confirm()
        await asyncio.sleep(60)
        assert bench.node.found().running
        assert (data(bench), bench.vm.status.backup) == (LATER, None)

    run(story, nodes=2)
