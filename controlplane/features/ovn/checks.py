"""Checks what carries overlay networks: the leader's databases, their copies, the nodes. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta
from functools import partial

from controlplane.features.ovn.projection import has_older_ovn, nodes_cut_off_by
from controlplane.services.issue import NAME, Issue, some
from controlplane.services.schemas.finding_views import FindingCode, FindingVerdict
from controlplane.state.cluster_state import ClusterState
from shared.model import Node, NodeState
from shared.parts.ovn import (
    GATEWAY_SERVICE,
    GATEWAY_SERVICE_REMEDY,
    WITHOUT_GATEWAY_SERVICE,
    OvnService,
    OvnState,
)
from shared.records.coordination import Replica

# Databases start, and a follower has copied them, within seconds.
SETTLED_AFTER = timedelta(seconds=30)
_PART = "overlay networks"
_WAIT = "guests keep running, but changes are pending"
_STEP_DOWN = "meanwhile, novacron cluster step-down changes the leader"


def check_ovn(state: ClusterState, replicas: Iterable[Replica], now: datetime) -> Iterator[Issue]:
    cluster = state.cluster()
    service = None if cluster is None else cluster.ovn
    for stored in state.nodes.values():
        if (found := _of_node(stored.record, service)) is not None:
            yield found
        yield from _of_uplinks_and_conntrack(stored.record)
    if service is None:
        return
    is_settled = now - service.since >= SETTLED_AFTER
    if service.state is OvnState.SERVING:
        detail = f"{service.replica} serves their databases (OVN {service.release})"
        yield Issue(code=FindingCode.OVN, name=_PART, detail=detail, verdict=FindingVerdict.WELL)
        if is_settled:
            yield from _without_copy(service, replicas, now)
    elif is_settled or service.state is not OvnState.STARTING:
        code, why, remedy = _why_not_served(state, service)
        yield Issue(
            code=code,
            name=_PART,
            detail=f"{_WAIT}: {why}",
            remedy=remedy,
            verdict=FindingVerdict.FAILED,
            since=service.since,
        )


def _why_not_served(state: ClusterState, service: OvnService) -> tuple[FindingCode, str, str]:
    """Return code, reason and remedy."""
    leader, code = service.replica, FindingCode.OVN_NOT_SERVING
    if service.state is OvnState.TOO_NEW:
        older = some(nodes_cut_off_by(state, service.release))
        return (
            FindingCode.OVN_TOO_NEW,
            f"OVN {service.release} on the leader {leader} would stop all traffic of older nodes",
            f"upgrade OVN on {older} (docs/networks.md); {_STEP_DOWN}, if one has the older OVN",
        )
    if service.state is OvnState.NOT_INSTALLED:
        remedy = f"run the site playbook, which installs it; {_STEP_DOWN}"
        return code, f"the leader {leader} has no OVN", remedy
    if service.state is OvnState.RECOVERING:
        return code, "nodes have not reported since the restore", "see novacron cluster status"
    why = f"the databases on the leader {leader} do not start"
    remedy = f"see the log of novacron-controlplane there; {_STEP_DOWN}"
    return code, f"{why}: {service.why}" if service.why else why, remedy


def _without_copy(
    service: OvnService, replicas: Iterable[Replica], now: datetime
) -> Iterator[Issue]:
    for replica in replicas:
        is_new = now - replica.started_at < SETTLED_AFTER
        if not (replica.has_ovn_copy or is_new or replica.name == service.replica):
            yield Issue(
                code=FindingCode.OVN_NO_COPY,
                kind="replica",
                name=replica.name,
                detail=(
                    "has no current copy of the overlay network database: if it becomes leader, "
                    "overlay traffic may pause for two seconds"
                ),
                remedy=(
                    f"it needs OVN {service.release} or newer, and TCP port 6651 of "
                    f"{service.replica}: run the site playbook, and see its log"
                ),
            )


def _of_node(node: Node, service: OvnService | None) -> Issue | None:
    facts = None if node.inventory is None else node.inventory.ovn
    if facts is None or node.state is not NodeState.READY:
        return None
    code, since = FindingCode.NODE_OVN_BEHIND, node.ovn_behind_since
    if facts.fault:
        code, since = FindingCode.NODE_OVN_FAULT, None
        detail = f"cannot connect guests to overlay networks: {facts.fault}"
        remedy = f"on {NAME}: systemctl status ovsdb-server ovs-vswitchd ovn-controller"
    elif since is None or service is None:
        return None
    elif has_older_ovn(node, service.release):
        detail = f"accepts no VMs in overlay networks: its OVN is older than {service.release}"
        remedy = f"upgrade OVN on {NAME}; see docs/networks.md"
    else:
        detail = "does not apply overlay network changes, and accepts no VMs that use them"
        remedy = (
            f"on {NAME}: see /var/log/ovn/ovn-controller.log; it has to reach TCP port 6642 of "
            f"{service.replica}"
        )
    return Issue(
        code=code,
        kind="node",
        id=node.id,
        name=node.name,
        detail=detail,
        remedy=remedy,
        verdict=FindingVerdict.FAILED,
        since=since,
    )


def _of_uplinks_and_conntrack(node: Node) -> Iterator[Issue]:
    facts = None if node.inventory is None else node.inventory.ovn
    if facts is None or node.state is not NodeState.READY:
        return
    issue = partial(Issue, kind="node", id=node.id, name=node.name)
    if faulty := [uplink for uplink in facts.uplinks if uplink.fault]:
        yield issue(
            code=FindingCode.NODE_UPLINK_FAULT,
            detail="; ".join(
                f"cannot be a gateway for uplink {uplink.name}: {uplink.fault}" for uplink in faulty
            ),
            remedy=f"on {NAME}: ip link; systemctl status novacron-ovn-uplinks",
            verdict=FindingVerdict.FAILED,
        )
    # The service fails while OVN does, which has its own finding.
    if facts.gateway_service_fault and not facts.fault:
        yield issue(
            code=FindingCode.NODE_OVN_FAULT,
            detail=f"{GATEWAY_SERVICE} {facts.gateway_service_fault}: {WITHOUT_GATEWAY_SERVICE}",
            remedy=f"on {NAME}: {GATEWAY_SERVICE_REMEDY}",
        )
    if facts.conntrack_high:
        yield issue(
            code=FindingCode.NODE_CONNTRACK_HIGH,
            detail="has a nearly full connection tracking table: new connections may be dropped",
            remedy=f"raise agent_ovn_conntrack_max for {NAME}, and run the site playbook",
        )
