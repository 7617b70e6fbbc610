"""Lists the parts of a libvirt domain that may tie it to its node. Pure.

Only elements and attributes that are known to work the same on every node are free. All others are
a tie, also those that a later libvirt adds. Other modules check disks, NICs and ports.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping
from pathlib import PurePath

from lxml import etree

from shared.derived.adoption_ties import Tie, TieCode

_ANY = "*"
# Elements by path, with their free attributes. A star means all attributes; at the end of a path,
# it stands for everything below.
_FREE: Mapping[str, str] = {
    **dict.fromkeys(("name", "uuid", "genid", "title", "description", "on_poweroff"), ""),
    **dict.fromkeys(("on_reboot", "on_crash", "on_lockfailure", "iothreads"), ""),
    "metadata/*": _ANY,
    "memory": "unit dumpCore",
    "currentMemory": "unit",
    "maxMemory": "unit slots",
    "vcpu": "placement current",
    "vcpus/*": _ANY,
    "iothreadids/*": _ANY,
    "defaultiothread/*": _ANY,
    "os": "firmware",
    "os/type": "arch machine",
    "os/loader": "readonly secure type format stateless",
    "os/nvram": "template format templateFormat type",
    **dict.fromkeys(("os/kernel", "os/initrd", "os/cmdline"), ""),
    **dict.fromkeys(("os/boot/*", "os/bootmenu/*", "os/bios/*", "os/smbios/*"), _ANY),
    "os/firmware/*": _ANY,
    "features/*": _ANY,
    "cpu/*": _ANY,
    "clock/*": _ANY,
    "pm/*": _ANY,
    "cputune": "",
    **dict.fromkeys(("cputune/shares", "cputune/period", "cputune/quota"), ""),
    **dict.fromkeys(("cputune/global_period", "cputune/global_quota"), ""),
    **dict.fromkeys(("cputune/emulator_period", "cputune/emulator_quota"), ""),
    **dict.fromkeys(("cputune/iothread_period", "cputune/iothread_quota"), ""),
    "memtune/*": "unit",
    "blkiotune": "",
    "blkiotune/weight": "",
    "memoryBacking": "",
    **dict.fromkeys(("memoryBacking/nosharepages", "memoryBacking/discard"), ""),
    "memoryBacking/access": "mode",
    "memoryBacking/allocation": "mode threads",
    "memoryBacking/source": "type",
    "resource": "",
    "resource/partition": "",
    "sysinfo": "type",
    **{f"sysinfo/{part}/*": "name" for part in ("bios", "system", "baseBoard", "chassis")},
    "sysinfo/oemStrings/*": "",
    "seclabel/*": _ANY,
    "devices": "",
}
_WORDS = {
    "numatune": "its memory is bound to NUMA nodes of its node (numatune)",
    "cputune/vcpupin": "its vCPUs are pinned to CPUs of its node (vcpupin)",
    "cputune/emulatorpin": "its QEMU is pinned to CPUs of its node (emulatorpin)",
    "cputune/iothreadpin": "its I/O threads are pinned to CPUs of its node (iothreadpin)",
    "memoryBacking/hugepages": "its memory is in huge pages, which another node may not have free",
    "memoryBacking/locked": "its memory is locked, and another node may not allow that",
    "launchSecurity": "its memory is encrypted by its node's CPU",
    "os/acpi": "it has an ACPI table from a file of its node",
    "vcpu@cpuset": "its vCPUs are pinned to CPUs of its node (cpuset)",
}
# Devices that work the same on every node, with their free types.
_DEVICES = {
    **dict.fromkeys(("emulator", "controller", "sound", "video", "watchdog", "memballoon"), _ANY),
    **dict.fromkeys(("panic", "hub", "iommu"), _ANY),
    "input": "mouse tablet keyboard",
    "audio": "none spice",
    "redirdev": "spicevmc",
}
_DEVICE_WORDS = {
    "filesystem": Tie(TieCode.DIRECTORY).encode(),
    "tpm": Tie(TieCode.TPM).encode(),
    "shmem": "it shares memory with others on its node (shmem)",
}
_VOLATILE_MEMORY = frozenset({"dimm", "virtio-mem", "sgx-epc"})
# Parts of options for QEMU that name a file or a disk.
_FILES_OF_QEMU = (
    "/",
    "drive",
    "blockdev",
    "file",
    "-hd",
    "-sd",
    "-fd",
    "-mtdblock",
    "nbd",
    "fsdev",
)
_PROGRAMS = frozenset({"/usr/bin", "/usr/libexec"})
_FIRMWARE = ("/usr/share/",)
_NVRAM = ("/var/lib/libvirt/qemu/nvram/",)


def ties_of_parts(root: etree._Element) -> Iterator[str]:
    """Yield what may tie a domain to its node, except its devices."""
    for element in root.iterchildren(etree.Element):
        yield from _ties_below(element, str(element.tag))
    yield from _ties_of_values(root)


def _ties_below(element: etree._Element, path: str) -> Iterator[str]:
    free = _attributes_free(path)
    if free is None:
        yield _WORDS.get(path) or f"its setting {path} is not known to work on other nodes"
        return
    if free != _ANY:
        for name in sorted({str(each) for each in element.attrib} - set(free.split())):
            key = f"{path}@{name}"
            yield _WORDS.get(key) or f"its setting {key} is not known to work on other nodes"
    if path != "devices":
        for child in element.iterchildren(etree.Element):
            yield from _ties_below(child, f"{path}/{child.tag}")


def _attributes_free(path: str) -> str | None:
    """Return the free attributes of an element; None for an unknown element."""
    found = _FREE.get(path)
    parts = path.split("/")
    for length in range(len(parts), 0, -1):
        if found is not None:
            return found
        found = _FREE.get("/".join((*parts[:length], _ANY)))
    return found


def _ties_of_values(root: etree._Element) -> Iterator[str]:
    partition = root.findtext("./resource/partition") or "/machine"
    if partition != "/machine":
        yield f"it is in the resource partition {partition}, which other nodes may lack"
    for label in root.iterfind("./seclabel"):
        if label.get("type") == "static":
            yield "its security label is fixed (seclabel), and may be in use on another node"
    loader, nvram = root.findtext("./os/loader") or "", root.findtext("./os/nvram") or ""
    if loader and not loader.startswith(_FIRMWARE):
        yield f"its firmware is {loader}, a file of its node"
    if nvram and not nvram.startswith(_NVRAM):
        yield f"its UEFI variables are in {nvram}, outside libvirt's own directory"
    if root.find("./memoryBacking/source[@type='file']") is not None:
        yield "its memory is in a file of its node"


def tie_of_drive(kind: str, name: str, detail: str) -> str:
    """Return the tie of a ``<disk>`` element whose attribute ``device`` is ``kind``."""
    code = {"disk": TieCode.DISK, "lun": TieCode.LUN}.get(kind)
    return f"its {kind} {name} {detail}" if code is None else Tie(code, name, detail).encode()


def tie_of_device(device: etree._Element) -> str:
    """Return what ties a device to its node, judging by the device alone; empty for nothing."""
    tag = str(device.tag)
    if tag not in _DEVICES:
        return _DEVICE_WORDS.get(tag) or Tie(TieCode.UNKNOWN_DEVICE, tag).encode()
    if tag == "emulator" and PurePath(device.text or "").parent.as_posix() not in _PROGRAMS:
        return f"its QEMU is {device.text}, which another node may not have"
    kind = device.get("type", "")
    if kind not in _DEVICES[tag].split() and _DEVICES[tag] != _ANY:
        return f"its {tag} device belongs to its node ({kind})"
    acceleration = device.find("./model/acceleration")
    if acceleration is not None and "yes" in acceleration.attrib.values():
        return "its video card uses its node's GPU (acceleration)"
    return ""


def tie_of_host_device(device: etree._Element, disk_controllers: Container[str]) -> str:
    """Return how a physical device ties a domain; ``disk_controllers`` are by PCI address."""
    kind, address = device.get("type"), device.find("./source/address")
    if kind in ("scsi", "scsi_host"):
        return Tie(TieCode.NODE_DISK).encode()
    if kind == "pci" and address is not None:
        if pci_address(address) in disk_controllers:
            return Tie(TieCode.NODE_DISK).encode()
        return "it uses a PCI device of its node (hostdev)"
    if kind in ("usb", "mdev"):
        return f"it uses a device of its node (hostdev, {kind})"
    return Tie(TieCode.UNKNOWN_HOSTDEV).encode()


def pci_address(address: etree._Element) -> str:
    """Return the address of a PCI device as sysfs writes it; empty for one that is invalid."""
    parts = ("domain", "bus", "slot", "function")
    try:
        domain, bus, slot, function = (int(address.get(part, "0"), 0) for part in parts)
    except ValueError:
        return ""
    return f"{domain:04x}:{bus:02x}:{slot:02x}.{function:x}"


def tie_of_memory(device: etree._Element) -> str:
    """Return how a memory module ties a domain; a persistent one holds data."""
    model = device.get("model", "?")
    if model in _VOLATILE_MEMORY:
        return f"it has a memory module ({model}), for which another node may lack capacity"
    return Tie(TieCode.UNKNOWN_DEVICE, "memory").encode()


def tie_of_qemu_options(part: etree._Element) -> str:
    """Return how options for QEMU, past libvirt, tie a domain; they may name disks."""
    name = etree.QName(part).localname
    if name != "commandline":
        return f"it passes options to QEMU directly (qemu:{name})"
    values = [str(each.get("value", "")) for each in part.iterchildren(etree.Element)]
    if any(word in value for value in values for word in _FILES_OF_QEMU):
        return Tie(TieCode.QEMU_FILES).encode()
    return "it passes options to QEMU directly, but no files (qemu:commandline)"


def tie_of_children(device: etree._Element, free: Container[str]) -> str:
    """Return the first child element of a device that is not known to work on every node."""
    tags = (str(each.tag) for each in device.iterchildren(etree.Element))
    return next((tag for tag in tags if tag not in free), "")


def tie_of_screen(graphics: etree._Element) -> str:
    """Return why a screen's port or socket may be unavailable on another node; empty if it
    is free.
    """
    kind = graphics.get("type", "")
    if kind not in ("vnc", "spice"):
        return f"its display is shown on its node ({kind})"
    sockets = [graphics.get("socket", "")]
    sockets += [each.get("socket", "") for each in graphics.iterfind("./listen")]
    fixed = next(
        (socket for socket in sockets if socket and not socket.startswith("/var/lib/libvirt/")), ""
    )
    if fixed:
        return f"its display listens on the socket {fixed} of its node"
    if graphics.find("./listen[@type='network']") is not None:
        return "its display listens on a network of its node"
    gl = graphics.find("./gl")
    if gl is not None and gl.get("enable", "yes") != "no":
        return "its display is rendered by its node's GPU (gl)"
    ports = [] if graphics.get("autoport") == "yes" else ["port", "tlsPort"]
    ports += [] if graphics.get("websocketGenerated") == "yes" else ["websocket"]
    for name in ports:
        if graphics.get(name, "-1") not in ("-1", "0", ""):
            return (
                f"its display has the fixed {kind} {name} {graphics.get(name)}, which may be in "
                "use elsewhere: let libvirt choose one (autoport='yes')"
            )
    return ""
