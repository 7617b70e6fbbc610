"""Checks routers, load balancers and the addresses that routers close to tenants."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

from controlplane.commands.upgrade import REVIEW_LEVEL, has_level
from controlplane.features.routers.services.routers import NO_GATEWAY, router_problem
from controlplane.services.context import Context, Principal, read_permission
from controlplane.services.issue import NAME, Issue, some
from controlplane.services.schemas.finding_views import FindingCode, FindingVerdict
from controlplane.state.cluster_state import ClusterState
from shared.model import DEFAULT_TENANT
from shared.records.network.routers import PROTECTED_HOSTS, LoadBalancer, ProtectedHosts, Router
from shared.records.networks import Network


def check_routers(context: Context, _: datetime) -> Iterator[Issue]:
    state = context.state
    for stored in state.all_of(Router):
        if router_problem(state, router := stored.record) == NO_GATEWAY:
            yield Issue(
                code=FindingCode.ROUTER_NO_GATEWAY,
                kind="router",
                id=router.id,
                name=router.name,
                detail=f"passes no outside traffic: {NO_GATEWAY}",
                remedy="repair an uplink, or give another node one (agent_uplinks)",
                verdict=FindingVerdict.FAILED,
            )
    if has_level(state, REVIEW_LEVEL):
        yield from _nothing_closed(state)
    hosts = state.find(ProtectedHosts, PROTECTED_HOSTS)
    if hosts is not None and hosts.unresolved:
        yield Issue(
            code=FindingCode.ROUTER_HOSTS_UNRESOLVED,
            name="routers",
            detail=f"may let tenants reach {some(hosts.unresolved)}: DNS lookups fail",
            remedy="repair DNS on the replicas, or configure these machines by their addresses",
        )


def _nothing_closed(state: ClusterState) -> Iterator[Issue]:
    routers = (stored.record for stored in state.all_of(Router))
    for network_id in sorted({each.outside for each in routers if each.tenant != DEFAULT_TENANT}):
        network = state.find(Network, network_id)
        if network is not None and network.outside is not None and not network.outside.closed:
            yield Issue(
                code=FindingCode.NETWORK_NOTHING_CLOSED,
                kind="network",
                id=network.id,
                name=network.name,
                detail="tenants reach all of the physical network, except the cluster's machines",
                remedy=f"close what is not for them: novacron network set {NAME} --closed SUBNET",
            )


def check_balancers(context: Context, principal: Principal) -> Iterator[Issue]:
    if read_permission(LoadBalancer) not in principal.permissions:
        return
    for stored in context.state.all_of(LoadBalancer):
        balancer = stored.record
        if principal.scope.shows(balancer.tenant) and not all(balancer.health.values()):
            is_down = not any(balancer.health.values())
            yield Issue(
                code=FindingCode.BACKENDS_FAILING,
                kind="load-balancer",
                id=balancer.id,
                name=balancer.name,
                detail=f"{'all' if is_down else 'some'} backends fail the health check",
                remedy=f"see novacron load-balancer show {NAME}",
                verdict=FindingVerdict.FAILED if is_down else FindingVerdict.WARNING,
            )
