"""A small cluster with the cloud amazon, and a witness of all that happens at its provider."""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

from controlplane.commands.vm.vm_patch import VmPatch
from controlplane.features.clouds.schemas import AdoptInstanceOrder, CloudPatch
from controlplane.features.clouds.services.clouds import change_cloud
from controlplane.features.clouds.services.resources import adopt_instance
from controlplane.services.history.operations import get_operation
from controlplane.services.schemas.requests import WaitQuery
from controlplane.services.schemas.views import OperationView
from controlplane.services.vm.adoption import release_vm
from controlplane.services.vm.vms import act_on_vm, change_vm, delete_vm
from shared.derived.states import OPERATION_ENDS, VmAction
from shared.errors import CloudRefused, CloudThrottled, CloudUnreachable
from shared.model import Vm
from shared.parts.cloud_instance import InstanceState
from shared.providers.port import TAG
from shared.records.clouds import Cloud
from tests.sim.bench import ADMIN, Bench
from tests.sim.components.process import adopt_by_context
from tests.sim.invariants import Violation
from tests.sim.observers.events import Committed, DeleteAsked, SimEvent
from tests.sim.virtual_loop import run_virtual
from tests.worlds.features.clouds import connect_cloud, create_at_cloud

# "late": the call times out, and the provider carries it out 50 s later.
FAULTS = ("throttled", "unsent", "lost", "late", "killed before", "killed after")
CHANGES = ("create", "power", "set_tag", "delete", "delete_disk")


class CloudBench(Bench):
    """``fault_of`` gets the name of each call, and returns one of ``FAULTS`` or nothing."""

    def __init__(self, **settings: Any) -> None:
        self.violation: Violation | None = None
        self.calls: list[str] = []
        self.fault_of: Callable[[str], str | None] = lambda name: None
        super().__init__(nodes=1, **settings)
        self.cloud = self.cluster.cloud
        self.cloud.intercept = self._intercept

    async def _intercept(self, name: str, call: Callable[[], Any]) -> Any:
        self.calls.append(name)
        fault = self.fault_of(name)
        await asyncio.sleep(0.2)
        if fault == "throttled":
            raise CloudThrottled("RequestLimitExceeded")
        if fault == "late":
            asyncio.get_running_loop().call_later(50, self._late, call)
        result = None if fault in ("unsent", "late", "killed before") else self._witness(call)
        if fault and fault.startswith("killed"):
            asyncio.get_running_loop().call_soon(self.kill_leader)
            await asyncio.sleep(1)
        if fault:
            raise CloudUnreachable("no answer")
        return result

    def _late(self, call: Callable[[], Any]) -> None:
        with contextlib.suppress(CloudRefused):
            self._witness(call)

    def _witness(self, call: Callable[[], Any]) -> Any:
        self.cloud.advance()
        before, result = dict(self.cloud.machines), call()
        for complaint in self._complaints(before):
            self.violation = self.violation or Violation("cloud", complaint)
        return result

    def _complaints(self, before: dict[str, Any]) -> Iterator[str]:
        for tag, count in Counter(new.tag for new in self.cloud.created).items():
            if count > 1:
                yield f"{count} instances were created for {tag}"
        tags = {vm.cloud.id: vm.cloud.tag for vm in self.judge.replay.vms.values()}
        for old in before.values():
            new = self.cloud.machines.get(old.id)
            is_ours = old.id in tags and old.tags.get(TAG) == tags[old.id]
            if (new is None or new.state is not old.state) and not is_ours:
                yield f"{old.id} was changed, and is somebody else's"

    def observe(self, event: SimEvent) -> None:
        for _, vm_id, vm in event.records if isinstance(event, Committed) else ():
            known = self.judge.replay.vms.get(vm_id)
            if known is not None and vm is None:
                self.judge.take(DeleteAsked(vm_id))  # ``check_at_rest`` judges removals.
            is_gone = isinstance(vm, Vm) and vm.cloud.state is InstanceState.GONE
            if is_gone and vm.cloud.id in self.cloud.machines:
                complaint = f"{vm.name} is taken for gone, but its instance exists"
                self.violation = self.violation or Violation("cloud", complaint)
        super().observe(event)

    def check_at_rest(self) -> None:
        """Each tagged instance and disk has its VM, and each VM its instance."""
        if self.violation is not None:
            raise self.violation
        self.cloud.advance()
        tagged = {i.tags[TAG]: i.id for i in self.cloud.machines.values() if TAG in i.tags}
        recorded = {vm.cloud.tag: vm.cloud.id for vm in self.judge.replay.vms.values()}
        assert tagged == recorded
        assert {disk.tag for disk in self.cloud.others.values()} - {""} <= recorded.keys()

    def kill_leader(self) -> None:
        for replica in self.cluster.replicas.values():
            if (
                replica.control_plane is not None
                and replica.control_plane is self.cluster.leading()
            ):
                replica.crash()
                replica.start()
                return

    async def begin(self) -> None:
        await self.cluster.start()
        await self.cluster.until_ready()
        await connect_cloud(self.cluster.context())

    async def until(self, holds: Callable[[], Any], limit_s: float = 900, look_s: float = 0.5):
        await super().until(lambda: self.violation or holds(), limit_s, look_s)
        if self.violation is not None:
            raise self.violation

    async def done(self, started: Awaitable[OperationView], state: str = "succeeded") -> Any:
        """Return an operation once it has ended, also across leaders."""
        operation_id, finished = (await started).id, self.judge.replay.finished
        await self.until(lambda: operation_id in finished and self.cluster.leading())
        ended = await self.operation(operation_id)
        assert ended.state in OPERATION_ENDS
        assert state in ("", ended.state), ended.error
        return ended

    async def operation(self, operation_id: str) -> OperationView:
        return await get_operation(self.cluster.context(), ADMIN, operation_id, WaitQuery())

    def create(self, name: str = "web-1", **fields: Any) -> Awaitable[OperationView]:
        return create_at_cloud(self.cluster.context(), name, **fields)

    def adopt(self, instance_id: str) -> Awaitable[OperationView]:
        order = AdoptInstanceOrder(instance=instance_id)
        return adopt_instance(self.cluster.context(), ADMIN, "amazon", order)

    async def act(self, action: str, name: str = "web-1") -> OperationView:
        context = self.cluster.context()
        if action == "release":
            return await release_vm(context, ADMIN, name)
        if action == "delete":
            await change_vm(context, ADMIN, name, VmPatch(protected=False))
            return await delete_vm(context, ADMIN, name)
        return await act_on_vm(context, ADMIN, name, VmAction(action))

    async def change(self, **fields: Any) -> None:
        await change_cloud(self.cluster.context(), ADMIN, "amazon", CloudPatch(**fields))

    def vm(self, name: str = "web-1") -> Vm:
        return next(vm for vm in self.judge.replay.vms.values() if vm.name == name)

    def record(self) -> Cloud:
        return self.cluster.context().state.named(Cloud, "amazon")


def run(story: Callable[[CloudBench], Awaitable[None]]) -> None:
    async def main() -> None:
        bench = CloudBench()
        try:
            await bench.begin()
            await story(bench)
            await bench.until(lambda: True)
        finally:
            await bench.cluster.stop()

    run_virtual(main(), adopt_by_context)
