"""Plans back up what is due, as slots allow; surplus backups go; vaults are looked after."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable
from datetime import timedelta
from types import SimpleNamespace
from typing import Any, TypeVar, cast

import pytest
from msgspec.structs import replace

from controlplane.commands.guard.holds import Hold, HoldCause
from controlplane.commands.transaction import Command, Transaction
from controlplane.features.backups.commands.backups import claim_vm
from controlplane.features.backups.reconcilers.backup_plans import BackUpByPlans, VerifyByPlans
from controlplane.features.backups.reconcilers.backup_retention import DeleteSurplusBackups
from controlplane.features.backups.reconcilers.vaults import FAILED_POLLS_MAX, WatchVaults
from controlplane.features.backups.services.pending import pending_actions
from shared.derived.backup_coverage import is_overdue
from shared.errors import StateConflict
from shared.journals.backups import BackupJournal, VerifyJournal
from shared.messages.vault import DeleteBackups
from shared.model import Node, Operation
from shared.parts.cluster.maintenance import UpdateStage
from shared.parts.schedules import Schedule
from shared.records.backups import BackupPlan, BackupSeries, BackupTarget, Keep, Vault, Verification
from shared.runtime.ids import IdSource
from tests.worlds.core.marked_nodes import marked
from tests.worlds.core.term_parts import term_parts
from tests.worlds.core.world import CELL
from tests.worlds.features.backup_saga_world import OTHER_TARGET, ROOT, TARGET, BackupWorld

R = TypeVar("R")

pytestmark = pytest.mark.virtual_clock

PLAN = "backup-plan-1"


class PlanWorld(BackupWorld):
    """Its time is 13:00, and the plan's as well; ``db`` has the label of the plan."""

    def __init__(self, **changes: Any) -> None:
        super().__init__()
        # A backup's id says when it was asked for.
        self.ids = IdSource(CELL, self.loop_clock, random.Random(2))
        self.holds = []
        applier = cast(Any, SimpleNamespace(submit=self._applied, holds=lambda now: self.holds))
        parts = term_parts(
            applier=applier,
            state=self.state,
            sessions=cast(Any, self),
            clock=self.loop_clock,
            vaults=self.all_vaults,
        )
        self.plans, self.checks = BackUpByPlans(parts), VerifyByPlans(parts)
        self.surplus, self.watch = DeleteSurplusBackups(parts), WatchVaults(parts)
        self.label(self.db)
        fields: dict[str, Any] = {
            "labels": {"tier": "gold"},
            "targets": (TARGET,),
            "schedule": Schedule(at=("13:00",), window_min=60),
        }
        self.plan = BackupPlan(
            id=PLAN, name="nightly", created_at=self.loop_clock.now(), **(fields | changes)
        )
        self.put(self.plan)

    async def _applied(self, command: Command[R]) -> R:
        return self.commit(command)

    def label(self, vm_id: str) -> None:
        self.put(replace(self.vm(vm_id), labels={"tier": "gold"}))

    def put_verification(self, verification: Verification) -> None:
        """Record a result of the check of the newest backup."""
        backup = replace(self.newest(), verification=verification)
        self.put(replace(self.series(), backups=(*self.series().backups[:-1], backup)))

    def under_way(self, journal: type = BackupJournal) -> list[Operation]:
        sagas = (self.state.operations[each].record for each in self.state.saga_ids())
        return [each for each in sagas if isinstance(each.saga, journal)]

    async def back_up_all(self) -> int:
        """Let the plan begin what is due, and return how many backups that were."""
        await self.plans.reconcile()
        begun = self.under_way()
        for operation in begun:
            await self.play(operation.id)
        return len(begun)


async def later(seconds: float, work: Awaitable[R]) -> R:
    await asyncio.sleep(seconds)
    return await work


async def test_a_vm_is_backed_up_once_for_each_time_of_its_plan() -> None:
    world = PlanWorld()
    world.running("other", disks=(ROOT,))
    assert await later(60, world.back_up_all()) == 1
    assert world.newest().plan == PLAN
    assert await later(600, world.back_up_all()) == 0
    assert world.state.count(BackupSeries) == 1
    assert await later(86400, world.back_up_all()) == 1
    assert len(world.series().backups) == 2


async def test_plan_begins_no_backup_after_its_window_or_while_paused() -> None:
    assert await later(3700, PlanWorld().back_up_all()) == 0
    assert await later(60, PlanWorld(paused=True).back_up_all()) == 0


async def test_plan_waits_for_the_update_of_a_node() -> None:
    world = PlanWorld()
    node = world.state.find(Node, world.vm(world.db).status.node)
    world.put(marked(node, UpdateStage.READY))
    assert await later(60, world.back_up_all()) == 0
    world.put(node)
    assert await later(60, world.back_up_all()) == 1


