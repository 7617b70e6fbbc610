"""Words the remedy for a failed check of a self-test. Pure."""

from __future__ import annotations

from controlplane.features.selftest.sagas import steps as codes
from shared.journals.selftests import CheckKind, SelftestCase, SelftestCheck
from shared.messages.queries import MigrationNetworkDown

_LOGS = "read the logs on {node} (journalctl -u novacron-agent -u libvirtd)"
_BUG = "report it as a bug, with the output of novacron cluster selftest --show last -o json"
_VAULT = (
    "check backup target {destination} (novacron backup target ls), and that {node} reaches its "
    "vault on TCP port 8446"
)
_MOVE = f"check that pool {{destination}} has free space and that QEMU can write to it; {_LOGS}"
_REFUSED_MIGRATION = (
    "remove the cause above; live migration needs the same CPU model, certificates for QEMU and "
    "free capacity on {node} and {destination} (novacron doctor)"
)

_BY_CODE = {
    codes.NODE_UNUSABLE: "run novacron-agent doctor on {node}",
    codes.POOL_UNUSABLE: (
        "check pool {pool} on {node} with df and mount, or with ceph status; an NFS export needs "
        "no_root_squash"
    ),
    codes.DISK_ERROR: "check the storage of pool {pool} on {node} (dmesg, df, ceph status)",
    codes.DISK_CHECKSUM: (
        f"data was lost or changed: do not use this operation with pool {{pool}}, check the "
        f"storage, and {_BUG}"
    ),
    codes.MEMORY_CHECKSUM: (
        f"the guest was restarted or its memory damaged: do not use this operation, and {_BUG}"
    ),
    codes.VM_CHANGED: (
        "repeat the test while the node is not being drained and its VMs are not being changed; "
        f"otherwise {_LOGS}"
    ),
    MigrationNetworkDown.code: (
        "check the interfaces with the migration addresses of {node} and {destination} (ip "
        "address), and the VLAN, MTU and firewall of every switch port between them"
    ),
    "cancelled": "a user cancelled the check's operation: repeat the test",
    "superseded": "a user changed the test VM: repeat the test",
}
_BY_KIND = {
    CheckKind.START: f"run novacron-agent doctor on {{node}}, and {_LOGS}",
    CheckKind.CONSOLE: f"check that {{node}} reaches every replica on TCP port 8444, and {_LOGS}",
    CheckKind.SNAPSHOT: f"check that pool {{pool}} has free space, and {_LOGS}",
    CheckKind.MERGE: _LOGS,
    CheckKind.BACKUP: _VAULT,
    CheckKind.MOVE_DISK: _MOVE,
    CheckKind.MOVE_BACK: _MOVE,
    CheckKind.MIGRATE: (
        "allow TCP ports 8445 and 49152 to 49215 from {node} to {destination} in every firewall "
        f"between them; if they are open, {_LOGS} and on {{destination}}"
    ),
    CheckKind.RESTORE: _VAULT,
    CheckKind.DELETE: f"the VM is deleted as soon as its node can do it; {_LOGS}",
}


def remedy_for(case: SelftestCase, check: SelftestCheck) -> str:
    """Return what an operator can do about a failed check."""
    if check.kind is CheckKind.MIGRATE and check.code in ("unschedulable", "migration_blocked"):
        text = _REFUSED_MIGRATION
    elif check.kind is CheckKind.START and "Permission denied" in check.detail:
        text = _BY_CODE[codes.POOL_UNUSABLE]  # An export has changed since the agent tried it.
    else:
        text = _BY_CODE.get(check.code) or _BY_KIND.get(check.kind, _LOGS)
    return text.format(node=case.node, pool=case.pool, destination=check.destination)
