"""A replica's API with a simulated import source, whose operations a test moves on by hand."""

from __future__ import annotations

from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.sagas import Effect
from controlplane.commands.transaction import Transaction
from controlplane.commands.vm.attempts import BindVm
from controlplane.features.backups.commands.restores import assign_node
from controlplane.features.backups.simulated_sources import SimulatedSource
from controlplane.features.imports.commands.copies import add_copy
from controlplane.features.imports.commands.starts import hand_over
from shared.model import Operation, Vm
from shared.records.backups import Backup, BackupMode
from shared.records.imports import Import
from tests.worlds.api.world import BORN, SYSTEM, World
from tests.worlds.core.archived import TARGET, VAULT
from tests.worlds.samples.imports import COPIED, FOUND, SOURCE, URL


def add_source(world: World, url: str = URL) -> SimulatedSource:
    """Give the cluster the source ``old``, on which one guest runs."""
    there = world.vaults.reached(VAULT.address).sources.add(url)
    there.add(FOUND)
    source = replace(SOURCE, url=url, host_key=there.host_key, pool="default")
    world.state.put(source, world.state.revision)
    return there


def add_import(world: World) -> None:
    """Give the cluster the source ``old``, and an import of its VM."""
    add_source(world)
    world.state.put(COPIED, world.state.revision)


class _Finish(Struct, frozen=True):
    """Writes the effects of an operation's steps, and ends it."""

    operation_id: str
    effects: tuple[Effect, ...]

    def decide(self, transaction: Transaction) -> None:
        operation = transaction.resource(Operation, self.operation_id)
        for effect in self.effects:
            operation = effect(transaction, operation)
        transaction.finish(operation)


class ImportWorld(World):
    """One node, one backup target, and ``there``, the source ``old``."""

    def __init__(self, url: str = URL) -> None:
        super().__init__()
        self.node_id = self.join("n1")
        self.state.put(VAULT, self.state.revision)
        self.state.put(TARGET, self.state.revision)
        self.vaults.reached(VAULT.address).targets[TARGET.id] = TARGET.url
        self.there = add_source(self, url)
        self.old = self.there.vms[FOUND.key]

    @property
    def record(self) -> Import:
        (stored,) = self.state.all_of(Import)
        return stored.record

    @property
    def vm(self) -> Vm:
        return self.state.vms[self.record.vm].record

    async def ask_api(self, method: str, path: str, body: Any = None) -> Any:
        async with self.client() as client:
            return (await client.request(method, f"/api/v1{path}", json=body)).json()

    async def copy(self, *, many_moments: bool = True, **more: Any) -> str:
        """Copy the old VM, and return the id of the copy."""
        begun = await self.ask_api("POST", "/imports", {"source": "old", "vm": "100", **more})
        made = Backup(
            id=begun["details"]["backup"],
            at=BORN,
            mode=BackupMode.FULL,
            disks=("root",),
            many_moments=many_moments,
        )
        self.apply(_Finish(begun["id"], (add_copy(made),)))
        return made.id

    async def start(self) -> None:
        """Copy the old VM, stop it, and give the one here the right to run."""
        await self.copy()
        begun = await self.ask_api("POST", "/imports/web-shop/actions/start", {})
        self.apply(BindVm(vm_id=self.vm.id, node_id=self.node_id, by=SYSTEM, check=lambda *_: None))
        self.old.stop()
        self.old.locked = True
        self.apply(_Finish(begun["id"], (assign_node(self.node_id), hand_over)))
