"""Planted bugs of base images in Ceph pools."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import patch

from agent.storage.disks import Disks
from shared.derived.ceph_images import base_volume
from shared.messages.protocol import Desired
from tests.sim.components.ceph import CEPH_POOL


def base_image_is_deleted_under_a_disk() -> AbstractContextManager[Any]:
    """A node deletes a base image together with a VM, as if no other node used the pool."""
    remove = Disks.remove

    async def remove_with_base(disks: Disks, desired: Desired) -> tuple[str, ...]:
        retained = await remove(disks, desired)
        for origin in desired.origins:
            await disks._hypervisor.delete_volume(CEPH_POOL, base_volume(origin.image))
        return retained

    return patch.object(Disks, "remove", remove_with_base)
