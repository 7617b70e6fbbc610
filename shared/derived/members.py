"""Derives from the record of a VM group's member how it is checked and whether it serves."""

from __future__ import annotations

from shared.derived.vm_properties import addresses_of, is_told_to_stop
from shared.model import AttemptState, ObservedPower, Power, Vm
from shared.parts.attachments import bare_address
from shared.parts.membership import CheckKind, Health, Probe


def checked_address(vm: Vm) -> str:
    """Return the address at which a node checks a member; empty if it has none.

    Only an address that NovaCron chose counts. With one from a user or a guest, a tenant could
    make the node connect to any machine.
    """
    for nic, port in zip(vm.spec.nics, vm.ports, strict=False):
        if port.ovn is None and port.address is not None and nic.address is None:
            return bare_address(port.address)
    return ""


def serving_address(vm: Vm) -> str:
    """Return a member's address for load balancers; empty while it has none."""
    return checked_address(vm) or next(iter(addresses_of(vm)), "")


def probe_of(vm: Vm) -> Probe | None:
    """Return the check that a VM's node makes; None if it makes none."""
    if vm.member is None or vm.member.check.kind is CheckKind.LOAD_BALANCER:
        return None
    check = vm.member.check
    if check.kind is CheckKind.AGENT:
        return Probe(check=check)
    address = checked_address(vm)
    return Probe(check=check, address=address) if address else None


def is_ready(vm: Vm) -> bool:
    """Return whether a member runs, is meant to, and passed its last check."""
    attempt = vm.status.attempt
    return (
        vm.member is not None
        and vm.member.health is Health.READY
        and attempt is not None
        and attempt.state is AttemptState.RUNNING
        and vm.status.power_seen is ObservedPower.RUNNING
        and vm.spec.power is Power.RUNNING
        and not vm.deleting
        and not is_told_to_stop(vm)
    )


def is_being_restored(vm: Vm) -> bool:
    # A guest that runs from its backup no longer has the claim of a restore.
    return bool(vm.disks.lazy) or (vm.status.backup is not None and vm.status.backup.restores)


def is_leaving(vm: Vm) -> bool:
    """Return whether a VM's group is removing it."""
    return vm.member is not None and vm.member.removal is not None
