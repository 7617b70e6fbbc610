"""Registers vaults, backup targets and plans, backups and restores."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable
from datetime import datetime

from controlplane.cluster_backup.take import take
from controlplane.feature import Feature, TermSetup
from controlplane.features.backups.checks import check_backups, check_overdue_backups
from controlplane.features.backups.reconcilers.archived_files import (
    BackUpAuditArchive,
    BackUpLedger,
)
from controlplane.features.backups.reconcilers.backup_index import DropLostIndexes
from controlplane.features.backups.reconcilers.backup_plans import BackUpByPlans, VerifyByPlans
from controlplane.features.backups.reconcilers.backup_retention import DeleteSurplusBackups
from controlplane.features.backups.reconcilers.own_backups import BackUpControlPlane, OwnBackup
from controlplane.features.backups.reconcilers.replaced_disks import ForgetReplaced
from controlplane.features.backups.reconcilers.vaults import WatchVaults
from controlplane.features.backups.routes import backups, targets
from controlplane.features.backups.sagas.backup import BACKING_UP
from controlplane.features.backups.sagas.recover import RECOVERING
from controlplane.features.backups.sagas.restore import RESTORING, RESTORING_VOLUME
from controlplane.features.backups.sagas.verify import VERIFYING
from controlplane.features.backups.services.backup_plans import BACKUP_PLANS
from controlplane.features.backups.services.backup_requests import plan_backup, start_backup
from controlplane.features.backups.services.backup_summary import get_backup_summary
from controlplane.features.backups.services.backup_targets import BACKUP_TARGETS
from controlplane.features.backups.services.pending import pending_actions
from controlplane.features.backups.services.relations import relations_of
from controlplane.features.backups.services.vaults import VAULTS
from controlplane.ports.ledger import LedgerReader
from controlplane.ports.registry import Ports
from controlplane.services.context import Context, Principal
from controlplane.services.extensions import Checks
from controlplane.services.issue import Issue
from controlplane.services.operation_starts import VmBackups
from shared.records.backups import BackupPlan, BackupSeries, BackupTarget, Vault
from shared.records.cluster import Cluster


async def _check_overdue(context: Context, principal: Principal, _: bool) -> Iterable[Issue]:
    if not any(context.state.all_of(BackupPlan)):
        return ()
    return check_overdue_backups(await get_backup_summary(context, principal))


def _defaults(ports: Ports) -> None:
    ports[VmBackups] = VmBackups(start_backup, plan_backup)


def _on_term(setup: TermSetup) -> None:
    term, settings, resources = setup.term, setup.replica.settings, setup.replica.resources

    def back_up_control_plane(cluster: Cluster, now: datetime) -> AsyncGenerator[bytes]:
        ledger_files = term.ports[LedgerReader].recent_files
        return take(
            resources.store, resources.history, cluster, settings.version, now, ledger_files
        )

    setup.run_periodically(ForgetReplaced(term))
    setup.run_once_used(
        (Vault, BackupTarget, BackupPlan, BackupSeries),
        DropLostIndexes(term),
        WatchVaults(term),
        BackUpByPlans(term),
        VerifyByPlans(term),
        DeleteSurplusBackups(term),
        BackUpAuditArchive(term, resources.history),
        BackUpLedger(term, term.ports[LedgerReader]),
        BackUpControlPlane(term, OwnBackup(back_up_control_plane, settings.keys_file)).run,
    )


FEATURE = Feature(
    name="backups",
    kinds=(VAULTS, BACKUP_TARGETS, BACKUP_PLANS),
    routes=(*targets.ROUTES, *backups.ROUTES),
    sagas=(BACKING_UP, RESTORING, RESTORING_VOLUME, VERIFYING, RECOVERING),
    checks=Checks(
        cluster=lambda context, now: check_backups(context.state, now), tenant=_check_overdue
    ),
    relations=relations_of,
    pending=pending_actions,
    defaults=_defaults,
    on_term=_on_term,
)
