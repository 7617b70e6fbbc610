"""Describes the VMs of an OVF, version 1.x or 2.0, as VMware and VirtualBox write it."""

import collections
import functools
import os
import re
from typing import Callable, Dict, List, Mapping, NamedTuple, Optional, Sequence, Tuple
from urllib.parse import unquote
from xml.etree.ElementTree import Element

from vault.importer.formats import bare_disks, disk_files, losses, vmware
from vault.importer.formats.definition_text import (
    attribute,
    bad_definition,
    child_text,
    number,
    parse_xml,
)
from vault.importer.formats.described import Described, Unfit
from vault.importer.formats.disk_files import Disk
from vault.importer.formats.draft import SATA, Draft
from vault.importer.formats.source_file import MIB, Place, open_file

# CIM's numbers for the kinds of devices.
_CPU, _MEMORY, _IDE, _SCSI, _NIC, _DISKS, _MEDIA = 3, 4, 5, 6, 10, (17, 31), (14, 15, 16)
_LOST_KINDS = {21: losses.PORT.of("serial"), 22: losses.PORT.of("parallel"), 35: losses.SOUND}
_LOST_SUBTYPES = {
    "vmware.vtpm": losses.TPM,
    "vmware.pcipassthrough": losses.PASSED_DEVICE,
    "vmware.soundcard": losses.SOUND,
}
_BUSES = {"virtualscsi": "pvscsi", "lsilogicsas": "lsi-sas", "virtioscsi": "virtio-scsi"}
# Words in the URL that names a format; the number is that of Microsoft's page on VHD.
_FORMATS = (
    ("vmdk", "vmdk"),
    ("qcow", "qcow2"),
    ("vhdx", "vhdx"),
    ("vhd", "vhd"),
    ("bb676673", "vhd"),
    ("vdi", "vdi"),
    ("raw", "raw"),
)
_UNIT_POWERS = {"kilobytes": 10, "kb": 10, "megabytes": 20, "mb": 20, "gigabytes": 30, "gb": 30}
# The PCI slots of VirtualBox's cards.
_VIRTUALBOX_SLOTS = (3, 8, 9, 10, 16, 17, 18, 19)
_SYSTEMS_MAX = 64
# Names of a guest's system that say nothing about it.
_NO_SYSTEM = re.compile(r"(?i)(other|unknown)?(guest)?[-_ (]*((32|64)(-bit\)?)?)?")


class Package(NamedTuple):
    """The files that come with an OVF: ``places`` by their names relative to it. ``claim`` is
    called with each that a disk uses.
    """

    root: str
    places: Mapping[str, Place]
    claim: Callable[[str], None]


def describe(key: str, kind: str, text: str, package: Package) -> List[Described]:
    """Return the VMs, or raise Unfit. Each of several has its id after the key, as in a.ova#db."""
    envelope = parse_xml(text)
    systems = list(envelope.iter("VirtualSystem"))
    if envelope.tag != "Envelope" or not 0 < len(systems) <= _SYSTEMS_MAX:
        raise bad_definition(f"is not an OVF with 1 to {_SYSTEMS_MAX} virtual systems")
    if len({system.get("id") for system in systems}) < len(systems):
        raise bad_definition("has two virtual systems with the same id")
    found = []
    for system in systems:
        own_id = re.sub(bare_disks.KEY_SEPARATOR + "+", "/", system.get("id", ""))
        own_key = key if len(systems) == 1 else f"{key}#{own_id}"
        draft = Draft(own_key, child_text(system, "Name") or system.get("id", ""), kind)
        items = _items(envelope, system)
        _add_machine(draft, system, items)
        _add_disks(draft, envelope, system, items, package)
        _add_system(draft, system)
        _add_nics(draft, system, items)
        _add_losses(draft, system, items)
        found.append(draft.finish())
    return found


