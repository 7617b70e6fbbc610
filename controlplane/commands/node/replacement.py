"""Refuses another machine the name of a node on which guests may still run.

A node's new boot ID proves that the guests of its last boot have ended, but only if it comes from
the same machine. Name, address, certificate and the agent's state are all in a copy of the node's
disks, so only the hardware identity proves that.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.restored import must_tell
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import FIRST_RELEASES, REVIEW_LEVEL, has_level
from shared.derived.problems import named
from shared.derived.vm_properties import is_moving
from shared.errors import Conflict
from shared.model import AttemptState, Node, Vm
from shared.parts.machines import MachineEvidence, MachineIdentity, OtherMachine, is_same_hardware
from shared.parts.node_power import OffProof
from shared.version import release_of

# Reasons to doubt that a machine is a node's; each is followed by the node's name.
NO_STATE = "has neither the boot ID nor the agent's state of"
OTHER_HARDWARE = "has another firmware UUID or other NICs than"
NO_IDENTITY = "has no hardware identity (firmware UUID, permanent MAC addresses) to compare with"
UNKNOWN_HARDWARE = "is not known to have the hardware of"
IDENTICAL = "cannot be told from a clone with the firmware UUID and MAC addresses of"
RETURNED = "kept running while another machine connected as"
# A refused machine retries every few seconds; its record is rewritten this often.
SEEN_AGAIN_AFTER = timedelta(minutes=1)


class RecordOtherMachine(Struct, frozen=True, kw_only=True):
    """Records that a machine was refused a node's name, once the upgrade is finalized.

    ``concurrent``: the node's own machine has been sending messages since the first refusal.
    """

    name: str
    address: str
    boot_id: str
    identity: MachineIdentity | None
    running_guests: int
    concurrent: bool

    def decide(self, transaction: Transaction) -> None:
        node = transaction.node_by_name(self.name)
        if node is None or node.last_boot_id == self.boot_id:
            return
        if not has_level(transaction, REVIEW_LEVEL):
            return
        other = OtherMachine(
            address=self.address,
            boot_id=self.boot_id,
            identity=self.identity,
            running_guests=self.running_guests,
            identical=self.concurrent and _are_same(node.machine, self.identity),
            since=transaction.now,
            seen_at=transaction.now,
        )
        if (changed := with_other_machine(transaction, node, other)) != node:
            transaction.put(replace(changed, updated_at=transaction.now))


def with_other_machine(transaction: Transaction, node: Node, other: OtherMachine) -> Node:
    """Return a node with a sighting of another machine; the first one gets an event."""
    known = node.other_machine
    if known is not None and known.identical:
        other = replace(other, identical=True)
    if known is None or not known.is_recent(transaction.now):
        by = Author("leader")
        transaction.event("node.duplicate", node.id, by, name=node.name, address=other.address)
        return replace(node, other_machine=other)
    is_fresh = abs(transaction.now - known.seen_at) < SEEN_AGAIN_AFTER
    if is_fresh and other.identical == known.identical and known.boot_id != node.last_boot_id:
        return node
    return replace(node, other_machine=replace(other, since=known.since))


def doubt_about(
    transaction: Transaction, node: Node, boot_id: str, machine: MachineEvidence | None
) -> str:
    """Return why a boot may be on another machine than the node's last one; empty if it is not.

    ``machine`` is None for an agent of 0.7, which is believed.
    """
    if machine is None or boot_id == node.last_boot_id:
        return ""
    if has_returned(transaction, node, boot_id, machine):
        return RETURNED
    if node.other_machine is not None and node.other_machine.identical:
        return IDENTICAL
    if node.machine is not None and not node.machine.is_empty and not machine.identity.is_empty:
        return "" if is_same_hardware(node.machine, machine.identity) else OTHER_HARDWARE
    # No identity is recorded before an upgrade is finalized, nor in backups from that time.
    if node.last_boot_id in machine.earlier_boots:
        return ""
    if must_tell(transaction.cluster(), node):
        # The backup's boot may be long past, but the agent's state has not changed machines.
        is_believed = node.machine is None and bool(machine.last_session)
    else:
        version = "" if node.inventory is None else node.inventory.versions.agent
        is_believed = release_of(version) < FIRST_RELEASES[REVIEW_LEVEL]
    if is_believed:
        return ""
    return NO_IDENTITY if machine.identity.is_empty else UNKNOWN_HARDWARE


def has_returned(
    transaction: Transaction, node: Node, boot_id: str, machine: MachineEvidence | None
) -> bool:
    """Return whether a boot was the node's before its last one, which proves two machines.

    After a restore, the recorded boot may be the older one.
    """
    return (
        machine is not None
        and machine.last_session == boot_id != node.last_boot_id
        and node.last_boot_id not in machine.earlier_boots
        and not must_tell(transaction.cluster(), node)
    )


def check_not_spared(node: Node, boot_id: str) -> None:
    """Raise Conflict for a refused machine that has outlived the node's fencing.

    Fencing powers the node's own machine on again, and the copy's disks may be older.
    """
    other, off = node.other_machine, node.off
    if other and off and other.boot_id == boot_id and off.proof is not OffProof.PERSON:
        raise Conflict(
            f"node {node.name!r} was fenced, and its own machine is expected back: if this machine "
            f"replaces it, keep the old one off, and confirm that (novacron node confirm-off "
            f"{node.name})"
        )


def check_replacement(transaction: Transaction, node: Node, doubt: str) -> None:
    """Raise Conflict unless it is proven that no guest runs on a node's last known machine."""
    if node.is_off:
        return
    names = [vm.name for vm in transaction.vms_on(node.id) if _may_run_on(vm, node)]
    if names:
        risk = f"may still run {named('VMs', names)}, which would then run twice"
    elif must_tell(transaction.cluster(), node) and not node.recovery.gone:
        risk = "has not reported its VMs since the restore, and they could run twice"
    else:
        return
    raise Conflict(
        f"this machine {doubt} node {node.name!r}, and that node {risk}: power the old machine "
        f"off, and confirm that (novacron node confirm-off {node.name})"
    )


def has_state_of(
    transaction: Transaction, node: Node, boot_id: str, generations: Mapping[str, int]
) -> bool:
    """Return whether a machine may enrol as a node; ``generations`` are its used ones, by VM id.

    A certificate ends no attempt: the machine's hardware is judged when its agent connects.
    """
    if boot_id and boot_id == node.boot_id:
        return True
    return any(
        (attempt.node, attempt.generation) == (node.id, generations.get(vm.id))
        for vm in transaction.vms_on(node.id)
        if vm.status.node == node.id and (attempt := vm.status.attempt) is not None
    )


def _are_same(one: MachineIdentity | None, other: MachineIdentity | None) -> bool:
    return one is not None and other is not None and is_same_hardware(one, other)


def _may_run_on(vm: Vm, node: Node) -> bool:
    status, attempt = vm.status, vm.status.attempt
    if status.unproven is not None or is_moving(vm):
        return True
    if any(left.node == node.id and not left.empty for left in status.leftovers):
        return True
    return (
        attempt is not None
        and attempt.state is not AttemptState.ENDED
        and (attempt.node, attempt.boot_id) == (node.id, node.boot_id)
    )
