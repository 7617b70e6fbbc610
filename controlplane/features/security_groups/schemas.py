"""Defines the requests and responses of security groups."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from shared.parts.attachments import VirtualIps
from shared.parts.firewall import RULES_MAX, GroupNames
from shared.parts.live.changes import Link, MbitPerS
from shared.text.names import Name, OneLine

RuleText = Annotated[
    str,
    Meta(
        max_length=100,
        description="PROTOCOL[:PORT[-PORT]][@PEER], such as tcp:22@10.0.0.0/8. PROTOCOL is tcp, "
        "udp, icmp, ping, vrrp, esp or any; PEER is a subnet or a security group, by default "
        "anywhere",
    ),
]
RuleTexts = Annotated[tuple[RuleText, ...], Meta(max_length=RULES_MAX)]


class NewSecurityGroup(Struct, frozen=True, kw_only=True):
    """``allow`` are the inbound rules, and ``allow_out`` the outbound ones; replies always pass."""

    name: Name
    description: OneLine = ""
    allow: RuleTexts = ()
    allow_out: RuleTexts = ("any",)


class SecurityGroupPatch(Struct, frozen=True, kw_only=True):
    """``allow`` and ``allow_out`` replace all rules of their direction.

    Then the rules in ``remove`` and ``remove_out`` are removed, and those in ``add`` and
    ``add_out`` are added; so concurrent changes of different rules do not undo each other.
    """

    description: OneLine | UnsetType = UNSET
    allow: RuleTexts | UnsetType = UNSET
    allow_out: RuleTexts | UnsetType = UNSET
    add: RuleTexts = ()
    add_out: RuleTexts = ()
    remove: RuleTexts = ()
    remove_out: RuleTexts = ()


class SecurityGroupView(Struct, frozen=True, kw_only=True):
    """``vms`` counts the VMs with a NIC in the group. ``warnings`` name rules without effect.

    In the dry run of a deletion, ``notes`` name the deleted VMs that it affects.
    """

    id: str
    name: str
    tenant: str
    created_at: datetime
    updated_at: datetime
    description: str
    allow: tuple[str, ...]
    allow_out: tuple[str, ...]
    vms: int
    warnings: tuple[str, ...]
    notes: tuple[str, ...] = ()


class SecurityGroupList(Struct, frozen=True, kw_only=True):
    items: tuple[SecurityGroupView, ...]
    next_cursor: str | None
    revision: str


class NicPatch(Struct, frozen=True, kw_only=True):
    """Without ``groups``, a guarded overlay NIC gets ``default``, unless it is ``unfiltered``.

    A request with only ``link``, ``mbit_per_s`` or ``virtual_ips`` leaves the groups as they are.
    ``virtual_ips`` replace the NIC's present ones.
    """

    groups: GroupNames | UnsetType = UNSET
    unfiltered: bool | UnsetType = UNSET
    link: Link | UnsetType = UNSET
    mbit_per_s: MbitPerS | UnsetType = UNSET
    virtual_ips: VirtualIps | UnsetType = UNSET


class CutOffView(Struct, frozen=True, kw_only=True):
    """A ``rule`` that would no longer apply to ``vm_count`` VMs, and that no other one includes.

    ``vms`` are the names of the first 100. ``floating_ips`` and ``load_balancers`` lead to ports of
    these VMs that would close. ``readiness_checks`` are those of VM groups whose port would no
    longer be open to every address, and so perhaps not to the nodes.

    Of these VMs, ``surviving_vms`` have migrated since their start, and may keep their open TCP
    connections until the next one. ``delayed_vms`` keep the rule until their node applies changes
    again. Each names the first 100.
    """

    inbound: bool
    rule: str
    vm_count: int
    vms: tuple[str, ...]
    floating_ips: tuple[str, ...]
    load_balancers: tuple[str, ...]
    readiness_checks: tuple[str, ...]
    surviving_vms: tuple[str, ...]
    delayed_vms: tuple[str, ...]


class FirewallPlan(Struct, frozen=True, kw_only=True):
    """The rules that the group or the NIC would have, and the traffic that would be cut off.

    An unfiltered NIC has the rule ``any`` in both directions.
    """

    allow: tuple[str, ...]
    allow_out: tuple[str, ...]
    cut_off: tuple[CutOffView, ...]
