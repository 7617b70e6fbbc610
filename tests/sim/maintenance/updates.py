"""Plays update commands on simulated machines, and has the invariants of rolling updates."""

from __future__ import annotations

import asyncio
import enum
from collections.abc import Callable, Iterator

from msgspec import Struct

from shared.derived.vm_properties import attempt_generation
from shared.model import Node, Power, Vm
from shared.parts.cluster.maintenance import UpdateStage
from shared.records.history_entries import AuditRecord, Event
from tests.sim.cluster import SimCluster
from tests.sim.components.node import SimNode
from tests.sim.components.process import later
from tests.sim.invariants import Violation
from tests.sim.observers.events import Committed, Resumed, SimEvent, Started
from tests.sim.observers.replay import Replay

WORK_S, LONG_WORK_S, LATE_S, DOWN_S = 10, 150, 30, 20
# The stages of an update that succeeds.
STAGES = tuple(UpdateStage)[: tuple(UpdateStage).index(UpdateStage.FAILED)]


class Script(enum.Enum):
    """LATE exits before its reboot begins. LONG outlasts a terminal's lease."""

    REBOOTS = "reboots"
    LATE = "reboots late"
    TWICE = "reboots twice"
    NEVER = "never reboots"
    FAILS = "fails"
    LONG = "takes long"


class Process(Struct, eq=False):
    """An update command on the operator's machine."""

    node: SimNode
    is_suspended: Callable[[], bool]


class Updates:
    """``begun`` has a node's name for each command. ``down`` and ``up`` enclose each reboot.

    A node in ``stays_down`` does not boot again.
    """

    def __init__(self, cluster: SimCluster, replay: Replay) -> None:
        self._cluster, self._replay = cluster, replay
        self._processes: list[Process] = []
        # The boots that a command has told to end, by node.
        self._ending: dict[str, str] = {}
        self._held: set[tuple[str, int]] = set()
        self._found: list[Violation] = []
        self.script: Callable[[str], Script] = lambda name: Script.REBOOTS
        self.down: Callable[[SimNode], None] = lambda node: None
        self.up: Callable[[SimNode], None] = lambda node: None
        self.stays_down: set[str] = set()
        self.begun: list[str] = []

    def is_busy(self, name: str) -> bool:
        """Return whether a command acts on a node, or has asked for a reboot that is to come."""
        node = self._cluster.nodes.get(name)
        if node is not None and node.powered and self._ending.get(name) == node.libvirtd.boot_id:
            return True
        return any(p.node is node and not p.is_suspended() for p in self._processes)

    async def run(self, name: str, is_suspended: Callable[[], bool]) -> int:
        """Run a node's command, and return its exit status."""
        process, script = Process(self._cluster.nodes[name], is_suspended), self.script(name)
        self._cluster.trace.note(f"the command of {name} {script.value}")
        self.begun.append(name)
        self._processes.append(process)
        try:
            return await self._play(process, script)
        finally:
            self._processes.remove(process)

    async def _play(self, process: Process, script: Script) -> int:
        node, boot_id = process.node, process.node.libvirtd.boot_id
        await self._work(process, LONG_WORK_S if script is Script.LONG else WORK_S)
        if not node.powered or node.libvirtd.boot_id != boot_id:
            return 255
        if script in (Script.FAILS, Script.NEVER):
            return int(script is Script.FAILS)
        if script is Script.TWICE:
            self.reboot(node)
            await self._work(process, 2 * DOWN_S)
        self.reboot(node, LATE_S if script is Script.LATE else 1)
        return 0 if script is Script.LATE else 255

    async def _work(self, process: Process, seconds: int) -> None:
        name = process.node.name
        while seconds:
            if not process.is_suspended():
                seconds -= 1
                if (
                    sum(p.node is process.node and not p.is_suspended() for p in self._processes)
                    > 1
                ):
                    self._found.append(Violation("node_has_one_command", f"{name} has two"))
                if guests := [vm for node, vm in self._replay.running if node == name]:
                    why = f"{name} is updated while {guests[0]} runs there"
                    self._found.append(Violation("updated_node_has_no_guest", why))
            await asyncio.sleep(1)

    def reboot(self, node: SimNode, after_s: float = 0) -> None:
        self._ending[node.name] = node.libvirtd.boot_id
        later(after_s, self._go_down, node, node.libvirtd.boot_id)

    def _go_down(self, node: SimNode, boot_id: str) -> None:
        if node.powered and node.libvirtd.boot_id == boot_id:
            node.crash_agent()  # A shutdown closes the agent's connections.
            node.lose_power()
            self.down(node)
            later(DOWN_S, self._come_up, node)

    def _come_up(self, node: SimNode) -> None:
        if not node.powered and node.name not in self.stays_down:
            self.up(node)
            node.boot()

    def judge(self, event: SimEvent) -> None:
        """Raise Violation; call it before the replay takes the event."""
        if self._found:
            raise self._found.pop(0)
        for invariant in (
            self.updated_node_has_no_guest,
            self.node_returns_after_its_command,
            self.evacuated_node_is_not_fenced,
            self.hold_keeps_desired_power,
        ):
            for complaint in invariant(event):
                raise Violation(invariant.__name__, complaint)

    def updated_node_has_no_guest(self, event: SimEvent) -> Iterator[str]:
        if isinstance(event, Started | Resumed):
            nodes = (node for node in self._replay.nodes.values() if node.name == event.node)
            if self.is_busy(event.node) or any(map(_is_evacuated, nodes)):
                yield f"{event.vm_id} starts on {event.node}, which is under update"

    def node_returns_after_its_command(self, event: SimEvent) -> Iterator[str]:
        for _, node_id, node in event.records if isinstance(event, Committed) else ():
            is_returned = isinstance(node, Node) and node.maintenance is None
            before = self._replay.nodes.get(node_id)
            if is_returned and before and before.maintenance and self.is_busy(before.name):
                yield f"{before.name} is returned while its command still runs"

    def evacuated_node_is_not_fenced(self, event: SimEvent) -> Iterator[str]:
        for entry in event.history if isinstance(event, Committed) else ():
            is_fenced = isinstance(entry, Event) and entry.kind == "node.switching_off"
            if is_fenced and _is_evacuated(node := self._replay.nodes[entry.object]):
                yield f"{node.name} is fenced during its update"

    def hold_keeps_desired_power(self, event: SimEvent) -> Iterator[str]:
        """Only a request stops a VM whose guest was shut down for an update, also in a restore."""
        if not isinstance(event, Committed):
            return
        asked = {entry.object for entry in event.history if isinstance(entry, AuditRecord)}
        for _, vm_id, vm in event.records:
            if not isinstance(vm, Vm) or (before := self._replay.vms.get(vm_id)) is None:
                continue
            if vm.spec.power is not Power.STOPPED:
                if vm.status.held_generation > before.status.held_generation:
                    self._held.add((vm_id, vm.status.held_generation))
            elif (attempt := (vm_id, attempt_generation(vm))) in self._held:
                self._held.discard(attempt)
                if vm_id not in asked and not vm.deleting:
                    yield f"{vm.name} is left stopped, and nobody has asked for that"


def _is_evacuated(node: Node) -> bool:
    return node.maintenance is not None and node.maintenance.is_evacuated
