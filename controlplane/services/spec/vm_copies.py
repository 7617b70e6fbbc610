"""Derives a new VM from one whose disks it gets: from a backed-up VM, or a clone's original."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from msgspec.structs import replace

from controlplane.commands.network.nic_groups import effective_groups
from controlplane.commands.shared_objects import usable
from controlplane.state.cluster_state import ClusterState
from shared.derived.live_changes import without_leaving_nics
from shared.derived.vm_properties import ports_of
from shared.errors import FieldError
from shared.model import Power, Vm, VmSpec
from shared.parts.attachments import bare_address
from shared.parts.spec_parts import Cdrom
from shared.records.cloud_init import SshKey
from shared.records.flavors import Flavor
from shared.records.images import Image
from shared.records.networks import Network

# These faults cannot be corrected in a request: the disks are there.
NO_FAULTS = frozenset({"nothing_to_boot"})


def copied_spec(vm: Vm, names: Collection[str], *, keep_addresses: bool = False) -> VmSpec:
    """Return a VM's spec as a new VM can have it: the disks ``names`` become its own."""
    vm = without_leaving_nics(vm)
    disks = tuple(
        replace(disk, source=None, volume=None) for disk in vm.spec.disks if disk.name in names
    )
    ports = ports_of(vm.id, vm.spec, vm.ports)
    nics = tuple(
        replace(
            nic,
            mac=port.mac if keep_addresses else None,
            address=bare_address(port.address) if keep_addresses and port.address else None,
            virtual_ips=(),
            # The copy of a NIC from before 0.7 does not get the default group, either.
            unfiltered=bool(effective_groups(nic, port)) != bool(nic.groups) or nic.unfiltered,
        )
        for nic, port in zip(vm.spec.nics, ports, strict=True)
    )
    return replace(vm.spec, disks=disks, nics=nics, power=Power.RUNNING)


def without_deleted_references(state: ClusterState, tenant: str, spec: VmSpec) -> VmSpec:
    """Return the spec without CDs and SSH keys that are gone: a guest that has run needs none."""
    cdroms = (_copied_cdrom(state, tenant, cdrom) for cdrom in spec.cdroms)
    keys = (key for key in spec.guest.ssh_keys if state.named(SshKey, key, tenant) is not None)
    guest = replace(spec.guest, ssh_keys=tuple(keys))
    return replace(spec, cdroms=tuple(cdroms), guest=guest)


def _copied_cdrom(state: ClusterState, tenant: str, cdrom: Cdrom) -> Cdrom:
    """Return a drive with the same build of its image, or else with the image of that name."""
    pinned = usable(state, Image, cdrom.pinned, tenant) if cdrom.pinned else None
    named = usable(state, Image, cdrom.image, tenant) if cdrom.image else None
    # The name may have passed to a newer build, or to an image of the tenant's own.
    if pinned is not None and pinned != named:
        return Cdrom(image=pinned.id)
    return Cdrom() if named is None else Cdrom(image=cdrom.image)


def exposed_nics(state: ClusterState, tenant: str, vm: Vm) -> Iterator[FieldError]:
    """Yield a fault for each NIC of an earlier VM whose overlay network the tenant no longer has.

    The name may now resolve to a cluster-scoped network, in which others could reach the copy.
    """
    for index, (nic, port) in enumerate(zip(vm.spec.nics, vm.ports, strict=False)):
        if port.ovn is not None and state.named(Network, nic.network, tenant) is None:
            message = (
                f"the overlay network {port.network!r} no longer exists: create it again "
                f"(novacron network create {port.network} --overlay)"
            )
            yield FieldError(f"/spec/nics/{index}/network", "not_found", message)


def matching_flavor(state: ClusterState, tenant: str, vm: Vm, spec: VmSpec) -> Flavor | None:
    """Return the flavor of a VM, if it still exists and has the sizes of its copy's ``spec``."""
    flavor = None if vm.flavor is None else usable(state, Flavor, vm.flavor, tenant)
    if flavor is None or (flavor.vcpus, flavor.memory_mib) != (spec.vcpus, spec.memory_mib):
        return None
    return flavor
