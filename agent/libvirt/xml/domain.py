"""Builds domain XML from a typed definition, and reads NovaCron's metadata element from it.

Pure. Documents are built element by element, never from text, so that no field can inject markup.
Users provide no paths: the driver resolves each one into the layout. All XML that is read counts as
untrusted: no entities, no network access, no oversized trees.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from lxml import etree
from msgspec import Struct

from agent.hypervisor.disk_names import SEED_TARGET, SERIAL_LENGTH_MAX, disk_target
from agent.hypervisor.network_names import ovn_tap
from agent.hypervisor.port import DomainDefinition
from agent.libvirt.xml.density import add_free_page_reporting, set_mergeable
from agent.libvirt.xml.disk_source import DiskSource
from agent.libvirt.xml.hardware import (
    add_boot_order,
    add_clock,
    add_memory_slots,
    add_ports,
    add_topology,
    add_tpm,
    connect_disks,
    free_ports,
    has_boot_order,
    keep_places,
    nic_model,
)
from agent.libvirt.xml.limits import add_cpu_limit, add_nic_limit
from agent.libvirt.xml.nwfilter import set_filter
from shared.errors import HypervisorError
from shared.parts.cpu_models import LEVELS, PASSTHROUGH, QEMU64
from shared.parts.spec_parts import Firmware, IoLimits, Watchdog
from shared.parts.virtualization import KVM
from shared.text.trunks import tags_of
from shared.text.units import MIB

if TYPE_CHECKING:
    from agent.usb_devices import UsbDevice

METADATA_NAMESPACE = "https://novacron.dev/xmlns/domain/1"
METADATA_PREFIX = "novacron"

# The channel name through which qemu-guest-agent and libvirt find each other.
GUEST_AGENT_CHANNEL = "org.qemu.guest_agent.0"
# libvirt shuts a guest down through its agent without any event, so that a job would seem to have
# finished. A job's channel has another name, which leaves libvirt only the power button.
_JOB_CHANNEL = "dev.novacron.unused.0"
METADATA_TAG = f"{{{METADATA_NAMESPACE}}}vm"
# Marks a guest that was loaded from a memory file and has not run since.
LOADED_NOTE = "https://novacron.dev/xmlns/loaded/1"
LOADED_PREFIX = "novacron-loaded"
# Marks an adopted domain that has its generation, but was not started under it yet.
BEGUN, NOT_BEGUN = "begun", "no"
# Marks an adopted domain whose autostart was on before its adoption.
AUTOSTART = "autostart"
# Hold the size that a domain was defined with: it tells a change by others from one of the record.
_VCPUS, _MEMORY_MIB, _HUGEPAGES_MIB = "vcpus", "memory_mib", "hugepages_mib"
# libvirt's own documents are smaller; lxml's tree takes about ten times as much memory.
_XML_BYTES_MAX = 1024 * 1024
_GUEST_STATS_PERIOD_S = 5
# Each queue of a NIC takes a kernel thread on the node, and two interrupts in the guest.
_NIC_QUEUES_MAX = 16
# Devices that libvirt connects to a PCIe port each, among them the controller of virtio channels.
# For the bridge of older ones, such as an i6300esb, it adds a port by itself; all others belong to
# the chipset.
_BEHIND_PORTS = (
    "./disk/target[@bus='virtio']",
    "./interface/model[@type='virtio']",
    "./interface/model[@type='e1000e']",
    "./controller[@model='virtio-scsi']",
    "./controller[@model='qemu-xhci']",
    "./input[@bus='virtio']",
    "./memballoon[@model='virtio']",
    "./rng[@model='virtio']",
    "./channel[1]/target[@type='virtio']",
    "./hostdev",
)
# Part of some models (svm of qemu64), but few nodes offer them under KVM. Disabled everywhere, they
# prevent no migration.
_NESTED_VIRTUALIZATION = ("svm", "vmx")


class DomainLayout(Struct, frozen=True, kw_only=True):
    """This node's part of a definition: paths, bridges, machine type and CPU model.

    ``disk_paths``, ``cdrom_paths`` and ``bridges`` have one entry for each of the spec's disks, CD
    drives and NICs, in the same order. Without a ``console_log_path`` nothing logs the serial
    console. ``devices`` are the node's addresses of the PCI devices that the guest gets, and
    ``usb_devices`` its USB devices. ``direct_disks`` says for each disk whether it uses direct I/O.
    ``shared_pools`` are the pools that other nodes use too. ``disk_sources`` resolve the paths of
    disks that are encrypted or in Ceph pools.
    """

    domain_type: str
    machine: str
    cpu_model: str
    kernel_path: str | None
    initrd_path: str | None
    disk_paths: tuple[str, ...]
    bridges: tuple[str, ...]
    console_log_path: str
    seed_path: str | None = None
    cdrom_paths: tuple[str | None, ...] = ()
    devices: tuple[str, ...] = ()
    usb_devices: tuple[UsbDevice, ...] = ()
    direct_disks: tuple[bool, ...] = ()
    shared_pools: frozenset[str] = frozenset()
    disk_sources: tuple[DiskSource, ...] = ()


class DomainMetadata(Struct, frozen=True):
    """The content of NovaCron's metadata element in a domain.

    ``started`` is False for an adopted domain that was not started under its generation yet:
    libvirt's reason for its last stop belongs to an earlier one. ``uuid`` is the UUID of the domain
    that it was written for; agents before 0.4 wrote none.
    """

    vm_id: str
    generation: int
    started: bool = True
    uuid: str = ""
    size: tuple[int, int] | None = None


def build_domain_xml(definition: DomainDefinition, layout: DomainLayout) -> str:
    """Return the domain XML for libvirt. Raises HypervisorError for text that XML cannot hold."""
    spec = definition.spec
    assert len(layout.disk_paths) == len(spec.disks), "a path for each disk"
    assert len(layout.bridges) == len(definition.ports), "a bridge for each NIC"
    try:
        return etree.tostring(_domain(definition, layout), encoding="unicode")
    except ValueError as error:
        raise HypervisorError(
            f"VM {definition.vm_id!r} has characters that are invalid in XML: {error}"
        ) from error


def metadata_attributes(definition: DomainDefinition) -> dict[str, str]:
    """Return the attributes of NovaCron's metadata element."""
    return {
        "id": definition.vm_id,
        "generation": str(definition.generation),
        "tenant": definition.tenant,
        "uuid": definition.uuid,
    }


