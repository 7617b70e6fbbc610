"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from ..errors import Problem
from ..secret import Secret
from .problem import ReasonView


class Adoption(Struct, frozen=True):
    stage: str = ""
    ties: tuple[str, ...] = ()
    settings: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    autostart: bool = False
    created: bool = False


class NextSize(Struct, frozen=True):
    vcpus: int = 0
    memory_mib: int = 0
    flavor: str | None = None
    postponed: str | None = None


class ExpiryView(Struct, frozen=True):
    until: datetime | None = None
    keep_s: int = 0
    once: bool = False
    expired_at: datetime | None = None


class CloudDisk(Struct, frozen=True):
    id: str = ""
    type: str = ""
    size_gib: int = 0
    deleted_with_vm: bool = False


class VmCloudView(Struct, frozen=True):
    name: str = ""
    instance: str | None = None
    type: str = ""
    state: str = ""
    adopted: bool = False
    disks: tuple[CloudDisk, ...] = ()
    public_addresses: tuple[str, ...] = ()
    stop_loses: str = ""
    as_of: datetime | None = None
    original: str | None = None
    held: bool = False


class PeerMigrationView(Struct, frozen=True):
    stage: str = ""
    since: datetime | None = None
    peer: str = ""
    cluster: str = ""
    vm: str = ""
    operation: str = ""
    waits_for: str = ""


class MovedView(Struct, frozen=True):
    cloud: str = ""
    vm: str | None = None


class BootSpec(Struct, frozen=True):
    firmware: str = ""
    kernel: str | None = None
    initrd: str | None = None
    cmdline: str = ""
    secure_boot: bool = False
    order: tuple[str, ...] = ()


class DiskSource(Struct, frozen=True):
    image: str = ""
    copy: bool = False


class IoLimits(Struct, frozen=True):
    iops: int = 0
    mib_per_s: int = 0


class DiskSpec(Struct, frozen=True):
    name: str = ""
    size_gib: int = 0
    pool: str = ""
    source: DiskSource | None = None
    volume: str | None = None
    limits: IoLimits = IoLimits()


class NicSpec(Struct, frozen=True):
    network: str = ""
    mac: str | None = None
    address: str | None = None
    slot: int | None = None
    groups: tuple[str, ...] = ()
    unfiltered: bool = False
    link: str = ""
    mbit_per_s: int = 0
    virtual_ips: tuple[str, ...] = ()


class NodeRule(Struct, frozen=True):
    label: str = ""
    operator: str = ""
    values: tuple[str, ...] = ()


class Toleration(Struct, frozen=True):
    key: str = ""
    value: str | None = None


class GroupRule(Struct, frozen=True):
    group: str = ""
    topology: str = ""
    hard: bool = False
    label: str | None = None
    max_skew: int | None = None


class PlacementSpec(Struct, frozen=True):
    node_labels: dict[str, str] = {}
    node_rules: tuple[NodeRule, ...] = ()
    tolerations: tuple[Toleration, ...] = ()
    affinity: tuple[GroupRule, ...] = ()
    anti_affinity: tuple[GroupRule, ...] = ()
    policy: str | None = None


class HaSpec(Struct, frozen=True):
    restart: bool = False
    on_node_loss: str = ""
    priority: int = 0
    start_delay_s: int = 0


class MigrationSpec(Struct, frozen=True):
    policy: str = ""
    strict: bool = False
    max_downtime_ms: int = 0
    rebalance: bool = True


class GuestSpec(Struct, frozen=True):
    hostname: str | None = None
    ssh_keys: tuple[str, ...] = ()
    watchdog: str | None = None


class Cdrom(Struct, frozen=True):
    image: str | None = None
    pinned: str | None = None


class DeviceSpec(Struct, frozen=True):
    name: str = ""
    amount: int = 0


class HardwareSpec(Struct, frozen=True):
    disk_bus: str = ""
    nic_model: str = ""
    windows: bool = False
    virtio: bool = False
    boot_all_disks: bool = False
    tpm: bool = False


