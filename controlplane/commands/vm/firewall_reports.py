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
    OVERLAY_RULES_PENDING,
    condition,
    filtered_nics,
)
from shared.messages.protocol import VmReport
from shared.model import Condition, ObservedPower, Vm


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
        message = f"its security groups are not enforced: {fault}"
        since = transaction.now if known is None else known.since
        noted = Condition(
            type=FILTERED, status=False, reason=BRIDGE_RULES_PENDING, message=message, since=since
        )
        status = vm.status if noted == known else with_condition(vm.status, noted)
    if status != vm.status:
        vm = replace(vm, status=status)
        transaction.put(vm)
    return vm


def observe_taps(transaction: Transaction, vm: Vm, report: VmReport) -> Vm:
    """Write and return the VM with the condition that its node's report calls for."""
    fault = report.tap_fault
    if fault is None:
        return vm
    known = condition(vm, NICS_ATTACHED)
    if not fault and known is not None:
        status = without_condition(vm.status, NICS_ATTACHED)
    elif fault and report.power in RUNNING_POWERS and has_level(transaction, REVIEW_LEVEL):
        noted = Condition(
            type=NICS_ATTACHED,
            status=False,
            reason="nic_disconnected",
            message=f"its guest is disconnected from its network: {fault}",
            since=transaction.now if known is None else known.since,
        )
        if noted == known:
            return vm
        status = with_condition(vm.status, noted)
    else:
        return vm
    vm = replace(vm, status=status)
    transaction.put(vm)
    return vm
