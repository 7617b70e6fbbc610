"""Derives when a running VM was started. Pure."""

from __future__ import annotations

from datetime import datetime

from shared.derived.vm_properties import PLACED, condition
from shared.model import AttemptState, Vm


def started_at(vm: Vm) -> datetime | None:
    """Return when a VM was started, or None if it is not running.

    Each start renews the condition ``PLACED``; a live migration only begins a new attempt. A guest
    that was found running (adoption, restore of the control plane) counts from that moment.
    """
    if vm.cloud is not None:
        return vm.cloud.running_since
    attempt, placed = vm.status.attempt, condition(vm, PLACED)
    if attempt is None or attempt.state is not AttemptState.RUNNING:
        return None
    if placed is None or not placed.status:
        return attempt.permitted_at
    return min(placed.since, attempt.permitted_at)
