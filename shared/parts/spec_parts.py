"""Defines the parts of a VM's spec: sizes, firmware, disks, placement, migration.

``shared/model.py`` combines them.
"""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta, Struct

from shared.parts.node_power import NodeLoss
from shared.parts.node_rules import NodeRule
from shared.parts.placement_policies import PlacementPolicy
from shared.parts.taints import Tolerations
from shared.text.names import Hostname, Labels, Name, Reference
from shared.text.open_enum import OpenEnum

VCPUS_MAX = 256
Vcpus = Annotated[int, Meta(ge=1, le=VCPUS_MAX)]
Sockets = Annotated[int, Meta(ge=1, le=VCPUS_MAX)]
MEMORY_MIB_MIN = 32
MEMORY_MIB_MAX = 16 * 1024 * 1024
MemoryMib = Annotated[int, Meta(ge=MEMORY_MIB_MIN, le=MEMORY_MIB_MAX)]
DiskGib = Annotated[int, Meta(ge=1, le=65536)]
DEFAULT_POOL = "default"
# The most disks and NICs that a VM can have.
HotPlugPorts = Annotated[int, Meta(ge=0, le=24)]
HOT_PLUG_PORTS = 8
# An installer, its drivers and two more; the chipset has six ports.
CDROMS_MAX = 4
# Sizes of huge pages in MiB; 0 for ordinary pages.
HugePages = Literal[0, 2, 1024]
# One whole device, in thousandths.
DEVICE = 1000
DEVICES_MAX = 16
DeviceAmount = Annotated[int, Meta(ge=1, le=DEVICES_MAX * DEVICE)]
StartDelayS = Annotated[int, Meta(ge=0, le=3600)]
# Operating systems for which a request can ask for suitable defaults.
OsPreset = Literal["windows"]
Cmdline = Annotated[str, Meta(max_length=2048, pattern=r"^[\x20-\x7e]*$")]


class Firmware(OpenEnum):
    BIOS = "bios"
    UEFI = "uefi"
    UNKNOWN = "unknown"


class BootDevice(OpenEnum):
    DISK = "disk"
    CDROM = "cdrom"
    NET = "net"
    UNKNOWN = "unknown"


BootOrder = Annotated[tuple[BootDevice, ...], Meta(max_length=3)]


class Watchdog(OpenEnum):
    """The action when a guest has started its watchdog and stops feeding it.

    These are the libvirt actions that fit a VM's desired state: the guest keeps running (RESET,
    INJECT_NMI), or ends like a crashed one, which is started again if ``ha.restart`` is set
    (POWEROFF). A paused guest would be resumed at once, since no user has asked for a pause.
    """

    RESET = "reset"
    POWEROFF = "poweroff"
    INJECT_NMI = "inject-nmi"
    UNKNOWN = "unknown"


class DiskSource(Struct, frozen=True, kw_only=True, gc=False):
    """The image that a disk is created from, by id or name.

    ``copy``: a full copy of it, which takes longer to create; otherwise the node's one copy is the
    disk's backing file, and the disk holds only the differences.
    """

    image: Reference
    copy: bool = False


class Cdrom(Struct, frozen=True, kw_only=True, gc=False):
    """A CD drive with an image in it, by id or name, or empty. ``pinned`` is the image's id, which
    is looked up when the image is inserted.
    """

    image: Reference | None = None
    pinned: str | None = None


Iops = Annotated[int, Meta(ge=0, le=10_000_000)]
MibPerS = Annotated[int, Meta(ge=0, le=1_000_000)]


class IoLimits(Struct, frozen=True, kw_only=True, gc=False):
    """Limits of a disk's I/O, reads and writes together; 0 for no limit."""

    iops: Iops = 0
    mib_per_s: MibPerS = 0


