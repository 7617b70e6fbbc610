"""Checks the leader, the replicas, etcd, and the ends of an upgrade and of a restore. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta

from controlplane.services.issue import NAMES_MAX, Issue, counted, minute, some
from controlplane.services.schemas.cluster_views import ClusterView
from controlplane.services.schemas.finding_views import FindingCode, FindingVerdict
from controlplane.store.port import Room
from shared.records.coordination import Replica

# An operator renews a replica's certificate, and may be away for a while.
CERTIFICATE_WARNING = timedelta(days=30)
_ALARM_CODES = {"NOSPACE": FindingCode.ETCD_FULL, "CORRUPT": FindingCode.ETCD_CORRUPT}
_REPAIR = "novacron cluster repair-store"
_COMPARE = (
    "the members' data differs: find the inconsistent member (etcdctl endpoint hashkv --cluster), "
    "stop etcd there, run the playbook replace_etcd_member, then etcdctl alarm disarm"
)


def check_control_plane(cluster: ClusterView) -> Iterator[Issue]:
    """Yield what is wrong with the control plane, and each part that is well."""
    if cluster.leader is None:
        yield Issue(
            code=FindingCode.NO_LEADER,
            name="leader",
            detail="there is no leader",
            remedy="check the replicas' logs and etcd's members",
            verdict=FindingVerdict.FAILED,
        )
    else:
        detail = f"{cluster.leader.replica} is the leader"
        yield Issue(
            code=FindingCode.LEADER, name="leader", detail=detail, verdict=FindingVerdict.WELL
        )
    yield _releases(cluster)
    yield from _etcd(cluster)
    yield from _restore(cluster)
    yield from _holds(cluster)


def _releases(cluster: ClusterView) -> Issue:
    versions = sorted({replica.version for replica in cluster.replicas})
    if len(versions) > 1:
        return Issue(
            code=FindingCode.RELEASES_DIFFER,
            name="releases",
            detail=f"replicas run {' and '.join(versions)}",
            remedy=(
                "finish the upgrade (playbook upgrade), then novacron cluster finalize-upgrade"
            ),
        )
    if cluster.upgrade_pending:
        blockers = [blocker.message for blocker in cluster.upgrade_blockers]
        return Issue(
            code=FindingCode.UPGRADE_NOT_FINALIZED,
            name="releases",
            detail="; ".join(("the upgrade is not finalized", *blockers[:NAMES_MAX])),
            remedy=(
                "upgrade the components that novacron cluster status lists"
                if blockers
                else (
                    "novacron cluster finalize-upgrade, once you have decided to keep the new "
                    "release"
                )
            ),
        )
    running = f"{counted(len(cluster.replicas), 'replica')} running {', '.join(versions)}"
    return Issue(
        code=FindingCode.RELEASES, name="releases", detail=running, verdict=FindingVerdict.WELL
    )


def _etcd(cluster: ClusterView) -> Iterator[Issue]:
    is_well = bool(cluster.members)
    if not is_well:
        yield Issue(
            code=FindingCode.ETCD_UNREACHABLE,
            name="etcd",
            detail="no member responds to this replica",
            remedy="see its log (journalctl -u novacron-controlplane), and those of etcd",
            verdict=FindingVerdict.FAILED,
        )
    for member in cluster.members:
        name = f"etcd at {member.endpoint or member.id}"
        if member.endpoint and not member.reachable:
            is_well = False
            yield Issue(
                code=FindingCode.ETCD_MEMBER_UNREACHABLE,
                id=member.id,
                name=name,
                detail=member.problem or "does not respond",
                remedy="restart it",
                verdict=FindingVerdict.FAILED,
            )
        for alarm in member.alarms:
            is_well = False
            yield Issue(
                code=_ALARM_CODES.get(alarm, FindingCode.ETCD_ALARM),
                id=member.id,
                name=name,
                detail=f"has the alarm {alarm}",
                remedy=_REPAIR if alarm == "NOSPACE" else _COMPARE,
                verdict=FindingVerdict.FAILED,
            )
    if cluster.store.room is Room.SCARCE:
        yield Issue(
            code=FindingCode.ETCD_SHORT_OF_ROOM,
            name="etcd",
            detail=f"{cluster.store.detail}: no VM can be created",
            remedy=f"{_REPAIR}; if that is not enough, give etcd a larger quota",
        )
    elif is_well:
        reached = counted(sum(member.reachable for member in cluster.members), "member")
        detail = f"{reached} reachable; {cluster.store.detail}"
        yield Issue(code=FindingCode.ETCD, name="etcd", detail=detail, verdict=FindingVerdict.WELL)


def _restore(cluster: ClusterView) -> Iterator[Issue]:
    restore = cluster.restore
    if restore is None or not restore.recovering:
        return
    yield Issue(
        code=FindingCode.RESTORE_WAITS,
        name="restore",
        detail=(
            "no VM is started, placed or moved until VM reports arrive from "
            f"{some(restore.waits_for) or 'all nodes'}"
        ),
        remedy=(
            "start these nodes; if one never returns: novacron node confirm-off NODE, once you "
            "are sure that it is off"
        ),
        verdict=FindingVerdict.FAILED,
        since=restore.at,
    )


def _holds(cluster: ClusterView) -> Iterator[Issue]:
    if cluster.restore is not None and cluster.restore.awaits_review:
        yield Issue(
            code=FindingCode.RESTORE_UNREVIEWED,
            name="restore",
            detail="expiry, schedules and retention stop and delete nothing until it is confirmed",
            remedy="novacron cluster restore-review",
            since=cluster.restore.at,
        )
    if cluster.restore is not None and cluster.restore.unrecorded:
        yield Issue(
            code=FindingCode.VMS_UNRECORDED,
            name="restore",
            detail="nodes have VMs that are newer than the restored backup, and are not managed",
            remedy="novacron cluster restore-review --recover",
            since=cluster.restore.at,
        )
    if cluster.clock_doubt is not None:
        yield Issue(
            code=FindingCode.CLOCK_IN_DOUBT,
            name="leader",
            detail=f"{cluster.clock_doubt.detail}, so schedules, expiry and retention are on hold",
            remedy="check the clocks of the leader and the nodes (timedatectl)",
        )
    if cluster.shutdown is not None:
        yield Issue(
            code=FindingCode.CLUSTER_SHUT_DOWN,
            name="cluster",
            detail="the cluster is shut down, so no VM starts and HA is suspended",
            remedy="novacron cluster start",
            since=cluster.shutdown.since,
        )


def check_replica_certificates(replicas: Iterable[Replica], now: datetime) -> Iterator[Issue]:
    """Yield the certificates that end soon. Replicas before 0.5 do not tell the end of theirs."""
    for replica in replicas:
        ends_at = replica.certificate_ends_at
        if ends_at is None or ends_at >= now + CERTIFICATE_WARNING:
            continue
        is_over = ends_at < now
        yield Issue(
            code=FindingCode.REPLICA_CERTIFICATE_EXPIRED
            if is_over
            else FindingCode.REPLICA_CERTIFICATE_EXPIRES,
            kind="replica",
            id=replica.name,
            name=replica.name,
            detail=f"its certificate expire{'d' if is_over else 's'} at {minute(ends_at)}",
            remedy="run the playbook rotate_certificates",
            verdict=FindingVerdict.FAILED if is_over else FindingVerdict.WARNING,
        )
