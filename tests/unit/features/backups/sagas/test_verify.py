"""Tests the check of a backup: what it records, and that its trial VM always goes."""

from __future__ import annotations

import pytest

from controlplane.commands.sagas import CancelOperation
from controlplane.features.backups.sagas.verify import SCREENSHOTS
from shared.derived.problems import problem
from shared.model import DEFAULT_TENANT, OperationState, Problem
from shared.records.backups import Backup, BackupSeries, Verification
from shared.records.cluster import Cluster
from shared.records.encryption.tenant_keys import TenantKey
from tests.worlds.core.archived import TARGET, VAULT
from tests.worlds.core.world import BORN, USER
from tests.worlds.features.restore_world import RestoreWorld

pytestmark = pytest.mark.virtual_clock


async def world() -> RestoreWorld:
    made = RestoreWorld()
    await made.begin()
    return made


def found(there: RestoreWorld) -> Backup:
    series = there.state.find(BackupSeries, there.source.series)
    assert series is not None
    return series.backups[0]


def result(there: RestoreWorld) -> Verification:
    verification = found(there).verification
    assert verification is not None
    return verification


async def test_a_backup_whose_data_is_whole_is_good() -> None:
    there = await world()

    ended = await there.play(there.verify())

    assert ended.state is OperationState.SUCCEEDED, ended.error
    assert (result(there).problem, result(there).booted) == ("", False)


async def test_a_damaged_backup_is_recorded_and_not_started() -> None:
    there = await world()
    there.fault = problem("backup_damaged", "chunk 7 is missing")

    ended = await there.play(there.verify(boots=True))

    assert ended.state is OperationState.FAILED
    assert ended.error is not None
    assert ended.error.code == "backup_damaged"
    assert "chunk 7 is missing" in ended.error.detail
    assert (result(there).problem, result(there).damaged) == ("chunk 7 is missing", True)
    assert there.pictures == []


@pytest.mark.parametrize(
    "fault",
    [
        problem("internal", "TypeError: 'NoneType' object is not iterable"),
        problem("not_found", "/srv/backups/vm-1 does not exist"),
        problem("disk_full", "/srv/backups is full"),
        problem("unavailable", "another program has locked it", retryable=True),
    ],
    ids=lambda fault: fault.code,
)
async def test_a_check_that_could_not_be_made_says_nothing_about_the_backup(fault: Problem) -> None:
    there = await world()
    there.fault = fault

    ended = await there.play(there.verify())

    assert ended.state is OperationState.FAILED
    assert ended.error is not None
    assert (ended.error.code, ended.error.retryable) == (fault.code, True)
    backup = found(there)
    assert backup.verification is None
    assert backup.check_failure is not None
    assert fault.detail in backup.check_failure.detail

    there.fault = None
    await there.play(there.verify())
    assert (result(there).problem, found(there).check_failure) == ("", None)


async def test_a_node_that_cannot_start_guests_does_not_make_a_backup_bad() -> None:
    there = await world()
    there.can_start = False

    ended = await there.play(there.verify(boots=True))

    assert ended.state is OperationState.FAILED
    assert ended.error is not None
    assert "the test VM could not run on node 'n1'" in ended.error.detail
    assert found(there).verification is None
    assert list(there.state.vms) == [there.vm_id]


async def test_a_key_without_a_backup_is_named_as_the_reason() -> None:
    there = await world()
    key = TenantKey(
        id="disk-key-1", tenant=DEFAULT_TENANT, created_at=BORN, updated_at=BORN, fingerprint=""
    )
    for record in (key, Cluster(id="cluster-1", cell="c", created_at=BORN)):
        there.state.put(record, there.state.revision)

    ended = await there.play(there.verify(boots=True))

    assert ended.error.code == "trial_failed"
    assert "cluster backup" in ended.error.detail


async def test_a_guest_of_the_backup_starts_without_a_network_and_has_its_picture_taken() -> None:
    there = await world()
    there.answers = False
    operation_id = there.verify(boots=True)
    with pytest.raises(TimeoutError):
        await there.play(operation_id, 300)
    (trial,) = (vm_id for vm_id in there.state.vms if vm_id != there.vm_id)
    assert there.vm(trial).spec.nics == ()
    assert there.vm(trial).status.backup is not None
    there.answers = True

    ended = await there.play(operation_id)

    assert ended.state is OperationState.SUCCEEDED, ended.error
    assert result(there).booted
    kept = there.vaults.at[VAULT.address].files[TARGET.id, SCREENSHOTS]
    assert kept == {result(there).screenshot: b"PNG"}
    assert there.pictures == [trial]
    assert list(there.state.vms) == [there.vm_id]


async def test_a_guest_that_never_answers_is_left_to_people_with_its_picture() -> None:
    there = await world()
    there.answers = False

    ended = await there.play(there.verify(boots=True))

    assert ended.state is OperationState.SUCCEEDED
    assert "neither qemu-guest-agent nor the serial console responded" in ended.notes[0]
    seen = result(there)
    assert (seen.problem, seen.booted, seen.screenshot != "") == ("", False, True)
    assert list(there.state.vms) == [there.vm_id]


@pytest.mark.parametrize("at_s", [1, 10, 40])
async def test_a_cancelled_check_leaves_no_vm(at_s: int) -> None:
    there = await world()
    there.answers = False
    operation_id = there.verify(boots=True)
    with pytest.raises(TimeoutError):
        await there.play(operation_id, at_s)
    there.apply(CancelOperation(operation_id=operation_id, by=USER))

    ended = await there.play(operation_id)
    await there.tend()

    assert ended.state is OperationState.CANCELLED
    assert list(there.state.vms) == [there.vm_id]


@pytest.mark.parametrize("written", [False, True])
async def test_new_leader_continues_a_backup_check_after_every_commit(written: bool) -> None:
    plain = await world()
    await plain.play(plain.verify(boots=True))
    for number in range(1, plain.commits + 1):
        there = await world()
        there.dies = lambda commit, was_written, at=number: (commit, was_written) == (at, written)

        ended = await there.play(there.verify(boots=True))

        assert ended.state is OperationState.SUCCEEDED, (number, ended.error)
        assert result(there).booted
        assert list(there.state.vms) == [there.vm_id]
