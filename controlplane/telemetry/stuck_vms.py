"""Finds stuck VMs: those that should run and do not, and stalled migrations.

Records rarely say when such a state began, so each replica tracks that in memory. A newly started
replica uses the record's time if there is one, and otherwise restarts the timer.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Mapping
from datetime import datetime, timedelta

from msgspec import Struct

from controlplane.state.cluster_state import ClusterState, Versioned
from controlplane.telemetry.progress import ProgressBoard
from shared.derived.maintenance import is_shut_down, start_ban
from shared.derived.start_order import start_wait
from shared.derived.vm_properties import NICS_ATTACHED, PLACED, condition, is_watched, may_have_run
from shared.journals.migration import MigrationStage
from shared.model import AttemptState, Node, NodeState, Power, Vm
from shared.parts.node_power import NodeLoss
from shared.parts.virtualization import EMULATION, KVM

# A start takes seconds, and a minute with an image to fetch or a disk's lock that has to end.
STARTS_WITHIN = timedelta(minutes=5)
# Agents report the progress of a migration every second.
MOVES_WITHIN = timedelta(minutes=10)
# VMs checked before yielding to the event loop: 2 ms.
VMS_AT_ONCE = 2000


class VmHealth(Struct, frozen=True):
    """How many VMs do not get on, and by node how many are emulated although it has KVM."""

    starting: int = 0
    migrating: int = 0
    emulated: Mapping[str, int] = {}
    disconnected: int = 0


class _Standstill(Struct, frozen=True):
    """What was last seen of a migration, and since when it has been so."""

    seen: tuple[object, ...]
    since: datetime


class VmWatch:
    """Periodically checks for VMs that are down and migrations that have stalled."""

    def __init__(self, state: ClusterState, progress: ProgressBoard) -> None:
        self._state = state
        self._progress = progress
        self._down: dict[str, datetime] = {}
        self._migrations: dict[str, _Standstill] = {}

    async def measure(self, now: datetime) -> VmHealth:
        """Return what is wrong at a moment, with pauses for other tasks."""
        cluster = self._state.cluster()
        restored = None if cluster is None else cluster.restored
        # Until all nodes have reported, nothing is started, and people see to that.
        is_halted = (restored is not None and restored.recovering) or is_shut_down(cluster)
        down: dict[str, datetime] = {}
        emulated: Counter[str] = Counter()
        disconnected = 0
        for position, versioned in enumerate(list(self._state.vms.values()), start=1):
            vm = versioned.record
            attempt = vm.status.attempt
            if attempt is not None and attempt.state is AttemptState.RUNNING:
                disconnected += condition(vm, NICS_ATTACHED) is not None
                if vm.status.virtualization == EMULATION and self._should_have_kvm(vm):
                    emulated[attempt.node] += 1
            elif not is_halted and _should_run(vm) and not self._is_excused(vm):
                down[vm.id] = self._down.get(vm.id) or _waits_since(vm, now)
            if position % VMS_AT_ONCE == 0:
                await asyncio.sleep(0)
        self._down = down
        starting = sum(now - since >= STARTS_WITHIN for since in down.values())
        return VmHealth(starting, self._count_stalled(now), emulated, disconnected)

    def _should_have_kvm(self, vm: Vm) -> bool:
        """Return whether a VM's node has KVM; an adopted domain keeps what others have chosen."""
        node = self._node(vm.status.node)
        inventory = None if node is None else node.inventory
        return vm.adoption is None and inventory is not None and inventory.virtualization == KVM

    def _is_excused(self, vm: Vm) -> bool:
        """Return whether somebody knows why a VM does not run: by another alert, or from before."""
        if start_wait(vm):
            return True
        node = self._node(vm.status.node)
        if node is not None and (is_unreachable(node) or node.hands_off):
            return True
        if node is not None and start_ban(self._state.cluster(), node, vm):
            return True
        if node is not None and node.is_off and vm.spec.ha.on_node_loss is not NodeLoss.RESTART:
            return True
        placed = condition(vm, PLACED)
        # The creator of a new VM is already told that there is no capacity for it.
        return placed is not None and not placed.status and not may_have_run(vm)

    def _count_stalled(self, now: datetime) -> int:
        """Return how many migrations make no progress."""
        present: dict[str, _Standstill] = {}
        for vm_id in self._state.claimed_vm_ids():
            claim = self._state.vms[vm_id].record.status.migration
            # A queued migration is not stalled.
            if claim is None or claim.stage is MigrationStage.REQUESTED:
                continue
            ends = (self._node(claim.source), self._node(claim.destination))
            if any(node is not None and is_unreachable(node) for node in ends):
                continue
            latest = self._progress.latest(claim.operation)
            done = None if latest is None else (latest.percent, latest.bytes_done)
            seen = (claim.stage, claim.unclean, done)
            before = self._migrations.get(claim.operation)
            if before is None or before.seen != seen:
                before = _Standstill(seen, now)
            present[claim.operation] = before
        self._migrations = present
        return sum(now - each.since >= MOVES_WITHIN for each in present.values())

    def _node(self, node_id: str | None) -> Node | None:
        versioned: Versioned[Node] | None = self._state.nodes.get(node_id or "")
        return None if versioned is None else versioned.record


def is_unreachable(node: Node) -> bool:
    """Return whether nobody knows what a node does."""
    return node.state is NodeState.SILENT and not node.is_off


def _should_run(vm: Vm) -> bool:
    """Return whether the cluster is to start a VM."""
    unproven, backup = vm.status.unproven, vm.status.backup
    return (
        (backup is None or not backup.restores)
        and vm.spec.power is not Power.STOPPED
        and not vm.deleting
        and not is_watched(vm)
        and (unproven is None or bool(unproven.why))
    )


def _waits_since(vm: Vm, now: datetime) -> datetime:
    """Return since when a VM's record says that it does not run; now if it says nothing."""
    attempt, placed = vm.status.attempt, condition(vm, PLACED)
    if attempt is not None and attempt.state is AttemptState.PERMITTED:
        return attempt.permitted_at
    return now if placed is None or placed.status else placed.since
