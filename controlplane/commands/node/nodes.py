"""Records nodes: they join, report, become unreachable, are cordoned and removed."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.node.admission import refusal_of, revoke_certificates
from controlplane.commands.node.hardware import forget_hardware, record_hardware
from controlplane.commands.node.maintenance import uncordon_marked, with_later_cordon
from controlplane.commands.node.replacement import (
    NO_STATE,
    check_not_spared,
    check_replacement,
    doubt_about,
    has_returned,
    with_other_machine,
)
from controlplane.commands.pool_markers import record_markers
from controlplane.commands.resources.shares import forget_share
from controlplane.commands.resources.volumes import reassign_volumes
from controlplane.commands.restored import must_tell, note_node_removed
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import (
    HARDWARE_LEVEL,
    REVIEW_LEVEL,
    TOPOLOGY_LEVEL,
    check_agent,
    has_level,
    require_level,
)
from shared.derived.maintenance import UPDATE_FOUND
from shared.derived.problems import named
from shared.errors import StateConflict, Unauthenticated
from shared.journals.fencing import PoolFenceJournal
from shared.journals.migration import DrainJournal
from shared.messages.hardware import HardwareReport
from shared.model import Node, NodeState, Vm
from shared.parts.inventory import Inventory
from shared.parts.machines import MachineEvidence, OtherMachine
from shared.parts.node_faults import NodeFault, ReportedFault
from shared.parts.node_power import PowerTestJournal, WatchdogTestJournal, ended_boot
from shared.records.admission import Admission
from shared.records.standbys import StandbySeries

WAS_NOT_OFF = (
    "it was recorded as off, but it never stopped running: another machine may have been powered "
    "off. Check its power devices (novacron node power show), then uncordon it"
)
REPLACED = (
    "it may be another machine now, and its power devices may still control the old one. Check "
    "them (novacron node power show), then uncordon it"
)


class JoinNode(Struct, frozen=True, kw_only=True):
    """Applies the node facts of an agent's hello. Returns the node's id.

    The caller has checked that the certificate has this name; this checks that the one with
    ``serial`` is still valid. A new node gets its record here, and becomes ready only when its
    agent has accepted the term. ``has_state`` is False for an agent that has never had a session
    on its hardware. Raises Unauthenticated, Forbidden for an agent that is too old, Conflict for
    what may be another machine while guests may run on the node's last one.
    """

    name: str
    address: str
    boot_id: str
    labels: dict[str, str]
    inventory: Inventory
    foreign_domains: tuple[str, ...]
    faults: tuple[ReportedFault, ...] = ()
    serial: str = ""
    has_state: bool = True
    machine: MachineEvidence | None = None
    by: Author

    def decide(self, transaction: Transaction) -> str:
        if (why := refusal_of(transaction.find(Admission, self.name), self.serial)) is not None:
            raise Unauthenticated(why)
        check_agent(transaction, self.inventory.versions.agent)
        known = transaction.node_by_name(self.name)
        is_replaced = known is not None and self._check_machine(transaction, known)
        node = known or Node(
            id=transaction.new_id("node"),
            name=self.name,
            created_at=transaction.now,
            updated_at=transaction.now,
            state_since=transaction.now,
        )
        joined = replace(
            node,
            address=self.address,
            boot_id=self.boot_id,
            labels=self.labels,
            inventory=self.inventory,
            foreign_domains=self.foreign_domains,
            off=None,
            left_at=None,
            faults=_recorded(transaction, node, self.faults),
        )
        joined = self._with_machine(transaction, node, joined, is_replaced=is_replaced)
        was_not_off = ended_boot(node.boot_id) == self.boot_id
        if was_not_off:
            # Guests that were restarted elsewhere are destroyed here, as after any move; the others
            # are reported as running. The node gets no new VMs until an operator has checked it.
            transaction.event(
                "node.was_not_off", node.id, self.by, name=self.name, boot_id=self.boot_id
            )
            joined = _cordoned(transaction, joined, self.by, WAS_NOT_OFF, hands_off=True)
        if node.recovery.gone:
            # It is back, and its domains may be news, even if it has reported since the restore.
            joined = replace(joined, recovery=replace(node.recovery, told=0, gone=False))
            transaction.event("node.came_back", node.id, self.by, name=self.name)
        if known is None:
            transaction.event("node.joined", node.id, self.by, name=self.name)
        elif known.boot_id != self.boot_id and not was_not_off:
            transaction.event("node.booted", node.id, self.by, name=self.name, boot_id=self.boot_id)
        _emit_fault_events(transaction, node, joined, self.by)
        _emit_stall_events(transaction, node, self.inventory)
        if joined != known:
            transaction.put(replace(joined, updated_at=transaction.now))
        if has_level(transaction, TOPOLOGY_LEVEL):
            record_markers(transaction, joined)
        return node.id

    def _check_machine(self, transaction: Transaction, node: Node) -> bool:
        """Return whether another machine may be taking the node's place. Raises Conflict."""
        doubt = doubt_about(transaction, node, self.boot_id, self.machine)
        if doubt:
            check_not_spared(node, self.boot_id)
        if doubt or (node.boot_id != self.boot_id and not self.has_state):
            check_replacement(transaction, node, doubt or NO_STATE)
        return bool(doubt)

    def _with_machine(
        self, transaction: Transaction, node: Node, joined: Node, *, is_replaced: bool
    ) -> Node:
        """Return the joined node with its hardware, and with what follows from a change of it."""
        if is_replaced and node.power is not None and node.power.devices:
            # The old machine's "off" must not count as proof about the new one.
            transaction.event("node.cordoned", node.id, self.by, name=self.name, reason=REPLACED)
            joined = replace(joined, power=replace(node.power, proven_at=None))
            joined = _cordoned(transaction, joined, self.by, REPLACED, hands_off=True)
        if self.machine is None or not has_level(transaction, REVIEW_LEVEL):
            return joined
        joined = replace(joined, machine=self.machine.identity)
        if is_replaced:
            transaction.event(
                "node.replaced", node.id, self.by, name=self.name, address=self.address
            )
        if not node.is_off and has_returned(transaction, node, self.boot_id, self.machine):
            displaced = OtherMachine(
                address=node.address,
                boot_id=node.boot_id,
                identity=node.machine,
                since=transaction.now,
                seen_at=transaction.now,
            )
            return with_other_machine(transaction, joined, displaced)
        if node.other_machine is not None and node.other_machine.boot_id == self.boot_id:
            return replace(joined, other_machine=None)
        return joined


