"""Checks, right before a VM is bound or permitted to start, whether its node can take it.

The applier repeats the check in its transaction.
"""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.shared_objects import placement_shares
from controlplane.commands.transaction import Transaction
from controlplane.reconcilers.placement.domains import depends_on_domains, with_domains
from controlplane.rules.masks import applied_to_node
from controlplane.scheduler.growth import reasons_against_growth
from controlplane.scheduler.moves import (
    cold_request,
    move_request,
    restart_request,
    standby_request,
)
from controlplane.scheduler.place import reasons_against
from controlplane.scheduler.reasons import Reason, ReasonCode
from controlplane.scheduler.request import (
    PlacementRequest,
    ReservedCapacity,
    request_of,
    scheduler_settings,
)
from controlplane.scheduler.reserved_capacity import reserved_capacity
from controlplane.scheduler.snapshot import Snapshot, build_snapshot
from controlplane.services.snapshot_cache import SnapshotCache, has_others
from shared.derived.maintenance import start_ban
from shared.derived.vm_properties import nodes_of
from shared.errors import StateConflict
from shared.journals.fencing import PoolFenceJournal
from shared.journals.rebalancing import REBALANCE
from shared.model import Node, Vm
from shared.records.identity import Share
from shared.records.pools import Pool


class DoesNotFit(StateConflict):
    """A node cannot take a VM; ``lasting`` says so without the figures that change all the time."""

    def __init__(self, vm: Vm, node: Node, reasons: tuple[Reason, ...]) -> None:
        what = f"{vm.name!r} does not fit on {node.name!r}: "
        super().__init__(what + "; ".join(reason.message for reason in reasons))
        self.lasting = what + "; ".join(reason.lasting for reason in reasons)


