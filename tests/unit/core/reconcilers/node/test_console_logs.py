"""Tests which console logs the leader has a node delete."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.reconcilers.node.console_logs import is_abandoned
from shared.journals.migration import Leftover
from tests.worlds.core.tables import SECOND, a_cluster, a_vm, restored_cluster, world_of
from tests.worlds.core.world import CELL

VM_ID = f"vm-{CELL}{'0' * 20}"


@pytest.mark.parametrize(
    ("status", "abandoned"),
    [
        ({}, True),
        ({"node": "n2"}, False),
        ({"logs_on": ("n2",)}, False),
        ({"logs_on": ("n3",)}, True),
        ({"leftovers": (Leftover(node="n2", generation=1),)}, False),
    ],
)
def test_a_log_stays_while_its_vm_names_the_node(status, abandoned):
    vm = a_vm(id=VM_ID)
    world = world_of(a_cluster(), replace(vm, status=replace(vm.status, **status)))

    assert is_abandoned(world.state, "n2", VM_ID) == abandoned


@pytest.mark.parametrize(
    ("cluster", "name", "abandoned"),
    [
        (a_cluster(), VM_ID, True),
        (a_cluster(), "web-1", False),
        (a_cluster(), VM_ID.replace("vm-", "volume-"), False),
        (replace(a_cluster(), cell="000000"), VM_ID, False),
        (restored_cluster(SECOND, recovering=True), VM_ID, False),
        (restored_cluster(SECOND, awaits_review=True), VM_ID, False),
        (restored_cluster(SECOND, awaits_review=False), VM_ID, True),
    ],
)
def test_a_log_without_a_vm_goes_only_if_this_cluster_has_deleted_that(cluster, name, abandoned):
    assert is_abandoned(world_of(cluster).state, "n2", name) == abandoned
