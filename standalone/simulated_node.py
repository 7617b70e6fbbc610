"""Runs a simulated node: its agent with the normal code, simulated guests, and a plug to pull."""

from __future__ import annotations

import asyncio
import itertools
import random
import uuid
from collections.abc import Callable
from datetime import datetime

from msgspec import Struct, field
from msgspec.structs import replace

from agent.agent_metrics import AgentMetrics
from agent.app import Agent, AgentPorts, GuestPorts
from agent.append_log import MemoryLog
from agent.inventory import NodeFacts
from agent.record_copies import MemoryCopies
from agent.session.grpc import Dialler
from agent.simulated.consoles import SimulatedConsoles
from agent.simulated.driver import SimulatedDriver, simulated_facts
from agent.simulated.fabric import MIGRATION_SUFFIX, SimulatedFabric, SimulatedRelays
from agent.simulated.facts import simulated_ovn
from agent.simulated.guest_agents import SimulatedGuestAgents
from agent.simulated.node import SimulatedNodeState
from agent.simulated.restores import SimulatedExports
from agent.simulated.watchdog import SimulatedWatchdog
from agent.storage.image_fetch import ImagePorts
from agent.storage.image_state import MemoryDownloadStates
from agent.telemetry.figures import CONTENT_TYPE
from agent.telemetry.metrics_server import MetricsServer
from agent.telemetry.sample_buffer import SampleBuffer
from agent.telemetry.sampler import Sampler
from agent.telemetry.uploader import SampleUploader
from controlplane.features.ovn.simulated import SimulatedOvn
from shared.messages.hardware import HardwareReport
from shared.messages.samples import Sample
from shared.parts.cpu_models import LEVELS
from shared.parts.inventory import DeviceFacts
from shared.parts.virtualization import KVM
from shared.runtime.clock import Clock
from shared.runtime.executor import inline
from shared.runtime.tasks import until_one_ends
from shared.transport.tls import TlsMaterial
from shared.version import VERSION
from standalone.ports import LOOPBACK

CPUS = 4
# Enough for the README's examples; simulated guests use none of this machine's memory.
MEMORY_MIB = 16384
SHARED_POOL = "shared"
SAMPLE_PERIOD_S = 5.0
BATCH_PERIOD_S = 10.0


class Plug:
    """Gives a simulated node its power. Pulled, it ends the node's agent and guests at once."""

    def __init__(self) -> None:
        self._pulled, self._in = asyncio.Event(), asyncio.Event()
        self.put_in()

    @property
    def is_in(self) -> bool:
        return self._in.is_set()

    def pull(self) -> None:
        self._in.clear()
        self._pulled.set()

    def put_in(self) -> None:
        self._pulled.clear()
        self._in.set()

    def cycle(self) -> None:
        self.pull()
        self.put_in()

    async def wait_pulled(self) -> None:
        await self._pulled.wait()

    async def wait_in(self) -> None:
        await self._in.wait()


class SimulatedNode(Struct, frozen=True, kw_only=True):
    """A node's name and hardware. ``measure`` may replace each sample of the node and its VMs.

    ``read_hardware`` gets the id of the node's boot and the time.
    """

    name: str
    plug: Plug = field(default_factory=Plug)
    cpus: int = CPUS
    memory_mib: int = MEMORY_MIB
    pool_gib: float = 1024.0
    labels: dict[str, str] = {}
    devices: tuple[DeviceFacts, ...] = ()
    ksm: bool = False
    has_migration_network: bool = False
    measure: Callable[[Sample], Sample] = lambda sample: sample
    read_hardware: Callable[[str, datetime], HardwareReport] | None = None
    watchdog: SimulatedWatchdog | None = None
    needs_reboot: bool = False


class _Disk(Struct, frozen=True):
    """The agent's files, which a loss of power leaves."""

    log: MemoryLog
    downloads: MemoryDownloadStates
    record_copies: MemoryCopies


