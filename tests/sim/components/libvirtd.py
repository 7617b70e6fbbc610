"""A node's libvirtd with its guests, which survive agents; agents use it by ``agent_ports.py``.

Owns the witness of guests: after every call and every event it compares which guests run with what
it saw before, and tells an observer. A call that libvirtd has taken is carried out even if the
agent that made it is dead by then, or has given up a libvirtd that hangs. When libvirtd itself is
away, guests go on. Its reports of a domain's state are always true; results of calls may be false.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import TypeVar

from msgspec import Struct

from agent.hypervisor.port import DomainListener, Hypervisor
from agent.simulated.driver import SimulatedDriver
from agent.simulated.guest import SimulatedDomain
from agent.simulated.hot_plug import hardware_of
from agent.simulated.memory_files import SavedGuest
from agent.simulated.node import SimulatedNodeState
from shared.derived.ceph_images import base_volume, image_of_volume
from shared.derived.snapshot_memory import is_memory_file
from shared.errors import HypervisorError, HypervisorUnavailable
from shared.model import ObservedPower
from shared.parts.attachments import PoolFile
from tests.sim.components.process import Process, later, never_mind, outside
from tests.sim.observers.events import (
    Arrived,
    BaseImageDeleted,
    Ended,
    Erased,
    HardwareSeen,
    Left,
    MemoryResumed,
    Pausing,
    Restarting,
    Resumed,
    SimEvent,
    Started,
    StillRuns,
)
from tests.sim.virtual_loop import true_time_s

Result = TypeVar("Result")
Observer = Callable[[SimEvent], None]

# Some calls wait for a lock, a disk, another guest; which share, the cluster's settings say.
HELD_UP_S = (1.0, 8.0)
# How often a guest is looked at that libvirt let go on.
ATTEND_S = 0.5
# As the keep-alive of agent/libvirt/connection_pool.py finds a libvirtd that hangs: its calls end,
# and nobody knows what becomes of them.
SILENCE_LIMIT_S = 20.0
# An agent looks at every domain each 30 s, by a clock that may be slow.
LOOKED_AGAIN_S = 35.0
# How much later than said an act is carried out that was said to be done.
EARLY_ANSWER_S = (0.0, 3.0)


class LateStart(Struct, frozen=True):
    """A start that libvirt refuses, or does not answer, and carries out some time later."""

    after_s: float
    is_answered: bool


class Libvirtd:
    """One boot of a node: ``state`` is looked at by the witness, ``driver`` is what agents use."""

    def __init__(
        self,
        node: str,
        boot_id: str,
        state: SimulatedNodeState,
        driver: SimulatedDriver,
        rng: random.Random,
        observe: Observer,
        held_up_share: float,
    ) -> None:
        self._held_up_share = held_up_share
        self.node = node
        self.boot_id = boot_id
        self.available = True
        self._over = False
        self.acts_said_to_fail = 0
        self.acts_said_to_be_done = 0
        self.refuses_guests = False
        # The next starts that come late, in order.
        self.late_starts: list[LateStart] = []
        self._answers = asyncio.Event()
        self._answers.set()
        self._hangs_since_s: float | None = None
        self._awaited: dict[asyncio.Future[None], None] = {}
        self._tells = True
        self._unheard_until_s = 0.0
        self._driver = driver
        self.firewalls = driver.firewalls
        self.read_disk = driver.backups.read
        self._state = state
        self._rng = rng
        self._observe = observe
        self._running: dict[str, int] = {}
        self._still: dict[str, int] = {}
        self._arrived: dict[str, int] = {}
        self._hardware: dict[str, HardwareSeen] = {}
        self._listeners: list[tuple[Process, DomainListener]] = []
        self._ending_by_agent: dict[str, None] = {}
        state.observe(self._domain_changed)

    def listen(self, process: Process, listener: DomainListener) -> None:
        self._listeners = [each for each in self._listeners if each[0].alive]
        self._listeners.append((process, listener))

    def go_away(self) -> None:
        """Die as a process does: calls under way have an unknown outcome, events are lost."""
        self.available = False
        self._state.libvirtd_dies()

    def come_back(self) -> None:
        if not self.available:
            self.available = True
            self.witness()
            self._state.libvirtd_returns()

    def end_boot(self) -> None:
        """See what the node's end has ended, and nothing more: the next boot has its own."""
        self.witness()
        self._over = True

    def hang(self) -> None:
        """Accept calls without an answer, as when stopped; they are carried out on resumption."""
        self._answers.clear()
        self._hangs_since_s = true_time_s()
        later(SILENCE_LIMIT_S, self._silence_lasts, self._hangs_since_s)

    def go_on(self) -> None:
        if self._hangs_since_s is not None:
            self._answers.set()
            self._hangs_since_s = None
            self._domain_changed("")

    def answers(self) -> bool:
        """Tell whether the connections of clients are up: a libvirtd that hangs keeps them for a
        while.
        """
        hangs_s = 0.0 if self._hangs_since_s is None else true_time_s() - self._hangs_since_s
        return self.available and hangs_s < SILENCE_LIMIT_S

    async def answer(self, call: asyncio.Task[Result]) -> Result:
        """Return what a call returns. Raises HypervisorUnavailable for a libvirtd that hangs."""
        answer: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        call.add_done_callback(lambda _: _come(answer))
        self._awaited[answer] = None
        if self._hangs_since_s is not None:
            later(SILENCE_LIMIT_S, _give_up, answer)
        try:
            await answer
        finally:
            del self._awaited[answer]
        return call.result()

    def lose_events(self) -> None:
        """Send no events from now on."""
        self._tells = False

    def tell_events(self) -> None:
        """Send events again; lost ones stay lost until an agent lists the domains itself."""
        if not self._tells:
            self._tells = True
            self._unheard_until_s = true_time_s() + LOOKED_AGAIN_S

    def recover(self) -> None:
        """Have nothing wrong any more."""
        self.acts_said_to_fail = self.acts_said_to_be_done = 0
        self.refuses_guests = False
        self.late_starts.clear()
        self.tell_events()
        self.go_on()
        self.come_back()

    async def call(
        self, work: Callable[[SimulatedDriver], Awaitable[Result]], bounds: tuple[float, float]
    ) -> Result:
        """Carry a call out, a little later; raises HypervisorUnavailable before or after it."""
        self._refuse_when_away()
        held_up = self._rng.random() < self._held_up_share
        delay_s = self._rng.uniform(*(HELD_UP_S if held_up else bounds))
        await asyncio.sleep(delay_s / 2)
        await self._answers.wait()
        self._refuse_when_away()
        try:
            result = await work(self._driver)
        finally:
            self.witness()
        await asyncio.sleep(delay_s / 2)
        await self._answers.wait()
        self._refuse_when_away()
        return result

    async def lend(self, work: Callable[[SimulatedDriver], Awaitable[None]]) -> None:
        """Let a client do many small things itself, each of which fails while nobody answers."""
        self._refuse_when_away()
        await self._answers.wait()
        await work(self._driver)

    async def act(
        self,
        work: Callable[[SimulatedDriver], Awaitable[None]],
        bounds: tuple[float, float],
        *,
        by_guest: bool = False,
    ) -> None:
        """Carry out what changes something, and tell how it ended, or lie.

        What a guest's QEMU does by itself (``by_guest``) may be said to be done before it is; what
        libvirt keeps, a definition or a volume, is there when it says so.
        """
        if self.acts_said_to_be_done > 0 and by_guest:
            self.acts_said_to_be_done -= 1
            later(self._rng.uniform(*EARLY_ANSWER_S), self._act_late, work, bounds)
            return
        lies = self.acts_said_to_fail > 0
        if lies:
            self.acts_said_to_fail -= 1
        await self.call(work, bounds)
        if lies:
            raise HypervisorError("internal error: an unexpected answer")

    async def start(
        self, work: Callable[[SimulatedDriver], Awaitable[None]], bounds: tuple[float, float]
    ) -> None:
        """Start a guest, or refuse that and do it later."""
        if not self.late_starts:
            await self.act(work, bounds)
            return
        late = self.late_starts.pop(0)
        later(late.after_s, self._act_late, work, bounds)
        if not late.is_answered:
            raise HypervisorUnavailable("libvirt has lost the answer")
        raise HypervisorError("internal error: process exited while connecting to monitor")

    def _act_late(
        self, work: Callable[[SimulatedDriver], Awaitable[None]], bounds: tuple[float, float]
    ) -> None:
        outside(self.call(work, bounds), "libvirtd-late-act").add_done_callback(never_mind)

    async def stop(self, driver: Hypervisor, name: str, generation: int) -> None:
        """Stop a domain for an agent, and witness whose wish that was."""
        self._ending_by_agent[name] = None
        try:
            await driver.stop(name, generation)
            self.witness()
        finally:
            self._ending_by_agent.pop(name, None)

    def check_starts(self) -> None:
        """Raise HypervisorError while no guest starts, whatever it is."""
        if self.refuses_guests:
            raise HypervisorError("internal error: process exited while connecting to monitor")

    def erased(self, vm_id: str) -> None:
        self._observe(Erased(self.node, vm_id))

    def erased_volume(self, pool: str, volume: str) -> None:
        if is_memory_file(volume):
            return  # ``settled.py`` compares these files with the records.
        if image := image_of_volume(volume):
            over = self._state.storage.over
            overlays = tuple(key[1] for key in over if (key[0], over[key]) == (pool, volume))
            if volume == base_volume(image):
                self._observe(BaseImageDeleted(image, overlays))
            return
        merged = (pool, volume) in self._state.fabric.merged
        shared = any(each.name == pool and each.shared for each in self._state.facts.pools)
        attached = any(
            PoolFile(pool=pool, name=volume) in domain.disks.values()
            for domain in self._state.domains.values()
            if domain.is_active()
        )
        vm_id = volume.rpartition("-")[0]
        self._observe(Erased(self.node, vm_id, volume, shared, merged, attached))

    def note_act(self, kind: type[Restarting] | type[Pausing], name: str, generation: int) -> None:
        """Note that an agent has a guest do something."""
        domain = self._state.domains.get(name)
        if domain is not None and domain.vm_id is not None:
            self._observe(kind(self.node, domain.vm_id, generation))

    async def armed_reboots(self) -> tuple[str, ...]:
        """Answer at once: every agent asks it all the time, and mostly there are none."""
        self._refuse_when_away()
        return await self._driver.armed_reboots()

    async def flush_definitions(self) -> None:
        self._refuse_when_away()
        await self._driver.flush_definitions()

    def will_restart(self, name: str) -> bool:
        """Tell whether a guest is about to reboot since it was asked to."""
        domain = self._state.domains.get(name)
        return domain is not None and domain.will_restart

    def witness(self) -> None:
        """Compare the running guests with the last observation."""
        if self._over:
            return
        ours = {d.vm_id: d for d in self._state.domains.values() if d.vm_id is not None}
        running = {vm: d.generation for vm, d in ours.items() if d.executes}
        still = {
            vm: d.generation
            for vm, d in ours.items()
            if d.is_active() and not d.executes and not d.incoming
        }
        before, stood_still = self._running, self._still
        self._running, self._still = running, still
        self._see_arrivals({vm: d.generation for vm, d in ours.items() if d.stays})
        for vm_id, generation in (*before.items(), *stood_still.items()):
            if generation in (running.get(vm_id), still.get(vm_id)):
                continue
            by_agent = vm_id in self._ending_by_agent
            rebooted = vm_id in ours and ours[vm_id].rebooted
            self._observe(Ended(self.node, vm_id, generation, by_agent, rebooted))
        for vm_id, generation in still.items():
            if stood_still.get(vm_id) != generation:
                self._observe(Left(self.node, vm_id, generation))
        for vm_id, generation in running.items():
            if before.get(vm_id) == generation:
                continue
            if stood_still.get(vm_id) == generation:
                resumed_by_libvirt = ours[vm_id].resumed_by_libvirt
                self._observe(Resumed(self.node, vm_id, generation, resumed_by_libvirt))
                if resumed_by_libvirt:
                    self._attend(ours[vm_id].name, vm_id, generation, 0.0)
            else:
                paused, spec = ours[vm_id].power is ObservedPower.PAUSED, ours[vm_id].spec
                size = None if spec is None else (spec.vcpus, spec.memory_mib)
                self._observe(Started(self.node, self.boot_id, vm_id, generation, paused, size))
        self._see_resumes()
        self._see_hardware({vm: ours[vm] for vm in running})

    def _see_hardware(self, running: dict[str, SimulatedDomain]) -> None:
        known, self._hardware = self._hardware, {}
        for vm_id, domain in running.items():
            if domain.spec is not None and domain.spec.max_memory_mib is not None:
                addresses = tuple(
                    f"{address} in {port.network_key}"
                    for port in domain.ports
                    for address in filter(None, (port.address, port.mac))
                )
                virtual = tuple(sorted(self._state.virtual_ips.get(vm_id, ())))
                seen = HardwareSeen(
                    self.node, vm_id, domain.generation, hardware_of(domain), addresses, virtual
                )
                self._hardware[vm_id] = seen
                if known.get(vm_id) != seen:
                    self._observe(seen)

    def _see_resumes(self) -> None:
        for domain in self._state.domains.values():
            if not domain.is_active():
                domain.loaded_from = None
            saved = domain.loaded_from
            if isinstance(saved, SavedGuest) and domain.power is ObservedPower.RUNNING:
                domain.loaded_from = None
                blocks = [self._state.storage.read(f) for _, f in sorted(domain.disks.items())]
                self._observe(MemoryResumed(domain.name, blocks == saved.blocks))

    def _see_arrivals(self, arrived: dict[str, int]) -> None:
        known, self._arrived = self._arrived, arrived
        for vm_id, generation in arrived.items():
            if known.get(vm_id) != generation:
                self._observe(Arrived(self.node, vm_id, generation))

    def _attend(self, name: str, vm_id: str, generation: int, attended_s: float) -> None:
        """Tell for how long a returned guest runs on while somebody could hold it."""
        domain = self._state.domains.get(name)
        if domain is None or domain.generation != generation or not domain.resumed_by_libvirt:
            return
        attended = self._is_attended()
        if attended and attended_s:
            self._observe(StillRuns(self.node, vm_id, generation, attended_s))
        later(
            ATTEND_S,
            self._attend,
            name,
            vm_id,
            generation,
            attended_s + ATTEND_S if attended else 0.0,
        )

    def _is_attended(self) -> bool:
        """Return whether an agent receives every event and can act on it."""
        heard = self._tells and true_time_s() >= self._unheard_until_s
        agents = any(process.alive and process.stopped is None for process, _ in self._listeners)
        return self.available and self._hangs_since_s is None and heard and agents

    def _domain_changed(self, name: str) -> None:
        """Called at once for each change; living agents get the event a little later."""
        self.witness()
        if not self._tells or self._hangs_since_s is not None:
            return
        for process, listener in self._listeners:
            if process.alive:
                process.call_soon(listener, name)

    def _silence_lasts(self, since_s: float) -> None:
        """Have the clients give it up that wait since it began to hang, if it still does."""
        if self._hangs_since_s == since_s:
            for answer in list(self._awaited):
                _give_up(answer)

    def _refuse_when_away(self) -> None:
        if not self.available:
            raise HypervisorUnavailable(f"libvirtd of {self.node} does not answer")


def _come(answer: asyncio.Future[None]) -> None:
    if not answer.done():
        answer.set_result(None)


def _give_up(answer: asyncio.Future[None]) -> None:
    if not answer.done():
        answer.set_exception(HypervisorUnavailable("libvirtd has not answered for too long"))
