"""Sets the sagas of imports up in a ``SagaWorld``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from controlplane.features.imports.schemas import (
    ImportBack,
    ImportStart,
    NewImport,
    NewImportSource,
)
from controlplane.features.imports.services.imports import copy_vm, roll_back, start_import
from controlplane.features.imports.services.sources import create_import_source
from tests.sim.cluster import ADMIN
from tests.sim.workloads.backups import TARGETS, add_vault

if TYPE_CHECKING:
    from tests.sim.saga_world import SagaWorld


async def old_vm(world: SagaWorld) -> str:
    """Return the name of a source, and of the VM that runs there."""
    (await add_vault(world.cluster)).transfer_s = 0.5
    old = world.import_witness.hosts.add_machine("libvirt", "web")
    old.shutdown_s = 0.5
    new = NewImportSource(
        name=old.name, url=old.source.url, target=TARGETS[0], host_key=old.source.host_key
    )
    await create_import_source(world.cluster.context(), ADMIN, new)
    return old.name


async def copy(world: SagaWorld, name: str) -> None:
    await copy_vm(world.cluster.context(), ADMIN, NewImport(source=name, vm=name))


async def copied_vm(world: SagaWorld) -> str:
    name = await old_vm(world)
    await copy(world, name)
    await world.until(lambda: not world.replay.operations)
    return name


async def start(world: SagaWorld, name: str) -> None:
    await start_import(world.cluster.context(), ADMIN, name, ImportStart(at_once=True))


async def started_vm(world: SagaWorld) -> str:
    name = await copied_vm(world)
    await start_import(world.cluster.context(), ADMIN, name, ImportStart())
    await world.until(lambda: not world.replay.operations)
    return name


async def take_back(world: SagaWorld, name: str) -> None:
    await roll_back(world.cluster.context(), ADMIN, name, ImportBack())
