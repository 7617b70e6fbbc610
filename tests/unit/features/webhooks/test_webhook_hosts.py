"""Tests the setting of the hosts to which tenants' webhooks may lead."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.commands.cluster.settings import ChangeSettings, SettingsPatch
from controlplane.commands.upgrade import STORAGE_LEVEL
from controlplane.features.webhooks.endpoint import hosts_for
from shared.errors import UpgradeUnfinished
from shared.parts.cluster.settings import WebhookSettingsPatch
from tests.worlds.api.world import SYSTEM, World
from tests.worlds.cli.fake_api import Cli, FakeApi
from tests.worlds.cli.fixtures import api, cell, cli
from tests.worlds.commands.upgrade import of_level

__all__ = ["api", "cell", "cli"]

SETTINGS = "/api/v1/cluster/settings"


async def set_hosts(world, hosts):
    async with world.client() as client:
        return (await client.patch(SETTINGS, json={"webhooks": {"hosts": hosts}})).json()


async def test_hosts_are_stored_in_one_spelling_and_replace_the_earlier_ones():
    world = World()
    await set_hosts(world, ["old.example.com"])
    given = ["*.Example.com:443", "*.example.com", "x.example.com", "10.0.0.5:80", "[FD00:0::5]"]
    stored = ["*.example.com", "x.example.com", "10.0.0.5:80", "[fd00::5]"]
    assert (await set_hosts(world, given))["webhook_hosts"] == stored
    assert hosts_for(world.state, "ten-1") == tuple(stored)
    assert (await set_hosts(world, None))["webhook_hosts"] == []


async def test_bad_hosts_are_refused_with_every_fault_and_change_nothing():
    world = World()
    stars = ["*", "a.*.example.com", "*example.com", "*.*.example.com", "example.*", "a.com:*"]
    others = ["", "*.", "*.0.0.1", "https://*.a.com", "a.com/in", "a.com:0", "a:70000", "a,b", "ö"]
    errors = (await set_hosts(world, [*stars, *others, "good.example.com"]))["errors"]
    assert [each["pointer"] for each in errors] == [
        f"/webhooks/hosts/{number}" for number in range(len(stars) + len(others))
    ]
    assert sum("first label" in each["message"] for each in errors) == len(stars)
    assert (await set_hosts(world, [f"h{n}.example.com" for n in range(201)]))["status"] == 422
    assert world.state.cluster().webhooks.hosts == ()


async def test_the_setting_waits_for_the_end_of_an_upgrade():
    world = of_level(STORAGE_LEVEL - 1)
    patch = SettingsPatch(webhooks=WebhookSettingsPatch(hosts=("a.example.com",)))
    with pytest.raises(UpgradeUnfinished):
        world.apply(ChangeSettings(patch=patch, by=SYSTEM))

    async def leader_of_the_previous_release(command):
        return "settings"

    world.context = replace(world.context, execute=leader_of_the_previous_release)
    assert (await set_hosts(world, ["a.example.com"]))["code"] == "upgrade_unfinished"


def test_the_command_sets_shows_and_clears_them(cli: Cli, api: FakeApi):
    api.on("PATCH", "cluster/settings", {"webhook_hosts": ["*.example.com", "cmdb:8443"]})
    hosts = ("--webhook-host", "*.example.com", "--webhook-host", "cmdb:8443")
    assert cli.run("cluster", "settings", *hosts) == 0
    assert "*.example.com, cmdb:8443" in cli.stdout
    assert cli.run("cluster", "settings", "--no-webhook-hosts") == 0
    assert cli.run("cluster", "settings", "--no-webhook-hosts", *hosts) == 2
    assert [each.json() for each in api.sent("PATCH")] == [
        {"webhooks": {"hosts": ["*.example.com", "cmdb:8443"]}},
        {"webhooks": {"hosts": []}},
    ]
