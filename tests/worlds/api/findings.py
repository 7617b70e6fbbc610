"""Shares the fixtures of ``tests/unit/core/services/checks/test_findings.py``."""

from __future__ import annotations

from datetime import timedelta
from typing import Any, cast

from msgspec.structs import replace

from controlplane.commands.operations import end_operation
from controlplane.commands.transaction import Transaction
from controlplane.services.checks import findings
from controlplane.store.port import MemberStatus, Store
from shared.derived.states import OperationEvent
from shared.model import Node, Operation, Problem, Vm
from shared.parts.inventory import MigrationFacts
from shared.parts.node_power import NodePower, PowerDevice
from shared.version import VERSION
from tests.running_vms import running_vm
from tests.worlds.api.world import BORN, REPLICA, World

MEMBER = MemberStatus(endpoint="10.0.0.9:2379", reachable=True, version="3.4.23", is_leader=True)
POWER = NodePower(devices=(PowerDevice(agent="fence_ipmilan", address="bmc"),), proven_at=BORN)
LOCKED = Problem(type="t", title="Locked", status=409, code="disk_locked", detail="disk is in use")


class Members:
    """Etcd's members, as a test wants them."""

    def __init__(self, *members: MemberStatus) -> None:
        self._members = members

    async def members(self) -> tuple[MemberStatus, ...]:
        return self._members


class Cell(World):
    """Two nodes on which all is well, and a VM that runs."""

    def __init__(self) -> None:
        super().__init__()
        self.replicas = (replace(REPLICA, version=VERSION),)
        self.set_members(MEMBER)
        facts = MigrationFacts(address="10.0.0.1", relay="10.0.0.1:8445", tls=True)
        for name in ("n1", "n2"):
            self.join(name, virtualization="kvm", migration=facts)
            self.change_node(name, power=POWER)
        self.vm_id = self.add_vm("web")

    def set_members(self, *members: MemberStatus) -> None:
        self.context = replace(self.context, store=cast(Store, Members(*members)))

    def node(self, name: str) -> Node:
        node = self.state.named(Node, name)
        assert node is not None
        return node

    def change_node(self, name: str, **changes: Any) -> None:
        self.state.put(replace(self.node(name), **changes), self.state.revision + 1)

    def change_inventory(self, **changes: Any) -> None:
        inventory = self.node("n1").inventory
        assert inventory is not None
        self.change_node("n1", inventory=replace(inventory, **changes))

    def add_vm(self, name: str, tenant: str = "default", **status: Any) -> str:
        node = self.node("n1")
        vm = running_vm(self.ids.new("vm"), 1, node.id, node.boot_id, BORN)
        vm = replace(vm, name=name, tenant=tenant, status=replace(vm.status, **status))
        self.state.put(vm, self.state.revision + 1)
        return vm.id

    def vm(self) -> Vm:
        return self.state.vms[self.vm_id].record

    def change_vm(self, **status: Any) -> None:
        vm = self.vm()
        self.state.put(replace(vm, status=replace(vm.status, **status)), self.state.revision + 1)

    def change_spec(self, **spec: Any) -> None:
        vm = self.vm()
        self.state.put(replace(vm, spec=replace(vm.spec, **spec)), self.state.revision + 1)

    def fail(self, operation_id: str, detail: str) -> None:
        """End an operation with an error."""
        transaction = Transaction(self.state, self.ids, self.clock.now())
        operation = self.state.operations[operation_id].record
        fault = replace(LOCKED, detail=detail)
        end_operation(transaction, operation, OperationEvent.FAILED, fault)
        sealed = transaction.prepare(self.state.last_seq)
        self.state.remove(Operation, operation_id)
        for entry in sealed.history:
            self.state.put_history(entry)

    async def found(self, *, tenant: str = "", token: str = "") -> list[dict[str, Any]]:
        """Return the findings of now, not those that were kept."""
        self.clock.at += timedelta(seconds=findings.CACHE_TTL_S)
        async with self.client(token=token) as client:
            if tenant:
                client.headers["X-Novacron-Tenant"] = tenant
            answer = (await client.get("/api/v1/findings")).raise_for_status().json()
        assert [each["verdict"] for each in answer["items"]] == sorted(
            (each["verdict"] for each in answer["items"]), key=["failed", "warning", "well"].index
        )
        items: list[dict[str, Any]] = answer["items"]
        return items

    async def bad(self) -> list[dict[str, Any]]:
        return [each for each in await self.found() if each["verdict"] != "well"]
