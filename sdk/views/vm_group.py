"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct


class Scaling(Struct, frozen=True):
    min: int = 0
    max: int = 0
    target_cpu: int = 0


class GroupTimes(Struct, frozen=True):
    notice_s: int = 0
    settle_s: int = 0
    ready_within_s: int = 0
    replace_after_s: int = 0
    warm_up_s: int = 0


class VersionView(Struct, frozen=True):
    number: int = 0
    created_at: datetime | None = None
    template: str = ""
    image: str = ""
    has_cloud_init: bool = False
    ready: str = ""
    proven: bool = False


class GroupMemberView(Struct, frozen=True):
    vm: str = ""
    vm_name: str = ""
    state: str = ""
    phase: str = ""
    version: int = 0
    address: str = ""
    detail: str = ""
    kept: str = ""
    next: str = ""


class VmGroupView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    tenant: str = ""
    created_at: datetime | None = None
    updated_at: datetime | None = None
    count: int = 0
    wanted: int = 0
    ready_members: int = 0
    outdated: int = 0
    scaling: Scaling | None = None
    ready: str = ""
    spread: str = ""
    old_first: bool = False
    times: GroupTimes = GroupTimes()
    versions: tuple[VersionView, ...] = ()
    members: tuple[GroupMemberView, ...] = ()
    problem: str = ""
    warnings: tuple[str, ...] = ()
    deleting: bool = False


class VmGroupPlan(Struct, frozen=True):
    group: VmGroupView = VmGroupView()
    added: int = 0
    replaced: tuple[str, ...] = ()
    removed: tuple[str, ...] = ()
    kept: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


class PeakView(Struct, frozen=True):
    start: str = ""
    end: str = ""
    min: int = 0
    days: tuple[str, ...] = ()
    timezone: str = ""


class GroupLoadView(Struct, frozen=True):
    cpu_percent: float | None = None
    suggested_peak: PeakView | None = None


class MemberAddress(Struct, frozen=True):
    vm: str = ""
    vm_name: str = ""
    address: str = ""
