"""Defines what a node reports about itself: CPUs, memory, pools, networks, versions."""

from __future__ import annotations

from msgspec import Struct

from shared.parts.attachments import BridgeFacts, UsedSubnet
from shared.parts.ovn import OvnFacts
from shared.parts.spec_parts import (
    Firmware,
)
from shared.parts.virtualization import KvmFinding


class CpuFacts(Struct, frozen=True, kw_only=True, gc=False):
    """``models`` are the named CPU models that guests may use here according to libvirt."""

    model: str
    vendor: str = ""
    flags: tuple[str, ...] = ()
    sockets: int = 1
    cores: int = 1
    threads: int = 1
    models: tuple[str, ...] = ()


class NumaCell(Struct, frozen=True, kw_only=True, gc=False):
    id: int
    memory_mib: int
    cpus: tuple[int, ...]


class PoolFacts(Struct, frozen=True, kw_only=True, gc=False):
    """``shared``: the other nodes' pools of this name hold the same files.

    ``disks`` are the physical disks below the pool, if known. ``unavailable``: the node cannot
    reach the pool's disks. ``mounted``: the pool is not on the node's root file system.
    ``marker_id`` and ``marker_pool`` are from the marker that the node finds in the shared pool
    ``pool_id``, until its record has one. ``servers`` are the IPv4 addresses from which the node
    has mounted the pool, or those of Ceph's monitors and OSDs. ``reclaimable_gib`` is used by
    deleted VMs, and is freed on demand; ``wanted_gib`` is the free space that a copy waits for.
    Local pools of a node with the same ``filesystem`` share their free space; it is reported only
    while the node has deleted VMs.
    """

    name: str
    capacity_gib: float
    free_gib: float
    shared: bool = False
    disks: tuple[str, ...] | None = None
    unavailable: bool = False
    mounted: bool = False
    pool_id: str = ""
    marker_id: str = ""
    marker_pool: str = ""
    servers: tuple[str, ...] = ()
    reclaimable_gib: float = 0.0
    wanted_gib: float = 0.0
    filesystem: str = ""

    @property
    def usable_gib(self) -> float:
        """The free space once the deleted VMs are purged."""
        if self.unavailable or not self.reclaimable_gib:
            return self.free_gib
        return min(self.capacity_gib, self.free_gib + self.reclaimable_gib)


class DeviceFacts(Struct, frozen=True, kw_only=True, gc=False):
    """``count``: the devices of this name that VMs can use, whether in use or not.

    ``faults`` explain why each remaining device is unusable.
    """

    name: str
    count: int
    faults: tuple[str, ...] = ()


class HugePageFacts(Struct, frozen=True, kw_only=True, gc=False):
    """Huge pages of one size. ``total`` are those that VMs can have: all but those that other
    programs use.
    """

    size_mib: int
    total: int
    free: int


class VersionFacts(Struct, frozen=True, kw_only=True, gc=False):
    agent: str
    libvirt: str
    qemu: str
    kernel: str


class MigrationFacts(Struct, frozen=True, kw_only=True, gc=False):
    """The addresses for migrations to a node: ``address`` for memory, ``relay`` for libvirt's
    messages.

    ``tls``: its QEMU has the certificates that encrypt migrations. ``over_images``: its agent can
    use its copies of images as backing files for incoming VMs. ``network_address`` and
    ``network_relay`` are in the migration network; empty if the node has none.
    """

    address: str
    relay: str
    tls: bool
    over_images: bool = False
    network_address: str = ""
    network_relay: str = ""


class ForeignLoad(Struct, frozen=True, kw_only=True, gc=False):
    """The resources that a running foreign domain takes from its node."""

    name: str
    vcpus: int
    memory_mib: int


class Inventory(Struct, frozen=True, kw_only=True, gc=False):
    """The resources of a node. ``virtualization`` is ``kvm`` only if a guest has booted under it;
    ``kvm`` has the reason, and is None from agents before 0.5.

    ``cpus`` and ``memory_mib`` are available to VMs (the configuration may override the machine),
    ``spare_…`` are what the machine has beyond that. ``memory_mib`` leaves out ``hugepages``.
    ``networks`` are those that the node's configuration names, ``bridges`` all that it has.
    ``foreign_loads`` are the parts that foreign domains take, by name. ``subnets`` are used on the
    node by anything other than NovaCron's networks. ``metrics`` is where Prometheus reaches the
    agent's metrics, as ``address:port``; empty if only the node itself does. ``pool_faults``
    explain why pools cannot be used now: ``pools`` then lacks them, or has them without free space.
    ``releases``: its agent can release VMs that NovaCron has created, and ``merges``: it can merge
    other tools' overlay files. ``ovn`` is set if it can carry overlay networks. ``tpm``: it has
    swtpm. ``secure_boot``: it has UEFI firmware with Secure Boot. ``addresses`` are the machine's
    own IPv4 addresses, which routers close to tenants. ``filters_bridges``: security groups work on
    its bridges. ``manages_pools``: its agent accepts pools from the control plane, with directories
    below ``pool_roots``; shared directories only with ``disk_leases``. ``configured_pools`` has the
    directory of each pool in its own configuration, usable or not. ``stalled_pools`` are those in
    which guests wait for their I/O, each ``unresponsive`` or ``full``. ``limits_cpu`` and
    ``limits_nics``: it can enforce these limits of VMs. ``ksm``: KSM runs, or has merged pages.
    ``copies_directly``: it has ``novacron-files.socket``. ``machine_type`` is that of new guests.
    ``has_watchdog``: ``novacron-watchdog`` is installed. ``needs_reboot``: an update of its
    packages asks for a reboot. ``ipv6_addresses`` are the machine's own, except link-local and
    temporary ones. ``unread_logs``: the last ended guests whose logs could not be read, and why.
    """

    cpus: int
    memory_mib: int
    cpu: CpuFacts
    numa: tuple[NumaCell, ...] = ()
    pools: tuple[PoolFacts, ...] = ()
    networks: tuple[str, ...] = ()
    bridges: tuple[BridgeFacts, ...] = ()
    artefacts: tuple[str, ...] = ()
    machine_types: tuple[str, ...] = ()
    firmwares: tuple[Firmware, ...] = ()
    virtualization: str = "qemu"
    kvm: KvmFinding | None = None
    versions: VersionFacts
    migration: MigrationFacts | None = None
    foreign_loads: tuple[ForeignLoad, ...] = ()
    subnets: tuple[UsedSubnet, ...] = ()
    spare_cpus: int = 0
    spare_memory_mib: int = 0
    devices: tuple[DeviceFacts, ...] = ()
    hugepages: tuple[HugePageFacts, ...] = ()
    metrics: str = ""
    pool_faults: dict[str, str] = {}
    releases: bool = False
    merges: bool = False
    ovn: OvnFacts | None = None
    tpm: bool = False
    secure_boot: bool = False
    addresses: tuple[str, ...] = ()
    filters_bridges: bool = False
    manages_pools: bool = False
    pool_roots: tuple[str, ...] = ()
    configured_pools: dict[str, str] = {}
    disk_leases: bool = False
    stalled_pools: dict[str, str] = {}
    limits_cpu: bool = False
    limits_nics: bool = False
    ksm: bool = False
    copies_directly: bool = False
    has_watchdog: bool = False
    machine_type: str = ""
    needs_reboot: bool = False
    ipv6_addresses: tuple[str, ...] = ()
    unread_logs: str = ""
