"""Reports what needs a person at clouds, as findings and as metrics for the alerts."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from functools import partial

from controlplane.commands.operations import ADOPT
from controlplane.features.clouds.billing import NOT_INCLUDED, instance_of
from controlplane.features.clouds.services.calls import billing_now
from controlplane.features.clouds.services.clouds import limit_views
from controlplane.services.context import Context, Principal, read_permission
from controlplane.services.issue import NAME, Issue
from controlplane.services.schemas.finding_views import FindingCode, FindingVerdict
from controlplane.telemetry.health import Rows
from shared.model import Vm
from shared.providers.port import IMAGE_TYPE, TAG, ResourceType
from shared.records.clouds import LIMIT_WARNING_PERCENT, Cloud

DELETION_LIMIT = timedelta(hours=1)


def _is_stuck(context: Context, vm: Vm) -> bool:
    deletion = context.state.newest_operation_on(vm.id) if vm.deleting else None
    return deletion is not None and context.clock.now() - deletion.created_at >= DELETION_LIMIT


def check_clouds(context: Context, principal: Principal) -> Iterator[Issue]:
    if read_permission(Cloud) not in principal.permissions:
        return
    for stored in context.state.all_of(Cloud):
        if principal.sees_cell:
            yield from _of_cloud(context, stored.record)
        yield from _of_tenants(context, principal, stored.record)


def _of_cloud(context: Context, cloud: Cloud) -> Iterator[Issue]:
    issue, status = partial(Issue, kind="cloud", id=cloud.id, name=cloud.name), cloud.status
    if status.problem:
        yield issue(
            code=FindingCode.CLOUD_UNREACHABLE,
            detail=f"{status.summary}: {status.problem}",
            remedy="NovaCron retries by itself; see docs/runbooks/cloud-unreachable.md",
            since=status.problem_since,
        )
    if cloud.read_only:
        yield issue(
            code=FindingCode.CLOUD_READ_ONLY,
            detail="is read-only, so its VMs cannot be changed",
            remedy=f"unless this is a drill: novacron cloud set {NAME} --read-only off",
        )
    for creation in cloud.unconfirmed:
        yield issue(
            code=FindingCode.CLOUD_CREATION_UNCONFIRMED,
            detail=f"may have up to {creation.instances} unrecorded instances from unanswered "
            f"attempts to create VM {creation.holding.name}, with the tag {TAG}={creation.tag}",
            remedy="delete those that are no VM's at the provider, then: novacron cloud set "
            f"{NAME} --clear-unconfirmed {creation.holding.id}",
            since=creation.since,
        )
    billing = billing_now(context)
    for orphan in status.orphans:
        kind = ResourceType(orphan.kind)
        price = billing.resource_price(cloud.name, kind, orphan.type, orphan.size_gib)
        adopt = f"adopt it (novacron cloud adopt {NAME} {orphan.id}), or "
        noun = IMAGE_TYPE if orphan.type == IMAGE_TYPE else kind
        yield issue(
            code=FindingCode.CLOUD_ORPHAN,
            detail=f"{noun} {orphan.id} has this cluster's tag but no VM, and costs "
            f"{billing.monthly(price)} ({NOT_INCLUDED})",
            remedy=f"{adopt * (kind is ResourceType.INSTANCE)}delete it at the provider",
        )
    for artifact in cloud.artifacts:
        if artifact.problem:
            cost = billing.monthly(billing.artifact_price(cloud.name, artifact))
            yield issue(
                code=FindingCode.CLOUD_ORPHAN,
                detail=f"{artifact.kind.value} {artifact.id} is no longer needed and costs up to "
                f"{cost}, but its deletion has failed: {artifact.problem}",
                remedy="NovaCron retries: correct the cause, or delete it at the provider",
            )


def _of_tenants(context: Context, principal: Principal, cloud: Cloud) -> Iterator[Issue]:
    for use in limit_views(context, cloud):
        is_seen = principal.sees_cell or principal.scope.shows(use.tenant)
        if is_seen and use.percent >= LIMIT_WARNING_PERCENT:
            yield Issue(
                code=FindingCode.CLOUD_LIMIT_USED,
                kind="tenant",
                id=use.tenant,
                name=use.tenant_name,
                detail=f"needs most or all of its monthly limit at cloud {cloud.name}",
                own=f": {use.percent} % of {use.limit}, if all its VMs there run",
                remedy="delete VMs there, or have the limit raised; no VM is stopped for money",
            )
    for vm in context.state.vms_at(cloud.id):
        if not principal.scope.shows(vm.tenant):
            continue
        issue = partial(Issue, kind="vm", id=vm.id, name=vm.name)
        if instance_of(vm).runs_against_hold:
            yield issue(
                code=FindingCode.IMPORT_OLD_GUEST_RUNS,
                detail=f"was started at cloud {cloud.name}, although its original was freed",
                remedy=f"novacron vm shutdown {NAME}",
                verdict=FindingVerdict.FAILED,
            )
        if _is_stuck(context, vm):
            yield issue(
                code=FindingCode.CLOUD_DELETION_STUCK,
                detail=f"cloud {cloud.name} has not confirmed its deletion, so it may still cost",
                remedy="see docs/runbooks/cloud-deletion-stuck.md",
            )
        elif vm.status.fault is not None and not vm.deleting:
            operation = context.state.newest_operation_on(vm.id)
            if operation is None or operation.kind != ADOPT:
                detail, remedy = vm.status.fault.detail, f"novacron vm show {NAME}"
                yield issue(code=FindingCode.CLOUD_VM_FAULT, detail=detail, remedy=remedy)


def cloud_figures(context: Context) -> dict[str, Rows]:
    clouds, state = [stored.record for stored in context.state.all_of(Cloud)], context.state
    return {
        "novacron_cloud_unreachable": {(c.name,): int(bool(c.status.problem)) for c in clouds},
        "novacron_cloud_limit_used_percent": {
            (cloud.name, use.tenant_name): use.percent
            for cloud in clouds
            for use in limit_views(context, cloud)
        },
        "novacron_cloud_creations_unconfirmed": {(c.name,): len(c.unconfirmed) for c in clouds},
        "novacron_cloud_deletions_stuck": {
            (cloud.name,): sum(_is_stuck(context, vm) for vm in state.vms_at(cloud.id))
            for cloud in clouds
        },
    }
