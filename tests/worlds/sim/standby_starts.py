"""Shares the fixtures of ``tests/sim/features/test_standby_starts.py``."""

from __future__ import annotations

from controlplane.services.resources.named_resources import delete_item
from controlplane.services.vm.volumes import (
    VOLUMES,
    AttachOrder,
    NewVolume,
    VolumePatch,
    attach_volume,
    change_volume,
    create_volume,
)
from shared.model import DiskSpec
from tests.sim.bench import ADMIN
from tests.sim.components.node import SHARED_POOL
from tests.sim.standby_bench import LOCAL, StandbyBench

MIXED = (*LOCAL, DiskSpec(name="data", size_gib=1, pool=SHARED_POOL))


async def attach_new_volume(bench: StandbyBench, name: str) -> None:
    context = bench.cluster.context()
    await create_volume(context, ADMIN, NewVolume(name=name, size_gib=1))
    await bench.succeeds(attach_volume(context, ADMIN, name, AttachOrder(vm="web-1")))


async def delete_salvaged(bench: StandbyBench) -> None:
    context = bench.cluster.context()
    for each in bench.vm.status.salvaged:
        await change_volume(context, ADMIN, each.volume, VolumePatch(protected=False))
        await delete_item(context, ADMIN, VOLUMES, each.volume)
    await bench.until(lambda: not bench.vm.status.salvaged)
