"""Describes a VM from its ``config`` in vSphere, as ``formats/vmx.py`` does from a file. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Any
from urllib.parse import unquote

from pyVmomi import vim

from vault.importer.formats import losses, vmware
from vault.importer.formats.definition_text import number
from vault.importer.formats.described import Described, Image, Unfit
from vault.importer.formats.disk_files import Disk
from vault.importer.formats.draft import SATA, Draft
from vault.vsphere.inventory import Inventory
from vault.vsphere.session import Properties

KIND = "vSphere"
READ_PRIVILEGES = ("Datastore.Browse", "Datastore.FileManagement")
_device = vim.vm.device
# In their boot order: the class, its bus, its name in a .vmx file, and our nearest bus.
_CONTROLLERS = (
    (_device.ParaVirtualSCSIController, "scsi", "pvscsi", "pvscsi"),
    (_device.VirtualLsiLogicSASController, "scsi", "lsisas1068", "lsi-sas"),
    (_device.VirtualLsiLogicController, "scsi", "lsilogic", SATA),
    (_device.VirtualSCSIController, "scsi", "buslogic", SATA),
    (_device.VirtualSATAController, "sata", "sata", SATA),
    (_device.VirtualNVMEController, "nvme", "nvme", SATA),
    (object, "ide", "ide", SATA),
)
_BUSES = list(dict.fromkeys(bus for _, bus, _, _ in _CONTROLLERS))
_LOST_DEVICES = (
    (_device.VirtualTPM, losses.TPM),
    (_device.VirtualPCIPassthrough, losses.PASSED_DEVICE),
    (_device.VirtualSCSIPassthrough, losses.PASSED_DEVICE),
    (_device.VirtualNVDIMM, losses.PASSED_DEVICE),
    (_device.VirtualSoundCard, losses.SOUND),
    (_device.VirtualSerialPort, losses.PORT.of("serial")),
    (_device.VirtualParallelPort, losses.PORT.of("parallel")),
    (_device.VirtualUSB, losses.USB),
)
# Their disks are objects, not files.
_OBJECT_STORES = {"vsan": "vSAN", "vsand": "vSAN", "vvol": "vVols", "pmem": "persistent memory"}
_SNAPSHOTS = "it has snapshots: delete them all, and consolidate its disks"


def describe(key: str, vm: Properties, inventory: Inventory) -> Described:
    config, draft = vm["config"], Draft(key, unquote(vm["name"]), KIND)
    hardware = config.hardware
    settings = {option.key.lower(): str(option.value) for option in config.extraConfig or ()}
    draft.template, draft.uefi = bool(config.template), config.firmware == "efi"
    draft.set_size(hardware.numCPU, hardware.memoryMB, hardware.numCoresPerSocket or 1)
    vmware.set_system(draft, config.guestId or "")
    version, smbios = (config.version or "").removeprefix("vmx-"), "acpi.smbiosversion2.7"
    vmware.set_uuid(draft, config.uuid or "", number(version), settings.get(smbios, ""))
    if draft.uefi:
        draft.lose(losses.UEFI_VARIABLES.of("VMware's .nvram format is not supported"))
        draft.lose(
            losses.SECURE_BOOT, config.bootOptions and config.bootOptions.efiSecureBootEnabled
        )
    if config.keyId:
        draft.refuse_encrypted()
    if vm["runtime"].powerState == "suspended":
        draft.refuse_suspended()
    if vm.get("snapshot") or vm["runtime"].consolidationNeeded:
        draft.refuse(Unfit("snapshots", _SNAPSHOTS))
    for ref, disk, controller, name, bus in _disks(config, settings):
        has_id = not ref.startswith("scsi") or settings.get("disk.enableuuid", "").lower() == "true"
        read = partial(_disk, disk, vm, inventory)
        draft.add_disk(ref, getattr(disk.backing, "fileName", ""), name, bus, read, has_id)
        is_shared = getattr(controller, "sharedBus", None) not in (None, "noSharing")
        if is_shared or getattr(disk.backing, "sharing", None) == "sharingMultiWriter":
            draft.refuse_shared(ref)
    for device in sorted(hardware.device, key=lambda device: device.key):
        _add_device(draft, device, inventory)
    draft.lose(losses.PROPERTIES, config.vAppConfig and config.vAppConfig.property)
    described = draft.finish()
    described.vm["path"] = unquote(inventory.path_of(vm))
    return described


def _disks(config: Any, settings: dict[str, str]) -> Iterator[tuple[str, Any, Any, str, str]]:
    """Yield each disk with its name and controller, in their boot order."""
    devices, found = {device.key: device for device in config.hardware.device}, []
    boot_order = config.bootOptions.bootOrder if config.bootOptions else ()
    keys = [getattr(entry, "deviceKey", None) for entry in boot_order]
    refs = [ref.strip() for ref in settings.get("bios.hddorder", "").lower().split(",")]
    for disk in (one for one in devices.values() if isinstance(one, _device.VirtualDisk)):
        controller = devices[disk.controllerKey]
        _, bus, name, ours = next(row for row in _CONTROLLERS if isinstance(controller, row[0]))
        ref = f"{bus}{controller.busNumber}:{disk.unitNumber}"
        chosen = ([*keys, disk.key].index(disk.key), [*refs, ref].index(ref))
        rank = (*chosen, _BUSES.index(bus), controller.busNumber, disk.unitNumber)
        found.append((rank, (ref, disk, controller, name, ours)))
    return (disk for _, disk in sorted(found, key=lambda pair: pair[0]))


def _disk(disk: Any, vm: Properties, inventory: Inventory) -> Disk:
    """Return where a disk's descriptor is. Raises Unfit."""
    backing = disk.backing
    if isinstance(backing, _device.VirtualDisk.RawDiskMappingVer1BackingInfo):
        remedy = "clone it to a file (vmkfstools -i), or remove it"
        raise Unfit("raw_device", f"it is a raw device mapping: {remedy}")
    if getattr(backing, "parent", None) is not None:
        if vm.get("snapshot"):
            raise Unfit("snapshots", _SNAPSHOTS)
        raise Unfit("linked_clone", "it is a linked clone: make a full clone, and import that")
    if getattr(backing, "keyId", None):
        raise Unfit("encrypted", "it is encrypted: remove the encryption at the source")
    if "nonpersistent" in (getattr(backing, "diskMode", None) or ""):
        raise Unfit("nonpersistent", "a shutdown discards its changes: make it persistent first")
    if not isinstance(backing, _device.VirtualDisk.FlatVer2BackingInfo):
        raise Unfit("format", "it is no flat disk: export the VM as an OVA, and import that")
    place, datastore = inventory.locate(backing.fileName, vm.get("datastore", []))
    if store := _OBJECT_STORES.get(datastore.get("summary.type", "").lower()):
        remedy = "export the VM as an OVA, or move it to VMFS or NFS"
        raise Unfit("object_store", f"it is on {store}, where disks are no files: {remedy}")
    if lacking := inventory.lacking(datastore, *READ_PRIVILEGES):
        raise Unfit("missing_privileges", f"the user lacks {', '.join(lacking)} on its datastore")
    size_bytes = disk.capacityInBytes or disk.capacityInKB * 1024
    return Disk(Image("vmdk", size_bytes, None, {**place, "size_bytes": size_bytes}, []))


def _add_device(draft: Draft, device: Any, inventory: Inventory) -> None:
    label = device.deviceInfo.label if device.deviceInfo else str(device.key)
    if isinstance(device, _device.VirtualEthernetCard):
        slot, name = vmware.slot_and_name(str(getattr(device.slotInfo, "pciSlotNumber", "")))
        card = type(device).__name__.rpartition(".Virtual")[2].lower()
        draft.add_nic(
            card, _network(device.backing, inventory), device.macAddress or "", slot, name
        )
        is_down = device.connectable is not None and not device.connectable.startConnected
        draft.disconnect_nic(label, is_down)
    elif isinstance(device.backing, _device.VirtualCdrom.IsoBackingInfo):
        draft.lose(losses.CD.of(device.backing.fileName))
    for kind, loss in _LOST_DEVICES:
        draft.lose(loss.of(label), isinstance(device, kind))


def _network(backing: Any, inventory: Inventory) -> str:
    if (port := getattr(backing, "port", None)) is not None:
        return str(inventory.port_groups.get(port.portgroupKey, port.portgroupKey or ""))
    return str(getattr(backing, "deviceName", None) or getattr(backing, "opaqueNetworkId", ""))
