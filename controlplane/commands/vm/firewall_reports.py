"""Records in conditions that a guest's security groups are not enforced, or its taps detached."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.conditions import with_condition, without_condition
from controlplane.commands.transaction import Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, has_level
from shared.derived.states import RUNNING_POWERS
from shared.derived.vm_properties import (
    BRIDGE_RULES_PENDING,
    FILTERED,
    NICS_ATTACHED,
    NICS_CHECKED,
    OVERLAY_RULES_PENDING,
    condition,
    filtered_nics,
)
from shared.messages.protocol import VmReport
from shared.model import Condition, ObservedPower, Vm

_UNREAD = "it is unknown whether its guest is connected: its node cannot read its NICs from libvirt"


def observe_firewall(transaction: Transaction, vm: Vm, report: VmReport) -> Vm:
    """Write and return the VM with the condition that its node's report calls for."""
    known, fault = condition(vm, FILTERED), report.firewall_fault
    if known is None and not fault:
        return vm
    has_ended = report.power not in (*RUNNING_POWERS, ObservedPower.UNKNOWN)
    if known is not None and known.reason == OVERLAY_RULES_PENDING and not (fault or has_ended):
        return vm  # The agent knows only about bridges.
    if has_ended or fault == "" or (fault is None and not filtered_nics(vm)):
        status = without_condition(vm.status, FILTERED)
    elif fault is None:
        return vm
    else:
        message = f"its {_filters_of(vm)} are not enforced: {fault}"
        since = transaction.now if known is None else known.since
        noted = Condition(
            type=FILTERED, status=False, reason=BRIDGE_RULES_PENDING, message=message, since=since
        )
        status = vm.status if noted == known else with_condition(vm.status, noted)
    if status != vm.status:
        vm = replace(vm, status=status)
        transaction.put(vm)
    return vm


def _filters_of(vm: Vm) -> str:
    if not filtered_nics(vm):
        if any(port.reserved_ips for port in vm.ports):
            return "virtual IPs"
        if any(port.drops_tags for port in vm.ports):
            return "filters of VLAN tags"
    return "security groups"


def observe_taps(transaction: Transaction, vm: Vm, report: VmReport) -> Vm:
    """Write and return the VM with the conditions that its node's report calls for."""
    fault, status = report.tap_fault, vm.status
    if fault is not None and condition(vm, NICS_CHECKED) is not None:
        status = without_condition(status, NICS_CHECKED)
    if fault == "" and condition(vm, NICS_ATTACHED) is not None:
        status = without_condition(status, NICS_ATTACHED)
    is_amiss = report.power in RUNNING_POWERS and (fault or report.taps_unread)
    if is_amiss and has_level(transaction, REVIEW_LEVEL):
        kind, reason, message = NICS_CHECKED, "nics_unreadable", _UNREAD
        if fault:
            kind, reason = NICS_ATTACHED, "nic_disconnected"
            message = f"its guest is disconnected from its network: {fault}"
        known = condition(vm, kind)
        since = transaction.now if known is None else known.since
        noted = Condition(type=kind, status=False, reason=reason, message=message, since=since)
        if noted != known:
            status = with_condition(status, noted)
    if status is not vm.status:
        vm = replace(vm, status=status)
        transaction.put(vm)
    return vm
