"""Describes a VM of libvirt from its domain XML."""

import functools
import re
from typing import Callable, Dict, List, Optional, Tuple
from xml.etree.ElementTree import Element

from vault.importer.formats import disk_files, losses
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
from vault.importer.formats.ovmf_variables import STORE_BYTES, take_variables
from vault.importer.formats.source_file import MIB, Place
from vault.importer.formats.swtpm_state import VOLUME_BYTES, take_state

KIND = "libvirt"
_SCSI = {
    "virtio-scsi": "virtio-scsi",
    "virtio-transitional": "virtio-scsi",
    "virtio-non-transitional": "virtio-scsi",
    "vmpvscsi": "pvscsi",
    "lsisas1068": "lsi-sas",
}
_CHAIN_MAX = 32
_LOST_PARTS = {
    "devices/sound": losses.SOUND,
    "devices/hostdev[@type='usb']": losses.USB,
    "devices/smartcard": losses.USB,
    "devices/interface/filterref": losses.FIREWALL,
    "devices/interface/bandwidth": losses.RATE_LIMITS,
    "devices/disk/iotune": losses.RATE_LIMITS,
    "os/kernel": losses.KERNEL,
    "commandline": losses.QEMU_OPTIONS,
    "override": losses.QEMU_OPTIONS,
}


def describe(text: str, path_of: Callable[[str], str], root: Optional[str] = None) -> Described:
    """``path_of`` gets a path, or "pool/volume"; it returns a path or raises Unfit. ``root`` is for
    a source of files: disks must be plain files in it, and have no backing files.

    The key is the UUID. Key and name are empty if the XML cannot be parsed.
    """
    draft = Draft("", "", KIND)
    with draft.collecting():
        domain = parse_xml(text)
        if domain.tag != "domain":
            raise bad_definition("is not a libvirt domain definition")
        _add_machine(draft, domain)
        _add_disks(draft, domain, functools.partial(_read_disk, path_of, root))
        _add_nics(draft, domain)
        for tpm in domain.iterfind("devices/tpm"):
            _add_tpm(draft, tpm, path_of, root)
        _add_losses(draft, domain)
        if draft.uefi:
            _add_variables(draft, domain, path_of, root)
            draft.lose(losses.SECURE_BOOT, _has_keys(domain) and not draft.uefi_variables)
    return draft.finish()


