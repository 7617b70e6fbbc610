"""Describes backups of VMs, with their vaults, targets and plans."""

from shared.catalog.alert_rule import MINUTE_S, AlertRule
from shared.catalog.entries import (
    CLUSTER_ADMINS,
    CLUSTER_OPERATORS,
    CLUSTER_VIEWERS,
    VIEWERS,
    Audited,
    Figure,
    Kind,
    Page,
    Problem,
    Resource,
    Routine,
)
from shared.records.backups import BackupPlan, BackupTarget, Vault

_OUTLIER = ("vm_name", "backup", "read_mib", "usual_mib")

ENTRIES = (
    Resource("vault", Vault, read=CLUSTER_VIEWERS, write=CLUSTER_ADMINS, can_change=False),
    Page("/backups", of="vault"),
    Routine("vault.joined", "has joined", console="joined the cluster"),
    Problem("vault.unusable", "is unusable", console="cannot be used", cause="detail"),
    Routine("vault.usable", "is usable", console="can be used again"),
    Audited("vault", "join"),
    Resource("backup-target", BackupTarget, read=VIEWERS, write=CLUSTER_ADMINS, can_change=False),
    Page("/backups", of="backup-target"),
    Routine("backup_target.adopted", "was adopted", console="was adopted with its backups"),
    Problem("backup_target.unusable", "is unusable", console="cannot be used", cause="detail"),
    Routine("backup_target.usable", "is usable", console="can be used again"),
    Audited("backup_target", "adopt"),
    Resource("backup-plan", BackupPlan, read=CLUSTER_VIEWERS, write=CLUSTER_OPERATORS),
    Page("/backups", of="backup-plan"),
    Kind("backup", has_tenant=True),
    Page("/backups", of="backup"),
    Routine("backup.deleted", "was deleted"),
    Problem("backup.check_failed", "could not be verified", cause="detail"),
    Problem("backup.damaged", "is damaged", cause="detail"),
    Routine("backup.verified", "was verified"),
    Problem("backup.unusual", "is unusual", cause="detail"),
    Routine("backup.accepted", "was accepted"),
    Audited("backup", "accept delete verify"),
    Routine("vm.backed_up", "was backed up"),
    Problem("vm.backup_failed", "was not backed up", cause="detail"),
    Routine("vm.restore_requested", "has a restore request",
            console="will be restored from a backup"),
    Routine("vm.restored", "was restored", console="was restored from a backup"),
    Routine("volume.restore_requested", "has a restore request",
            console="will be restored from a backup"),
    Routine("volume.restored", "was restored", console="was restored from a backup"),
    Audited("vm", "backup restore"),
    Audited("volume", "restore"),
    Figure("novacron_unusual_backup_added_mebibytes", _OUTLIER,
           "Data added by a VM's first unusual backup in a target, until it is accepted."),
    AlertRule(
        name="backup_anomaly",
        figure="novacron_unusual_backup_added_mebibytes",
        by=_OUTLIER,
        summary="Unusual backup {backup} of VM {vm_name}: {read_mib} MiB read, {value} MiB added "
        "(usually {usual_mib})",
    ),
    Figure("novacron_vms_without_backup", ("plan",),
           "VMs that have had no good backup for longer than their plan allows."),
    AlertRule(
        name="vms_not_backed_up",
        figure="novacron_vms_without_backup",
        by=("plan",),
        # The plan says how long a VM may be without a backup.
        for_s=5 * MINUTE_S,
        summary="VMs with an overdue backup in plan {plan}: {value}",
    ),
)  # fmt: skip
