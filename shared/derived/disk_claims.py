"""Says why a claim on a VM's disks keeps a request from being carried out. Pure."""

from __future__ import annotations

from shared.derived.vm_properties import is_arriving, transit_hold
from shared.model import Vm


def incomplete_disks(vm: Vm) -> str:
    """Return why a VM's disks will never be completed; empty if that is not so."""
    if vm.status.backup is None or vm.status.backup.operation:
        return ""
    return (
        "its disks may be incomplete, since the control plane was lost while they were created: "
        "unless its node has yet to report, delete the VM, and repeat its restore or clone"
    )


def backup_tie(vm: Vm) -> str:
    """Return which backup, restore, clone or move holds a VM's disks; empty if none does."""
    claim = vm.status.backup
    if claim is None or is_arriving(vm):
        return "" if claim is None else transit_hold(vm)
    return incomplete_disks(vm) or (
        f"{claim.operation} {claim.verb} its disks: wait for it to finish, or cancel it (novacron "
        f"op cancel {claim.operation})"
    )
