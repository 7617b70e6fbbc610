"""Tests that the watch over old guests says when it cannot see them."""

from __future__ import annotations

from datetime import timedelta
from types import SimpleNamespace

import pytest

from controlplane.features.imports.checks import check_imports
from controlplane.features.imports.reconcilers.old_guests import WatchOldGuests
from tests.worlds.features.import_world import ImportWorld


class WatchedWorld(ImportWorld):
    def __init__(self):
        super().__init__()
        term = SimpleNamespace(
            state=self.state,
            clock=self.clock,
            encryptor=None,
            vaults=self.vaults,
            applier=SimpleNamespace(submit=self._submit),
        )
        self._watch = WatchOldGuests(term)

    async def _submit(self, command):
        self.apply(command)

    async def watch(self, minutes):
        for _ in range(minutes):
            self.clock.at += timedelta(minutes=1)
            await self._watch.reconcile()

    def was_seen_off(self, at):
        return abs(self.record.old_seen_off_at - at) < timedelta(seconds=1)

    @property
    def findings(self):
        return [issue.code.value for issue in check_imports(self.state)]


@pytest.fixture
async def world():
    made = WatchedWorld()
    await made.start()
    return made


@pytest.mark.parametrize(
    ("change", "is_alert"),
    [
        ({"password": "changed"}, True),
        ({"host_key": "ssh-ed25519 AAAA"}, True),
        ({"is_unsure": True}, True),
        ({"is_away": True}, False),
    ],
    ids=["password", "host key", "unknown", "unreachable"],
)
async def test_watch_that_cannot_see_says_so_until_it_sees_again(world, change, is_alert):
    await world.watch(2)
    seen_at, before = world.clock.now(), {name: getattr(world.there, name) for name in change}
    vars(world.there).update(change)

    await world.watch(1)
    assert world.findings == []
    await world.watch(3)

    assert world.findings == ["import_unwatched"]
    assert world.record.is_watch_failing == is_alert
    assert world.was_seen_off(seen_at)
    shown = await world.ask_api("GET", "/imports/web-shop")
    assert shown["unwatched_why"]
    assert "unknown whether" in shown["advice"]

    vars(world.there).update(before)
    await world.watch(1)
    assert (world.findings, world.record.unwatched) == ([], None)
    assert world.was_seen_off(world.clock.now())


async def test_sighting_is_recorded_only_every_ten_minutes(world):
    began, revision = world.clock.now(), world.state.revision
    await world.watch(15)
    assert world.was_seen_off(began + timedelta(minutes=10))
    assert world.state.revision == revision + 1


async def test_source_that_refuses_and_is_silent_in_turn_stays_an_alert(world):
    world.there.password = "changed"
    await world.watch(3)
    for is_away in (True, False, True):
        world.there.is_away = is_away
        await world.watch(1)
        assert world.record.is_watch_failing
