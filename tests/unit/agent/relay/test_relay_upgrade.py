"""A migration between an upgrade's switch of versions and the agents' restart.

The agents still run the previous release, and start their relay processes by its names; the code
that these load is this release's already.
"""

from __future__ import annotations

import os

import pytest

from tests.sim.previous import load, to_previous
from tests.source_tree import ROOT
from tests.worlds.agent.relay_world import (
    DESTINATION,
    NAME,
    SOURCE,
    RelayWorld,
    connected,
    exchange,
    serving,
    short_directory,
)

DATA = os.urandom(1 << 20)


async def test_agents_of_the_previous_release_move_a_guest_with_processes_of_this_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(load("agent.relay.spawn"), "_ROOT", ROOT)
    relays_of = load("agent.relay.node").NodeRelays
    with short_directory() as root:
        world = RelayWorld(root)
        source, destination = (
            relays_of(to_previous(world.settings(node)), world.environment)
            for node in (SOURCE, DESTINATION)
        )
        try:
            async with serving(destination) as world.port:
                token = await destination.admit(NAME, SOURCE)
                uri = await source.open(NAME, to_previous(world.target), token)
                async with connected(uri) as (reader, writer):
                    assert await exchange(reader, writer, DATA) == DATA
            await world.until_none_is_left()
        finally:
            source.stop()
            destination.stop()
            world.stop()