async def run_node(
    node: SimulatedNode,
    replica: str,
    tls: TlsMaterial,
    fabric: SimulatedFabric,
    ovn: SimulatedOvn,
    clock: Clock,
    rng: random.Random,
) -> None:
    """Run a node until cancelled; ``replica`` is the control plane's address for agents.

    Its metrics are at a port of the loopback, where the control plane sends a Prometheus.
    """
    name, plug = node.name, node.plug
    tunnels = f"192.0.2.{len(ovn.nodes) + 1}"
    facts = simulated_facts(
        cpus=node.cpus,
        memory_mib=node.memory_mib,
        pool_gib=node.pool_gib,
        pools=("default", SHARED_POOL),
        shared_pools=(SHARED_POOL,),
        ovn=simulated_ovn(tunnels),
    )
    # Report encrypted migration and KVM, like a real node, although both are simulated.
    cpu = replace(facts.cpu, models=(*facts.cpu.models, *LEVELS))
    facts = replace(facts, cpu=cpu, migration_tls=True, virtualization=KVM)
    facts = replace(facts, devices=node.devices, ksm=node.ksm)
    # The node's name is also its address in the simulated network.
    state, disk = (
        SimulatedNodeState(facts, fabric, name),
        _Disk(MemoryLog(), MemoryDownloadStates(), MemoryCopies()),
    )
    state.needs_reboot = node.needs_reboot
    chassis = ovn.add_node(name, tunnels, state.ovn_taps)
    for boot in itertools.count(1):
        await plug.wait_in()
        chassis.follows = True
        boot_id = f"boot-{boot}-{name}"
        if node.watchdog is not None:
            node.watchdog.boot(boot_id)
        await until_one_ends(
            plug.wait_pulled(), _run_agent(node, boot_id, state, disk, replica, tls, clock, rng)
        )
        if node.watchdog is not None:
            node.watchdog.power_off()
        state.reboot()
        chassis.reboot()
        chassis.follows = False


async def _run_agent(
    node: SimulatedNode,
    boot_id: str,
    state: SimulatedNodeState,
    disk: _Disk,
    replica: str,
    tls: TlsMaterial,
    clock: Clock,
    rng: random.Random,
) -> None:
    driver, dialler = SimulatedDriver(state, clock), Dialler(tls, rng)
    agents = SimulatedGuestAgents(state)
    read = node.read_hardware
    ports = AgentPorts(
        hypervisor=driver,
        relays=SimulatedRelays(state.fabric, node.name),
        log=disk.log,
        offload=inline,
        images=ImagePorts(driver.images, disk.downloads, dialler.image, inline, rng),
        disks=driver.disks,
        direct_copies=driver.direct_copies,
        restores=driver.restores,
        exports=SimulatedExports(state.fabric, node.name),
        dial=dialler.session,
        rng=rng,
        guests=GuestPorts(SimulatedConsoles(state), agents, dialler.console, agents.check_service),
        backups=driver.backups,
        standbys=driver.standbys,
        file_helpers=driver.file_helpers,
        clock=clock,
        record_copies=disk.record_copies,
        watchdog=node.watchdog,
        needs_reboot=lambda: state.needs_reboot,
        read_hardware=None if read is None else lambda: inline(lambda: read(boot_id, clock.now())),
    )

    def metrics_text() -> bytes:
        return figures.render()

    metrics = MetricsServer(metrics_text, CONTENT_TYPE)
    port = await metrics.start(LOOPBACK, 0)
    agent = Agent(_node_facts(node, boot_id, port), (replica,), ports)
    buffer = SampleBuffer(BATCH_PERIOD_S)

    async def node_sample() -> Sample | None:
        node_id, at = agent.node_id, clock.now().timestamp()
        return None if node_id is None else node.measure(Sample(object=node_id, at=at))

    async def vm_samples() -> tuple[Sample, ...]:
        return tuple(map(node.measure, await driver.samples()))

    sampler = Sampler(
        node_sample,
        vm_samples,
        buffer,
        sample_period_s=SAMPLE_PERIOD_S,
        batch_period_s=BATCH_PERIOD_S,
    )
    telemetry = SampleUploader(
        (replica,), dialler.telemetry, buffer, agent.telemetry_hello, clock, rng
    )
    figures = AgentMetrics(agent, sampler, buffer, telemetry)
    try:
        async with asyncio.TaskGroup() as tasks:
            for coroutine in (driver.run(), agent.run(), sampler.run(), telemetry.run()):
                tasks.create_task(coroutine)
    finally:
        await metrics.close()
        await dialler.close()


def _node_facts(node: SimulatedNode, boot_id: str, port: int) -> NodeFacts:
    migration = node.name + MIGRATION_SUFFIX if node.has_migration_network else ""
    return NodeFacts(
        name=node.name,
        address=node.name,
        relay_address=node.name,
        migration_address=migration,
        migration_relay=migration,
        labels=node.labels,
        boot_id=boot_id,
        incarnation=uuid.uuid4().hex,
        agent_version=VERSION,
        metrics_address=f"{LOOPBACK}:{port}",
    )
