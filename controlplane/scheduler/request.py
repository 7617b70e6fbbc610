"""Converts a VM's record into a placement request, and into its load on a node.

It defines the rules for the figures (memory overhead, group membership). Pure: no I/O, no clock, no
logging.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from msgspec import Struct
from msgspec.structs import asdict, replace

from controlplane.scheduler.busy_nodes import BusyNodes
from controlplane.scheduler.vm_mix import VmMix
from shared.derived.snapshot_memory import memory_gib
from shared.derived.vm_properties import (
    devices_by_name,
    filtered_nics,
    keeps_reservation,
    may_have_disks,
    ports_of,
)
from shared.model import Vm, VmSpec
from shared.parts.attachments import Port
from shared.parts.cluster.settings import LimitGroup
from shared.parts.inventory import CpuFacts
from shared.parts.node_rules import NodeRule
from shared.parts.placement_policies import POLICY_NAMES, PlacementPolicy, SpareNodes
from shared.parts.pools import DEFAULT_LIMITS, PoolLimits
from shared.parts.spec_parts import Firmware, GroupRule, PlacementSpec
from shared.parts.taints import Toleration
from shared.records.cluster import Cluster
from shared.records.pools import Pool
from shared.text.names import Labels

# A tenant and its group. With a node label as well: those VMs of the group that keep all others out
# of their domain, the nodes with the same value of this label.
GroupKey = tuple[str, ...]
# Name of a bridge, whether it must support VLANs, and whether trunks.
BridgeNeed = tuple[str, bool, bool]
# Name and subnet of a network that nodes create themselves.
NatNeed = tuple[str, str]

# Memory of a VM's QEMU process besides the guest's. Fixed: QEMU 7.2 has 40 MiB resident before the
# guest's first instruction, and 7 more with a screen of 1280 by 800 that a user views (measured);
# I/O buffers come on top. UEFI: its images, and the data derived from them (19 MiB). Per vCPU: a
# thread with its stack and KVM's state. Share: each 4 KiB page has an 8-byte entry in QEMU's page
# table and another in KVM's, together 1/256 of the guest's memory.
OVERHEAD_FIXED_MIB = 56
OVERHEAD_UEFI_MIB = 20
OVERHEAD_PER_VCPU_MIB = 4
OVERHEAD_MEMORY_DIVISOR = 256


class SchedulerSettings(Struct, frozen=True, kw_only=True):
    """``novacron cluster settings`` overrides these, without a restart.

    ``cpu_overcommit``: vCPUs per CPU. ``memory_overcommit``: above 1, nodes must be able to swap or
    share pages, or guests are killed when memory runs out. ``memory_reserve_mib``: reserved on each
    node for the host system. ``policy``: the default, unless the VM or its tenant sets a policy.
    ``spare_nodes``: whether new VMs must leave failover capacity for any one node (N+1).
    """

    # Idle guests share well, and 4 leaves a busy one a quarter.
    cpu_overcommit: float = 4.0
    memory_overcommit: float = 1.0
    memory_reserve_mib: int = 512
    policy: PlacementPolicy = PlacementPolicy.SPREAD
    spare_nodes: SpareNodes = SpareNodes.OFF

    def __post_init__(self) -> None:
        if self.policy is PlacementPolicy.UNKNOWN:
            raise ValueError(f"the policy must be one of {', '.join(POLICY_NAMES)}")
        if self.spare_nodes is SpareNodes.UNKNOWN:
            raise ValueError("spare_nodes must be off, warn or refuse")

    def on(self, labels: Labels) -> SchedulerSettings:
        """Return the settings for a node with these labels."""
        return self

    def pool_limits(self, name: str) -> PoolLimits:
        return DEFAULT_LIMITS


class GroupedSettings(SchedulerSettings, frozen=True, kw_only=True):
    """Settings with other limits on some nodes or pools; a node's first matching group counts."""

    groups: tuple[LimitGroup, ...]
    pools: dict[str, PoolLimits] = {}

    def pool_limits(self, name: str) -> PoolLimits:
        return self.pools.get(name, DEFAULT_LIMITS)

    def on(self, labels: Labels) -> SchedulerSettings:
        for group in self.groups:
            if group.node_labels.items() <= labels.items():
                return replace(self, **group.limits)
        return self


