"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime
from typing import Any

from msgspec import Struct

from ..secret import Secret
from .problem import ReasonView


class Taint(Struct, frozen=True):
    key: str = ""
    value: str = ""
    effect: str = ""


class MachineIdentity(Struct, frozen=True):
    firmware_uuid: str = ""
    macs: tuple[str, ...] = ()


class OtherMachine(Struct, frozen=True):
    address: str = ""
    boot_id: str = ""
    identity: MachineIdentity | None = None
    running_guests: int = 0
    identical: bool = False
    since: datetime | None = None
    seen_at: datetime | None = None


class CpuFacts(Struct, frozen=True):
    model: str = ""
    vendor: str = ""
    flags: tuple[str, ...] = ()
    sockets: int = 0
    cores: int = 0
    threads: int = 0
    models: tuple[str, ...] = ()


class NumaCell(Struct, frozen=True):
    id: int = 0
    memory_mib: int = 0
    cpus: tuple[int, ...] = ()


class PoolFacts(Struct, frozen=True):
    name: str = ""
    capacity_gib: float | None = None
    free_gib: float | None = None
    shared: bool = False
    disks: tuple[str, ...] | None = None
    unavailable: bool = False
    mounted: bool = False
    pool_id: str = ""
    marker_id: str = ""
    marker_pool: str = ""
    servers: tuple[str, ...] = ()
    reclaimable_gib: float | None = None
    wanted_gib: float | None = None
    filesystem: str = ""


class BridgeFacts(Struct, frozen=True):
    name: str = ""
    vlans: bool = False
    trunks: bool = False


class KvmFinding(Struct, frozen=True):
    virtualization: str = ""
    cause: str = ""
    detail: str = ""


class MigrationFacts(Struct, frozen=True):
    address: str = ""
    relay: str = ""
    tls: bool = False
    over_images: bool = False
    network_address: str = ""
    network_relay: str = ""


class ForeignLoad(Struct, frozen=True):
    name: str = ""
    vcpus: int = 0
    memory_mib: int = 0


class UsedSubnet(Struct, frozen=True):
    subnet: str = ""
    user: str = ""
    routed: bool = False
    active: bool = False


class DeviceFacts(Struct, frozen=True):
    name: str = ""
    count: int = 0
    faults: tuple[str, ...] = ()


class HugePageFacts(Struct, frozen=True):
    size_mib: int = 0
    total: int = 0
    free: int = 0


class UplinkFacts(Struct, frozen=True):
    name: str = ""
    bridge: str = ""
    mtu: int = 0
    fault: str = ""


class OvnFacts(Struct, frozen=True):
    release: str = ""
    address: str = ""
    mtu: int = 0
    fault: str = ""
    switch_down: bool = False
    uplinks: tuple[UplinkFacts, ...] = ()
    conntrack_high: bool = False
    gateway_service_fault: str = ""


class Inventory(Struct, frozen=True):
    cpus: int = 0
    memory_mib: int = 0
    cpu: CpuFacts = CpuFacts()
    numa: tuple[NumaCell, ...] = ()
    pools: tuple[PoolFacts, ...] = ()
    networks: tuple[str, ...] = ()
    bridges: tuple[BridgeFacts, ...] = ()
    artefacts: tuple[str, ...] = ()
    machine_types: tuple[str, ...] = ()
    firmwares: tuple[str, ...] = ()
    virtualization: str = ""
    kvm: KvmFinding | None = None
    versions: dict[str, Any] = {}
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


class NodeOff(Struct, frozen=True):
    at: datetime | None = None
    by: str = ""
    proof: str = ""
    by_watchdog: bool = False


class PowerDeviceView(Struct, frozen=True):
    agent: str = ""
    address: str = ""
    port: int | None = None
    plug: str = ""
    user: str = ""
    options: dict[str, str] = {}
    group: int = 0
    has_password: bool = False
    says_on: bool | None = None


class PowerFault(Struct, frozen=True):
    replica: str = ""
    why: str = ""
    since: datetime | None = None


class PowerView(Struct, frozen=True):
    devices: tuple[PowerDeviceView, ...] = ()
    on_again: bool = False
    proven_at: datetime | None = None
    faults: tuple[PowerFault, ...] = ()