class ReportInventory(Struct, frozen=True, kw_only=True):
    """Records what a node's agent says about its machine, and what keeps it from running guests."""

    node_id: str
    inventory: Inventory
    foreign_domains: tuple[str, ...]
    faults: tuple[ReportedFault, ...] = ()
    hardware: HardwareReport | None = None

    def decide(self, transaction: Transaction) -> None:
        node = transaction.node(self.node_id)
        changed = replace(
            node,
            inventory=self.inventory,
            foreign_domains=self.foreign_domains,
            faults=_recorded(transaction, node, self.faults),
        )
        if changed != node:
            _emit_fault_events(transaction, node, changed, Author(f"agent:{node.name}"))
            _emit_stall_events(transaction, node, self.inventory)
            transaction.put(replace(changed, updated_at=transaction.now))
        if has_level(transaction, TOPOLOGY_LEVEL):
            record_markers(transaction, changed)
        if self.hardware is not None:
            record_hardware(transaction, node.id, self.hardware)


class TouchNode(Struct, frozen=True, kw_only=True):
    """Rewrites a node's record, to prove to its agent that the leader can commit."""

    node_id: str

    def decide(self, transaction: Transaction) -> None:
        transaction.put(replace(transaction.node(self.node_id), updated_at=transaction.now))


class SetNodeState(Struct, frozen=True, kw_only=True):
    """Records whether a node's agent is connected; an unreachable node may still be up."""

    node_id: str
    state: NodeState
    by: Author

    def decide(self, transaction: Transaction) -> None:
        node = transaction.node(self.node_id)
        if node.state is self.state:
            return
        transaction.event(f"node.{self.state.value}", node.id, self.by, name=node.name)
        transaction.put(
            replace(node, state=self.state, state_since=transaction.now, updated_at=transaction.now)
        )


