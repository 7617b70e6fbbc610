"""Describes moves of VMs and backups to clouds."""

from shared.catalog.entries import Audited, Problem, Routine

ENTRIES = (
    Routine("vm.moved_to_cloud", "was moved to a cloud, and is held"),
    Routine("vm.returned", "was freed after its move to a cloud"),
    Problem("vm.old_guest_runs", "is running at its cloud, although its original was freed"),
    Audited("vm", "cloud_migrate cloud_return confirm_off"),
    Audited("backup", "cloud_restore"),
)
