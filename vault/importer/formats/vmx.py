"""Describes a VM of VMware from its .vmx file."""

import functools
import re
from typing import Callable, Dict, Sequence

from vault.importer.formats import disk_files, losses, vmware
from vault.importer.formats.definition_text import bad_definition, number
from vault.importer.formats.described import Described, Unfit
from vault.importer.formats.disk_files import Disk
from vault.importer.formats.draft import SATA, Draft
from vault.importer.formats.source_file import Place

KIND = "VMX"
TEMPLATE_SUFFIX = ".vmtx"
_BUSES = ("scsi", "sata", "nvme", "ide")
_DRIVE = re.compile(r"(scsi|sata|nvme|ide)([0-9]{1,2}):([0-9]{1,3})")
_SCSI = {"pvscsi": "pvscsi", "lsisas1068": "lsi-sas"}
# Workstation and Fusion lock with directories, ESXi on NFS with hidden files. ESXi has a swap file
# for as long as a guest runs.
_LOCK = re.compile(r"(?i).*\.lck|\.lck-.*|.*\.vswp")
_LOST_DEVICES = {
    "vtpm": losses.TPM,
    "pcipassthru": losses.PASSED_DEVICE,
    "nvdimm": losses.PASSED_DEVICE,
    "sound": losses.SOUND,
    "serial": losses.PORT.of("serial"),
    "parallel": losses.PORT.of("parallel"),
    "sharedfolder": losses.SHARED_FOLDER,
}

Settings = Dict[str, str]


def describe(
    key: str, text: str, path_of: Callable[[str], str], root: str, neighbours: Sequence[str]
) -> Described:
    """``neighbours`` are the names of all that is in the folder of the file."""
    draft = Draft(key, "", KIND)
    draft.in_use = any(map(_LOCK.fullmatch, neighbours))
    settings = _parse(draft, text)
    draft.name = settings.get("displayname", "")
    draft.template = key.lower().endswith(TEMPLATE_SUFFIX) or _is_on(settings, "templatevm")
    # For a TPM, Workstation can encrypt only its state. Each disk shows whether it is encrypted.
    is_partial = settings.get("vmx.encryptiontype") == "partial"
    if "encryption.keysafe" in settings and not is_partial:
        draft.refuse_encrypted()
        if "memsize" not in settings:
            return draft.finish()
    _add_machine(draft, settings)
    _add_disks(draft, settings, functools.partial(_read_disk, path_of, root))
    _add_nics(draft, settings)
    for device in filter(lambda each: _is_on(settings, each + ".present"), _devices(settings)):
        loss = _LOST_DEVICES.get(device.rstrip("0123456789:"))
        if loss is not None:
            draft.lose(loss.of(settings.get(device + ".guestname", device)))
    draft.lose(losses.USB, any(".autoconnect.device" in name for name in settings))
    draft.lose(losses.SNAPSHOTS, any(name.lower().endswith(".vmsn") for name in neighbours))
    draft.lose(losses.PROPERTIES, "guestinfo.ovfenv" in settings)
    return draft.finish()


def _parse(draft: Draft, text: str) -> Settings:
    """Return the settings by their names in lower case; VMware ignores the case."""
    settings = {}
    for line_number, line in enumerate(text.split("\n"), start=1):
        line = line.strip()
        name, equals, value = (part.strip() for part in line.partition("="))
        quoted = re.fullmatch(r'"([^"]*)"\s*(?:#.*)?', value)
        if not line or line.startswith("#"):
            continue
        if not equals or not re.fullmatch(r'[^\s"]+', name) or (not quoted and '"' in value):
            draft.refuse(bad_definition(f"has an invalid setting in line {line_number}"))
            continue
        value = quoted.group(1) if quoted else value
        settings[name.lower()] = re.sub(
            r"\|([0-7][0-9A-Fa-f])", lambda code: chr(int(code.group(1), 16)), value
        )
    return settings


def _is_on(settings: Settings, name: str) -> bool:
    return settings.get(name, "").lower() in ("true", "yes", "1")


def _devices(settings: Settings) -> Sequence[str]:
    return [name[: -len(".present")] for name in settings if name.endswith(".present")]


