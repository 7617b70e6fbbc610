"""Shares the fixtures of ``tests/unit/core/commands/vm/test_unpinned_vms.py``."""

from __future__ import annotations

from typing import Any, cast

from msgspec.structs import replace

from controlplane.commands.node.nodes import SetNodeState
from controlplane.commands.operations import put_vm
from controlplane.commands.transaction import Command, Transaction
from controlplane.commands.vm.unpinned_vms import RebindVm
from controlplane.reconcilers.placement.capacity import Capacity
from controlplane.reconcilers.placement.starts import PermitStarts
from controlplane.reconcilers.placement.unpinned_vms import SeekOtherNodes
from controlplane.scheduler.request import SchedulerSettings
from shared.derived.problems import problem
from shared.derived.states import VmAction
from shared.errors import FieldError
from shared.messages.queries import DestinationCheck, Query
from shared.model import NodeState, ObservedPower
from shared.parts.inventory import MigrationFacts
from shared.runtime.codec import pack
from shared.runtime.executor import inline
from tests.worlds.core.loss_world import DATA, POOLS, LossWorld
from tests.worlds.core.term_parts import term_parts
from tests.worlds.core.world import INVENTORY, LEADER, no_check

REFUSED = problem("hypervisor", "internal error: process exited while connecting to monitor")


class World(LossWorld):
    """Nodes with a shared pool, and the loops that start VMs."""

    def __init__(self) -> None:
        super().__init__()
        for node_id in (self.node_id, self.other, self.third):
            self.equip(node_id)
        self.blockers: dict[str, str] = {}
        this = cast(Any, self)
        capacity = Capacity(self.state, this, SchedulerSettings())
        parts = term_parts(
            applier=this,
            state=self.state,
            sessions=this,
            ids=self.ids,
            clock=this.clock,
            offload=inline,
        )
        self.others = SeekOtherNodes(parts, capacity)
        self.starts = PermitStarts(parts, capacity, self.others)

    def equip(self, node_id: str) -> None:
        """Let a node have the shared pool, and an agent of today."""
        inventory = replace(
            INVENTORY, pools=POOLS, migration=MigrationFacts(address="a", relay="a:1", tls=True)
        )
        self.state.put(replace(self.node(node_id), inventory=inventory), 5)

    def trusts(self, node_id: str) -> bool:
        return self.node(node_id).state is NodeState.READY

    def on_trust_change(self, observer: object) -> None:
        """No node connects or leaves."""

    async def submit(self, command: Command[Any]) -> Any:
        return self.apply(command)

    async def ask(self, node_id: str, query: Query) -> bytes:
        why = self.blockers.get(node_id)
        found = () if why is None else (FieldError("", "disk_missing", why),)
        return pack(DestinationCheck(blockers=found))

    async def passes(self, count: int = 3) -> None:
        for _ in range(count):
            await self.starts.reconcile()
            await self.others.reconcile()
            self.age(seconds=1)

    def silence(self, node_id: str | None = None) -> None:
        node_id = node_id or self.node_id
        self.apply(SetNodeState(node_id=node_id, state=NodeState.SILENT, by=LEADER))

    def stopped(self, name: str = "web", **changes: Any) -> str:
        """Return a VM that has run on ``n1`` and was stopped."""
        vm_id = self.running(name, **{"disks": (DATA,), **changes})
        self.act(vm_id, VmAction.STOP)
        self.report(vm_id, ObservedPower.STOPPED)
        return vm_id

    def started(self, name: str = "web", **changes: Any) -> str:
        """Return a VM that has run on ``n1``, was stopped, and is to run again."""
        vm_id = self.stopped(name, **changes)
        self.act(vm_id, VmAction.START)
        return vm_id

    def cordon(self, node_id: str | None = None) -> None:
        node = self.node(node_id)
        self.state.put(replace(node, cordoned=True), self.state.revision + 1)

    def change(self, vm_id: str, **fields: Any) -> None:
        """Write a VM as any command does."""
        transaction = Transaction(self.state, self.ids, self.clock.now())
        put_vm(transaction, replace(transaction.vm(vm_id), **fields))
        self.state.put(transaction.vm(vm_id), self.state.revision + 1)

    def rebind(self, vm_id: str) -> RebindVm:
        return RebindVm(
            vm_id=vm_id,
            node_id=self.node_id,
            new_node_id=self.other,
            why="",
            by=LEADER,
            check=no_check,
        )

    def fails_to_start(self, vm_id: str, node_id: str | None = None) -> None:
        """Let a permitted start be refused by libvirt."""
        self.node_id, before = node_id or self.node_id, self.node_id
        self.report(vm_id, ObservedPower.FAILED, fault=REFUSED)
        self.node_id = before

    def permitted_on(self, vm_id: str) -> str:
        attempt = self.vm(vm_id).status.attempt
        return "" if attempt is None or attempt.state.value != "permitted" else attempt.node
