"""Adds an import source with two imports to the sample cell, in which no operation ever ends."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from msgspec.structs import replace

from controlplane.features.backups.simulated import SimulatedVault, SimulatedVaults
from controlplane.features.backups.simulated_sources import AUTHORIZED_LINE, SimulatedSource
from controlplane.features.imports.schemas import NewImport
from controlplane.features.imports.services.plans import options_for, plan_vm
from shared.messages.source_vms import FoundVm
from shared.model import DEFAULT_TENANT
from shared.records.backups import Backup, BackupMode, BackupSeries, series_id
from shared.records.imports import Import, ImportSource
from shared.text.units import GIB
from standalone.simulated_source import SOURCE_URL, add_source
from tests.worlds.api.world import World
from tests.worlds.core.archived import TARGET, VAULT


def add_imports(world: World) -> None:
    """Add the source ``old``: ``shop`` has a copy, and the first one of ``orders`` has failed."""
    machine = add_source(vault_of(world))
    source = ImportSource(
        id="import-source-1",
        name="old",
        created_at=world.clock.now(),
        url=SOURCE_URL,
        target=TARGET.id,
        host_key=machine.host_key,
        authorized_line=AUTHORIZED_LINE,
        networks={"vmbr0": "office"},
    )
    shop, orders = (_import_of(world, source, machine.vms[key].found) for key in ("100", "101"))
    copy = Backup(
        # Lists are in the order of ids: this is the oldest backup.
        id=f"backup-{0:026}",
        at=world.clock.now() - timedelta(days=3),
        mode=BackupMode.FULL,
        disks=("root",),
        size_gib=8,
        read_bytes=4 * GIB,
        many_moments=True,
    )
    series = BackupSeries(
        id=series_id(shop.id, TARGET.id),
        vm=shop.id,
        vm_name=shop.name,
        tenant=DEFAULT_TENANT,
        target=TARGET.id,
        backups=(copy,),
    )
    for record in (source, shop, series, replace(orders, failure="pve1 closed the connection")):
        world.state.put(record, world.state.revision)


def machine_of(world: World) -> SimulatedSource:
    return vault_of(world).sources.at[SOURCE_URL]


def change_import(world: World, name: str, **changes: Any) -> None:
    record = world.state.named(Import, name)
    assert record is not None
    world.state.put(replace(record, **changes), world.state.revision)


def vault_of(world: World) -> SimulatedVault:
    assert isinstance(world.context.vaults, SimulatedVaults)
    return world.context.vaults.reached(VAULT.address)


def _import_of(world: World, source: ImportSource, found: FoundVm) -> Import:
    new = NewImport(source=source.id, vm=found.key)
    wishes = options_for(source, found, None, new, DEFAULT_TENANT)
    plan = plan_vm(world.state, source, found, None, wishes)
    assert plan.blueprint is not None, plan.view.faults
    return Import(
        id=world.ids.new("import"),
        name=wishes.name,
        created_at=world.clock.now(),
        source=source.id,
        key=found.key,
        old_name=found.name,
        for_tenant=DEFAULT_TENANT,
        blueprint=plan.blueprint,
    )