def scheduler_settings(
    cluster: Cluster | None, file: SchedulerSettings, pools: Iterable[Pool] = ()
) -> SchedulerSettings:
    """Return a replica's settings, overridden by the records of the cluster and its pools."""
    if cluster is None:
        return file
    set_ones = {name: v for name, v in asdict(cluster.scheduler).items() if v is not None}
    groups = set_ones.pop("groups")
    # A newer release may have set what this one does not know.
    unknown = (PlacementPolicy.UNKNOWN, SpareNodes.UNKNOWN)
    settings = replace(file, **{name: v for name, v in set_ones.items() if v not in unknown})
    limits = {pool.name: pool.limits for pool in pools if pool.limits != DEFAULT_LIMITS}
    if not (groups or limits):
        return settings
    return GroupedSettings(**asdict(settings), groups=groups, pools=limits)


class Move(Struct, frozen=True, kw_only=True):
    """The source of a live migration, and its requirements for the new node.

    ``cold``: no guest runs, so that the VM boots again and only its disks have to be reachable.
    ``able``: the source can take part. ``cpu`` is the guest's CPU model, ``node_cpu`` the source's
    own CPU. ``shared_gib`` is the space already allocated to its disks on shared storage, by pool.
    """

    source: str
    virtualization: str = ""
    qemu: str = ""
    tls: bool = False
    able: bool = True
    cold: bool = False
    cpu: str = ""
    node_cpu: CpuFacts | None = None
    shared_gib: dict[str, int] = {}

    @property
    def shared_pools(self) -> tuple[str, ...]:
        return tuple(sorted(self.shared_gib))


class RuleMask:
    """The nodes that the administrators' rules refuse to a VM, each with the first rule's message.

    Equal numbers mean equal masks: requests are compared by the number.
    """

    __slots__ = ("messages", "number")

    def __init__(self, number: int, messages: dict[str, str]) -> None:
        self.number, self.messages = number, messages


class PlacementRequest(Struct, frozen=True, kw_only=True, array_like=True):
    """One VM to place.

    ``disks_gib`` is the additional space by pool: none for existing disks. ``networks`` must be in
    a node's own configuration; ``bridges`` must exist on it for the others; ``nat_subnets`` are
    those that each node creates. ``ovn_mtu`` is the largest of its overlay networks, 0 without one.
    ``filters_bridges``: it has security groups outside overlay networks.
    ``bound_to`` is the id of the VM's node, the only one on which it can start, and ``disks_in``
    are the pools of its disks there. ``keeps_reservation``: its capacity there is still allocated,
    and it only restarts. ``from_copies``: ``bound_to`` has only its standby copies. ``left_behind``
    are nodes with a pending cleanup or old disks of the VM. ``devices`` are thousandths of one
    device, by name. ``hugepages_mib`` is the size of the pages that its memory consists of.
    ``policy`` is the VM's own or None; ``policies.policy_of`` says which counts. ``rules``: None if
    no rule refuses a node. ``mix`` and ``busy`` are for the policies that preserve capacity for
    typical VMs, or avoid busy nodes. ``source_pools`` are Ceph pools that the node must copy from.
    ``from_peer``: the node must copy its disks from another cluster. ``recovery_site`` is the
    cell that replicates the VM.

    Its encoding is the key of the planner's cache; without field names, that is faster.
    """

    vm_id: str
    tenant: str
    vcpus: int
    memory_mib: int
    uefi: bool = False
    tpm: bool = False
    secure_boot: bool = False
    cpu: str = ""
    artefacts: tuple[str, ...] = ()
    networks: tuple[str, ...] = ()
    bridges: tuple[BridgeNeed, ...] = ()
    nat_subnets: tuple[NatNeed, ...] = ()
    ovn_mtu: int = 0
    filters_bridges: bool = False
    has_cpu_limit: bool = False
    has_nic_limit: bool = False
    from_peer: bool = False
    recovery_site: str = ""
    disks_gib: dict[str, int] = {}
    node_labels: Labels = {}
    node_rules: tuple[NodeRule, ...] = ()
    tolerations: tuple[Toleration, ...] = ()
    affinity: tuple[GroupRule, ...] = ()
    anti_affinity: tuple[GroupRule, ...] = ()
    bound_to: str | None = None
    disks_in: tuple[str, ...] = ()
    source_pools: tuple[str, ...] = ()
    keeps_reservation: bool = False
    from_copies: bool = False
    left_behind: tuple[str, ...] = ()
    devices: dict[str, int] = {}
    policy: PlacementPolicy | None = None
    hugepages_mib: int = 0
    move: Move | None = None
    rules: RuleMask | None = None
    mix: VmMix | None = None
    busy: BusyNodes | None = None

    @property
    def resident_on(self) -> str | None:
        """The VM's own node, where taints, shares and placement rules do not prevent its start."""
        return None if self.from_copies else self.bound_to

    @property
    def memory_needed_mib(self) -> int:
        """The ordinary memory that the VM takes on its node."""
        return memory_needed_mib(
            self.memory_mib, self.vcpus, uefi=self.uefi, hugepages_mib=self.hugepages_mib
        )


