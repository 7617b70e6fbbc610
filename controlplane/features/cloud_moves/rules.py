"""Decides what may move to a cloud, and when an original may run again. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from controlplane.commands.object_names import Records as ById
from controlplane.commands.shared_objects import Records
from controlplane.commands.vm.backup_claims import backup_blocker
from controlplane.features.clouds.mapping import Mapped, mapped
from shared.derived.vm_properties import start_hold
from shared.errors import FieldError
from shared.journals.cloud_moves import Destination, Moved
from shared.model import DiskSpec, NicSpec, Power, Vm, VmSpec
from shared.parts.cloud_instance import InstanceState
from shared.parts.spec_parts import MEMORY_MIB_MIN
from shared.providers.port import TAG, Instance
from shared.records.clouds import Cloud

OFF = (InstanceState.STOPPED, InstanceState.GONE)
_POINTERS = {"/spec/nics": "/networks", "/spec/disks": "/flavor"}


def guest_faults(vm: Vm, *, allow_clear: bool) -> Iterator[FieldError]:
    """Yield why a VM's disks must not be uploaded, or could not boot at a cloud."""
    spec = vm.spec
    needs = {
        "it is a container VM": spec.container is not None,
        "it boots a kernel of its node": spec.boot.kernel is not None and spec.container is None,
        "it has Secure Boot": spec.boot.secure_boot,
        "it has a TPM": spec.hardware.tpm,
        "it has passed-through devices": bool(spec.devices),
    }
    for what in (what for what, applies in needs.items() if applies):
        message = f"{what}, which is not supported at a cloud: keep it on your own nodes"
        yield FieldError("/cloud", "unsupported_at_cloud", message)
    encrypted = [disk.name for disk in spec.disks if vm.disks.key_of(disk.name)]
    if encrypted and not allow_clear:
        message = (
            f"the data of encrypted disks ({', '.join(encrypted)}) would be sent to the provider "
            "in clear: confirm that with --allow-clear"
        )
        yield FieldError("/allow_clear", "leaves_in_clear", message)


def departure_faults(vm: Vm) -> Iterator[FieldError]:
    """Yield why a VM cannot be an original: it could not be backed up, or would not stay held."""
    reasons = (
        start_hold(vm) or backup_blocker(vm),
        vm.old_self and f"its import has not ended: run novacron import rm {vm.old_self.name}",
        vm.transit and "it is migrating between clusters: wait until that has finished",
        vm.replicated_to and "a recovery plan replicates it: remove it from that plan first",
        vm.adoption and "another tool has defined its domain: restore a backup of it instead",
        vm.member and "its VM group would replace it: restore a backup of it instead",
        (vm.expiry or vm.temporary) and "it is deleted when it expires: remove its expiry first",
        vm.spec.power is Power.PAUSED and "it is paused, and cannot shut down: resume it",
    )
    return (
        FieldError("/vm", "state_conflict", why) for why in reasons if isinstance(why, str) and why
    )


def at_cloud(
    records: Records, cloud: Cloud, tenant: str, to: Destination
) -> tuple[Mapped | None, tuple[FieldError, ...]]:
    """Return the instance for a destination, or else all reasons why the cloud cannot have it."""
    spec = VmSpec(
        vcpus=1,
        memory_mib=MEMORY_MIB_MIN,
        disks=tuple(DiskSpec(name=name, size_gib=size) for name, size in to.disks_gib),
        nics=tuple(NicSpec(network=network) for network in to.networks),
    )
    there, found = mapped(records, cloud, tenant, spec, to.flavor or None, is_uploaded=True)
    faults = [_of_request(fault) for fault in found if fault.pointer != "/spec/disks/1"]
    kind = cloud.flavors.get(to.flavor)
    if kind is not None and kind.stop_loses:
        message = f"a stop of {kind.name} loses {kind.stop_loses}: choose another flavor"
        faults.append(FieldError("/flavor", "unsupported_at_cloud", message))
    if cloud.provider == "openstack" and kind is not None and kind.root_gib is None:
        message = f"{kind.name} would boot from a volume: choose a flavor with a disk"
        faults.append(FieldError("/flavor", "unsupported_at_cloud", message))
    if cloud.provider == "openstack" and len(to.disks_gib) > 1:
        message = f"only one disk can move to OpenStack, not {len(to.disks_gib)}: detach the others"
        faults.append(FieldError("/cloud", "unsupported_at_cloud", message))
    if there and len(to.networks) > 1 and any(nic.public for nic in there.launch.nics):
        message = "AWS gives a public address only to an instance with one NIC: choose one"
        faults.append(FieldError("/networks", "unsupported_at_cloud", message))
    return (None if found or faults else there), tuple(faults or found)


def _of_request(fault: FieldError) -> FieldError:
    found = (new for old, new in _POINTERS.items() if fault.pointer.startswith(old))
    return replace(fault, pointer=next(found, fault.pointer))


def recorded_doubt(records: ById, moved: Moved) -> str:
    """Return why an instance of a move may exist that the records do not name."""
    cloud, there = records.find(Cloud, moved.cloud), records.find(Vm, moved.vm)
    if cloud is None:
        return f"cloud {moved.cloud_name} was removed"
    is_unconfirmed = there is not None and there.cloud is not None and not there.cloud.id
    if is_unconfirmed or any(one.holding.id == moved.vm for one in cloud.unconfirmed):
        return "a request to create its instance got no answer"
    return ""


def is_proven_gone(records: ById, moved: Moved) -> bool:
    """Return whether no creation was sent for a move, or its instance is confirmed terminated."""
    there = records.find(Vm, moved.vm)
    if there is None or there.cloud is None:
        return moved.is_gone and not recorded_doubt(records, moved)
    return there.cloud.state is InstanceState.GONE and not recorded_doubt(records, moved)


def instances_of(moved: Moved, instance_id: str, seen: Iterable[Instance]) -> list[Instance]:
    return [one for one in seen if one.id == instance_id or one.tags.get(TAG) == moved.tag]


def why_unproven(records: ById, moved: Moved, own: list[Instance]) -> str:
    """Return why an instance of a move may run, although those that are ``own`` are all off."""
    if why := recorded_doubt(records, moved):
        return why
    if own or is_proven_gone(records, moved):
        return ""
    return "the provider does not show its instance, which does not prove that there is none"
