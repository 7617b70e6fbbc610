"""Shares the fixtures of ``tests/unit/features/backups/test_api_restores.py``."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from controlplane.commands.vm.reports import ObserveVm
from controlplane.commands.vm.vms import ActOnVm
from shared.derived.states import VmAction
from shared.messages.protocol import VmReport
from shared.model import ObservedPower, Vm
from shared.records.backups import BackupSeries
from tests.worlds.api.world import SYSTEM, World, new_vm
from tests.worlds.core.archived import TARGET, VAULT, archive

V1 = "/api/v1"
DISKS = [{"name": "root", "size_gib": 2}, {"name": "data", "size_gib": 1}]


class Cell(World):
    """``web-1`` runs on n1 and has ``count`` backups, the newest of them ``backup``."""

    async def fill(self, count: int = 1) -> None:
        self.node_id = self.join("n1")
        self.join("n2")
        answer = await self.post(f"{V1}/vms", new_vm(disks=DISKS, nics=[{"network": "lan"}]))
        self.vm_id = answer["target"]
        self.run(self.vm_id, self.node_id)
        for record in (VAULT, TARGET):
            self.state.put(record, self.state.revision)
        series = [self.back_up() for _ in range(count)]
        self.backups = [each.backups[0].id for each in series]
        whole = replace(series[0], backups=tuple(each.backups[0] for each in series))
        self.state.put(whole, self.state.revision)
        self.state.advanced(self.state.revision)
        self.backup = self.backups[-1]

    def back_up(self) -> BackupSeries:
        return archive(self.vaults, self.vm(self.vm_id), self.ids.new("backup"), {})

    def vm(self, vm_id: str) -> Vm:
        return self.state.vms[vm_id].record

    def stop(self) -> None:
        self.apply(ActOnVm(vm_id=self.vm_id, action=VmAction.STOP, by=SYSTEM))
        self.seen(ObservedPower.STOPPED)

    def seen(self, power: ObservedPower, **fields: Any) -> None:
        report = VmReport(vm_id=self.vm_id, generation=1, power=power, permit_used=True, **fields)
        self.apply(ObserveVm(node_id=self.node_id, report=report, by=SYSTEM))

    async def post(self, path: str, body: Any = None, status: int = 202) -> Any:
        async with self.client() as client:
            answer = await client.post(path, json=body or {})
        assert answer.status_code == status, answer.text
        return answer.json()

    async def get(self, path: str, status: int = 200) -> Any:
        async with self.client() as client:
            answer = await client.get(path)
        assert answer.status_code == status, answer.text
        return answer.json()

    async def restore(self, status: int = 202, *, dry_run: bool = False, **order: Any) -> Any:
        query = "?dry_run=true" if dry_run else ""
        path = f"{V1}/backups/{self.backup}/actions/restore{query}"
        return await self.post(path, order, 200 if dry_run and status == 202 else status)


def faults(answer: Any) -> dict[str, str]:
    return {each["pointer"]: each["message"] for each in answer["errors"]}
