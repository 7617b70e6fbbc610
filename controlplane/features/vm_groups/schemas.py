"""Defines the requests and views of VM groups."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from controlplane.features.vm_groups.commands.groups import MEMBERS_MAX
from controlplane.features.vm_groups.commands.states import MemberState
from controlplane.services.schemas.requests import CloudInit
from shared.model import VmPhase
from shared.parts.schedules import TimeZone, Weekday
from shared.records.vm_groups import GroupTimes, Scaling
from shared.text.names import Name, Reference

GroupName = Annotated[
    str,
    Meta(
        min_length=1,
        max_length=58,
        pattern=r"^[a-z0-9]([a-z0-9-]*[a-z0-9])?$",
        description="lowercase letters, digits and hyphens: it begins the members' host names",
    ),
]
CheckText = Annotated[
    str,
    Meta(
        max_length=256,
        pattern=r"^(agent|load-balancer|tcp:[0-9]{1,5}|http:[0-9]{1,5}(/[\x21-\x7e]*)?)$",
        description="agent, tcp:PORT, http:PORT/PATH or load-balancer",
    ),
]
Count = Annotated[int, Meta(ge=0, le=MEMBERS_MAX)]
# A group without members has no CPU use, so it could never scale out.
Limit = Annotated[int, Meta(ge=1, le=MEMBERS_MAX)]
Pause = Annotated[int, Meta(ge=0, le=3600)]
Patience = Annotated[int, Meta(ge=10, le=86400)]


class ScalingPatch(Struct, frozen=True, kw_only=True):
    """``target_cpu`` is in percent of a member's vCPUs; initially 60, and ``min`` 1."""

    min: Limit | UnsetType = UNSET
    max: Limit | UnsetType = UNSET
    target_cpu: Annotated[int, Meta(ge=5, le=95)] | UnsetType = UNSET


class TimesPatch(Struct, frozen=True, kw_only=True):
    notice_s: Pause | UnsetType = UNSET
    settle_s: Pause | UnsetType = UNSET
    ready_within_s: Patience | UnsetType = UNSET
    replace_after_s: Patience | UnsetType = UNSET
    warm_up_s: Pause | UnsetType = UNSET


class GroupSettings(Struct, frozen=True, kw_only=True):
    """``image`` replaces the source of the first disk. ``spread`` is a node label, such as rack.

    Null for ``scaling`` ends autoscaling. ``old_first``: an update removes a member before it adds
    one, so it needs no spare quota or capacity.
    """

    template: Reference | UnsetType = UNSET
    image: Reference | UnsetType = UNSET
    cloud_init: CloudInit | UnsetType | None = UNSET
    count: Count | UnsetType = UNSET
    scaling: ScalingPatch | UnsetType | None = UNSET
    ready: CheckText | UnsetType = UNSET
    spread: Name | UnsetType | None = UNSET
    old_first: bool | UnsetType = UNSET
    times: TimesPatch = TimesPatch()


class VmGroupPatch(GroupSettings, frozen=True, kw_only=True):
    """A change of ``template``, ``image`` or ``cloud_init`` starts a rolling update.

    ``confirm`` lets the group delete members again after a restore of the control plane.
    """

    confirm: bool = False


class NewVmGroup(GroupSettings, frozen=True, kw_only=True):
    """By default, a group has one member, which is ready when its guest agent answers.

    A member that was ready and then fails for ``times.replace_after_s`` is deleted with its disks.
    """

    name: GroupName
    template: Reference


class GroupMemberView(Struct, frozen=True, kw_only=True):
    """``detail`` says why it is not ready, ``kept`` why the group does not delete it, and ``next``
    what the group will do with it.
    """

    vm: str
    vm_name: str
    state: MemberState
    phase: VmPhase
    version: int
    address: str
    detail: str
    kept: str
    next: str


class VersionView(Struct, frozen=True, kw_only=True):
    """``image`` is the name of the first disk's. ``proven``: a member has been ready with it."""

    number: int
    created_at: datetime
    template: str
    image: str
    has_cloud_init: bool
    ready: str
    proven: bool


class VmGroupView(Struct, frozen=True, kw_only=True):
    """``wanted`` is ``count``, or more during a scheduled peak. The last version is the current.

    ``outdated`` counts the members that an update has yet to replace. ``problem`` says why the
    group needs a person. A group that is ``deleting`` goes with its last member.
    """

    id: str
    name: str
    tenant: str
    created_at: datetime
    updated_at: datetime
    count: int
    wanted: int
    ready_members: int
    outdated: int
    scaling: Scaling | None
    ready: str
    spread: str
    old_first: bool
    times: GroupTimes
    versions: tuple[VersionView, ...]
    members: tuple[GroupMemberView, ...]
    problem: str
    warnings: tuple[str, ...]
    deleting: bool


class VmGroupList(Struct, frozen=True, kw_only=True):
    items: tuple[VmGroupView, ...]
    next_cursor: str | None
    revision: str


class VmGroupPlan(Struct, frozen=True, kw_only=True):
    """The group as it would be, and the names of the members that would be deleted with their
    disks: ``replaced`` by an update, or ``removed`` as a surplus. ``kept`` are outdated and stay.
    """

    group: VmGroupView
    added: int
    replaced: tuple[str, ...]
    removed: tuple[str, ...]
    kept: tuple[str, ...]
    warnings: tuple[str, ...]


class MemberAddress(Struct, frozen=True, kw_only=True):
    vm: str
    vm_name: str
    address: str


class MemberAddresses(Struct, frozen=True, kw_only=True):
    """The members that should get new connections, oldest first."""

    items: tuple[MemberAddress, ...]


class LoadQuery(Struct, frozen=True, kw_only=True):
    """``timezone`` is that of the suggested schedule."""

    timezone: TimeZone = "UTC"


class PeakView(Struct, frozen=True, kw_only=True):
    """A schedule that would start ``min`` members before a regular peak; no ``days`` for daily."""

    start: str
    end: str
    min: int
    days: tuple[Weekday, ...]
    timezone: str


class GroupLoadView(Struct, frozen=True, kw_only=True):
    """``cpu_percent`` is the latest mean of the ready members; null without metrics."""

    cpu_percent: float | None
    suggested_peak: PeakView | None
