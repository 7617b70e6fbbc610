"""Lists what admission rules and event rules can read, besides the facts of placement rules. Pure.

A fact of an admission rule changes only when a user changes the VM, except for its backups.
What NovaCron does not know of a VM is left out, so that a rule which needs it cannot be evaluated.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from msgspec import to_builtins

from controlplane.rules.facts import CDROMS, NODE_FACTS, OBJECTS, VM_FACTS, Dialect, Fact, RuledCell
from shared.derived.live_changes import without_leaving_nics
from shared.derived.sharing import is_shared
from shared.model import Node, Vm
from shared.parts.cloud_instance import CloudInstance
from shared.records.history_entries import Event
from shared.records.images import Image
from shared.records.networks import Network

# The age of a VM's last backup if it has none, so that each upper bound fails.
NEVER_H = 1_000_000


class BackupFacts(NamedTuple):
    plans: list[str]
    age_h: int


class JudgedVm(NamedTuple):
    """A VM, with what its record lacks. ``name_of`` resolves the id of an image or a network.

    ``owner_of`` returns who owns what a reference means for a tenant; None if nothing.
    """

    vm: Vm
    tenant: str
    cell: RuledCell
    name_of: Callable[[str], str]
    owner_of: Callable[[type[Image | Network], str, str], str | None]
    backups: Callable[[Vm], BackupFacts]


class JudgedEvent(NamedTuple):
    """An event, with the name of its tenant, and with its VM and node as they are now."""

    event: Event
    tenant: str
    vm: JudgedVm | None
    node: Node | None


_Items = list[dict[str, Any]]


def _image(seen: JudgedVm, reference: str, pinned: str | None) -> dict[str, Any]:
    """Return an image's facts. A name says which image a VM will get, not which one it has got."""
    vm = seen.vm
    meant = pinned if vm.id else pinned or reference
    owner = None if meant is None else seen.owner_of(Image, meant, vm.tenant)
    known = {} if owner is None else {"shared": is_shared(owner, vm.tenant)}
    return {"image": seen.name_of(reference), **known}


def _disks(seen: JudgedVm) -> _Items | None:
    vm = seen.vm
    if vm.cloud is not None:
        return _cloud_disks(vm.cloud)
    if _has_unrecorded_hardware(vm):
        return None
    origins = {origin.disk: origin.image for origin in vm.origins}
    return [
        {"name": disk.name, "size_gib": disk.size_gib, "pool": disk.pool}
        | (
            {"source": _image(seen, disk.source.image, origins.get(disk.name))}
            if disk.source
            else {}
        )
        for disk in vm.spec.disks
    ]


def _cloud_disks(instance: CloudInstance) -> _Items | None:
    """Return the requested disks, and those that have got another size or were added since."""
    requested = instance.launch and instance.launch.requested
    sizes = [disk.size_gib for disk in instance.disks]
    disks: _Items = []
    if requested:
        disks = [{"name": name, "size_gib": size} for name, size in requested.disks_gib]
        image = requested.image
        disks[0]["source"] = {"image": image.name, "shared": image.shared} if image.name else {}
    elif instance.launch is None or not sizes:
        return None  # A provider does not list a disk that is part of the instance type.
    for disk in disks:
        if disk["size_gib"] in sizes:
            sizes.remove(disk["size_gib"])
    return disks + [{"size_gib": size, "source": {}} for size in sizes]


def _nics(seen: JudgedVm) -> _Items | None:
    vm = without_leaving_nics(seen.vm)
    if vm.cloud is not None:
        requested = vm.cloud.launch and vm.cloud.launch.requested
        if not requested:
            return None
        networks = requested.networks
        return [{"network": net.name, "shared": net.shared, "mbit_per_s": 0} for net in networks]
    if vm.adoption is not None and vm.adoption.ties:
        return None  # Its record lacks the NICs that are in no network of the cluster.
    # Only an overlay network belongs to a tenant.
    if vm.id:
        own = {index for index, port in enumerate(vm.ports) if port.ovn is not None}
    else:
        owners = (seen.owner_of(Network, nic.network, vm.tenant) for nic in vm.spec.nics)
        own = {index for index, owner in enumerate(owners) if owner}
    return [
        {
            "network": seen.name_of(nic.network),
            "groups": [*nic.groups],
            "shared": index not in own,
            "mbit_per_s": nic.mbit_per_s,
        }
        for index, nic in enumerate(vm.spec.nics)
    ]


