"""Shares the fixtures of ``tests/unit/core/commands/test_upgrade.py``."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from shared.model import SCHEMA_LEVEL
from shared.parts.inventory import VersionFacts
from shared.version import VERSION
from tests.worlds.api.world import REPLICA, World

NOW = replace(REPLICA, version=VERSION)


def versions(agent: str) -> VersionFacts:
    return VersionFacts(agent=agent, libvirt="9.0.0", qemu="7.2", kernel="6.1")


def of_level(level: int) -> World:
    """Return a cluster of a level, whose one replica is of this release."""
    world = World()
    (stored,) = world.state.clusters.values()
    world.state.put(replace(stored.record, schema_level=level), world.state.revision + 1)
    world.state.advanced(world.state.revision + 1)
    world.replicas = (NOW,)
    return world


@pytest.fixture
def world() -> World:
    """Return a cluster one level below the newest, with one node, which is upgraded."""
    world = of_level(SCHEMA_LEVEL - 1)
    world.join("n1", versions=versions(VERSION))
    return world


def level(world: World) -> int:
    found = world.state.cluster()
    assert found is not None
    return found.schema_level
