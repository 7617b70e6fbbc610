"""Tests expiries through the API, and what the transactions of their steps refuse."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.commands.operations import CREATE_DEADLINE, ExpireOperation
from controlplane.commands.transaction import Author
from controlplane.commands.upgrade import STORAGE_LEVEL
from controlplane.commands.vm.reports import ObserveVm
from controlplane.features.expiry.commands import CountRetention, ExpireVm, UndoExpiry, is_due
from shared.errors import StateConflict
from shared.journals.backups import BackupClaim
from shared.messages.protocol import VmReport
from shared.model import NodeState, ObservedPower, Power, Vm
from shared.parts.expiry import KEEP_DEFAULT_S, Expiry
from shared.parts.restores import ClockDoubt, Restored
from shared.records.cluster import Cluster
from shared.records.history_entries import AuditRecord
from tests.worlds.api.findings import Cell
from tests.worlds.api.world import BORN, new_vm
from tests.worlds.samples.vm import ADOPTION
from tests.worlds.samples.vm_groups import MEMBERSHIP

VM = "/vms/test-1"
LEADER = Author("leader")


class Expiring(Cell):
    """A cluster with the VM test-1."""

    id = ""

    async def send(self, method: str, path: str, body: object = None) -> Any:
        async with self.client() as client:
            return (await client.request(method, f"/api/v1{path}", json=body)).json()

    async def create(self, **expiry: Any) -> None:
        new = new_vm("test-1", disks=[{"name": "root", "size_gib": 1}])
        self.id = (await self.send("POST", "/vms", new | {"expiry": expiry}))["target"]

    async def running(self, **expiry: Any) -> None:
        await self.create(**expiry)
        self.run(self.id, self.node("n1").id)

    async def retained(self) -> None:
        await self.running(for_s=60)
        self.clock.at += timedelta(minutes=1)
        self.apply(ExpireVm(vm_id=self.id, seen=self.expiry))
        self.report_off()
        self.apply(self.count(0))

    @property
    def record(self) -> Vm:
        return self.state.vms[self.id].record

    @property
    def expiry(self) -> Expiry:
        assert self.record.expiry is not None
        return self.record.expiry

    def count(self, watched_s: int = KEEP_DEFAULT_S) -> CountRetention:
        return CountRetention(vm_id=self.id, seen=self.expiry, watched_s=watched_s)

    def report_off(self, *, powered_off: bool = False, generation: int = 1) -> None:
        off = ObservedPower.SHUT_OFF
        report = VmReport(vm_id=self.id, generation=generation, power=off, permit_used=True)
        report = replace(report, powered_off=powered_off)
        self.apply(ObserveVm(node_id=self.node("n1").id, report=report, by=LEADER))

    def change(self, **fields: Any) -> None:
        self.state.put(replace(self.record, **fields), self.state.revision)

    def change_cluster(self, **fields: Any) -> None:
        (stored,) = self.state.all_of(Cluster)
        self.state.put(replace(stored.record, **fields), stored.revision)

    async def codes(self) -> list[str]:
        found = await self.found()
        return [finding["code"] for finding in found if finding["subject_id"] == self.id]


@pytest.fixture
def cell() -> Expiring:
    return Expiring()


def errors(answer: Any) -> set[tuple[str, str]]:
    return {(error["pointer"], error["code"]) for error in answer["errors"]}


async def test_all_errors_of_a_new_vm_come_at_once(cell: Expiring) -> None:
    expiry = {"until": "2001-01-01T00:00:00Z", "for_s": 10**30, "keep_s": 0}
    answer = await cell.send("POST", "/vms", new_vm(sockets=3) | {"expiry": expiry})
    assert errors(answer) == {
        ("/expiry/until", "too_small"),
        ("/expiry/for_s", "not_allowed"),
        ("/expiry/for_s", "too_large"),
        ("/expiry/keep_s", "too_small"),
        ("/spec/sockets", "not_allowed"),
    }


@pytest.mark.parametrize("until", ["9999-12-31T23:59:59-12:00", "2031-01-01T00:00:00", None])
async def test_an_unusable_date_is_refused(cell: Expiring, until: str | None) -> None:
    await cell.create(for_s=60)
    await cell.send("PATCH", VM, {"expiry": None})
    answer = await cell.send("PATCH", VM, {"expiry": {"until": until} if until else {"keep_s": 60}})
    assert [pointer for pointer, _ in errors(answer)] == ["/expiry/until"]


@pytest.mark.parametrize("fields", [{"member": MEMBERSHIP}, {"adoption": ADOPTION}])
async def test_members_and_adopted_vms_get_no_expiry(cell: Expiring, fields: Any) -> None:
    await cell.create(for_s=60)
    cell.change(expiry=None, **fields)
    answer = await cell.send("PATCH", VM, {"expiry": {"for_s": 60}})
    assert errors(answer) == {("/expiry", "not_allowed")}


@pytest.mark.parametrize(("ahead_s", "added_s"), [(-36000, 36000), (36000, 0)])
async def test_duration_counts_from_the_later_time_while_the_clock_is_in_doubt(
    cell: Expiring, ahead_s: int, added_s: int
) -> None:
    now = cell.clock.now()
    cell.change_cluster(clock_doubt=ClockDoubt(since=now, ahead_s=ahead_s, witnesses=3))

    def seconds_left() -> int:
        return ((cell.expiry.until or now) - now).seconds

    await cell.create(for_s=60)
    assert seconds_left() == added_s + 60
    await cell.send("PATCH", VM, {"expiry": {"for_s": 120}})
    assert seconds_left() == added_s + 120


async def test_an_expiry_waits_for_the_end_of_the_upgrade(cell: Expiring) -> None:
    await cell.create(for_s=60)
    cell.change(expiry=None, spec=replace(cell.record.spec, sockets=None))
    cell.change_cluster(schema_level=STORAGE_LEVEL)
    expiry = {"expiry": {"for_s": 60}}
    for request in (("PATCH", VM, expiry), ("POST", "/vms", new_vm("new") | expiry)):
        answer = await cell.send(*request)
        assert answer["code"] == "upgrade_unfinished"
        assert "expiry" in answer["detail"]


async def test_a_finding_precedes_the_shutdown_and_the_deletion(cell: Expiring) -> None:
    await cell.running(for_s=2 * 86400)
    assert await cell.codes() == []
    cell.clock.at += timedelta(days=1)
    assert await cell.codes() == ["vm_expiring"]
    with pytest.raises(StateConflict, match="does not expire now"):
        cell.apply(ExpireVm(vm_id=cell.id, seen=cell.expiry))
    cell.clock.at += timedelta(days=1)
    cell.apply(ExpireVm(vm_id=cell.id, seen=cell.expiry))
    assert "vm_expired" in await cell.codes()
    cell.apply(cell.count())
    assert cell.expiry.retention is None, "its guest still runs"


async def test_shutdown_and_deletion_are_audited_with_their_cause(cell: Expiring) -> None:
    await cell.retained()
    cell.apply(cell.count(KEEP_DEFAULT_S - 1))
    assert not cell.record.deleting
    cell.apply(cell.count(1))
    assert cell.record.deleting
    audited = [entry for entry in cell.state.history.values() if isinstance(entry, AuditRecord)]
    causes = {entry.action: entry.cause for entry in audited if entry.by == "expiry"}
    assert "expiry date was" in causes["vm.shutdown"]
    assert "retention is over" in causes["vm.delete"]
    assert not cell.state.expiring_vm_ids()


@pytest.mark.parametrize(
    "requests",
    [
        [("POST", f"{VM}/actions/start", {})],
        [("PATCH", VM, {"expiry": None})],
        [("PATCH", VM, {"expiry": {"for_s": 60}})],
        [("PATCH", VM, {"expiry": {"keep_s": 60}})],
        [("PATCH", VM, {"protected": True}), ("PATCH", VM, {"protected": False})],
    ],
)
async def test_a_request_voids_a_planned_deletion(cell: Expiring, requests: Any) -> None:
    await cell.retained()
    deletion = cell.count()
    for request in requests:
        await cell.send(*request)
    with pytest.raises(StateConflict, match="has changed"):
        cell.apply(deletion)


@pytest.mark.parametrize("restores", [False, True])
async def test_the_shutdown_waits_for_a_restore_over_the_vm(cell: Expiring, restores: bool) -> None:
    await cell.create(for_s=60)
    cell.clock.at += timedelta(minutes=1)
    claim = BackupClaim(operation="op-1", restores=restores)
    cell.change(status=replace(cell.record.status, backup=claim))
    assert is_due(cell.record, cell.clock.at) is not restores


async def test_a_protected_vm_is_only_shut_down(cell: Expiring) -> None:
    await cell.retained()
    await cell.send("PATCH", VM, {"protected": True})
    cell.apply(cell.count())
    assert cell.expiry.retention is None
    assert await cell.codes() == []


@pytest.mark.parametrize("obstacle", ["its disks", "unreachable", "restored", "in progress"])
async def test_the_deletion_waits(cell: Expiring, obstacle: str) -> None:
    await cell.retained()
    if obstacle == "its disks":
        cell.change(status=replace(cell.record.status, backup=BackupClaim(operation="op-1")))
    elif obstacle == "unreachable":
        cell.change_node("n1", state=NodeState.SILENT)
    elif obstacle == "restored":
        cell.change_cluster(restored=Restored(backup_at=BORN, at=BORN))
    else:
        assert "target" in await cell.send("POST", f"{VM}/snapshots", {"name": "last"})
    with pytest.raises(StateConflict, match=obstacle):
        cell.apply(cell.count())


async def test_a_job_finishes_only_by_evidence_about_its_guest(cell: Expiring) -> None:
    await cell.running(once=True)
    cell.report_off()
    cell.report_off(powered_off=True, generation=0)
    assert await cell.codes() == ["vm_job_unfinished"]
    cell.report_off(powered_off=True)
    assert cell.expiry.expired_at is not None
    assert await cell.codes() == []
    cell.apply(cell.count(0))
    cell.clock.at += timedelta(days=6)
    assert await cell.codes() == ["vm_expired"]
    await cell.send("PATCH", VM, {"expiry": {"for_s": 3600}})
    cell.report_off(powered_off=True)
    assert cell.expiry.expired_at is None, "a repeated report undid the postponement"


async def test_a_power_off_ends_only_a_job_that_was_not_shut_down(cell: Expiring) -> None:
    await cell.running(once=True)
    await cell.send("POST", f"{VM}/actions/shutdown", {})
    cell.report_off(powered_off=True)
    assert cell.expiry.expired_at is None
    cell.change(request=None, expiry=Expiry(until=BORN + timedelta(days=9)))
    cell.report_off(powered_off=True)
    assert cell.expiry.expired_at is None


@pytest.mark.parametrize("once", [True, False])
async def test_only_a_job_waits_for_capacity_beyond_a_day(cell: Expiring, once: bool) -> None:
    await cell.create(for_s=3 * 86400, once=once)
    (operation,) = (op for op in cell.state.operations.values() if op.record.target == cell.id)
    cell.clock.at += CREATE_DEADLINE
    cell.apply(ExpireOperation(operation_id=operation.record.id, by=LEADER))
    assert (cell.record.spec.power is Power.RUNNING) is once
    assert (operation.record.id in cell.state.operations) is once


@pytest.mark.parametrize(
    ("was_running", "back_min", "power"),
    [(True, 6, Power.RUNNING), (False, 6, Power.STOPPED), (True, 4, None), (True, 61, None)],
)
async def test_early_expiry_is_undone_unless_the_clock_is_before_the_vm(
    cell, was_running, back_min, power
):
    await cell.running(for_s=3600)
    if not was_running:
        cell.report_off()
    cell.clock.at += timedelta(hours=1)
    cell.apply(ExpireVm(vm_id=cell.id, seen=cell.expiry))
    cell.report_off()
    cell.clock.at -= timedelta(minutes=back_min)
    undo, until = UndoExpiry(vm_id=cell.id, seen=cell.expiry), cell.expiry.until
    if power is None:
        with pytest.raises(StateConflict, match="has not expired early"):
            cell.apply(undo)
    else:
        cell.apply(undo)
        assert (cell.record.spec.power, cell.expiry) == (power, Expiry(until=until))


async def test_vm_that_its_owner_stops_while_it_expires_is_not_started_again(cell):
    await cell.running(for_s=3600)
    cell.clock.at += timedelta(hours=1)
    cell.apply(ExpireVm(vm_id=cell.id, seen=cell.expiry))
    await cell.send("POST", f"{VM}/actions/stop", {})
    cell.report_off()
    cell.clock.at -= timedelta(minutes=30)
    cell.apply(UndoExpiry(vm_id=cell.id, seen=cell.expiry))
    assert cell.record.spec.power is Power.STOPPED
