"""Finds present and coming problems of the cluster, or of a tenant's VMs, with their remedies."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime
from weakref import WeakKeyDictionary

from msgspec.structs import replace

from controlplane.commands.identity.key_expiry import KeyEnd, near_ends
from controlplane.commands.upgrade import REVIEW_LEVEL, has_level
from controlplane.rules.masks import PlacementRules
from controlplane.services.checks.control_plane import (
    check_control_plane,
    check_replica_certificates,
)
from controlplane.services.checks.hardware import check_hardware
from controlplane.services.checks.key_expiry import check_key_ends
from controlplane.services.checks.networks import check_tags
from controlplane.services.checks.nodes import (
    check_admissions,
    check_clocks,
    check_cpu_models,
    check_machines,
    check_nodes,
)
from controlplane.services.checks.operations import check_operation
from controlplane.services.checks.placement_rules import check_placement_rules
from controlplane.services.checks.pools import check_pools
from controlplane.services.checks.proxies import check_keys_at_proxies, check_untrusted_proxies
from controlplane.services.checks.vms import check_vm, has_taps, is_as_wanted
from controlplane.services.cluster.cluster import show_cluster
from controlplane.services.cluster.settings import SettingsView, get_settings
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.extensions import Extensions
from controlplane.services.history.failed_operations import failed_operations
from controlplane.services.issue import Issue, counted, findings_of, some, worst_first
from controlplane.services.placement.headroom import headroom_now
from controlplane.services.schemas.finding_views import FindingCode, FindingList, FindingVerdict
from controlplane.services.scope import needs, owners_seen
from controlplane.services.ttl_cache import TtlCache
from controlplane.services.vms_and_nodes import VmAndNode, vms_and_nodes
from controlplane.state.cluster_state import ClusterState
from controlplane.state.record_kinds import RESOURCES
from shared.derived.vm_properties import is_deleted
from shared.errors import Unavailable
from shared.model import DEFAULT_TENANT, AttemptState, Record, Vm
from shared.parts.placement_policies import SpareNodes
from shared.records.identity import Tenant

# Short, so that a fixed problem disappears on the next refresh.
CACHE_TTL_S = 3.0
# Callers with all three see findings about the cluster.
CELL = frozenset({Permission.CLUSTER_READ, Permission.NODES_READ, Permission.METRICS_READ})
# The kinds of records, by the word that issues have for them.
_KINDS: dict[str, type[Record]] = {"vm": Vm, **{word: kind for kind, word in RESOURCES.items()}}

_recent: WeakKeyDictionary[ClusterState, TtlCache[FindingList]] = WeakKeyDictionary()
_recent_ends: WeakKeyDictionary[ClusterState, TtlCache[list[KeyEnd]]] = WeakKeyDictionary()


@needs(Permission.VMS_READ)
async def list_findings(context: Context, principal: Principal) -> FindingList:
    """Return what is wrong or soon will be, and what is well; the worst first.

    Users of a tenant get the findings of its VMs and its budget only, its administrators also those
    of its webhooks. Everybody gets those of their own API keys, and of those that they may delete.
    Raises Forbidden, Unavailable.
    """
    shared = await _of_scope(context, principal)

    async def find_ends() -> list[KeyEnd]:
        return near_ends(context.state, context.clock.now())

    recent = _recent_ends.setdefault(context.state, TtlCache(CACHE_TTL_S))
    ends = await recent.get(context.clock, None, find_ends)
    own = findings_of(check_key_ends(context, principal, ends, context.clock.now()))
    own += findings_of(check_keys_at_proxies(context, principal))
    names = _tenant_names(context.state, principal)
    for checks in context.ports[Extensions].checks:
        if checks.caller is not None:
            issues = checks.caller(context, principal)
            own += findings_of(_with_tenants(context.state, issues, names))
    return FindingList(at=shared.at, items=worst_first((*shared.items, *own)))


async def _of_scope(context: Context, principal: Principal) -> FindingList:
    """Return the findings cached for all callers with the same view: none is user-specific."""
    scope = principal.scope
    sees_cell = principal.permissions >= CELL
    sees_operations = Permission.OPERATIONS_READ in principal.permissions
    recent = _recent.setdefault(context.state, TtlCache(CACHE_TTL_S))

    async def make() -> FindingList:
        issues = await _cell(context, principal) if sees_cell else []
        if sees_operations:
            issues += await _operations(context, principal)
        for checks in context.ports[Extensions].checks:
            if checks.tenant is not None:
                issues += await checks.tenant(context, principal, sees_cell)
        now, vms = context.clock.now(), vms_and_nodes(context.state, scope)
        names = _tenant_names(context.state, principal)
        named = list(_with_tenants(context.state, issues, names))
        knows_taps = has_level(context.state, REVIEW_LEVEL)
        of_vms = _check_vms(vms, now, names, sees_nodes=sees_cell, knows_taps=knows_taps)
        # In a storm, each of thousands of VMs has a problem.
        found = await context.offload(lambda: findings_of((*named, *of_vms)))
        return FindingList(at=now, items=found)

    key = (scope.every or scope.tenant, sees_cell, sees_operations)
    return await recent.get(context.clock, key, make)


def _tenant_names(state: ClusterState, principal: Principal) -> dict[str, str]:
    """Return the tenants' names by id; none if the findings are those of a single tenant."""
    if not principal.scope.every:
        return {}
    names = {DEFAULT_TENANT: DEFAULT_TENANT}
    names |= {stored.record.id: stored.record.name for stored in state.all_of(Tenant)}
    return names if len(names) > 1 else {}


