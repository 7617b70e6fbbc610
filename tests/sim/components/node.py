"""A node in the simulation: what its disk and libvirtd keep, and its agents one after the other."""

from __future__ import annotations

import asyncio
import math
import random
from typing import TYPE_CHECKING

from agent.app import Agent, AgentPorts, GuestPorts
from agent.append_log import MemoryLog
from agent.fence import Boot, Fence
from agent.inventory import NodeFacts
from agent.record_copies import MemoryCopies
from agent.relay.reach import REACH_LIMIT_S
from agent.session.session import LeaderChannel
from agent.simulated.consoles import SimulatedConsoles
from agent.simulated.driver import SimulatedDriver
from agent.simulated.fabric import SimulatedRelays
from agent.simulated.guest_agents import SimulatedGuestAgents
from agent.simulated.node import SimulatedNodeState
from agent.simulated.restores import SimulatedExports
from agent.simulated.watchdog import SimulatedWatchdog
from agent.storage.image_fetch import ImagePorts, ImageStream
from agent.storage.image_state import MemoryDownloadStates
from agent.telemetry.sample_buffer import SampleBuffer
from agent.telemetry.sampler import Sampler
from agent.telemetry.uploader import SampleUploader, TelemetryChannel
from controlplane.features.ovn.simulated import OvnTimes, SimulatedOvn
from shared.journals.fencing import Reached
from shared.messages.consoles import CONSOLE_METHOD
from shared.messages.protocol import SESSION_METHOD
from shared.messages.samples import Sample
from shared.messages.telemetry import TELEMETRY_METHOD
from shared.model import ObservedPower
from shared.parts.machines import MachineIdentity
from shared.records.images import IMAGE_METHOD, ImageRequest
from shared.runtime.executor import inline
from shared.version import VERSION
from tests.sim.components.agent_ports import (
    LibvirtdCalls,
    LogOfProcess,
    ProcessHypervisor,
    RelaysOfProcess,
)
from tests.sim.components.backup_ports import ProcessBackups
from tests.sim.components.disk_ports import ProcessDirectCopies, ProcessDisks, ProcessRestores
from tests.sim.components.image_ports import NotesOfProcess, ProcessImages
from tests.sim.components.libvirtd import Libvirtd
from tests.sim.components.node_ovn import NodeOvn
from tests.sim.components.process import Process
from tests.sim.components.standby_ports import ProcessStandbys
from tests.sim.invariants import Found
from tests.sim.observers.events import BootEnded, Died
from tests.sim.previous_processes import make_agent

if TYPE_CHECKING:
    from tests.sim.cluster import SimCluster

# One pool's name on every node, and the same files.
SHARED_POOL = "shared"
SAMPLE_PERIOD_S = 5.0
BATCH_PERIOD_S = 10.0
# After this time, the kernel has written what nobody has flushed.
WRITEBACK_S = 30.0


