"""Makes the figures that show whether the cluster is well, every 15 s on every replica.

Alerts are judged by them, and ``/metrics`` exports them. Nearly all follow from the records, so
every replica finds the same. Only the replica that gets a node's samples knows how exact its clock
is, and how short it is of memory.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Protocol

from msgspec import Struct

from controlplane.commands.identity.key_expiry import near_ends
from controlplane.state.cluster_state import ClusterState
from controlplane.telemetry.figure_table import FigureTable
from controlplane.telemetry.overdue_backups import BackupWatch
from controlplane.telemetry.progress import ProgressBoard
from controlplane.telemetry.standby_coverage import StandbyWatch
from controlplane.telemetry.stuck_vms import VmHealth, VmWatch, is_unreachable
from controlplane.telemetry.windows import Windows
from shared.catalog.index import CATALOG
from shared.derived.hardware_signs import FAILING, WORDS
from shared.derived.maintenance import is_shut_down
from shared.derived.watchdogs import watchdog_standing
from shared.model import Node, NodeState
from shared.parts.node_power import NodeLossSettings, WatchdogState
from shared.parts.ovn import OvnState
from shared.parts.pools import DEFAULT_LIMITS
from shared.records.clouds import Cloud
from shared.records.cluster import Cluster
from shared.records.coordination import Replica
from shared.records.imports import Import
from shared.records.node_hardware import NodeHardware
from shared.records.pools import Pool
from shared.runtime.clock import Clock
from shared.text.units import GIB

PERIOD_S = 15.0
# Samples in the five-minute window over which etcd's slow responses are counted.
ANSWER_SAMPLES = 20
# Nodes checked before yielding to the event loop: 3 ms.
NODES_AT_ONCE = 500
# Below this schema level, backups are not recorded.
BACKUPS_LEVEL = 4
# Below this one, a replica may lead that does not know the alert about ends of API keys.
KEY_ENDS_LEVEL = 5

Rows = dict[tuple[str, ...], float]
# Returns figures by their names in the catalog, at a given time.
FigureSource = Callable[[datetime], dict[str, Rows]]


class StoreHealth(Protocol):
    """The state of etcd at the last check. ``spare_members`` is None with a single member."""

    @property
    def is_full(self) -> bool: ...

    @property
    def used_percent(self) -> float: ...

    @property
    def spare_members(self) -> int | None: ...


class StoreCounts(Protocol):
    """Counts of this process: answers of etcd, slow ones among them, and others' changes in it."""

    store_answers: int
    slow_store_answers: int
    foreign_writes: int


class HealthSources(Struct, frozen=True, kw_only=True):
    """What is not in the records.

    ``has_leader`` returns whether this replica knows that one leads; ``store`` returns None before
    the first check. Each of ``features`` returns the figures that one feature knows.
    """

    clock: Clock
    windows: Windows
    progress: ProgressBoard
    counts: StoreCounts
    replicas: Callable[[], Iterable[Replica]]
    has_leader: Callable[[], bool]
    store: Callable[[], StoreHealth | None]
    features: Sequence[FigureSource] = ()