def size_attributes(vcpus: int, memory_mib: int) -> dict[str, str]:
    return {_VCPUS: str(vcpus), _MEMORY_MIB: str(memory_mib)}


def read_metadata(xml: str) -> DomainMetadata | None:
    """Parse the metadata from a domain's XML, or from the element alone; None for a foreign domain.

    libvirt returns the element alone without its namespace. A domain with metadata that cannot be
    parsed counts as foreign too: NovaCron never acts on it.
    """
    root = parse_xml(xml)
    if root is None:
        return None
    bare = root.tag in (METADATA_TAG, "vm")
    element = root if bare else root.find(f"./metadata/{METADATA_TAG}")
    if element is None:
        return None
    vm_id, generation = element.get("id", ""), element.get("generation", "")
    # 18 digits hold every etcd revision; isdigit() alone accepts digits of other scripts.
    if not vm_id or not (generation.isascii() and generation.isdigit() and len(generation) <= 18):
        return None
    started = element.get(BEGUN) != NOT_BEGUN
    return DomainMetadata(
        vm_id, int(generation), started, element.get("uuid", ""), _size_in(element)
    )


def given_size(root: etree._Element) -> tuple[int, int] | None:
    """Return the vCPUs and MiB of memory that a domain was defined with; None if it does not tell,
    like those of agents before 0.5.
    """
    return _size_in(root.find(f"./metadata/{METADATA_TAG}"))