class WatchdogView(Struct, frozen=True):
    state: str = ""
    why: str = ""
    enabled: bool = False
    timeout_s: int = 0
    paused_until: datetime | None = None
    is_armed: bool = False
    is_disarmed: bool = False
    partners: tuple[str, ...] = ()
    device: str = ""
    device_fault: str = ""
    is_softdog: bool = False
    period_s: int = 0
    tested_at: datetime | None = None
    reset_reason: str = ""


class Hold(Struct, frozen=True):
    code: str = ""
    why: str = ""
    for_person: bool = False


class NodeFault(Struct, frozen=True):
    kind: str = ""
    why: str = ""
    since: datetime | None = None


class NodeOvnView(Struct, frozen=True):
    vms: int = 0
    behind_since: datetime | None = None


class Allocated(Struct, frozen=True):
    vcpus: int = 0
    memory_mib: int = 0
    vms: int = 0


class NodeMaintenanceView(Struct, frozen=True):
    run: str = ""
    stage: str = ""
    since: datetime | None = None
    detail: str = ""
    is_evacuated: bool = False


class NodeView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    labels: dict[str, str] = {}
    created_at: datetime | None = None
    updated_at: datetime | None = None
    revision: str = ""
    cordoned: bool = False
    cordon_reason: str = ""
    cordoned_by: str = ""
    hands_off: bool = False
    taints: tuple[Taint, ...] = ()
    failing_parts: tuple[str, ...] = ()
    state: str = ""
    state_since: datetime | None = None
    left_at: datetime | None = None
    address: str = ""
    boot_id: str = ""
    machine: MachineIdentity | None = None
    other_machine: OtherMachine | None = None
    inventory: Inventory | None = None
    foreign_domains: tuple[str, ...] = ()
    must_tell: bool = False
    gone: bool = False
    off: NodeOff | None = None
    power: PowerView | None = None
    watchdog: WatchdogView | None = None
    not_switched_off: Hold | None = None
    unrecorded_vms: tuple[str, ...] = ()
    faults: tuple[NodeFault, ...] = ()
    ovn: NodeOvnView | None = None
    allocated: Allocated = Allocated()
    needs_reboot: bool = False
    maintenance: NodeMaintenanceView | None = None


class MachineSize(Struct, frozen=True):
    cpus: int = 0
    memory_mib: int = 0


class NodeRow(Struct, frozen=True):
    id: str = ""
    name: str = ""
    revision: str = ""
    created_at: datetime | None = None
    labels: dict[str, str] = {}
    state: str = ""
    state_since: datetime | None = None
    cordoned: bool = False
    cordon_reason: str = ""
    hands_off: bool = False
    taints: tuple[Taint, ...] = ()
    address: str = ""
    left_at: datetime | None = None
    off_at: datetime | None = None
    gone: bool = False
    must_tell: bool = False
    not_switched_off: ReasonView | None = None
    has_power: bool = False
    power_proven: bool = False
    power_says_on: bool | None = None
    power_faults: int = 0
    faults: tuple[NodeFault, ...] = ()
    vcpus: int | None = None
    memory_mib: int | None = None
    machine: MachineSize | None = None
    allocated: Allocated = Allocated()
    pools: tuple[PoolFacts, ...] = ()
    virtualization: str = ""
    agent_version: str = ""
    failing_parts: tuple[str, ...] = ()
    watchdog: str | None = None
    needs_reboot: bool = False
    maintenance: NodeMaintenanceView | None = None


class KsmVmView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    tenant_name: str = ""


class KsmView(Struct, frozen=True):
    running: bool = False
    saved_mib: int = 0
    still_mergeable: tuple[KsmVmView, ...] = ()
    unchecked: tuple[KsmVmView, ...] = ()


class WatchdogsChanged(Struct, frozen=True):
    nodes: tuple[str, ...] = ()


class AdmissionView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    address: str = ""
    approved: bool = False
    created_at: datetime | None = None
    expires_at: datetime | None = None
    revoked_at: datetime | None = None
    reason: str = ""
    join_token: str = ""


class JoinTokenView(Struct, frozen=True):
    id: str = ""
    nodes: tuple[str, ...] = ()
    vault: str | None = None
    needs_approval: bool = False
    created_at: datetime | None = None
    created_by: str = ""
    expires_at: datetime | None = None
    used_by: str = ""


class NewJoinTokenView(Secret, frozen=True):
    id: str = ""
    nodes: tuple[str, ...] = ()
    vault: str | None = None
    needs_approval: bool = False
    created_at: datetime | None = None
    created_by: str = ""
    expires_at: datetime | None = None
    used_by: str = ""
    token: str = ""
