"""Validates a VM's description beyond its types; finds every error at once, with JSON pointers.

The checks use the current records. A name that no node offers (a pool, a network) is an error. A
lack of free resources is not: such a VM stays pending.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from msgspec import Struct

from controlplane.commands.expiry import check_expiry_level
from controlplane.commands.live.growth import setting_faults
from controlplane.commands.network.virtual_ips import refusal_of
from controlplane.commands.network.vm_allocation import (
    Library,
    VmAllocation,
    parts_of,
    unknown_network,
)
from controlplane.commands.placement_errors import placement_faults
from controlplane.commands.record_view import RecordView
from controlplane.commands.resources.ovn_networks import NO_NODE_HAS_OVN
from controlplane.commands.shared_objects import may_use_pool, usable
from controlplane.commands.upgrade import IMAGES_LEVEL, check_spec, require_level
from controlplane.commands.vm.cpu import node_cpus, unknown_model
from controlplane.commands.vm.vm_patch import partial_hugepages, too_many_labels, uneven_sockets
from controlplane.services.context import Principal
from controlplane.services.schemas.requests import CloudInit, NewVm
from controlplane.services.spec.containers import check_has_root, new_container_faults
from controlplane.services.spec.hardware import hardware_faults
from controlplane.services.spec.image_cpu import cpu_level_faults
from controlplane.services.spec.requested_addresses import requested_address_faults
from controlplane.services.spec.user_data import cloud_init_faults
from controlplane.state.cluster_state import ClusterState
from shared.derived.pools import is_managed
from shared.errors import FieldError, ValidationFailed
from shared.model import Power, Vm, VmSpec
from shared.parts.containers import KERNEL
from shared.parts.spec_parts import DEVICE, MEMORY_MIB_MIN, BootDevice, Firmware
from shared.records.networks import Network
from shared.records.pools import Pool
from shared.runtime.ids import looks_like_id
from shared.text.mac_addresses import mac_fault


class _Offered(Struct, frozen=True):
    """The names that at least one node offers, by kind."""

    artefacts: frozenset[str]
    pools: frozenset[str]
    networks: frozenset[str]
    bridges: frozenset[str]
    devices: frozenset[str]
    hugepages: frozenset[int]
    has_ovn: bool


def check_new_vm(
    state: ClusterState,
    tenant: str,
    new: NewVm,
    refusal: Callable[[tuple[FieldError, ...]], Exception] = refusal_of,
    *,
    by: Principal | None = None,
) -> None:
    """Raise the ``refusal`` of all faults of a new VM, or UpgradeUnfinished for new fields.

    A leader of an older release would drop fields that it does not know. ``by`` requests the VM.
    """
    if new.cloud is not None:
        message = "a VM at a cloud has no node: plan it with a dry run of its creation"
        raise ValidationFailed((FieldError("/cloud", "not_allowed", message),))
    check_spec(state, new.spec)
    if new.cloud_init is not None:
        require_level(state, IMAGES_LEVEL, "cloud_init")
    if new.expiry is not None:
        check_expiry_level(state)
    requested = () if by is None else requested_address_faults(state, by, tenant, new.spec.nics)
    if faults := (*requested, *new_vm_faults(state, tenant, new)):
        raise refusal(faults)
    check_has_root(new.spec)


def new_vm_faults(state: ClusterState, tenant: str, new: NewVm) -> tuple[FieldError, ...]:
    """Return all faults of a new VM."""
    memory = partial_hugepages(new.spec) if new.spec.memory_mib >= MEMORY_MIB_MIN else ()
    cpu = cpu_level_faults(state, tenant, new.spec)
    return (*part_faults(state, tenant, new), *_boot(new.spec), *memory, *cpu)


def part_faults(state: ClusterState, tenant: str, new: NewVm) -> tuple[FieldError, ...]:
    """Return the faults of a new VM's parts that do not depend on other parts."""
    return (
        *name_faults(new.name),
        *_power(new.spec),
        *_duplicates(new.spec),
        *_parts_of_devices(new.spec),
        *hardware_faults(new.spec),
        *new_container_faults(state, tenant, new),
        *uneven_sockets(new.spec),
        *setting_faults(new.spec),
        *too_many_labels(new.labels, new.spec.placement),
        *placement_faults(new.spec.placement),
        *cloud_init_faults(new.cloud_init or CloudInit()),
        *_known_to_a_node(state, tenant, new.spec),
        *planned_parts(state, tenant, new).faults,
    )