class Mount(Struct, frozen=True):
    disk: str = ""
    path: str = ""


class ContainerSpec(Struct, frozen=True):
    entrypoint: tuple[str, ...] | None = None
    args: tuple[str, ...] | None = None
    env: dict[str, str] = {}
    user: str | None = None
    workdir: str | None = None
    stop_signal: str | None = None
    mounts: tuple[Mount, ...] = ()


class VmSpec(Struct, frozen=True):
    vcpus: int = 0
    memory_mib: int = 0
    boot: BootSpec = BootSpec()
    power: str = ""
    disks: tuple[DiskSpec, ...] = ()
    nics: tuple[NicSpec, ...] = ()
    placement: PlacementSpec = PlacementSpec()
    ha: HaSpec = HaSpec()
    migration: MigrationSpec = MigrationSpec()
    guest: GuestSpec = GuestSpec()
    display: bool = False
    hot_plug_ports: int = 0
    cpu: str | None = None
    cdroms: tuple[Cdrom, ...] = ()
    devices: tuple[DeviceSpec, ...] = ()
    hugepages_mib: int = 0
    hardware: HardwareSpec = HardwareSpec()
    sockets: int | None = None
    container: ContainerSpec | None = None
    max_vcpus: int | None = None
    max_memory_mib: int | None = None
    cpu_limit: float | None = None


class NicStatusView(Struct, frozen=True):
    network: str = ""
    mac: str = ""
    address: str | None = None
    leaving: bool = False


class Condition(Struct, frozen=True):
    type: str = ""
    status: bool = False
    reason: str = ""
    message: str = ""
    since: datetime | None = None


class FailedStarts(Struct, frozen=True):
    node: str = ""
    node_name: str = ""
    count: int = 0
    at: datetime | None = None
    detail: str = ""


class StandbyStart(Struct, frozen=True):
    at: datetime | None = None
    missing_from: datetime | None = None
    missing_until: datetime | None = None


class SalvagedOn(Struct, frozen=True):
    volume: str = ""
    node: str = ""


class ProgramStatus(Struct, frozen=True):
    generation: int = 0
    started: bool = False
    end: str = ""
    exit_status: int | None = None
    last_lines: tuple[str, ...] = ()


class GrowthLimits(Struct, frozen=True):
    vcpus: int | None = None
    memory_mib: int | None = None


class VmStatusView(Struct, frozen=True):
    phase: str = ""
    node: str | None = None
    node_name: str | None = None
    generation: int = 0
    addresses: tuple[str, ...] = ()
    nics: tuple[NicStatusView, ...] = ()
    observed_revision: str = ""
    conditions: tuple[Condition, ...] = ()
    fault: Problem | None = None
    migration: str | None = None
    left_on: tuple[str, ...] = ()
    node_silent_since: datetime | None = None
    node_off_since: datetime | None = None
    node_loss: str = ""
    virtualization: str = ""
    cpu: str = ""
    failed_on: tuple[FailedStarts, ...] = ()
    standby_start: StandbyStart | None = None
    salvaged: tuple[SalvagedOn, ...] = ()
    secure_boot: str = ""
    program: ProgramStatus | None = None
    growth_limits: GrowthLimits | None = None
    encrypted_disks: tuple[str, ...] = ()


class VmView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    tenant: str = ""
    description: str = ""
    labels: dict[str, str] = {}
    revision: str = ""
    created_at: datetime | None = None
    updated_at: datetime | None = None
    protected: bool = False
    adoption: Adoption | None = None
    domain_name: str = ""
    uuid: str | None = None
    flavor: str | None = None
    next_size: NextSize | None = None
    next_image: str | None = None
    expiry: ExpiryView | None = None
    vm_group: str | None = None
    cloud: VmCloudView | None = None
    live_change: str | None = None
    peer_migration: PeerMigrationView | None = None
    moved: MovedView | None = None
    source_may_run: bool = False
    spec: VmSpec = VmSpec()
    status: VmStatusView = VmStatusView()


