"""Records what VMs and volumes held, from committed records alone; it reads no note of the ledger.

The ledger counts note by note and carries a balance from day to day. This keeps every span of time
and every outage since the cluster's birth, and intersects them when it is asked.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import date
from typing import Any, NamedTuple

from msgspec import Struct

from shared.derived.snapshot_memory import memory_gib
from shared.model import AttemptState, Node, NodeState, Record, Vm
from shared.records.cluster import Cluster
from shared.records.ledger import DAY_S, Gap, Holding, LedgerHead, start_of
from shared.records.volumes import Volume

NEVER = 2**62
Pairs = tuple[tuple[str, Any], ...]
Changes = Iterable[tuple[type[Record], str, Record | None]]


class Had(NamedTuple):
    """A holding that can be a key."""

    id: str
    tenant: str
    name: str
    node: str
    disk_gib: Pairs
    labels: Pairs = ()
    flavor: str = ""
    vcpus: int = 0
    memory_mib: int = 0
    devices: Pairs = ()
    snapshot_gib: Pairs = ()
    addresses: int = 0
    attached: bool = False


class Seconds(NamedTuple):
    held_s: int = 0
    run_s: int = 0
    lost_s: int = 0


class Span(Struct):
    had: Had
    runs: bool
    start_s: int
    end_s: int = NEVER


class Outage(Struct):
    """``too_late_for`` are the days that were closed before the proof, and did not wait for it.

    Each has the seconds from its end to its closing, or NEVER if it had no reason to wait.
    """

    node: str
    start_s: int
    proven_s: int
    too_late_for: dict[date, int]
    end_s: int = NEVER


class Closed(Struct, frozen=True):
    """``silent`` are the nodes with VMs that had been silent since before the day's end."""

    age_s: int
    digest: bytes
    silent: frozenset[str]


class Blind(Struct):
    """A time of which the ledger may know nothing; from ``surely_s`` on it cannot."""

    start_s: int
    surely_s: int
    end_s: int = NEVER


class HoldingReplay:
    """``clock_s`` is the ledger's time, which never goes back; ``begun_s`` is 0 until it begins."""

    def __init__(self) -> None:
        self.clock_s = 0
        self.begun_s = 0
        self.level = 0
        self.noted_at_level: int | None = None
        self.head: LedgerHead | None = None
        self.closed: dict[date, Closed] = {}
        self.blind: list[Blind] = []
        self._latest_s = 0
        self._records: dict[str, Vm | Volume] = {}
        self._nodes: dict[str, Node] = {}
        self._spans: list[Span] = []
        self._open: dict[str, Span] = {}
        self._outages: list[Outage] = []
        self._out: dict[str, Outage] = {}
        self._back_s: dict[str, int] = {}

    def take(self, changes: Changes, date_s: int, *, is_noted: bool) -> None:
        """Take a commit, made at ``date_s`` by its writer's clock; a restore's have 0."""
        self._latest_s = max(self._latest_s, date_s)
        at_s = max(self.clock_s, date_s)
        touched: dict[str, None] = {}
        for kind, record_id, record in changes:
            if isinstance(record, Vm | Volume):
                self._records[record_id], touched[record_id] = record, None
            elif kind in (Vm, Volume):
                self._records.pop(record_id, None)
                touched[record_id] = None
            elif kind is Node:
                self._node(record_id, record if isinstance(record, Node) else None, date_s, at_s)
                touched |= {i: None for i, span in self._open.items() if span.had.node == record_id}
            elif isinstance(record, Cluster):
                self._cluster(record)
            elif isinstance(record, LedgerHead):
                self._head(record, date_s, at_s)
        for record_id in touched:
            self._hold(record_id, at_s)
        if is_noted and date_s:
            self.clock_s = max(self.clock_s, at_s)
            if self.noted_at_level is None:
                self.noted_at_level = self.level

    def lose(self, date_s: int) -> None:
        """End all that is known: etcd's data is gone."""
        self.clock_s, self.head = max(self.clock_s, date_s), None
        for each in (*self._open.values(), *self._out.values()):
            each.end_s = self.clock_s
        self._back_s |= dict.fromkeys(self._out, self.clock_s)
        for table in (self._records, self._nodes, self._open, self._out):
            table.clear()
        if not self.blind or self.blind[-1].end_s != NEVER:
            self.blind.append(Blind(self.clock_s, self.clock_s))

    def seconds(
        self, day: date, start_s: int, end_s: int, gaps: Sequence[Gap], wait_max_s: int
    ) -> dict[Had, Seconds]:
        """Return what was held in a part of a day, outside its gaps."""
        edges = [start_s, *(edge for gap in gaps for edge in (gap.start_s, gap.end_s)), end_s]
        outages = [
            each
            for each in self._outages
            if each.too_late_for.get(day, -1) < wait_max_s
            and not any(g.start_s < each.proven_s and each.end_s <= g.end_s for g in gaps)
        ]
        found: dict[Had, Seconds] = {}
        for span in self._spans:
            is_vm = span.had.id.startswith("vm-")
            own = [each for each in outages if is_vm and each.node == span.had.node]
            for known_s, unknown_s in zip(edges[::2], edges[1::2], strict=True):
                first_s, last_s = max(known_s, span.start_s), min(unknown_s, span.end_s)
                if first_s >= last_s:
                    continue
                lost_s = sum(max(0, min(last_s, o.end_s) - max(first_s, o.start_s)) for o in own)
                held_s, so_far = last_s - first_s - lost_s, found.get(span.had, Seconds())
                found[span.had] = Seconds(
                    so_far.held_s + held_s,
                    so_far.run_s + held_s * span.runs,
                    so_far.lost_s + lost_s,
                )
        return found

    def present(self) -> dict[Had, bool]:
        """Return what is held now, and whether it may run."""
        return {span.had: span.runs for span in self._open.values()}

    def _hold(self, record_id: str, at_s: int) -> None:
        record, span = self._records.get(record_id), self._open.get(record_id)
        had = None if record is None else _had(record)
        runs = isinstance(record, Vm) and self._may_run(record)
        if span is not None:
            if (span.had, span.runs) == (had, runs):
                return
            self._open.pop(record_id).end_s = at_s
        if had is not None:
            self._open[record_id] = Span(had, runs, at_s)
            self._spans.append(self._open[record_id])

    def _may_run(self, vm: Vm) -> bool:
        if vm.cloud is not None:
            return vm.cloud.running_since is not None
        attempt = vm.status.attempt
        if attempt is None or attempt.state is AttemptState.ENDED:
            return False
        return attempt.node in self._nodes and self._nodes[attempt.node].boot_id == attempt.boot_id

    def _node(self, node_id: str, node: Node | None, date_s: int, at_s: int) -> None:
        before = self._nodes.pop(node_id, None)
        if node is not None:
            self._nodes[node_id] = node
        if before is None:
            return
        was_silent = before.state is NodeState.SILENT
        if node is not None and node.boot_id != before.boot_id and node_id not in self._out:
            # Both are dates by a leader's clock, which the ledger's time may be ahead of.
            silent_s = int(before.state_since.timestamp()) if was_silent else date_s or at_s
            start_s = min(at_s, max(silent_s, self._back_s.get(node_id, 0)))
            late = {
                day: closed.age_s if node_id in closed.silent else NEVER
                for day, closed in self.closed.items()
            }
            self._out[node_id] = Outage(node_id, start_s, at_s, late)
            self._outages.append(self._out[node_id])
        if node is None or (node.state is NodeState.READY and (was_silent or node_id in self._out)):
            self._back_s[node_id] = at_s
            if node_id in self._out:
                self._out.pop(node_id).end_s = at_s

    def _cluster(self, cluster: Cluster) -> None:
        self.level = cluster.schema_level
        if cluster.restored is not None and self.blind and self.blind[-1].end_s == NEVER:
            backup_s = int(cluster.restored.backup_at.timestamp())
            self.blind[-1].start_s = min(self.blind[-1].start_s, backup_s)

    def _head(self, head: LedgerHead, date_s: int, at_s: int) -> None:
        before, self.head = self.head, head
        if not date_s:
            # Days that were closed since the backup are open again, and wait for later proofs.
            for day in [day for day in self.closed if head.day is None or day > head.day]:
                del self.closed[day]
                for outage in self._outages:
                    outage.too_late_for.pop(day, None)
        if not date_s or not head.begun_s:
            return  # by a restore, or amid the first balance
        if before is None or not before.begun_s:
            self.begun_s = date_s
            self.blind = [Blind(date_s, date_s, at_s)]
        elif head.epoch != before.epoch:
            self.blind[-1].end_s = at_s
        if head.day is not None and (before is None or head.day != before.day):
            end_s = start_of(head.day) + DAY_S
            bound = {span.had.node for span in self._open.values() if span.had.id.startswith("vm-")}
            silent = (
                node.id
                for node in self._nodes.values()
                if node.state is NodeState.SILENT and node.state_since.timestamp() < end_s
            )
            self.closed[head.day] = Closed(
                self._latest_s - end_s, head.digest, frozenset(silent) & bound
            )
            self.clock_s = max(self.clock_s, end_s)


