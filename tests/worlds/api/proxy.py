"""Shares the fixtures of ``tests/unit/core/api/test_proxy.py``."""

from __future__ import annotations

import pytest

from controlplane.commands.cluster.settings import ChangeSettings, SettingsPatch
from shared.parts.cluster.settings import ProxyPatch
from tests.worlds.api.world import SYSTEM, World

URL = "https://cloud.example.com"
PROXY, CLIENT = "10.0.0.5", "198.51.100.7"


def set_proxy(world, **changes):
    world.apply(ChangeSettings(patch=SettingsPatch(proxy=ProxyPatch(**changes)), by=SYSTEM))


@pytest.fixture
def world() -> World:
    world = World()
    set_proxy(world, public_url=URL, trusted_proxies=(PROXY, "10.1.0.0/24", "fd00::/64"))
    return world
