"""The samples of imports' records: ``samples.py`` has them among all others."""

from __future__ import annotations

from msgspec.structs import replace

from shared.journals.imports import Hold, OldSelf
from shared.messages.source_vms import FoundDisk, FoundNic, FoundVm
from shared.model import DiskSpec, NicSpec, VmSpec
from shared.parts.hardware import DiskBus, NicModel
from shared.parts.import_sources import DiskToCopy
from shared.parts.spec_parts import Firmware
from shared.records.imports import (
    AddedNic,
    Blueprint,
    Choices,
    Import,
    ImportSource,
    Runs,
    Unwatched,
)
from shared.text.units import GIB
from tests.worlds.samples.standbys import AT

URL = "proxmox://root@pve1"
FOUND = FoundVm(
    key="100",
    name="Web Shop",
    kind="Proxmox VE",
    vcpus=2,
    cpu="host",
    memory_mib=512,
    uuid="6f1e0c7e-5d0b-4b8e-9d0a-000000000100",
    disks=(
        FoundDisk(
            ref="scsi0",
            place="local-lvm:vm-100-disk-0",
            format="raw",
            controller="VirtIO SCSI",
            bus=DiskBus.VIRTIO_SCSI,
            size_bytes=GIB + 1,
            used_bytes=GIB,
        ),
    ),
    nics=(
        FoundNic(
            card="virtio",
            model=NicModel.VIRTIO_NET,
            network="vmbr0",
            mac="bc:24:11:00:01:00",
            slot=18,
            guest_name="ens18",
        ),
    ),
)
SOURCE = ImportSource(
    id="import-source-1",
    name="old",
    created_at=AT,
    url=URL,
    target="backup-target-1",
    host_key="ssh-ed25519 AAAA",
    authorized_line="restrict ssh-ed25519 BBBB",
    networks={"vmbr0": "lan"},
    pool="fast",
)
COPIED = Import(
    id="import-1",
    name="web-shop",
    created_at=AT,
    source=SOURCE.id,
    key=FOUND.key,
    old_name=FOUND.name,
    for_tenant="default",
    blueprint=Blueprint(
        spec=VmSpec(
            vcpus=2,
            memory_mib=512,
            disks=(DiskSpec(name="root", size_gib=2),),
            nics=(NicSpec(network="lan", mac="bc:24:11:00:01:00", slot=18),),
        ),
        disks=(DiskToCopy(name="root", ref="scsi0", size_bytes=2 * GIB),),
        uuid=FOUND.uuid,
        uefi_variables=b"entries",
    ),
)
IMPORTS = (
    replace(SOURCE, login="seed-1", bytes_per_s=100_000_000),
    replace(
        COPIED,
        for_tenant="acme",
        pool="fast",
        networks={"vmbr0": "lan"},
        choices=Choices(
            flavor="large",
            addresses=("10.0.4.9",),
            firmware=Firmware.UEFI,
            disk_bus=DiskBus.SATA,
            nic_model=NicModel.E1000,
            windows=True,
            nics=(AddedNic(network="lan", mac="00:15:5d:01:02:03"),),
            boot_all_disks=True,
            groups=("web",),
        ),
        runs=Runs.NEW,
        vm="vm-1",
        operation="op-1",
        failure="it broke off",
        rest="backup-1",
        was_running=True,
        autostart=True,
        old_runs_since=AT,
        confirmed_at=AT,
        old_seen_off_at=AT,
        unwatched=Unwatched(since=AT, why="it cannot be reached", is_silent=True),
    ),
)
OLD_SELF = OldSelf(id=COPIED.id, name=COPIED.name, hold=Hold.NONE)
