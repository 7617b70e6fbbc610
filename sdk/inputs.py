"""Defines the objects within requests. A field that is not set is not sent.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Literal

from msgspec import UNSET, Struct, UnsetType

from .secret import Secret


class AcmeRequest(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """``ca`` verifies a private directory. Replicas answer challenges on ``http_port``."""

    agree_tos: bool | UnsetType = UNSET
    directory: str | UnsetType = UNSET
    ca: str | UnsetType = UNSET
    email: str | UnsetType = UNSET
    http_port: int | UnsetType = UNSET


class AddedNic(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """A NIC that the VM's source does not describe, on a network here."""

    network: str
    mac: str | UnsetType | None = UNSET


class AuditPatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    keep_days: int | UnsetType | None = UNSET


class BackupSlotsPatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    from_node: int | UnsetType | None = UNSET
    into_vault: int | UnsetType | None = UNSET


class BootChange(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """The boot settings that an existing VM can change."""

    secure_boot: bool | UnsetType | None = UNSET
    order: Sequence[Literal["disk", "cdrom", "net"]] | UnsetType | None = UNSET


class BootPatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    firmware: Literal["bios", "uefi"] | UnsetType | None = UNSET
    kernel: str | UnsetType | None = UNSET
    initrd: str | UnsetType | None = UNSET
    cmdline: str | UnsetType | None = UNSET
    secure_boot: bool | UnsetType | None = UNSET
    order: Sequence[Literal["disk", "cdrom", "net"]] | UnsetType | None = UNSET


class Cdrom(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """A CD drive with an image in it, by id or name, or empty. ``pinned`` is the image's id,
    which is looked up when the image is inserted.
    """

    image: str | UnsetType | None = UNSET
    pinned: str | UnsetType | None = UNSET


class CephPatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    monitors: Sequence[str] | UnsetType = UNSET
    user: str | UnsetType = UNSET


class Choices(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """Overrides for an imported VM; null keeps the source's value. ``flavor`` gives it its
    vCPUs and memory. ``addresses`` are its guest's static addresses: each is recorded for the
    NIC in whose subnet it lies. ``nics`` are added after its existing NICs; a bare disk has
    none. ``groups`` are the security groups of all its NICs.
    """

    flavor: str | UnsetType | None = UNSET
    addresses: Sequence[str] | UnsetType | None = UNSET
    firmware: Literal["bios", "uefi"] | UnsetType | None = UNSET
    disk_bus: (
        Literal["virtio-blk", "virtio-scsi", "pvscsi", "lsi-sas", "sata"] | UnsetType | None
    ) = UNSET
    nic_model: Literal["virtio-net", "vmxnet3", "e1000", "e1000e"] | UnsetType | None = UNSET
    windows: bool | UnsetType | None = UNSET
    nics: Sequence[AddedNic] | UnsetType | None = UNSET
    boot_all_disks: bool | UnsetType | None = UNSET
    groups: Sequence[str] | UnsetType | None = UNSET


class CloudInit(Secret, frozen=True, kw_only=True, repr_omit_defaults=True):
    """Data for cloud-init in the guest, in the formats of its documentation; the API never
    returns it. ``network_config`` must have version 2; by default it is made from the VM's
    NICs.
    """

    user_data: str | UnsetType = UNSET
    vendor_data: str | UnsetType = UNSET
    network_config: str | UnsetType = UNSET


class ContainerPatch(Secret, frozen=True, kw_only=True, repr_omit_defaults=True):
    """In ``env``, null removes a variable, and ``(secret)`` keeps its value."""

    entrypoint: Sequence[str] | UnsetType | None = UNSET
    args: Sequence[str] | UnsetType | None = UNSET
    env: Mapping[str, str | None] | UnsetType | None = UNSET
    user: str | UnsetType | None = UNSET
    workdir: str | UnsetType | None = UNSET
    stop_signal: str | UnsetType | None = UNSET
    mounts: Sequence[Mount] | UnsetType | None = UNSET


class CpuGroup(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """The model for VMs on nodes that have all of ``node_labels``."""

    node_labels: Mapping[str, str]
    model: str


class DeletedVmPatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    keep_s: int | UnsetType | None = UNSET


class DeviceSpec(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """Passthrough devices, by their name in the agents' configuration. ``amount`` counts in
    thousandths of one device, and guests get whole ones: 1000, 2000 and so on.
    """

    name: str
    amount: int | UnsetType = UNSET


class DirectoryEntry(Secret, frozen=True, kw_only=True, repr_omit_defaults=True):
    """A tenant or account of the hub. ``roles`` are by tenant id, or "" for the whole cell.
    ``regranted`` and ``reenabled`` were given since the hub's last restore. ``tenant`` manages
    a service account. ``password`` is a hash, and ``secret`` that of the second factor.
    ``certain`` are the roles without the group rules of a restored backup that awaits its
    review. A member lets no role rise above them.
    """

    id: str
    kind: Literal["tenant", "user", "service-account"]
    name: str
    description: str | UnsetType = UNSET
    digest: str | UnsetType = UNSET
    enabled: bool | UnsetType = UNSET
    reenabled: bool | UnsetType = UNSET
    roles: (
        Mapping[str, Literal["viewer", "operator", "tenant-admin", "cluster-admin"]] | UnsetType
    ) = UNSET
    regranted: (
        Mapping[str, Literal["viewer", "operator", "tenant-admin", "cluster-admin"]] | UnsetType
    ) = UNSET
    tenant: str | UnsetType = UNSET
    password: str | UnsetType = UNSET
    secret: str | UnsetType = UNSET
    logins: Sequence[EntryLogin] | UnsetType = UNSET
    certain: (
        Mapping[str, Literal["viewer", "operator", "tenant-admin", "cluster-admin"]] | UnsetType
    ) = UNSET


class DirectoryNumber(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """The hub's epoch and revision when it made a directory; later ones compare greater."""

    epoch: int
    revision: int


class DiskSource(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """The image that a disk is created from, by id or name. ``copy``: a full copy of it, which
    takes longer to create; otherwise the node's one copy is the disk's backing file, and the
    disk holds only the differences.
    """

    image: str
    copy: bool | UnsetType = UNSET


class EntryLogin(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """A user's ``subject`` at a provider, which ``provider`` describes alike in every cell."""

    provider: str
    subject: str


class EventRuleSettingsPatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    cordoned_max: int | UnsetType | None = UNSET


class ExpiryOrder(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """The VM is shut down at ``until``, or ``for_s`` seconds after this request. It is deleted
    once it has been stopped for ``keep_s`` seconds; by default seven days. ``once`` makes it a
    job, which also expires when its guest powers itself off.
    """

    until: datetime | UnsetType = UNSET
    for_s: int | UnsetType = UNSET
    keep_s: int | UnsetType = UNSET
    once: bool | UnsetType = UNSET


class ExpiryPatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """The VM is shut down at ``until``, or ``for_s`` seconds after this request. It is deleted
    once it has been stopped for ``keep_s`` seconds; by default seven days.
    """

    until: datetime | UnsetType = UNSET
    for_s: int | UnsetType = UNSET
    keep_s: int | UnsetType = UNSET


class ForecastPatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    lead_days: int | UnsetType | None = UNSET


class GroupRule(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """A VM that names a group belongs to it; ``hard`` rules exclude nodes, soft ones only score
    them. ``label``: nodes with the same value of this label count as one, such as those of a
    rack. ``max_skew``, for anti-affinity: the VM need not be alone, but its rack may have at
    most this many more VMs of the group than the emptiest one that could take it.
    """

    group: str
    topology: Literal["node"] | UnsetType = UNSET
    hard: bool | UnsetType = UNSET
    label: str | UnsetType | None = UNSET
    max_skew: int | UnsetType | None = UNSET


class GuestPatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    hostname: str | UnsetType | None = UNSET
    ssh_keys: Sequence[str] | UnsetType | None = UNSET
    watchdog: Literal["reset", "poweroff", "inject-nmi"] | UnsetType | None = UNSET


class HaPatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    restart: bool | UnsetType | None = UNSET
    on_node_loss: Literal["restart", "wait"] | UnsetType | None = UNSET
    priority: int | UnsetType | None = UNSET
    start_delay_s: int | UnsetType | None = UNSET


class HardwarePatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    disk_bus: (
        Literal["virtio-blk", "virtio-scsi", "pvscsi", "lsi-sas", "sata"] | UnsetType | None
    ) = UNSET
    nic_model: Literal["virtio-net", "vmxnet3", "e1000", "e1000e"] | UnsetType | None = UNSET
    windows: bool | UnsetType | None = UNSET
    virtio: bool | UnsetType | None = UNSET
    boot_all_disks: bool | UnsetType | None = UNSET
    tpm: bool | UnsetType | None = UNSET


class ImageSource(Secret, frozen=True, kw_only=True, repr_omit_defaults=True):
    """The URL of an image to import, and the expected SHA-256 of its content. A container image
    is ``oci://REGISTRY/REPOSITORY:TAG``. The registry's ``user`` and ``password`` are stored
    encrypted until the pull has ended.
    """

    url: str
    sha256: str | UnsetType | None = UNSET
    user: str | UnsetType | None = UNSET
    password: str | UnsetType | None = UNSET


class IoLimits(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """Limits of a disk's I/O, reads and writes together; 0 for no limit."""

    iops: int | UnsetType = UNSET
    mib_per_s: int | UnsetType = UNSET


class Keep(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """A plan's retention: the number of latest, daily, weekly and monthly backups to keep."""

    last: int | UnsetType = UNSET
    daily: int | UnsetType = UNSET
    weekly: int | UnsetType = UNSET
    monthly: int | UnsetType = UNSET


class KeepPatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """Omitted or null fields are unchanged."""

    last: int | UnsetType | None = UNSET
    daily: int | UnsetType | None = UNSET
    weekly: int | UnsetType | None = UNSET
    monthly: int | UnsetType | None = UNSET


class LedgerPatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    keep_days: int | UnsetType | None = UNSET


class LimitGroup(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """Limits for nodes that have all of ``node_labels``; null uses the cluster's value."""

    node_labels: Mapping[str, str]
    cpu_overcommit: float | UnsetType | None = UNSET
    memory_overcommit: float | UnsetType | None = UNSET
    memory_reserve_mib: int | UnsetType | None = UNSET


class LoginOrder(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """A user's identity at a provider; an SSO login without a role reports the ``subject``."""

    provider: str
    subject: str


class MigrationPatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    policy: Literal["never-disrupt"] | UnsetType | None = UNSET
    strict: bool | UnsetType | None = UNSET
    max_downtime_ms: int | UnsetType | None = UNSET
    rebalance: bool | UnsetType | None = UNSET


class MigrationSlotsPatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    cluster: int | UnsetType | None = UNSET
    out_of_node: int | UnsetType | None = UNSET
    into_node: int | UnsetType | None = UNSET
    connections: int | UnsetType | None = UNSET


class Mount(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """A disk or volume of the VM, by its name there, and where the program sees it."""

    disk: str
    path: str


class NewCephSource(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """``monitors`` are HOST, HOST:PORT, [IPV6]:PORT, or values of Ceph's ``mon_host``."""

    monitors: Sequence[str]
    pool: str
    user: str | UnsetType = UNSET


class NewDisk(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """A disk to create; its size may come from its source, its volume or the flavor. Without a
    ``source`` it begins empty. ``volume`` is the id of an existing volume to attach.
    """

    name: str
    size_gib: int | UnsetType | None = UNSET
    pool: str | UnsetType = UNSET
    source: DiskSource | UnsetType | None = UNSET
    volume: str | UnsetType | None = UNSET
    limits: IoLimits | UnsetType = UNSET


class NewPowerDevice(Secret, frozen=True, kw_only=True, repr_omit_defaults=True):
    """A device that can power off a node through one of Debian's fence agents. All devices of a
    ``group`` are switched together; the next group is tried after a failure. ``password`` null
    keeps the stored one, if agent, address, port and user are the same. ``has_password`` and
    ``says_on`` are ignored, so that a device can be sent as it was read.
    """

    agent: str
    address: str
    port: int | UnsetType | None = UNSET
    plug: str | UnsetType = UNSET
    user: str | UnsetType = UNSET
    options: Mapping[str, str] | UnsetType = UNSET
    group: int | UnsetType = UNSET
    password: str | UnsetType | None = UNSET
    has_password: bool | UnsetType = UNSET
    says_on: bool | UnsetType | None = UNSET


class NextSizePatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """An omitted value comes from ``flavor``, then from the pending size, then from the VM."""

    vcpus: int | UnsetType = UNSET
    memory_mib: int | UnsetType = UNSET
    flavor: str | UnsetType = UNSET


class NicSpec(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """``address``: one from the network's subnet; without it, one is assigned if the network
    has a subnet. ``mac`` is accepted in any usual notation, and normalized. Linux names a NIC
    after its ``slot``: 192 makes it ens192. ``groups`` are the tenant's security groups that
    filter its traffic. Without any, a new guarded NIC in an overlay network gets the group
    ``default``, unless it is ``unfiltered``. With ``link`` down, it has no carrier.
    ``mbit_per_s`` limits each direction; 0 for no limit. ``virtual_ips`` are further addresses
    from its network's range that it may use, and that other NICs of the tenant may share.
    """

    network: str
    mac: str | UnsetType | None = UNSET
    address: str | UnsetType | None = UNSET
    slot: int | UnsetType | None = UNSET
    groups: Sequence[str] | UnsetType = UNSET
    unfiltered: bool | UnsetType = UNSET
    link: Literal["down", "up"] | UnsetType = UNSET
    mbit_per_s: int | UnsetType = UNSET
    virtual_ips: Sequence[str] | UnsetType = UNSET


class NodeLossPatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    off_after_s: int | UnsetType | None = UNSET
    left_alone_s: int | UnsetType | None = UNSET
    silent_max: int | UnsetType | None = UNSET
    restarts_at_once: int | UnsetType | None = UNSET


class NodeRule(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """A condition on one label of the node. ``in`` and ``not-in`` have at least one value,
    ``greater`` and ``less`` one whole number, and the others none. A node without the label
    meets only ``not-in`` and ``missing``.
    """

    label: str
    operator: Literal["in", "not-in", "exists", "missing", "greater", "less"]
    values: Sequence[str] | UnsetType = UNSET


class PlacementLimitsPatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    cpu_overcommit: float | UnsetType | None = UNSET
    memory_overcommit: float | UnsetType | None = UNSET
    memory_reserve_mib: int | UnsetType | None = UNSET
    policy: Literal["spread", "pack", "fit", "keep-empty", "load"] | UnsetType | None = UNSET
    groups: Sequence[LimitGroup] | UnsetType | None = UNSET
    spare_nodes: Literal["off", "warn", "refuse"] | UnsetType | None = UNSET


class PlacementPatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    node_labels: Mapping[str, str | None] | UnsetType | None = UNSET
    node_rules: Sequence[NodeRule] | UnsetType | None = UNSET
    tolerations: Sequence[Toleration] | UnsetType | None = UNSET
    affinity: Sequence[GroupRule] | UnsetType | None = UNSET
    anti_affinity: Sequence[GroupRule] | UnsetType | None = UNSET
    policy: Literal["spread", "pack", "fit", "keep-empty", "load"] | UnsetType | None = UNSET


class ProxyPatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """``public_url`` is an https URL without a path; ``trusted_proxies`` replaces all of them."""

    public_url: str | UnsetType | None = UNSET
    trusted_proxies: Sequence[str] | UnsetType | None = UNSET


class Quota(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """A tenant's resource limits; None for no limit. ``disk_gib`` counts the disks of VMs,
    running or not, their standbys, and volumes. ``addresses`` are those that the cluster's
    networks have assigned. ``networks`` are the tenant's overlay networks, whose addresses do
    not count. Neither does the security group ``default``.
    """

    vms: int | UnsetType | None = UNSET
    vcpus: int | UnsetType | None = UNSET
    memory_mib: int | UnsetType | None = UNSET
    disk_gib: int | UnsetType | None = UNSET
    volumes: int | UnsetType | None = UNSET
    snapshots: int | UnsetType | None = UNSET
    addresses: int | UnsetType | None = UNSET
    api_keys: int | UnsetType | None = UNSET
    networks: int | UnsetType | None = UNSET
    security_groups: int | UnsetType | None = UNSET
    routers: int | UnsetType | None = UNSET
    floating_ips: int | UnsetType | None = UNSET
    load_balancers: int | UnsetType | None = UNSET


class RebalancePatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """``at`` and ``days`` replace all times and all days."""

    mode: Literal["off", "recommend", "auto"] | UnsetType | None = UNSET
    relief: Literal["on", "off"] | UnsetType | None = UNSET
    at: Sequence[str] | UnsetType | None = UNSET
    days: (
        Sequence[
            Literal["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"]
        ]
        | UnsetType
        | None
    ) = UNSET
    timezone: str | UnsetType | None = UNSET
    window_min: int | UnsetType | None = UNSET


class RequestLimitsPatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    per_second: int | UnsetType | None = UNSET
    at_once: int | UnsetType | None = UNSET


class ScalingPatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """``target_cpu`` is in percent of a member's vCPUs; initially 60, and ``min`` 1."""

    min: int | UnsetType = UNSET
    max: int | UnsetType = UNSET
    target_cpu: int | UnsetType = UNSET


class Schedule(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """``at``: the times of day, on ``days``, by default every day, in ``timezone``. Work that
    has not begun ``window_min`` minutes after its time waits for the next one.
    """

    at: Sequence[str] | UnsetType = UNSET
    days: (
        Sequence[
            Literal["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"]
        ]
        | UnsetType
    ) = UNSET
    timezone: str | UnsetType = UNSET
    window_min: int | UnsetType = UNSET


class SchedulePatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """Omitted or null fields are unchanged."""

    at: Sequence[str] | UnsetType | None = UNSET
    days: (
        Sequence[
            Literal["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"]
        ]
        | UnsetType
        | None
    ) = UNSET
    timezone: str | UnsetType | None = UNSET
    window_min: int | UnsetType | None = UNSET


class SignOnAnswer(Secret, frozen=True, kw_only=True, repr_omit_defaults=True):
    """The ``handle`` of an SSO login and, in a browser, what the provider has put into the URL."""

    handle: str
    code: str | UnsetType | None = UNSET
    state: str | UnsetType | None = UNSET
    iss: str | UnsetType | None = UNSET


class SignOnPatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    hours: int | UnsetType | None = UNSET
    key_days: int | UnsetType | None = UNSET
    wrong_passwords: int | UnsetType | None = UNSET
    pause_minutes: int | UnsetType | None = UNSET


class SpecParts(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """Any part of a VM's spec; a missing field comes from a template, a flavor or the defaults."""

    vcpus: int | UnsetType | None = UNSET
    memory_mib: int | UnsetType | None = UNSET
    boot: BootPatch | UnsetType | None = UNSET
    power: Literal["running", "paused", "stopped"] | UnsetType | None = UNSET
    disks: Sequence[NewDisk] | UnsetType | None = UNSET
    nics: Sequence[NicSpec] | UnsetType | None = UNSET
    placement: PlacementPatch | UnsetType | None = UNSET
    ha: HaPatch | UnsetType | None = UNSET
    migration: MigrationPatch | UnsetType | None = UNSET
    guest: GuestPatch | UnsetType | None = UNSET
    display: bool | UnsetType | None = UNSET
    hot_plug_ports: int | UnsetType | None = UNSET
    cpu: str | UnsetType | None = UNSET
    cdroms: Sequence[Cdrom] | UnsetType | None = UNSET
    devices: Sequence[DeviceSpec] | UnsetType | None = UNSET
    hugepages_mib: Literal[0, 2, 1024] | UnsetType | None = UNSET
    hardware: HardwarePatch | UnsetType | None = UNSET
    sockets: int | UnsetType | None = UNSET
    container: ContainerPatch | UnsetType | None = UNSET
    max_vcpus: int | UnsetType | None = UNSET
    max_memory_mib: int | UnsetType | None = UNSET
    cpu_limit: float | UnsetType | None = UNSET


class SpecPatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """``sockets``, ``hardware`` and ``boot`` need a stopped VM. ``vcpus`` and ``memory_mib`` of
    a running one can grow to the ``max_vcpus`` and ``max_memory_mib`` that it was started with.
    ``container`` applies at the next start.
    """

    vcpus: int | UnsetType = UNSET
    memory_mib: int | UnsetType = UNSET
    placement: PlacementPatch | UnsetType | None = UNSET
    ha: HaPatch | UnsetType | None = UNSET
    migration: MigrationPatch | UnsetType | None = UNSET
    hot_plug_ports: int | UnsetType | None = UNSET
    cpu: str | UnsetType | None = UNSET
    hardware: HardwarePatch | UnsetType | None = UNSET
    sockets: int | UnsetType | None = UNSET
    boot: BootChange | UnsetType = UNSET
    container: ContainerPatch | UnsetType = UNSET
    max_vcpus: int | UnsetType | None = UNSET
    max_memory_mib: int | UnsetType | None = UNSET
    cpu_limit: float | UnsetType | None = UNSET


class TimesPatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    notice_s: int | UnsetType = UNSET
    settle_s: int | UnsetType = UNSET
    ready_within_s: int | UnsetType = UNSET
    replace_after_s: int | UnsetType = UNSET
    warm_up_s: int | UnsetType = UNSET


class Toleration(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """``value`` null tolerates the taint whatever its value is."""

    key: str
    value: str | UnsetType | None = UNSET


class WebhookSettingsPatch(Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """``hosts`` replaces all hosts to which tenants' webhooks may connect. Each is a name or an
    address, with the port unless that is 443. ``*.example.com`` matches all subdomains, over
    https only.
    """

    hosts: Sequence[str] | UnsetType | None = UNSET
