"""Invariants of reverts to snapshots."""

from __future__ import annotations

from collections.abc import Iterator

from controlplane.commands.operations import REVERT
from shared.derived.vm_properties import attempt_generation, is_held_for_revert
from shared.model import AttemptState, Operation, Vm
from tests.sim.observers.events import Committed, SimEvent
from tests.sim.observers.replay import Replay


def revert_follows_the_end_of_the_guest(before: Replay, event: SimEvent) -> Iterator[str]:
    """I42: No revert is recorded while a guest that the record knows is running.

    A start that libvirt carries out late is unknown, and its node stops it before the revert.
    """
    for _, _, record in event.records if isinstance(event, Committed) else ():
        if not isinstance(record, Operation) or record.kind != REVERT:
            continue
        vm = before.vms.get(record.target)
        if record.id in before.operations or vm is None or vm.status.attempt is None:
            continue
        attempt = (vm.id, attempt_generation(vm))
        is_known = vm.status.attempt.ran or vm.status.attempt.state is AttemptState.RUNNING
        for (node, vm_id), generation in before.running.items():
            if (vm_id, generation) == attempt and is_known and attempt not in before.disowned:
                yield f"{vm.name} is reverted while its guest runs on {node}"


def no_start_overtakes_a_revert(before: Replay, event: SimEvent) -> Iterator[str]:
    """I42: Between the power-off for a revert and that revert, no start is permitted."""
    for _, vm_id, record in event.records if isinstance(event, Committed) else ():
        vm = before.vms.get(vm_id)
        if not isinstance(record, Vm) or vm is None or not is_held_for_revert(vm):
            continue
        is_still_held = record.status.backup == vm.status.backup
        if is_still_held and record.status.generation > vm.status.generation:
            yield f"{vm.name} gets a permit before its revert"
