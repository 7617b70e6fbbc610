"""Shares the fixtures of ``tests/unit/features/alerts/test_routes.py``."""

from __future__ import annotations

from controlplane.features.alerts.port import Receivers
from controlplane.features.alerts.receivers import ConfiguredReceivers
from controlplane.features.alerts.settings import AlertSettings
from tests.worlds.api.world import World

ROUTES = "/api/v1/alert-routes"


def world_with(*hosts: str) -> World:
    world = World()
    settings = AlertSettings(hosts=hosts, allow_http=True)
    receivers = ConfiguredReceivers(settings, world.context.encryptor, world.clock)
    world.context.ports[Receivers] = receivers
    return world
