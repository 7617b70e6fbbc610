"""The summary of backups names what is overdue first, and counts what no plan covers."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any

from msgspec.structs import replace

from controlplane.features.backups.services import backup_summary
from shared.model import Vm
from shared.parts.adoption import Adoption, AdoptionStage
from shared.records.backups import (
    Backup,
    BackupFailure,
    BackupMode,
    BackupPlan,
    BackupSeries,
    BackupTarget,
    Vault,
    Verification,
)
from shared.records.identity import Tenant
from tests.running_vms import running_vm
from tests.worlds.api.world import BORN, World

TARGET = BackupTarget(id="backup-target-1", name="nightly", created_at=BORN, vault="v", url="/b")
PLAN = BackupPlan(
    id="backup-plan-1",
    name="gold",
    created_at=BORN,
    labels={"tier": "gold"},
    targets=(TARGET.id,),
    alarm_h=24,
)


class Cell(World):
    def __init__(self) -> None:
        super().__init__()
        self.put(TARGET)
        self.put(PLAN)
        self.put(Tenant(id="tenant-1", name="red", created_at=BORN, updated_at=BORN))
        self.clock.at = BORN + timedelta(days=3)

    def put(self, record: Any) -> None:
        self.state.put(record, self.state.revision + 1)

    def vm(self, name: str, tier: str = "gold", **changes: Any) -> Vm:
        vm = running_vm(self.ids.new("vm"), 1, "node-1", "boot", BORN)
        fields = {name: getattr(vm, name) for name in vm.__struct_fields__}
        made = Vm(**{**fields, "name": name, "labels": {"tier": tier}, **changes})
        self.put(made)
        return made

    def backed_up(self, vm: Vm, *hours_ago: int, bad: str = "", failure: str = "") -> None:
        """Record backups, of which ``bad`` is what a check has found about the newest."""
        backups = [
            Backup(id=f"b{i}", at=self.clock.at - timedelta(hours=ago), mode=BackupMode.FULL)
            for i, ago in enumerate(hours_ago)
        ]
        if bad:
            checked = Verification(at=BORN, problem=bad)
            last = backups.pop()
            backups.append(Backup(id=last.id, at=last.at, mode=last.mode, verification=checked))
        failed = BackupFailure(at=BORN, code="full", detail=failure) if failure else None
        series = BackupSeries(
            id=f"{vm.id}.{TARGET.id}",
            vm=vm.id,
            vm_name=vm.name,
            target=TARGET.id,
            backups=tuple(backups),
            failure=failed,
        )
        self.put(series)

    async def summary(self, tenant: str = "default") -> dict[str, Any]:
        self.clock.at += timedelta(seconds=backup_summary.CACHE_TTL_S)
        async with self.client() as client:
            client.headers["X-Novacron-Tenant"] = tenant
            found: dict[str, Any] = (await client.get("/api/v1/backup-summary")).json()
        return found


async def test_backup_summary_lists_overdue_vms_first() -> None:
    cell = Cell()
    cell.backed_up(cell.vm("good"), 30, 2)
    cell.backed_up(cell.vm("failing"), 2, failure="the target is full")
    cell.backed_up(cell.vm("old"), 50, 30)
    cell.backed_up(cell.vm("bad"), 40, 1, bad="a block is damaged")
    cell.vm("never", adoption=Adoption(stage=AdoptionStage.MANAGED, ties=("its disk is on a LUN",)))
    cell.vm("new", created_at=cell.clock.at)
    cell.vm("iron", tier="iron")
    cell.vm("watched", adoption=Adoption())
    cell.backed_up(cell.vm("by-hand", tier="iron"), 900)
    found = await cell.summary()
    assert "its disk is on a LUN" in found["items"][0]["detail"]
    assert [(each["vm_name"], each["lack"]) for each in found.pop("items")] == [
        ("never", "overdue"),
        ("bad", "overdue"),
        ("old", "overdue"),
        ("failing", "failing"),
        ("new", "no_backup_yet"),
        ("iron", "no_plan"),
        ("watched", "no_plan"),
    ]
    del found["first_due_at"]
    assert found == {
        **{"vms": 9, "planned": 6, "backed_up": 1, "overdue": 3, "failing": 1},
        **{"no_backup_yet": 1, "without_data": 0, "no_plan": 2},
    }


async def test_vm_without_a_backup_never_counts_as_backed_up() -> None:
    cell = Cell()
    now = cell.clock.at = cell.clock.at.replace(hour=12, minute=0, second=0)
    new = cell.vm("new", created_at=now)
    cell.vm("diskless", spec=replace(new.spec, disks=()))
    tied = Adoption(stage=AdoptionStage.MANAGED, ties=("its disk is on a LUN",))
    cell.vm("blocked", created_at=now, adoption=tied)
    cell.backed_up(cell.vm("damaged", tier="iron"), 1, bad="a block is damaged")

    found = await cell.summary()

    assert [(each["vm_name"], each["lack"]) for each in found["items"]] == [
        ("blocked", "failing"),
        ("new", "no_backup_yet"),
        ("damaged", "no_plan"),
    ]
    assert (found["planned"], found["backed_up"], found["without_data"]) == (3, 0, 1)
    due_at = now + timedelta(hours=13)
    assert datetime.fromisoformat(found["first_due_at"]) == due_at
    cell.clock.at = due_at + timedelta(minutes=5)
    assert datetime.fromisoformat((await cell.summary())["first_due_at"]) == due_at


async def test_target_of_an_unreachable_vault_has_a_problem() -> None:
    cell = Cell()
    vault = Vault(id="v", name="v1", created_at=BORN, address="vault.test:9445")
    async with cell.client() as client:
        for problem, expected in (("", None), ("no answer", "its vault cannot be used")):
            cell.put(replace(vault, problem=problem))
            target = (await client.get("/api/v1/backup-targets/nightly")).json()
            assert target["problem"] == expected


async def test_a_paused_plan_promises_nothing_and_a_tenant_sees_its_own() -> None:
    cell = Cell()
    cell.vm("web")
    cell.vm("red-vm", tenant="tenant-1")
    assert [each["vm_name"] for each in (await cell.summary("red"))["items"]] == ["red-vm"]
    assert (await cell.summary("*"))["overdue"] == 2
    async with cell.client() as client:
        await client.patch("/api/v1/backup-plans/gold", json={"paused": True})
    found = await cell.summary()
    assert (found["planned"], found["items"][0]["lack"]) == (0, "no_plan")


async def test_overdue_vms_are_a_finding_of_their_tenant() -> None:
    cell = Cell()
    cell.vm("late")
    cell.vm("new", created_at=cell.clock.at)
    cell.vm("red-vm", tenant="tenant-1")
    async with cell.client() as client:
        findings = (await client.get("/api/v1/findings")).json()["items"]
    (finding,) = [each for each in findings if each["code"] == "vm_backup_overdue"]
    assert (finding["verdict"], finding["detail"]) == ("failed", "overdue for 1 VM: late")