def _with_tenants(
    state: ClusterState, issues: Iterable[Issue], names: Mapping[str, str]
) -> Iterator[Issue]:
    for issue in issues:
        kind = _KINDS.get(issue.kind) if names else None
        record = None if kind is None else state.find(kind, issue.id)
        name = names.get(getattr(record, "tenant", ""))
        yield issue if name is None else replace(issue, tenant_name=name)


def _check_vms(
    vms: Iterable[VmAndNode],
    now: datetime,
    names: Mapping[str, str],
    *,
    sees_nodes: bool,
    knows_taps: bool,
) -> Iterator[Issue]:
    count = well = unchecked = 0
    for vm, node in vms:
        if is_deleted(vm):
            continue
        found = list(check_vm(vm, node, now, sees_nodes=sees_nodes))
        for issue in found:
            yield replace(issue, tenant_name=names.get(vm.tenant, ""))
        count += 1
        if not found and is_as_wanted(vm, node):
            if knows_taps or not has_taps(vm):
                well += 1
            else:
                unchecked += 1
    if well or unchecked:
        detail = f"{well} of {count} {'is' if well == 1 else 'are'} in the desired state"
        if unchecked:
            detail += (
                f"; the bridged NICs of {counted(unchecked, 'running VM')} are not checked until "
                "the upgrade is finalized"
            )
        yield Issue(code=FindingCode.VMS, name="VMs", detail=detail, verdict=FindingVerdict.WELL)


async def _operations(context: Context, principal: Principal) -> list[Issue]:
    try:
        failed = await failed_operations(context)
    except Unavailable as error:
        return [
            Issue(
                code=FindingCode.HISTORY_UNAVAILABLE,
                name=f"history of replica {context.replica}",
                detail=str(error) if principal.sees_cell else "this replica cannot read it",
                remedy="other replicas still have theirs",
            )
        ]
    last = list(failed.unrepeated(owners_seen(principal), context.clock.now()))
    issues = [check_operation(context.state, operation) for operation in last]
    if principal.permissions >= CELL:
        for checks in context.ports[Extensions].checks:
            if checks.failures is not None:
                issues += checks.failures(context, last)
    return [issue for issue in issues if issue is not None]


async def _cell(context: Context, principal: Principal) -> list[Issue]:
    state = context.state
    cluster = await show_cluster(context, principal)
    settings = await get_settings(context, principal)
    latest = await context.figures.latest(list(state.nodes))
    now = context.clock.now()
    nodes = [stored.record for stored in state.nodes.values()]
    admissions = (stored.record for stored in state.admissions.values())
    versions = {replica.version for replica in cluster.replicas}
    rules, vms = PlacementRules(state), [stored.record for stored in state.vms.values()]
    return [
        *await context.offload(lambda: list(check_placement_rules(rules, vms))),
        *check_control_plane(cluster),
        *check_replica_certificates(context.replicas(), now),
        *check_untrusted_proxies(context),
        *_of_features(context, now),
        *check_nodes(state, versions),
        *check_machines(nodes, now),
        *check_hardware(state),
        *check_pools(state, nodes),
        *check_tags(state),
        *check_cpu_models(settings, has_guests=any(map(_has_own_guest, vms))),
        *_restarts(settings),
        *await _losses(context, principal),
        *check_admissions(admissions, {node.name: node.id for node in nodes}, now),
        *check_clocks(nodes, latest, now),
    ]


def _has_own_guest(vm: Vm) -> bool:
    """Return whether a guest runs whose CPU model NovaCron has chosen."""
    attempt = vm.status.attempt
    return vm.adoption is None and attempt is not None and attempt.state is AttemptState.RUNNING


def _of_features(context: Context, now: datetime) -> Iterator[Issue]:
    for checks in context.ports[Extensions].checks:
        if checks.cluster is not None:
            yield from checks.cluster(context, now)


async def _losses(context: Context, principal: Principal) -> list[Issue]:
    """Return the nodes whose VMs would not fit elsewhere, unless ``spare_nodes`` is off."""
    if context.scheduler.spare_nodes is SpareNodes.OFF:
        return []
    headroom = await headroom_now(context, principal.scope.tenant)
    lacking = ((each, sum(vm.lacks_room for vm in each.stranded)) for each in headroom.losses)
    return [
        Issue(
            code=FindingCode.NO_SPARE_NODE,
            kind="node",
            id=loss.node.id,
            name=loss.node.name,
            detail="after a node failure, the other nodes could not restart all VMs",
            own=f": {counted(count, 'VM')} could not restart",
            remedy="add a node, or stop VMs: see novacron capacity show",
        )
        for loss, count in lacking
        if count
    ]


def _restarts(settings: SettingsView) -> Iterable[Issue]:
    """Yield the VMs that would get a better CPU by a restart."""
    if not settings.restart_count:
        return
    shown = some(f"{restart.name} ({restart.gains})" for restart in settings.restarts)
    yield Issue(
        code=FindingCode.VMS_TO_RESTART,
        name="VMs to restart",
        detail=shown,
        remedy="stop and start them (a reboot is not enough); until then they run unchanged",
    )
