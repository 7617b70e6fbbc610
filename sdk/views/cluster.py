"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime
from typing import Any

from msgspec import Struct

from ..errors import FieldError


class ClusterShutdownPlan(Struct, frozen=True):
    guests: int = 0
    jobs: int = 0
    cloud_vms: int = 0
    run: str | None = None
    concerns: tuple[str, ...] = ()


class ClusterStartPlan(Struct, frozen=True):
    is_shut_down: bool = False
    vms: int = 0
    missing_nodes: tuple[str, ...] = ()


class LeaderView(Struct, frozen=True):
    replica: str = ""
    url: str = ""
    term: str = ""
    since: datetime | None = None


class ReplicaView(Struct, frozen=True):
    name: str = ""
    url: str = ""
    agent_address: str = ""
    version: str = ""
    has_ovn_copy: bool = False


class MemberView(Struct, frozen=True):
    id: str = ""
    endpoint: str = ""
    reachable: bool = False
    version: str = ""
    is_leader: bool = False
    raft_term: int = 0
    revision: int = 0
    db_size_bytes: int = 0
    db_in_use_bytes: int = 0
    alarms: tuple[str, ...] = ()
    problem: str = ""


class StoreView(Struct, frozen=True):
    room: str = ""
    detail: str = ""


class RestoreView(Struct, frozen=True):
    backup_at: datetime | None = None
    at: datetime | None = None
    recovering: bool = False
    waits_for: tuple[str, ...] = ()
    gone: tuple[str, ...] = ()
    unproven: int = 0
    unrecorded: int = 0
    awaits_review: bool = False
    expiring: tuple[str, ...] = ()


class ClockDoubtView(Struct, frozen=True):
    since: datetime | None = None
    ahead_s: int = 0
    detail: str = ""


class ShutdownView(Struct, frozen=True):
    state: str = ""
    by: str = ""
    since: datetime | None = None
    deadline_s: int = 0
    left_s: int = 0
    guests: int = 0
    concerns: tuple[str, ...] = ()


class OvnService(Struct, frozen=True):
    state: str = ""
    replica: str = ""
    release: str = ""
    why: str = ""
    since: datetime | None = None


class HeldNode(Struct, frozen=True):
    node: str = ""
    code: str = ""
    why: str = ""


class ClusterView(Struct, frozen=True):
    id: str = ""
    cell: str = ""
    epoch: int = 0
    version: str = ""
    schema_level: int = 0
    upgrade_pending: bool = False
    upgrade_blockers: tuple[FieldError, ...] = ()
    leader: LeaderView | None = None
    replicas: tuple[ReplicaView, ...] = ()
    members: tuple[MemberView, ...] = ()
    store: StoreView = StoreView()
    nodes: dict[str, Any] = {}
    vms: int = 0
    restore: RestoreView | None = None
    clock_doubt: ClockDoubtView | None = None
    shutdown: ShutdownView | None = None
    backed_up_at: datetime | None = None
    backup_interval_s: int | None = None
    ovn: OvnService | None = None
    not_switched_off: tuple[HeldNode, ...] = ()
    revision: str = ""


class FindingView(Struct, frozen=True):
    verdict: str = ""
    code: str = ""
    subject: str = ""
    subject_kind: str = ""
    subject_id: str = ""
    count: int = 0
    detail: str = ""
    remedy: str = ""
    since: datetime | None = None
    tenant_name: str = ""


class FindingList(Struct, frozen=True):
    at: datetime | None = None
    items: tuple[FindingView, ...] = ()


class PendingAction(Struct, frozen=True):
    vm: str = ""
    vm_name: str = ""
    tenant: str = ""
    action: str = ""
    at: datetime | None = None
    by: str = ""
    remedy: str = ""


class UnrecordedVmView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    tenant_name: str = ""
    nodes: tuple[str, ...] = ()
    is_running: bool = False
    has_copy: bool = False
    addresses: tuple[str, ...] = ()
    group: str = ""


class RestoreReview(Struct, frozen=True):
    epoch: int = 0
    backup_at: datetime | None = None
    restored_at: datetime | None = None
    recovering: bool = False
    awaits_review: bool = False
    actions: tuple[PendingAction, ...] = ()
    actions_total: int = 0
    unrecorded: tuple[UnrecordedVmView, ...] = ()


class CpuGroup(Struct, frozen=True):
    node_labels: dict[str, str] = {}
    model: str = ""


class RestartView(Struct, frozen=True):
    vm: str = ""
    name: str = ""
    gains: str = ""


class LimitView(Struct, frozen=True):
    name: str = ""
    value: float | str = 0.0
    default: float | str = 0.0
    reason: str = ""
    choices: tuple[str, ...] = ()
    is_list: bool = False


class LimitGroup(Struct, frozen=True):
    node_labels: dict[str, str] = {}
    cpu_overcommit: float | None = None
    memory_overcommit: float | None = None
    memory_reserve_mib: int | None = None


class SettingsView(Struct, frozen=True):
    cpu_model: str = ""
    cpu_groups: tuple[CpuGroup, ...] = ()
    cpu_baseline: str = ""
    cpu_baseline_without: str = ""
    cpu_lowered_by: tuple[str, ...] = ()
    cpu_lacking: tuple[str, ...] = ()
    restarts: tuple[RestartView, ...] = ()
    restart_count: int = 0
    limits: tuple[LimitView, ...] = ()
    limit_groups: tuple[LimitGroup, ...] = ()
    public_url: str = ""
    trusted_proxies: tuple[str, ...] = ()
    webhook_hosts: tuple[str, ...] = ()
    revision: str = ""
