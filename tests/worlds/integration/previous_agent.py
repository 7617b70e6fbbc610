"""The previous release's agent on a simulated node, in the test's own event loop.

Its session, fence and state files are that release's own. The node is the present one, behind ports
that translate, so it outlives an upgrade of its agent.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from typing import Any

from msgspec.structs import replace

from agent.simulated.consoles import SimulatedConsoles
from agent.simulated.driver import SimulatedDriver
from agent.simulated.fabric import SimulatedRelays
from agent.simulated.guest_agents import SimulatedGuestAgents
from agent.simulated.restores import SimulatedExports
from shared.model import NodeState
from shared.runtime.clock import SystemClock
from shared.runtime.executor import inline
from tests.integration.simulated_agent import Impatient, SlowCalls, WitnessNode, facts_of
from tests.integration.world import World
from tests.previous_release import VERSION
from tests.sim.previous import Translated, load, to_previous


@asynccontextmanager
async def previous_agent(world: World, node: WitnessNode) -> AsyncIterator[None]:
    """Run the agent, from when its node is ready until the context is left."""
    app, rng = load("agent.app"), Impatient()
    state_dir = world.cell.directory / "agents" / node.name
    dialler = load("agent.session.grpc").Dialler(to_previous(world.cell.node_tls(node.name)), rng)
    driver = SimulatedDriver(node, SystemClock(), SlowCalls())
    downloads = load("agent.storage.image_state").DownloadStateFiles(state_dir / "images")
    consoles, agents = SimulatedConsoles(node), SimulatedGuestAgents(node)
    ports: dict[str, Any] = {
        "hypervisor": driver,
        "relays": SimulatedRelays(node.fabric, node.address),
        "disks": driver.disks,
        "restores": driver.restores,
        "standbys": driver.standbys,
        "exports": SimulatedExports(node.fabric, node.address),
    }
    with closing(load("agent.append_log").FileLog(state_dir / "fence")) as log:
        agent = app.Agent(
            to_previous(replace(facts_of(node), agent_version=VERSION)),
            (world.replica.agents_address,),
            app.AgentPorts(
                **{name: Translated(port) for name, port in ports.items()},
                log=log,
                offload=inline,
                images=load("agent.storage.image_fetch").ImagePorts(
                    Translated(driver.images), downloads, dialler.image, inline, rng
                ),
                dial=dialler.session,
                rng=rng,
                guests=app.GuestPorts(Translated(consoles), Translated(agents), dialler.console),
                read_hardware=node.read_hardware and Translated(node).read_hardware,
            ),
        )
        running = asyncio.ensure_future(agent.run())
        try:
            await world.node_is(node, NodeState.READY)
            yield
        finally:
            running.cancel()
            (end,) = await asyncio.gather(running, return_exceptions=True)
            await dialler.close()
            await driver.close()
            if isinstance(end, Exception):
                raise end
