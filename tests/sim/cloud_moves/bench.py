"""A cluster with a vault, a cloud and the VM web, and a witness of every guest that is made of it.

Whichever guest runs counts in the first block of its disks.
"""

from __future__ import annotations

import asyncio
import itertools
import random
from collections.abc import Callable
from typing import Any

from controlplane.features.cloud_moves import services
from controlplane.features.cloud_moves.schemas import CloudMigrationOrder, CloudReturnOrder
from controlplane.features.cloud_moves.simulated import connect
from controlplane.features.imports.schemas import ImportStart, NewImport, NewImportSource
from controlplane.features.imports.services.imports import copy_vm, start_import
from controlplane.features.imports.services.sources import create_import_source
from controlplane.services.schemas.requests import NewVm
from controlplane.services.vm.vms import create_vm
from shared.model import BootSpec, DiskSpec, NicSpec, Vm, VmSpec
from shared.parts.cloud_instance import InstanceState
from shared.parts.spec_parts import BootDevice
from shared.records.clouds import Cloud
from shared.records.imports import ImportSource
from tests.sim.bench import Bench
from tests.sim.cloud_bench import CloudBench
from tests.sim.cluster import ADMIN, ClusterSettings, SimCluster
from tests.sim.components.process import adopt_by_context
from tests.sim.disaster import Disaster
from tests.sim.invariants import Violation
from tests.sim.kept_backups import contents, write
from tests.sim.observers.events import Committed, DeleteAsked, SimEvent
from tests.sim.settings import ELECTION, SESSIONS, STORE
from tests.sim.virtual_loop import run_virtual
from tests.sim.workloads.backups import TARGETS, add_vault
from tests.worlds.features.clouds import AMAZON, connect_cloud

DISKS = (DiskSpec(name="root", size_gib=2), DiskSpec(name="data", size_gib=1))
ORDER = {"cloud": "amazon", "flavor": "m.small", "networks": ("lan",)}
TICK_S = 0.5
_ON = (InstanceState.PENDING, InstanceState.RUNNING, InstanceState.STOPPING)


async def prepare_cloud(cluster: SimCluster):
    """Return the vault, which reaches the new cloud amazon."""
    vault = await add_vault(cluster)
    vault.transfer_s = 1.0
    connect(vault, cluster.cloud, AMAZON.name, AMAZON.url)
    await connect_cloud(cluster.context())
    return vault


def create_web(cluster: SimCluster):
    boot, nics = BootSpec(order=(BootDevice.DISK, BootDevice.NET)), (NicSpec(network="lan"),)
    new = NewVm(name="web", spec=VmSpec(vcpus=1, memory_mib=256, boot=boot, disks=DISKS, nics=nics))
    return create_vm(cluster.context(), ADMIN, new)


def migrate(cluster: SimCluster, name: str = "web", **fields: Any):
    order = CloudMigrationOrder(**{**ORDER, "target": TARGETS[0], **fields})
    return services.migrate_to_cloud(cluster.context(), ADMIN, name, order)


def migrate_back(cluster: SimCluster, name: str = "web", **fields: Any):
    return services.migrate_back(cluster.context(), ADMIN, name, CloudReturnOrder(**fields))


