"""A silent node with power devices, in memory, and the leaders that try to switch it off."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any, TypeVar, cast

from msgspec.structs import replace

from controlplane.commands.node.fencing import FENCE, OpenFence, RequestFence, journal_of
from controlplane.commands.node.node_off import ConfirmOff
from controlplane.commands.node.nodes import SetNodeState
from controlplane.commands.transaction import Command, Transaction
from controlplane.commands.vm.migrations import MigrationLimits
from controlplane.fencing.ports import Fencing
from controlplane.ports.vaults import VaultCalls, no_vaults
from controlplane.power.device_groups import Action, Answer, DeviceGroups
from controlplane.registry import SAGAS
from controlplane.sagas.context import SagaDependencies
from controlplane.sagas.engine import SagaEngine
from controlplane.sagas.fence import FENCING
from controlplane.sagas.fence_facts import UnreachableNodeCounter
from controlplane.store.applier import apply_writes
from controlplane.store.port import MemberStatus
from shared.errors import LeadershipLost, NodeUnreachable, NovacronError
from shared.journals.fencing import FenceJournal, Reached, RelayProbed
from shared.messages.queries import Query, QueryKind
from shared.model import Node, NodeState, Operation, Term
from shared.parts.inventory import MigrationFacts
from shared.parts.node_power import NodePower, PowerDevice
from shared.records.coordination import Replica
from shared.runtime.codec import pack
from shared.runtime.executor import inline
from shared.version import VERSION
from tests.worlds.core.world import BORN, INVENTORY, LEADER, USER, CoreWorld
from tests.worlds.samples.power import heard

R = TypeVar("R")

POWER = heard(PowerDevice(agent="fence_ipmilan", address="192.0.2.50"))
END_LIMIT_S = 3600.0


class LoopClock:
    """The date goes with the loop, from an hour after the world's beginning on."""

    def now(self) -> datetime:
        return BORN + timedelta(hours=1, seconds=asyncio.get_running_loop().time())

    def boottime_s(self) -> float:
        return asyncio.get_running_loop().time()


class Devices(DeviceGroups):
    """The power devices of all nodes; ``is_on`` is the truth about ``n1``.

    ``is_foreign``: the device belongs to another machine, whose power is ``foreign_is_on``.
    """

    def __init__(self) -> None:
        self.is_foreign = False
        self.foreign_is_on = False
        self.is_on = True
        self.calls: list[str] = []
        self.called = {"off": asyncio.Event(), "on": asyncio.Event()}
        self.fault = ""
        self.hangs = False
        self.lies = False
        self.takes_s = 2.0

    async def ask(self, node: Node, device: PowerDevice, action: Action) -> Answer:
        if action is not Action.STATUS:
            self.calls.append(action.value)
            self.called[action.value].set()
            if self.hangs:
                await asyncio.Event().wait()
            await asyncio.sleep(self.takes_s)
        if self.fault:
            return Answer(why=self.fault)
        if self.is_foreign:
            self.foreign_is_on = self._after(action, self.foreign_is_on)
            return Answer(self.foreign_is_on)
        self.is_on = self._after(action, self.is_on)
        return Answer(self.is_on and not (self.lies and action is Action.OFF))

    def _after(self, action: Action, is_on: bool) -> bool:
        if action is Action.OFF:
            return is_on and self.lies and not self.is_foreign
        return is_on or action is Action.ON


