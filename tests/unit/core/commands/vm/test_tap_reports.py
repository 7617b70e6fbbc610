"""Tests how a guest whose tap is not in its bridge shows in records, findings and lists."""

from __future__ import annotations

import msgspec
import pytest

from controlplane.cli.vm.state import state_of, vm_of_row
from controlplane.commands.upgrade import REVIEW_LEVEL
from controlplane.services.checks.vms import UNCHECKED_LIMIT, check_vm, is_as_wanted
from controlplane.services.schemas.rows import vm_row
from shared.derived.vm_properties import NICS_ATTACHED, NICS_CHECKED, condition
from shared.model import ObservedPower
from shared.records.cluster import Cluster
from tests.worlds.core.world import CoreWorld

RUNNING = ObservedPower.RUNNING
FAULT = "NIC 52:54:00:00:00:01: bridge br0 does not exist"


def findings(world: CoreWorld, vm_id: str) -> dict[str, str]:
    found = check_vm(world.vm(vm_id), world.node(), world.clock.now(), sees_nodes=True)
    return {issue.code: issue.detail for issue in found}


@pytest.mark.parametrize(("power", "fault"), [(RUNNING, ""), (ObservedPower.SHUT_OFF, None)])
def test_disconnected_guest_is_a_finding_until_it_is_attached_or_ends(
    power: ObservedPower, fault: str | None
) -> None:
    world = CoreWorld()
    vm_id = world.running()
    world.report(vm_id, RUNNING, tap_fault=FAULT)
    revision = world.state.vms[vm_id].revision
    # A check that could not be made changes nothing, and neither does the same result.
    for repeated in (None, FAULT):
        world.report(vm_id, RUNNING, tap_fault=repeated)
    assert world.state.vms[vm_id].revision == revision
    assert FAULT in findings(world, vm_id)["vm_not_connected"]
    row = msgspec.Raw(msgspec.json.encode(vm_row(world.state.vms[vm_id], 1, world.node())))
    assert state_of(vm_of_row(row)) == "Running, network disconnected"

    world.report(vm_id, power, tap_fault=fault)
    assert (condition(world.vm(vm_id), NICS_ATTACHED), findings(world, vm_id)) == (None, {})


@pytest.mark.parametrize(("power", "fault"), [(RUNNING, ""), (ObservedPower.SHUT_OFF, None)])
def test_unread_taps_are_unknown_at_once_and_a_finding_later(
    power: ObservedPower, fault: str | None
) -> None:
    world = CoreWorld()
    vm_id = world.running()
    assert is_as_wanted(world.vm(vm_id), world.node())
    world.report(vm_id, RUNNING, taps_unread=True)
    assert not is_as_wanted(world.vm(vm_id), world.node())
    assert findings(world, vm_id) == {}
    row = vm_row(world.state.vms[vm_id], 1, world.node())
    assert row.waits is not None
    assert "unknown" in row.waits.message

    world.age(seconds=UNCHECKED_LIMIT.total_seconds() + 1)
    world.report(vm_id, RUNNING, taps_unread=True)
    assert findings(world, vm_id) == {"vm_fault": row.waits.message}

    world.report(vm_id, power, tap_fault=fault)
    assert (condition(world.vm(vm_id), NICS_CHECKED), findings(world, vm_id)) == (None, {})


def test_failed_read_keeps_a_known_fault() -> None:
    world = CoreWorld()
    vm_id = world.running()
    world.report(vm_id, RUNNING, tap_fault=FAULT)
    world.report(vm_id, RUNNING, taps_unread=True)
    assert FAULT in findings(world, vm_id)["vm_not_connected"]


def test_condition_waits_for_the_end_of_an_upgrade() -> None:
    world = CoreWorld()
    vm_id = world.running()
    level, now = REVIEW_LEVEL - 1, world.clock.now()
    cluster = Cluster(id="c-1", cell="c", epoch=1, created_at=now, schema_level=level)
    world.state.put(cluster, world.state.revision)
    world.report(vm_id, RUNNING, tap_fault=FAULT)
    world.report(vm_id, RUNNING, taps_unread=True)
    assert condition(world.vm(vm_id), NICS_ATTACHED) is None
    assert condition(world.vm(vm_id), NICS_CHECKED) is None