def _configuration(envelope: Element) -> str:
    """Return the id of the default configuration; an appliance may offer several sizes."""
    offered = envelope.findall("DeploymentOptionSection/Configuration")
    default = [each for each in offered if each.get("default") in ("true", "1")] or offered
    return default[0].get("id", "") if default else ""


def _is_in(configuration: str, element: Element) -> bool:
    return not configuration or configuration in element.get("configuration", configuration).split()


def _items(envelope: Element, system: Element) -> List[Element]:
    """Return the devices of the default configuration."""
    chosen = _configuration(envelope)
    section = system.find("VirtualHardwareSection")
    return [
        item
        for item in ([] if section is None else section)
        if item.tag in ("Item", "StorageItem", "EthernetPortItem")
        and item.get("bound", "normal") == "normal"
        and _is_in(chosen, item)
    ]


def _defaults(envelope: Element, system: Element) -> Dict[str, str]:
    """Return the default value of each property by the text that refers to it, ``${key}``."""
    chosen = _configuration(envelope)
    values: Dict[str, str] = {}
    # A system's own properties come last, and so hide those of its collection and its neighbours.
    for section in (*envelope.iter("ProductSection"), *system.iter("ProductSection")):
        for found in section.iterfind("Property"):
            parts = (section.get("class"), found.get("key"), section.get("instance"))
            offers = [each for each in found.iterfind("Value") if _is_in(chosen, each)]
            value = (offers[0] if offers else found).get("value", "")
            for key in (found.get("key"), ".".join(filter(None, parts))):
                values[f"${{{key}}}"] = values.get(value, value)
    return values


def _kind(item: Element) -> int:
    return _NIC if item.tag == "EthernetPortItem" else number(child_text(item, "ResourceType"))


def _settings(element: Optional[Element]) -> Dict[str, str]:
    """Return VMware's additions to a device or a hardware section, by names in lower case."""
    children = [] if element is None else list(element)
    found = (each for each in children if each.tag in ("Config", "ExtraConfig"))
    return {each.get("key", "").lower(): each.get("value", "") for each in found}


def _bytes(quantity: str, unit: str) -> int:
    """Return a quantity in a unit such as "byte * 2^20"; 0 if either is not understood."""
    unit = re.sub(r"\s", "", unit.lower())
    if unit in _UNIT_POWERS:
        return number(quantity) << _UNIT_POWERS[unit]
    found = re.fullmatch(r"bytes?(?:\*(2|10)\^([0-9]{1,2})|((?:\*1024){1,4}))?", unit)
    if found is None:
        return 0
    base, power, factors = found.groups("")
    return int(number(quantity) * int(base or 1024) ** int(power or factors.count("*")))


