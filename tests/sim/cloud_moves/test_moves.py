"""Moves to a cloud and back, one story each. The bench fails for two guests and for lost writes."""

from __future__ import annotations

import asyncio

import pytest

from controlplane.features.backups.schemas import NewBackup
from controlplane.features.backups.services.backup_requests import back_up_vm
from controlplane.features.cloud_moves import services
from controlplane.features.cloud_moves.schemas import CloudRestoreOrder
from controlplane.features.clouds.checks import check_clouds
from controlplane.features.clouds.pace import Pace
from controlplane.features.clouds.services.vms import get_price
from controlplane.features.imports.schemas import ImportBack
from controlplane.features.imports.services.imports import IMPORTS, roll_back
from controlplane.services.history.operations import cancel_operation
from controlplane.services.resources.named_resources import delete_item
from controlplane.telemetry.health import _old_guests
from shared.errors import StateConflict
from shared.parts.cloud_instance import InstanceState
from shared.providers.port import LOCK_TAG, TAG, PowerAction
from shared.records.clouds import ArtifactKind
from tests.sim.cloud_moves.bench import ORDER, MoveBench
from tests.sim.cloud_moves.stories import leave_a_stray_snapshot, lose_both_answers, story
from tests.sim.cluster import ADMIN
from tests.sim.workloads.backups import TARGETS


async def only_original_runs(bench: MoveBench) -> None:
    await bench.until(lambda: bench.running() == [bench.original])
    assert bench.vm("web").moved is None


@story
async def test_a_vm_moves_out_and_its_original_is_held(bench: MoveBench) -> None:
    ended = await bench.done(bench.migrate())

    assert bench.names() == ["web", "web-moved"]
    assert bench.running() == [bench.vm("web").cloud.id]
    assert [new.user_data for new in bench.cloud.created] == [b""]
    assert "serial log: web login: " in ended.notes
    assert "unverified" in ended.notes[-1]
    with pytest.raises(StateConflict, match="has moved to cloud amazon"):
        await bench.act("start", "web-moved")
    await bench.until(lambda: not bench.record().artifacts, 10)
    assert bench.cloud.artifacts.stored == {}


@story
async def test_a_return_holds_the_instance_and_a_start_there_alerts(bench: MoveBench) -> None:
    await bench.done(bench.migrate())
    await bench.done(bench.back())

    await only_original_runs(bench)
    assert bench.names() == ["web", "web-cloud"]
    with pytest.raises(StateConflict, match="original was freed"):
        await bench.act("start", "web-cloud")
    context = bench.cluster.context()
    assert _old_guests(context.state) == {("amazon/web-cloud",): 0}

    bench.is_second_run_expected = True
    bench.cloud.power(bench.vm("web-cloud").cloud.id, PowerAction.START)
    await bench.until(lambda: _old_guests(context.state) == {("amazon/web-cloud",): 1})
    assert "import_old_guest_runs" in [issue.code for issue in check_clouds(context, ADMIN)]


@story
async def test_an_import_brings_the_data_home_and_holds_both_others(bench: MoveBench) -> None:
    await bench.done(bench.migrate())
    await bench.done(bench.copy_home())
    await bench.done(bench.start_home())

    await bench.until(lambda: bench.running() == [bench.vm("home").id])
    await bench.until(lambda: bench.vm("web").cloud.state is InstanceState.STOPPED)
    assert LOCK_TAG in bench.cloud.machines[bench.vm("web").cloud.id].tags
    with pytest.raises(StateConflict, match="source VM of an import"):
        await bench.act("start", "web")
    with pytest.raises(StateConflict, match="was imported as 'home'"):
        await bench.back()
    await bench.until(lambda: not bench.cloud.artifacts.stored, 10)

    await delete_item(bench.cluster.context(), ADMIN, IMPORTS, "home")
    assert "was imported" in (await bench.done(bench.act("start", "web"), "failed")).error.detail
    await bench.done(bench.act("delete", "web"))
    with pytest.raises(StateConflict, match="was imported as"):
        await bench.back("web-moved")


@story
async def test_an_import_of_a_returned_instance_cannot_start_it(bench: MoveBench) -> None:
    await bench.done(bench.migrate())
    await bench.done(bench.copy_home())
    await bench.done(bench.back())
    bench.is_second_run_expected = True  # The import is a copy, to get at the instance's data.
    await only_original_runs(bench)
    await bench.done(bench.start_home())

    with pytest.raises(StateConflict, match="must stay stopped"):
        await roll_back(bench.cluster.context(), ADMIN, "home", ImportBack())


