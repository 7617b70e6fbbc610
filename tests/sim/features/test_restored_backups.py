"""Tests restores of backups in a whole cluster: real sagas, agents and scheduler, a model vault.

Whatever dies in the middle, a guest runs on all of the old data or on all of the restored.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.features.backups.sagas import verify
from controlplane.features.backups.schemas import RestoreInto, RestoreOrder, VerifyOrder
from controlplane.features.backups.services.restores import restore_backup
from controlplane.features.backups.services.verification import verify_backup
from controlplane.services.checks.findings import list_findings
from controlplane.services.resources.networks import create_network
from controlplane.services.schemas.networks import NewNetwork
from controlplane.services.schemas.requests import NewVm
from controlplane.services.schemas.views import OperationView
from controlplane.services.vm.vms import act_on_vm, create_vm, delete_vm
from shared.derived.states import VmAction, vm_phase
from shared.errors import StateConflict, Unavailable
from shared.model import BootSpec, DiskSpec, NicSpec, NodeState, OperationState, Vm, VmPhase, VmSpec
from shared.records.backups import BackupSeries
from tests.sim.bench import ADMIN, Bench, run
from tests.sim.kept_backups import contents, keep_backup, write
from tests.sim.recovery_bench import RecoveryBench
from tests.sim.recovery_bench import run as run_with_backup
from tests.worlds.sim.clones import copy_slowly
from tests.worlds.sim.undeletes import restore_without

DISKS = (DiskSpec(name="root", size_gib=1), DiskSpec(name="data", size_gib=1))
SAVED = {"root": {1: 10, 2: 20}, "data": {5: 50}}
LATER = {1: 99}
# A copy between simulated nodes takes seconds; a killed replica is back after some more.
LIMIT_S = 600.0
Disturb = Callable[[Bench], None]


async def backed_up(bench: Bench) -> tuple[str, str]:
    """Return the ids of a stopped VM that has written on since its backup, and of that backup."""
    await bench.cluster.start()
    await bench.cluster.until_ready()
    boot = BootSpec(kernel="tiny-kernel", cmdline="nova.agent")
    new = NewVm(name="web-1", spec=VmSpec(vcpus=1, memory_mib=512, boot=boot, disks=DISKS))
    vm_id = (await bench.ended(await create_vm(bench.cluster.context(), ADMIN, new))).target
    backup = await keep_backup(bench.cluster, vm_of(bench, vm_id), SAVED)
    write(node_of(bench, vm_id), vm_of(bench, vm_id), LATER)
    await bench.ended(await act_on_vm(bench.cluster.context(), ADMIN, "web-1", VmAction.STOP))
    return vm_id, backup


def vm_of(bench: Bench, vm_id: str) -> Vm:
    return bench.judge.replay.vms[vm_id]


def node_of(bench: Bench, vm_id: str) -> Any:
    node_id = vm_of(bench, vm_id).status.node or ""
    return bench.cluster.nodes[bench.judge.replay.nodes[node_id].name]


def seen(bench: Bench, vm_id: str) -> dict[str, dict[int, int]]:
    return contents(node_of(bench, vm_id), vm_of(bench, vm_id))


async def restore(bench: Bench, backup: str, **order: Any) -> OperationView:
    return await restore_backup(bench.cluster.context(), ADMIN, backup, RestoreOrder(**order))


def kill_leader(bench: Bench) -> None:
    replica = next(each for each in bench.cluster.replicas.values() if each.control_plane)
    replica.crash()
    replica.start()


def kill_agents(bench: Bench) -> None:
    for node in bench.cluster.nodes.values():
        node.crash_agent()
        node.start_agent()


def restart_vault(bench: Bench) -> None:
    for vault in bench.cluster.vaults.at.values():
        vault.restart()


def nothing(bench: Bench) -> None:
    """Let the restore go on undisturbed."""


DISTURBANCES: dict[str, Disturb] = {
    "nothing": nothing,
    "leader": kill_leader,
    "agents": kill_agents,
    "vault": restart_vault,
}


@pytest.mark.parametrize("dies", DISTURBANCES)
@pytest.mark.parametrize("after_s", [0.5, 2.0])
@pytest.mark.parametrize("kind", [RestoreInto.NEW_VM, RestoreInto.SAME_VM])
def test_a_vm_runs_on_all_of_its_backup_or_all_is_as_before(
    kind: RestoreInto, after_s: float, dies: str
) -> None:
    async def story(bench: Bench) -> None:
        vm_id, backup = await backed_up(bench)
        operation = await restore(bench, backup, into=kind)
        await asyncio.sleep(after_s)
        DISTURBANCES[dies](bench)
        await bench.until(lambda: operation.id in bench.judge.replay.finished, LIMIT_S)
        await bench.cluster.until_ready()
        ended = await bench.ended(operation)
        await bench.settled()
        old = dict.fromkeys(SAVED, LATER)
        if ended.state is OperationState.SUCCEEDED:
            assert vm_phase(vm_of(bench, operation.target)) is VmPhase.RUNNING
            assert seen(bench, operation.target) == SAVED
        else:
            assert dies != "nothing", ended.error
            assert (operation.target in bench.judge.replay.vms) == (kind is RestoreInto.SAME_VM)
        if kind is RestoreInto.NEW_VM or ended.state is not OperationState.SUCCEEDED:
            assert seen(bench, vm_id) == old

    run(story)


@pytest.mark.parametrize("dies", DISTURBANCES)
def test_a_guest_runs_from_its_backup_at_once_and_keeps_what_it_writes(dies: str) -> None:
    async def story(bench: Bench) -> None:
        _, backup = await backed_up(bench)
        operation = await restore(bench, backup, name="quick", at_once=True)
        vm_id = operation.target
        await bench.until(lambda: vm_phase(vm_of(bench, vm_id)) is VmPhase.RUNNING, 20)
        write(node_of(bench, vm_id), vm_of(bench, vm_id), LATER)
        DISTURBANCES[dies](bench)
        await bench.until(lambda: operation.id in bench.judge.replay.finished, LIMIT_S)
        await bench.cluster.until_ready()
        ended = await bench.ended(operation)
        await bench.settled()

        assert ended.state is OperationState.SUCCEEDED, ended.error
        assert vm_of(bench, vm_id).disks.lazy == ()
        assert seen(bench, vm_id) == {name: blocks | LATER for name, blocks in SAVED.items()}

    run(story)


@pytest.mark.parametrize("is_in_backup", [False, True])
def test_a_new_vm_whose_restore_is_lost_with_the_control_plane_can_only_be_deleted(
    is_in_backup: bool,
) -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("web-1", disks=DISKS)
        backup = await keep_backup(bench.cluster, vm, SAVED)
        await bench.back_up()
        copy_slowly(bench, LIMIT_S)
        await restore(bench, backup, name="copy", link="down")
        await asyncio.sleep(10)
        if is_in_backup:
            await bench.back_up()
        await bench.restore()
        await bench.recover()

        with pytest.raises(StateConflict, match=r"may be incomplete.*delete the VM"):
            await bench.call(act_on_vm, "copy", VmAction.START)
        found = (await bench.call(list_findings)).items
        (finding,) = (each for each in found if each.code == "vm_changed_by_restore")
        assert "may be incomplete" in finding.detail
        copy = bench.vm("copy")
        await bench.call(delete_vm, "copy")
        await bench.purge(copy.id)
        await bench.settled()

    run_with_backup(story)


@pytest.mark.parametrize(("has_run", "is_late"), [(False, False), (False, True), (True, True)])
def test_a_new_vm_whose_restore_has_finished_since_the_backup_is_recovered(
    has_run: bool, is_late: bool
) -> None:
    async def story(bench: RecoveryBench) -> None:
        backup = await keep_backup(bench.cluster, await bench.create("web-1", disks=DISKS), SAVED)
        copy_slowly(bench)
        operation = await restore(bench, backup, name="copy", link="down", start=has_run)
        await asyncio.sleep(10)
        assert bench.vm("copy").status.backup.restores
        await bench.back_up()
        assert (await bench.ended(operation)).state is OperationState.SUCCEEDED
        node = bench.node_of(bench.vm("copy"))
        if has_run:
            write(node, bench.vm("copy"), LATER)

        if is_late:
            await restore_without(bench, node)
            await bench.call(act_on_vm, "copy", VmAction.STOP)
            node.boot()
            await asyncio.sleep(60)
        else:
            await bench.restore()

        assert [item.name for item in await bench.recover() if item.recovered] == ["copy"]
        if not has_run:
            await bench.call(act_on_vm, "copy", VmAction.START)
        await asyncio.sleep(30)
        assert vm_phase(bench.vm("copy")) is VmPhase.RUNNING
        later = LATER if has_run else {}
        assert contents(node, bench.vm("copy")) == {disk: SAVED[disk] | later for disk in SAVED}

    run_with_backup(story)


def test_a_disk_of_a_backup_is_attached_to_a_running_vm() -> None:
    async def story(bench: Bench) -> None:
        vm_id, backup = await backed_up(bench)
        await bench.ended(await act_on_vm(bench.cluster.context(), ADMIN, "web-1", VmAction.START))
        order = {"into": RestoreInto.VOLUME, "disk": "data", "name": "old"}
        ended = await bench.ended(await restore(bench, backup, attach_to="web-1", **order))
        await bench.settled()

        assert (ended.state, ended.notes) == (OperationState.SUCCEEDED, ())
        assert seen(bench, vm_id)["old"] == SAVED["data"]

    run(story)


def test_a_backup_is_started_and_leaves_no_vm() -> None:
    async def story(bench: Bench) -> None:
        vm_id, backup = await backed_up(bench)
        context = bench.cluster.context()
        ended = await bench.ended(
            await verify_backup(context, ADMIN, backup, VerifyOrder(boot=True)), LIMIT_S
        )
        await bench.settled()

        assert ended.state is OperationState.SUCCEEDED, ended.error
        (series,) = (stored.record for stored in context.state.all_of(BackupSeries))
        assert series.backups[0].verification is not None
        assert series.backups[0].verification.booted
        assert list(bench.judge.replay.vms) == [vm_id]

    run(story)


def test_long_verification_survives_a_poll_without_an_answer(monkeypatch) -> None:
    async def story(bench: Bench) -> None:
        _, backup = await backed_up(bench)
        ask, polls = verify.ask_vault, itertools.count()

        async def read_slowly(*arguments):
            state, poll = await ask(*arguments), next(polls)
            if poll == 1:
                raise Unavailable("the vault does not respond")
            await asyncio.sleep(0 if poll else 5)
            return state if poll else replace(state, stage=verify.Stage.WORKING)

        monkeypatch.setattr(verify, "ask_vault", read_slowly)
        monkeypatch.setattr(verify, "UNREACHABLE_LIMIT", timedelta(seconds=3))
        asked = await verify_backup(bench.cluster.context(), ADMIN, backup, VerifyOrder())

        assert (await bench.ended(asked, LIMIT_S)).state is OperationState.SUCCEEDED

    run(story)


def test_a_copy_starts_only_once_the_waiting_original_is_stopped() -> None:
    async def restores(bench: Bench, backup: str, **order: Any) -> None:
        ended = await bench.ended(await restore(bench, backup, **order))
        assert ended.state is OperationState.SUCCEEDED

    async def story(bench: Bench) -> None:
        await bench.cluster.start()
        await bench.cluster.until_ready()
        nat = NewNetwork(name="nat", nat=True, subnet="10.77.0.0/24")
        await create_network(bench.cluster.context(), ADMIN, nat)
        await bench.make(disks=DISKS, nics=(NicSpec(network="nat"),))
        (vm,) = bench.judge.replay.vms.values()
        backup, node = await keep_backup(bench.cluster, vm, SAVED), node_of(bench, vm.id)
        node.lose_power()
        nodes = bench.judge.replay.nodes
        await bench.until(lambda: nodes[vm.status.node].state is not NodeState.READY)
        with pytest.raises(StateConflict, match="novacron vm stop web-1"):
            await restore(bench, backup)
        await restores(bench, backup, start=False)
        await restores(bench, backup, link="down")
        await act_on_vm(bench.cluster.context(), ADMIN, "web-1", VmAction.STOP)
        await restores(bench, backup)
        node.boot()
        await bench.until(lambda: vm_phase(vm_of(bench, vm.id)) is VmPhase.STOPPED)

    run(story)
