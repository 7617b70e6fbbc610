"""Tests the figures by which alerts are judged: each from records as a cluster has them."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime, timedelta
from typing import Any

from msgspec.structs import replace
from prometheus_client import CollectorRegistry

from controlplane.commands.cluster.cluster import RecordBackup
from controlplane.commands.node.nodes import SetNodeState
from controlplane.commands.resources.pools import ChangePool
from controlplane.commands.vm.attempts import NotePlacement
from controlplane.features.alerts.rules import RULES
from controlplane.features.certificate.checks import certificate_figures
from controlplane.features.costs.budget_watch import budget_figures
from controlplane.features.maintenance.checks import run_figures
from controlplane.features.recovery.checks import recovery_figures
from controlplane.features.vm_groups.checks import group_figures
from controlplane.store.space import StoreHealth
from controlplane.telemetry.exporter import Metrics
from controlplane.telemetry.health import HealthFigures, HealthSources
from controlplane.telemetry.progress import ProgressBoard
from controlplane.telemetry.windows import Windows
from shared.messages.samples import Sample
from shared.model import NodeState, ObservedPower
from shared.parts.inventory import PoolFacts
from shared.parts.machines import OTHER_MACHINE_REPORTED_FOR, OtherMachine
from shared.parts.node_faults import NodeFault, NodeFaultKind
from shared.parts.node_power import NodePower, PowerDevice, PowerFault, as_off
from shared.parts.ovn import OvnFacts, OvnService, OvnState
from shared.parts.virtualization import EMULATION, KVM
from shared.records.admission import Admission
from shared.records.cluster import Cluster
from shared.records.coordination import Replica
from shared.text.units import GIB
from tests.worlds.core.move_world import MoveWorld
from tests.worlds.core.world import BORN, CELL, INVENTORY, LEADER, USER
from tests.worlds.samples.power import heard

OF_FEATURES = (
    *("novacron_cell_unreachable", "novacron_cell_behind_seconds"),
    *("novacron_order_due", "novacron_undelivered_seconds", "novacron_cloud_unreachable"),
    *("novacron_cloud_limit_used_percent", "novacron_cloud_deletions_stuck"),
    *("novacron_cloud_creations_unconfirmed", "novacron_event_rule_disabled"),
    "novacron_vms_with_missed_snapshots",
)

DEVICE = PowerDevice(agent="fence_ipmilan", address="192.0.2.9")
FAULT = PowerFault(replica="r1", why="wrong password", since=BORN)


class Watched(MoveWorld):
    """A cluster with a replica's health figures; etcd is well."""

    def __init__(self) -> None:
        super().__init__()
        windows, self.progress = Windows(), ProgressBoard(self.clock)
        self.metrics = Metrics(CollectorRegistry(), replica="r1", version="1", windows=windows)
        self.windows = windows
        self.replicas: list[Replica] = []
        self.store: StoreHealth | None = StoreHealth(False, 12.5, 1)
        self.health = HealthFigures(
            self.state,
            HealthSources(
                clock=self.clock,
                windows=windows,
                progress=self.progress,
                counts=self.metrics,
                replicas=lambda: self.replicas,
                has_leader=lambda: True,
                store=lambda: self.store,
                features=(
                    lambda _: budget_figures([]),
                    lambda now: certificate_figures(self.state, now),
                    lambda _: group_figures(self.state),
                    lambda now: recovery_figures(self.state, now),
                    lambda now: run_figures(self.state, now),
                    lambda _: {name: {} for name in OF_FEATURES},
                ),
            ),
        )

    async def rows(self, figure: str) -> dict[tuple[str, ...], float]:
        await self.health.reconcile()
        return dict(self.health.tables[f"novacron_{figure}"].rows)

    async def value(self, figure: str) -> float:
        return (await self.rows(figure))[()]

    async def stuck(self, phase: str = "starting") -> float:
        return (await self.rows("stuck_vms"))[(phase,)]

    def change(self, node_id: str, **fields: Any) -> None:
        self.state.put(replace(self.node(node_id), **fields), self.state.revision + 1)

    def silence(self, node_id: str) -> None:
        self.apply(SetNodeState(node_id=node_id, state=NodeState.SILENT, by=LEADER))


async def test_every_rule_finds_its_figure() -> None:
    world = Watched()
    world.state.put(Cluster(id="cluster-1", cell=CELL, created_at=BORN), 1)
    world.metrics.etcd_request("get", 0.001)
    await world.health.reconcile()
    for rule in RULES:
        table = world.health.tables[rule.figure]
        assert {*rule.by, *rule.where} <= {*table.labels}, rule.name


