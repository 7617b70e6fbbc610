"""A small cluster with the VM group web, and a witness of all that the group does."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

from controlplane.features.vm_groups.schemas import NewVmGroup, VmGroupPatch
from controlplane.features.vm_groups.services.groups import change_group, create_group
from controlplane.features.vm_groups.services.load import list_addresses
from controlplane.services.resources.networks import NETWORKS
from controlplane.services.resources.templates import NewTemplate, create_template
from controlplane.services.schemas.networks import NewNetwork
from shared.model import DiskSpec, NicSpec, NodeState, Power, Vm
from shared.parts.membership import Health
from shared.records.history_entries import AuditRecord
from shared.records.spec_patch import BootPatch, SpecParts
from shared.records.vm_groups import VmGroup
from tests.sim.bench import ADMIN, Bench
from tests.sim.components.process import adopt_by_context
from tests.sim.invariants import Violation
from tests.sim.observers.events import Committed, DeleteAsked, SimEvent
from tests.sim.virtual_loop import run_virtual, true_time_s

# By template: the kernel's command line. The guests of "broken" never serve.
TEMPLATES = {"one": "v=1", "two": "v=2", "three": "v=3", "broken": "nova.no-service"}


class GroupBench(Bench):
    """``hung_since`` has the true time at which a guest was made to hang, by VM id."""

    def __init__(self, **settings: Any) -> None:
        self.group: VmGroup | None = None
        self.actions: list[AuditRecord] = []
        self.hung_since: dict[str, float] = {}
        self.violation: Violation | None = None
        super().__init__(**settings)

    def observe(self, event: SimEvent) -> None:
        # Raised here, it would end only the simulated process that has committed.
        try:
            self._judge(event)
        except Violation as violation:
            self.violation = self.violation or violation

    def _judge(self, event: SimEvent) -> None:
        if isinstance(event, Committed) and not self.judge.replay.restoring:
            for complaint in self._complaints(event):
                raise Violation("vm_group", complaint)
        if isinstance(event, Committed):
            groups = [record for kind, _, record in event.records if kind is VmGroup]
            self.group = groups[-1] if groups else self.group
            for entry in event.history:
                if isinstance(entry, AuditRecord) and entry.by == "group web":
                    self.actions.append(entry)
                    if entry.action == "vm.delete":
                        self.judge.take(DeleteAsked(entry.object))
        super().observe(event)

    def _complaints(self, event: Committed) -> Iterator[str]:
        """Judge the group's actions in a commit by the records before it."""
        group, vms = self.group, self.judge.replay.vms
        changed = {record.id: record for _, _, record in event.records if record is not None}
        # One commit can hold a user's change of the group, and a step that follows from it.
        wanted = [g.wanted for g in (group, changed.get(group and group.id)) if g is not None]
        for entry in event.history:
            if not isinstance(entry, AuditRecord) or entry.by != "group web":
                continue
            if entry.action == "vm.create":
                yield from self._needless_member(max(wanted))
            elif entry.action in ("vm.shutdown", "vm.delete"):
                yield from self._wrong_victim(vms[entry.object], entry.cause)
        for vm in changed.values():
            before = vms.get(vm.id)
            if isinstance(vm, Vm) and before and serves(before) and vm.member and vm.member.removal:
                others = sum(serves(changed.get(other.id, other)) for other in self.members())
                if others < min(wanted) - group.old_first and not group.deleting:
                    yield f"{vm.name} is removed while only {others} others are ready"

    def _needless_member(self, wanted: int) -> Iterator[str]:
        nodes = self.judge.replay.nodes
        sound = [
            vm
            for vm in self.members()
            if vm.spec.power is Power.RUNNING and not (vm.protected or vm.member.removal)
            if vm.member.grace_since is None
            if vm.member.health is Health.READY or not vm.member.was_ready
            if vm.status.node is None or nodes[vm.status.node].state is NodeState.READY
            if vm.status.attempt is None or serves(vm) or not vm.member.was_ready
        ]
        if len(sound) > wanted:
            yield f"a member is added to {len(sound)}, although {wanted} are wanted"
        versions = {vm.member.version for vm in sound}
        if len(sound) == wanted and versions == {self.group.current.number}:
            yield f"a member is added again: all {wanted} exist"

    def _wrong_victim(self, vm: Vm, cause: str) -> Iterator[str]:
        removal = vm.member and vm.member.removal
        if vm.member is None or vm.protected:
            yield f"{vm.name} is touched, although it is protected or no member"
        elif vm.spec.power is not Power.RUNNING and not (removal and removal.shut_down):
            yield f"{vm.name} is touched, although a person has stopped it"
        elif vm.member.grace_since is not None:
            yield f"{vm.name} is touched in its grace period"
        hung_s = true_time_s() - self.hung_since.get(vm.id, true_time_s())
        if "has failed" in cause and "crashed" not in cause and hung_s < 600:
            yield f"{vm.name} is replaced after failing for {hung_s:.0f} s"

    async def begin(self, template: str = "one", count: int = 3, **fields: Any) -> None:
        """Start the cluster, and create the templates and the group."""
        await self.cluster.start()
        await self.cluster.until_ready()
        context = self.cluster.context()
        await NETWORKS.create(
            context, ADMIN, NewNetwork(name="nat", nat=True, subnet="10.1.0.0/24")
        )
        for name, cmdline in TEMPLATES.items():
            spec = SpecParts(
                vcpus=1,
                memory_mib=256,
                boot=BootPatch(kernel="tiny-kernel", cmdline=cmdline),
                disks=(DiskSpec(name="root", size_gib=1),),
                nics=(NicSpec(network="nat"),),
            )
            await create_template(context, ADMIN, NewTemplate(name=name, spec=spec))
        new = NewVmGroup(name="web", template=template, count=count, ready="tcp:80", **fields)
        await create_group(context, ADMIN, new)

    async def begin_ready(self, count: int = 3, **fields: Any) -> None:
        await self.begin(count=count, **fields)
        await self.until(lambda: len(self.ready()) == count and self.group.current.proven)

    async def change(self, **fields: Any) -> None:
        await change_group(self.cluster.context(), ADMIN, "web", VmGroupPatch(**fields))

    async def until(self, holds: Callable[[], Any], limit_s: float = 200, look_s: float = 0.5):
        await super().until(lambda: self.violation or holds(), limit_s, look_s)
        if self.violation is not None:
            raise self.violation

    async def until_exactly(self, *names: str, limit_s: float = 200) -> None:
        """Wait until these are all members, and all are ready."""
        await self.until(lambda: self.names() == self.ready() == sorted(names), limit_s)

    async def until_updated(self, limit_s: float = 900) -> None:
        def is_updated() -> bool:
            versions = [vm.member.version for vm in self.members() if serves(vm)]
            is_whole = len(self.members()) == len(versions) == self.group.wanted
            return is_whole and set(versions) == {self.group.current.number}

        await asyncio.sleep(1)
        await self.until(is_updated, limit_s)

    def members(self) -> list[Vm]:
        return [vm for vm in self.judge.replay.vms.values() if vm.member is not None]

    def names(self) -> list[str]:
        return sorted(vm.name for vm in self.members())

    def ready(self) -> list[str]:
        return sorted(vm.name for vm in self.members() if serves(vm))

    async def listed(self) -> list[str]:
        addresses = await list_addresses(self.cluster.context(), ADMIN, "web")
        return sorted(item.vm_name for item in addresses.items)

    def vm(self, name: str) -> Vm:
        return next(vm for vm in self.judge.replay.vms.values() if vm.name == name)

    def node_of(self, name: str) -> Any:
        return self.cluster.nodes[self.judge.replay.nodes[self.vm(name).status.node].name]

    def hang(self, *names: str, is_hung: bool = True) -> None:
        for name in names:
            self.node_of(name).state.domains[self.vm(name).id].is_hung = is_hung
            self.hung_since.setdefault(self.vm(name).id, true_time_s())

    async def change_leader(self) -> None:
        for replica in self.cluster.replicas.values():
            if replica.control_plane is self.cluster.leading():
                replica.crash()
                replica.start()
                break
        await self.until(self.cluster.leading)


def serves(vm: Vm | None) -> bool:
    member = vm and vm.member
    is_ready = member and member.health is Health.READY and member.removal is None
    runs = vm and vm.spec.power is Power.RUNNING and vm.status.power_seen.value == "running"
    return bool(is_ready and runs and not vm.deleting)


def run(story: Callable[[GroupBench], Awaitable[None]], **settings: Any) -> None:
    async def main() -> None:
        bench = GroupBench(**{"nodes": 3, **settings})
        try:
            await story(bench)
            await bench.until(lambda: True)
        finally:
            await bench.cluster.stop()

    run_virtual(main(), adopt_by_context)
