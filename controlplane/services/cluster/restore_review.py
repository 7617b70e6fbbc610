"""Lists what automation will stop or delete after a restore, and confirms that it may."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from datetime import datetime, timedelta

from msgspec.structs import replace

from controlplane.commands.guard.holds import ConfirmRestore
from controlplane.commands.tpm_pruning import needed_ids
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.extensions import Extensions
from controlplane.services.revisions import epoch_of
from controlplane.services.schemas.restore_review import (
    PendingAction,
    RestoreConfirmation,
    RestoreReview,
    pending_for_cluster,
)
from controlplane.services.scope import needs
from controlplane.services.vm.vm_recovery import unrecorded_vms
from shared.errors import NotFound
from shared.model import Vm
from shared.records.identity import Tenant
from shared.records.tpm import SavedFirmware

# About 2 MB of JSON, and more than a person reads.
ACTIONS_MAX = 10_000
# Actions collected before other tasks run.
ACTIONS_AT_ONCE = 200


@needs(Permission.CLUSTER_READ, Permission.NODES_READ, Permission.VMS_READ)
async def get_restore_review(context: Context, principal: Principal) -> RestoreReview:
    """Return what the confirmation of the last restore allows. Raises Forbidden, NotFound."""
    state, cluster = context.state, context.state.cluster()
    if cluster is None or cluster.restored is None:
        raise NotFound("the cluster was never restored, so there is nothing to review")
    restored = cluster.restored
    actions = await _pending_actions(context) if restored.awaits_review else []
    actions.sort(key=lambda action: (action.at is not None, action.at))
    shown = (_with_tenant_name(context, action) for action in actions[:ACTIONS_MAX])
    return RestoreReview(
        epoch=cluster.epoch,
        backup_at=restored.backup_at,
        restored_at=restored.at,
        recovering=restored.recovering,
        awaits_review=restored.awaits_review,
        actions=tuple(sorted(shown, key=lambda action: (action.tenant, action.vm_name))),
        actions_total=len(actions),
        unrecorded=tuple(unrecorded_vms(state)),
    )


@needs(
    Permission.CLUSTER_WRITE, Permission.CLUSTER_READ, Permission.NODES_READ, Permission.VMS_READ
)
async def confirm_restore(
    context: Context, principal: Principal, order: RestoreConfirmation
) -> RestoreReview:
    """Let automation stop and delete again, and return the review. Does nothing the second time.

    Raises Forbidden, StateConflict, and what committing raises.
    """
    epoch = epoch_of(context.state) if order.epoch is None else order.epoch
    await context.execute(ConfirmRestore(epoch=epoch, by=principal.author))
    return await get_restore_review(context, principal)


async def _pending_actions(context: Context) -> list[PendingAction]:
    now, actions = context.clock.now(), list[PendingAction]()
    for source in (_old_audit_records, _unused_tpm_states, *context.ports[Extensions].pending):
        for action in source(context, now):
            is_due = action.at is not None and action.at <= now
            actions.append(replace(action, at=None) if is_due else action)
            if len(actions) % ACTIONS_AT_ONCE == 0:
                await asyncio.sleep(0)
        await asyncio.sleep(0)
    return actions


def _old_audit_records(context: Context, now: datetime) -> Iterator[PendingAction]:
    cluster = context.state.cluster()
    if cluster and now - cluster.created_at > timedelta(days=cluster.audit.keep_days):
        action = f"delete audit records that are older than {cluster.audit.keep_days} days"
        yield pending_for_cluster(action, "raise the cluster setting audit.keep_days")


def _unused_tpm_states(context: Context, now: datetime) -> Iterator[PendingAction]:
    state, by_vm = context.state, dict[str, set[str]]()
    for stored in state.all_of(SavedFirmware):
        by_vm.setdefault(stored.record.vm, set()).add(stored.record.id)
    for vm_id, saved_ids in by_vm.items():
        if unused := saved_ids - needed_ids(state, vm_id, now):
            vm = state.find(Vm, vm_id)
            yield PendingAction(
                vm=vm_id,
                vm_name=vm_id if vm is None else vm.name,
                tenant="" if vm is None else vm.tenant,
                action=f"delete earlier TPM states that nothing refers to: {len(unused)}",
                by="leader",
            )


def _with_tenant_name(context: Context, action: PendingAction) -> PendingAction:
    tenant = context.state.find(Tenant, action.tenant)
    return action if tenant is None else replace(action, tenant=tenant.name)
