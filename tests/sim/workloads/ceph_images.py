"""Creates, clones and deletes VMs from images in a Ceph pool, and deletes those images.

This module has its own source of randomness: it draws nothing from that of other parts.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random

from controlplane.commands.resources.images import DeleteImage
from controlplane.services.context import Context, Principal
from controlplane.services.vm.clones import CloneOrder, clone_vm
from shared.errors import NotFound
from shared.model import BootSpec, DiskSpec, VmSpec
from shared.parts.spec_parts import DiskSource
from tests.sim.client import Client, use
from tests.sim.cluster import SimCluster
from tests.sim.components.ceph import CEPH_POOL, add_ceph_pool
from tests.sim.components.images import BY, add_image
from tests.sim.observers.replay import Replay

ASK_S = (1.0, 15.0)
IMAGES = 6
# More would take the capacity that the other workloads count on.
VMS_MAX = 2
_PREFIX = "rbd-"


class BaseImages:
    def __init__(self, cluster: SimCluster, replay: Replay, seed: int) -> None:
        self._cluster = cluster
        self._replay = replay
        self._rng = random.Random(f"base images of {seed}")
        self.client = Client(cluster, replay, random.Random(self._rng.getrandbits(64)), _PREFIX)
        self._image_ids: list[str] = []
        self._names = (f"{_PREFIX}{number}" for number in itertools.count())

    async def begin(self) -> None:
        """Create the pool and the images, before any fault."""
        await add_ceph_pool(self._cluster)
        for _ in range(IMAGES):
            self._image_ids.append(await add_image(self._cluster, name=next(self._names)))

    async def run(self, duration_s: float) -> None:
        loop = asyncio.get_running_loop()
        end_s = loop.time() + duration_s
        while self._image_ids and loop.time() < end_s:
            await asyncio.sleep(self._rng.uniform(*ASK_S))
            await asyncio.gather(self._change_vms(), self._delete_image())

    async def _change_vms(self) -> None:
        rng, name = self._rng, next(self._names)
        vms = [
            vm
            for vm in self._replay.vms.values()
            if vm.name.startswith(_PREFIX) and not vm.deleting
        ]
        if len(vms) >= VMS_MAX:
            await self.client.delete(rng.choice(vms).id)
        elif vms and rng.random() < 0.3:
            order = CloneOrder(name=name, pool=rng.choice((None, None, "default")))
            await self.client.request("clone from Ceph", use(clone_vm, vms[0].id, order))
        else:
            source = DiskSource(image=rng.choice(self._image_ids[:2]), copy=rng.random() < 0.2)
            disk = DiskSpec(name="root", size_gib=1, pool=CEPH_POOL, source=source)
            boot = BootSpec(kernel="tiny-kernel")
            await self.client.create(
                name, VmSpec(vcpus=1, memory_mib=256, boot=boot, disks=(disk,))
            )

    async def _delete_image(self) -> None:
        """Now and then, try to delete an image that VMs use, or are being created from."""
        image_id = self._rng.choice(self._image_ids[:2])

        async def delete(context: Context, _: Principal) -> None:
            with contextlib.suppress(NotFound):
                await context.execute(DeleteImage(image_id=image_id, by=BY))
            self._image_ids.remove(image_id)

        if self._rng.random() < 0.3:
            await asyncio.sleep(self._rng.uniform(0.0, 0.1))
            await self.client.attempt("delete image", delete)