def had_of(holding: Holding) -> Had:
    """Return a holding of the ledger as a key."""
    fields = (getattr(holding, name) for name in Had._fields)
    return Had._make(_pairs(each) if isinstance(each, dict) else each for each in fields)


def _had(record: Vm | Volume) -> Had | None:
    if isinstance(record, Volume):
        size = ((record.pool, record.size_gib),)
        node, attached = record.node or "", record.vm is not None
        return Had(record.id, record.tenant, record.name, node, size, attached=attached)
    if record.deleting and record.name == record.id:
        return None
    if (rented := record.cloud) is not None:
        return (
            Had(
                id=record.id,
                tenant=record.tenant,
                name=record.name,
                node="",
                disk_gib=_sums(
                    [(f"{rented.cloud_name}/{d.type}", d.size_gib) for d in rented.disks]
                ),
                labels=_pairs(record.labels),
                flavor=f"{rented.cloud_name}/{rented.type}",
                addresses=len(rented.public_addresses),
            )
            if rented.exists
            else None
        )
    spec = record.spec
    shows_snapshots = any(not each.temporary for each in record.disks.snapshots)
    return Had(
        id=record.id,
        tenant=record.tenant,
        name=record.name,
        node=record.status.node or "",
        disk_gib=_sums([(d.pool, d.size_gib) for d in spec.disks if d.volume is None]),
        labels=_pairs(record.labels),
        flavor=record.flavor or "",
        vcpus=spec.vcpus,
        memory_mib=spec.memory_mib,
        devices=_sums([(each.name, each.amount) for each in spec.devices]),
        snapshot_gib=_snapshot_gib(record) if shows_snapshots else (),
        addresses=len([port for port in record.ports if port.address and not port.ovn]),
    )


def _snapshot_gib(vm: Vm) -> Pairs:
    memory = memory_gib(vm.disks)
    pools = {*vm.status.kept_gib, *memory}
    return _pairs({pool: vm.status.kept_gib.get(pool, 0) + memory.get(pool, 0) for pool in pools})


def _pairs(mapping: Mapping[str, Any]) -> Pairs:
    return tuple(sorted(mapping.items()))


def _sums(amounts: Sequence[tuple[str, int]]) -> Pairs:
    return _pairs({name: sum(n for each, n in amounts if each == name) for name, _ in amounts})