def _cdroms(seen: JudgedVm) -> _Items | None:
    vm = seen.vm
    if _is_foreign_instance(vm) or (vm.adoption is not None and vm.adoption.ties):
        return None
    return [_image(seen, drive.image, drive.pinned) for drive in vm.spec.cdroms if drive.image]


def _devices(seen: JudgedVm) -> Any:
    is_unknown = _is_foreign_instance(seen.vm) or _has_unrecorded_hardware(seen.vm)
    return None if is_unknown else VM_FACTS["vm.spec.devices"].read(seen)


def _has_unrecorded_hardware(vm: Vm) -> bool:
    """Return whether disks or devices, which its record lacks, tie an adopted VM to its node."""
    return vm.adoption is not None and bool(set(vm.adoption.ties) - set(vm.adoption.settings))


def _is_foreign_instance(vm: Vm) -> bool:
    return vm.cloud is not None and vm.cloud.launch is None


def _as_created(kind: str, read: Callable[[Vm], Any]) -> Fact:
    """Return a fact that is unknown of an instance that was adopted at a cloud."""
    return Fact(kind, lambda seen: None if _is_foreign_instance(seen.vm) else read(seen.vm))


def _own(kind: str, read: Callable[[Vm], Any]) -> Fact:
    return Fact(kind, lambda seen: read(seen.vm))


ADMISSION_FACTS: dict[str, Fact] = {
    **VM_FACTS,
    "vm.name": _own("string", lambda vm: vm.name),
    "vm.description": _own("string", lambda vm: vm.description),
    "vm.flavor": _own("string", lambda vm: vm.flavor or ""),
    "vm.protected": _own("bool", lambda vm: vm.protected),
    "vm.expires": _own("bool", lambda vm: vm.expiry is not None),
    "vm.vm_group": _own("string", lambda vm: vm.member.group_name if vm.member else ""),
    "vm.cloud": _own("string", lambda vm: vm.cloud.cloud_name if vm.cloud else ""),
    "vm.spec.boot.firmware": _own(
        "string", lambda vm: None if vm.cloud else vm.spec.boot.firmware.value
    ),
    "vm.spec.boot.secure_boot": _as_created("bool", lambda vm: vm.spec.boot.secure_boot),
    "vm.spec.hardware.tpm": _as_created("bool", lambda vm: vm.spec.hardware.tpm),
    "vm.spec.cpu_limit": _own("double", lambda vm: float(vm.spec.cpu_limit)),
    "vm.spec.max_vcpus": _own("int", lambda vm: vm.spec.max_vcpus or 0),
    "vm.spec.max_memory_mib": _own("int", lambda vm: vm.spec.max_memory_mib or 0),
    "vm.spec.guest.ssh_keys": _as_created("list<string>", lambda vm: [*vm.spec.guest.ssh_keys]),
    "vm.spec.disks": Fact(OBJECTS, _disks, (*VM_FACTS["vm.spec.disks"].fields, "source.shared")),
    "vm.spec.nics": Fact(OBJECTS, _nics, ("network", "groups", "shared", "mbit_per_s")),
    "vm.spec.devices": VM_FACTS["vm.spec.devices"]._replace(read=_devices),
    CDROMS: Fact(OBJECTS, _cdroms, ("image", "shared")),
    "vm.backup.plans": Fact("list<string>", lambda seen: seen.backups(seen.vm).plans),
    "vm.backup.age_h": Fact("int", lambda seen: seen.backups(seen.vm).age_h),
}
ADMISSION = Dialect("admission rules", ADMISSION_FACTS)
# Few VMs have the same values of these.
INDIVIDUAL = ("vm.name", "vm.description")


def _of_part(part: str, facts: dict[str, Fact]) -> dict[str, Fact]:
    """Return facts that are read from an event's VM or node; None if it has none."""

    def reading(fact: Fact) -> Callable[[JudgedEvent], Any]:
        return lambda seen: None if (own := getattr(seen, part)) is None else fact.read(own)

    return {name: fact._replace(read=reading(fact)) for name, fact in facts.items()}


EVENTS = Dialect(
    "event rules",
    {
        "event.kind": Fact("string", lambda seen: seen.event.kind),
        "event.by": Fact("string", lambda seen: seen.event.by),
        "event.object_name": Fact("string", lambda seen: seen.event.name),
        "event.tenant": Fact("string", lambda seen: seen.tenant),
        "event.data": Fact("map<string,dyn>", lambda seen: to_builtins(seen.event.data)),
        **_of_part("vm", ADMISSION_FACTS),
        **_of_part("node", {"node.name": Fact("string", lambda node: node.name), **NODE_FACTS}),
    },
)
