"""Records what the leader sees of OVN. Nothing that OVN is told depends on these fields."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.conditions import with_condition, without_condition
from controlplane.commands.operations import put_vm
from controlplane.commands.transaction import Author, Transaction
from shared.derived.vm_properties import CONNECTED, FILTERED, OVERLAY_RULES_PENDING, condition
from shared.model import Attempt, Condition, Node, Vm
from shared.parts.ovn import OvnService, OvnState

_LEADER = Author("leader")


class NoteOvnService(Struct, frozen=True, kw_only=True):
    """Records whether the leader serves; ``state`` is None without an overlay network."""

    state: OvnState | None
    replica: str
    release: str
    why: str

    def differs_from(self, known: OvnService | None) -> bool:
        if known is None or self.state is None:
            return (known is None) != (self.state is None)
        seen = self.state, self.replica, self.release, self.why
        return seen != (known.state, known.replica, known.release, known.why)

    def decide(self, transaction: Transaction) -> None:
        cluster = transaction.cluster()
        if cluster is None or not self.differs_from(cluster.ovn):
            return
        known, service = cluster.ovn, None
        if self.state is not None:
            since = transaction.now
            if known is not None and OvnState.SERVING not in (known.state, self.state):
                since = known.since
            service = OvnService(
                state=self.state,
                replica=self.replica,
                release=self.release,
                why=self.why,
                since=since,
            )
        transaction.put(replace(cluster, ovn=service))
        state = "" if self.state is None else self.state.value
        transaction.event(
            "cluster.ovn_changed", cluster.id, _LEADER, state=state, replica=self.replica
        )


class NoteOvnNode(Struct, frozen=True, kw_only=True):
    """Records whether a node is behind with the changes of overlay networks."""

    node_id: str
    is_behind: bool

    def decide(self, transaction: Transaction) -> None:
        node = transaction.find(Node, self.node_id)
        if node is None or self.is_behind == (node.ovn_behind_since is not None):
            return
        since = transaction.now if self.is_behind else None
        transaction.put(replace(node, ovn_behind_since=since, updated_at=transaction.now))
        transaction.event("node.ovn_changed", node.id, _LEADER, behind=self.is_behind)


class NoteConnection(Struct, frozen=True, kw_only=True):
    """Says why a VM's NICs are not connected, or removes that condition without a ``reason``.

    It does nothing unless the VM still has the ``attempt`` that was checked.
    """

    vm_id: str
    attempt: Attempt | None
    reason: str = ""
    message: str = ""

    def decide(self, transaction: Transaction) -> None:
        vm = transaction.find(Vm, self.vm_id)
        if vm is None or vm.status.attempt != self.attempt:
            return
        status, known = without_condition(vm.status, CONNECTED), condition(vm, CONNECTED)
        if self.reason:
            noted = Condition(
                type=CONNECTED,
                status=False,
                reason=self.reason,
                message=self.message,
                since=transaction.now if known is None else known.since,
            )
            status = with_condition(status, noted)
        if status != vm.status:
            put_vm(transaction, replace(vm, status=status))


class NoteFilter(Struct, frozen=True, kw_only=True):
    """Says why a VM's overlay NICs have outdated rules, or removes that without a ``message``.

    It does nothing unless the VM still has the ``attempt`` that was checked, and keeps a condition
    that is about a NIC on a bridge.
    """

    vm_id: str
    attempt: Attempt | None
    message: str

    def decide(self, transaction: Transaction) -> None:
        vm = transaction.find(Vm, self.vm_id)
        if vm is None or vm.status.attempt != self.attempt:
            return
        status, known = without_condition(vm.status, FILTERED), condition(vm, FILTERED)
        if known is not None and known.reason != OVERLAY_RULES_PENDING:
            return
        if self.message:
            noted = Condition(
                type=FILTERED,
                status=False,
                reason=OVERLAY_RULES_PENDING,
                message=self.message,
                since=transaction.now if known is None else known.since,
            )
            status = with_condition(status, noted)
        if status != vm.status:
            put_vm(transaction, replace(vm, status=status))