class FenceWorld(CoreWorld):
    """``n1`` runs a VM and falls silent; the others, ``n2`` to ``n5``, are connected."""

    def __init__(self, others: int = 4, *, power: NodePower | None = POWER) -> None:
        super().__init__()
        self.loop_clock = LoopClock()
        self.others = [
            self.join(f"n{number + 2}", f"boot-{number + 2}") for number in range(others)
        ]
        self.connected = {self.node_id, *self.others}
        self.reached = dict.fromkeys(self.others, Reached.NOTHING)
        self.asked: list[str] = []
        # How long a probe takes that gets no answer.
        self.probe_s = self.first_probe_s = 3.5
        self.devices = Devices()
        self.members = [
            MemberStatus(f"https://192.0.2.{n}:2379", reachable=True) for n in (7, 8, 9)
        ]
        self.store_s = 0.0
        self.vaults: VaultCalls = no_vaults
        self.leaders = 0
        self.vm_id = self.running()
        self.commits = 0
        self.dies: Callable[[int, bool], bool] = lambda commit, written: False
        relay = MigrationFacts(address="192.0.2.1", relay="192.0.2.1:8445", tls=True)
        self.change_node(power=power, inventory=replace(INVENTORY, migration=relay))

    def change_node(self, **changes: Any) -> None:
        self.put_node(replace(self.node(), **changes))

    def put_node(self, node: Node) -> None:
        self.state.put(node, self.state.revision + 1)

    def fall_silent(self, node_id: str | None = None) -> None:
        """Record a node as silent, 10 s after its last heartbeat."""
        silent = node_id or self.node_id
        self.connected.discard(silent)
        self.commit(SetNodeState(node_id=silent, state=NodeState.SILENT, by=LEADER))

    def answer_again(self, node_id: str | None = None) -> None:
        back = node_id or self.node_id
        self.connected.add(back)
        self.commit(SetNodeState(node_id=back, state=NodeState.READY, by=LEADER))

    def confirm_off(self) -> None:
        self.commit(ConfirmOff(node_id=self.node_id, by=USER))

    def open(self) -> str:
        steps, no_return = FENCING.names, FENCING.no_return
        return self.commit(
            OpenFence(node_id=self.node_id, steps=steps, no_return=no_return, by=LEADER)
        )

    def request(self) -> RequestFence:
        steps, no_return = FENCING.names, FENCING.no_return
        return RequestFence(node_id=self.node_id, steps=steps, no_return=no_return, by=USER)

    def commit(self, command: Command[R]) -> R:
        """Apply a command under the present leader's term, with the loop's clock."""
        term = Term(1, self.leaders)
        transaction = Transaction(self.state, self.ids, self.loop_clock.now(), term)
        result = command.decide(transaction)
        sealed = transaction.prepare(self.state.last_seq)
        revision = self.state.revision + 1
        apply_writes(self.state, sealed.changes, sealed.history, sealed.trimmed, revision)
        return result

    def lead(self) -> SagaEngine:
        """Return the saga engine of a new leader."""
        self.leaders += 1
        parts = SagaDependencies(
            state=self.state,
            nodes=cast(Any, self),
            capacity=cast(Any, None),
            submit=self._submit,
            clock=self.loop_clock,
            file_limits=MigrationLimits(),
            offload=inline,
            since=self.loop_clock.now(),
            fencing=Fencing(
                power=self.devices,
                store=cast(Any, _Etcd(self)),
                term=str(Term(1, self.leaders)),
                boot_id="boot-of-leader",
                silence_limit_s=10.0,
                replicas=lambda: (_replica("r1", "192.0.2.7"),),
                agents=lambda: dict.fromkeys(sorted(self.connected), VERSION),
                count_unreachable=UnreachableNodeCounter(
                    self.state, self.trusts, self.loop_clock
                ).count,
            ),
            vaults=self.vaults,
        )
        return SagaEngine(parts, SAGAS.__getitem__)

    async def play(self, operation_id: str, limit_s: float = END_LIMIT_S) -> Operation:
        """Let leaders drive a saga until it ends; one that dies is replaced after 7 s."""
        async with asyncio.timeout(limit_s):
            engine = self.lead()
            while operation_id in self.state.operations:
                try:
                    if not await engine.advance(operation_id):
                        await asyncio.sleep(1)
                except LeadershipLost:
                    await asyncio.sleep(7)
                    engine = self.lead()
                except NovacronError:  # the engine tries again
                    await asyncio.sleep(1)
        return self.ended(operation_id)

    async def play_for(self, operation_id: str, seconds: float) -> FenceJournal:
        """Let one leader drive a saga for a while; return its journal, which must be open."""
        with contextlib.suppress(TimeoutError):
            await self.play(operation_id, seconds)
        return journal_of(self.state.operations[operation_id].record)

    async def _submit(self, command: Command[R]) -> R:
        self.commits += 1
        commit = self.commits
        if self.dies(commit, False):
            raise LeadershipLost("died before the write")
        result = self.commit(command)
        if self.dies(commit, True):
            raise LeadershipLost("died after the write")
        return result

    # The part of the agent sessions that sagas use.

    def trusts(self, node_id: str) -> bool:
        return node_id in self.connected

    async def ask(self, node_id: str, query: Query) -> bytes:
        assert query.kind is QueryKind.RELAY_PORT
        self.asked.append(node_id)
        reached = self.reached[node_id]
        probe_s = (
            min(self.first_probe_s, self.probe_s) if node_id == self.asked[0] else self.probe_s
        )
        await asyncio.sleep(probe_s if reached is Reached.NOTHING else 0.1)
        if reached is Reached.UNKNOWN:
            raise NodeUnreachable("it has no way there")
        return pack(RelayProbed(reached=reached))

    def kinds(self) -> list[str]:
        """Return the kinds of the open operations on the node."""
        return [each for each in self.open_operations(self.node_id) if each == FENCE]


class _Etcd:
    def __init__(self, world: FenceWorld) -> None:
        self._world = world

    async def get(self, key: str) -> None:
        await asyncio.sleep(self._world.store_s)

    async def members(self) -> tuple[MemberStatus, ...]:
        return tuple(self._world.members)


def _replica(name: str, address: str) -> Replica:
    return Replica(
        name=name,
        incarnation="i1",
        url=f"https://{address}:8443",
        agent_address=f"{address}:8444",
        version=VERSION,
        started_at=BORN,
    )
