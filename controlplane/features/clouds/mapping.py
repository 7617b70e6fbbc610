"""Translates a VM's flavor, image and networks by a cloud's maps. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import Struct

from controlplane.commands.shared_objects import Records, is_open_to, usable
from shared.derived.sharing import is_shared
from shared.errors import FieldError
from shared.model import Power, VmSpec
from shared.parts.cloud_instance import CloudDisk, CloudNic, Launch, MappedName, Requested
from shared.records.clouds import Cloud, InstanceType
from shared.records.identity import Share
from shared.records.images import Image
from shared.records.networks import Network

PUBLIC = "public"
# The kinds whose mappings can be closed to some tenants.
OWNED: dict[str, type[Image | Network]] = {"image": Image, "network": Network}


class Mapped(Struct, frozen=True):
    """What a VM would be at a cloud."""

    type: InstanceType
    launch: Launch

    @property
    def disks(self) -> tuple[CloudDisk, ...]:
        sizes = self.launch.disks_gib if self.type.root_gib is None else ()
        return tuple(
            CloudDisk(type=self.type.disk_type, size_gib=size, deleted_with_vm=True)
            for size in sizes
        )


def nic_of(target: str) -> CloudNic:
    """Return the target of a network's mapping, ``NETWORK[/GROUP…][/public]``."""
    network, *rest = target.split("/")
    groups = tuple(part for part in rest if part != PUBLIC)
    return CloudNic(network=network, groups=groups, public=PUBLIC in rest)


def mapped(
    records: Records,
    cloud: Cloud,
    tenant: str,
    spec: VmSpec,
    flavor: str | None,
    *,
    is_uploaded: bool = False,
) -> tuple[Mapped | None, tuple[FieldError, ...]]:
    """Return a VM at a cloud, or else all the reasons why it cannot be there.

    ``is_uploaded``: its image is made of its own disks, and is still unknown.
    """
    faults = list(_unsupported(spec))

    def lacks(pointer: str, kind: str, name: str) -> None:
        remedy = f"novacron cloud set {cloud.name} --map {kind}:{name}=…"
        message = f"cloud {cloud.name} has no mapping of {kind} {name!r} for this tenant ({remedy})"
        faults.append(FieldError(pointer, "not_mapped", message))

    instance_type = cloud.flavors.get(flavor or "")
    if flavor is None:
        faults.append(FieldError("/flavor", "missing", "a VM at a cloud needs a flavor"))
    elif instance_type is None:
        lacks("/flavor", "flavor", flavor)
    else:
        faults += _too_large(spec, instance_type)
    image = "" if is_uploaded else _image_name(records, tenant, spec)
    if image is None:
        faults.append(FieldError("/spec/disks", "missing", "a VM at a cloud needs an image"))
    elif image and not (image in cloud.images and is_open(records, cloud, "image", image, tenant)):
        lacks("/spec/disks/0/source/image", "image", image)
    for index, nic in enumerate(spec.nics):
        name = nic.network
        if name not in cloud.networks or not is_open(records, cloud, "network", name, tenant):
            lacks(f"/spec/nics/{index}/network", "network", name)
    if not spec.nics:
        # The provider would choose a network, and perhaps a public address.
        faults.append(FieldError("/spec/nics", "missing", "a VM at a cloud needs a network"))
    if faults or instance_type is None or image is None:
        return None, tuple(faults)

    def mapped_name(word: str, name: str) -> MappedName:
        owner = cloud.owners.get(f"{word}:{name}", "")
        # A network with an owner is an overlay network, which is never shared.
        shared = is_shared(owner, tenant) if word == "image" else not owner
        return MappedName(name=name, shared=shared)

    requested = Requested(
        image=mapped_name("image", image),
        disks_gib=tuple((d.name, instance_type.root_gib or d.size_gib) for d in spec.disks),
        networks=tuple(mapped_name("network", nic.network) for nic in spec.nics),
    )
    launch = Launch(
        image=cloud.images[image] if image else "",
        disks_gib=tuple(disk.size_gib for disk in spec.disks),
        nics=tuple(nic_of(cloud.networks[nic.network]) for nic in spec.nics),
        requested=requested,
    )
    return Mapped(instance_type, launch), ()


def is_open(records: Records, cloud: Cloud, word: str, name: str, tenant: str) -> bool:
    """Return whether a tenant may use a mapping: it must be allowed to use what that stands for."""
    owner = cloud.owners.get(f"{word}:{name}", "")
    record = records.named(OWNED[word], name, owner)
    if record is None:
        return owner in ("", tenant)
    return is_open_to(record, tenant, records.find(Share, record.id))


def _image_name(records: Records, tenant: str, spec: VmSpec) -> str | None:
    source = spec.disks[0].source if spec.disks else None
    if source is None:
        return None
    image = usable(records, Image, source.image, tenant)
    return source.image if image is None else image.name


def _too_large(spec: VmSpec, instance_type: InstanceType) -> Iterator[FieldError]:
    name, root_gib = instance_type.name, instance_type.root_gib
    if spec.vcpus > instance_type.vcpus or spec.memory_mib > instance_type.memory_mib:
        has = f"{instance_type.vcpus} vCPUs and {instance_type.memory_mib} MiB of memory"
        yield FieldError("/flavor", "too_small", f"{name} has only {has}: choose a larger flavor")
    if root_gib is None or not spec.disks:
        return
    if root_gib == 0:  # as release 0.7 has stored it
        message = f"{name} has no disk: map it again (novacron cloud set), so that it gets volumes"
        yield FieldError("/flavor", "not_mapped", message)
        return
    if spec.disks[0].size_gib > root_gib:
        message = f"{name} has a disk of {root_gib} GiB: choose a larger flavor or a smaller disk"
        yield FieldError("/spec/disks/0/size_gib", "too_large", message)
    if len(spec.disks) > 1:
        message = f"{name} has one disk: attach others with the provider's own tools"
        yield FieldError("/spec/disks/1", "unsupported_at_cloud", message)


def _unsupported(spec: VmSpec) -> Iterator[FieldError]:
    """Yield what a guest would miss at a cloud. Settings that only concern nodes are ignored."""
    used = {
        "/spec/power": spec.power is not Power.RUNNING,
        "/spec/container": spec.container is not None,
        "/spec/boot/kernel": spec.boot.kernel is not None,
        "/spec/boot/secure_boot": spec.boot.secure_boot,
        "/spec/hardware/tpm": spec.hardware.tpm,
        "/spec/cdroms": any(cdrom.image for cdrom in spec.cdroms),
        "/spec/devices": bool(spec.devices),
        "/spec/max_vcpus": spec.max_vcpus is not None,
        "/spec/max_memory_mib": spec.max_memory_mib is not None,
        "/spec/cpu_limit": bool(spec.cpu_limit),
        "/spec/ha/start_delay_s": bool(spec.ha.start_delay_s),
    }
    for index, disk in enumerate(spec.disks):
        used[f"/spec/disks/{index}/volume"] = disk.volume is not None
        used[f"/spec/disks/{index}/source"] = index > 0 and disk.source is not None
    for index, nic in enumerate(spec.nics):
        used[f"/spec/nics/{index}/link"] = nic.link != "up"
        for part in ("mac", "address", "groups", "mbit_per_s", "virtual_ips"):
            used[f"/spec/nics/{index}/{part}"] = bool(getattr(nic, part))
    return (unsupported(pointer) for pointer, is_used in used.items() if is_used)


def unsupported(pointer: str) -> FieldError:
    return FieldError(pointer, "unsupported_at_cloud", "is not supported at a cloud: leave it out")