@story
async def test_a_backup_is_restored_as_an_image_that_stays_with_its_vm(bench: MoveBench) -> None:
    context = bench.cluster.context()
    await bench.done(bench.act("shutdown", "web"))
    saved = await bench.done(back_up_vm(context, ADMIN, "web", NewBackup(target=TARGETS[0])))
    order = CloudRestoreOrder(name="copy", **ORDER)
    operation = await bench.until_phase(
        services.restore_to_cloud(context, ADMIN, saved.details.backup, order), "launch"
    )

    price = await get_price(context, ADMIN, "copy")
    assert sorted((one.kind, one.size_gib) for one in price.artifacts) == [
        ("image", 0),
        ("snapshot", 1),
        ("snapshot", 2),
    ]
    await bench.end_of(operation)
    assert [disk.size_gib for disk in bench.vm("copy").cloud.disks] == [2, 1]
    assert bench.vm("web").moved is None


@story
async def test_a_limit_that_is_used_up_during_the_upload_undoes_the_move(bench: MoveBench) -> None:
    operation = await bench.until_phase(bench.migrate(), "upload")
    await bench.change(limits={"default": "1"})

    assert (await bench.end_of(operation, "failed")).error.code == "cloud_limit_exceeded"
    await only_original_runs(bench)
    await bench.until(lambda: not bench.cloud.artifacts.stored, 10)
    assert bench.cloud.created == []


@story
async def test_a_move_that_is_cancelled_during_the_shutdown_starts_the_guest(bench: MoveBench):
    operation = await bench.migrate()
    await bench.until(lambda: bench.vm("web").request is not None, look_s=0.001)
    await cancel_operation(bench.cluster.context(), ADMIN, operation.id)

    await bench.end_of(operation, "cancelled")
    await asyncio.sleep(30)
    await only_original_runs(bench)


@story
async def test_a_refused_creation_starts_the_original(bench: MoveBench) -> None:
    operation = await bench.until_phase(bench.migrate(), "image")
    bench.cloud.types = lambda names: ()

    assert "is started again" in (await bench.end_of(operation, "failed")).error.detail
    await only_original_runs(bench)
    assert bench.names() == ["web"]


@story
async def test_a_failed_launch_starts_the_original_once_it_is_confirmed(bench: MoveBench) -> None:
    operation = await bench.until_phase(bench.migrate(), "launch")
    await bench.until(lambda: bench.cloud.machines, look_s=0.01)
    bench.may_go_back = True
    bench.cloud.delete(*bench.cloud.machines)

    assert (await bench.end_of(operation, "failed")).error.code == "instance_gone"
    await only_original_runs(bench)


@story
async def test_after_an_unknown_outcome_a_person_decides(bench: MoveBench) -> None:
    assert "stays held" in (await lose_both_answers(bench)).error.detail
    with pytest.raises(StateConflict, match="--confirm-off"):
        await bench.back("web-moved")

    bench.cloud.unlisted = set()
    refused = await bench.done(bench.back("web-moved", confirm_off=True), "failed")
    assert "is running" in refused.error.detail

    bench.cloud.terminate(*bench.cloud.machines)
    await bench.done(bench.back("web-moved", confirm_off=True))
    await bench.done(bench.act("start", "web"))
    await only_original_runs(bench)


@story
async def test_a_silent_provider_frees_no_original_without_a_person(bench: MoveBench) -> None:
    await bench.done(bench.migrate())
    await bench.done(bench.act("shutdown", "web"))
    bench.fault_of = lambda call: "unsent"

    assert "--confirm-off" in (await bench.done(bench.back(), "failed")).error.detail
    await bench.done(bench.back(confirm_off=True))
    assert bench.vm("web").id == bench.original


