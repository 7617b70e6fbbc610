"""Shares the fixtures of ``tests/unit/core/commands/resources/test_flavors.py``."""

from __future__ import annotations

from typing import Any

import pytest

from controlplane.commands.resources.flavors import CreateFlavor
from shared.model import Vm
from shared.records.flavors import Flavor
from tests.worlds.api.world import BORN, SYSTEM, World


def make_flavor(world: World, name: str = "large", **changes: Any) -> str:
    given = {"vcpus": 4, "memory_mib": 8192} | changes
    flavor = Flavor(id="", name=name, created_at=BORN, **given)
    return world.apply(CreateFlavor(flavor=flavor, by=SYSTEM))


@pytest.fixture
def world() -> World:
    world = World()
    world.join("n1")
    make_flavor(world)
    return world


async def create(world: World, **body: Any) -> Vm:
    async with world.client() as client:
        answer = await client.post("/api/v1/vms", json={"name": "web-1", **body})
    assert answer.status_code == 202, answer.text
    vm = world.state.vms[answer.json()["target"]].record
    assert isinstance(vm, Vm)
    return vm