def _size_in(element: etree._Element | None) -> tuple[int, int] | None:
    sizes = () if element is None else (element.get(_VCPUS, ""), element.get(_MEMORY_MIB, ""))
    if not sizes or not all(size.isascii() and size.isdigit() for size in sizes):
        return None
    vcpus, memory_mib = (int(size[:18]) for size in sizes)
    return vcpus, memory_mib


def given_hugepages(metadata: str) -> tuple[int, int] | None:
    """Return the size of the huge pages that a VM's metadata names, and its memory, both in MiB."""
    element = parse_xml(metadata)
    if element is None:
        return None
    sizes = (element.get(_HUGEPAGES_MIB, ""), element.get(_MEMORY_MIB, ""))
    if not all(size.isascii() and size.isdigit() for size in sizes):
        return None
    size_mib, memory_mib = (int(size[:18]) for size in sizes)
    return size_mib, memory_mib


def disk_element(
    target: str, path: str, name: str, limits: IoLimits, *, remote: bool = False
) -> etree._Element:
    """Return a disk that a guest writes to, and sees as ``/dev/disk/by-id/virtio-NAME``.

    ``remote``: it is in a shared pool or reads from a vault. Errors there are mostly temporary, so
    they pause the guest instead of making its file systems read-only.
    """
    disk = etree.Element("disk", type="file", device="disk")
    # The format is explicit: libvirt must never guess it from data that a guest wrote.
    driver = etree.SubElement(disk, "driver", name="qemu", type="qcow2", discard="unmap")
    if remote:
        driver.set("error_policy", "stop")
        driver.set("rerror_policy", "stop")
    etree.SubElement(disk, "source", file=path)
    etree.SubElement(disk, "target", dev=target, bus="virtio")
    _text(disk, "serial", name[:SERIAL_LENGTH_MAX])
    if limits != IoLimits():
        throttle = etree.SubElement(disk, "iotune")
        if limits.mib_per_s:
            _text(throttle, "total_bytes_sec", str(limits.mib_per_s * MIB))
        if limits.iops:
            _text(throttle, "total_iops_sec", str(limits.iops))
    return disk


def set_cache_mode(disk: etree._Element, *, direct: bool) -> None:
    """Give a disk direct I/O, or the node's page cache.

    Its requests stay with QEMU's worker threads. Native AIO blocks in the thread that submits them,
    so the guest would stand still while the target of a disk move hangs. Nor does a disk get an I/O
    thread: QEMU 7.2 then crashes in backups, and 10.0 when the guest is paused during a block job.
    """
    for driver in disk.iterfind("driver"):
        if direct:
            driver.set("cache", "none")
        elif driver.get("cache") == "none":
            del driver.attrib["cache"]


def cdrom_element(drive: int, path: str | None) -> etree._Element:
    """Return a CD drive, with a file in it or empty."""
    disk = etree.Element("disk", type="file", device="cdrom")
    etree.SubElement(disk, "driver", name="qemu", type="raw")
    if path is not None:
        etree.SubElement(disk, "source", file=path)
    # Every installer has a driver for the chipset's SATA controller.
    etree.SubElement(disk, "target", dev=f"sd{chr(ord('a') + drive)}", bus="sata")
    etree.SubElement(disk, "readonly")
    return disk


def has_free_port(xml: str) -> bool:
    """Return whether a running domain has a free PCIe port for another disk."""
    root = parse_xml(xml)
    return root is not None and bool(free_ports(root))


def parse_xml(xml: str) -> etree._Element | None:
    if len(xml) > _XML_BYTES_MAX:
        return None
    parser = etree.XMLParser(
        resolve_entities=False, no_network=True, huge_tree=False, load_dtd=False
    )
    try:
        return etree.fromstring(xml.encode("utf-8", "replace"), parser)
    except (etree.XMLSyntaxError, ValueError):
        return None