def _add_machine(draft: Draft, domain: Element) -> None:
    draft.key, draft.name = child_text(domain, "uuid").lower(), child_text(domain, "name")
    draft.set_uuid(child_text(domain, "hwuuid") or draft.key)
    vcpus = number(attribute(domain, "vcpu", "current"), number(child_text(domain, "vcpu"), 1))
    memory = number(child_text(domain, "memory")) * _unit(attribute(domain, "memory", "unit"))
    per_socket = 1
    for level in ("dies", "clusters", "cores", "threads"):
        per_socket *= number(attribute(domain, "cpu/topology", level), 1)
    draft.set_size(vcpus, -(-memory // MIB), per_socket)
    draft.cpu = child_text(domain, "cpu/model") or attribute(domain, "cpu", "mode")
    draft.uefi = (
        attribute(domain, "os", "firmware") == "efi"
        or attribute(domain, "os/loader", "type") == "pflash"
        or re.search("(?i)ovmf|edk2|/uefi", child_text(domain, "os/loader")) is not None
    )
    system = attribute(domain, "metadata/libosinfo/os", "id")
    hints = ("features/hyperv", "clock/timer[@name='hypervclock']")
    has_hint = any(domain.find(path) is not None for path in hints)
    draft.windows = "microsoft.com/win" in system if system else has_hint
    draft.check_architecture(attribute(domain, "os/type", "arch"))
    if child_text(domain, "os/type") not in ("hvm", ""):
        message = "it is a container or a paravirtualized Xen guest: reinstall it as a VM"
        draft.refuse(Unfit("architecture", message))
    if domain.find("launchSecurity") is not None:
        draft.refuse_encrypted()


def _unit(name: str) -> int:
    """Return the bytes of a unit as libvirt spells it; 0 for an unknown one."""
    found = re.fullmatch(r"(b|bytes?)|([kmgt])(ib|b)?", name.lower() or "k")
    if found is None or found.group(1):
        return 1 if found else 0
    return int((1000 if found.group(3) == "b" else 1024) ** ("kmgt".index(found.group(2)) + 1))


def _add_disks(draft: Draft, domain: Element, read: Callable[[Element], Disk]) -> None:
    disks = []
    for disk in domain.iterfind("devices/disk"):
        if disk.get("device") not in ("cdrom", "floppy"):
            disks.append(disk)
        elif re.search(r"(?i)cloud-?init|cidata|seed[^/]{0,30}$", _place(disk)):
            draft.lose(losses.CLOUD_INIT)
        else:
            draft.lose(losses.CD.of(_place(disk)), _place(disk))
    models = {
        each.get("index", "0"): each.get("model", "lsilogic")
        for each in domain.iterfind("devices/controller[@type='scsi']")
    }
    # Without an order libvirt boots from the first disk, and it has sorted them that way.
    for disk in sorted(disks, key=lambda each: number(attribute(each, "boot", "order"), MIB)):
        ref = attribute(disk, "target", "dev")
        controller = attribute(disk, "target", "bus") or {"vd": "virtio", "sd": "scsi"}.get(
            ref[:2], "ide"
        )
        if controller == "scsi":
            controller = models.get(attribute(disk, "address", "controller") or "0", "lsilogic")
        bus = "virtio-blk" if controller == "virtio" else _SCSI.get(controller, SATA)
        read_it = functools.partial(read, disk)
        draft.add_disk(ref, _place(disk), controller, bus, read_it, controller != "virtio")
        if disk.find("shareable") is not None and disk.find("readonly") is None:
            draft.refuse_shared(ref)
        has_serial = child_text(disk, "serial") or child_text(disk, "wwn")
        draft.lose(losses.DISK_SERIAL.of(ref), has_serial)
        cache = attribute(disk, "driver", "cache")
        draft.lose(losses.CACHE_MODE.of(cache), cache not in ("", "default", "none"))


def _place(disk: Element) -> str:
    found = disk.find("source")
    source = {} if found is None else found.attrib
    if "volume" in source:
        return f"{source.get('pool', '')}/{source['volume']}"
    return next((source[name] for name in ("file", "dev", "name", "dir") if name in source), "")


def _read_disk(path_of: Callable[[str], str], root: Optional[str], disk: Element) -> Disk:
    if disk.get("device") == "lun" or disk.get("type") == "nvme":
        raise Unfit(
            "raw_device",
            "it is a passed-through host device: copy its data to a file, or detach it",
        )
    path = _path(disk, path_of)
    backing: List[Tuple[str, str]] = []
    link = disk.find("backingStore")
    while root is None and link is not None and link.find("source") is not None:
        if len(backing) == _CHAIN_MAX:
            raise Unfit(
                "names_other_files",
                f"it has more than {_CHAIN_MAX} backing files: merge them (virsh blockpull)",
            )
        backing.append((_path(link, path_of), _format(attribute(link, "format", "type"))))
        link = link.find("backingStore")
    disk_format = _format(attribute(disk, "driver", "type"))
    return disk_files.open_disk(Place(path), disk_format, root, backing)


def _format(name: str) -> str:
    return {"": "raw", "vpc": "vhd"}.get(name, name)


def _path(link: Element, path_of: Callable[[str], str]) -> str:
    """Return the path of a disk, or of one of its backing files."""
    place, kind = _place(link), link.get("type", "file")
    if link.find("encryption") is not None or link.find("source/encryption") is not None:
        raise Unfit(
            "encrypted", f"{place} is encrypted: create an unencrypted copy (qemu-img convert)"
        )
    if kind not in ("file", "block", "volume") or link.find("source/slices") is not None:
        how = attribute(link, "source", "protocol") or kind
        raise Unfit(
            "unsupported",
            f"{place} ({how}) is not a whole file or device of its host: copy it to a file "
            "(virsh blockcopy)",
        )
    if not place:
        raise bad_definition("names no file for it")
    return path_of(place)


def _add_tpm(
    draft: Draft, tpm: Element, path_of: Callable[[str], str], root: Optional[str]
) -> None:
    if attribute(tpm, "backend", "type") != "emulator":
        draft.lose(losses.TPM)
        return
    path = attribute(tpm, "backend/source", "path") or f"/var/lib/libvirt/swtpm/{draft.key}/tpm2"
    if attribute(tpm, "backend/source", "type") != "file":
        path += "/tpm2-00.permall"
    # Every VM's file has that name, so in a directory of files it could be another VM's.
    if root is not None:
        path = f"/{draft.key}.permall"
    take_state(
        draft,
        lambda: disk_files.open_disk(Place(path_of(path)), "raw", root, start_bytes=VOLUME_BYTES),
    )


def _has_keys(domain: Element) -> bool:
    features = {each.get("name"): each.get("enabled") for each in domain.iterfind("os/firmware/*")}
    template = attribute(domain, "os/nvram", "template")
    may_be_secure = attribute(domain, "os/loader", "secure") == "yes" or re.search(
        r"\.(ms|secboot)\.", template
    )
    # Firmware without keys checks nothing.
    keys = features.get("enrolled-keys", features.get("secure-boot"))
    return keys == "yes" or (keys is None and bool(may_be_secure))


def _add_variables(
    draft: Draft, domain: Element, path_of: Callable[[str], str], root: Optional[str]
) -> None:
    path = child_text(domain, "os/nvram") or attribute(domain, "os/nvram/source", "file")
    if not path:
        draft.lose(losses.UEFI_VARIABLES.of("its definition names no file for them"))
        return
    disk_format = _format(attribute(domain, "os/nvram", "format"))
    take_variables(
        draft,
        lambda: disk_files.open_disk(
            Place(path_of(path)), disk_format, root, start_bytes=STORE_BYTES
        ),
    )


def _add_nics(draft: Draft, domain: Element) -> None:
    buses = {
        number(each.get("index")): each.get("model", "")
        for each in domain.iterfind("devices/controller[@type='pci']")
    }
    buses.setdefault(0, "pcie-root" if "q35" in attribute(domain, "os/type", "machine") else "")
    for nic in domain.iterfind("devices/interface"):
        mac = attribute(nic, "mac", "address")
        if nic.get("type") == "hostdev":
            draft.lose(losses.PASSED_DEVICE.of(f"network card {mac}"))
            continue
        tags = [tag.get("id", "") + tag.get("nativeMode", "") for tag in nic.iterfind("vlan/tag")]
        is_trunk = len(tags) > 1 or attribute(nic, "vlan", "trunk") == "yes"
        vlans = "trunk-" * is_trunk + "+".join(tags)
        network = ".".join(filter(None, (_network(nic), vlans)))
        card = attribute(nic, "model", "type") or "rtl8139"
        draft.add_nic(card, network, mac, *_slot_and_name(nic, buses))
        draft.lose(losses.TRUNK.of(mac), is_trunk)
        draft.disconnect_nic(mac, attribute(nic, "link", "state") == "down")
        mtu = attribute(nic, "mtu", "size")
        draft.lose(losses.MTU.of(f"{mac} ({mtu})"), mtu not in ("", "1500"))
        draft.lose(losses.QUEUES.of(mac), attribute(nic, "driver", "queues"))


def _network(nic: Element) -> str:
    """Return a name that no other network of the host has."""
    kind, found = nic.get("type", ""), nic.find("source")
    source = {} if found is None else found.attrib
    # A running domain on one of libvirt's networks has both, a stopped one only the network.
    name = source.get("network") or source.get("bridge")
    if not name and kind in ("direct", "vdpa"):
        name = source.get("dev")
    if name:
        # All networks of OVN share one bridge, and only a port's id tells which one it is in.
        port = "interfaceid" if name == "br-int" else "profileid"
        parts = [name, source.get("portgroup", ""), attribute(nic, "virtualport/parameters", port)]
    else:
        ends = ("name", "path", "address", "port", "switchid", "portgroupid")
        tap = attribute(nic, "target", "dev") if kind == "ethernet" else ""
        parts = [kind, *(source.get(end, "").strip("/") for end in ends), tap]
    return "/".join(filter(None, parts))


def _slot_and_name(nic: Element, buses: Dict[int, str]) -> Tuple[Optional[int], str]:
    if attribute(nic, "acpi", "index"):
        return None, "eno" + attribute(nic, "acpi", "index")
    bus, slot, function = (
        number(attribute(nic, "address", name)) for name in ("bus", "slot", "function")
    )
    if attribute(nic, "address", "type") != "pci" or function:
        return None, ""
    if buses.get(bus, "pcie-root-port") in ("pcie-root", "pcie-root-port"):
        return None, f"enp{bus}s{slot}"
    # Behind a bridge the name depends on the versions of QEMU and systemd.
    is_certain = bus == 0 or buses[bus] == "pcie-to-pci-bridge"
    return slot, f"ens{slot}" if is_certain else ""


def _add_losses(draft: Draft, domain: Element) -> None:
    for path, loss in _LOST_PARTS.items():
        draft.lose(loss, domain.find(path) is not None)
    threads = {each.get("iothread") for each in domain.iterfind("devices/*/driver[@iothread]")}
    draft.lose(losses.IO_THREADS, len(threads) > 1)
    for device in domain.iterfind("devices/*"):
        kind = device.get("type", "")
        if device.tag == "hostdev" and kind != "usb":
            address = device.find("source/address")
            where = "" if address is None else ":".join(address.attrib.values()).replace("0x", "")
            draft.lose(losses.PASSED_DEVICE.of(f"{kind} {where}".strip()))
        elif device.tag == "shmem" or (device.tag, device.get("model")) == ("memory", "nvdimm"):
            draft.lose(losses.PASSED_DEVICE.of(device.get("name", "nvdimm")))
        elif device.tag == "filesystem":
            draft.lose(losses.SHARED_FOLDER.of(attribute(device, "target", "dir")))
        # A terminal or log file is only the serial console, which VMs have here too.
        elif device.tag in ("serial", "parallel") and kind not in ("pty", "file", "null"):
            draft.lose(losses.PORT.of(device.tag))
