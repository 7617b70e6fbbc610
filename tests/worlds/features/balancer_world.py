"""A cluster in memory whose leader runs the loops of the settings ``rebalance.…``, and no saga."""

from __future__ import annotations

from collections.abc import Callable, Collection
from datetime import timedelta
from typing import Any, TypeVar

from msgspec.structs import replace

from controlplane.commands.cluster.settings import ChangeSettings, SettingsPatch
from controlplane.commands.operations import end_operation
from controlplane.commands.transaction import Transaction
from controlplane.features.rebalance.reconcilers.advice import AdviseRebalancing
from controlplane.features.rebalance.reconcilers.automatic import RebalanceAutomatically
from controlplane.reconcilers.placement.capacity import Capacity
from controlplane.scheduler.request import SchedulerSettings
from controlplane.services.snapshot_cache import EveryNode
from shared.derived.busy_moments import MOMENTS, BusyMoments
from shared.derived.problems import problem
from shared.derived.states import OperationEvent
from shared.journals.rebalancing import RebalanceJournal, RebalanceOrder
from shared.model import Node, Operation, Vm
from shared.parts.cluster.rebalance_settings import RebalancePatch
from shared.parts.inventory import MigrationFacts
from shared.records.cluster import Cluster
from tests.running_vms import running_vm
from tests.worlds.api.world import BORN, SYSTEM, SteppedClock, World
from tests.worlds.core.term_parts import term_parts

T = TypeVar("T")


class JumpingClock(SteppedClock):
    """The date can jump while the time since the boot goes on."""

    jumped_s = 0.0

    def jump(self, by: timedelta) -> None:
        self.at += by
        self.jumped_s += by.total_seconds()

    def boottime_s(self) -> float:
        return super().boottime_s() - self.jumped_s


class SteadyUse:
    """Each VM always uses its entry of ``cpus``; the nodes in ``hot`` are hot."""

    def __init__(self) -> None:
        self.cpus: dict[str, float] = {}
        self.hot: tuple[str, ...] = ()

    async def moments(self) -> BusyMoments:
        cpus = {vm_id: [used] * MOMENTS for vm_id, used in self.cpus.items()}
        return BusyMoments(at=(BORN,) * MOMENTS, cpus=cpus)

    async def recent(self, vm_ids: Collection[str]) -> dict[str, float]:
        return {vm_id: self.cpus[vm_id] for vm_id in vm_ids}

    async def hot_nodes(self) -> tuple[str, ...]:
        return self.hot


class BalancerWorld(World):
    """Nodes n1 and n2 with four CPUs each, at noon of a Sunday. ``plans`` counts the leader's."""

    def __init__(self) -> None:
        self.date = JumpingClock()
        super().__init__(self.date)
        self.cpu_use, self.plans = SteadyUse(), 0
        self.runs: list[Operation] = []
        self.while_planning: Callable[[], object] = lambda: None
        self.n1, self.n2 = self.add_node("n1"), self.add_node("n2")
        self._capacity = Capacity(self.state, EveryNode(), SchedulerSettings())
        self.change_leader()

    def change_leader(self) -> None:
        term = term_parts(
            applier=self,
            state=self.state,
            clock=self.clock,
            offload=self._plan,
            cpu_use=self.cpu_use,
        )
        self._loops = (
            AdviseRebalancing(term, self._capacity),
            RebalanceAutomatically(term, self._capacity),
        )

    async def _plan(self, work: Callable[[], T]) -> T:
        self.plans += 1
        self.while_planning()
        return work()

    @property
    def cluster(self) -> Cluster:
        cluster = self.state.cluster()
        assert cluster is not None
        return cluster

    @property
    def orders(self) -> list[RebalanceOrder]:
        return [run.saga.order for run in self.runs if isinstance(run.saga, RebalanceJournal)]

    def add_node(self, name: str) -> str:
        facts = MigrationFacts(address="10.0.0.1", relay="10.0.0.1:8445", tls=True)
        return self.join(name, virtualization="kvm", migration=facts, memory_mib=16384)

    def add_vms(self, node_id: str, count: int, cpus: float = 0.95, **spec: Any) -> list[Vm]:
        """Add VMs without disks that have run for two days."""
        node, added = self.state.nodes[node_id].record, []
        for _ in range(count):
            number, since = len(self.state.vms), BORN - timedelta(days=2)
            vm = running_vm(self.ids.new("vm"), number, node_id, node.boot_id, since)
            added.append(replace(vm, spec=replace(vm.spec, disks=(), **spec)))
            self.put(added[-1])
            self.cpu_use.cpus[vm.id] = cpus
        return added

    def put(self, record: Vm | Node | Cluster) -> None:
        self.state.put(record, self.state.revision + 1)

    def set(self, **settings: Any) -> None:
        patch = SettingsPatch(rebalance=RebalancePatch(**settings))
        self.apply(ChangeSettings(patch=patch, by=SYSTEM))

    async def pass_time(self, *, hours: float = 0, minutes: int = 0, ends: bool = True) -> None:
        """Run the loops once a minute; with ``ends``, each run ends at once without any move."""
        for _ in range(int(hours * 60) + minutes):
            self.clock.at += timedelta(minutes=1)
            for loop in self._loops:
                await loop.reconcile()
            for stored in list(self.state.operations.values()):
                if stored.record not in self.runs:
                    self.runs.append(stored.record)
            if ends:
                self.end_run()

    def end_run(self, event: OperationEvent = OperationEvent.FAILED) -> None:
        for stored in list(self.state.operations.values()):
            self.apply(_End(stored.record, event))


class _End:
    def __init__(self, run: Operation, event: OperationEvent) -> None:
        self._run, self._event = run, event

    def decide(self, transaction: Transaction) -> None:
        has_failed = self._event is OperationEvent.FAILED
        fault = problem("rebalance_failed", "3 migrations have failed") if has_failed else None
        end_operation(transaction, self._run, self._event, fault)
