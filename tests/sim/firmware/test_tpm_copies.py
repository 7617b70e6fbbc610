"""Backups and standby copies bring back the TPM state of their moment, and lose no later one."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest.mock import patch

import pytest
from msgspec import convert
from msgspec.structs import replace

from controlplane.commands.tpm_pruning import needed_ids
from controlplane.commands.vm.vm_patch import VmPatch
from controlplane.features.backups.schemas import NewBackup, RestoreInto, RestoreOrder
from controlplane.features.backups.services.backup_requests import back_up_vm
from controlplane.features.backups.services.restores import restore_backup
from controlplane.features.standbys.services.starts import StandbyStartOrder, start_from_standby
from controlplane.services.schemas.requests import NewSnapshot
from controlplane.services.vm.disks import revert_vm, take_snapshot
from controlplane.services.vm.tpm import TpmResetOrder, reset_tpm
from controlplane.services.vm.vms import act_on_vm, change_vm, delete_vm
from controlplane.services.vm.volumes import AttachOrder, attach_volume
from shared.derived.states import VmAction
from shared.errors import NotFound, StateConflict
from shared.messages.vault import SaveDisks
from shared.parts.hardware import HardwareSpec
from shared.records.backups import BackupSeries
from shared.records.tpm import RETAINED_FOR
from tests.sim.bench import ADMIN
from tests.sim.disaster import Disaster
from tests.sim.kept_backups import keep_backup
from tests.sim.observers.events import DeleteAsked
from tests.sim.standby_bench import LOCAL, StandbyBench, run
from tests.worlds.core.archived import TARGET, VAULT

TPM = HardwareSpec(tpm=True)


def store(bench: StandbyBench, value: bytes) -> None:
    bench.node.state.tpms.store_secret(bench.vm.domain_name, value)


def secret(bench: StandbyBench) -> bytes | None:
    return bench.node.state.tpms.read_secret(bench.vm.domain_name)


async def call(bench: StandbyBench, service: Any, *arguments: Any) -> Any:
    return await service(bench.cluster.context(), ADMIN, bench.vm.name, *arguments)


async def act(bench: StandbyBench, action: VmAction) -> None:
    await bench.succeeds(call(bench, act_on_vm, action))


async def begin(bench: StandbyBench) -> str:
    """Start a guest, and return a backup without a TPM state, as those of 0.6 are."""
    await bench.begin(hardware=TPM)
    backup = await keep_backup(bench.cluster, bench.vm, {})
    store(bench, b"old")
    return backup


async def back_up(bench: StandbyBench) -> str:
    await bench.succeeds(call(bench, back_up_vm, NewBackup(target=TARGET.name)))
    return newest_backup(bench)


def newest_backup(bench: StandbyBench) -> str:
    (series,) = bench.cluster.context().state.all_of(BackupSeries)
    return series.record.backups[-1].id


async def restore(bench: StandbyBench, backup: str, **order: Any) -> Any:
    context = bench.cluster.context()
    return await bench.succeeds(restore_backup(context, ADMIN, backup, RestoreOrder(**order)))


@pytest.mark.parametrize(("stopped", "at_once"), [(False, True), (True, False)])
def test_a_deleted_vm_is_restored_with_its_tpm(stopped: bool, at_once: bool) -> None:
    async def story(bench: StandbyBench) -> None:
        await begin(bench)
        if stopped:
            await act(bench, VmAction.STOP)
        backup = await back_up(bench)
        bench.cluster.observe(DeleteAsked(bench.vm_id))
        await bench.succeeds(call(bench, delete_vm))
        await asyncio.sleep(60)
        bench.vm_id = (await restore(bench, backup, at_once=at_once)).target
        assert secret(bench) == b"old"

    run(story, 2, backups=True)


@pytest.mark.parametrize("phase", ["open", "transfer"])
def test_a_new_leader_backs_up_the_tpm_of_the_disks_moment(phase: str) -> None:
    async def story(bench: StandbyBench) -> None:
        await begin(bench)
        vault = bench.cluster.vaults.reached(VAULT.address)
        save, vault.transfer_s = vault.save, 30.0

        def restart_leader() -> None:
            store(bench, b"new")
            replica = next(r for r in bench.cluster.replicas.values() if r.control_plane)
            replica.crash()
            replica.start()

        def connect(*arguments: Any) -> Any:
            connected.set()
            return save(*arguments)

        connected = asyncio.Event()
        with patch.object(vault, "save", connect):
            await call(bench, back_up_vm, NewBackup(target=TARGET.name))
            await asyncio.wait_for(connected.wait(), 60)
        await asyncio.sleep(0 if phase == "open" else 5)
        restart_leader()
        await asyncio.sleep(120)
        bench.vm_id = (await restore(bench, newest_backup(bench))).target
        assert secret(bench) == b"old"

    run(story, 2, backups=True)


def test_a_restore_over_the_vm_and_its_undo_each_bring_their_tpm() -> None:
    async def story(bench: StandbyBench) -> None:
        without_state = await begin(bench)
        backup, generation_id = await back_up(bench), bench.vm.generation_id
        store(bench, b"new")
        await act(bench, VmAction.STOP)
        await restore(bench, backup, into=RestoreInto.SAME_VM)
        assert secret(bench) == b"old"
        assert bench.vm.generation_id != generation_id

        await act(bench, VmAction.STOP)
        await bench.succeeds(call(bench, revert_vm, bench.vm.disks.snapshots[-1].name))
        done = await restore(bench, without_state, into=RestoreInto.SAME_VM)
        assert secret(bench) == b"new"
        assert "keeps its current one" in done.notes[0]

        await act(bench, VmAction.STOP)
        await call(bench, change_vm, convert({"spec": {"hardware": {"tpm": False}}}, VmPatch))
        with pytest.raises(StateConflict, match="vm set web-1 --tpm"):
            await restore(bench, backup, into=RestoreInto.SAME_VM)

    run(story, 2, backups=True)


@pytest.mark.parametrize("change", ["revert", "restore"])
def test_a_stopped_vm_stays_rewound_after_a_restore_of_the_control_plane(change: str) -> None:
    async def story(bench: StandbyBench) -> None:
        await begin(bench)
        disaster, backup = Disaster(bench), await back_up(bench)
        await bench.succeeds(call(bench, take_snapshot, NewSnapshot(name="old")))
        store(bench, b"new")
        await act(bench, VmAction.STOP)
        await asyncio.sleep(5)
        records = await disaster.back_up()
        if change == "revert":
            await bench.succeeds(call(bench, revert_vm, "old"))
        else:
            await restore(bench, backup, into=RestoreInto.SAME_VM, start=False)
        await asyncio.sleep(5)
        before = bench.vm

        await disaster.strike(records)
        await disaster.until_recovered()
        await act(bench, VmAction.START)
        assert secret(bench) == b"old"
        assert bench.vm.disks.files == before.disks.files
        assert bench.vm.disks.snapshots == before.disks.snapshots
        assert bench.vm.generation_id == before.generation_id

    run(story, 2, backups=True)


def test_a_vault_that_would_omit_the_tpm_makes_no_backup(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(bench: StandbyBench) -> None:
        await begin(bench)
        vault = bench.cluster.vaults.reached(VAULT.address)
        answer = vault.answer

        def as_in_0_6(request: Any) -> Any:
            is_save = isinstance(request, SaveDisks)
            return answer(replace(request, record_follows=False) if is_save else request)

        monkeypatch.setattr(vault, "answer", as_in_0_6)
        with pytest.raises(AssertionError, match="upgrade it"):
            await back_up(bench)

    run(story, 2, backups=True)


def test_an_older_copy_has_its_tpm_and_the_salvaged_disk_keeps_the_last() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin(hardware=TPM)
        store(bench, b"old")
        await bench.add_standby()
        older = await bench.next_copy()
        store(bench, b"newer")
        await bench.next_copy()
        store(bench, b"never reported")
        lost = await bench.lose_node()
        await bench.start_from(older)
        await bench.until_running_beside(lost, 60)
        assert secret(bench) == b"old"

        lost.boot()
        await asyncio.sleep(120)
        volume = bench.replay.volumes[bench.vm.status.salvaged[0].volume]
        assert volume.salvage is not None
        later = volume.created_at + 2 * RETAINED_FOR
        state = bench.cluster.context().state
        assert volume.salvage.firmware in needed_ids(state, bench.vm_id, later)
        bench.cluster.observe(DeleteAsked(bench.vm_id))
        await bench.succeeds(call(bench, delete_vm))
        await asyncio.sleep(60)

        for node in bench.cluster.nodes.values():
            if node is not lost:
                node.crash_agent()
        await asyncio.sleep(60)
        bench.vm_id = await bench.make(disks=LOCAL, hardware=TPM)
        await act(bench, VmAction.STOP)
        order = TpmResetOrder(to=volume.salvage.firmware)
        with pytest.raises(NotFound):
            await call(bench, reset_tpm, order)
        context = bench.cluster.context()
        await bench.succeeds(attach_volume(context, ADMIN, volume.name, AttachOrder(vm="web-1")))
        await call(bench, reset_tpm, order)
        await act(bench, VmAction.START)
        assert secret(bench) == b"never reported"

    run(story)


def test_a_copy_from_before_the_tpm_was_removed_says_how_to_get_it_back() -> None:
    async def story(bench: StandbyBench) -> None:
        async def set_tpm(tpm: bool) -> None:
            await act(bench, VmAction.STOP)
            await call(bench, change_vm, convert({"spec": {"hardware": {"tpm": tpm}}}, VmPatch))

        await bench.begin(hardware=TPM)
        store(bench, b"old")
        await bench.add_standby()
        order = StandbyStartOrder(copy=(await bench.next_copy()).id)
        await set_tpm(False)
        done = await bench.succeeds(call(bench, start_from_standby, order))
        assert any("vm set web-1 --tpm" in note for note in done.notes)
        await asyncio.sleep(10)
        await set_tpm(True)
        await act(bench, VmAction.START)
        assert secret(bench) == b"old"

    run(story)