def _add_machine(draft: Draft, system: Element, items: Sequence[Element]) -> None:
    vcpus, memory, per_socket = 1, 0, 0
    for item in items:
        quantity = child_text(item, "VirtualQuantity")
        if _kind(item) == _CPU:
            vcpus, per_socket = number(quantity), _vcpus_per_socket(system, item)
        elif _kind(item) == _MEMORY:
            memory = _bytes(quantity, child_text(item, "AllocationUnits") or "mb")
    draft.set_size(vcpus, -(-memory // MIB), per_socket)
    settings = _settings(system.find("VirtualHardwareSection"))
    # VirtualBox adds its own definition, which has what the standard part lacks.
    own_uuid = attribute(system, "Machine/Hardware", "uuid") or attribute(system, "Machine", "uuid")
    family = child_text(system, "VirtualHardwareSection/System/VirtualSystemType")
    version = max(map(int, re.findall(r"vmx-([0-9]{1,3})", family)), default=0)
    uuid = settings.get("uuid") or settings.get("uuid.bios") or own_uuid
    vmware.set_uuid(draft, uuid, version, settings.get("acpi.smbiosversion2.7", ""))


def _vcpus_per_socket(system: Element, cpu: Element) -> int:
    """Return 0 if the exporter does not tell."""
    if system.find("Machine") is not None:  # VirtualBox has one socket.
        return number(child_text(cpu, "VirtualQuantity"))
    if child_text(cpu, "cpu_per_socket"):  # oVirt
        threads = number(child_text(cpu, "threads_per_cpu"), 1)
        return number(child_text(cpu, "cpu_per_socket")) * threads
    settings = _settings(system.find("VirtualHardwareSection"))
    cores = child_text(cpu, "CoresPerSocket") or settings.get("cpuid.corespersocket")
    # VMware, which names the system by osType, leaves out its default of one core.
    return number(cores, 1 if attribute(system, "OperatingSystemSection", "osType") else 0)


def _add_system(draft: Draft, system: Element) -> None:
    """Set firmware and system. Some exporters name neither, and the disks have to tell."""
    settings = _settings(system.find("VirtualHardwareSection"))
    named = attribute(system, "OperatingSystemSection", "osType")
    named = named or child_text(system, "OperatingSystemSection/OSType")
    vmware.set_system(draft, named)
    if not named:
        named = child_text(system, "OperatingSystemSection/Description")
        draft.windows = "windows" in named.lower()
    firmware = settings.get("firmware", "")
    if not firmware and system.find("Machine") is not None:
        # VirtualBox leaves out its default.
        firmware = attribute(system, "Machine//Firmware", "type") or "bios"
    draft.uefi = firmware.lower().startswith(("efi", "uefi"))
    draft.guess_system(firmware=not firmware, system=_NO_SYSTEM.fullmatch(named) is not None)
    if draft.uefi:
        cause = (
            "the source hypervisor's .nvram format is not supported"
            if firmware
            else "its OVF lacks them"
        )
        draft.lose(losses.UEFI_VARIABLES.of(cause))
        names = ("bootoptions.efisecurebootenabled", "uefi.secureboot.enabled")
        draft.lose(losses.SECURE_BOOT, any(settings.get(n, "").lower() == "true" for n in names))


def _controller(item: Optional[Element]) -> Tuple[str, int]:
    """Return a controller's name, and its rank in the order in which firmware tries them."""
    if item is None:
        return "", 0
    name = child_text(item, "ResourceSubType")
    if _kind(item) == _IDE:
        return "IDE", 2
    if "ahci" in name.lower():
        return "SATA", 1
    return name or "SCSI", 0 if _kind(item) == _SCSI else 1


def _add_disks(
    draft: Draft, envelope: Element, system: Element, items: Sequence[Element], package: Package
) -> None:
    by_id = {child_text(item, "InstanceID"): item for item in items}
    disk_by_id = {d.get("diskId", ""): d.attrib for d in envelope.iterfind("DiskSection/Disk")}
    files = {each.get("id", ""): each.attrib for each in envelope.iterfind("References/File")}
    is_only = sum(bool(each.get("fileRef")) for each in disk_by_id.values()) == 1
    boots = [each.get("instanceId") for each in system.iterfind("BootOrderSection[@type='disk']")]
    defaults = _defaults(envelope, system)
    # The ranks are VMware's; VirtualBox's disks stay in the order of the file.
    is_ranked = system.find("Machine") is None

    def position(item: Element) -> Tuple[int, ...]:
        parent = by_id.get(child_text(item, "Parent"))
        if parent is None or not is_ranked:
            return (0,)
        on_parent = number(child_text(item, "AddressOnParent"))
        return _controller(parent)[1], number(child_text(parent, "Address")), on_parent

    def boot_rank(item: Element) -> int:
        instance = child_text(item, "InstanceID")
        return boots.index(instance) if instance in boots else len(boots)

    disks = sorted((item for item in items if _kind(item) in _DISKS), key=position)
    uses: Dict[str, int] = collections.Counter()
    for item in sorted(disks, key=boot_rank):
        ref, disk = _disk_of(item, disk_by_id, defaults)
        uses[ref] += 1
        # One Disk without a file can be the pattern for several empty drives.
        if uses[ref] > 1 and not disk.get("fileRef"):
            ref += f"#{uses[ref]}"
        parent = by_id.get(child_text(item, "Parent"))
        controller = _controller(parent)[0]
        bus = _BUSES.get(controller.lower().replace("-", ""), SATA)
        file = files.get(disk.get("fileRef") or "", {})
        read = functools.partial(_read_disk, disk, file, package, is_only)
        name = _file_name(file, package, is_only) if file else ""
        draft.add_disk(ref, name, controller, bus, read, _has_disk_id(system, parent))
        sharing = (_settings(item).get("backing.sharing"), _settings(parent).get("sharedbus"))
        if any(each and each.lower() not in ("sharingnone", "nosharing") for each in sharing):
            draft.refuse_shared(ref)


def _disk_of(
    item: Element, disk_by_id: Mapping[str, Dict[str, str]], defaults: Mapping[str, str]
) -> Tuple[str, Dict[str, str]]:
    """Return the name of a drive's Disk and its attributes, which are empty if it is missing."""
    resource = child_text(item, "HostResource")
    ref = resource.rpartition("/")[2]
    disk = {"fileRef": ref} if "/file/" in resource else disk_by_id.get(ref, {})
    if not resource and child_text(item, "VirtualQuantity"):
        ref, unit = "item" + child_text(item, "InstanceID"), child_text(item, "AllocationUnits")
        disk = {"capacity": child_text(item, "VirtualQuantity"), "capacityAllocationUnits": unit}
    return ref, {name: defaults.get(value, value) for name, value in disk.items()}


def _has_disk_id(system: Element, controller: Optional[Element]) -> bool:
    """VMware's SCSI disks have an id only with a setting."""
    is_vmware = bool(attribute(system, "OperatingSystemSection", "osType"))
    if not is_vmware or controller is None or _kind(controller) != _SCSI:
        return True
    settings = _settings(system.find("VirtualHardwareSection"))
    names = ("disk.enableuuid", "flags.diskuuidenabled")
    return any(settings.get(name, "").lower() in ("true", "1") for name in names)


def _read_disk(
    disk: Mapping[str, str], file: Mapping[str, str], package: Package, is_only: bool
) -> Disk:
    """``disk`` and ``file`` are the attributes of its elements; empty where one is missing."""
    if not disk or (disk.get("fileRef") and not file):
        raise bad_definition("lacks the Disk or File element for it")
    if disk.get("parentRef"):
        raise Unfit(
            "names_other_files",
            "it holds only the changes to another disk: export a full clone of the VM",
        )
    capacity = _bytes(disk.get("capacity", ""), disk.get("capacityAllocationUnits", "byte"))
    if not disk.get("fileRef"):
        if not 0 < capacity <= disk_files.BYTES_MAX:
            raise bad_definition("has neither a file nor a usable size for it")
        return disk_files.empty_disk(capacity)
    place = _find_file(file, package, is_only)
    package.claim(place.path)
    named = (ours for word, ours in _FORMATS if word in disk.get("format", "").lower())
    by_suffix = disk_files.format_by_suffix(place.member or place.path)
    disk_format = next(named, "")
    if not disk_format and not by_suffix:
        raise bad_definition(f"names no known format for {place}")
    with open_file(place, package.root) as opened:
        opened.need(number(file.get("size")))
        if not disk_format and by_suffix == "raw":
            disk_files.check_is_raw(place, opened.read_up_to(0, disk_files.START_BYTES))
        # The other formats know their size, and templates often have a wrong capacity.
        if (disk_format or by_suffix) == "raw":
            opened.need(capacity)
    members = {each.member: each for each in package.places.values()}
    return disk_files.open_disk(place, disk_format or by_suffix, package.root, members=members)


def _file_name(file: Mapping[str, str], package: Package, is_only: bool) -> str:
    """Return the name of the file that is read, which the plan shows; it may not be the href."""
    try:
        place = _find_file(file, package, is_only)
    except Unfit:
        return file.get("href", "")
    return place.member or os.path.relpath(place.path, package.root)


def _find_file(file: Mapping[str, str], package: Package, is_only: bool) -> Place:
    href = file.get("href", "")
    if file.get("compression", "identity") not in ("identity", ""):
        raise Unfit(
            "compressed",
            f"{href} is compressed: unpack it (tar -xf, gunzip), and correct its href, size and "
            "compression in the .ovf; or export the VM again without compression",
        )
    if file.get("chunkSize"):
        raise Unfit(
            "compressed",
            f"{href} is split into chunks: unpack and join them (tar -xf, cat), and remove "
            "chunkSize from the .ovf; or export the VM again in one piece",
        )
    names = [os.path.normpath(each) for each in (href, unquote(href))]
    if any(re.match(r"/|\.\.(/|$)|[A-Za-z][\w+.-]*:[/\\]", name) for name in names):
        raise Unfit(
            "outside_source",
            f"{href} is outside its directory: put the file beside the .ovf, and correct its href",
        )
    for name in names:
        if name in package.places:
            return package.places[name]
    # People rename the files. In a folder with other definitions, a disk may be one of theirs.
    beside = [name for name in package.places if "/" not in name]
    others = [name for name in beside if disk_files.format_by_suffix(name)]
    definitions = [n for n in beside if re.search(r"(?i)\.(ovf|vmx|xml|conf)$", n)]
    if is_only and len(others) == 1 and len(definitions) == 1:
        return package.places[others[0]]
    raise Unfit("missing", f"{href} is missing: put it beside the .ovf, or export the VM again")


def _add_nics(draft: Draft, system: Element, items: Sequence[Element]) -> None:
    adapters = system.findall("Machine/Hardware/Network/Adapter[@enabled='true']")
    for index, item in enumerate(each for each in items if _kind(each) == _NIC):
        card, mac = child_text(item, "ResourceSubType") or "E1000", child_text(item, "Address")
        slot, name = vmware.slot_and_name(_settings(item).get("slotinfo.pcislotnumber", ""))
        network = child_text(item, "Connection")
        is_unplugged = child_text(item, "AutomaticAllocation") == "false"
        if index < len(adapters):
            adapter = adapters[index]
            is_unplugged |= adapter.get("cable") == "false"
            # VirtualBox's Connection has only the kind of network, such as Internal.
            network = "/".join(filter(None, (network, attribute(adapter, "*[@name]", "name"))))
            card, mac = adapter.get("type", card), adapter.get("MACAddress", mac)
            position = number(adapter.get("slot"))
            name = f"enp0s{_VIRTUALBOX_SLOTS[position]}" if position < 8 else ""
        draft.add_nic(card, network, mac, slot, name)
        draft.disconnect_nic(index + 1, is_unplugged)


def _add_losses(draft: Draft, system: Element, items: Sequence[Element]) -> None:
    for item in items:
        subtype, name = child_text(item, "ResourceSubType").lower(), child_text(item, "ElementName")
        if _kind(item) in _LOST_KINDS:
            draft.lose(_LOST_KINDS[_kind(item)])
        elif _kind(item) in _MEDIA:
            draft.lose(losses.CD.of(f"in {name or 'a drive'}"), child_text(item, "HostResource"))
        for start, loss in _LOST_SUBTYPES.items():
            draft.lose(loss.of(name), subtype.startswith(start))
    tpm = attribute(system, "Machine//TrustedPlatformModule", "type")
    draft.lose(losses.TPM, tpm not in ("", "None"))
    draft.lose(losses.PROPERTIES, system.find("ProductSection/Property") is not None)
    if system.find("Machine//Property[@name='CRYPT/KeyStore']") is not None:
        draft.refuse_encrypted()