async def test_requested_backup_claims_no_vm_on_an_evacuated_node() -> None:
    world = PlanWorld()
    await later(60, world.plans.reconcile())
    (backup,) = world.under_way()
    world.put(marked(world.state.find(Node, world.vm(world.db).status.node)))
    with pytest.raises(StateConflict, match="is being updated"):
        claim_vm(Transaction(world.state, world.ids, world.loop_clock.now()), backup)


async def test_a_vm_is_never_backed_up_to_two_targets_at_once() -> None:
    world = PlanWorld(targets=(TARGET, OTHER_TARGET))
    assert await later(60, world.back_up_all()) == 1
    assert await later(1, world.back_up_all()) == 1
    assert world.newest().plan == world.newest(OTHER_TARGET).plan == PLAN


async def test_no_more_begin_than_there_are_slots() -> None:
    world = PlanWorld()
    for name in ("a", "b", "c", "d"):
        world.label(world.running(name, disks=(ROOT,)))
    await later(600, world.plans.reconcile())
    assert len(world.under_way()) == 2
    await world.plans.reconcile()
    assert len(world.under_way()) == 2


async def test_a_failure_is_tried_again_after_a_pause() -> None:
    world = PlanWorld()
    world.vault.problem = "the disk has errors"
    assert await later(60, world.back_up_all()) == 1
    assert await later(60, world.back_up_all()) == 0
    world.vault.problem = ""
    assert await later(600, world.back_up_all()) == 1
    assert world.newest().plan == PLAN


async def test_the_alarm_is_for_a_vm_without_a_good_backup() -> None:
    world = PlanWorld()
    await later(60, world.back_up_all())
    now, vm = world.loop_clock.now(), world.vm(world.db)
    in_time, too_late = now + timedelta(hours=49), now + timedelta(hours=51)
    assert not is_overdue(world.plan, vm, world.series(), in_time)
    assert is_overdue(world.plan, vm, world.series(), too_late)
    new, _ = world.create("new", disks=(ROOT,))
    assert not is_overdue(world.plan, world.vm(new), None, too_late)


async def test_surplus_backups_go_once_their_vault_lets_them() -> None:
    world = PlanWorld(keep=Keep(last=2, daily=0, weekly=0, monthly=0))
    await asyncio.sleep(60)
    for _ in range(4):
        assert await later(86400, world.back_up_all()) == 1
    backups = [each.id for each in world.series().backups]
    await world.surplus.reconcile()
    assert [each.id for each in world.series().backups] == backups

    world.vault.min_age_days = 0
    await later(7 * 3600, world.surplus.reconcile())
    assert [each.id for each in world.series().backups] == backups[2:]
    assert list(world.vault.archives[TARGET, world.db]) == backups[2:]


async def test_vault_deletes_no_backup_from_before_a_hold_until_that_ends():
    world = PlanWorld(keep=Keep(last=1, daily=0, weekly=0, monthly=0))
    world.vault.min_age_days = 0
    await asyncio.sleep(60)
    for _ in range(3):
        await later(86400, world.back_up_all())
    old, first_new, newest = world.series().backups
    world.holds = [Hold(HoldCause.RESTORE, first_new.at)]
    await world.surplus.reconcile()
    assert list(world.vault.archives[TARGET, world.db]) == [old.id, newest.id]
    (action,) = pending_actions(SimpleNamespace(state=world.state), newest.at)
    assert (action.vm, action.by) == (world.db, "backup plan nightly")
    assert action.action.startswith("delete 1 backup in ")

    world.holds = []
    await world.surplus.reconcile()
    assert list(world.vault.archives[TARGET, world.db]) == [newest.id]


async def test_backup_whose_deletion_was_not_confirmed_displaces_no_other() -> None:
    world = PlanWorld(keep=Keep(last=2, daily=0, weekly=0, monthly=0))
    world.vault.min_age_days = 0
    await asyncio.sleep(60)
    for _ in range(4):
        await later(86400, world.back_up_all())
    _, older, deleted, newest = (backup.id for backup in world.series().backups)
    world.vault.answer(DeleteBackups(target=TARGET, vm=world.db, backups=(deleted,)))

    for _ in range(2):
        await later(60, world.surplus.reconcile())
    assert list(world.vault.archives[TARGET, world.db]) == [older, newest]
    assert [backup.id for backup in world.series().backups] == [older, newest]


