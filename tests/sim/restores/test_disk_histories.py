"""After a control-plane restore, no guest gets outdated data, whatever was done to its disks since.

With current record copies, every VM also starts, and its snapshots and the volume stay usable.
"""

from __future__ import annotations

import asyncio

import pytest

from controlplane.services.pools.unrecorded_files import VolumeRecovery, recover_volume
from controlplane.services.schemas.requests import GrowOrder, MigrateOrder
from controlplane.services.vm.disks import grow_disk, revert_vm
from controlplane.services.vm.migrations import migrate_vm
from controlplane.services.vm.vms import act_on_vm
from controlplane.services.vm.volumes import AttachOrder, attach_volume, detach_volume
from shared.derived.states import VmAction
from shared.derived.vm_properties import data_hold
from shared.errors import Conflict, NotFound
from shared.model import OperationState, Power
from tests.sim.bench import ADMIN
from tests.sim.components.node import SHARED_POOL
from tests.sim.disaster import Disaster
from tests.sim.restores.history import NAMES, VOLUME, History, Request
from tests.sim.standby_bench import StandbyBench, run

SEEDS_ALWAYS, SEEDS_LONG = 20, 200
COPIES = ("current", "amid a change", "damaged")


class Review:
    """Uses all disks after the restore, and notes in ``failures`` what does not work."""

    def __init__(self, history: History) -> None:
        self._history, self.failures = history, list[str]()
        self._sizes_gib = {name: history.vm(name).spec.disks[0].size_gib for name in NAMES}

    async def use_disks(self) -> None:
        history, started = self._history, []
        for name in NAMES:
            if data_hold(history.vm(name)):
                # The backup gives the volume to the other VM, whose record may be settled later.
                if f"lacks its volume {VOLUME!r}" not in data_hold(history.vm(name)):
                    self.failures.append(data_hold(history.vm(name)))
            elif await self._stop(name) and await self._does(act_on_vm, name, VmAction.START):
                self._check(name, history.latest)
                started.append(name)
        if started and history.holder is None and not await self._attach(started[0]):
            await self._recover_volume(started[0])
        for name in started:
            await self._revert_to_all(name)

    async def _attach(self, name: str) -> bool:
        history = self._history
        if (
            history.volume.pool != SHARED_POOL
            and history.volume.node != history.vm(name).status.node
        ):
            # A record that is too small blocks a migration, which names this remedy.
            if (root := history.vm(name).spec.disks[0]).size_gib < self._sizes_gib[name]:
                await self._does(
                    grow_disk, name, root.name, GrowOrder(size_gib=self._sizes_gib[name])
                )
            await self._does(migrate_vm, name, MigrateOrder())
        if is_attached := await self._does(attach_volume, VOLUME, AttachOrder(vm=name)):
            self._check(name, history.latest)
            await self._does(detach_volume, VOLUME)
        return is_attached

    async def _recover_volume(self, name: str) -> None:
        """A detached volume is in no record copy, so it may have other files than its record."""
        history = self._history
        await asyncio.sleep(10)
        order = VolumeRecovery(id=history.volume.id, name=VOLUME)
        try:
            await recover_volume(history.bench.cluster.context(), ADMIN, order)
        except (Conflict, NotFound) as error:
            self.failures.append(str(error))
        else:
            self.failures.pop()
            await self._attach(name)

    async def _revert_to_all(self, name: str) -> None:
        vm = self._history.vm(name)
        for snapshot in vm.disks.snapshots:
            expected = self._history.snapshots.get(snapshot.id)
            fits = len(snapshot.files) == len(vm.spec.disks)
            if not (expected and fits and await self._stop(name)):
                continue
            if await self._does(revert_vm, name, snapshot.name):
                self._check(name, expected)

    def _check(self, name: str, expected: dict[str, int | None]) -> None:
        found = self._history.data(name)
        assert found == {disk: expected[disk] for disk in found}, str(self._history.steps)

    async def _stop(self, name: str) -> bool:
        is_stopped = self._history.vm(name).spec.power is Power.STOPPED
        return is_stopped or await self._does(act_on_vm, name, VmAction.STOP)

    async def _does(self, use_case, *more: object) -> bool:
        request: Request = self._history.request(use_case, *more)
        try:
            ended = await self._history.bench.ended(await request())
        except Conflict as error:
            self.failures.append(f"{use_case.__name__}: {error}")
            return False
        if ended.state is not OperationState.SUCCEEDED:
            self.failures.append(f"{use_case.__name__}: {ended.error}")
        return ended.state is OperationState.SUCCEEDED


@pytest.mark.parametrize("copies", COPIES)
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(seed, marks=() if seed < SEEDS_ALWAYS else pytest.mark.long)
        for seed in range(SEEDS_LONG)
    ],
)
def test_disks_keep_their_latest_data(seed: int, copies: str) -> None:
    async def story(bench: StandbyBench) -> None:
        history, disaster = History(bench, seed), Disaster(bench)
        await history.begin()
        backup = await history.play(reverts=copies != "damaged")
        await asyncio.sleep(5)
        holder, review = history.holder, Review(history)
        if copies == "amid a change":
            await history.change(reverts=False)
            await asyncio.sleep(0.002 * 4 ** (seed % 5))
        elif copies == "damaged":
            # Only a copy shows a deleted snapshot or a revert (docs/disaster-recovery.md).
            left = {saved.id for name in NAMES for saved in history.vm(name).disks.snapshots}
            history.snapshots = {key: history.snapshots[key] for key in left}
            for name in NAMES:
                history.node(name).record_copies.write(history.vm(name).id, b"damaged")

        await disaster.strike(backup)
        await disaster.until_recovered()
        await disaster.confirm()
        await asyncio.sleep(100)

        is_held = any(data_hold(history.vm(name)) for name in NAMES)
        assert copies != "current" or is_held or history.holder == holder, str(history.steps)
        await review.use_disks()
        assert copies != "current" or not review.failures, f"{history.steps}: {review.failures}"

    run(story, nodes=2)
