"""Tests that NICs which replace those of a template or a backup keep their security groups."""

from __future__ import annotations

from typing import Any

import pytest

from tests.worlds.api.world import new_vm
from tests.worlds.core.archived import TARGET, VAULT, archive
from tests.worlds.features.routing_api_world import RoutingApiWorld

SOURCE = [{"network": "app", "groups": ["web"]}, {"network": "back", "groups": ["db"]}]
APP, BACK, OTHER = ({"network": name} for name in ("app", "back", "other"))


@pytest.fixture
async def world() -> RoutingApiWorld:
    world = RoutingApiWorld()
    await world.furnish()
    for number, name in enumerate(("back", "other"), 1):
        await world.overlay(name, subnet=f"10.0.{number}.0/24", guarded=False)
    for name in ("web", "db"):
        await world.group(name)
    return world


def groups_of(world: RoutingApiWorld, name: str) -> list[str]:
    return [",".join(nic.groups) for nic in world.vm(name).spec.nics]


async def test_nics_keep_the_groups_of_the_template(world: RoutingApiWorld) -> None:
    spec = new_vm("any", nics=SOURCE)["spec"]
    await world.call("POST templates", {"name": "web", "spec": spec})
    cases: list[tuple[list[Any], list[str]]] = [
        ([APP | {"address": "10.0.0.120"}], ["web"]),
        ([BACK, APP], ["db", "web"]),
        ([OTHER, APP], ["db", "web"]),
        ([OTHER, APP, BACK], ["", "web", "db"]),
        ([APP | {"groups": ["db"]}, BACK | {"unfiltered": True}], ["db", ""]),
    ]
    for number, (nics, expected) in enumerate(cases):
        name = f"vm-{number}"
        await world.call("POST vms", {"name": name, "template": "web", "spec": {"nics": nics}})
        assert groups_of(world, name) == expected


async def test_restore_keeps_or_replaces_the_groups_of_the_backup(world: RoutingApiWorld) -> None:
    await world.call("POST vms", new_vm("a", nics=SOURCE, disks=[{"name": "root", "size_gib": 1}]))
    series = archive(world.vaults, world.vm("a"), world.ids.new("backup"), {})
    for record in (VAULT, TARGET, series):
        world.state.put(record, world.state.revision)
    restore = f"POST backups/{series.backups[0].id}/actions/restore"
    cases: list[tuple[dict[str, Any], list[str]]] = [
        ({"spec": {"nics": [APP | {"address": "10.0.0.130"}]}}, ["web"]),
        ({"groups": ["db"]}, ["db", "db"]),
        ({"unfiltered": True}, ["", ""]),
    ]
    for number, (order, expected) in enumerate(cases):
        await world.call(restore, order | {"name": f"vm-{number}"})
        assert groups_of(world, f"vm-{number}") == expected

    for order, pointer in (
        ({"groups": ["wbe"]}, "/groups/0"),
        ({"groups": ["db"], "unfiltered": True}, "/unfiltered"),
        ({"groups": ["db"], "spec": {"nics": []}}, "/groups"),
        ({"groups": ["db"], "into": "same-vm"}, "/groups"),
    ):
        assert (await world.faults(restore, order)).keys() == {pointer}