async def test_absent_backup_from_before_a_hold_does_not_stop_the_pruning_of_new_ones() -> None:
    world = PlanWorld(keep=Keep(last=1, daily=0, weekly=0, monthly=0))
    world.vault.min_age_days = 0
    await later(60, world.back_up())
    for _ in range(2):
        await later(86400, world.back_up_all())
    absent, first_new, newest = world.series().backups
    world.vault.answer(DeleteBackups(target=TARGET, vm=world.db, backups=(absent.id,)))
    world.holds = [Hold(HoldCause.RESTORE, first_new.at)]

    for _ in range(2):
        await later(60, world.surplus.reconcile())
    assert world.series().backups == (absent, newest)


async def test_backup_from_a_clock_that_was_ahead_neither_ends_nor_displaces_later_ones():
    world = PlanWorld(keep=Keep(last=2, daily=0, weekly=0, monthly=0))
    world.vault.min_age_days = 0
    await later(60, world.back_up_all())
    year = world.loop_clock.now() + timedelta(days=365)
    ids = IdSource(CELL, SimpleNamespace(now=lambda: year), random.Random(3))
    future = replace(world.newest(), id=ids.new("backup"), at=year)
    world.put(replace(world.series(), backups=(world.newest(), future)))
    late = world.loop_clock.now() + timedelta(days=3)
    assert is_overdue(world.plan, world.vm(world.db), world.series(), late)

    for _ in range(2):
        assert await later(86400, world.back_up_all()) == 1
    archives = world.vault.archives[TARGET, world.db]
    first, *latest = archives
    archives[future.id] = archives[first]
    await world.surplus.reconcile()
    assert [backup.id for backup in world.series().backups] == [*latest, future.id]


async def test_the_newest_backup_is_checked_as_often_as_the_plan_says() -> None:
    world = PlanWorld(verify_days=7, boot=True)
    await later(60, world.back_up_all())
    await world.checks.reconcile()
    (check,) = world.under_way(VerifyJournal)
    assert isinstance(check.saga, VerifyJournal)
    assert (check.saga.backup, check.saga.boots) == (world.newest().id, True)


async def test_no_backup_is_checked_in_a_target_that_cannot_be_used() -> None:
    world = PlanWorld(verify_days=7)
    await later(60, world.back_up_all())
    world.vault.problem = "its file system is not mounted"
    await world.watch.reconcile()
    await world.checks.reconcile()
    assert world.under_way(VerifyJournal) == []

    world.vault.problem = ""
    await world.watch.reconcile()
    await world.checks.reconcile()
    assert len(world.under_way(VerifyJournal)) == 1


async def test_backup_that_an_earlier_release_called_bad_is_checked_once_more() -> None:
    world = PlanWorld()
    await later(60, world.back_up_all())
    failed = Verification(at=world.loop_clock.now(), problem="/srv/backups/vm-1 does not exist")
    world.put_verification(failed)
    await world.checks.reconcile()
    (check,) = world.under_way(VerifyJournal)
    await world.play(check.id)
    checked = world.newest().verification
    assert checked is not None
    assert checked.problem == ""
    await later(7 * 3600, world.checks.reconcile())
    assert world.under_way(VerifyJournal) == []


async def test_a_damaged_backup_is_checked_again_after_a_newer_one_was_made() -> None:
    world = PlanWorld(verify_days=3)
    await later(60, world.back_up_all())
    damaged = world.newest().id
    at = world.loop_clock.now()
    world.put_verification(Verification(at=at, problem="a chunk is lost", damaged=True))
    await later(4 * 86400, world.checks.reconcile())
    assert world.under_way(VerifyJournal) == []

    await world.back_up_all()
    for expected in (world.newest().id, damaged):
        await world.checks.reconcile()
        (check,) = world.under_way(VerifyJournal)
        assert check.target == expected
        await world.play(check.id)
    verification = world.series().backups[0].verification
    assert verification is not None
    assert verification.problem == ""


async def test_vaults_and_targets_are_written_only_when_they_change() -> None:
    world = PlanWorld()
    await world.watch.reconcile()
    target = world.state.find(BackupTarget, TARGET)
    assert target is not None
    assert target.free_bytes is not None
    revision = world.state.revision
    await world.watch.reconcile()
    assert world.state.revision == revision

    world.vault.problem = "the disk is full"
    await world.watch.reconcile()
    target = world.state.find(BackupTarget, TARGET)
    assert target is not None
    assert target.problem == "the disk is full"

    world.vault.is_away = True
    for _ in range(FAILED_POLLS_MAX):
        await world.watch.reconcile()
    vault = world.state.find(Vault, "vault-1")
    assert vault is not None
    assert "does not respond" in vault.problem
    world.vault.is_away, world.vault.problem = False, ""
    await world.watch.reconcile()
    vault = world.state.find(Vault, "vault-1")
    assert vault is not None
    assert vault.problem == ""
