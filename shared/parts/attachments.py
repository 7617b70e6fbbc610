"""Records the networks, images and files behind a VM's NICs and disks, as they were when the VM
got them.

A node needs nothing else to attach them: networks and images are not looked up again, and neither
changes while a VM uses it.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable
from datetime import datetime
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import replace

from shared.parts.disk_moves import DiskMove, DiskPivot
from shared.parts.encryption.disk_keys import DiskKey
from shared.parts.ovn import OvnPort

# A node evaluates two rules for each of them, for every packet.
VIRTUAL_IPS_MAX = 8
VirtualIps = Annotated[
    tuple[Annotated[str, Meta(max_length=45)], ...], Meta(max_length=VIRTUAL_IPS_MAX)
]


class BridgeFacts(Struct, frozen=True, kw_only=True, gc=False):
    """A node's bridge; ``vlans``: its libvirt can connect a guest's NIC to a VLAN of it.

    ``trunks``: it can also limit a NIC to the tags of a trunk.
    """

    name: str
    vlans: bool = False
    trunks: bool = False


class NatFacts(Struct, frozen=True, kw_only=True, gc=False):
    """A network that each node makes for itself: guests reach out through their node, with NAT."""

    subnet: str
    gateway: str


class UsedSubnet(Struct, frozen=True, kw_only=True, gc=False):
    """A subnet that a node uses itself; ``user`` says for what.

    ``routed``: it is reached through a router. ``active`` is False for a libvirt network that is
    stopped.
    """

    subnet: str
    user: str
    routed: bool = False
    active: bool = True


def clashing(
    subnet: str, used: Iterable[UsedSubnet], *, is_there: bool = False
) -> UsedSubnet | None:
    """Return the used subnet that keeps a node from making a network with these addresses.

    A small part of a routed subnet, such as of all of 10.0.0.0/8, may overlap. If the network
    ``is_there`` already, it may be part of any subnet: releases before 0.5 made such networks, and
    their VMs have to start again.
    """
    ours = ipaddress.ip_network(subnet)
    for each in used:
        theirs = ipaddress.ip_network(each.subnet)
        is_part = (each.routed or is_there) and ours.prefixlen > theirs.prefixlen
        if theirs.version == ours.version and theirs.overlaps(ours) and not is_part:
            return each
    return None


class Port(Struct, frozen=True, kw_only=True, gc=False):
    """The network side of a VM's NIC, and the NIC's addresses.

    ``network`` is its name. ``bridge`` is empty where each node's own configuration names one for
    the network, and where there is ``nat`` or ``ovn``. ``address`` has its prefix length, such as
    ``10.0.4.17/24``; without one the guest gets its address from a server in that network, also by
    DHCPv6 if ``dhcp6`` is set. ``guarded``: the node drops packets from the NIC with another
    sender's address (anti-spoofing), except its ``virtual_ips``. It has given up its
    ``leaving_ips``, which stay reserved until its node has confirmed that, or its guest has ended.
    ``trunk``: only frames with these VLAN tags pass. ``drops_tags``: the node drops the NIC's
    tagged frames, although it is not guarded.
    """

    network: str
    mac: str
    bridge: str = ""
    vlan: int | None = None
    trunk: str | None = None
    nat: NatFacts | None = None
    address: str | None = None
    gateway: str | None = None
    dns: tuple[str, ...] = ()
    guarded: bool = False
    dhcp6: bool = False
    ovn: OvnPort | None = None
    virtual_ips: tuple[str, ...] = ()
    leaving_ips: tuple[str, ...] = ()
    drops_tags: bool = False

    @property
    def reserved_ips(self) -> tuple[str, ...]:
        """The addresses besides its own that its guest may be able to use."""
        return self.virtual_ips + self.leaving_ips

    @property
    def passes_all_tags(self) -> bool:
        """Whether its guest can send into the other VLANs of its node's bridge."""
        return not (self.guarded or self.drops_tags or self.trunk or self.nat or self.ovn)

    @property
    def network_key(self) -> str:
        """The ``key`` of its network."""
        return self.network if self.ovn is None else self.ovn.network


class DiskOrigin(Struct, frozen=True, kw_only=True, gc=False):
    """The image that a VM's disk was made from; ``disk`` is its name in the spec.

    ``copied``: the disk is a full copy of it; otherwise the node's copy is its backing file, which
    it needs as long as it exists.
    """

    disk: str
    image: str
    copied: bool = False


class DiskFiles(Struct, frozen=True, kw_only=True, gc=False):
    """The volumes that a disk consists of in its pool: each is the backing file of the next, and
    the guest writes to the last.
    """

    disk: str
    files: tuple[str, ...]