class SetCordon(Struct, frozen=True, kw_only=True, tag="set_cordon"):
    """Cordons or uncordons a node. Returns its id.

    ``hands_off`` also forbids fencing the node while it is unreachable, and ``allow_fencing`` ends
    that without ending the cordon. The command is idempotent.
    Raises NotFound, StateConflict during a drain or a test of its power, UpgradeUnfinished.
    """

    node_id: str
    cordoned: bool
    reason: str
    by: Author
    hands_off: bool = False
    allow_fencing: bool = False

    def decide(self, transaction: Transaction) -> str:
        node = transaction.node(self.node_id)
        if self.allow_fencing:
            require_level(transaction, REVIEW_LEVEL, "a cordon with --allow-fencing")
            if node.maintenance is not None:
                raise StateConflict(
                    f"a maintenance run is updating node {node.name!r}, and decides on its "
                    "fencing: wait for it to finish"
                )
        reason = _with_start_ban(node, self.reason) if self.cordoned else self.reason
        if node.maintenance is not None and node.maintenance.cordon_reason is not None:
            if not self.cordoned:
                uncordon_marked(transaction, node, self.by)
                return node.id
            transaction.put(node := with_later_cordon(node, reason, hands_off=self.hands_off))
        verb = "cordoned" if self.cordoned else "uncordoned"
        adds_hands_off = self.cordoned and self.hands_off and not node.hands_off
        if adds_hands_off:
            require_level(transaction, HARDWARE_LEVEL, "a cordon with --hands-off")
        hands_off = (self.hands_off or node.hands_off) and not self.allow_fencing
        is_so = node.cordoned is self.cordoned and (
            not self.cordoned or hands_off is node.hands_off
        )
        if is_so and (not self.cordoned or reason in ("", node.cordon_reason)):
            return node.id
        for operation in transaction.operations_on(node.id):
            if not self.cordoned and isinstance(operation.saga, DrainJournal):
                raise StateConflict(
                    f"{operation.id} is draining node {node.name!r}: wait for it to finish, or "
                    f"cancel it (novacron op cancel {operation.id})"
                )
            if not self.cordoned and isinstance(
                operation.saga, PowerTestJournal | WatchdogTestJournal
            ):
                raise StateConflict(
                    f"{operation.id} is power-cycling node {node.name!r} for a test: wait for it "
                    "to finish"
                )
            is_fencing = isinstance(saga := operation.saga, PoolFenceJournal) and not saga.is_over
            if not self.cordoned and is_fencing and operation.phase in ("evacuate", "reset"):
                raise StateConflict(
                    f"{operation.id} is fencing node {node.name!r}, which has lost a shared pool: "
                    f"wait for it, or stop it (novacron node cordon --hands-off {node.name})"
                )
        if not self.cordoned and node.watchdog and node.watchdog.test_boot == node.boot_id != "":
            raise StateConflict(
                f"the watchdog of node {node.name!r} has expired in a test, and may still reset "
                f"it: reboot the node, or repeat the test (novacron node watchdog test {node.name})"
            )
        transaction.audit(f"node.{verb}", node.id, self.by)
        put_cordon(
            transaction,
            node,
            self.by,
            cordoned=self.cordoned,
            reason=reason or (node.cordon_reason if self.cordoned else ""),
            hands_off=hands_off,
        )
        return node.id


class RemoveNode(Struct, frozen=True, kw_only=True, tag="remove_node"):
    """Deletes the record of an empty node, and revokes its certificates. Returns its id.

    Raises NotFound; StateConflict while the node has, or may have, anything of a VM, or the only
    files of a volume.
    """

    node_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        node = transaction.node(self.node_id)
        left = [vm.name for vm in transaction.vms_on(node.id)]
        if left and node.is_off:
            raise StateConflict(
                f"node {node.name!r} is off and still has data of {named('VMs', left)}: if it "
                "never returns, remove it along with that data (novacron node rm --lost "
                f"{node.name})"
            )
        if left:
            raise StateConflict(
                f"node {node.name!r} still has {named('VMs', left)}: drain it first (novacron "
                f"node drain {node.name})"
            )
        if operations := transaction.operations_on(node.id):
            raise StateConflict(
                f"{operations[0].id} is still running on node {node.name!r}: wait for it to finish"
            )
        if must_tell(transaction.cluster(), node) and not node.recovery.gone:
            raise StateConflict(
                f"node {node.name!r} has not reported its VMs since the restore: wait until it "
                f"has, or confirm that it is off (novacron node confirm-off {node.name})"
            )
        if not node.is_off and (waiting := _with_last_copies(transaction, node)):
            raise StateConflict(
                f"the standby copies on node {node.name!r} may be the only remaining data of "
                f"{named('VMs', waiting)}, whose own nodes are unreachable or cannot start them: "
                "wait for those nodes, or start the VMs from the copies (novacron standby start)"
            )
        reassign_volumes(transaction, node, self.by)
        transaction.event("node.removed", node.id, self.by, name=node.name)
        transaction.audit("node.removed", node.id, self.by)
        # Before the deletion: ending the node's session looks it up by its name.
        revoke_certificates(transaction, node.name, "removed")
        transaction.delete(Node, node.id)
        note_node_removed(transaction)
        forget_share(transaction, node.id)
        forget_hardware(transaction, node.id)
        return node.id