class NewDisk(Struct, frozen=True, kw_only=True, gc=False):
    """A disk to create; its size may come from its source, its volume or the flavor.

    Without a ``source`` it begins empty. ``volume`` is the id of an existing volume to attach.
    """

    name: Name
    size_gib: DiskGib | None = None
    pool: Name = DEFAULT_POOL
    source: DiskSource | None = None
    volume: Reference | None = None
    limits: IoLimits = IoLimits()


class DeviceSpec(Struct, frozen=True, kw_only=True, gc=False):
    """Passthrough devices, by their name in the agents' configuration.

    ``amount`` counts in thousandths of one device, and guests get whole ones: 1000, 2000 and so on.
    """

    name: Name
    amount: DeviceAmount = DEVICE


class GuestSpec(Struct, frozen=True, kw_only=True, gc=False):
    """Settings inside the guest: its hostname, by default the VM's name; the SSH keys, by name, of
    its first user's account; and a ``watchdog``, if it has one.
    """

    hostname: Hostname | None = None
    ssh_keys: Annotated[tuple[Name, ...], Meta(max_length=16)] = ()
    watchdog: Watchdog | None = None


class MigrationPolicy(OpenEnum):
    NEVER_DISRUPT = "never-disrupt"
    UNKNOWN = "unknown"


class Topology(OpenEnum):
    """The failure domain of an affinity rule."""

    NODE = "node"
    UNKNOWN = "unknown"


class GroupRule(Struct, frozen=True, kw_only=True, gc=False):
    """A VM that names a group belongs to it; ``hard`` rules exclude nodes, soft ones only score
    them.

    ``label``: nodes with the same value of this label count as one, such as those of a rack.
    ``max_skew``, for anti-affinity: the VM need not be alone, but its rack may have at most this
    many more VMs of the group than the emptiest one that could take it.
    """

    group: Name
    topology: Topology = Topology.NODE
    hard: bool = True
    label: Name | None = None
    max_skew: Annotated[int, Meta(ge=1, le=1000)] | None = None


NodeRules = Annotated[tuple[NodeRule, ...], Meta(max_length=16)]


class PlacementSpec(Struct, frozen=True, kw_only=True, gc=False):
    """Where the VM may run. ``node_labels`` are labels that the node must have with exactly these
    values; ``node_rules`` are further conditions that must all be met. ``tolerations``: nodes with
    these taints may still host it.
    """

    node_labels: Labels = {}
    node_rules: NodeRules = ()
    tolerations: Tolerations = ()
    affinity: Annotated[tuple[GroupRule, ...], Meta(max_length=8)] = ()
    anti_affinity: Annotated[tuple[GroupRule, ...], Meta(max_length=8)] = ()
    policy: PlacementPolicy | None = None


class HaSpec(Struct, frozen=True, kw_only=True, gc=False):
    """``restart``: a guest that crashes is started again, with back-off.

    ``on_node_loss``: whether the VM starts on another node once its own is confirmed off. A VM
    whose disks are local always waits for its node, as does one without ``restart``. VMs with a
    higher ``priority`` start first. After a node's boot or failure, the tenant's VMs with a lower
    one wait until this VM's guest agent answers, but at most ``start_delay_s``.
    """

    restart: bool = True
    on_node_loss: NodeLoss = NodeLoss.RESTART
    priority: Annotated[int, Meta(ge=0, le=1000)] = 0
    start_delay_s: StartDelayS = 0


DowntimeMs = Annotated[int, Meta(ge=50, le=10_000)]
USUAL_DOWNTIME_MS = 300


class MigrationSpec(Struct, frozen=True, kw_only=True, gc=False):
    """Settings for migrations of the VM.

    ``strict``: its guest is resumed on the new node only once the old one is proven stopped, which
    costs more than a second of downtime. ``max_downtime_ms``: QEMU switches over only when it
    expects to need no longer. ``rebalance``: the balancer may move it.
    """

    policy: MigrationPolicy = MigrationPolicy.NEVER_DISRUPT
    strict: bool = False
    max_downtime_ms: DowntimeMs = USUAL_DOWNTIME_MS
    rebalance: bool = True
