"""Defines the API's view of the cluster: leader, replicas, etcd, nodes and a pending restore."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from controlplane.store.port import Room
from controlplane.telemetry.progress import Progress as Progress
from shared.errors import FieldError
from shared.parts.cluster.maintenance import ShutdownState
from shared.parts.ovn import OvnService


class LeaderView(Struct, frozen=True, kw_only=True):
    """``since`` is null if the leader has an older release, which does not report it."""

    replica: str
    url: str
    term: str
    since: datetime | None


class ReplicaView(Struct, frozen=True, kw_only=True):
    name: str
    url: str
    agent_address: str
    version: str
    has_ovn_copy: bool


class MemberView(Struct, frozen=True, kw_only=True):
    """An etcd member. ``raft_term`` and ``revision`` show its progress, to compare with the other
    members. ``db_in_use_bytes`` excludes space that compaction has freed; defragmentation returns
    it to the disk. ``problem`` describes the member's error, if it has one.
    """

    id: str
    endpoint: str
    reachable: bool
    version: str
    is_leader: bool
    raft_term: int
    revision: int
    db_size_bytes: int
    db_in_use_bytes: int
    alarms: tuple[str, ...]
    problem: str


class StoreView(Struct, frozen=True, kw_only=True):
    """The changes that etcd accepts, as this replica last saw it, at most 10 s ago."""

    room: Room
    detail: str


class NodeCounts(Struct, frozen=True, kw_only=True):
    ready: int
    silent: int


class RestoreView(Struct, frozen=True, kw_only=True):
    """The last restore from a backup, and the state of the recovery after it.

    While ``recovering``, no VM is started, placed or migrated: ``waits_for`` names the nodes that
    must still report their VMs (at most 100), ``gone`` those that were declared gone. ``unproven``
    counts VMs that are not managed until their node is known; ``unrecorded`` counts VMs without a
    record. ``awaits_review``: automation stops and deletes nothing until a person confirms the
    restore; ``expiring`` names the VMs whose expiry waits for that (at most 100).
    """

    backup_at: datetime
    at: datetime
    recovering: bool
    waits_for: tuple[str, ...]
    gone: tuple[str, ...]
    unproven: int
    unrecorded: int
    awaits_review: bool
    expiring: tuple[str, ...]


class ClockDoubtView(Struct, frozen=True, kw_only=True):
    """The leader doubts its clock, so automation stops and deletes nothing.

    ``ahead_s`` is negative for a clock that is behind. ``since`` is by that clock.
    """

    since: datetime
    ahead_s: int
    detail: str


class ShutdownView(Struct, frozen=True, kw_only=True):
    """From ``cluster shutdown`` until ``cluster start``, no VM starts and HA is suspended.

    Only in the state ``down`` has the leader seen that all machines can be switched off; in
    ``incomplete`` it has done what it can, and ``concerns`` remain (at most 50; empty for callers
    who may not read VMs). ``guests`` still run on connected nodes, and are powered off in
    ``left_s``. While ``starting``, that is the rest of the wait for nodes, and ``by`` and ``since``
    are of the start.
    """

    state: ShutdownState
    by: str
    since: datetime
    deadline_s: int
    left_s: int
    guests: int
    concerns: tuple[str, ...]


class HeldNode(Struct, frozen=True, kw_only=True):
    """An unreachable node that is not being fenced, and the reason."""

    node: str
    code: str
    why: str


class ClusterView(Struct, frozen=True, kw_only=True):
    """``vms`` counts the VMs of the caller's tenant; ``leader`` is null while the cluster has none.

    ``not_switched_off`` are unreachable nodes whose VMs wait for an administrator.

    ``upgrade_pending``: the new features of this release wait until the upgrade is finalized;
    ``upgrade_blockers`` are the replicas and nodes that still run an older one. ``backed_up_at``:
    the time of the control plane's newest backup, downloaded or in a backup target. Changes are
    backed up to targets every ``backup_interval_s``; it is null until a plan's target has a backup.
    ``ovn`` is null without overlay networks.
    """

    id: str
    cell: str
    epoch: int
    version: str
    schema_level: int
    upgrade_pending: bool
    upgrade_blockers: tuple[FieldError, ...]
    leader: LeaderView | None
    replicas: tuple[ReplicaView, ...]
    members: tuple[MemberView, ...]
    store: StoreView
    nodes: NodeCounts
    vms: int
    restore: RestoreView | None
    clock_doubt: ClockDoubtView | None
    shutdown: ShutdownView | None
    backed_up_at: datetime | None
    backup_interval_s: int | None
    ovn: OvnService | None
    not_switched_off: tuple[HeldNode, ...]
    revision: str