def _domain(definition: DomainDefinition, layout: DomainLayout) -> etree._Element:
    spec = definition.spec
    root = etree.Element("domain", type=layout.domain_type)
    _text(root, "name", definition.name)
    _text(root, "uuid", definition.uuid)
    if definition.generation_id:
        _text(root, "genid", definition.generation_id)
    _text(root, "title", definition.title)
    metadata = etree.SubElement(root, "metadata")
    etree.SubElement(
        metadata,
        METADATA_TAG,
        {
            **metadata_attributes(definition),
            **size_attributes(spec.vcpus, spec.memory_mib),
            **({_HUGEPAGES_MIB: str(spec.hugepages_mib)} if spec.hugepages_mib else {}),
        },
        nsmap={METADATA_PREFIX: METADATA_NAMESPACE},
    )
    _text(root, "memory", str(spec.memory_mib), unit="MiB")
    if spec.hugepages_mib:
        pages = etree.SubElement(etree.SubElement(root, "memoryBacking"), "hugepages")
        etree.SubElement(pages, "page", size=str(spec.hugepages_mib), unit="MiB")
    current = {"current": str(spec.vcpus)} if spec.vcpu_slots > spec.vcpus else {}
    _text(root, "vcpu", str(spec.vcpu_slots), placement="static", **current)
    _boot(root, definition, layout)
    features = etree.SubElement(root, "features")
    etree.SubElement(features, "acpi")
    etree.SubElement(features, "apic")
    if spec.boot.secure_boot:
        etree.SubElement(features, "smm", state="on")
    cpu = _cpu(root, layout.cpu_model)
    add_topology(cpu, spec)
    add_memory_slots(root, cpu, spec)
    add_clock(root, features, spec, kvm=layout.domain_type == KVM)
    _text(root, "on_poweroff", "destroy")
    _text(root, "on_reboot", "restart")
    _text(root, "on_crash", "destroy")
    # A sleeping VM does not answer, and there is no keyboard to wake it.
    sleep = etree.SubElement(root, "pm")
    for kind in ("suspend-to-mem", "suspend-to-disk"):
        etree.SubElement(sleep, kind, enabled="no")
    _devices(root, definition, layout)
    if layout.usb_devices:
        from agent.libvirt.xml.usb import add_usb_devices

        # After the PCIe ports are counted, since they need none.
        add_usb_devices(root.findall("devices")[0], layout.usb_devices)
    add_cpu_limit(root, spec.cpu_limit)
    set_mergeable(root, mergeable=definition.share_memory)
    add_free_page_reporting(root)
    return root


def _cpu(root: etree._Element, model: str) -> etree._Element:
    """Add a CPU by name: a model of libvirt's, a level, or ``PASSTHROUGH`` for the node's
    own CPU.
    """
    if model == PASSTHROUGH:
        return etree.SubElement(root, "cpu", mode="host-passthrough", migratable="on")
    cpu = etree.SubElement(root, "cpu", mode="custom", match="exact")
    _text(cpu, "model", QEMU64 if model in LEVELS else model, fallback="forbid")
    for feature in LEVELS.get(model, ()):
        etree.SubElement(cpu, "feature", policy="require", name=feature)
    for feature in _NESTED_VIRTUALIZATION:
        etree.SubElement(cpu, "feature", policy="disable", name=feature)
    return cpu


def _boot(root: etree._Element, definition: DomainDefinition, layout: DomainLayout) -> None:
    boot = etree.SubElement(root, "os")
    if definition.spec.boot.firmware is Firmware.UEFI:
        # libvirt chooses the firmware image, and stores the guest's UEFI variables beside its
        # definition.
        boot.set("firmware", "efi")
        # By default libvirt chooses Secure Boot, which starts no unsigned loader, and under a
        # nested KVM nothing at all.
        features = etree.SubElement(boot, "firmware")
        if definition.spec.boot.secure_boot:
            etree.SubElement(features, "feature", enabled="yes", name="secure-boot")
            etree.SubElement(features, "feature", enabled="yes", name="enrolled-keys")
        else:
            etree.SubElement(features, "feature", enabled="no", name="secure-boot")
    _text(boot, "type", "hvm", arch="x86_64", machine=layout.machine)
    if layout.kernel_path is not None:
        _text(boot, "kernel", layout.kernel_path)
    if layout.initrd_path is not None:
        _text(boot, "initrd", layout.initrd_path)
    if definition.spec.boot.cmdline:
        _text(boot, "cmdline", definition.spec.boot.cmdline)
    if layout.cdrom_paths and not has_boot_order(definition.spec):
        # An empty disk does not boot: then the firmware tries the CD.
        for device in ("hd", "cdrom"):
            etree.SubElement(boot, "boot", dev=device)