class SimNode:
    """``is_previous``: its next agent is of the previous release.

    ``slow_log_s``: how long a write to the agent's log takes, at least and at most. ``is_gone``:
    its power never comes back. ``labels`` are those of its next agent. A copy has the
    certificate of ``node_name``, and neither reaches other nodes nor shares their storage."""

    def __init__(
        self, cluster: SimCluster, name: str, replicas: tuple[str, ...], copy_of: str = ""
    ) -> None:
        self._cluster = cluster
        self._rng = cluster.part()
        self._replicas = replicas
        self._boots = 0
        self._started = 0
        self.name = name
        self.node_name = copy_of or name
        self.hardware = MachineIdentity(firmware_uuid=f"uuid-{name}", macs=(f"mac-{name}",))
        self._copies = 0
        self.state = SimulatedNodeState(cluster.facts(), None if copy_of else cluster.fabric, name)
        ovn = SimulatedOvn(lambda _one, _other: False, OvnTimes()) if copy_of else cluster.ovn
        self.ovn = NodeOvn(ovn, self.state)
        if cluster.settings.ovn:
            self.ovn.install()
        self.log = MemoryLog()
        self.notes = MemoryDownloadStates()
        self.record_copies = MemoryCopies()
        self.slow_log_s: tuple[float, float] | None = None
        self.process: Process | None = None
        self.agent: Agent | None = None
        self.is_previous = False
        # Until then, an agent of the previous release may have left out a flush.
        self._previous_until_s = -math.inf
        self.is_gone = False
        self.labels: dict[str, str] = {}
        self.migration_address = ""
        self._main: asyncio.Task[None] | None = None
        self.powered = True
        self.watchdog: SimulatedWatchdog | None = None
        self.libvirtd = self._boot()

    def start_agent(self) -> None:
        """Start a new agent on what disk and libvirtd have kept."""
        assert self.process is None, "a node has one agent"
        self._started += 1
        self.state.miss_ends()
        process = Process(
            self.name, f"{self.name}.{self._started}", self._cluster.host_clock(self.name)
        )
        self._cluster.trace.note(f"start {process.incarnation} in {self.libvirtd.boot_id}")
        self.process = process
        now_s = asyncio.get_running_loop().time()
        self._previous_until_s = (
            math.inf if self.is_previous else min(self._previous_until_s, now_s)
        )
        self._main = process.spawn(self._run(process), process.incarnation)

    def crash_agent(self, *, power_loss: bool = False) -> None:
        """kill -9; guests go on."""
        if self.process is None:
            return
        self._cluster.trace.note(f"kill {self.process.incarnation}")
        process, self.process, self.agent = self.process, None, None
        process.kill(power_loss=power_loss)
        self.libvirtd._driver.direct_copies.lose_tokens()

    async def stop_agent(self) -> None:
        if self._main is not None:
            self._main.cancel()
            await asyncio.wait({self._main})
        self.crash_agent()

    def lose_power(self) -> None:
        """Cut the power: every process ends at once; files on disk survive."""
        self._cluster.trace.note(f"{self.name} loses power")
        self.powered = False
        if self.watchdog is not None:
            self.watchdog.power_off()
            self._cluster.observe(BootEnded(self.name, self.libvirtd.boot_id))
        self.crash_agent(power_loss=True)
        self.libvirtd.go_away()
        for relay in self._cluster.fabric.relays.values():
            if relay.destination == self.name or (relay.used and relay.source_node == self.name):
                relay.end()
        self._lose_removals()
        self.state.reboot()
        self.ovn.lose_power()
        # Nothing answers before the next boot, no migration's peer either.
        self.state.libvirtd_dies()
        self.libvirtd.end_boot()

    def _lose_removals(self) -> None:
        """Bring back the domains whose removal is not on disk yet."""
        since_s = max(asyncio.get_running_loop().time() - WRITEBACK_S, self._previous_until_s)
        for name, (domain, at_s) in self.state.unflushed_removals.items():
            if at_s > since_s:
                self.state.domains.setdefault(name, domain)
        self.state.unflushed_removals.clear()

    def boot(self) -> None:
        """Come up again, in a new boot, with nothing running; unless it is gone for ever."""
        if self.is_gone:
            return
        self.powered = True
        self.state.reboot()
        self.ovn.boot()
        self.libvirtd = self._boot()
        if self.watchdog is not None:
            self.watchdog.boot(self.libvirtd.boot_id)
        self.start_agent()

    def copy(self, hardware: MachineIdentity) -> SimNode:
        """Return a spare machine with the agent's state and the volumes of this moment."""
        self._copies += 1
        copy = SimNode(self._cluster, f"{self.name}-copy-{self._copies}", self._replicas, self.name)
        self._cluster.network.certificates[copy.name] = self.name
        copy.hardware, copy.labels = hardware, self.labels
        copy.log.rewrite(self.log.read())
        for pool, volumes in self.state.pools.items():
            copy.state.pools[pool] = dict(volumes)
        copy.state.storage.over.update(self.state.storage.over)
        return copy

    def spare_hardware(self, rng: random.Random) -> MachineIdentity:
        """Return another machine's identity, which may share a part of this one's, or be empty."""
        uuid = rng.choice(("uuid-spare", self.hardware.firmware_uuid, ""))
        macs = rng.choice((("mac-spare",), self.hardware.macs if uuid == "uuid-spare" else ()))
        return MachineIdentity(firmware_uuid=uuid, macs=macs)

    def recorded_boots(self) -> tuple[Boot, ...]:
        return Fence(self.log, inline).boots

    def found(self) -> Found:
        """Return the node's actual state."""
        shared = sorted({SHARED_POOL, *self.state.storage.ceph_pools})
        ours = {d.vm_id: d for d in self.state.domains.values() if d.vm_id is not None}
        return Found(
            node=self.name,
            running={
                vm: d.generation for vm, d in ours.items() if d.is_active() and not d.incoming
            },
            paused=tuple(vm for vm, d in ours.items() if d.power is ObservedPower.PAUSED),
            defined={vm: d.generation for vm, d in ours.items()},
            volumes=tuple(
                name
                for pool in self.state.pools
                if pool not in shared
                for name in self.state.pools[pool]
            ),
            shared_volumes=tuple(name for pool in shared for name in self.state.pools[pool]),
            over={name: below for (_, name), below in self.state.storage.over.items()},
            is_gone=self.is_gone,
        )

    def _log_delay_s(self) -> float:
        return 0.0 if self.slow_log_s is None else self._rng.uniform(*self.slow_log_s)

    def _boot(self) -> Libvirtd:
        self._boots += 1
        return Libvirtd(
            self.name,
            f"boot-{self.name}-{self._boots}",
            self.state,
            SimulatedDriver(self.state, self._cluster.clock_of(self.name)),
            self._cluster.part(),
            self._cluster.observe,
            self._cluster.settings.held_up_share,
        )

    async def _run(self, process: Process) -> None:
        rng = random.Random(self._rng.getrandbits(64))
        hypervisor = ProcessHypervisor(process, self.libvirtd)
        log = LogOfProcess(self.log, process, self._log_delay_s)
        cluster = self._cluster
        relays = RelaysOfProcess(
            self.name, process, SimulatedRelays(cluster.fabric, self.name), cluster.observe
        )
        try:
            async with asyncio.TaskGroup() as tasks:
                agent = self.agent = self._make_agent(process, (hypervisor, relays, log), rng)
                tasks.create_task(agent.run())
                if cluster.settings.telemetry and not self.is_previous:
                    self._measure(tasks, agent, hypervisor, rng)
        except (asyncio.CancelledError, GeneratorExit):
            raise
        except BaseException as error:
            self._cluster.observe(Died(process.incarnation, repr(error)))

    def _make_agent(
        self,
        process: Process,
        given: tuple[ProcessHypervisor, RelaysOfProcess, LogOfProcess],
        rng: random.Random,
    ) -> Agent:
        cluster = self._cluster
        hypervisor, relays, log = given
        facts = NodeFacts(
            name=self.node_name,
            address=self.name,
            relay_address=self.name,
            migration_address=self.migration_address,
            migration_relay=self.migration_address,
            labels=self.labels,
            boot_id=self.libvirtd.boot_id,
            incarnation=process.incarnation,
            agent_version=VERSION,
        )

        async def dial(address: str) -> LeaderChannel:
            return await cluster.network.dial(address, SESSION_METHOD)

        async def read_identity() -> MachineIdentity:
            return self.hardware

        ports = AgentPorts(
            hypervisor=hypervisor,
            relays=relays,
            log=log,
            offload=log.offload,
            images=self._image_ports(process, rng),
            disks=ProcessDisks(LibvirtdCalls(process, self.libvirtd)),
            direct_copies=self._direct_copies(process),
            restores=ProcessRestores(LibvirtdCalls(process, self.libvirtd)),
            exports=SimulatedExports(cluster.fabric, self.name),
            dial=dial,
            rng=rng,
            guests=GuestPorts(
                consoles=SimulatedConsoles(self.state),
                agents=SimulatedGuestAgents(self.state),
                dial=lambda address: cluster.network.dial(address, CONSOLE_METHOD),
                check_service=SimulatedGuestAgents(self.state).check_service,
            ),
            reach=self._reach,
            watchdog=self.watchdog,
            needs_reboot=lambda: self.state.needs_reboot,
            clock=cluster.clock_of(self.name),
            record_copies=self.record_copies,
            read_identity=read_identity,
            backups=(
                ProcessBackups(
                    process, self.libvirtd, lambda *call: cluster.watch_disks(self, *call)
                )
                if cluster.settings.backups
                else None
            ),
            standbys=ProcessStandbys(LibvirtdCalls(process, self.libvirtd), self.state),
            file_helpers=self.libvirtd._driver.file_helpers,
        )
        if self.is_previous:
            return make_agent(cluster, facts, self._replicas, ports)
        return Agent(facts, self._replicas, ports)

    def _direct_copies(self, process: Process) -> ProcessDirectCopies | None:
        if not self._cluster.settings.direct_copies:
            return None
        calls = LibvirtdCalls(process, self.libvirtd)
        return ProcessDirectCopies(process, calls, self.libvirtd._driver.direct_copies)

    async def _reach(self, address: str) -> Reached:
        """Try to reach another node; its kernel refuses what no agent accepts."""
        if self._cluster.fabric.linked(self.name, address):
            return Reached.REFUSES
        await asyncio.sleep(REACH_LIMIT_S)
        return Reached.NOTHING

    def _image_ports(self, process: Process, rng: random.Random) -> ImagePorts:
        async def dial(address: str, request: ImageRequest) -> ImageStream:
            stream = await self._cluster.network.dial(address, IMAGE_METHOD)
            await stream.send(request)
            return stream

        return ImagePorts(
            pool=ProcessImages(LibvirtdCalls(process, self.libvirtd), self.state),
            states=NotesOfProcess(self.notes, process),
            dial=dial,
            offload=inline,
            rng=rng,
        )

    def _measure(
        self,
        tasks: asyncio.TaskGroup,
        agent: Agent,
        hypervisor: ProcessHypervisor,
        rng: random.Random,
    ) -> None:
        cluster = self._cluster
        clock = cluster.clock_of(self.name)
        buffer = SampleBuffer(BATCH_PERIOD_S)

        async def node_sample() -> Sample | None:
            node_id = agent.node_id
            at = clock.now().timestamp()
            return None if node_id is None else Sample(object=node_id, at=at)

        async def dial(address: str) -> TelemetryChannel:
            return await cluster.network.dial(address, TELEMETRY_METHOD)

        sampler = Sampler(
            node_sample,
            hypervisor.samples,
            buffer,
            sample_period_s=SAMPLE_PERIOD_S,
            batch_period_s=BATCH_PERIOD_S,
        )
        telemetry = SampleUploader(self._replicas, dial, buffer, agent.telemetry_hello, clock, rng)
        tasks.create_task(sampler.run())
        tasks.create_task(telemetry.run())
