"""A cell whose VMs have had 30 days, for tests of recommendations."""

from __future__ import annotations

from datetime import timedelta

import numpy as np
from msgspec.structs import replace

from controlplane.commands.holdings import held_by
from controlplane.commands.resources.flavors import CreateFlavor
from controlplane.commands.resources.volumes import CreateVolume
from controlplane.commands.vm.vms import CreateVm
from controlplane.ports.ledger import LedgerReader
from controlplane.telemetry.points import FIGURES, PEAKS, Points
from controlplane.telemetry.vm_days import DAYS, QUARTER_MIN, QUARTERS_A_DAY, day_rows
from shared.messages.vm_day_rows import GatheredRows, GatherRows
from shared.model import BootSpec, DiskSpec, Power, Vm, VmSpec
from shared.records.flavors import Flavor
from shared.records.ledger import ONE_DAY, days_from, seconds_of
from shared.records.volumes import Volume
from tests.worlds.api.world import BORN, SYSTEM, World
from tests.worlds.features.ledger_days import GivenLedger, whole_day

MONTH = DAYS * QUARTERS_A_DAY
NOW = BORN + timedelta(days=31)


def quarters(count=MONTH, end=NOW, **figures) -> Points:
    """Return whole quarter hours up to ``end``; each figure is a number, or one for each."""
    last = seconds_of(end) // 60 // QUARTER_MIN
    means = np.zeros((count, len(FIGURES)))
    for name, values in figures.items():
        means[:, FIGURES.index(name)] = values
    minutes = np.arange(last - count, last) * QUARTER_MIN
    return Points(minutes, np.full(count, 900.0), means, np.zeros((count, len(PEAKS))))


class Advised:
    """Makes objects in a world. ``rows`` are their figures, unless a test has real replicas."""

    def __init__(self, world: World) -> None:
        self.world, self.ledger = world, GivenLedger()
        self.rows: dict[str, list[bytes]] = {}
        self.unanswered: tuple[str, ...] = ()
        self.node = world.join("n1", cpus=32, memory_mib=262_144)
        world.context.ports[LedgerReader] = self.ledger
        world.context.ports[GatherRows] = self._gather

    async def _gather(self, vm_ids):
        return GatheredRows(rows=self.rows, unanswered=self.unanswered)

    def flavor(self, name, vcpus, memory_mib) -> str:
        flavor = Flavor(id="", name=name, created_at=BORN, vcpus=vcpus, memory_mib=memory_mib)
        return self.world.apply(CreateFlavor(flavor=flavor, by=SYSTEM))

    def vm(
        self, name, vcpus=8, memory_mib=8192, *, runs=True, flavor=None, tenant="default", **use
    ):
        spec = VmSpec(
            vcpus=vcpus,
            memory_mib=memory_mib,
            boot=BootSpec(kernel="tiny-kernel"),
            disks=(DiskSpec(name="root", size_gib=20),),
            power=Power.RUNNING if runs else Power.STOPPED,
        )
        new = CreateVm(name=name, tenant=tenant, labels={}, spec=spec, flavor=flavor, by=SYSTEM)
        self.world.apply(new)
        vm_id = self.world.state.named(Vm, name, tenant).id
        if runs:
            self.world.run(vm_id, self.node)
        if use:
            self.rows[vm_id] = [day_rows(quarters(**use), vcpus)]
        return vm_id

    def volume(self, name, size_gib=100) -> str:
        new = CreateVolume(
            name=name,
            tenant="default",
            size_gib=size_gib,
            pool="default",
            protected=False,
            by=SYSTEM,
        )
        return self.world.apply(new)

    def change(self, vm_id, **fields) -> None:
        state = self.world.state
        state.put(replace(state.vms[vm_id].record, **fields), state.revision)

    def pass_month(self) -> None:
        """Go to ``NOW``, with a ledger in which everything has been as it is."""
        self.world.clock.at, state = NOW, self.world.state
        held = [held_by(state, each.record) for kind in (Vm, Volume) for each in state.all_of(kind)]
        for day in days_from(NOW.date() - DAYS * ONE_DAY, NOW.date()):
            lines = [whole_day(day, holding, runs=runs).lines[0] for holding, runs in held]
            self.ledger.days.append(replace(whole_day(day), lines=tuple(lines)))
