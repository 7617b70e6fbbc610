"""Finds what endangers backups: unusable vaults and targets, plans with one copy. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta

from controlplane.features.backups.commands.backups import INCOMPLETE
from controlplane.features.backups.services.backup_summary import BackupLack, BackupSummary
from controlplane.services.issue import NAME, NAMES_MAX, Issue, counted, minute
from controlplane.services.schemas.finding_views import FindingCode, FindingVerdict
from controlplane.state.cluster_state import ClusterState
from shared.model import Node
from shared.parts.cluster.buckets import CheckResult
from shared.parts.schedules import known_zone
from shared.records.backups import BackupPlan, BackupSeries, BackupTarget, Vault
from shared.text.addresses import host_and_port

# Nothing renews a vault's certificate: somebody has to find the time for it.
CERTIFICATE_WARNING = timedelta(days=60)
# A vault compares each day.
COMPARISON_LIMIT = timedelta(hours=50)
FINDINGS_SHOWN = timedelta(days=7)


def check_backups(state: ClusterState, now: datetime) -> Iterator[Issue]:
    for vault in state.all_of(Vault):
        yield from _vault(vault.record, now)
    for target in state.all_of(BackupTarget):
        yield from _target(target.record)
        yield from _copy(target.record, now)
        yield from _shared_disk(state, target.record)
    yield from _incomplete(state)
    for plan in state.all_of(BackupPlan):
        if plan.record.paused:
            continue
        zone = plan.record.schedule.timezone
        if known_zone(zone) is None:
            yield Issue(
                code=FindingCode.BACKUP_TIME_ZONE,
                kind="backup-plan",
                id=plan.record.id,
                name=plan.record.name,
                detail="uses UTC: the replicas do not recognize its time zone",
                own=f" {zone}",
                remedy=f"novacron backup plan set {NAME} --timezone ZONE",
                verdict=FindingVerdict.FAILED,
            )
        if len(plan.record.targets) == 1:
            yield Issue(
                code=FindingCode.BACKUP_ONE_TARGET,
                kind="backup-plan",
                id=plan.record.id,
                name=plan.record.name,
                detail="keeps all backups in one place: add a second target",
                remedy="novacron backup plan set " + NAME + " --target FIRST --target SECOND",
            )


def check_overdue_backups(summary: BackupSummary) -> Iterator[Issue]:
    if not summary.overdue:
        return
    names = [item.vm_name for item in summary.items if item.lack is BackupLack.OVERDUE][:NAMES_MAX]
    more = f" and {summary.overdue - len(names)} more" if summary.overdue > len(names) else ""
    yield Issue(
        code=FindingCode.VM_BACKUP_OVERDUE,
        name="backups",
        detail=f"overdue for {counted(summary.overdue, 'VM')}: {', '.join(names)}{more}",
        remedy="novacron backup run VM; see docs/runbooks/vms-not-backed-up.md",
        verdict=FindingVerdict.FAILED,
    )


def _vault(vault: Vault, now: datetime) -> Iterator[Issue]:
    if vault.problem:
        yield Issue(
            code=FindingCode.VAULT_UNUSABLE,
            kind="vault",
            id=vault.id,
            name=vault.name,
            detail=f"cannot run backups: {vault.problem}",
            remedy="novacron-vault doctor, on that machine",
            verdict=FindingVerdict.FAILED,
        )
    ends_at = vault.expires_at
    if ends_at is None or ends_at > now + CERTIFICATE_WARNING:
        return
    is_over = ends_at <= now
    yield Issue(
        code=FindingCode.VAULT_CERTIFICATE_EXPIRES,
        kind="vault",
        id=vault.id,
        name=vault.name,
        detail="the certificate has expired" if is_over else "the certificate expires soon",
        own=f" at {minute(ends_at)}" if is_over else f", at {minute(ends_at)}",
        remedy=f"novacron backup vault join-token {NAME}, then novacron-vault join there",
        verdict=FindingVerdict.FAILED if is_over else FindingVerdict.WARNING,
    )


def _incomplete(state: ClusterState) -> Iterator[Issue]:
    """Yield the VMs whose last backup lacks disks."""
    lacks = {
        stored.record.vm: failure
        for stored in state.all_of(BackupSeries)
        if (failure := stored.record.failure) is not None and failure.code == INCOMPLETE
    }
    for vm_id, failure in lacks.items():
        if (stored := state.vms.get(vm_id)) is not None:
            yield Issue(
                code=FindingCode.BACKUP_INCOMPLETE,
                kind="vm",
                id=vm_id,
                name=stored.record.name,
                detail="its last backup is incomplete",
                own=f": {failure.detail}",
                remedy=(
                    f"follow the advice about the disk in novacron vm show {NAME}, then back up "
                    "the VM"
                ),
                verdict=FindingVerdict.FAILED,
                since=failure.at,
            )


def _shared_disk(state: ClusterState, target: BackupTarget) -> Iterator[Issue]:
    """Yield a target that one failed disk would or might destroy together with VMs."""
    vault = state.find(Vault, target.vault)
    if vault is None or target.problem or target.url.startswith("ssh://"):
        return
    pools = [
        pool
        for stored in state.nodes.values()
        if stored.record.inventory is not None and _is_same_machine(vault, stored.record)
        for pool in stored.record.inventory.pools
    ]
    shared = [
        f"{disk} (pool {pool.name})"
        for pool in pools
        for disk in pool.disks or ()
        if disk in (target.disks or ())
    ]
    if shared:
        yield Issue(
            code=FindingCode.BACKUP_SAME_DISK,
            kind="backup-target",
            id=target.id,
            name=target.name,
            detail="is on the same disk as VMs, so one disk failure destroys both",
            own=f": {', '.join(shared)}",
            remedy="move the backups to another disk or host; see docs/backup.md",
        )
    elif any(target.disks is None or pool.disks is None for pool in pools):
        yield Issue(
            code=FindingCode.BACKUP_DISK_UNKNOWN,
            kind="backup-target",
            id=target.id,
            name=target.name,
            detail="may be on the same disk as VMs: its disks or those of a pool are unknown",
            remedy="a new target is checked within a minute; otherwise compare with lsblk",
        )


def _copy(target: BackupTarget, now: datetime) -> Iterator[Issue]:
    """Yield what endangers a target's copy in a bucket."""
    if (copy := target.copy) is None:
        return

    def issue(code: FindingCode, detail: str, own: list[str], remedy: str, fails: bool) -> Issue:
        return Issue(
            code=code,
            kind="backup-target",
            id=target.id,
            name=target.name,
            detail=detail,
            own=f": {'; '.join(own)}",
            remedy=remedy,
            verdict=FindingVerdict.FAILED if fails else FindingVerdict.WARNING,
        )

    def checks(verdict: CheckResult) -> list[str]:
        return [it.detail or it.check for it in copy.protection if it.verdict is verdict]

    runbook = "see docs/runbooks/backup-copy-overdue.md"
    settings = "compare the bucket's settings and policy with docs/off-site.md"
    if problems := list(copy.problems):
        yield issue(FindingCode.BACKUP_COPY_FAILING, "its copy fails", problems, runbook, True)
    if failed := checks(CheckResult.FAILED):
        code, fails = FindingCode.BACKUP_COPY_UNPROTECTED, not copy.allow_unprotected
        yield issue(code, "its bucket is not protected", failed, settings, fails)
    if unknown := checks(CheckResult.UNKNOWN):
        code = FindingCode.BACKUP_COPY_PROTECTION_UNKNOWN
        yield issue(code, "its bucket's protection is unknown", unknown, settings, False)
    recent = [
        f"{minute(it.at)}: {it.detail}" for it in copy.findings if it.at > now - FINDINGS_SHOWN
    ]
    if recent:
        code, remedy = FindingCode.BACKUP_COPY_REPAIRED, "find out who else writes to the bucket"
        yield issue(code, "its copy was damaged", recent[-NAMES_MAX:], remedy, False)
    if (copy.compared_at or copy.since) < now - COMPARISON_LIMIT:
        code = FindingCode.BACKUP_COPY_NOT_COMPARED
        last = (
            f"the last was at {minute(copy.compared_at)}" if copy.compared_at else "none was made"
        )
        yield issue(code, "the daily comparison of its copy is overdue", [last], runbook, False)


def _is_same_machine(vault: Vault, node: Node) -> bool:
    host = host_and_port(vault.address)[0]
    return vault.name == node.name or host.lower() == node.address.lower()


def _target(target: BackupTarget) -> Iterator[Issue]:
    if target.problem:
        yield Issue(
            code=FindingCode.BACKUP_TARGET_UNUSABLE,
            kind="backup-target",
            id=target.id,
            name=target.name,
            detail=f"does not accept backups: {target.problem}",
            remedy=f"novacron backup target show {NAME}",
            verdict=FindingVerdict.FAILED,
        )
