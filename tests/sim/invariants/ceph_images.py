"""Invariants of base images in Ceph pools."""

from __future__ import annotations

from collections.abc import Iterator

from shared.derived.vm_properties import images_of
from tests.sim.observers.events import BaseImageDeleted, SimEvent
from tests.sim.observers.replay import Replay


def base_image_outlives_its_disks(before: Replay, event: SimEvent) -> Iterator[str]:
    """I37: A base image is deleted only when no overlay needs it or will be created on it."""
    if not isinstance(event, BaseImageDeleted):
        return
    for overlay in event.overlays:
        yield f"{event.image} was deleted under {overlay}"
    for vm in before.vms.values():
        if event.image in images_of(vm) and not (vm.status.has_run or vm.deleting):
            yield f"{event.image} was deleted while {vm.name} is being created from it"