class Capacity(SnapshotCache):
    """The leader's snapshot, with the checks of single nodes."""

    def check(self, transaction: Transaction, vm: Vm, node_id: str) -> None:
        """Raise StateConflict unless the node can take the VM, with the transaction's changes."""
        node = transaction.node(node_id)
        for pool in () if node.pool_loss is None else node.pool_loss.pools:
            if pool not in node.usable_shared_pools and any(d.pool == pool for d in vm.spec.disks):
                why = f"the node has lost access to storage pool {pool!r}"
                raise DoesNotFit(vm, node, (Reason(ReasonCode.POOL_NOT_SHARED, why),))
        for operation in transaction.operations_on(node_id) if node.cordoned else ():
            saga = operation.saga
            if isinstance(saga, PoolFenceJournal) and saga.is_ending_boot(operation.phase):
                why = "the node is about to be reset"
                raise DoesNotFit(vm, node, (Reason(ReasonCode.CORDONED, why),))
        self._check(transaction, vm, node_id, request_of(vm))

    def check_move(self, transaction: Transaction, vm: Vm, node_id: str) -> None:
        """Raise StateConflict unless the node can take a VM that migrates to it live."""
        assert vm.status.node is not None, "what moves is bound"
        self._check(transaction, vm, node_id, move_request(vm, transaction.node(vm.status.node)))

    def check_restart(self, transaction: Transaction, vm: Vm, node_id: str) -> None:
        """Raise StateConflict unless the node can start a VM whose own node is off."""
        assert vm.status.node is not None, "what is released was bound"
        lost = transaction.node(vm.status.node)
        self._check(transaction, vm, node_id, restart_request(vm, lost))

    def check_cold(self, transaction: Transaction, vm: Vm, node_id: str) -> None:
        """Raise StateConflict unless the node can start a stopped VM from another node."""
        assert vm.status.node is not None, "what leaves a node was bound"
        node = transaction.node(vm.status.node)
        self._check(transaction, vm, node_id, cold_request(vm, node))

    def check_standby(self, transaction: Transaction, vm: Vm, node_id: str) -> None:
        """Raise StateConflict unless the node can start a VM from the copies that it has."""
        lost = transaction.node(vm.status.node or "")
        self._check(transaction, vm, node_id, standby_request(vm, lost, node_id))

    def check_growth(self, transaction: Transaction, vm: Vm, grown: Vm) -> None:
        """Raise StateConflict unless a running VM's node has capacity for its new size."""
        node = transaction.node(vm.status.node or "")
        snapshot = self._alone(transaction, node).with_held(self._held_against(transaction, vm))
        snapshot.remove(vm)
        if reasons_against_growth(snapshot.of_cluster(transaction.cluster()), vm, grown):
            # Members of a tenant see no nodes. The repeated request gets the service's reasons.
            raise StateConflict(
                f"the node of {vm.name!r} no longer has the capacity for this size: try again"
            )

    def check_capacity(
        self, transaction: Transaction, node_id: str, more_gib: dict[str, int]
    ) -> None:
        """Raise StateConflict unless the node's pools can allocate ``more_gib`` to a standby."""
        snapshot = self._alone(transaction, transaction.node(node_id))
        snapshot = snapshot.with_held(self._held_in(transaction))
        view = snapshot.nodes[node_id]
        for pool, size_gib in sorted(more_gib.items()):
            if pool not in view.pools or snapshot.free_gib(view, pool) < size_gib:
                raise StateConflict(f"pool {pool} of the standby's node lacks {size_gib} GiB")

    def _check(
        self, transaction: Transaction, vm: Vm, node_id: str, request: PlacementRequest
    ) -> None:
        node = self._as_trusted(transaction.node(node_id))
        if request.bound_to == node_id and (why := start_ban(transaction.cluster(), node, vm)):
            raise DoesNotFit(vm, node, (Reason(ReasonCode.CORDONED, why),))
        request = applied_to_node(self._state, vm, request, node)
        held = self._held_against(transaction, vm)
        snapshot = self._alone(transaction, node).with_held(held)
        snapshot.remove(vm)
        snapshot = snapshot.of_cluster(transaction.cluster())
        snapshot = snapshot.with_shares(self._shares_in(transaction))
        if request.disks_gib.keys() & snapshot.nodes[node_id].shared_pools:
            snapshot = replace(snapshot, shared_gib=self._shared_gib(transaction, vm, held))
        rules = (*request.affinity, *request.anti_affinity)
        # Scanning all groups takes a millisecond when there are many.
        if rules and (self._planner.has_domains or any(rule.label is not None for rule in rules)):
            cluster = self._planner.snapshot.with_held(held)
            if depends_on_domains(cluster, request):
                snapshot, request = with_domains(snapshot, cluster, transaction, vm, request)
        if reasons := reasons_against(snapshot, request, node_id):
            raise DoesNotFit(vm, node, reasons)

    def _held_in(self, transaction: Transaction) -> ReservedCapacity | None:
        return reserved_capacity(
            transaction, (*self._runs, *transaction.written_operation_ids(REBALANCE))
        )

    def _held_against(self, transaction: Transaction, vm: Vm) -> ReservedCapacity | None:
        """Return the capacity reserved for another VM; a VM of a lost node may ignore it."""
        held = self._held_in(transaction)
        if held is None or held.vm.id == vm.id:
            return None
        own = transaction.find(Node, vm.status.node or "")
        return None if own is not None and own.is_off else held

    def _alone(self, transaction: Transaction, node: Node) -> Snapshot:
        """Return a node as if there were no other, with the transaction's changes.

        If only VMs have changed, the changes are applied to the cached totals, so that the cost
        does not depend on the number of VMs on the node.
        """
        self._refresh()
        stored, settings = self._state.nodes.get(node.id), self._settings
        if any(transaction.changes_of(Pool)):
            pools = transaction.all_of(Pool)
            settings = scheduler_settings(transaction.cluster(), self._file_settings, pools)
        is_unchanged = stored is not None and stored.record is transaction.find(Node, node.id)
        if not is_unchanged or has_others(node) or self._planner.snapshot.settings != settings:
            return build_snapshot([node], transaction.vms_on(node.id), settings)
        snapshot = self._planner.snapshot.alone(node.id)
        for change in transaction.vm_changes_on(node.id):
            for vm, sign in zip(change, (-1, 1), strict=True):
                if vm is not None and node.id in nodes_of(vm):
                    snapshot.add(snapshot.loads_here(vm), sign)
        return snapshot

    def _shares_in(self, transaction: Transaction) -> dict[str, Share]:
        if any(transaction.changes_of(Share)):
            return placement_shares(transaction)
        return self._planner.snapshot.shares

    def _shared_gib(
        self, transaction: Transaction, vm: Vm, held: ReservedCapacity | None
    ) -> dict[str, int]:
        """Return the space in shared pools allocated to all VMs but ``vm``, with the transaction's
        changes.
        """
        snapshot, shared = self._planner.snapshot.with_held(held), set[str]()
        for before, after in transaction.changes_of(Node):
            node = before or after
            pools = [frozenset() if each is None else each.shared_pools for each in (before, after)]
            if node is not None and pools[0] != pools[1]:
                shared |= {node.id, *self._neighbours(node.id)}
        if shared:
            snapshot = snapshot.copy()
            # Twice, since each node is read by what the others share.
            for node_id in (*shared, *shared):
                found = transaction.find(Node, node_id)
                if found is None:
                    snapshot.remove_node(node_id)
                else:
                    snapshot.put_node(found, self._vms_on(node_id))
        return snapshot.shared_gib_after((*transaction.changes_of(Vm), (vm, None)))