class HealthFigures:
    """``tables`` are the latest figures by name: replaced, and never changed.

    Unknown figures are omitted; before the first poll, all are unknown.
    """

    name = "health metrics"
    period_s = PERIOD_S

    def __init__(self, state: ClusterState, sources: HealthSources) -> None:
        self._state = state
        self._sources = sources
        self._vms = VmWatch(state, sources.progress)
        self._backups = BackupWatch(state)
        self._standbys = StandbyWatch(state)
        self._answers: deque[tuple[int, int]] = deque([(0, 0)], ANSWER_SAMPLES + 1)
        self.tables: Mapping[str, FigureTable] = {}

    async def reconcile(self) -> None:
        """Make all figures, with pauses in which the event loop runs other tasks."""
        now = self._sources.clock.now()
        vms = await self._vms.measure(now)
        rows = await self._of_nodes(now, vms)
        rows["novacron_disconnected_vms"] = {(): vms.disconnected}
        rows["novacron_stuck_vms"] = {
            ("starting",): vms.starting,
            ("migrating",): vms.migrating,
        }
        rows["novacron_certificate_end_timestamp_seconds"] = await self._certificates()
        rows["novacron_api_key_ending"] = self._key_ends(now)
        rows["novacron_vms_without_backup"] = dict(await self._backups.measure(now))
        rows["novacron_unusual_backup_mebibytes"] = dict(self._backups.unusual)
        rows["novacron_backups_not_copied"] = dict(self._backups.measure_copies(now))
        rows["novacron_vms_with_overdue_standby"] = dict(await self._standbys.measure(now))
        rows["novacron_import_old_guest_runs"] = _old_guests(self._state)
        rows["novacron_import_old_guest_unwatched"] = {
            (stored.record.name,): int(stored.record.is_watch_failing)
            for stored in self._state.all_of(Import)
        }
        rows |= await self._hardware_signs()
        for source in self._sources.features:
            rows |= source(now)
        rows |= {name: {(): value} for name, value in self._of_cell()}
        # Yield first: freeing the previous poll's tables also takes time.
        await asyncio.sleep(0)
        self.tables = {name: FigureTable(CATALOG.figures[name].labels, rows[name]) for name in rows}

    async def _of_nodes(self, now: datetime, vms: VmHealth) -> dict[str, Rows]:
        cluster, clocks = self._state.cluster(), self._sources.windows.clocks(now.timestamp())
        settings = NodeLossSettings() if cluster is None else cluster.node_loss
        left_alone = timedelta(seconds=settings.left_alone_s)
        unreachable: Rows = {}
        off: Rows = {}
        duplicates: Rows = {}
        unable: Rows = {}
        power: Rows = {}
        differences: Rows = {}
        pressures: Rows = {}
        emulated: Rows = {}
        overlays: Rows = {}
        pools = _Pools()
        for position, versioned in enumerate(list(self._state.nodes.values()), start=1):
            node = versioned.record
            key = (node.name, node.id)
            unreachable[key] = int(is_missing(node, now, left_alone) and not is_shut_down(cluster))
            off[key] = int(node.is_off and not (node.lost or node.hands_off))
            duplicates[key] = int(bool(node.other_machine and node.other_machine.is_recent(now)))
            unable[key] = int(cannot_run_guests(node))
            emulated[key] = vms.emulated.get(node.id, 0)
            pools.add(node)
            if (has_fault := _has_ovn_fault(node, cluster)) is not None:
                overlays[key] = int(has_fault)
            if (is_broken := _has_broken_fencing(node)) is not None:
                power[key] = int(is_broken)
            if node.id in clocks:
                differences[key] = abs(clocks[node.id])
                if (rates := self._sources.windows.latest(node.id)) is not None:
                    pressures[key] = rates.memory_pressure_percent
            if position % NODES_AT_ONCE == 0:
                await asyncio.sleep(0)
        return {
            "novacron_silent_nodes": {(): sum(unreachable.values())},
            "novacron_node_silent": unreachable,
            "novacron_node_off": off,
            "novacron_node_duplicate": duplicates,
            "novacron_node_cannot_run_guests": unable,
            "novacron_node_power_unreachable": power,
            "novacron_node_clock_difference_seconds": differences,
            "novacron_node_usage_memory_pressure_percent": pressures,
            "novacron_node_emulated_vms": emulated,
            "novacron_node_overlay_fault": overlays,
            "novacron_pool_free_bytes": pools.free,
            "novacron_pool_capacity_bytes": pools.capacity,
            "novacron_pool_below_keep_free": pools.below_keep_free(
                stored.record for stored in self._state.all_of(Pool)
            ),
        }

    async def _hardware_signs(self) -> dict[str, Rows]:
        failing: Rows = {}
        worn: Rows = {}
        for position, stored in enumerate(list(self._state.all_of(NodeHardware)), start=1):
            signs = [(part, sign) for part in stored.record.parts for sign in part.signs]
            if signs and (node := self._state.find(Node, stored.record.id)) is not None:
                for part, sign in signs:
                    counter = WORDS.get(sign.counter, sign.counter)
                    key = (node.name, part.kind.value, part.id, counter, str(sign.before))
                    (failing if sign.counter in FAILING else worn)[key] = sign.now
            if position % NODES_AT_ONCE == 0:
                await asyncio.sleep(0)
        return {"novacron_hardware_failing": failing, "novacron_hardware_worn": worn}

    def _of_cell(self) -> Iterator[tuple[str, float]]:
        yield "novacron_is_leader", int(self._sources.has_leader())
        cluster = self._state.cluster()
        if cluster is not None and cluster.schema_level >= BACKUPS_LEVEL:
            yield "novacron_backup_timestamp_seconds", _last_backup(cluster).timestamp()
        if cluster is not None:
            waits = cluster.ovn is not None and cluster.ovn.state is not OvnState.SERVING
            yield "novacron_overlay_changes_wait", int(waits)
            unreviewed = cluster.restored is not None and cluster.restored.awaits_review
            yield "novacron_restore_awaits_review", int(unreviewed)
            yield "novacron_clock_in_doubt", int(cluster.clock_doubt is not None)
        counts = self._sources.counts
        yield "novacron_foreign_writes_total", counts.foreign_writes
        self._answers.append((counts.store_answers, counts.slow_store_answers))
        answers, slow = (
            now - before for now, before in zip(self._answers[-1], self._answers[0], strict=True)
        )
        if answers:
            yield "novacron_store_slow_answers_percent", 100 * slow / answers
        store = self._sources.store()
        if store is not None:
            yield "novacron_store_full", int(store.is_full)
            yield "novacron_store_used_percent", store.used_percent
            if store.spare_members is not None:
                yield "novacron_store_spare_members", store.spare_members

    def _key_ends(self, now: datetime) -> Rows:
        cluster = self._state.cluster()
        if cluster is None or cluster.schema_level < KEY_ENDS_LEVEL:
            return {}
        ends = near_ends(self._state, now)
        return {(end.owner_name, end.key_name, end.key.id): 1 for end in ends}

    async def _certificates(self) -> Rows:
        ends: Rows = {
            ("replica", replica.name): replica.certificate_ends_at.timestamp()
            for replica in self._sources.replicas()
            if replica.certificate_ends_at is not None
        }
        for position, versioned in enumerate(list(self._state.admissions.values()), start=1):
            admission = versioned.record
            if admission.revoked_at is None and admission.expires_at is not None:
                node = self._state.named(Node, admission.id)
                # One that is off cannot renew it, and needs a join token to come back.
                if node is None or not node.is_off:
                    ends["node", admission.id] = admission.expires_at.timestamp()
            if position % NODES_AT_ONCE == 0:
                await asyncio.sleep(0)
        return ends