async def test_a_silent_node_counts_unless_somebody_knows_why() -> None:
    world = Watched()
    world.silence(world.node_id)
    assert await world.value("silent_nodes") == 1
    found = await world.rows("node_silent")
    assert found == {("n1", world.node_id): 1, ("n2", world.other_id): 0}
    boot_id = world.node().boot_id
    for known in (
        {"hands_off": True},
        {"boot_id": as_off(boot_id)},
        {"lost": True},
        {"left_at": world.clock.now()},
    ):
        world.change(world.node_id, **known)
        assert await world.value("silent_nodes") == 0, known
        world.change(world.node_id, hands_off=False, boot_id=boot_id, lost=False, left_at=None)
    world.change(world.node_id, left_at=world.clock.now())
    world.age(minutes=16)
    assert await world.value("silent_nodes") == 1, "it has not come back from its reboot"


async def test_a_node_that_is_off_is_missed_unless_it_is_to_be() -> None:
    world = Watched()
    world.silence(world.node_id)
    assert await world.rows("node_off") == {("n1", world.node_id): 0, ("n2", world.other_id): 0}
    world.change(world.node_id, boot_id=as_off(world.node().boot_id))
    assert await world.rows("node_off") == {("n1", world.node_id): 1, ("n2", world.other_id): 0}
    for known in ({"hands_off": True}, {"lost": True}):
        world.change(world.node_id, **known)
        assert (await world.rows("node_off"))["n1", world.node_id] == 0, known
        world.change(world.node_id, hands_off=False, lost=False)


async def test_a_node_is_duplicate_until_the_other_machine_has_been_gone_for_a_while() -> None:
    world = Watched()
    figure, key = "node_duplicate", ("n1", world.node_id)
    assert (await world.rows(figure))[key] == 0
    now = world.clock.now()
    other = OtherMachine(address="192.0.2.9", boot_id="boot-9", since=now, seen_at=now)
    world.change(world.node_id, other_machine=other)
    assert (await world.rows(figure))[key] == 1
    world.clock.at += OTHER_MACHINE_REPORTED_FOR
    assert (await world.rows(figure))[key] == 0


async def test_a_node_that_cannot_run_guests_is_told_while_in_service() -> None:
    world = Watched()
    figure, key = "node_cannot_run_guests", ("n1", world.node_id)
    assert (await world.rows(figure))[key] == 0
    fault = NodeFault(kind=NodeFaultKind.LIBVIRT_SILENT, why="silent", since=BORN)
    world.change(world.node_id, faults=(fault,))
    assert (await world.rows(figure))[key] == 1
    world.change(world.node_id, hands_off=True)
    assert (await world.rows(figure))[key] == 0
    world.change(world.node_id, hands_off=False)
    world.silence(world.node_id)
    assert (await world.rows(figure))[key] == 0, "another alert tells that"


async def test_a_vm_that_does_not_start_is_stuck_after_five_minutes() -> None:
    world = Watched()
    vm_id, _ = world.create()
    world.bind(vm_id)
    assert await world.stuck() == 0
    world.age(minutes=6)
    assert await world.stuck() == 1
    world.permit(vm_id)
    world.report(vm_id, ObservedPower.RUNNING)
    assert await world.stuck() == 0
    world.report(vm_id, ObservedPower.CRASHED)
    assert await world.stuck() == 0, "it counts from its crash on"


async def test_a_replica_that_has_just_started_knows_the_permit() -> None:
    world = Watched()
    vm_id, _ = world.create()
    world.bind(vm_id)
    world.permit(vm_id)
    world.age(minutes=6)
    assert await world.stuck() == 1


async def test_a_vm_without_room_is_stuck_only_if_it_has_run() -> None:
    world = Watched()
    new, _ = world.create("new")
    known = world.running("known")
    world.report(known, ObservedPower.CRASHED)
    for vm_id in (new, known):
        world.apply(NotePlacement(vm_id=vm_id, message="no node has room"))
    world.age(minutes=6)
    assert await world.stuck() == 1


async def test_the_vms_of_a_silent_node_are_not_stuck_besides() -> None:
    world = Watched()
    vm_id, _ = world.create()
    world.bind(vm_id)
    world.permit(vm_id)
    world.silence(world.node_id)
    world.age(minutes=6)
    assert await world.stuck() == 0


