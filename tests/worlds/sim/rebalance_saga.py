"""Shares the fixtures of ``tests/sim/features/test_rebalance_saga.py``."""

from __future__ import annotations

from collections import Counter

from controlplane.commands.cluster.settings import SettingsPatch
from controlplane.services.cluster.settings import change_settings
from controlplane.services.node.nodes import set_cordon
from controlplane.services.schemas.requests import CordonOrder, NewVm
from controlplane.services.schemas.views import OperationView
from controlplane.services.vm.vms import create_vm
from shared.model import BootSpec, OperationState, VmSpec
from shared.parts.cluster.settings import MigrationSlotsPatch
from tests.sim.bench import Bench
from tests.sim.cluster import ADMIN


async def create(bench: Bench, name: str, memory_mib: int) -> OperationView:
    spec = VmSpec(vcpus=1, memory_mib=memory_mib, boot=BootSpec(kernel="tiny-kernel"))
    return await create_vm(bench.cluster.context(), ADMIN, NewVm(name=name, spec=spec))


async def cordon(bench: Bench, names: list[str], *, cordoned: bool = True) -> None:
    for name in names:
        await set_cordon(bench.cluster.context(), ADMIN, name, CordonOrder(), cordoned=cordoned)


async def fill(bench: Bench, *counts: int, at_once: int = 1, memory_mib: int = 768) -> list[str]:
    """Start a cluster with so many VMs on each of its first nodes; return the nodes' names."""
    await bench.cluster.start()
    await bench.cluster.until_ready()
    names = list(bench.cluster.nodes)
    await configure(bench, SettingsPatch(migrations=MigrationSlotsPatch(cluster=at_once)))
    for name, count in zip(names, counts, strict=False):
        others = [each for each in names if each != name]
        await cordon(bench, others)
        for made in [await create(bench, f"{name}-{n}", memory_mib) for n in range(count)]:
            assert (await bench.ended(made)).state is OperationState.SUCCEEDED
        await cordon(bench, others, cordoned=False)
    return names


async def configure(bench: Bench, patch: SettingsPatch) -> None:
    await change_settings(bench.cluster.context(), ADMIN, patch)


def spread(bench: Bench) -> list[int]:
    return sorted(Counter(bench.places().values()).values())