def _last_backup(cluster: Cluster) -> datetime:
    """Return the date of the newest backup; a new cluster has nothing to lose yet."""
    restored = None if cluster.restored is None else cluster.restored.backup_at
    return max(filter(None, (cluster.created_at, restored, cluster.backed_up_at)))


def is_missing(node: Node, now: datetime, left_alone: timedelta) -> bool:
    """Return whether a node is unexpectedly unreachable.

    A node whose agent stopped cleanly is expected back from its reboot after ``left_alone``.
    """
    if not is_unreachable(node) or node.lost or node.hands_off:
        return False
    return node.left_at is None or now - node.left_at >= left_alone


def cannot_run_guests(node: Node) -> bool:
    """Return whether a node is connected, in service and unable to run guests."""
    return bool(node.faults) and node.state is NodeState.READY and not node.hands_off


def _has_broken_fencing(node: Node) -> bool | None:
    """Return None for a node that has no means of fencing."""
    state, _ = watchdog_standing(node)
    if node.power is not None and node.power.devices:
        is_covered = state in (WatchdogState.ARMED, WatchdogState.IDLE)
        return (bool(node.power.faults) or node.power.says_on is False) and not is_covered
    if state is WatchdogState.DISABLED:
        return None
    return state is WatchdogState.FAULTY and node.state is NodeState.READY


def _has_ovn_fault(node: Node, cluster: Cluster | None) -> bool | None:
    """Return whether a node in service fails overlay networks; None if that is not known."""
    facts = None if node.inventory is None else node.inventory.ovn
    if facts is None or node.state is not NodeState.READY:
        return None
    service = None if cluster is None else cluster.ovn
    if not facts.fault and service is not None and service.state is not OvnState.SERVING:
        return None
    return not node.hands_off and (bool(facts.fault) or node.ovn_behind_since is not None)


class _Pools:
    """Gathers storage pools, by the labels of ``OF_POOL``.

    The nodes of a shared pool have seen its space at different moments: the least free space
    counts, of nodes that are connected if there are any. A node that cannot use a pool now says
    nothing about its space.
    """

    def __init__(self) -> None:
        self.free: Rows = {}
        self.capacity: Rows = {}
        # By name: whether the node is connected and gets answers, minus the free space, the size.
        self._shared: dict[str, tuple[bool, bool, float, float]] = {}

    def below_keep_free(self, pools: Iterable[Pool]) -> Rows:
        limits = {pool.name: pool.limits for pool in pools if pool.limits != DEFAULT_LIMITS}
        return {
            key: int(free / GIB <= limits[key[1]].keep_free_gib(self.capacity[key] / GIB))
            for key, free in self.free.items()
            if key[1] in limits and self.capacity[key]
        }

    def add(self, node: Node) -> None:
        inventory = node.inventory
        if inventory is None:
            return
        for pool in inventory.pools:
            answers = pool.name not in inventory.stalled_pools
            if answers and pool.name in inventory.pool_faults:
                continue
            key, capacity_gib = (node.name, pool.name), pool.capacity_gib
            free_gib = pool.usable_gib if answers else 0.0
            if pool.shared:
                report = (node.state is NodeState.READY, answers, -free_gib, capacity_gib)
                report = self._shared[pool.name] = max(report, self._shared.get(pool.name, report))
                key, free_gib, capacity_gib = ("", pool.name), -report[2], report[3]
            self.free[key], self.capacity[key] = free_gib * GIB, capacity_gib * GIB


def _old_guests(state: ClusterState) -> Rows:
    """Return whether old guests run: by an import's name, or by ``CLOUD/VM`` for an instance."""
    imports = (stored.record for stored in state.all_of(Import))
    rows: Rows = {(record.name,): int(record.old_runs_since is not None) for record in imports}
    for stored in state.all_of(Cloud):
        for vm in state.vms_at(stored.record.id):
            if vm.cloud is not None and vm.cloud.held:
                key = (f"{stored.record.name}/{vm.name}",)
                rows[key] = max(rows.get(key, 0), int(vm.cloud.runs_against_hold))
    return rows