async def test_a_migration_is_stuck_when_nothing_is_copied_any_more() -> None:
    world = Watched()
    _, operation_id = world.moving("transfer")
    for percent in (10.0, 20.0):
        world.progress.put(operation_id, percent)
        assert await world.stuck("migrating") == 0
        world.age(minutes=9)
    world.progress.put(operation_id, 20.0)
    assert await world.stuck("migrating") == 0
    world.age(minutes=2)
    assert await world.stuck("migrating") == 1
    world.silence(world.other_id)
    assert await world.stuck("migrating") == 0, "the silent node has an alert of its own"


async def test_store_figures_show_slow_answers_and_used_space() -> None:
    world = Watched()
    world.store = StoreHealth(True, 99.0, None)
    for duration_s in (0.001, 0.3, 0.002, 0.249):
        world.metrics.etcd_request("commit", duration_s)
    world.metrics.etcd_request("compact", 9.0)
    assert await world.value("store_slow_answers_percent") == 25
    assert await world.value("store_full") == 1
    assert await world.value("store_used_percent") == 99
    assert "novacron_store_spare_members" not in world.health.tables
    for _ in range(20):
        world.metrics.etcd_request("get", 0.001)
        await world.health.reconcile()
    assert await world.value("store_slow_answers_percent") == 0, "only five minutes count"


async def test_foreign_writes_count_only_while_this_replica_leads() -> None:
    world = Watched()
    world.metrics.store_mismatches(3)
    world.metrics.leading(True)
    world.metrics.store_mismatches(2)
    assert await world.value("foreign_writes_total") == 2


async def test_a_shared_pool_is_there_once() -> None:
    world = Watched()

    def pools(free_gib: float) -> tuple[PoolFacts, ...]:
        own = PoolFacts(name="default", capacity_gib=100.0, free_gib=free_gib)
        return own, PoolFacts(name="nfs", capacity_gib=500.0, free_gib=free_gib, shared=True)

    for node_id, free_gib in ((world.node_id, 20.0), (world.other_id, 30.0)):
        world.change(node_id, inventory=replace(INVENTORY, pools=pools(free_gib)))
    free = {("n1", "default"): 20 * GIB, ("n2", "default"): 30 * GIB, ("", "nfs"): 20 * GIB}
    assert await world.rows("pool_free_bytes") == free
    assert (await world.rows("pool_capacity_bytes"))[("", "nfs")] == 500 * GIB
    world.apply(ChangePool(name="default", keep_free_percent=25, by=USER))
    assert await world.rows("pool_below_keep_free") == {("n1", "default"): 1, ("n2", "default"): 0}
    world.silence(world.node_id)
    assert (await world.rows("pool_free_bytes"))[("", "nfs")] == 30 * GIB, "the other one is there"


async def test_ignore_space_of_a_shared_pool_on_a_node_that_cannot_use_it() -> None:
    world = Watched()
    for node_id, free_gib, faults in (
        (world.node_id, 0.0, {"nfs": "does not answer"}),
        (world.other_id, 30.0, {}),
    ):
        pool = PoolFacts(name="nfs", capacity_gib=500.0, free_gib=free_gib, shared=True)
        world.change(node_id, inventory=replace(INVENTORY, pools=(pool,), pool_faults=faults))
    assert await world.rows("pool_free_bytes") == {("", "nfs"): 30 * GIB}


async def test_shared_pool_has_no_space_once_it_stalls_on_every_node() -> None:
    world = Watched()
    pool = PoolFacts(name="nfs", capacity_gib=500.0, free_gib=30.0, shared=True)
    working = replace(INVENTORY, pools=(pool,))
    stalled = replace(working, pool_faults={"nfs": "hangs"}, stalled_pools={"nfs": "unresponsive"})
    world.change(world.node_id, inventory=stalled)
    for inventory, free_gib in ((working, 30), (stalled, 0)):
        world.change(world.other_id, inventory=inventory)
        assert await world.rows("pool_free_bytes") == {("", "nfs"): free_gib * GIB}


async def test_certificate_ends_are_shown_for_admitted_nodes_and_replicas() -> None:
    world = Watched()
    end = BORN + timedelta(days=7)
    for name, fields in {
        "n1": {},
        "n2": {},
        "revoked": {"revoked_at": BORN},
        "waits": {"expires_at": None},
    }.items():
        world.state.put(admission(name, **{"expires_at": end, **fields}), 1)
    world.change(world.other_id, boot_id=as_off(world.node(world.other_id).boot_id))
    world.replicas = list(replicas(end))
    assert await world.rows("certificate_end_timestamp_seconds") == {
        ("node", "n1"): end.timestamp(),
        ("replica", "r1"): end.timestamp(),
    }