# Adds the nodes that the administrators' rules refuse to a VM to its request.
Ruled = Callable[[Vm, PlacementRequest], PlacementRequest]


def unruled(_: Vm, request: PlacementRequest) -> PlacementRequest:
    return request


class Load(Struct, frozen=True, kw_only=True, gc=False):
    """Resources that one VM takes on one node.

    ``groups`` says for each group whether the VM hard-repels the others. ``memory_mib`` includes
    the overhead. ``devices`` are thousandths of one device, by name. ``hugepages`` are MiB of
    memory, by the size of its pages.
    """

    vcpus: int = 0
    memory_mib: int = 0
    disks_gib: dict[str, int] = {}
    groups: dict[GroupKey, bool] = {}
    devices: dict[str, int] = {}
    hugepages: dict[int, int] = {}


class ReservedCapacity(Struct, frozen=True):
    """Capacity reserved on a node for a waiting VM, while a rebalancing moves other VMs away."""

    vm: Vm
    node: str
    load: Load


def request_of(vm: Vm) -> PlacementRequest:
    """Return the request of ``vm``; a bound one requires its node, and no new disks."""
    spec = vm.spec
    bound_to = vm.status.node
    boot, status = spec.boot, vm.status
    networks, bridges, nat_subnets, ovn_mtu = _network_needs(ports_of(vm.id, spec, vm.ports))
    left_behind = [leftover.node for leftover in status.leftovers] if status.leftovers else []
    if status.salvaged:
        left_behind += [each.node for each in status.salvaged if each.node != bound_to]
    return PlacementRequest(
        vm_id=vm.id,
        tenant=vm.tenant,
        vcpus=spec.vcpus,
        memory_mib=spec.memory_mib,
        uefi=is_uefi(spec),
        tpm=spec.hardware.tpm,
        secure_boot=boot.secure_boot,
        cpu=spec.cpu or "",
        artefacts=tuple(filter(None, (boot.kernel, boot.initrd))),
        networks=networks,
        bridges=bridges,
        nat_subnets=nat_subnets,
        ovn_mtu=ovn_mtu,
        filters_bridges=bool(filtered_nics(vm)),
        has_cpu_limit=bool(spec.cpu_limit),
        has_nic_limit=any(nic.mbit_per_s for nic in spec.nics),
        from_peer=vm.transit is not None and vm.transit.arrival is not None,
        recovery_site="" if vm.replicated_to is None else vm.replicated_to.cell,
        disks_gib=disks_by_pool(vm) if bound_to is None else {},
        node_labels=spec.placement.node_labels,
        node_rules=spec.placement.node_rules,
        tolerations=spec.placement.tolerations,
        affinity=spec.placement.affinity,
        anti_affinity=spec.placement.anti_affinity,
        bound_to=bound_to,
        disks_in=() if bound_to is None or not may_have_disks(vm) else tuple(disks_by_pool(vm)),
        source_pools=() if status.backup is None else status.backup.source_pools,
        keeps_reservation=keeps_reservation(vm),
        left_behind=tuple(left_behind),
        devices=devices_by_name(spec),
        policy=spec.placement.policy,
        hugepages_mib=spec.hugepages_mib,
    )


def _network_needs(
    ports: tuple[Port, ...],
) -> tuple[tuple[str, ...], tuple[BridgeNeed, ...], tuple[NatNeed, ...], int]:
    """Return a request's ``networks``, ``bridges``, ``nat_subnets`` and ``ovn_mtu``."""
    networks: set[str] = set()
    bridges: set[BridgeNeed] = set()
    nat_subnets: set[NatNeed] = set()
    ovn_mtu = 0
    for port in ports:
        if port.bridge:
            bridges.add((port.bridge, port.vlan is not None, port.trunk is not None))
        if port.nat is not None:
            nat_subnets.add((port.network, port.nat.subnet))
        if port.ovn is not None:
            ovn_mtu = max(ovn_mtu, port.ovn.mtu)
        if not (port.bridge or port.nat or port.ovn):
            networks.add(port.network)
    return tuple(sorted(networks)), tuple(sorted(bridges)), tuple(sorted(nat_subnets)), ovn_mtu