class PoolFile(Struct, frozen=True, kw_only=True, gc=False):
    """A volume in a pool."""

    pool: str
    name: str


class UnconfirmedTop(Struct, frozen=True, kw_only=True, gc=False):
    """A volume's top ``file`` that a lost node may never have created.

    It counts only in the cluster's ``epoch``: after a restore of the control plane, a guest may
    have written to the file since.
    """

    file: str
    epoch: int


class SnapshotMemory(Struct, frozen=True, kw_only=True, gc=False):
    """The memory of the guest of ``generation``, written by the disk change ``change``.

    ``node`` is the id of the only node that has the ``file``; empty in a shared pool. ``size_mib``
    is the guest's memory, and ``stored_mib`` the size of the file: 0 until its node has confirmed
    it. The guest resumes with the CPU model ``cpu``, and only with the same ``hardware``.
    ``is_outdated``: another tool has merged later data into the snapshot's files.
    """

    file: PoolFile
    node: str = ""
    change: int
    generation: int
    size_mib: int
    stored_mib: int = 0
    cpu: str = ""
    hardware: dict[str, str] = {}
    is_outdated: bool = False


class PendingResume(Struct, frozen=True, kw_only=True, gc=False):
    """The right of one start to load the memory of a ``snapshot``, after the revert ``change``.

    ``generation`` is that of the permit that has taken it, or 0. That start fails with the
    ``obstacle``, if there is one.
    """

    snapshot: str
    change: int
    generation: int = 0
    obstacle: str = ""


class VmSnapshot(Struct, frozen=True, kw_only=True, gc=False):
    """A snapshot of a VM's disks: ``files`` hold their state, and do not change any more.

    ``quiesced``: the guest's filesystems were frozen. ``replaced``: a restore has replaced these
    disks, maybe not all of the VM's; the snapshot is kept for up to ``deleted_vms.keep_s``.
    ``uefi_variables`` are the VM's from before, None if the restore left them.
    ``temporary``: a clone reads its files, so none of them is merged; users do not see it.
    """

    id: str
    name: str
    created_at: datetime
    files: tuple[DiskFiles, ...]
    quiesced: bool = False
    replaced: bool = False
    uefi_variables: bytes | None = None
    temporary: bool = False
    # The id of the ``SavedFirmware`` that belongs to these disks.
    firmware: str = ""
    # The id of the schedule that took it, and may delete it.
    schedule: str = ""
    memory: SnapshotMemory | None = None


class DiskState(Struct, frozen=True, kw_only=True, gc=False):
    """The changes of a VM's disks since they were made.

    ``change`` is the number of the last change. ``files`` names the disks that no longer consist of
    their first file alone. ``discarded`` files are deleted once no other file needs them.
    ``rewound`` is the number of the last change after which they had earlier data, or another VM's:
    no backup goes on from one before. If that change has only given some disks new files, whose
    changes are not marked, ``misleading`` is the number of the last such change before it: a backup
    may go on from one in between, and reads these disks whole.

    ``lazy`` names the disks that still read from a vault what their file lacks. In the change that
    gives them a complete file, the earlier one is ``discarded``. ``move`` is that of a disk to
    another pool, until its node has made or refused the change that ends it. While there is a
    ``pivot``, its new file may have taken the place of its old one in all these chains.

    ``keys`` names the disks whose files must all be encrypted, except an image below them.
    """

    change: int = 0
    files: tuple[DiskFiles, ...] = ()
    snapshots: tuple[VmSnapshot, ...] = ()
    discarded: tuple[PoolFile, ...] = ()
    rewound: int = 0
    misleading: int | None = None
    lazy: tuple[str, ...] = ()
    move: DiskMove | None = None
    pivot: DiskPivot | None = None
    keys: tuple[DiskKey, ...] = ()

    def key_of(self, disk: str) -> str:
        """Return the id of a disk's key; empty for a disk in clear."""
        for entry in self.keys:
            if entry.disk == disk:
                return entry.key
        return ""

    def with_key(self, disk: str, key: str) -> DiskState:
        """Return the state with a disk's key; without one, the disk is in clear or gone."""
        others = tuple(entry for entry in self.keys if entry.disk != disk)
        return replace(self, keys=(*others, DiskKey(disk, key)) if key else others)


def subnet_of(port: Port) -> str | None:
    """Return the subnet of a port's address, if it has one."""
    return None if port.address is None else str(ipaddress.ip_interface(port.address).network)


def bare_address(address: str) -> str:
    """Return an address without its prefix length."""
    return address.partition("/")[0]
