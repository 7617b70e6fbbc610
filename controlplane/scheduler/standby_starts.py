"""Checks whether the nodes with standby copies could start the VMs of a node that is lost.

It applies the filters of the real start to a snapshot of only the nodes that matter, so a check
costs the same in a cluster of any size. Pure: no I/O, no clock, no logging.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from functools import cached_property

from msgspec import Struct

from controlplane.scheduler.evacuation import restart_order
from controlplane.scheduler.moves import standby_request
from controlplane.scheduler.place import reasons_against
from controlplane.scheduler.reasons import Reason, ReasonCode, listed
from controlplane.scheduler.request import GroupKey, Ruled, load_of_request, memberships_of
from controlplane.scheduler.snapshot import Snapshot
from shared.derived.vm_properties import nodes_of
from shared.model import Node, Power, Vm


class CopyStart(Struct, frozen=True):
    """A VM, and the id of the node on which it would start from copies in ``pools``."""

    vm: Vm
    node: str
    pools: frozenset[str]


class StartCheck(Struct, frozen=True):
    """The ``reasons`` why a node would refuse a start; none if the VM would start.

    ``after`` VMs of the same lost node would have started there first.
    """

    node: str
    reasons: tuple[Reason, ...]
    after: int = 0

    @property
    def message(self) -> str:
        others = "1 other VM" if self.after == 1 else f"{self.after} other VMs"
        first = f"after {others} of the same node, " if self.after else ""
        return first + "; ".join(reason.message for reason in self.reasons)


class StartChecker:
    """Checks starts against one snapshot."""

    def __init__(self, snapshot: Snapshot, ruled: Ruled) -> None:
        # VMs of a lost node may take the capacity that a rebalancing holds.
        self._snapshot = snapshot.with_held(None)
        self._ruled = ruled

    def check(self, own: Node, starts: Sequence[CopyStart]) -> dict[str, StartCheck]:
        """Return the check of each start after the loss of the VMs' ``own`` node, by VM.

        The running VMs must fit together, in the order of their restarts. Once the node is off,
        each VM is checked alone: a person chooses which ones start.
        """
        snapshot = self._snapshot.alone(*self._nodes_for(own, starts))
        started: dict[str, int] = defaultdict(int)
        checks = {}
        for start in sorted(starts, key=_start_order):
            vm, node_id = start.vm, start.node
            if node_id not in snapshot.nodes:
                gone = Reason(ReasonCode.NO_INVENTORY, "the node was removed")
                checks[vm.id] = StartCheck(node_id, (gone,))
                continue
            if node_id in nodes_of(vm):
                snapshot.remove(vm)
            request = self._ruled(vm, standby_request(vm, own, node_id))
            reasons = [
                reason
                for reason in reasons_against(snapshot, request, node_id)
                # A start by a person ignores affinity.
                if vm.status.standby_on or reason.code is not ReasonCode.AFFINITY
            ]
            if missing := sorted(start.pools - snapshot.nodes[node_id].pools.keys()):
                message = f"the node lacks the {listed('storage pool', missing)} with the copies"
                reasons.append(Reason(ReasonCode.MISSING_POOL, message))
            is_full = any(reason.needed is not None for reason in reasons)
            checks[vm.id] = StartCheck(node_id, tuple(reasons), started[node_id] if is_full else 0)
            if not reasons and not own.is_off and vm.spec.power is not Power.STOPPED:
                snapshot.add({node_id: load_of_request(request)})
                started[node_id] += 1
        return checks

    def _nodes_for(self, own: Node, starts: Iterable[CopyStart]) -> list[str]:
        """Return the nodes with the copies, and those with other members of the VMs' groups."""
        found = {start.node for start in starts}
        for group in {group for start in starts for group in memberships_of(start.vm)}:
            found.update(self._nodes_of_group.get(group, ()))
        return [node_id for node_id in sorted(found - {own.id}) if node_id in self._snapshot.nodes]

    @cached_property
    def _nodes_of_group(self) -> dict[GroupKey, list[str]]:
        found: dict[GroupKey, list[str]] = defaultdict(list)
        for view in self._snapshot.nodes.values():
            for group in view.groups:
                found[group].append(view.id)
        return found


def _start_order(start: CopyStart) -> tuple[bool, bool, tuple[int, str]]:
    """Sort VMs that restart unasked first, and stopped ones last."""
    vm = start.vm
    return vm.spec.power is Power.STOPPED, not vm.status.standby_on, restart_order(vm)