def _add_machine(draft: Draft, settings: Settings) -> None:
    # With 0 cores per socket, ESXi chooses them at each start.
    cores = number(settings.get("cpuid.corespersocket"), 1)
    draft.set_size(number(settings.get("numvcpus"), 1), number(settings.get("memsize")), cores)
    vmware.set_system(draft, settings.get("guestos", ""))
    version = number(settings.get("virtualhw.version"))
    smbios = settings.get("acpi.smbiosversion2.7", "")
    vmware.set_uuid(draft, settings.get("uuid.bios", ""), version, smbios)
    draft.uefi = settings.get("firmware", "").lower() == "efi"
    if draft.uefi:
        draft.lose(losses.UEFI_VARIABLES.of("VMware's .nvram format is not supported"))
        draft.lose(losses.SECURE_BOOT, _is_on(settings, "uefi.secureboot.enabled"))
    if settings.get("checkpoint.vmstate"):
        draft.refuse_suspended()


def _add_disks(draft: Draft, settings: Settings, read: Callable[[str, str], Disk]) -> None:
    drives = [found for found in map(_DRIVE.fullmatch, _devices(settings)) if found]
    drives.sort(key=lambda m: (_BUSES.index(m.group(1)), int(m.group(2)), int(m.group(3))))
    order = [each.strip() for each in settings.get("bios.hddorder", "").lower().split(",")]
    for drive in sorted(drives, key=lambda each: [*order, each.group()].index(each.group())):
        ref, bus, adapter = drive.group(), drive.group(1), drive.group(1) + drive.group(2)
        name = settings.get(ref + ".filename", "")
        kind = settings.get(ref + ".devicetype", "").lower()
        is_removed = settings.get(adapter + ".present", "").lower() == "false"
        if is_removed or not _is_on(settings, ref + ".present"):
            continue
        if "cdrom" in kind:
            draft.lose(losses.CD.of(name), name.lower().endswith(".iso"))
            continue
        model = settings.get(adapter + ".virtualdev", "buslogic").lower()
        controller = model if bus == "scsi" else bus
        read_it = functools.partial(read, name, kind)
        has_id = bus != "scsi" or _is_on(settings, "disk.enableuuid")
        draft.add_disk(ref, name, controller, _SCSI.get(controller, SATA), read_it, has_id)
        is_shared = settings.get(adapter + ".sharedbus", "none").lower() != "none"
        if is_shared or settings.get(ref + ".sharing", "").lower() == "multi-writer":
            draft.refuse_shared(ref)


def _read_disk(path_of: Callable[[str], str], root: str, name: str, kind: str) -> Disk:
    if "passthru" in kind or kind == "rawdisk":
        raise Unfit(
            "raw_device",
            f"{name} is a physical device: clone it to a file (vmkfstools -i), or remove it",
        )
    if not name:
        raise bad_definition("names no file for it")
    return disk_files.open_disk(Place(path_of(name)), "vmdk", root)


def _add_nics(draft: Draft, settings: Settings) -> None:
    names = [device for device in _devices(settings) if re.fullmatch(r"ethernet[0-9]{1,2}", device)]
    for name in sorted(names, key=lambda each: int(each[len("ethernet") :])):
        if not _is_on(settings, name + ".present"):
            continue
        nic = {
            key.partition(".")[2]: settings[key] for key in settings if key.startswith(name + ".")
        }
        macs = [nic.get("generatedaddress", ""), nic.get("address", "")]
        if nic.get("addresstype", "").lower() == "static":
            macs.reverse()
        slot, guest_name = vmware.slot_and_name(nic.get("pcislotnumber", ""))
        card = nic.get("virtualdev", "vlance")
        draft.add_nic(card, _network(nic), macs[0] or macs[1], slot, guest_name)
        draft.disconnect_nic(name, nic.get("startconnected", "").lower() == "false")


def _network(nic: Settings) -> str:
    """Return a name that no other network has. A card keeps settings of its earlier networks."""
    kind = nic.get("connectiontype", "")
    if kind.lower() in ("nat", "hostonly"):
        return kind
    if kind.lower() == "custom" and nic.get("vnet"):
        return nic["vnet"]
    if kind.lower() == "pvn":
        return "pvn/" + re.sub(r"[ -]", "", nic.get("pvnid", ""))
    # Distributed port groups and NSX segments go by their ids; their names are not unique.
    names = (nic.get(name) for name in ("networkname", "dvs.portgroupid", "opaquenetwork.id"))
    return "/".join(filter(None, names)) or kind or "bridged"
