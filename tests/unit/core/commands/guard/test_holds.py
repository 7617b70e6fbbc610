"""Tests the hold of a restore in a real applier: whom it binds, and how it ends."""

import pytest
from msgspec import Struct

from controlplane.commands.guard.holds import ConfirmRestore, NoteClockDoubt
from controlplane.commands.sagas import UpdateJournal, new_saga, open_saga
from shared.errors import AutomationOnHold, StateConflict
from shared.journals.backups import VerifyJournal
from shared.parts.restores import ClockDoubt, Restored
from shared.records.cluster import Cluster
from shared.records.volumes import Volume
from tests.worlds.core.world import BORN, LEADER, USER, CoreWorld
from tests.worlds.store.applier import PutKeys, writer

VOLUME = Volume(id="volume-1", name="data", size_gib=1, created_at=BORN, updated_at=BORN)


def restored_cluster(*, recovering=False, **fields):
    restored = Restored(backup_at=BORN, at=BORN, recovering=recovering, awaits_review=True)
    fields = {"restored": restored, **fields}
    return Cluster(id="cluster-1", cell="abc123", epoch=7, created_at=BORN, **fields)


def delete_volume(transaction, operation=None):
    transaction.delete(Volume, VOLUME.id)
    return operation


class DeleteVolume(Struct):
    def decide(self, transaction):
        delete_volume(transaction)


class BeginSaga(Struct):
    def decide(self, transaction):
        saga = new_saga(
            transaction,
            "backup.verify",
            target="backup-1",
            tenant="default",
            steps=("clean",),
            no_return=frozenset(),
            by=LEADER,
            within=BORN - BORN,
            journal=VerifyJournal(target="t", vm="vm-1", backup="backup-1"),
        )
        open_saga(transaction, saga)
        return saga.id


async def test_loop_deletes_only_after_the_confirmation_and_delays_no_other_command():
    async with writer() as leader:
        leader.state.put(restored_cluster(), 1)
        leader.state.put(VOLUME, 1)
        held, other = leader.ask(DeleteVolume()), leader.ask(PutKeys(("a",)))
        with pytest.raises(AutomationOnHold):
            await held
        assert await other == 1
        assert leader.state.find(Volume, VOLUME.id) == VOLUME
        await leader.applier.submit(ConfirmRestore(epoch=7, by=USER), requested=True)
        await leader.ask(DeleteVolume())
        assert leader.state.find(Volume, VOLUME.id) is None


async def test_request_deletes_during_a_hold():
    async with writer() as leader:
        leader.state.put(restored_cluster(), 1)
        leader.state.put(VOLUME, 1)
        await leader.applier.submit(DeleteVolume(), requested=True)
        assert leader.state.find(Volume, VOLUME.id) is None


async def test_step_of_a_saga_acts_for_whoever_began_it():
    async with writer() as leader:
        leader.state.put(restored_cluster(), 1)
        leader.state.put(VOLUME, 1)
        automatic = await leader.applier.submit(BeginSaga())
        requested = await leader.applier.submit(BeginSaga(), requested=True)
        with pytest.raises(AutomationOnHold):
            await leader.ask(
                UpdateJournal(operation_id=automatic, step="clean", effect=delete_volume)
            )
        await leader.ask(UpdateJournal(operation_id=requested, step="clean", effect=delete_volume))
        assert leader.state.find(Volume, VOLUME.id) is None


@pytest.mark.parametrize(
    ("cluster", "epoch", "message"),
    [
        (restored_cluster(), 6, "the last restore began epoch 7"),
        (restored_cluster(recovering=True), 7, "until its nodes have reported"),
        (restored_cluster(restored=None), 7, "never restored"),
    ],
)
def test_confirmation_is_refused(cluster, epoch, message):
    world = CoreWorld()
    world.state.put(cluster, 1)
    error = world.refused(ConfirmRestore(epoch=epoch, by=USER))
    assert isinstance(error, StateConflict)
    assert message in str(error)


def test_restore_of_an_older_backup_is_confirmed_once_before_the_upgrade_is_finalized():
    world = CoreWorld()
    world.state.put(restored_cluster(schema_level=6), 1)
    for _ in range(2):
        world.apply(ConfirmRestore(epoch=7, by=USER))
    assert not world.state.cluster().restored.awaits_review
    assert world.events().count("cluster.restore_confirmed") == 1


@pytest.mark.parametrize(("level", "events"), [(6, []), (7, ["clock_doubted", "clock_trusted"])])
def test_doubt_about_the_clock_has_one_event_at_each_end(level, events):
    world = CoreWorld()
    world.state.put(restored_cluster(schema_level=level), 1)
    for ahead_s in (300, 900, None, None):
        world.apply(NoteClockDoubt(doubt=ahead_s and ClockDoubt(since=BORN, ahead_s=ahead_s)))
    assert [kind[8:] for kind in world.events() if kind.startswith("cluster.")] == events