class VmRow(Struct, frozen=True):
    id: str = ""
    name: str = ""
    tenant: str = ""
    revision: str = ""
    created_at: datetime | None = None
    updated_at: datetime | None = None
    description: str = ""
    labels: dict[str, str] = {}
    protected: bool = False
    power: str = ""
    phase: str = ""
    node: str | None = None
    node_name: str | None = None
    generation: int = 0
    vcpus: int = 0
    memory_mib: int = 0
    disk_gib: int = 0
    addresses: tuple[str, ...] = ()
    flavor: str | None = None
    migration: str | None = None
    waits: ReasonView | None = None
    node_silent_since: datetime | None = None
    node_off_since: datetime | None = None
    adoption: str | None = None
    on_node_loss: str = ""
    started_at: datetime | None = None
    vm_group: str | None = None
    cloud: str | None = None
    cloud_as_of: datetime | None = None
    cloud_held: bool = False
    moved_to: str | None = None
    links_down: int = 0
    networks: tuple[str, ...] | None = None
    network_keys: tuple[str, ...] | None = None
    pools: tuple[str, ...] | None = None
    security_groups: tuple[str, ...] | None = None
    image: str | None = None
    os: str | None = None
    peer_migration: PeerMigrationView | None = None


class ConsoleTicketView(Secret, frozen=True):
    kind: str = ""
    ticket: str = ""
    url: str = ""
    expires_at: datetime | None = None


class ForeignDomainView(Struct, frozen=True):
    name: str = ""
    uuid: str = ""
    power: str = ""
    autostart: bool = False
    spec: VmSpec | None = None
    ties: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    refused: str = ""
    no_backup: tuple[str, ...] = ()
    no_deletion: tuple[str, ...] = ()


class ForeignDomainList(Struct, frozen=True):
    items: tuple[ForeignDomainView, ...] = ()


class SnapshotView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    created_at: datetime | None = None
    quiesced: bool = False
    disks: tuple[str, ...] = ()
    memory_mib: int = 0
    memory_pool: str = ""
    resumes: bool = False


class MergeView(Struct, frozen=True):
    files: int = 0
    disk: str = ""
    bytes_done: int = 0
    bytes_total: int = 0


class SnapshotList(Struct, frozen=True):
    items: tuple[SnapshotView, ...] = ()
    merge: MergeView | None = None


class NicView(Struct, frozen=True):
    network: str = ""
    overlay: bool = False
    mac: str = ""
    address: str | None = None
    gateway: str | None = None
    dhcp: bool = False
    slot: int | None = None
    groups: tuple[str, ...] = ()
    allowed: tuple[str, ...] | None = None
    floating_ip: str | None = None
    link: str = ""
    mbit_per_s: int = 0
    leaving: bool = False
    virtual_ips: tuple[str, ...] = ()
    leaving_ips: tuple[str, ...] = ()


class NicList(Struct, frozen=True):
    items: tuple[NicView, ...] = ()


class RetainedTpmView(Struct, frozen=True):
    id: str = ""
    reason: str = ""
    replaced_at: datetime | None = None


class TpmView(Struct, frozen=True):
    state: str = ""
    saved_at: datetime | None = None
    retained: tuple[RetainedTpmView, ...] = ()


class UpcomingAction(Struct, frozen=True):
    at: datetime | None = None
    action: str = ""
    by: str = ""


class UpcomingList(Struct, frozen=True):
    items: tuple[UpcomingAction, ...] = ()


class Relation(Struct, frozen=True):
    kind: str = ""
    id: str | None = None
    name: str = ""
    detail: str = ""
    at: datetime | None = None
    warning: bool = False


class VmRelations(Struct, frozen=True):
    items: tuple[Relation, ...] = ()
    upcoming: tuple[UpcomingAction, ...] = ()
    login: str = ""
