"""Reads the node's facts from libvirt: capacity, CPU, NUMA, networks, artefacts, versions.

Every function blocks and runs in a thread of the driver. Nothing is changed, and values that
libvirt does not report are left empty instead of guessed.
"""

from __future__ import annotations

import hashlib
import logging
import os
import re
from collections.abc import Iterator
from pathlib import Path

import libvirt
from lxml import etree
from msgspec import Struct
from msgspec.structs import replace

from agent.enrolment.identity_files import QEMU_TLS_FILES
from agent.hugepages import read_hugepages
from agent.hypervisor.network_names import NAT_BRIDGE
from agent.hypervisor.port import HypervisorFacts
from agent.libvirt.domains.lifecycle import hugepages_of_guests
from agent.libvirt.node.devices import NodeDevices
from agent.libvirt.node.ksm import uses_ksm
from agent.libvirt.node.limit_support import LimitSupport
from agent.libvirt.node.networks import read_bridges
from agent.libvirt.node.subnets import read_subnets
from agent.libvirt.settings import LibvirtSettings
from agent.libvirt.xml.migration import node_cpu_xml
from shared.parts.cpu_models import EMULATED_LEVELS, levels_of
from shared.parts.inventory import CpuFacts, HugePageFacts, NumaCell, PoolFacts
from shared.parts.spec_parts import Firmware
from shared.parts.virtualization import KVM, KvmFinding
from shared.runtime.local_addresses import local_ipv4_addresses, local_ipv6_addresses
from shared.text.units import MIB

log = logging.getLogger("agent.libvirt.facts")

ARCHITECTURE = "x86_64"

# The pattern of shared.model.Name, which names artefacts in a VM's spec.
_ARTEFACT = re.compile(r"[a-z0-9]([a-z0-9.-]{0,61}[a-z0-9])?")
_KIB = {"b": 1 / 1024, "bytes": 1 / 1024, "KiB": 1, "MiB": 1024, "GiB": 1024 * 1024}
# libvirt lists this backend only if it finds swtpm and its tools.
_EMULATED_TPM = "./devices/tpm/enum[@name='backendModel']/value[.='emulator']"
_SECURE_LOADER = "./os/loader/enum[@name='secure']/value[.='yes']"


class _Machine(Struct, frozen=True, kw_only=True):
    """The facts that libvirt describes at length, and that hardly ever change."""

    cpu: CpuFacts
    numa: tuple[NumaCell, ...]
    machine_types: tuple[str, ...]
    firmwares: tuple[Firmware, ...]
    tpm: bool
    secure_boot: bool