class MoveBench(CloudBench):
    """``may_go_back``: a person has accepted that the next guest has older data."""

    def __init__(self, seed: int = 1) -> None:
        super().__init__()
        shape = ClusterSettings(
            nodes=1,
            backups=True,
            held_up_share=0,
            election=ELECTION,
            sessions=SESSIONS,
            store=STORE,
        )
        self.cluster = SimCluster(shape, random.Random(seed), observe=self.observe)
        self.cloud = self.cluster.cloud
        self.cloud.intercept = self._intercept
        self.disaster = Disaster(self)
        self.may_go_back = self.is_second_run_expected = self.has_imported = False
        self.newest = 0
        self._counter = itertools.count(1)
        self._recorded: set[str] = set()
        self._local: dict[str, Vm] = {}

    async def begin(self) -> None:
        await self.cluster.start()
        await self.cluster.until_ready()
        self.vault = await prepare_cloud(self.cluster)
        (self.node,) = self.cluster.nodes.values()
        self.original = (await self.done(create_web(self.cluster))).target
        self.guests = asyncio.create_task(self._run_guests())
        await asyncio.sleep(2 * TICK_S)

    def observe(self, event: SimEvent) -> None:
        for _, key, record in event.records if isinstance(event, Committed) else ():
            known = self.judge.replay.vms.get(key)
            if record is None and known is not None and known.cloud is not None:
                self.judge.take(DeleteAsked(key))  # A failed creation removes its VM.
            elif isinstance(record, Vm) and record.cloud is None:
                self._local[key] = record
            elif isinstance(record, Cloud):
                self._recorded |= {artifact.id for artifact in record.artifacts}
        try:
            Bench.observe(self, event)
        except Violation as violation:
            self.violation = self.violation or violation

    def complain(self, kind: str, complaint: str) -> None:
        self.violation = self.violation or Violation(kind, complaint)

    def _witness(self, call: Callable[[], Any]) -> Any:
        before, result = set(self.cloud.artifacts.stored), call()
        for deleted in before - self.cloud.artifacts.stored.keys() - self._recorded:
            self.complain("only_recorded_are_deleted", f"{deleted} was never recorded")
        return result

    def running(self) -> list[str]:
        """Return the ids of the VMs and instances whose guests run."""
        self.cloud.advance()
        domains = self.node.state.domains
        here = [
            vm.id
            for vm in self._local.values()
            if (domain := domains.get(vm.domain_name)) and domain.is_active()
        ]
        return here + [key for key, one in self.cloud.machines.items() if one.state in _ON]

    def counts_of(self, guest: str) -> set[int]:
        if guest in self._local:
            return {disk.get(0, 0) for disk in contents(self.node, self._local[guest]).values()}
        disks = self.cloud.machines[guest].disks
        return {self.cloud.blocks.get(disk.id, {}).get(0, 0) for disk in disks}

    async def _run_guests(self) -> None:
        while True:
            running = self.running()
            if len(running) > 1 and not self.is_second_run_expected:
                self.complain("never_two_guests", f"{running} run together")
            for guest in running if len(running) == 1 else ():
                found = self.counts_of(guest)
                if found != {self.newest}:
                    if not self.may_go_back:
                        self.complain("no_write_is_lost", f"{guest} has {found}, not {self.newest}")
                    self.may_go_back = False
                self._write(guest)
            await asyncio.sleep(TICK_S)

    def _write(self, guest: str) -> None:
        self.newest = next(self._counter)
        if guest in self._local:
            write(self.node, self._local[guest], {0: self.newest})
        for disk in () if guest in self._local else self.cloud.machines[guest].disks:
            self.cloud.blocks.setdefault(disk.id, {})[0] = self.newest

    def migrate(self, **fields: Any):
        return migrate(self.cluster, **fields)

    def back(self, name: str = "web", **fields: Any):
        self.may_go_back = True
        return migrate_back(self.cluster, name, **fields)

    async def copy_home(self):
        context, self.has_imported = self.cluster.context(), True
        if not context.state.count(ImportSource):
            new = NewImportSource(name="rented", url="cloud://amazon", target=TARGETS[0])
            await create_import_source(context, ADMIN, new)
        key = self.vm("web").cloud.id
        order = NewImport(source="rented", vm=key, name="home", networks={"subnet-1": "lan"})
        return await copy_vm(context, ADMIN, order)

    def start_home(self):
        return start_import(self.cluster.context(), ADMIN, "home", ImportStart())

    async def until_phase(self, started, phase: str):
        operation, operations = await started, self.judge.replay.operations
        await self.until(lambda: operations[operation.id].phase == phase, look_s=0.01)
        return operation

    async def end_of(self, operation, state: str = "succeeded"):
        async def started():
            return operation

        return await self.done(started(), state)

    def names(self) -> list[str]:
        return sorted(vm.name for vm in self.judge.replay.vms.values())

    def unaccounted(self) -> set[str]:
        """Return what the provider has without a record or a finding."""
        cloud, vms = self.record(), self.judge.replay.vms.values()
        known = {one.id for one in (*cloud.artifacts, *cloud.status.orphans)}
        known |= {vm.cloud.id for vm in vms if vm.cloud}
        return (self.cloud.artifacts.stored.keys() | self.cloud.machines.keys()) - known

    async def restore(self, backup: bytes) -> None:
        await self.disaster.strike(backup)
        await self.disaster.until_recovered()


def run(story, seed: int = 1) -> None:
    async def main() -> None:
        bench = MoveBench(seed)
        try:
            await bench.begin()
            await story(bench)
            await asyncio.sleep(2 * TICK_S)
            await bench.until(lambda: True)
        finally:
            await bench.cluster.stop()

    run_virtual(main(), adopt_by_context)
