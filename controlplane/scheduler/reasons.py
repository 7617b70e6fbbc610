"""Says why a node cannot take a VM.

A check is a function ``(request, node, context) -> Reason | None`` that reads nothing else. A
reason is a code of a closed enum, a sentence and, for an amount, the two figures. Pure.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Sequence

from msgspec import Struct

from controlplane.scheduler.node_view import NodeView
from controlplane.scheduler.request import GroupKey, PlacementRequest
from controlplane.scheduler.snapshot import Snapshot
from controlplane.scheduler.vm_loads import helper_load
from shared.model import Node
from shared.parts.spec_parts import GroupRule


class ReasonCode(enum.StrEnum):
    """Codes of the reasons against a node; also the ``reason`` label of the rejections metric."""

    BOUND_ELSEWHERE = "bound_elsewhere"
    NODE_SILENT = "node_silent"
    NODE_STATE_UNKNOWN = "node_state_unknown"
    CANNOT_RUN_GUESTS = "cannot_run_guests"
    CORDONED = "cordoned"
    TAINTED = "tainted"
    NO_INVENTORY = "no_inventory"
    INSUFFICIENT_MEMORY = "insufficient_memory"
    TOO_MANY_VCPUS = "too_many_vcpus"
    INSUFFICIENT_CPU = "insufficient_cpu"
    NODE_LABELS = "node_labels"
    MISSING_NETWORK = "missing_network"
    SUBNET_IN_USE = "subnet_in_use"
    MISSING_ARTEFACT = "missing_artefact"
    MISSING_POOL = "missing_pool"
    MISSING_SWTPM = "missing_swtpm"
    MISSING_BRIDGE_FIREWALL = "missing_bridge_firewall"
    CANNOT_LIMIT = "cannot_limit"
    MISSING_FIRMWARE = "missing_firmware"
    INSUFFICIENT_DISK = "insufficient_disk"
    INSUFFICIENT_DEVICES = "insufficient_devices"
    INSUFFICIENT_HUGEPAGES = "insufficient_hugepages"
    AFFINITY = "affinity"
    ANTI_AFFINITY = "anti_affinity"
    MAX_SKEW = "max_skew"
    RUNS_HERE = "runs_here"
    CANNOT_MIGRATE = "cannot_migrate"
    LEFT_BEHIND = "left_behind"
    OTHER_VIRTUALIZATION = "other_virtualization"
    CPU_MODEL = "cpu_model"
    OTHER_CPU = "other_cpu"
    OLDER_QEMU = "older_qemu"
    POOL_NOT_SHARED = "pool_not_shared"
    OTHER_TENANTS = "other_tenants"
    PLACEMENT_RULE = "placement_rule"
    UNACKNOWLEDGED_BOOT = "unacknowledged_boot"


class Reason(Struct, frozen=True, omit_defaults=True):
    """One reason against a node; ``needed`` and ``free`` are amounts of ``unit``."""

    code: ReasonCode
    message: str
    needed: float | None = None
    free: float | None = None
    unit: str = ""

    @property
    def lasting(self) -> str:
        """Return the message without what is free at the moment."""
        if self.needed is None:
            return self.message
        return f"the VM needs {self.needed:g} {self.unit}, more than the node has free"


class PlacementContext(Struct, frozen=True):
    """Values for all nodes, computed once per request."""

    snapshot: Snapshot
    memory_needed_mib: int
    # What others have worked out already: VMs of a group by the value of a label, ...
    by_domain: dict[tuple[GroupKey, str], dict[str, int]] = {}
    # ... and by rule, their number in the emptiest domain that could take the VM.
    least: dict[GroupRule, int | None] = {}

    def group(self, request: PlacementRequest, name: str) -> GroupKey:
        return (request.tenant, name)

    def members(self, group: GroupKey, label: str | None, node: NodeView) -> int:
        """Return the number of a group's VMs on a node, or on all nodes of its domain."""
        if label is None:
            return node.members(group)
        counts = self.by_domain.get((group, label))
        if counts is None:
            counts = self.by_domain[(group, label)] = {}
            for each in self.snapshot.nodes.values():
                if label in each.labels and group in each.groups:
                    value = each.labels[label]
                    counts[value] = counts.get(value, 0) + each.members(group)
        return counts.get(node.labels.get(label, ""), 0) if label in node.labels else 0

    def guarded_labels(self, group: GroupKey) -> list[str]:
        """Return the labels by which VMs of a group keep the others out of their domain."""
        keys = self.snapshot.group_members
        return sorted(key[2] for key in keys if len(key) > 2 and key[:2] == group)


Check = Callable[[PlacementRequest, NodeView, PlacementContext], Reason | None]


def context_of(snapshot: Snapshot, request: PlacementRequest) -> PlacementContext:
    return PlacementContext(snapshot, request.memory_needed_mib)


def lacks_helpers_memory(reasons: Sequence[Reason], node: Node) -> bool:
    """Return whether a node refuses a VM only for the memory of the helpers that read backups."""
    return bool(reasons) and all(
        reason.code is ReasonCode.INSUFFICIENT_MEMORY
        and (reason.needed or 0) - (reason.free or 0) <= helper_load(node).memory_mib
        for reason in reasons
    )


def listed(what: str, names: list[str]) -> str:
    return f"{what}{'s' if len(names) > 1 else ''} {', '.join(names)}"
