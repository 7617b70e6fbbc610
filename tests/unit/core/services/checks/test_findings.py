"""Findings: what is wrong, for whom, since when, and what to do; a storm is one of them."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.services.checks import findings
from controlplane.services.cluster.settings import SettingsView
from controlplane.store.port import Room
from controlplane.telemetry.windows import Rates
from shared.errors import Unavailable
from shared.model import (
    Attempt,
    AttemptState,
    Condition,
    NodeState,
    ObservedPower,
    Operation,
    Power,
)
from shared.parts.inventory import MigrationFacts, PoolFacts, VersionFacts
from shared.parts.node_faults import NodeFault, NodeFaultKind
from shared.parts.node_power import NodeOff, OffProof, PowerFault
from shared.parts.restores import NodeRecovery, Restored, Unproven
from shared.parts.schedules import Schedule
from shared.parts.spec_parts import HaSpec
from shared.records.admission import Admission
from shared.records.backups import BackupPlan, BackupTarget, Vault
from shared.version import VERSION
from tests.worlds.api.findings import LOCKED, MEMBER, POWER, Cell
from tests.worlds.api.world import BORN, REPLICA, new_vm
from tests.worlds.samples.power import heard

WRONG_POWER = heard(*POWER.devices, is_on=False)
TARGET = BackupTarget(id="backup-target-1", name="t1", created_at=BORN, vault="v", url="/b")
PLAN = BackupPlan(id="backup-plan-1", name="gold", created_at=BORN, targets=("backup-target-1",))
Change = Callable[["Cell"], object]


@pytest.fixture
def cell() -> Cell:
    return Cell()


async def test_healthy_cluster_has_only_good_findings(cell: Cell) -> None:
    found = await cell.found()

    assert {each["verdict"] for each in found} == {"well"}
    assert [each["code"] for each in found] == [
        "leader",
        "releases",
        "etcd",
        "nodes",
        "cpu_model",
        "vms",
    ]
    assert all(not each["remedy"] for each in found)


async def test_empty_node_may_be_hands_off(cell: Cell) -> None:
    cell.change_node("n2", cordoned=True, hands_off=True)

    assert {finding["verdict"] for finding in await cell.found()} == {"well"}


def alarm(name: str) -> Change:
    return lambda cell: cell.set_members(replace(MEMBER, alarms=(name,)))


def upgrade(cell: Cell) -> None:
    cluster = cell.state.cluster()
    assert cluster is not None
    cell.state.put(replace(cluster, schema_level=3), 1)


def restore(cell: Cell) -> None:
    cluster = cell.state.cluster()
    assert cluster is not None
    restored = Restored(backup_at=BORN, at=BORN, recovering=True)
    cell.state.put(replace(cluster, epoch=2, restored=restored), 1)
    cell.change_node("n2", recovery=NodeRecovery(told=2))


def silent_without_power(cell: Cell) -> None:
    cell.change_spec(disks=())  # So that it could start on another node.
    cell.change_node("n1", state=NodeState.SILENT, power=None)


def certificate(days: float) -> Change:
    def change(cell: Cell) -> None:
        ends_at = cell.clock.at + timedelta(days=days)
        cell.replicas = (replace(cell.replicas[0], certificate_ends_at=ends_at),)

    return change


def admission(days: float = 5, **changes: Any) -> Change:
    def change(cell: Cell) -> None:
        ends_at = cell.clock.at + timedelta(days=days)
        fields = {"address": "a", "approved": True, "created_at": BORN, "expires_at": ends_at}
        cell.state.put(Admission(id="n1", **{**fields, **changes}), 1)

    return change


def vault(days: float = 400, problem: str = "") -> Change:
    def change(cell: Cell) -> None:
        ends_at = cell.clock.at + timedelta(days=days)
        record = Vault(
            id="vault-1",
            name="v1",
            created_at=BORN,
            address="10.0.0.9:8446",
            expires_at=ends_at,
            problem=problem,
        )
        cell.state.put(record, 1)

    return change


def space(room: Room, detail: str) -> Change:
    def change(cell: Cell) -> None:
        cell.space.room, cell.space.detail = room, detail

    return change


def faulty(kind: NodeFaultKind, why: str) -> Change:
    fault = NodeFault(kind=kind, why=why, since=BORN)
    return lambda cell: cell.change_node("n1", faults=(fault,))


@pytest.mark.parametrize(
    ("change", "verdict", "code", "subject", "says"),
    [
        (
            lambda cell: setattr(cell, "leadership", replace(cell.leadership, term="")),
            *("failed", "no_leader", "leader", "there is no leader"),
        ),
        (
            lambda cell: setattr(
                cell, "replicas", (*cell.replicas, replace(REPLICA, name="r2", version="0.4.0"))
            ),
            *("warning", "releases_differ", "releases", f"0.4.0 and {VERSION}"),
        ),
        (upgrade, "warning", "upgrade_not_finalized", "releases", "finalize-upgrade"),
        (restore, "failed", "restore_waits", "restore", "reports arrive from n1"),
        (
            lambda cell: cell.set_members(replace(MEMBER, reachable=False)),
            *("failed", "etcd_member_unreachable", "etcd at 10.0.0.9:2379", "restart"),
        ),
        (Cell.set_members, "failed", "etcd_unreachable", "etcd", "no member responds"),
        (alarm("NOSPACE"), "failed", "etcd_full", "etcd at 10.0.0.9:2379", "repair-store"),
        (alarm("CORRUPT"), "failed", "etcd_corrupt", "etcd at 10.0.0.9:2379", "hashkv"),
        (
            space(Room.SCARCE, "95% of the store's quota is in use"),
            *("warning", "etcd_short_of_room", "etcd", "95%"),
        ),
        (certificate(20), "warning", "replica_certificate_expires", "replica r1", "rotate"),
        (certificate(-1), "failed", "replica_certificate_expired", "replica r1", "rotate"),
        (
            admission(approved=False),
            *("warning", "node_waits_for_approval", "node n1", "novacron node approve n1"),
        ),
        (admission(-1), "failed", "node_certificate_expired", "node n1", "join-token"),
        (admission(1), "warning", "node_certificate_expires", "node n1", "should have renewed"),
        (
            lambda cell: cell.change_node("n2", state=NodeState.SILENT),
            *("failed", "node_silent", "node n2", "novacron-agent doctor"),
        ),
        (
            silent_without_power,
            *(
                "failed",
                "node_silent",
                "node n1",
                "1 VM there may still be running; it is not fenced",
            ),
        ),
        (
            lambda cell: cell.change_node(
                "n2",
                state=NodeState.SILENT,
                boot_id="off b",
                off=NodeOff(at=BORN, by="ada", proof=OffProof.PERSON),
            ),
            *("warning", "node_off", "node n2", "novacron node rm --lost n2"),
        ),
        (
            faulty(NodeFaultKind.LIBVIRT_SILENT, "libvirt does not answer"),
            *("failed", "node_libvirt_silent", "node n1"),
            "libvirt does not answer; 1 VM there may still be running systemctl restart libvirtd "
            "on n1",
        ),
        (
            faulty(NodeFaultKind.STARTS_NO_GUESTS, "no /dev/kvm"),
            *("failed", "node_starts_no_guests", "node n1", "accepts no new VMs: no /dev/kvm"),
        ),
        (
            lambda cell: cell.change_node("n2", power=None),
            *("warning", "node_without_power", "node n2", "novacron node power set n2"),
        ),
        (
            lambda cell: cell.change_node(
                "n2",
                power=replace(POWER, faults=(PowerFault(replica="r1", why="refused", since=BORN),)),
            ),
            *("warning", "power_unreachable", "node n2", "by replica r1: refused"),
        ),
        (
            lambda cell: cell.change_node("n2", power=replace(WRONG_POWER, proven_at=BORN)),
            *("warning", "power_of_another", "node n2", "fence_ipmilan at bmc"),
        ),
        (
            lambda cell: cell.change_node("n2", power=replace(POWER, proven_at=None)),
            *("warning", "power_unproven", "node n2", "novacron node power test --off n2"),
        ),
        (
            lambda cell: cell.change_node("n1", cordoned=True, hands_off=True),
            *("warning", "node_hands_off", "node n1", "HA does not cover its VMs; it runs 1 VM"),
        ),
        (
            lambda cell: cell.change_inventory(unread_logs="web: denied"),
            *("warning", "node_logs_unread", "node n1", "may run twice; web: denied"),
        ),
        (
            lambda cell: cell.change_inventory(virtualization="qemu"),
            *("warning", "node_emulates", "node n1", "many times slower"),
        ),
        (
            lambda cell: cell.change_inventory(pool_faults={"fast": "pool 'fast' is not mounted"}),
            *("failed", "pool_unusable", "node n1", "pool 'fast' is not mounted"),
        ),
        (
            lambda cell: cell.change_inventory(
                versions=VersionFacts(agent="0.4.0", libvirt="9", qemu="7.2", kernel="6.1")
            ),
            *("warning", "agent_release", "node n1", "runs agent 0.4.0"),
        ),
        (
            lambda cell: cell.change_inventory(migration=None),
            *("failed", "node_without_migrations", "node n1", "no certificates"),
        ),
        (
            lambda cell: cell.change_inventory(
                migration=MigrationFacts(address="a", relay="a", tls=True, network_address="b")
            ),
            *("warning", "node_without_migration_address", "node n2", "the ordinary network"),
        ),
        (
            lambda cell: cell.change_inventory(copies_directly=False),
            *("warning", "node_copies_slowly", "node n1", "enable --now novacron-files.socket"),
        ),
        (vault(problem="it does not answer"), "failed", "vault_unusable", "vault v1", "not answer"),
        (vault(30), "warning", "vault_certificate_expires", "vault v1", "join-token v1"),
        (vault(-1), "failed", "vault_certificate_expires", "vault v1", "has expired at"),
        (
            lambda cell: cell.state.put(replace(TARGET, problem="it is full"), 1),
            *("failed", "backup_target_unusable", "backup target t1", "it is full"),
        ),
        (
            lambda cell: cell.state.put(PLAN, 1),
            *("warning", "backup_one_target", "backup plan gold", "add a second target"),
        ),
        (
            lambda cell: cell.state.put(
                replace(PLAN, targets=("t1", "t2"), schedule=Schedule(timezone="Mars/Base")), 1
            ),
            *(
                "failed",
                "backup_time_zone",
                "backup plan gold",
                "not recognize its time zone Mars/Base",
            ),
        ),
    ],
)
async def test_fault_of_the_cluster_is_a_finding_with_its_remedy(
    cell: Cell, change: Change, verdict: str, code: str, subject: str, says: str
) -> None:
    change(cell)

    (finding,) = await cell.bad()

    assert (finding["verdict"], finding["code"], finding["subject"]) == (verdict, code, subject)
    assert says in f"{finding['detail']} {finding['remedy']}"
    assert finding["remedy"]
    if finding["subject_kind"] == "node":
        assert finding["subject_id"] == cell.node(subject.removeprefix("node ")).id


@pytest.mark.parametrize(
    ("host", "url", "of_target", "of_pool", "codes"),
    [
        ("127.0.0.1", "/b", ("sda", "sdb"), ("sda",), ["backup_same_disk"]),
        ("127.0.0.1", "/b", ("sdb",), ("sda",), []),
        ("192.0.2.1", "/b", None, ("sda",), ["backup_disk_unknown"]),
        ("192.0.2.1", "/b", ("sdb",), None, ["backup_disk_unknown"]),
        ("192.0.2.1", "ssh://nas/b", None, ("sda",), []),
        ("192.0.2.99", "/b", ("sda",), ("sda",), []),
    ],
)
async def test_backup_target_on_a_node_needs_its_own_disk(
    host: str, url: str, of_target: Any, of_pool: Any, codes: list[str]
) -> None:
    cell = Cell()
    pool = PoolFacts(name="default", capacity_gib=100, free_gib=90, disks=of_pool)
    cell.change_inventory(pools=(pool,))
    cell.change_node("n1", address="192.0.2.1")
    name = "n1" if host == "127.0.0.1" else "v1"
    cell.state.put(Vault(id="v", name=name, created_at=BORN, address=f"{host}:8446"), 1)
    cell.state.put(replace(TARGET, url=url, disks=of_target), 1)

    assert [finding["code"] for finding in await cell.bad()] == codes


async def test_clocks_that_differ_are_told(cell: Cell, monkeypatch: pytest.MonkeyPatch) -> None:
    ids = {name: cell.node(name).id for name in ("n1", "n2")}
    figures = dict.fromkeys(set(Rates.__struct_fields__) - {"at"}, 0.0)
    off_s = {"n1": 45, "n2": -2 * 86400}

    async def latest(objects: object) -> dict[str, Rates]:
        now = cell.clock.at.timestamp()
        return {ids[name]: Rates(at=now + each, **figures) for name, each in off_s.items()}

    monkeypatch.setattr(cell.context.figures, "latest", latest)
    failed, warning = [each for each in await cell.bad() if each["code"] == "clock_off"]
    assert (failed["subject"], failed["verdict"]) == ("node n2", "failed")
    assert "172800 s behind" in failed["detail"]
    assert (warning["subject"], warning["verdict"]) == ("node n1", "warning")
    assert "45 s ahead" in warning["detail"]
    off_s.update(n1=0, n2=0)
    assert await cell.bad() == []


@pytest.mark.parametrize(
    ("settings", "code", "says"),
    [
        (
            {"cpu_baseline_without": "x86-64-v3", "cpu_lowered_by": ("n7",)},
            *("cpu_model_lowered", "n7 lowers the baseline from x86-64-v3 to x86-64-v2"),
        ),
        ({"cpu_model": ""}, "cpu_model_old", "at their next start"),
        ({"cpu_lacking": ("n7",)}, "cpu_model_lacking", "n7 cannot provide x86-64-v2"),
    ],
)
def test_cpu_models_that_are_held_back_are_told(
    settings: dict[str, Any], code: str, says: str
) -> None:
    fields: dict[str, Any] = dict.fromkeys(SettingsView.__struct_fields__, ())
    fields |= {"cpu_model": "x86-64-v2", "cpu_baseline": "x86-64-v2", "restart_count": 0}
    (issue,) = findings.check_cpu_models(SettingsView(**{**fields, **settings}), has_guests=True)

    assert issue.code == code
    assert says in f"{issue.detail} {issue.remedy}"


ENDED = Attempt(
    generation=1, node="node-1", boot_id="b", state=AttemptState.ENDED, permitted_at=BORN
)
FULL = replace(LOCKED, code="pool_full", detail="pool fast is full (disk root)")
CRASHED = {
    "attempt": ENDED,
    "crashes": 3,
    "not_before": BORN + timedelta(seconds=4),
    "power_seen": ObservedPower.CRASHED,
    "fault": replace(LOCKED, detail="triple fault"),
}


def noted(kind: str, reason: str, message: str) -> dict[str, Any]:
    since = BORN + timedelta(minutes=1)
    return {
        "conditions": (
            Condition(type=kind, status=False, reason=reason, message=message, since=since),
        )
    }


@pytest.mark.parametrize(
    ("status", "verdict", "code", "says", "since"),
    [
        (CRASHED, "failed", "vm_crashed", "has crashed 3 times in a row: triple fault", 0),
        (
            {"attempt": None, "node": None, **noted("Placed", "unschedulable", "no memory")},
            *("failed", "vm_unplaced", "novacron vm explain web", 1),
        ),
        (
            {"attempt": ENDED, **noted("Placed", "held_up", "the subnet is in use")},
            *("failed", "vm_held_up", "the subnet is in use", 1),
        ),
        (
            {"attempt": ENDED, "fault": LOCKED, "locked_since": BORN},
            *("failed", "vm_not_started", "disk is in use", 0),
        ),
        (
            noted("Located", "node_off", "it was moving"),
            *("failed", "vm_data_unreachable", "it was moving", 1),
        ),
        (
            {"unproven": Unproven(nodes=("node-1",), why="")},
            *("failed", "vm_unproven", "its node is not known yet", None),
        ),
        (
            noted("Recovered", "not_found", "no node has it"),
            *("warning", "vm_changed_by_restore", "no node has it", 1),
        ),
        (
            noted("AsRecorded", "disk", "a backup has its disk"),
            *("warning", "vm_changed_outside", "a backup has its disk", 1),
        ),
        ({"fault": LOCKED}, "warning", "vm_fault", "disk is in use", None),
        ({"fault": FULL}, "warning", "vm_fault", "is full", None),
        (
            {"fault": FULL, "power_seen": ObservedPower.PAUSED},
            *("failed", "vm_io_paused", "free some space", None),
        ),
        (
            {"fault": replace(FULL, code="disk_io_error"), "power_seen": ObservedPower.PAUSED},
            *("failed", "vm_io_paused", "repair its storage", None),
        ),
        (
            {"attempt": replace(ENDED, state=AttemptState.PERMITTED)},
            *("failed", "vm_start_hangs", "has not reported the guest", 0),
        ),
    ],
)
async def test_a_vm_that_is_not_as_wanted_is_told_with_what_to_do(
    cell: Cell,
    status: dict[str, Any],
    verdict: str,
    code: str,
    says: str,
    since: int | None,
) -> None:
    cell.clock.at += timedelta(minutes=10)
    cell.change_vm(**status)

    (finding,) = [each for each in await cell.bad() if each["subject_kind"] == "vm"]

    assert (finding["verdict"], finding["code"]) == (verdict, code)
    assert (finding["subject"], finding["subject_id"]) == ("VM web", cell.vm_id)
    assert says in f"{finding['detail']} {finding['remedy']}"
    expected = None if since is None else BORN + timedelta(minutes=since)
    assert finding["since"] == (
        None if expected is None else expected.isoformat().replace("+00:00", "Z")
    )


async def test_vms_that_are_as_wanted_are_no_finding(cell: Cell) -> None:
    cell.clock.at += timedelta(minutes=10)
    cell.change_vm(crashes=3, not_before=BORN)  # It has run for ten minutes since.
    assert await cell.bad() == []
    cell.change_spec(power=Power.STOPPED)
    cell.change_vm(**CRASHED)  # Its user has stopped it since.
    assert await cell.bad() == []
    cell.change_spec(ha=HaSpec(restart=False))
    (finding,) = await cell.bad()
    assert "automatic restart is disabled" in finding["detail"]
    assert "novacron vm start web" in finding["remedy"]


async def test_a_storm_is_one_finding_with_a_count_and_some_names(cell: Cell) -> None:
    for number in range(100):
        waits = noted("Placed", "unschedulable", "none of 2 nodes can run the VM")
        cell.add_vm(f"storm-{number}", attempt=None, node=None, **waits)

    (finding,) = await cell.bad()

    assert (finding["subject"], finding["count"], finding["subject_id"]) == ("100 VMs", 100, "")
    assert "storm-0, storm-1, storm-10" in finding["detail"]
    assert "and 95 more" in finding["detail"]


async def test_many_different_reasons_do_not_hide_the_rest(cell: Cell) -> None:
    for number in range(40):
        fault = replace(LOCKED, detail=f"file {number} is missing")
        cell.add_vm(f"vm-{number}", attempt=ENDED, fault=fault)

    found = await cell.bad()

    assert [each["count"] for each in found] == [1, 1, 1, 1, 36]
    assert "36 different reasons, such as: file" in found[-1]["detail"]


async def test_a_tenants_user_gets_the_findings_of_their_vms_only(
    cell: Cell, monkeypatch: pytest.MonkeyPatch
) -> None:
    cell.add_vm("theirs", "tenant-2", **CRASHED)
    cell.change_node("n1", state=NodeState.SILENT, power=None)
    monkeypatch.setattr(findings, "CELL", frozenset(["more than anybody may"]))

    own = await cell.found()

    assert [(each["code"], each["subject"]) for each in own] == [("vm_node_silent", "VM web")]
    assert "n1 has been unreachable" in own[0]["detail"]


async def test_a_failed_operation_is_told_until_its_object_is_as_wanted(cell: Cell) -> None:
    async with cell.client() as client:
        made = (await client.post("/api/v1/vms/web/actions/migrate", json={})).json()
        assert made["kind"] == "vm.migrate"
        cell.fail(made["id"], "the guest writes too fast")
        cell.change_vm(migration=None)
        (finding,) = await cell.bad()
        assert (finding["code"], finding["subject"]) == ("operation_failed", "VM web")
        assert "vm.migrate did not succeed: the guest writes too fast" in finding["detail"]

        await cell.trim_history()
        cell.change_vm(node=cell.node("n2").id)
        assert await cell.bad() == []
        cell.change_vm(node=cell.node("n1").id)
        assert len(await cell.bad()) == 1
        cell.clock.at += timedelta(days=1)
        assert await cell.bad() == []


async def test_failures_are_read_from_history_after_a_start(cell: Cell) -> None:
    async with cell.client() as client:
        made = (await client.post("/api/v1/vms/web/actions/migrate", json={})).json()
    cell.fail(made["id"], "the guest writes too fast")
    cell.change_vm(migration=None)
    await cell.trim_history()

    assert [each["code"] for each in await cell.bad()] == ["operation_failed"]


async def test_a_history_that_cannot_be_read_hides_nothing_else(
    cell: Cell, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def broken(wanted: object) -> list[Operation]:
        raise Unavailable("the disk is full")

    cell.change_vm(**CRASHED)
    monkeypatch.setattr(cell.history, "operations", broken)
    assert {each["code"] for each in await cell.bad()} == {"vm_crashed", "history_unavailable"}


async def test_many_clients_cost_as_much_as_one(
    cell: Cell, monkeypatch: pytest.MonkeyPatch
) -> None:
    made = 0
    show = findings.show_cluster

    async def counted(*arguments: Any) -> Any:
        nonlocal made
        made += 1
        return await show(*arguments)

    monkeypatch.setattr(findings, "show_cluster", counted)
    async with cell.client() as client:
        for _ in range(5):
            await client.get("/api/v1/findings")
        assert made == 1
        cell.clock.at += timedelta(seconds=findings.CACHE_TTL_S)
        await client.get("/api/v1/findings")
    assert made == 2


async def test_a_new_vm_is_no_finding_yet(cell: Cell) -> None:
    async with cell.client() as client:
        await client.post("/api/v1/vms", json=new_vm("new"))
    assert await cell.bad() == []
