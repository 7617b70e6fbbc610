"""Finds keys that are unavailable, lack a backup or wait for destruction, and files in clear."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta
from functools import partial

from controlplane.commands.record_view import RecordView
from controlplane.commands.resources.disk_keys import is_confirmed
from controlplane.features.encryption.commands.keys import blockers
from controlplane.features.encryption.commands.users import users_of
from controlplane.features.encryption.services.keys import is_backed_up, tenant_name
from controlplane.features.encryption.services.uses import running_with, vms_of
from controlplane.services.context import Context, Principal
from controlplane.services.issue import NAME, Issue, minute, some
from controlplane.services.schemas.finding_views import FindingCode, FindingVerdict
from controlplane.state.cluster_state import ClusterState
from shared.derived.key_uses import present_key
from shared.derived.vm_properties import condition
from shared.parts.encryption.disk_keys import ENCRYPTED
from shared.records.encryption.tenant_keys import ServerState, TenantKey

# The leader tries a destruction that is due every minute.
OVERDUE_AFTER = timedelta(minutes=5)


def check_backups(context: Context, now: datetime) -> Iterator[Issue]:
    state = context.state
    for key in _live(state):
        if not is_backed_up(state, key):
            is_used = next(users_of(RecordView(state), key), None) is not None
            yield _about(state, key)(
                code=FindingCode.KEY_NOT_BACKED_UP,
                detail="no backup of the control plane has its key as it is stored now"
                + (", and disks depend on it" if is_used else ""),
                remedy="novacron cluster backup FILE, or create a backup plan",
                verdict=FindingVerdict.FAILED if is_used else FindingVerdict.WARNING,
                since=key.updated_at,
            )


async def check_keys(context: Context, principal: Principal, sees_nodes: bool) -> list[Issue]:
    state, issues = context.state, list[Issue]()
    keys = [key for key in _live(state) if principal.scope.shows(key.tenant)]
    for key in keys:
        issues += (*_of_server(state, key), *_of_destruction(state, key, context.clock.now()))
    for vm in (
        vm for tenant in sorted({key.tenant for key in keys}) for vm in vms_of(state, tenant)
    ):
        if (differs := condition(vm, ENCRYPTED)) is not None:
            issue = Issue(
                code=FindingCode.DISK_ENCRYPTION_DIFFERS,
                kind="vm",
                id=vm.id,
                name=vm.name,
                detail=differs.message,
                remedy="see docs/encryption.md#a-file-is-in-clear",
                verdict=FindingVerdict.FAILED,
                since=differs.since,
            )
            issues.append(issue)
    return issues


def _of_server(state: ClusterState, key: TenantKey) -> Iterator[Issue]:
    status, issue = key.status, partial(_about(state, key), since=key.status.since)
    if status.state is ServerState.REFUSED:
        running = running_with(state, key)
        yield issue(
            code=FindingCode.KEY_REFUSED,
            detail=f"its encrypted VMs cannot start, since the key server refuses: {status.reason}",
            own=f"; still running: {some(running)}" if running else "",
            remedy=f"allow the token again, or novacron tenant key set {NAME} --token-file FILE; "
            "to complete a revocation, stop the running VMs",
            verdict=FindingVerdict.FAILED,
        )
    elif status.state is ServerState.UNREACHABLE:
        effect = "within 10 minutes, " if status.is_cached else ""
        yield issue(
            code=FindingCode.KEY_SERVER_UNREACHABLE,
            detail=f"{effect}starts and HA restarts of its encrypted VMs wait: {status.reason}",
            remedy="start or unseal the key server",
            verdict=FindingVerdict.WARNING if status.is_cached else FindingVerdict.FAILED,
        )


def _of_destruction(state: ClusterState, key: TenantKey, now: datetime) -> Iterator[Issue]:
    if key.destruction is None:
        return
    issue, cancel = _about(state, key), f"novacron tenant key restore {NAME}"
    if not is_confirmed(state.cluster(), key):
        yield issue(
            code=FindingCode.KEY_DESTRUCTION_WAITS,
            detail="its key was to be destroyed in the restored backup, and no disk can be created",
            remedy=f"confirm with novacron tenant key destroy {NAME}, or cancel with {cancel}",
        )
    elif key.destruction.at + OVERDUE_AFTER < now:
        why = next(blockers(RecordView(state), key), "automation is on hold")
        yield issue(
            code=FindingCode.KEY_DESTRUCTION_WAITS,
            detail=f"its key was due for destruction at {minute(key.destruction.at)}, but {why}",
            remedy=f"remove the cause, or cancel with {cancel}",
        )


def _live(state: ClusterState) -> list[TenantKey]:
    keys = (stored.record for stored in state.all_of(TenantKey))
    return [key for key in keys if key.destroyed_at is None]


def _about(state: ClusterState, key: TenantKey) -> partial[Issue]:
    name = tenant_name(state, key) if present_key(_live(state), key.tenant) is key else key.id
    return partial(Issue, kind="tenant", id=key.tenant, name=name)
