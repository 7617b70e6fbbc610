"""A real agent on a simulated node, in the test's own event loop.

Everything of the agent is the real thing (session, fence on its disk, gRPC, telemetry) but the
hypervisor. The node outlives its agents, as guests do, and is the witness of what became of them.
"""

from __future__ import annotations

import asyncio
import random
import uuid
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from agent.app import Agent, AgentPorts, GuestPorts
from agent.append_log import FileLog
from agent.inventory import NodeFacts
from agent.record_copies import CopyFiles
from agent.session.grpc import Dialler
from agent.session.session import ReadHardware
from agent.simulated.consoles import SimulatedConsoles
from agent.simulated.driver import SimulatedDriver, simulated_facts
from agent.simulated.fabric import SimulatedFabric, SimulatedRelays
from agent.simulated.guest_agents import SimulatedGuestAgents
from agent.simulated.node import SimulatedNodeState
from agent.simulated.restores import SimulatedExports
from agent.storage.image_fetch import ImagePorts
from agent.storage.image_state import DownloadStateFiles
from agent.telemetry.node_sampler import NodeSampler
from agent.telemetry.sample_buffer import SampleBuffer
from agent.telemetry.sampler import Sampler
from agent.telemetry.uploader import SampleUploader
from shared.derived.states import RUNNING_POWERS
from shared.model import ObservedPower
from shared.runtime.clock import SystemClock
from shared.runtime.executor import ThreadOffload
from shared.transport.tls import TlsMaterial
from shared.version import VERSION

# Replicas make no rate over less than half a second.
SAMPLE_PERIOD_S = 0.6
# Long enough that a burst of changes finds the node in the middle of many of them.
CALL_S = 0.02
BACKOFF_S_MAX = 0.5


class SlowCalls:
    """Each call of the hypervisor takes a while, as libvirt's do."""

    async def before(self, call: str, name: str) -> None:
        await asyncio.sleep(CALL_S)

    async def after(self, call: str, name: str) -> None:
        return None


class Impatient(random.Random):
    """Keeps every back-off short: half a minute without an agent would show a test nothing."""

    def uniform(self, a: float, b: float) -> float:
        return super().uniform(a, min(b, BACKOFF_S_MAX))


class WitnessNode(SimulatedNodeState):
    """A node that counts, by domain, how often its guest was started and how often it ended."""

    def __init__(self, name: str, fabric: SimulatedFabric | None = None) -> None:
        """Nodes of one ``fabric`` can copy files to each other."""
        facts = simulated_facts(cpus=16, memory_mib=32_768)
        super().__init__(facts, fabric, "" if fabric is None else name)
        self.name = name
        self.boot_id = str(uuid.uuid4())
        self.starts: Counter[str] = Counter()
        self.ends: Counter[str] = Counter()
        self.read_hardware: ReadHardware | None = None
        self._ran: set[str] = set()

    def changed(self, name: str) -> None:
        domain = self.domains.get(name)
        runs = domain is not None and domain.power in RUNNING_POWERS
        if runs and name not in self._ran:
            self._ran.add(name)
            self.starts[name] += 1
        elif not runs and name in self._ran:
            self._ran.discard(name)
            self.ends[name] += 1
        super().changed(name)

    def generations(self) -> dict[str, int]:
        """Return the generation of each running domain, by its name."""
        return {
            name: domain.generation
            for name, domain in self.domains.items()
            if domain.power is ObservedPower.RUNNING
        }

    def volumes(self) -> set[str]:
        return {volume for pool in self.pools.values() for volume in pool}


@asynccontextmanager
async def simulated_agent(
    node: WitnessNode,
    tls: TlsMaterial,
    replicas: Sequence[str],
    state_dir: Path,
    *,
    telemetry: bool = True,
) -> AsyncIterator[Agent]:
    """Run an agent until the context is left; what breaks it breaks the test.

    ``state_dir`` is the disk that an agent finds again when it comes back.
    """
    clock, rng = SystemClock(), Impatient()
    disk, sampling = ThreadOffload("fence"), ThreadOffload("sampling")
    log = FileLog(state_dir / "fence")
    driver, dialler = SimulatedDriver(node, clock, SlowCalls()), Dialler(tls, rng)
    downloads = DownloadStateFiles(state_dir / "images")
    agent = Agent(
        facts_of(node),
        tuple(replicas),
        AgentPorts(
            hypervisor=driver,
            relays=SimulatedRelays(node.fabric, node.address),
            log=log,
            offload=disk,
            images=ImagePorts(driver.images, downloads, dialler.image, disk, rng),
            disks=driver.disks,
            direct_copies=driver.direct_copies,
            restores=driver.restores,
            standbys=driver.standbys,
            file_helpers=driver.file_helpers,
            record_copies=CopyFiles(state_dir / "records"),
            exports=SimulatedExports(node.fabric, node.address),
            dial=dialler.session,
            rng=rng,
            guests=_guests(node, dialler),
            read_hardware=node.read_hardware,
        ),
    )
    buffer = SampleBuffer(SAMPLE_PERIOD_S)
    sampler = Sampler(
        NodeSampler(lambda: agent.node_id or "", sampling, clock).sample,
        driver.samples,
        buffer,
        sample_period_s=SAMPLE_PERIOD_S,
        batch_period_s=SAMPLE_PERIOD_S,
    )
    sender = SampleUploader(
        tuple(replicas), dialler.telemetry, buffer, agent.telemetry_hello, clock, rng
    )
    running = [
        asyncio.ensure_future(agent.run()),
        asyncio.ensure_future(dialler.keep_open(replicas)),
    ]
    if telemetry:
        running += [asyncio.ensure_future(sampler.run()), asyncio.ensure_future(sender.run())]
    try:
        yield agent
    finally:
        for task in running:
            task.cancel()
        ends = await asyncio.gather(*running, return_exceptions=True)
        await dialler.close()
        await driver.close()
        log.close()
        disk.close()
        sampling.close()
    for end in ends:
        if isinstance(end, Exception):
            raise end


def facts_of(node: WitnessNode) -> NodeFacts:
    return NodeFacts(
        name=node.name,
        address="127.0.0.1",
        relay_address="127.0.0.1:8445",
        labels={},
        boot_id=node.boot_id,
        incarnation=uuid.uuid4().hex,
        agent_version=VERSION,
    )


def _guests(node: WitnessNode, dialler: Dialler) -> GuestPorts:
    return GuestPorts(SimulatedConsoles(node), SimulatedGuestAgents(node), dialler.console)