def planned_parts(state: ClusterState, tenant: str, new: NewVm) -> VmAllocation:
    """Return the addresses and images that a new VM would get."""
    library: Library = RecordView.without(state, Vm, new.replaces) if new.replaces else state
    return parts_of(library, tenant, "", new.spec)


def check_name(name: str) -> None:
    """Raise ValidationFailed for a name that looks like an id."""
    if faults := tuple(name_faults(name)):
        raise ValidationFailed(faults)


def name_faults(name: str, pointer: str = "/name") -> Iterator[FieldError]:
    """Yield the faults of a new object's name."""
    if looks_like_id(name):
        yield FieldError(
            pointer,
            "bad_format",
            "must not look like an id, because paths accept both names and ids",
        )


def _power(spec: VmSpec) -> Iterator[FieldError]:
    if spec.power is Power.UNKNOWN:
        yield FieldError("/spec/power", "not_allowed", "must be running, paused or stopped")


def _boot(spec: VmSpec) -> Iterator[FieldError]:
    boot = spec.boot
    if boot.firmware is Firmware.UNKNOWN:
        yield FieldError("/spec/boot/firmware", "not_allowed", "must be bios or uefi")
    if boot.kernel is not None:
        return
    for part in ("initrd", "cmdline"):
        if getattr(boot, part):
            yield FieldError(f"/spec/boot/{part}", "not_allowed", "requires a kernel")
    has_cd = any(cdrom.image is not None for cdrom in spec.cdroms)
    has_pxe = BootDevice.NET in boot.order and bool(spec.nics)
    if not has_cd and not has_pxe and (not spec.disks or spec.disks[0].source is None):
        yield FieldError(
            "/spec/boot",
            "nothing_to_boot",
            "the VM has nothing to boot from: set a kernel, give the first disk a bootable "
            "image, or insert an installation CD into a CD drive (spec.cdroms)",
        )


def _duplicates(spec: VmSpec) -> Iterator[FieldError]:
    disks = ((f"/spec/disks/{i}/name", disk.name) for i, disk in enumerate(spec.disks))
    yield from _repeated(disks, "is already the name of another disk of this VM")
    devices = ((f"/spec/devices/{i}/name", each.name) for i, each in enumerate(spec.devices))
    yield from _repeated(devices, "is already listed: request all of them in one entry (amount)")
    slots = ((f"/spec/nics/{i}/slot", str(nic.slot)) for i, nic in enumerate(spec.nics) if nic.slot)
    yield from _repeated(slots, "is already the slot of another NIC of this VM")
    macs = [(f"/spec/nics/{i}/mac", nic.mac) for i, nic in enumerate(spec.nics) if nic.mac]
    yield from _repeated(macs, "is already the address of another NIC of this VM")
    for pointer, mac in macs:
        if (reason := mac_fault(mac)) is not None:
            yield FieldError(pointer, "not_allowed", reason)


def _parts_of_devices(spec: VmSpec) -> Iterator[FieldError]:
    for i, device in enumerate(spec.devices):
        if device.amount % DEVICE:
            message = f"guests get whole devices: {DEVICE} for one, {2 * DEVICE} for two"
            yield FieldError(f"/spec/devices/{i}/amount", "not_allowed", message)


def _known_to_a_node(state: ClusterState, tenant: str, spec: VmSpec) -> Iterator[FieldError]:
    """Yield a fault for each name that no node offers; none while no node has reported."""
    offered = _offered(state)
    if offered is None:
        return
    if spec.cpu is not None:
        nodes = node_cpus(stored.record for stored in state.nodes.values())
        fault = unknown_model(spec.cpu, nodes, "/spec/cpu")
        yield from () if fault is None else (fault,)
    for part in ("kernel", "initrd"):
        artefact: str | None = getattr(spec.boot, part)
        if artefact is not None and spec.container is None:
            yield from _missing(f"/spec/boot/{part}", artefact, offered.artefacts, "artefact")
    if spec.container is not None and KERNEL not in offered.artefacts:
        message = "no node has the kernel for container images: see Container images in the manual"
        yield FieldError("/spec/container", "not_found", message)
    if spec.hugepages_mib and spec.hugepages_mib not in offered.hugepages:
        message = f"no node has huge pages of {spec.hugepages_mib} MiB"
        yield FieldError("/spec/hugepages_mib", "not_found", message)
    for i, device in enumerate(spec.devices):
        yield from _missing(f"/spec/devices/{i}/name", device.name, offered.devices, "device")
    for i, disk in enumerate(spec.disks):
        yield from pool_faults(state, tenant, disk.pool, f"/spec/disks/{i}/pool")
    for i, nic in enumerate(spec.nics):
        yield from _network_faults(state, tenant, nic.network, f"/spec/nics/{i}/network", offered)