def _devices(root: etree._Element, definition: DomainDefinition, layout: DomainLayout) -> None:
    devices, spec = etree.SubElement(root, "devices"), definition.spec
    # Windows has no driver for virtio's tablet. Without "none", libvirt adds USB for every guest.
    has_usb = spec.display and spec.hardware.windows
    etree.SubElement(devices, "controller", type="usb", model="qemu-xhci" if has_usb else "none")
    etree.SubElement(devices, "controller", type="pci", model="pcie-root")
    disks = []
    for index, (path, disk) in enumerate(zip(layout.disk_paths, spec.disks, strict=True)):
        remote = disk.name in definition.disks.lazy or disk.pool in layout.shared_pools
        disks.append(disk_element(disk_target(index), path, disk.name, disk.limits, remote=remote))
    for element, source in zip(disks, layout.disk_sources, strict=False):
        source.apply(element)
    devices.extend(disks)
    connect_disks(devices, disks, spec)
    for element, is_direct in zip(disks, layout.direct_disks, strict=False):
        set_cache_mode(element, direct=is_direct)
    drives = [cdrom_element(drive, path) for drive, path in enumerate(layout.cdrom_paths)]
    devices.extend(drives)
    if layout.seed_path is not None:
        _seed(devices, layout.seed_path)
    nics = [nic_element(definition, index, bridge) for index, bridge in enumerate(layout.bridges)]
    devices.extend(nics)
    if has_boot_order(spec):
        add_boot_order(spec, disks, drives, nics)
    if spec.hardware.tpm:
        add_tpm(devices)
    for address in layout.devices:
        _pci_device(devices, address)
    serial = etree.SubElement(devices, "serial", type="pty")
    if layout.console_log_path:
        etree.SubElement(serial, "log", file=layout.console_log_path, append="on")
    etree.SubElement(serial, "target", port="0")
    console = etree.SubElement(devices, "console", type="pty")
    etree.SubElement(console, "target", type="serial", port="0")
    if spec.display:
        _screen(devices, "usb" if has_usb else "virtio")
    channel = _JOB_CHANNEL if definition.is_job else GUEST_AGENT_CHANNEL
    agent = etree.SubElement(devices, "channel", type="unix")
    etree.SubElement(agent, "target", type="virtio", name=channel)
    balloon = etree.SubElement(devices, "memballoon", model="virtio")
    etree.SubElement(balloon, "stats", period=str(_GUEST_STATS_PERIOD_S))
    rng = etree.SubElement(devices, "rng", model="virtio")
    _text(rng, "backend", "/dev/urandom", model="random")
    watchdog = spec.guest.watchdog
    if watchdog is not None and watchdog is not Watchdog.UNKNOWN:
        etree.SubElement(devices, "watchdog", model="i6300esb", action=watchdog.value)
    # libvirt learns of a guest kernel's panic through this device only; without it, a crashed guest
    # looks like a running one.
    etree.SubElement(devices, "panic", model="isa")
    slotted = [(nic, each.slot) for nic, each in zip(nics, spec.nics, strict=True) if each.slot]
    plain = [nic for nic, each in zip(nics, spec.nics, strict=True) if not each.slot]
    added = keep_places(devices, plain, definition.nic_places, nic_model(spec))
    count = _ports_needed(devices, [*added, *(nic for nic, _ in slotted)]) + spec.hot_plug_ports
    add_ports(root, devices, count, slotted, definition.nic_places.ports.values())


