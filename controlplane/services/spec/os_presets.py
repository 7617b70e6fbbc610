"""Expands the ``os`` of a request into the parts of a spec that this operating system needs."""

from __future__ import annotations

from typing import TypeVar

from msgspec import UNSET, Struct
from msgspec.structs import asdict, replace

from controlplane.commands.shared_objects import usable
from controlplane.state.cluster_state import ClusterState
from shared.model import NicSpec
from shared.parts.hardware import DiskBus, NicModel
from shared.parts.spec_parts import Firmware, NewDisk
from shared.records.flavors import Flavor
from shared.records.networks import Network
from shared.records.spec_patch import BootPatch, HardwarePatch, SpecParts

S = TypeVar("S", bound=Struct)

# Windows 11 requires a disk of this size.
WINDOWS_DISK_GIB = 64
# Windows Setup has no drivers for virtio devices.
_WINDOWS = SpecParts(
    boot=BootPatch(firmware=Firmware.UEFI, secure_boot=True),
    hardware=HardwarePatch(
        disk_bus=DiskBus.SATA, nic_model=NicModel.E1000E, windows=True, virtio=False, tpm=True
    ),
    display=True,
)


def for_windows(own: SpecParts, template: SpecParts, flavor: Flavor | None) -> SpecParts:
    """Return a request's spec with the defaults for Windows wherever it has no value.

    A first disk without a size gets the flavor's, but at least what Windows requires.
    """
    parts = _with_defaults(own, _WINDOWS)
    disks = template.disks if own.disks is UNSET else own.disks
    if disks is UNSET:
        disks = (NewDisk(name="root"),)
    if not disks or disks[0].size_gib or disks[0].volume:
        return parts
    size_gib = max(WINDOWS_DISK_GIB, (flavor.root_gib or 0) if flavor else 0)
    return replace(parts, disks=(replace(disks[0], size_gib=size_gib), *disks[1:]))


def setup_nics(state: ClusterState, tenant: str) -> tuple[NicSpec, ...]:
    """Return a NIC on the tenant's only network; among several, the user has to choose.

    The setup of Windows 11 Home and Pro does not finish without a network.
    """
    names = {stored.record.name for stored in state.networks.values()}
    networks = (usable(state, Network, name, tenant) for name in names)
    found = [network.name for network in networks if network and network.trunk is None]
    return (NicSpec(network=found[0]),) if len(found) == 1 else ()


def has_windows_preset(parts: SpecParts) -> bool:
    """Return whether a template's spec is for Windows with a TPM."""
    return bool(parts.hardware and parts.hardware.windows and parts.hardware.tpm)


def _with_defaults(own: S, defaults: Struct) -> S:
    changes = {}
    for name, default in asdict(defaults).items():
        value = getattr(own, name)
        if value is UNSET:
            changes[name] = default
        elif isinstance(value, Struct) and isinstance(default, Struct):
            changes[name] = _with_defaults(value, default)
    return replace(own, **changes)
