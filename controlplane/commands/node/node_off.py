"""Records that a node is off, and lets its VMs go to other nodes.

One write on the node's record ends all attempts of the boot that is over; the reconciler
``lost_vms.py`` then releases the VMs one by one. Silence alone never leads here: it takes a
person's word, a power device that has reported the node as off, or its watchdog's partners.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.conditions import with_condition
from controlplane.commands.deleted.freed_volumes import without_stranded_volumes
from controlplane.commands.operations import put_vm
from controlplane.commands.restored import check_recovered, must_tell
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import STORAGE_LEVEL, has_level
from controlplane.commands.vm.migrations import with_log_on
from shared.derived.snapshot_memory import memory_to_delete
from shared.derived.unpinned_vms import abandoned_disks
from shared.derived.vm_properties import PLACED, attempt_generation, may_run_elsewhere
from shared.errors import StateConflict
from shared.journals.migration import Leftover
from shared.model import AttemptState, Condition, Node, NodeState, Vm, VmStatus
from shared.parts.node_power import NodeOff, OffProof, as_off

NodeCheck = Callable[[Transaction, Vm, str], None]


class ConfirmOff(Struct, frozen=True, kw_only=True, tag="confirm_off"):
    """Records an operator's confirmation that an unreachable node is off. Returns the node's id.

    A machine that was refused the node's name may then connect. Raises NotFound, StateConflict
    while the node's agent is connected.
    """

    node_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        node = transaction.node(self.node_id)
        if node.is_off:
            if node.other_machine is not None:
                transaction.audit("node.confirm_off", node.id, self.by)
                transaction.put(replace(node, other_machine=None, updated_at=transaction.now))
            return node.id
        if node.state is NodeState.READY:
            raise StateConflict(
                f"node {node.name!r} is connected, so it is not off: to take it out of service, "
                f"drain it (novacron node drain {node.name})"
            )
        transaction.audit("node.confirm_off", node.id, self.by)
        record_off(transaction, replace(node, other_machine=None), OffProof.PERSON, self.by)
        return node.id


def record_off(transaction: Transaction, node: Node, proof: OffProof, by: Author) -> None:
    """Write that a node is off; every attempt of its last boot is over from then on."""
    recovery = replace(
        node.recovery, vms=tuple(replace(vm, is_running=False) for vm in node.recovery.vms)
    )
    waits = any(vm.status.unproven is not None for vm in transaction.vms_on(node.id))
    if waits or must_tell(transaction.cluster(), node):
        recovery = replace(recovery, gone=True)
        transaction.event("node.declared_gone", node.id, by, name=node.name)
    transaction.event(
        "node.off", node.id, by, name=node.name, boot_id=node.boot_id, proof=proof.value
    )
    transaction.put(
        replace(
            node,
            boot_id=as_off(node.boot_id),
            off=NodeOff(at=transaction.now, by=by.principal, proof=proof),
            recovery=recovery,
            updated_at=transaction.now,
        )
    )
    cluster = transaction.cluster()
    if cluster is not None and has_level(transaction, STORAGE_LEVEL):
        # The node's own record forgets the loss when the node returns or is removed.
        transaction.put(replace(cluster, node_lost_at=transaction.now))


class RebindLostVm(Struct, frozen=True, kw_only=True):
    """Binds a VM of a node that is off to another one, which has confirmed the VM's disks.

    What is left on the old node counts as files only: the proof says that no guest runs there. It
    is deleted if the node returns. Raises NotFound, StateConflict when the VM or a node has changed
    since the decision.
    """

    vm_id: str
    node_id: str
    new_node_id: str
    by: Author
    check: NodeCheck

    def decide(self, transaction: Transaction) -> None:
        vm, node = transaction.vm(self.vm_id), transaction.node(self.node_id)
        if not node.is_off:
            raise StateConflict(f"{node.name!r} is back")
        check_rebind(transaction, vm, node)
        self.check(transaction, vm, self.new_node_id)
        new_node = transaction.node(self.new_node_id)
        vm = without_stranded_volumes(transaction, vm, node)
        status = bound_elsewhere(
            transaction, vm, node, new_node, abandoned_disks(vm, node, new_node)
        )
        transaction.event(
            "vm.node_lost",
            vm.id,
            self.by,
            tenant=vm.tenant,
            node=node.id,
            node_name=node.name,
            new_node=new_node.id,
            new_node_name=new_node.name,
        )
        put_vm(transaction, replace(vm, status=status))


def check_rebind(transaction: Transaction, vm: Vm, node: Node) -> None:
    """Raise StateConflict unless a VM is bound to a node, and runs neither there nor elsewhere."""
    attempt = vm.status.attempt
    bound = vm.adoption is not None or vm.status.migration is not None
    if vm.status.node != node.id or vm.deleting or bound:
        raise StateConflict(f"{vm.name!r} is no longer waiting for {node.name!r}")
    if attempt is not None and attempt.state is not AttemptState.ENDED:
        raise StateConflict(f"the last attempt to run {vm.name!r} has not ended yet")
    if may_run_elsewhere(vm):
        raise StateConflict(f"{vm.name!r} may still be running on another node")
    check_recovered(transaction, vm)


def bound_elsewhere(
    transaction: Transaction, vm: Vm, node: Node, new_node: Node, deleted: tuple[str, ...]
) -> VmStatus:
    """Return the status of a VM that leaves a node, which has to remove the domain and the disks
    ``deleted``. Unless the node is off, the VM starts only after it has reported that.
    """
    generation = attempt_generation(vm)
    left = Leftover(
        node=node.id,
        generation=generation,
        disks=deleted,
        memory=memory_to_delete(vm.disks, node.shared_pools),
        empty=node.is_off,
    )
    status = replace(
        with_log_on(vm.status, node.id, new_node.id),
        node=new_node.id,
        attempt=None,
        leftovers=(*vm.status.leftovers, left),
        rests_on=new_node.id,
        fault=None,
    )
    return with_condition(status, Condition(type=PLACED, status=True, since=transaction.now))
