"""Finalizes an upgrade, and refuses features that need it until then.

While the previous release may still lead, no new fields may be written: it would drop them when it
rewrites a record. The cluster's ``schema_level`` says which fields are allowed. Only
``FinalizeUpgrade`` raises it, and it never falls.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Protocol

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.pool_markers import record_markers
from controlplane.commands.transaction import Author, Transaction
from shared.errors import (
    FieldError,
    Forbidden,
    ReleaseTooNew,
    ReleaseTooOld,
    Unavailable,
    UpgradeBlocked,
    UpgradeUnfinished,
)
from shared.model import DEFAULT_TENANT, SCHEMA_LEVEL, Node, NodeState, VmSpec
from shared.parts.hardware import HardwareSpec
from shared.parts.node_power import NodeLoss
from shared.parts.spec_parts import HOT_PLUG_PORTS, Firmware, GuestSpec
from shared.records.cluster import Cluster
from shared.records.coordination import Replica
from shared.records.identity import Tenant, default_tenant
from shared.records.pools import Pool
from shared.text.mac_addresses import is_assigned_mac
from shared.version import VERSION, release_of

# Every later release reads the records of a released version at this level or above.
SCHEMA_LEVEL_MIN = 2
# Allows the features that are new in 0.4: images, volumes and networks, and further fields of a
# VM's spec.
IMAGES_LEVEL = 3
# Allows the features that are new in 0.5: a VM's hardware besides disks and NICs, power devices of
# nodes, tenants and accounts.
HARDWARE_LEVEL = 4
# Allows the features that are new in 0.6: moves of disks and of stopped VMs, clones, standbys,
# imports, overlay networks, and the devices of VMs that come from elsewhere.
STORAGE_LEVEL = 5
# Allows the fields, records and commands that are new in 0.7, such as a VM's CPU topology.
TOPOLOGY_LEVEL = 6
# Allows the fields, records and commands that are new in 0.8, such as the review of a restore.
REVIEW_LEVEL = 7

_RELEASE = release_of(VERSION)
# The first release that knows each level which this one can lead.
FIRST_RELEASES = {
    2: (0, 2),
    IMAGES_LEVEL: (0, 4),
    HARDWARE_LEVEL: (0, 5),
    STORAGE_LEVEL: (0, 6),
    TOPOLOGY_LEVEL: (0, 7),
    REVIEW_LEVEL: (0, 8),
}


class FinalizeUpgrade(Struct, frozen=True, kw_only=True, tag="finalize_upgrade"):
    """Raises the cluster's level to this release's own and returns the cluster's id.

    A repeated request does nothing. ``replicas`` are the registered ones, ``agents`` the versions
    of connected agents by node id. Raises UpgradeBlocked, Unavailable.
    """

    replicas: tuple[Replica, ...]
    agents: dict[str, str]
    by: Author

    def decide(self, transaction: Transaction) -> str:
        cluster = transaction.cluster()
        if cluster is None:
            raise Unavailable("the cluster's record does not exist yet: try again in a few seconds")
        if cluster.schema_level >= SCHEMA_LEVEL:
            return cluster.id
        behind = tuple(not_upgraded(transaction.nodes(), self.replicas, self.agents))
        if behind:
            raise UpgradeBlocked(behind)
        transaction.put(replace(cluster, schema_level=SCHEMA_LEVEL))
        if transaction.find(Tenant, DEFAULT_TENANT) is None:
            transaction.put(default_tenant(transaction.now))
        for node in transaction.nodes():
            record_markers(transaction, node)
        transaction.audit("cluster.finalize_upgrade", cluster.id, self.by)
        transaction.event(
            "cluster.upgrade_finalized",
            cluster.id,
            self.by,
            release=VERSION,
            schema_level=SCHEMA_LEVEL,
            before=cluster.schema_level,
        )
        return cluster.id


def not_upgraded(
    nodes: Iterable[Node], replicas: Iterable[Replica], agents: Mapping[str, str]
) -> Iterator[FieldError]:
    """Yield every replica, and every node's agent, that does not run this release yet.

    A node counts by its record, connected or not: it returns with the version that it had. The
    version of its present session (``agents``, by node id) counts as well. A node that is proven
    off does not count: if it returns, its agent is refused until it has been upgraded.
    """
    for replica in replicas:
        if release_of(replica.version) < _RELEASE:
            yield _behind(f"/replicas/{replica.name}", "old_replica", "it", replica.version)
    for node in nodes:
        if node.is_off:
            continue
        recorded = "" if node.inventory is None else node.inventory.versions.agent
        oldest = min(recorded, agents.get(node.id, recorded), key=release_of)
        if release_of(oldest) < _RELEASE:
            behind = _behind(f"/nodes/{node.name}", "old_agent", "its agent", oldest)
            if node.state is NodeState.SILENT:
                off = f"if the node is off, confirm that (novacron node confirm-off {node.name})"
                behind = replace(behind, message=f"{behind.message}; {off}")
            yield behind


def why_unfit(cluster: Cluster | None) -> ReleaseTooOld | ReleaseTooNew | None:
    """Return why this release must not lead the cluster; None when it may.

    At a higher level than its own, it would drop fields of newer replicas from the records that it
    rewrites. At a lower level, an older release may lead again and drop this one's fields.
    """
    if cluster is None or SCHEMA_LEVEL_MIN <= cluster.schema_level <= SCHEMA_LEVEL:
        return None
    level = (
        f"the cluster is at schema level {cluster.schema_level}, but release {VERSION} can lead "
        "only levels "
    )
    if cluster.schema_level > SCHEMA_LEVEL:
        return ReleaseTooOld(f"{level}up to {SCHEMA_LEVEL}: upgrade this replica")
    return ReleaseTooNew(
        f"{level}from {SCHEMA_LEVEL_MIN} on: reinstall the previous release, and finalize its "
        "upgrade first (novacron cluster finalize-upgrade)"
    )


class KnowsCluster(Protocol):
    def cluster(self) -> Cluster | None: ...


def check_agent(transaction: Transaction, version: str) -> None:
    """Raise Forbidden for an agent of a release that does not know the cluster's level.

    It would drop unknown fields of a VM's spec, and create another VM than the user asked for.
    """
    cluster = transaction.cluster()
    if cluster is not None and release_of(version) < FIRST_RELEASES[cluster.schema_level]:
        raise Forbidden(
            f"its agent has version {version or 'unknown'}, which does not support the cluster's "
            f"schema level {cluster.schema_level}: upgrade the agent to {VERSION}, and it "
            "reconnects automatically"
        )


def has_level(records: KnowsCluster, level: int) -> bool:
    """Return whether the cluster has reached a level, so that its features may be written."""
    cluster = records.cluster()
    return cluster is None or cluster.schema_level >= level


def require_level(records: KnowsCluster, level: int, what: str) -> None:
    """Raise UpgradeUnfinished while the cluster has not reached the level that ``what`` needs."""
    if has_level(records, level):
        return
    raise UpgradeUnfinished(
        f"{what} will be available after the upgrade: when every replica and agent runs {VERSION}, "
        "run `novacron cluster finalize-upgrade`"
    )


def check_copy_options(records: KnowsCluster, mib_per_s: int, compress: bool) -> None:
    """Raise UpgradeUnfinished for options of a copy that the previous release would drop."""
    if mib_per_s or compress:
        require_level(records, REVIEW_LEVEL, "a bandwidth limit or compression for this copy")


def check_busy_options(records: KnowsCluster, auto_converge: bool, downtime_ms: int | None) -> None:
    """Raise UpgradeUnfinished for options of a migration that the previous release would drop."""
    if auto_converge or downtime_ms:
        require_level(records, REVIEW_LEVEL, "auto-converge or a downtime limit for one operation")


def is_direct_copy(
    records: KnowsCluster,
    nodes: Iterable[Node | None],
    pools: Iterable[Pool] = (),
    from_to: Iterable[tuple[str, str]] = (),
) -> bool:
    """Return whether files travel between two nodes directly, and not through libvirt.

    ``from_to`` names the pools of each original and its copy. A leader of the previous release
    could not continue a direct copy, and only libvirt's path writes a directory's file into Ceph.
    """
    ceph = {pool.name for pool in pools if pool.ceph}
    return (
        has_level(records, REVIEW_LEVEL)
        and all(node and node.inventory and node.inventory.copies_directly for node in nodes)
        and not any(copy in ceph and original not in ceph for original, copy in from_to)
    )


def check_spec(records: KnowsCluster, spec: VmSpec) -> None:
    """Raise UpgradeUnfinished for a spec with fields that the previous release would drop."""
    boot = spec.boot
    if boot.kernel is None or boot.firmware is not Firmware.BIOS:
        require_level(records, IMAGES_LEVEL, "a VM that boots from its disk")
    if any(disk.source is not None for disk in spec.disks):
        require_level(records, IMAGES_LEVEL, "a disk with an image")
    if spec.guest != GuestSpec() or any(nic.address is not None for nic in spec.nics):
        require_level(records, IMAGES_LEVEL, "spec.guest, or an address of a NIC")
    if not spec.display:
        require_level(records, IMAGES_LEVEL, "a VM without a display")
    if any(nic.mac is not None and is_assigned_mac(nic.mac) for nic in spec.nics):
        require_level(records, HARDWARE_LEVEL, "a vendor MAC address")
    if spec.cdroms:
        require_level(records, HARDWARE_LEVEL, "a CD drive")
    if spec.hot_plug_ports != HOT_PLUG_PORTS:
        require_level(records, HARDWARE_LEVEL, "spec.hot_plug_ports")
    if spec.cpu is not None:
        require_level(records, HARDWARE_LEVEL, "spec.cpu")
    if spec.hugepages_mib:
        require_level(records, HARDWARE_LEVEL, "spec.hugepages_mib")
    if spec.devices:
        require_level(records, HARDWARE_LEVEL, "spec.devices")
    for part in ("node_rules", "tolerations"):
        if getattr(spec.placement, part):
            require_level(records, HARDWARE_LEVEL, f"spec.placement.{part}")
    rules = (*spec.placement.affinity, *spec.placement.anti_affinity)
    if any(rule.label is not None or rule.max_skew is not None for rule in rules):
        require_level(records, HARDWARE_LEVEL, "a label or max_skew of an affinity rule")
    if spec.ha.on_node_loss is not NodeLoss.RESTART:
        require_level(records, HARDWARE_LEVEL, "spec.ha.on_node_loss")
    if spec.placement.policy is not None:
        require_level(records, HARDWARE_LEVEL, "spec.placement.policy")
    if spec.hardware != HardwareSpec() or any(nic.slot is not None for nic in spec.nics):
        require_level(records, STORAGE_LEVEL, "spec.hardware, or a slot of a NIC")
    if not spec.migration.rebalance:
        require_level(records, STORAGE_LEVEL, "spec.migration.rebalance")
    if spec.container is not None:
        require_level(records, TOPOLOGY_LEVEL, "container images")
    if spec.sockets is not None:
        require_level(records, TOPOLOGY_LEVEL, "spec.sockets")
    if spec.hardware.boot_all_disks:
        require_level(records, TOPOLOGY_LEVEL, "spec.hardware.boot_all_disks")
    if spec.hardware.tpm:
        require_level(records, TOPOLOGY_LEVEL, "a TPM")
    if boot.secure_boot:
        require_level(records, TOPOLOGY_LEVEL, "Secure Boot")
    if boot.order:
        require_level(records, TOPOLOGY_LEVEL, "a boot order")
    if any(nic.groups for nic in spec.nics):
        require_level(records, TOPOLOGY_LEVEL, "security groups")
    if any(nic.link != "up" or nic.mbit_per_s for nic in spec.nics):
        require_level(records, REVIEW_LEVEL, "a NIC's link state or rate limit")
    if any(nic.virtual_ips for nic in spec.nics):
        require_level(records, REVIEW_LEVEL, "virtual IPs")
    for name in ("max_vcpus", "max_memory_mib", "cpu_limit"):
        if getattr(spec, name):
            require_level(records, REVIEW_LEVEL, f"spec.{name}")
    if spec.ha.start_delay_s:
        require_level(records, REVIEW_LEVEL, "spec.ha.start_delay_s")


def _behind(pointer: str, code: str, who: str, version: str) -> FieldError:
    is_version = f"{who} is {version}" if version else f"{who} has never reported its version"
    return FieldError(pointer, code, f"{is_version}; upgrade it to {VERSION} or newer")


def require_sign_on(records: KnowsCluster) -> None:
    """Raise UpgradeUnfinished while the previous release may lead."""
    require_level(records, STORAGE_LEVEL, "identity providers")