def admission(name: str, **fields: Any) -> Admission:
    return Admission(id=name, address="192.0.2.1", approved=True, created_at=BORN, **fields)


def replicas(end: datetime) -> Iterable[Replica]:
    """Yield a replica of this release, and one of the last, which says nothing of certificates."""
    for name, ends_at in (("r1", end), ("r2", None)):
        yield Replica(
            name=name,
            incarnation="i",
            url="",
            agent_address="",
            version="0.5.0",
            started_at=BORN,
            certificate_ends_at=ends_at,
        )


async def test_power_devices_of_nodes_that_have_some() -> None:
    world = Watched()
    world.change(world.node_id, power=NodePower(devices=(DEVICE,), faults=(FAULT,)))
    assert await world.rows("node_power_unreachable") == {("n1", world.node_id): 1}
    world.change(world.node_id, power=heard(DEVICE, is_on=False))
    assert await world.rows("node_power_unreachable") == {("n1", world.node_id): 1}
    world.change(world.node_id, power=NodePower(devices=(DEVICE,)))
    assert await world.rows("node_power_unreachable") == {("n1", world.node_id): 0}


async def test_nodes_that_send_their_samples_here() -> None:
    world = Watched()
    for node_id in (world.node_id, world.other_id):
        for at in (0.0, 5.0):
            world.windows.add(Sample(object=node_id, at=at, memory_pressure_percent=30.0))
    now = world.clock.now().timestamp()
    world.windows.record_batch(world.node_id, now - 45, now)
    world.windows.record_batch(world.other_id, now, now - 61)
    n1 = ("n1", world.node_id)
    assert await world.rows("node_clock_difference_seconds") == {n1: 45}
    assert await world.rows("node_usage_memory_pressure_percent") == {n1: 30}


async def test_guests_without_their_bridge_are_counted() -> None:
    world = Watched()
    vm_id = world.running("web-1")
    for fault, count in (("", 0), ("bridge br0 is down", 1), ("", 0)):
        world.report(vm_id, ObservedPower.RUNNING, tap_fault=fault)
        assert await world.rows("disconnected_vms") == {(): count}


async def test_emulated_guests_count_where_there_is_kvm() -> None:
    world = Watched()
    world.running("web-1")
    vm_id = world.running("web-2")
    world.report(vm_id, ObservedPower.RUNNING, virtualization=EMULATION)
    n1, n2 = ("n1", world.node_id), ("n2", world.other_id)
    assert await world.rows("node_emulated_vms") == {n1: 0, n2: 0}
    world.change(world.node_id, inventory=replace(INVENTORY, virtualization=KVM))
    assert await world.rows("node_emulated_vms") == {n1: 1, n2: 0}


async def test_backup_figure_shows_the_latest_recorded_backup() -> None:
    world = Watched()
    await world.health.reconcile()
    assert "novacron_backup_timestamp_seconds" not in world.health.tables
    cluster = Cluster(id="cluster-1", cell=CELL, created_at=BORN)
    world.state.put(replace(cluster, schema_level=3), 1)
    world.apply(RecordBackup(at=BORN + timedelta(days=1), by=LEADER))
    await world.health.reconcile()
    assert "novacron_backup_timestamp_seconds" not in world.health.tables, "0.4 may still lead"
    world.state.put(cluster, 1)
    assert await world.value("backup_timestamp_seconds") == BORN.timestamp()
    world.clock.at = BORN + timedelta(days=4)
    for days in (9, 3, 2):  # the first is from a wrong clock
        world.apply(RecordBackup(at=BORN + timedelta(days=days), by=LEADER))
    last = BORN + timedelta(days=3)
    assert await world.value("backup_timestamp_seconds") == last.timestamp()


async def test_a_node_is_judged_by_overlay_networks_only_while_they_are_served() -> None:
    world = Watched()
    serving = OvnService(state=OvnState.SERVING, replica="r1", since=BORN)
    cluster = Cluster(id="cluster-1", cell=CELL, created_at=BORN, ovn=serving)
    world.state.put(cluster, 1)
    inventory = replace(INVENTORY, ovn=OvnFacts(release="23.03.1", address="192.0.2.1", mtu=1442))
    world.change(world.node_id, inventory=inventory, ovn_behind_since=BORN)
    assert await world.value("overlay_changes_wait") == 0
    assert await world.rows("node_overlay_fault") == {("n1", world.node_id): 1}

    world.state.put(replace(cluster, ovn=replace(serving, state=OvnState.TOO_NEW)), 2)

    assert await world.value("overlay_changes_wait") == 1
    assert await world.rows("node_overlay_fault") == {}
