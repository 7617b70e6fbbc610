"""Says what a migration makes of a node that is proven off, and tells the user. Pure."""

from __future__ import annotations

from controlplane.sagas.migration_outcome import DestinationWrites
from shared.derived.problems import problem
from shared.derived.vm_properties import arrives_paused
from shared.journals.migration import EndState, MigrationClaim
from shared.model import Node, Problem, Vm


def destination_writes(
    vm: Vm, claim: MigrationClaim, source: EndState, *, lost: bool
) -> DestinationWrites:
    """Return what a destination that is off may have of the guest; ``lost``: it never returns.

    The definition of an adopted VM is on its nodes only, so it counts like a disk.
    """
    adopted = vm.adoption is not None
    if arrives_paused(vm.spec) and not (adopted and source is EndState.ABSENT):
        return DestinationWrites.NONE
    if not claim.copied and not adopted:
        return DestinationWrites.SHARED
    if not lost:
        return DestinationWrites.LOCAL
    # Where all disks were copied, the source's own ones are as its paused guest left them.
    as_left = len(claim.copied) == len(vm.spec.disks) and not adopted
    return DestinationWrites.NONE if as_left else DestinationWrites.GONE


def reason_to_wait(vm: Vm, source: Node, destination: Node) -> str:
    """Return why a migration waits for a destination that is off, and what helps."""
    if destination.lost:
        return (
            f"node {destination.name} is permanently lost, and the VM's paused guest on "
            f"{source.name} must not resume, since its shared disks may have changed: stop it "
            f"there (virsh destroy {vm.domain_name}), and the VM starts again from its disks"
        )
    return (
        f"node {destination.name} went down while the VM was migrating there, and may have its "
        f"newest data: power {destination.name} on again, and the VM continues on the node with "
        "that data; if the node is permanently lost, discard that data (novacron node rm --lost "
        f"{destination.name})"
    )


def node_lost(node: Node, consequence: str) -> Problem:
    return problem("node_lost", f"node {node.name!r} was lost during the migration: {consequence}")