class FactsReader:
    """Reads the facts; works out those from libvirt's long descriptions only when these change."""

    def __init__(self, settings: LibvirtSettings) -> None:
        self._settings = settings
        self._known: tuple[bytes, _Machine] | None = None
        self._addresses: list[tuple[str, ...]] = [(), ()]
        self._limits = LimitSupport(settings.cgroup_dir, settings.kernel_configs)

    def read(
        self,
        connection: libvirt.virConnect,
        kvm: KvmFinding,
        pools: tuple[PoolFacts, ...],
        devices: NodeDevices,
    ) -> HypervisorFacts:
        """Return the node's facts; ``kvm`` is the result of the probe."""
        settings = self._settings
        _, machine_mib, machine_cpus, *_ = connection.getInfo()
        hugepages = tuple(hugepages_for_vms(connection, settings.hugepages_dir))
        machine_mib -= sum(pages.total * pages.size_mib for pages in hugepages)
        cpus = machine_cpus if settings.cpus is None else settings.cpus
        memory_mib = machine_mib if settings.memory_mib is None else settings.memory_mib
        libvirt_version, qemu_version = connection.getLibVersion(), connection.getVersion()
        machine = self._machine(connection, kvm.virtualization, (libvirt_version, qemu_version))
        addresses, ipv6_addresses = self._read_addresses()
        return HypervisorFacts(
            cpus=cpus,
            memory_mib=memory_mib,
            spare_cpus=max(0, machine_cpus - cpus),
            spare_memory_mib=max(0, machine_mib - memory_mib),
            cpu=machine.cpu,
            numa=machine.numa,
            pools=pools,
            networks=existing_networks(settings),
            bridges=tuple(read_bridges(connection, settings)),
            subnets=read_subnets(connection, settings),
            artefacts=read_artefacts(settings),
            machine_types=machine.machine_types,
            machine_type=settings.machine,
            virtualization=kvm.virtualization,
            kvm=kvm,
            libvirt_version=_version(libvirt_version),
            qemu_version=_version(qemu_version),
            migration_tls=has_qemu_tls(settings),
            firmwares=machine.firmwares,
            tpm=machine.tpm,
            secure_boot=machine.secure_boot,
            devices=devices.facts(connection),
            hugepages=hugepages,
            addresses=addresses,
            ipv6_addresses=ipv6_addresses,
            limits_cpu=self._limits.limits_cpu(connection),
            limits_nics=self._limits.limits_nics(),
            ksm=uses_ksm(settings.ksm_dir),
        )

    def _read_addresses(self) -> list[tuple[str, ...]]:
        """Return the machine's IPv4 and IPv6 addresses, or the last known ones.

        The bridges of NAT networks are left out, since they come and go with VMs.
        """
        for family, read in enumerate((local_ipv4_addresses, local_ipv6_addresses)):
            try:
                self._addresses[family] = read((NAT_BRIDGE,))
            except OSError as error:
                log.warning("some of the node's addresses cannot be read: %s", error)
        return self._addresses

    def _machine(
        self, connection: libvirt.virConnect, virtualization: str, versions: tuple[int, int]
    ) -> _Machine:
        host = connection.getCapabilities()
        kind = (ARCHITECTURE, self._settings.machine, virtualization)
        try:
            guests = connection.getDomainCapabilities(None, *kind)
        except libvirt.libvirtError:
            # QEMU here lacks the configured machine type: no guest can be defined.
            guests = ""
        source = hashlib.sha256(f"{kind} {versions} {host} {guests}".encode()).digest()
        known = self._known
        if known is not None and known[0] == source:
            return known[1]
        root = etree.fromstring(host)
        machine = _Machine(
            cpu=_cpu(connection, root, guests, kind),
            numa=_numa(root),
            machine_types=_machine_types(root),
            firmwares=_firmwares(guests),
            tpm=_supports(guests, _EMULATED_TPM),
            secure_boot=_supports(guests, _SECURE_LOADER),
        )
        self._known = source, machine
        return machine