def _ports_needed(devices: etree._Element, placed: list[etree._Element]) -> int:
    """Count the devices that libvirt gives a PCIe port; ``placed`` NICs have their own places."""
    found = (element for path in _BEHIND_PORTS for element in devices.iterfind(path))
    return sum(element.getparent() not in placed for element in found)


def _screen(devices: etree._Element, tablet_bus: str) -> None:
    """Add a screen that is only reachable through libvirt; QEMU itself does not listen.

    Every firmware, installer and system supports a standard VGA. A tablet reports absolute
    positions; a mouse only reports movements.
    """
    etree.SubElement(devices, "input", type="tablet", bus=tablet_bus)
    graphics = etree.SubElement(devices, "graphics", type="vnc")
    etree.SubElement(graphics, "listen", type="none")
    etree.SubElement(etree.SubElement(devices, "video"), "model", type="vga", vram="16384")


def _seed(devices: etree._Element, path: str) -> None:
    """Add the cloud-init data as a disk, since cloud kernels have no CD-ROM driver."""
    disk = etree.SubElement(devices, "disk", type="file", device="disk")
    etree.SubElement(disk, "driver", name="qemu", type="raw")
    etree.SubElement(disk, "source", file=path)
    etree.SubElement(disk, "target", dev=SEED_TARGET, bus="virtio")
    etree.SubElement(disk, "readonly")


def nic_element(definition: DomainDefinition, index: int, bridge: str) -> etree._Element:
    """Return one of a definition's NICs, without its address."""
    spec, port, nic = definition.spec, definition.ports[index], definition.spec.nics[index]
    interface = etree.Element("interface", type="bridge")
    etree.SubElement(interface, "mac", address=port.mac)
    etree.SubElement(interface, "source", bridge=bridge)
    if port.vlan is not None:
        etree.SubElement(etree.SubElement(interface, "vlan"), "tag", id=str(port.vlan))
    if port.trunk is not None:
        # Without the attribute, a single tag would be removed from the frames. No tag is native,
        # so the bridge drops untagged frames.
        trunk = etree.SubElement(interface, "vlan", trunk="yes")
        for tag in sorted(tags_of(port.trunk)):
            etree.SubElement(trunk, "tag", id=str(tag))
    etree.SubElement(interface, "model", type=nic_model(spec))
    if nic_model(spec) == "virtio" and spec.vcpus > 1:
        etree.SubElement(interface, "driver", queues=str(min(spec.vcpus, _NIC_QUEUES_MAX)))
    add_nic_limit(interface, nic.mbit_per_s)
    if nic.link == "down":
        etree.SubElement(interface, "link", state="down")
    if port.ovn is None:
        set_filter(interface, definition, port)
        return interface
    # libvirt refuses filters on a port of Open vSwitch; OVN guards the NIC instead.
    switched = etree.SubElement(interface, "virtualport", type="openvswitch")
    etree.SubElement(switched, "parameters", interfaceid=port.ovn.port)
    etree.SubElement(interface, "target", dev=ovn_tap(port.ovn))
    etree.SubElement(interface, "mtu", size=str(port.ovn.mtu))
    return interface


def _pci_device(devices: etree._Element, address: str) -> None:
    """Add a PCI device of the node, such as 0000:3b:00.0.

    Managed: libvirt takes it from the node's driver for as long as the guest runs.
    """
    device = etree.SubElement(devices, "hostdev", mode="subsystem", type="pci", managed="yes")
    domain, bus, rest = address.split(":")
    slot, function = rest.split(".")
    parts = {"domain": domain, "bus": bus, "slot": slot, "function": function}
    etree.SubElement(
        etree.SubElement(device, "source"),
        "address",
        {name: f"0x{number}" for name, number in parts.items()},
    )


def _text(parent: etree._Element, tag: str, text: str, **attributes: str) -> None:
    etree.SubElement(parent, tag, attributes).text = text