def network_faults(
    state: ClusterState, tenant: str, name: str, pointer: str
) -> Iterator[FieldError]:
    """Yield a fault for a network that no node has; none while no node has reported."""
    offered = _offered(state)
    if offered is not None:
        yield from _network_faults(state, tenant, name, pointer, offered)


def _network_faults(
    state: ClusterState, tenant: str, name: str, pointer: str, offered: _Offered
) -> Iterator[FieldError]:
    network = usable(state, Network, name, tenant)
    if network is None:
        # The nodes' own configuration can name networks without a record. ``parts_of`` refuses a
        # cluster-scoped network that is restricted to other tenants.
        if state.named(Network, name) is None and name not in offered.networks:
            yield unknown_network(name, pointer)
    elif network.ovn is not None:
        if not offered.has_ovn:
            yield FieldError(pointer, "not_found", NO_NODE_HAS_OVN)
    elif network.bridge:
        yield from _missing(pointer, network.bridge, offered.bridges, "bridge")
    elif not (network.nat or network.outside) and network.name not in offered.networks:
        yield FieldError(pointer, "not_found", _in_no_configuration(network.name))


def pool_faults(state: ClusterState, tenant: str, name: str, pointer: str) -> Iterator[FieldError]:
    """Yield a fault for a storage pool that no node has, or that is for other tenants.

    While no node has reported, any name may be right.
    """
    offered = _offered(state)
    if offered is not None:
        mine = offered.pools if may_use_pool(state, name, tenant) else frozenset[str]()
        yield from _missing(pointer, name, mine, "storage pool")


def pools_and_networks(state: ClusterState) -> tuple[frozenset[str], frozenset[str]] | None:
    """Return the names that any tenant may use; None while no node has reported."""
    offered, networks = _offered(state), (stored.record.name for stored in state.all_of(Network))
    return None if offered is None else (offered.pools, offered.networks.union(networks))


def _offered(state: ClusterState) -> _Offered | None:
    inventories = [
        stored.record.inventory
        for stored in state.nodes.values()
        if stored.record.inventory is not None
    ]
    if not inventories:
        return None
    # A VM may be created right after its pool: it waits until a node has reported that.
    managed = {stored.record.name for stored in state.all_of(Pool) if is_managed(stored.record)}
    return _Offered(
        artefacts=frozenset(name for i in inventories for name in i.artefacts),
        pools=frozenset(pool.name for i in inventories for pool in i.pools) | managed,
        networks=frozenset(name for i in inventories for name in i.networks),
        bridges=frozenset(bridge.name for i in inventories for bridge in i.bridges),
        devices=frozenset(device.name for i in inventories for device in i.devices),
        hugepages=frozenset(pages.size_mib for i in inventories for pages in i.hugepages),
        has_ovn=any(i.ovn is not None for i in inventories),
    )


def _missing(pointer: str, name: str, offered: frozenset[str], kind: str) -> Iterator[FieldError]:
    if name not in offered:
        yield FieldError(pointer, "not_found", f"no node has the {kind} {name!r}")


def _in_no_configuration(network: str) -> str:
    return (
        f"no node has the network {network!r}: set its bridge in the agents' configuration, or "
        "delete the network and create it with a bridge or NAT"
    )


def _repeated(values: Iterable[tuple[str, str]], message: str) -> Iterator[FieldError]:
    seen: set[str] = set()
    for pointer, value in values:
        if value in seen:
            yield FieldError(pointer, "duplicate", f"{value!r} {message}")
        seen.add(value)
