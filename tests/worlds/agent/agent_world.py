"""Runs the agent's reconciler on a simulated node, for unit tests."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import datetime
from typing import Any, NoReturn

from agent.app import AgentPorts, build_standbys, build_vm_management
from agent.append_log import MemoryLog
from agent.files.offers import FileOffers
from agent.inventory import NodeFacts
from agent.relay.port import VaultExports
from agent.simulated.driver import SimulatedDriver, simulated_facts
from agent.simulated.fabric import SimulatedFabric, SimulatedRelays
from agent.simulated.node import SimulatedNodeState
from agent.simulated.restores import SimulatedExports
from agent.storage.image_fetch import ImagePorts
from agent.storage.image_state import MemoryDownloadStates
from shared.errors import Disconnected, HypervisorError, HypervisorUnavailable
from shared.messages.protocol import ImageProgress, MigrationProgress, VmReport
from shared.model import ObservedPower
from shared.runtime.executor import inline
from tests.image_replicas import Replicas, StoredImage
from tests.worlds.core.world import BORN, desired

VM = "vm-1"
A_WHILE_S = 5.0
# Calls that only read; ``Hooks.acts`` leaves them out.
READS = frozenset(
    {
        "domain",
        "domains",
        "facts",
        "migration_end",
        "is_arrival_blocked",
        "transfer",
        "figures",
        "layout",
        "check_source",
        "check_destination",
        "volumes",
        "image_content",
        "image_disk",
        "needed_images",
        "foreign_domains",
        "definitions",
        "preserve",
        "end_leftover_captures",
    }
)


class StillClock:
    def now(self) -> datetime:
        return BORN

    def boottime_s(self) -> float:
        return asyncio.get_running_loop().time()


class Hooks:
    """Records the calls that change something; delays or fails those that a test names."""

    def __init__(self) -> None:
        self.acts: list[str] = []
        self.hold_before: dict[str, asyncio.Event] = {}
        self.hold_after: dict[str, asyncio.Event] = {}
        self.lose_answers_of = ""
        self.refuse: dict[str, HypervisorError] = {}

    async def before(self, call: str, name: str) -> None:
        if call not in READS:
            self.acts.append(call)
        if call in self.hold_before:
            await self.hold_before[call].wait()
        if call in self.refuse:
            raise self.refuse[call]

    async def after(self, call: str, name: str) -> None:
        if call in self.hold_after:
            await self.hold_after[call].wait()
        if call == self.lose_answers_of:
            self.lose_answers_of = ""
            raise HypervisorUnavailable("the connection broke")


class Node:
    """A node with its disk; its agent can be restarted."""

    def __init__(
        self,
        fabric: SimulatedFabric | None = None,
        name: str = "n1",
        pools: tuple[str, ...] = ("default",),
    ) -> None:
        facts = simulated_facts(pools=(*pools, "shared"), shared_pools=("shared",))
        self.state = SimulatedNodeState(facts, fabric, name)
        self.name = name
        self.relays = SimulatedRelays(self.state.fabric, name)
        self.exports: VaultExports = SimulatedExports(self.state.fabric, name)
        self.log = MemoryLog()
        self.notes = MemoryDownloadStates()
        self.replicas = Replicas(StoredImage(b"an image's content"))
        self.hooks = Hooks()
        self.reports: list[VmReport] = []
        self.progress: list[MigrationProgress] = []
        self.image_progress: list[ImageProgress] = []
        self.running: asyncio.Future[Any] | None = None

    async def start_agent(self, boot_id: str = "boot-1") -> None:
        await self.stop_agent()
        self.reports.clear()
        self.hooks.acts.clear()
        self.driver = self.make_driver()
        ports = AgentPorts(
            hypervisor=self.driver,
            relays=self.relays,
            log=self.log,
            offload=inline,
            images=ImagePorts(
                self.driver.images, self.notes, self.replicas.dial, inline, random.Random(1)
            ),
            disks=self.driver.disks,
            direct_copies=self.driver.direct_copies,
            restores=self.driver.restores,
            exports=self.exports,
            dial=refuse_session,
            rng=random.Random(1),
            standbys=self.driver.standbys,
        )
        facts = node_facts(boot_id, self.name)
        vms = build_vm_management(facts, ports, self.reports.append, self._record_progress)
        offers = FileOffers(self.relays, self.name, ports.direct_copies)
        standbys = build_standbys(facts, ports, vms, offers)
        assert standbys is not None
        self.standbys = standbys
        self.vms = vms
        self.fence, self.migrations, self.agent = vms.fence, vms.migrations, vms.reconciler
        self.running = asyncio.gather(
            standbys.run(), self.driver.run(), vms.disks.run(), self.agent.run()
        )

    def make_driver(self) -> SimulatedDriver:
        return SimulatedDriver(self.state, StillClock(), self.hooks)

    async def stop_agent(self) -> None:
        if self.running is not None:
            self.running.cancel()
            await asyncio.gather(self.running, return_exceptions=True)
            self.migrations.close()
            await self.standbys.close()
            await self.vms.disks.changes.following.close()
            await self.driver.close()

    async def wants(self, **changes: Any) -> VmReport:
        """Send the agent a desired state, and return its last report after a while."""
        self.agent.take(desired(**changes))
        return await self.later()

    async def later(self) -> VmReport:
        await asyncio.sleep(A_WHILE_S)
        return self.reports[-1]

    def _record_progress(self, progress: MigrationProgress | ImageProgress) -> None:
        if isinstance(progress, ImageProgress):
            self.image_progress.append(progress)
        else:
            self.progress.append(progress)

    def power(self) -> ObservedPower | None:
        domain = self.state.domains.get(VM)
        return None if domain is None else domain.power


async def refuse_session(address: str) -> NoReturn:
    """Refuse every session: a test gives the reconciler its orders itself."""
    raise Disconnected(f"no replica is at {address}")


def node_facts(boot_id: str, name: str) -> NodeFacts:
    return NodeFacts(
        name=name,
        address=name,
        relay_address=name,
        labels={},
        boot_id=boot_id,
        incarnation="i1",
        agent_version="1",
    )


@asynccontextmanager
async def node() -> AsyncIterator[Node]:
    made = Node()
    await made.start_agent()
    try:
        yield made
    finally:
        await made.stop_agent()
