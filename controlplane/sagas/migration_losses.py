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
            f"node {destination.name} never returns, and the VM's paused guest on {source.name} "
            "must not continue, since its shared disks may have changed: end it there (virsh "
            f"destroy {vm.domain_name}), and the VM starts again from its disks"
        )
    return (
        f"node {destination.name} went off while the VM was migrating there, and may have its "
        f"newest data: switch {destination.name} on again, and the VM goes on where that data is; "
        "if that node never returns, give that data up (novacron node rm --lost "
        f"{destination.name})"
    )


def node_lost(node: Node, consequence: str) -> Problem:
    return problem("node_lost", f"node {node.name!r} was lost during the migration: {consequence}")