@story
async def test_a_return_waits_for_a_start_that_got_no_answer(bench: MoveBench) -> None:
    await bench.done(bench.migrate())
    await bench.done(bench.act("shutdown", "web"))
    await asyncio.sleep(Pace().settle_s)  # The leader is no longer new.
    faults = ["late"]
    bench.fault_of = lambda call: faults.pop() if call == "power" and faults else None
    await bench.act("start", "web")
    await bench.until(lambda: not faults, look_s=0.01)
    await bench.done(bench.act("stop", "web"))

    assert "is running" in (await bench.done(bench.back(), "failed")).error.detail
    await bench.done(bench.back())
    await only_original_runs(bench)


@story
async def test_a_snapshot_without_a_record_is_a_finding_and_stays(bench: MoveBench) -> None:
    await leave_a_stray_snapshot(bench)

    kinds = [stored.artifact.kind for stored in bench.cloud.artifacts.stored.values()]
    assert kinds == [ArtifactKind.SNAPSHOT] * 2
    assert {one.id for one in bench.record().status.orphans} == bench.cloud.artifacts.stored.keys()


@story
async def test_a_restore_to_before_the_move_keeps_the_original_held(bench: MoveBench) -> None:
    backup = await bench.disaster.back_up()
    await bench.done(bench.migrate())
    (instance,) = bench.running()
    await bench.restore(backup)

    with pytest.raises(StateConflict, match="to cloud amazon"):
        await bench.act("start", "web")
    assert "is running" in (await bench.done(bench.back(), "failed")).error.detail
    await bench.change(read_only=False)
    bench.cloud.power(instance, PowerAction.SHUTDOWN)
    await bench.until(lambda: not bench.running())
    assert "adopt it" in (await bench.done(bench.back(), "failed")).error.detail
    await bench.done(bench.adopt(instance))
    await bench.done(bench.act("start", "web-2"))
    await bench.done(bench.back())
    await only_original_runs(bench)


@story
async def test_a_restore_to_before_the_return_holds_the_instance(bench: MoveBench) -> None:
    await bench.done(bench.migrate())
    backup = await bench.disaster.back_up()
    await bench.done(bench.back())
    await only_original_runs(bench)
    await bench.restore(backup)
    await bench.change(read_only=False)
    await bench.until(lambda: bench.vm("web").cloud.state is InstanceState.STOPPED)

    with pytest.raises(StateConflict, match="original was freed"):
        await bench.act("start", "web")
    assert bench.running() == [bench.original]
    assert bench.vm("web-moved").moved is None


@story
async def test_an_adopted_copy_of_the_instance_is_not_taken_for_it(bench: MoveBench) -> None:
    await bench.done(bench.migrate())
    real = bench.vm("web")
    copy = bench.cloud.add("copy", tags={TAG: real.cloud.tag}, state=InstanceState.STOPPED)
    await bench.done(bench.adopt(copy.id))

    assert (bench.vm("web-moved").moved.vm, bench.vm("copy").cloud.original) == (real.id, "")


@story
async def test_a_return_that_cannot_end_leaves_the_instance_running(bench: MoveBench) -> None:
    await bench.done(bench.migrate())
    instance, operation = bench.vm("web").cloud.id, await bench.back()
    await bench.until(lambda: bench.cloud.machines[instance].state is InstanceState.STOPPING)
    await cancel_operation(bench.cluster.context(), ADMIN, operation.id)
    await bench.end_of(operation, "cancelled")
    await bench.until(lambda: bench.vm("web").cloud.state is InstanceState.RUNNING)

    bench.node.lose_power()
    await asyncio.sleep(60)
    with pytest.raises(StateConflict, match="could not start"):
        await bench.back()
    assert bench.running() == [instance]


@story
async def test_a_creation_that_cannot_be_sent_is_given_up(bench: MoveBench) -> None:
    operation = await bench.until_phase(bench.migrate(), "image")
    bench.fault_of = lambda call: "throttled" if call == "create" else None

    assert "is started again" in (await bench.end_of(operation, "failed")).error.detail
    await only_original_runs(bench)


@story
async def test_a_snapshot_that_is_denied_at_first_is_still_deleted(bench: MoveBench) -> None:
    operation = await bench.until_phase(bench.migrate(), "upload")
    await bench.until(lambda: bench.record().artifacts, look_s=0.01)
    bench.cloud.artifacts.artifact = lambda *_: None
    await cancel_operation(bench.cluster.context(), ADMIN, operation.id)
    await asyncio.sleep(90)
    del bench.cloud.artifacts.artifact

    await bench.until(lambda: not bench.cloud.artifacts.stored, 90)
