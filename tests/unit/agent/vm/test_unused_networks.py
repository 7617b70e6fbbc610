"""Tests that a node removes a network once the leader reports that no VM there needs it."""

from __future__ import annotations

import pytest

from shared.errors import HypervisorUnavailable
from shared.messages.protocol import Intent
from shared.model import NicSpec
from shared.parts.attachments import NatFacts, Port
from tests.worlds.agent.agent_world import VM, node
from tests.worlds.core.world import spec

pytestmark = pytest.mark.virtual_clock

PORT = Port(
    network="inner",
    mac="52:54:00:00:00:01",
    nat=NatFacts(subnet="10.77.5.0/24", gateway="10.77.5.1"),
)
SPEC = spec(nics=(NicSpec(network="inner"),))


async def test_a_network_leaves_with_the_last_vm() -> None:
    async with node() as it:
        await it.agent.drop_all_but((VM,))
        await it.wants(spec=SPEC, ports=(PORT,))
        assert it.state.nat_networks == {"inner"}
        await it.wants(spec=SPEC, ports=(PORT,), intent=Intent.REMOVE, revision=12)
        assert it.state.nat_networks == set()


async def test_deleted_network_is_removed_once_the_leader_has_listed_all_vms() -> None:
    async with node() as it:
        it.state.nat_networks |= {"deleted"}
        await it.wants(spec=SPEC, ports=(PORT,))
        assert it.state.nat_networks == {"inner", "deleted"}
        it.hooks.refuse["remove_networks"] = HypervisorUnavailable("libvirtd is away")
        await it.agent.drop_all_but((VM,))
        await it.later()
        it.hooks.refuse.clear()
        for _ in range(10):
            await it.later()
        assert it.state.nat_networks == {"inner"}
