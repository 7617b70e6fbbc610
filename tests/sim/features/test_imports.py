"""Imports in a small cluster, one story each: sources that fail at the worst moment, restores."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial, wraps
from unittest.mock import patch

from msgspec.structs import replace

from agent.simulated.tpms import make_state, secret_of
from controlplane.commands.tpm import tpm_of
from controlplane.crypto.encryption import decrypt_tpm
from controlplane.features.imports.commands import rollback
from controlplane.features.imports.commands.status import hold_of
from controlplane.features.imports.schemas import (
    ImportBack,
    ImportStart,
    NewImport,
    NewImportSource,
)
from controlplane.features.imports.services.imports import (
    confirm_off,
    copy_vm,
    roll_back,
    start_import,
)
from controlplane.features.imports.services.sources import create_import_source
from controlplane.services.history.operations import cancel_operation
from controlplane.services.schemas.views import OperationView
from shared.errors import StateConflict
from shared.journals.imports import Hold
from shared.messages.source_vms import Obstacle
from shared.model import OperationState, Power
from shared.records.backups import BackupSeries
from shared.records.imports import Import, Runs
from tests.sim.bench import Bench
from tests.sim.cluster import ADMIN, ClusterSettings, SimCluster
from tests.sim.components.import_sources import Trouble
from tests.sim.components.process import adopt_by_context
from tests.sim.disaster import Disaster
from tests.sim.invariants import Violation
from tests.sim.kept_backups import contents, write
from tests.sim.observers.events import SimEvent
from tests.sim.observers.import_witness import ImportWitness
from tests.sim.settings import ELECTION, SESSIONS, STORE
from tests.sim.virtual_loop import run_virtual
from tests.sim.workloads.backups import TARGETS, add_vault

NAME = "web"
# Longer than a failed start tries to reach its source.
END_LIMIT_S = 900.0


class ImportBench(Bench):
    """One node, and the old VM ``old``, which runs and has been copied."""

    def __init__(self, kind: str = "libvirt") -> None:
        super().__init__()
        self.violations: list[str] = []
        shape = ClusterSettings(
            nodes=1,
            held_up_share=0.0,
            backups=True,
            election=ELECTION,
            sessions=SESSIONS,
            store=STORE,
        )
        self.cluster = SimCluster(shape, self.cluster.part(), observe=self.observe)
        self.disaster = Disaster(self)
        self.witness = ImportWitness(self.cluster, self.judge.replay)
        self.old = self.witness.hosts.add_machine(kind, NAME)
        self.host = self.old.source

    def observe(self, event: SimEvent) -> None:
        try:
            self.judge.take(event)
        except Violation as violation:
            self.violations.append(str(violation))
        self.witness.take(event)

    @property
    def record(self) -> Import:
        return self.witness.imports[self.old.found.key]

    async def prepare(self) -> None:
        await self.cluster.start()
        await self.cluster.until_ready()
        await add_vault(self.cluster)
        context, host = self.cluster.context(), self.host
        new = NewImportSource(name=NAME, url=host.url, target=TARGETS[0], host_key=host.host_key)
        await create_import_source(context, ADMIN, replace(new, password=host.password or None))
        await self.ended(await copy_vm(context, ADMIN, NewImport(source=NAME, vm=NAME)))

    async def begin_start(self, phase: str = "place") -> OperationView:
        """Return a start that has come to a phase."""
        operation = await start_import(self.cluster.context(), ADMIN, NAME, ImportStart())
        if phase != "place":
            await self.until_phase(phase)
        return operation

    async def begin_back(self) -> OperationView:
        return await roll_back(
            self.cluster.context(), ADMIN, NAME, ImportBack(shutdown_timeout_s=10)
        )

    async def until_phase(self, phase: str) -> None:
        def has_come() -> bool:
            operation = self.witness.operation_of(self.old)
            return operation is not None and operation.phase == phase

        await self.until(has_come, look_s=0.01)

    async def cancel(self, operation: OperationView) -> None:
        await cancel_operation(self.cluster.context(), ADMIN, operation.id)

    async def end_of(self, operation: OperationView) -> OperationState:
        """Return how an operation has ended, once the VM of a failed start is gone."""
        replay = self.judge.replay
        await self.until(
            lambda: operation.id in replay.finished and not replay.operations, END_LIMIT_S, look_s=1
        )
        return replay.finished[operation.id].state

    async def restore(self, backup: bytes) -> None:
        await self.disaster.strike(backup)
        await self.disaster.until_recovered()


def story(
    tell: Callable[[ImportBench], Awaitable[None]], kind: str = "libvirt"
) -> Callable[[], None]:
    """Make a test of a story, which breaks no invariant."""

    @wraps(tell, assigned=("__module__", "__name__", "__doc__"))
    def test() -> None:
        async def main() -> None:
            bench = ImportBench(kind)
            try:
                await bench.prepare()
                await tell(bench)
            finally:
                await bench.cluster.stop()
            assert bench.violations == []

        run_virtual(main(), adopt_by_context)

    del test.__wrapped__  # pytest would take the story's parameter for a fixture.
    return test


@story
async def test_old_guest_that_has_not_heard_is_asked_again(it: ImportBench) -> None:
    it.old.shutdown_s = None
    start = await it.begin_start("stop")
    await asyncio.sleep(5)

    it.old.shutdown_s = 2.0

    assert await it.end_of(start) is OperationState.SUCCEEDED


@story
async def test_guest_here_runs_on_if_the_old_one_has_lost_its_disk(it: ImportBench) -> None:
    await it.end_of(await it.begin_start())
    gone = Obstacle(code="missing", message="its disk is gone")
    it.old.found = replace(it.old.found, obstacles=(gone,))

    assert await it.end_of(await it.begin_back()) is OperationState.FAILED
    (vm,) = it.judge.replay.vms.values()
    assert (hold_of(vm), vm.spec.power, it.old.runs) == (Hold.NONE, Power.RUNNING, False)


@story
async def test_restore_leaves_the_choice_to_a_person_after_a_way_back(it: ImportBench) -> None:
    await it.end_of(await it.begin_start())
    backup = await it.disaster.back_up()
    await it.end_of(await it.begin_back())
    it.old.stop_by_hand()

    await it.restore(backup)
    await asyncio.sleep(90)

    (vm,) = it.judge.replay.vms.values()
    assert (hold_of(vm), it.old.locked) == (Hold.RESTORED, False)


@story
async def test_start_fails_after_a_person_has_run_the_old_guest(it: ImportBench) -> None:
    start = await it.begin_start("fetch")

    it.old.start_by_hand()
    it.old.stop_by_hand()

    assert await it.end_of(start) is OperationState.FAILED
    assert (it.old.runs, it.old.locked, it.old.autostart) == (True, False, True)
    assert not it.judge.replay.vms


@story
async def test_copy_is_no_longer_at_rest_after_a_person_has_started_the_old_guest(
    it: ImportBench,
) -> None:
    it.old.stop_by_hand()
    start = await it.begin_start("fetch")

    it.old.start_by_hand()

    assert await it.end_of(start) is OperationState.FAILED
    assert it.record.rest == ""


@story
async def test_undo_names_the_commands_while_it_waits_for_a_source_that_was_away_before(
    it: ImportBench,
) -> None:
    await it.begin_start()
    await it.until(lambda: it.old.shuts_down, look_s=0.01)
    it.host.is_away = True

    await it.until_phase("undo-stop")
    await asyncio.sleep(5)

    operation = it.witness.operation_of(it.old)
    assert operation is not None
    assert "virsh start web" in "".join(operation.notes)


@story
async def test_second_failed_start_starts_an_old_guest_that_the_first_left_off_and_unlocked(
    it: ImportBench,
) -> None:
    first = await it.begin_start()
    await it.until(lambda: it.old.shuts_down, look_s=0.01)
    it.host.is_away = True
    await it.cancel(first)
    await it.end_of(first)
    it.host.heal()
    assert (it.record.runs, it.old.runs, it.old.locked) == (Runs.NEITHER, False, False)

    second = await it.begin_start("rest")
    await it.cancel(second)

    await it.end_of(second)
    assert it.old.runs


@story
async def test_undo_watches_an_old_guest_that_was_restarted_before_it_got_the_shutdown(
    it: ImportBench,
) -> None:
    it.old.shutdown_s = 20.0
    start = await it.begin_start()
    await it.until(lambda: it.record.runs is Runs.NEITHER, look_s=0.0001)
    assert not it.old.shuts_down
    it.old.stop_by_hand()
    it.old.start_by_hand()
    await asyncio.sleep(2)

    await it.cancel(start)

    await it.end_of(start)
    await asyncio.sleep(30)
    assert it.old.runs


@story
async def test_way_back_fails_in_time_if_the_vm_here_takes_no_shutdown(it: ImportBench) -> None:
    await it.end_of(await it.begin_start())

    with patch.object(rollback, "ActOnVm", side_effect=StateConflict("a reset is running")):
        assert await it.end_of(await it.begin_back()) is OperationState.FAILED

    assert (it.record.runs, it.old.runs) == (Runs.NEW, False)


@story
async def test_rollback_that_is_cancelled_during_the_shutdown_starts_the_guest(
    it: ImportBench,
) -> None:
    await it.end_of(await it.begin_start())
    await asyncio.sleep(30)  # A guest that is still booting ignores its power button.
    domain = it.cluster.nodes["node-1"].state.domains[it.witness.vm_of(it.old).domain_name]
    back = await it.begin_back()
    await it.until(lambda: domain.was_asked, look_s=0.001)

    await it.cancel(back)

    assert await it.end_of(back) is OperationState.CANCELLED
    await asyncio.sleep(30)
    assert (bool(it.witness.new_guests(it.old)), it.old.runs) == (True, False)


@story
async def test_way_back_lets_a_vm_be_deleted_whose_start_a_restore_has_ended(
    it: ImportBench,
) -> None:
    await it.begin_start("fetch")
    await it.restore(await it.disaster.back_up())

    assert await it.end_of(await it.begin_back()) is OperationState.SUCCEEDED
    await it.disaster.delete(NAME)

    assert it.old.runs
    await it.settled()
    assert await it.end_of(await it.begin_start()) is OperationState.SUCCEEDED


@story
async def test_restore_gives_no_right_to_the_vm_of_a_failed_start(it: ImportBench) -> None:
    start = await it.begin_start("fetch")
    it.cluster.nodes["node-1"].crash_agent()
    await it.cancel(start)
    await it.until(lambda: start.id in it.judge.replay.finished)
    it.old.stop_by_hand()

    await it.disaster.strike(await it.disaster.back_up())
    await asyncio.sleep(60)

    assert it.witness.vm_of(it.old) is not None
    assert (it.record.runs, it.old.locked) == (Runs.OLD, False)


@story
async def test_alert_ends_when_a_held_vm_is_deleted_and_its_old_guest_runs(it: ImportBench) -> None:
    start = await it.begin_start("fetch")
    backup = await it.disaster.back_up()
    await it.end_of(start)
    await it.end_of(await it.begin_back())
    await it.restore(backup)
    await it.until(lambda: it.record.old_runs_since is not None and not it.judge.replay.operations)

    await it.disaster.delete(NAME)

    await it.until(lambda: (it.record.runs, it.record.old_runs_since) == (Runs.OLD, None))


@story
async def test_order_from_before_a_restore_starts_no_old_guest_that_a_person_has_said_is_off(
    it: ImportBench,
) -> None:
    await it.end_of(await it.begin_start())
    backup = await it.disaster.back_up()
    await it.begin_back()
    await it.until_phase("stop")
    it.host.trouble, it.host.late_s = Trouble.LATE, 100.0
    await it.until_phase("start")
    await asyncio.sleep(1)
    it.host.trouble, it.host.is_away = Trouble.NONE, True
    await it.restore(backup)
    await asyncio.sleep(10)

    await confirm_off(it.cluster.context(), ADMIN, NAME)
    it.host.heal()
    await asyncio.sleep(100)

    assert hold_of(it.witness.vm_of(it.old)) is Hold.NONE
    assert not it.old.runs


@story
async def test_way_back_says_why_it_waits_after_the_guest_here_has_ended(it: ImportBench) -> None:
    start = await it.begin_start("fetch")
    backup = await it.disaster.back_up()
    await it.end_of(start)
    await it.restore(backup)
    await it.until(lambda: it.record.runs is Runs.NEW and not it.judge.replay.operations)

    back = await it.begin_back()
    await asyncio.sleep(30)

    assert "may still retry a failed start" in "".join(it.judge.replay.operations[back.id].notes)
    assert not it.old.runs


@story
async def test_start_takes_a_persons_word_for_a_source_that_dies_after_the_rest_was_copied(
    it: ImportBench,
) -> None:
    start = await it.begin_start("fetch")
    it.host.is_away = True
    await asyncio.sleep(60)
    assert not it.witness.new_guests(it.old)

    await confirm_off(it.cluster.context(), ADMIN, NAME)

    assert await it.end_of(start) is OperationState.SUCCEEDED
    assert it.witness.new_guests(it.old)


@story
async def test_stranded_import_starts_from_its_last_copy_without_its_source(
    it: ImportBench,
) -> None:
    first = await it.begin_start("fetch")
    it.host.is_away = True
    await it.cancel(first)
    await it.end_of(first)
    assert it.record.runs is Runs.NEITHER

    second = await start_import(it.cluster.context(), ADMIN, NAME, ImportStart(confirm_off=True))

    assert await it.end_of(second) is OperationState.SUCCEEDED
    assert it.witness.new_guests(it.old)


@story
async def test_way_back_keeps_what_was_written_while_the_disks_still_followed(
    it: ImportBench,
) -> None:
    start = await start_import(it.cluster.context(), ADMIN, NAME, ImportStart(at_once=True))
    replay, node = it.judge.replay, it.cluster.nodes["node-1"]
    await it.until(lambda: replay.vms[start.target].disks_before is not None)
    write(node, replay.vms[start.target], {99: 1})
    expected = {"root": {**it.old.disks["scsi0"], 99: 1}}

    back = await it.begin_back()
    await it.until(lambda: back.id in replay.finished)
    assert start.id not in replay.finished

    await it.settled()
    assert contents(node, replay.vms[start.target]) == expected


@story
async def test_guest_gets_the_tpm_state_that_the_old_one_left(it: ImportBench) -> None:
    it.old.found = replace(it.old.found, tpm_state=make_state(b"earlier"))
    start = await it.begin_start("stop")
    it.old.found = replace(it.old.found, tpm_state=make_state(b"last"))

    assert await it.end_of(start) is OperationState.SUCCEEDED
    await asyncio.sleep(10)  # the node reports the state that its guest really has
    context = it.cluster.context()
    state = tpm_of(context.state, it.record.vm).current.state
    assert secret_of(decrypt_tpm(context.encryptor, state)) == b"last"


@story
async def test_old_guest_runs_again_if_its_tpm_becomes_unreadable(it: ImportBench) -> None:
    it.old.found = replace(it.old.found, tpm_state=make_state(b"earlier"))
    start = await it.begin_start("stop")
    it.old.found = replace(it.old.found, tpm_state=b"")

    assert await it.end_of(start) is OperationState.FAILED
    assert it.old.runs


in_vsphere = partial(story, kind="vsphere")


def _has_copy(bench: ImportBench) -> bool:
    return any(one.record.backups for one in bench.cluster.context().state.all_of(BackupSeries))


@in_vsphere
async def test_running_vsphere_guest_is_copied_only_at_its_start(bench: ImportBench) -> None:
    assert not _has_copy(bench)
    assert await bench.end_of(await bench.begin_start()) is OperationState.SUCCEEDED
    assert (bench.old.runs, bench.old.locked, _has_copy(bench)) == (False, True, True)
    assert await bench.end_of(await bench.begin_back()) is OperationState.SUCCEEDED
    assert (bench.old.runs, bench.old.locked) == (True, False)


@in_vsphere
async def test_free_esxi_waits_for_a_person_both_ways(bench: ImportBench) -> None:
    bench.host.is_free = True
    operation = await bench.begin_start("stop")
    await asyncio.sleep(1200)
    assert "shut the source VM down yourself" in bench.witness.operation_of(bench.old).notes[0]
    bench.old.stop()
    assert await bench.end_of(operation) is OperationState.SUCCEEDED

    operation = await bench.begin_back()
    await asyncio.sleep(120)
    assert "power 'web' on in vSphere" in bench.witness.operation_of(bench.old).notes[0]
    bench.old.start()
    assert await bench.end_of(operation) is OperationState.SUCCEEDED


@in_vsphere
async def test_start_of_a_guest_without_a_lock_fails_the_import(bench: ImportBench) -> None:
    bench.host.is_free = True
    operation = await bench.begin_start("stop")
    await asyncio.sleep(10)
    bench.old.stop()
    await bench.until_phase("fetch")
    bench.old.start_by_hand()
    assert await bench.end_of(operation) is OperationState.FAILED
    assert bench.record.runs is Runs.OLD


@in_vsphere
async def test_cancel_ends_the_wait_for_a_person_at_once(bench: ImportBench) -> None:
    bench.host.is_free = True
    operation = await bench.begin_start("stop")
    await asyncio.sleep(10)
    await bench.cancel(operation)
    await bench.until(lambda: operation.id in bench.judge.replay.finished, 30)
    assert (bench.old.runs, bench.record.runs) == (True, Runs.OLD)