def hugepages_for_vms(connection: libvirt.virConnect, directory: Path) -> Iterator[HugePageFacts]:
    """Yield the node's huge pages without those that other programs, or domains of others, use.

    Those count as ordinary memory, like the memory of these domains.
    """
    if not any(read_hugepages(directory)):
        return
    # Read first: libvirt lists a guest before it takes pages, and until it has given them back.
    guests = tuple(hugepages_of_guests(connection))
    for pages in read_hugepages(directory):
        size_mib = pages.size_mib
        ours = sum(memory_mib // size_mib for size, memory_mib in guests if size == size_mib)
        others = max(0, pages.total - pages.free - ours)
        yield replace(pages, total=pages.total - others)


def existing_networks(settings: LibvirtSettings) -> tuple[str, ...]:
    """Return the names of the configured networks whose bridge exists, sorted."""
    return tuple(
        sorted(
            name
            for name, bridge in settings.networks.items()
            if (settings.network_dir / bridge / "bridge").is_dir()
        )
    )


def has_qemu_tls(settings: LibvirtSettings) -> bool:
    """Return whether QEMU's TLS files for migration exist on this node; the agent reads no key.

    A directory that the agent may not read counts as missing, and is logged, since the cause would
    be hard to find otherwise.
    """
    try:
        return all((settings.qemu_tls_dir / name).exists() for name in QEMU_TLS_FILES)
    except PermissionError:
        log.warning(
            "%s: the agent cannot read this directory, so VMs cannot migrate; it needs mode 0755, "
            "while only QEMU may read the keys in it",
            settings.qemu_tls_dir,
        )
        return False


def kvm_is_offered(connection: libvirt.virConnect) -> bool:
    """Return whether libvirt accepts KVM guests, which does not prove that they boot."""
    capabilities = etree.fromstring(connection.getCapabilities())
    return (
        capabilities.find(f"./guest/arch[@name='{ARCHITECTURE}']/domain[@type='kvm']") is not None
    )


def _cpu(
    connection: libvirt.virConnect,
    capabilities: etree._Element,
    guests_xml: str,
    kind: tuple[str, str, str],
) -> CpuFacts:
    topology = capabilities.find("./host/cpu/topology")
    counts: dict[str, str] = {}
    if topology is not None:
        counts.update({str(key): str(value) for key, value in topology.items()})
    return CpuFacts(
        model=capabilities.findtext("./host/cpu/model") or "",
        vendor=capabilities.findtext("./host/cpu/vendor") or "",
        flags=_cpu_flags(connection, capabilities),
        sockets=int(counts.get("sockets", 1)),
        cores=int(counts.get("cores", 1)),
        threads=int(counts.get("threads", 1)),
        models=_usable_models(connection, guests_xml, kind),
    )


def _cpu_flags(connection: libvirt.virConnect, capabilities: etree._Element) -> tuple[str, ...]:
    """Return all features of the machine's CPU, including those that its model implies."""
    cpu = capabilities.find("./host/cpu")
    if cpu is None:
        return ()
    try:
        expanded = connection.baselineCPU(
            [etree.tostring(cpu, encoding="unicode")],
            libvirt.VIR_CONNECT_BASELINE_CPU_EXPAND_FEATURES,
        )
    except libvirt.libvirtError:
        # This libvirt has no model for the CPU, so only the features that it lists by name are
        # known.
        expanded = etree.tostring(cpu, encoding="unicode")
    features = etree.fromstring(expanded).findall("./feature")
    return tuple(
        sorted({f.get("name", "") for f in features if f.get("policy") != "disable"} - {""})
    )


def _usable_models(
    connection: libvirt.virConnect, guests_xml: str, kind: tuple[str, str, str]
) -> tuple[str, ...]:
    """Return the names of the CPU models that guests can use here: libvirt's, and NovaCron's
    levels.
    """
    if not guests_xml:
        return ()
    models = etree.fromstring(guests_xml).findall("./cpu/mode[@name='custom']/model[@usable='yes']")
    levels = set(levels_of(_guest_features(connection, guests_xml, kind)))
    if kind[-1] != KVM:
        levels &= EMULATED_LEVELS
    return tuple(sorted({*(model.text for model in models if model.text), *levels}))


def _guest_features(
    connection: libvirt.virConnect, capabilities_xml: str, kind: tuple[str, str, str]
) -> set[str]:
    """Return all features that a guest's CPU can have here, including those that a model
    implies.
    """
    cpu = node_cpu_xml(capabilities_xml)
    if not cpu:
        return set()
    try:
        expanded = connection.baselineHypervisorCPU(
            None, *kind, [cpu], libvirt.VIR_CONNECT_BASELINE_CPU_EXPAND_FEATURES
        )
    except libvirt.libvirtError as error:
        log.warning(
            "libvirt cannot list the features of guests' CPUs, so guests get qemu64: %s", error
        )
        return set()
    found = etree.fromstring(expanded).findall("./feature")
    return {str(each.get("name")) for each in found if each.get("policy") != "disable"}


def _supports(guests_xml: str, path: str) -> bool:
    return bool(guests_xml) and etree.fromstring(guests_xml).find(path) is not None


def _firmwares(guests_xml: str) -> tuple[Firmware, ...]:
    if not guests_xml:
        return ()
    efi = etree.fromstring(guests_xml).find("./os/enum[@name='firmware']/value[.='efi']")
    return (Firmware.BIOS,) if efi is None else (Firmware.BIOS, Firmware.UEFI)


def _numa(capabilities: etree._Element) -> tuple[NumaCell, ...]:
    cells = []
    for cell in capabilities.findall("./host/topology/cells/cell"):
        memory = cell.find("memory")
        cpus = sorted(int(cpu.get("id", 0)) for cpu in cell.findall("./cpus/cpu"))
        cells.append(
            NumaCell(
                id=int(cell.get("id", 0)),
                memory_mib=0 if memory is None else _mib(memory),
                cpus=tuple(cpus),
            )
        )
    return tuple(cells)


def _mib(memory: etree._Element) -> int:
    return int(int(memory.text or 0) * _KIB.get(memory.get("unit", "KiB"), 1) * 1024 // MIB)


def read_artefacts(settings: LibvirtSettings) -> tuple[str, ...]:
    """Return the names of the node's kernels and initrds, sorted."""
    if not settings.artefact_dir.is_dir():
        return ()
    with os.scandir(settings.artefact_dir) as entries:
        return tuple(sorted(e.name for e in entries if _ARTEFACT.fullmatch(e.name) and e.is_file()))


def _machine_types(capabilities: etree._Element) -> tuple[str, ...]:
    """Return the canonical machine types, because an alias changes its meaning with an upgrade."""
    machines = capabilities.findall(f"./guest/arch[@name='{ARCHITECTURE}']/machine")
    return tuple(sorted({m.text for m in machines if m.text and m.get("canonical") is None}))


def _version(number: int) -> str:
    return f"{number // 1_000_000}.{number // 1000 % 1000}.{number % 1000}"
