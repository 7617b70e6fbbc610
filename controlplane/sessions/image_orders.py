"""Lists the images that a node needs for a VM, and the replicas that have them. Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from shared.derived.vm_properties import cd_images, is_container_root, may_have_run, moves_by_file
from shared.model import Vm
from shared.records.images import Image, ImageOrder, image_order


def image_orders(
    vm: Vm,
    node_id: str,
    image_of: Callable[[str], Image | None],
    addresses: Mapping[str, str],
) -> tuple[ImageOrder, ...]:
    """Return the images that ``node_id`` needs for the VM's disks, as far as the records show. An
    overlay needs its image for as long as it exists, but not after a migration to another node.

    ``addresses`` are the registered replicas' addresses for agents, by name.
    """
    needed = dict.fromkeys((*_needed(vm, node_id), *cd_images(vm.spec)))
    found = (image_of(image_id) for image_id in needed)
    return tuple(image_order(image, addresses) for image in found if image is not None)


def _needed(vm: Vm, node_id: str) -> tuple[str, ...]:
    claim = vm.status.migration
    if claim is not None and claim.destination == node_id and vm.status.node != node_id:
        # Other disks are copied whole.
        coming = claim.copied if moves_by_file(vm.disks, claim.copied) else claim.over_images
        found = (each.image for each in vm.origins if each.disk in coming and not each.copied)
        return tuple(dict.fromkeys(found))
    if vm.deleting or vm.status.node != node_id:
        return ()
    # A disk that the guest has written to is never created again from its image.
    made = may_have_run(vm)
    needed = (
        origin.image
        for origin in vm.origins
        if not (made and origin.copied) or is_container_root(vm.spec, origin.disk)
    )
    return tuple(dict.fromkeys(needed))