def load_of_request(request: PlacementRequest) -> Load:
    """Return the load on a node after ``request`` is placed on it.

    A migration's disks on shared storage need no new space, but count on the new node from then on:
    the migration is planned without the VM, and so without them.
    """
    found_gib = {} if request.move is None else request.move.shared_gib
    return Load(
        vcpus=request.vcpus,
        memory_mib=request.memory_needed_mib,
        disks_gib={**found_gib, **request.disks_gib},
        groups=memberships(request.tenant, request.affinity, request.anti_affinity),
        devices=request.devices,
        hugepages=hugepages_by_size(request.memory_mib, request.hugepages_mib),
    )


def is_uefi(spec: VmSpec) -> bool:
    return spec.boot.firmware is Firmware.UEFI


def memory_needed_mib(
    memory_mib: int, vcpus: int, *, uefi: bool = False, hugepages_mib: int = 0
) -> int:
    """Return the ordinary memory that a VM takes on its node: the guest's and QEMU's own.

    A guest in huge pages takes none of it, and QEMU's part is counted as for all others.
    """
    page_tables_mib = -(-memory_mib // OVERHEAD_MEMORY_DIVISOR)
    fixed_mib = OVERHEAD_FIXED_MIB + (OVERHEAD_UEFI_MIB if uefi else 0)
    overhead_mib = fixed_mib + OVERHEAD_PER_VCPU_MIB * vcpus + page_tables_mib
    return overhead_mib if hugepages_mib else memory_mib + overhead_mib


def hugepages_by_size(memory_mib: int, size_mib: int) -> dict[int, int]:
    """Return the memory that a guest takes in huge pages; empty for one in ordinary memory."""
    return {size_mib: memory_mib} if size_mib else {}


def memberships(
    tenant: str, affinity: tuple[GroupRule, ...], anti_affinity: tuple[GroupRule, ...]
) -> dict[GroupKey, bool]:
    """Return the groups of a VM, each with whether a hard rule repels the others."""
    groups: dict[GroupKey, bool] = {}
    for rule in affinity:
        groups[tenant, rule.group] = False
    for rule in anti_affinity:
        key = (tenant, rule.group)
        repels = rule.hard and rule.max_skew is None
        groups[key] = groups.get(key, False) or (repels and rule.label is None)
        if repels and rule.label is not None:
            groups[(*key, rule.label)] = True
    return groups


def domain_labels(request: PlacementRequest) -> list[str]:
    """Return the labels that a node must have for the request's hard affinity rules."""
    rules = (*request.affinity, *request.anti_affinity)
    return sorted({rule.label for rule in rules if rule.hard and rule.label is not None})


def memberships_of(vm: Vm) -> dict[GroupKey, bool]:
    placement: PlacementSpec = vm.spec.placement
    return memberships(vm.tenant, placement.affinity, placement.anti_affinity)


def disks_by_pool(vm: Vm, names: tuple[str, ...] | None = None) -> dict[str, int]:
    """Return the GiB that a VM's disks, or the named ones, may grow to in each pool.

    Snapshots count with their present size: they do not grow.
    """
    sizes: dict[str, int] = {}
    for disk in vm.spec.disks:
        if names is not None and disk.name not in names:
            continue
        sizes[disk.pool] = sizes.get(disk.pool, 0) + disk.size_gib
    memory = memory_gib(vm.disks) if vm.disks.snapshots else {}
    kept = vm.status.kept_gib
    return {pool: size + kept.get(pool, 0) + memory.get(pool, 0) for pool, size in sizes.items()}


def memory_by_other_pool(vm: Vm) -> dict[str, int]:
    """Return the GiB of snapshots' memory in pools without a disk of the VM.

    No start and no HA restart depends on these pools.
    """
    if not vm.disks.snapshots:
        return {}
    pools = {disk.pool for disk in vm.spec.disks}
    return {pool: size for pool, size in memory_gib(vm.disks).items() if pool not in pools}
