"""Defines a VM's spec in parts, to merge into another one: a typed JSON merge patch (RFC 7396).

A missing field stays, null restores its default, objects are merged, and any other value is
replaced.
"""

from __future__ import annotations

from typing import Annotated, Any, TypeVar

from msgspec import NODEFAULT, UNSET, Meta, Struct, UnsetType
from msgspec.structs import fields, replace

from shared.model import NicSpec, Power
from shared.parts.containers import ContainerPatch, ContainerSpec
from shared.parts.cpu_models import CpuModel
from shared.parts.hardware import DiskBus, NicModel
from shared.parts.live.changes import CpuLimit, MaxMemoryMib, MaxVcpus
from shared.parts.node_power import NodeLoss
from shared.parts.placement_policies import PlacementPolicy
from shared.parts.spec_parts import (
    CDROMS_MAX,
    DEVICES_MAX,
    BootOrder,
    Cdrom,
    Cmdline,
    DeviceSpec,
    Firmware,
    GroupRule,
    HotPlugPorts,
    HugePages,
    MemoryMib,
    MigrationPolicy,
    NewDisk,
    NodeRules,
    Sockets,
    StartDelayS,
    Vcpus,
    Watchdog,
)
from shared.parts.taints import Tolerations
from shared.text.names import Hostname, LabelValue, Name

LabelChanges = dict[Name, LabelValue | None]
Rules = Annotated[tuple[GroupRule, ...], Meta(max_length=8)]

S = TypeVar("S", bound=Struct)


class PlacementPatch(Struct, frozen=True, kw_only=True, gc=False):
    node_labels: LabelChanges | UnsetType | None = UNSET
    node_rules: NodeRules | UnsetType | None = UNSET
    tolerations: Tolerations | UnsetType | None = UNSET
    affinity: Rules | UnsetType | None = UNSET
    anti_affinity: Rules | UnsetType | None = UNSET
    policy: PlacementPolicy | UnsetType | None = UNSET


class HaPatch(Struct, frozen=True, kw_only=True, gc=False):
    restart: bool | UnsetType | None = UNSET
    on_node_loss: NodeLoss | UnsetType | None = UNSET
    priority: Annotated[int, Meta(ge=0, le=1000)] | UnsetType | None = UNSET
    start_delay_s: StartDelayS | UnsetType | None = UNSET


class MigrationPatch(Struct, frozen=True, kw_only=True, gc=False):
    policy: MigrationPolicy | UnsetType | None = UNSET
    strict: bool | UnsetType | None = UNSET
    max_downtime_ms: Annotated[int, Meta(ge=50, le=10_000)] | UnsetType | None = UNSET
    rebalance: bool | UnsetType | None = UNSET


class BootPatch(Struct, frozen=True, kw_only=True, gc=False):
    firmware: Firmware | UnsetType | None = UNSET
    kernel: Name | UnsetType | None = UNSET
    initrd: Name | UnsetType | None = UNSET
    cmdline: Cmdline | UnsetType | None = UNSET
    secure_boot: bool | UnsetType | None = UNSET
    order: BootOrder | UnsetType | None = UNSET


class GuestPatch(Struct, frozen=True, kw_only=True, gc=False):
    hostname: Hostname | UnsetType | None = UNSET
    ssh_keys: Annotated[tuple[Name, ...], Meta(max_length=16)] | UnsetType | None = UNSET
    watchdog: Watchdog | UnsetType | None = UNSET


class HardwarePatch(Struct, frozen=True, kw_only=True, gc=False):
    disk_bus: DiskBus | UnsetType | None = UNSET
    nic_model: NicModel | UnsetType | None = UNSET
    windows: bool | UnsetType | None = UNSET
    virtio: bool | UnsetType | None = UNSET
    boot_all_disks: bool | UnsetType | None = UNSET
    tpm: bool | UnsetType | None = UNSET


class SpecParts(Struct, frozen=True, kw_only=True, gc=False):
    """Any part of a VM's spec; a missing field comes from a template, a flavor or the defaults."""

    vcpus: Vcpus | UnsetType | None = UNSET
    memory_mib: MemoryMib | UnsetType | None = UNSET
    boot: BootPatch | UnsetType | None = UNSET
    power: Power | UnsetType | None = UNSET
    disks: Annotated[tuple[NewDisk, ...], Meta(max_length=16)] | UnsetType | None = UNSET
    nics: Annotated[tuple[NicSpec, ...], Meta(max_length=8)] | UnsetType | None = UNSET
    placement: PlacementPatch | UnsetType | None = UNSET
    ha: HaPatch | UnsetType | None = UNSET
    migration: MigrationPatch | UnsetType | None = UNSET
    guest: GuestPatch | UnsetType | None = UNSET
    display: bool | UnsetType | None = UNSET
    hot_plug_ports: HotPlugPorts | UnsetType | None = UNSET
    cpu: CpuModel | UnsetType | None = UNSET
    cdroms: Annotated[tuple[Cdrom, ...], Meta(max_length=CDROMS_MAX)] | UnsetType | None = UNSET
    devices: Annotated[tuple[DeviceSpec, ...], Meta(max_length=DEVICES_MAX)] | UnsetType | None = (
        UNSET
    )
    hugepages_mib: HugePages | UnsetType | None = UNSET
    hardware: HardwarePatch | UnsetType | None = UNSET
    sockets: Sockets | UnsetType | None = UNSET
    container: ContainerPatch | UnsetType | None = UNSET
    max_vcpus: MaxVcpus | UnsetType | None = UNSET
    max_memory_mib: MaxMemoryMib | UnsetType | None = UNSET
    cpu_limit: CpuLimit | UnsetType | None = UNSET


def merged(current: S, patch: Struct) -> S:
    """Return ``current`` with a patch merged into it; each field of the patch exists in it."""
    changes: dict[str, Any] = {}
    for name in patch.__struct_fields__:
        wanted, there = getattr(patch, name), getattr(current, name)
        if wanted is UNSET:
            continue
        if wanted is None:
            (field,) = (each for each in fields(current) if each.name == name)
            made = field.default_factory is not NODEFAULT
            changes[name] = field.default_factory() if made else field.default
        elif isinstance(wanted, dict):
            values = {**there, **wanted}
            changes[name] = {key: value for key, value in values.items() if value is not None}
        elif isinstance(wanted, ContainerPatch):
            changes[name] = merged(there or ContainerSpec(), wanted)
        elif isinstance(wanted, Struct):
            changes[name] = merged(there, wanted)
        else:
            changes[name] = wanted
    return replace(current, **changes)