def _with_last_copies(transaction: Transaction, node: Node) -> list[str]:
    """Return the names of the VMs of which a node has copies, and whose own disks may be lost."""
    series = (each for each in transaction.all_of(StandbySeries) if each.node == node.id)
    vms = (transaction.find(Vm, each.vm) for each in series if each.copies)
    return sorted(
        vm.name
        for vm in vms
        if vm is not None and (own := transaction.find(Node, vm.status.node or "")) is not None
        if own.state is not NodeState.READY or vm.status.failed_on
    )


def _recorded(
    transaction: Transaction, node: Node, reported: tuple[ReportedFault, ...]
) -> tuple[NodeFault, ...]:
    """Return reported faults with the times of their first reports."""
    since = {fault.kind: fault.since for fault in node.faults}
    return tuple(
        NodeFault(kind=each.kind, why=each.why, since=since.get(each.kind, transaction.now))
        for each in reported
    )


def _emit_fault_events(transaction: Transaction, before: Node, after: Node, by: Author) -> None:
    """Write an event when a node becomes unable to run guests, and when it is able again."""
    if bool(before.faults) == bool(after.faults):
        return
    kind = "node.cannot_run_guests" if after.faults else "node.runs_guests_again"
    why = "; ".join(fault.why for fault in after.faults)
    transaction.event(kind, after.id, by, name=after.name, **({"reason": why} if why else {}))


def _emit_stall_events(transaction: Transaction, node: Node, reported: Inventory) -> None:
    """Write an event when a node's guests begin to wait for a pool, and when it works again."""
    before = {} if node.inventory is None else node.inventory.stalled_pools
    by = Author(f"agent:{node.name}")
    for pool, cause in reported.stalled_pools.items():
        if before.get(pool) != cause:
            reason = f"pool {pool} is {cause}"
            transaction.event(
                "node.pool_failed", node.id, by, name=node.name, pool=pool, reason=reason
            )
    # An agent that has restarted has probed no pool yet, but reports those that it cannot use.
    for pool in sorted(before.keys() - reported.stalled_pools.keys() - reported.pool_faults.keys()):
        transaction.event("node.pool_recovered", node.id, by, name=node.name, pool=pool)


def put_cordon(
    transaction: Transaction,
    node: Node,
    by: Author,
    *,
    cordoned: bool,
    reason: str,
    hands_off: bool = False,
) -> None:
    """Write a node's cordon, and the event about it."""
    verb = "cordoned" if cordoned else "uncordoned"
    transaction.event(f"node.{verb}", node.id, by, name=node.name, reason=reason)
    if cordoned:
        node = _cordoned(transaction, node, by, reason, hands_off=hands_off)
    else:
        node = replace(node, cordoned=False, cordon_reason="", cordoned_by="", hands_off=False)
    transaction.put(replace(node, updated_at=transaction.now))


def _cordoned(
    transaction: Transaction, node: Node, by: Author, reason: str, *, hands_off: bool
) -> Node:
    """Return a node with a cordon. Only another reason gives an existing one a new author."""
    reason = _with_start_ban(node, reason)
    is_new = not node.cordoned or reason != node.cordon_reason
    if is_new and has_level(transaction, REVIEW_LEVEL):
        node = replace(node, cordoned_by=by.principal)
    return replace(node, cordoned=True, cordon_reason=reason, hands_off=hands_off)


def _with_start_ban(node: Node, reason: str) -> str:
    """Return a cordon's new reason with the old one's ban on starts: only an uncordon lifts it."""
    is_banned = node.cordoned and UPDATE_FOUND in node.cordon_reason
    is_dropped = is_banned and reason and UPDATE_FOUND not in reason
    return f"{reason}; {UPDATE_FOUND}" if is_dropped else reason
