"""Defines the records of standbys: which VMs have one, and the copies that another node keeps.

The copies have a record of their own, since each change of a VM's record breaks its users'
``If-Match``.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime
from typing import Annotated

from msgspec import Meta, Struct, field

from shared.model import DEFAULT_TENANT, Record
from shared.parts.containers import ContainerSpec
from shared.parts.node_power import NodeLoss
from shared.text.names import Labels, Name

# The leader compares every standby with the labels of its tenant's VMs.
STANDBYS_MAX = 1000
# A transfer takes seconds, however little has changed.
EverySeconds = Annotated[int, Meta(ge=5, le=86_400)]
# Each copy is a file that a guest reads through after it has started from a later one.
RetainedCopies = Annotated[int, Meta(ge=1, le=24)]
MibPerSecond = Annotated[int, Meta(ge=0, le=1_000_000)]
EVERY_S = 300
KEEP = 3
# A copy that is older than so many intervals raises the alarm, and no VM starts from it unasked.
INTERVALS_MAX = 4
# Of a container's settings in each copy: all 24 copies are in one record.
SETTINGS_IN_COPY_BYTES_MAX = 8192


class Standby(Record, frozen=True, kw_only=True):
    """Has another node keep recent copies of VMs of its tenant: of the one with the id ``vm``, or
    of those with all of ``labels``.

    ``node`` is the id of the node for the copies, and ``pool`` their pool there; empty to have them
    chosen. ``mib_per_s`` limits each transfer; 0 for no limit. ``compress`` uses zstd for it.
    """

    name: Name
    tenant: str = DEFAULT_TENANT
    created_at: datetime
    updated_at: datetime
    vm: str = ""
    labels: Labels = field(default_factory=dict)
    every_s: int = EVERY_S
    keep: int = KEEP
    node: str = ""
    pool: str = ""
    mib_per_s: int = 0
    compress: bool = False
    on_node_loss: NodeLoss = NodeLoss.WAIT


class StandbyDisk(Struct, frozen=True, kw_only=True, gc=False):
    """A disk of a VM, and the pool of its copies; ``volume`` is the id of an attached one.

    The copies are encrypted with ``key``, as the disk was.
    """

    name: str
    pool: str
    size_gib: int
    volume: str | None = None
    key: str = ""


class StandbyCopy(Struct, frozen=True, kw_only=True, gc=False):
    """All disks of a VM as they were no earlier than ``at``, compared and flushed.

    ``generation`` is the VM's highest one then, and ``change`` the last one of its disks.
    ``at_rest``: the VM was stopped, so that the copy lacks nothing until one of the two changes.
    ``why_whole`` says why disks were copied whole; empty if only changes were.
    ``firmware`` is the id of that moment's ``SavedFirmware``, if the VM had a ``tpm`` or
    ``secure_boot``. ``container`` has a container VM's settings then, unless they were too large,
    and ``seed`` the id of their environment.
    """

    id: str
    at: datetime
    disks: tuple[StandbyDisk, ...]
    generation: int
    change: int
    at_rest: bool = False
    why_whole: str = ""
    sent_bytes: int = 0
    took_s: float = 0.0
    firmware: str = ""
    tpm: bool = False
    secure_boot: bool = False
    container: ContainerSpec | None = None
    seed: str | None = None


class StandbySeries(Record, frozen=True, kw_only=True):
    """The copies of one VM on one node, oldest first; ``standby`` is the id of what asks for them.

    ``disks`` are those that the node has reserved space for. ``node`` is empty while no node can
    take the copies. ``problem`` is why that is so, or why the last transfer has failed.

    A VM has two series while its standby moves: the earlier one is ``superseded``, and stays until
    the later one has a copy. A series that is ``deleting`` counts only towards allocated space.
    One that is ``foreign`` has a recovery plan's copies from a peer, and its VM reserves the space.
    """

    vm: str
    tenant: str = DEFAULT_TENANT
    standby: str
    created_at: datetime
    node: str = ""
    disks: tuple[StandbyDisk, ...] = ()
    copies: tuple[StandbyCopy, ...] = ()
    problem: str = ""
    superseded: bool = False
    deleting: bool = False
    foreign: bool = False


def copy_file(series_id: str, disk: str, copy_id: str) -> str:
    """Return the name of the file that a copy adds to a disk's.

    It is unlike the names of a VM's own files, which a failed migration deletes by their prefix.
    """
    return f"{series_id}.{disk}.{copy_id}.qcow2"


def gib_by_pool(disks: Iterable[StandbyDisk]) -> dict[str, int]:
    """Return the space that copies of disks may take in each pool."""
    sizes: dict[str, int] = {}
    for disk in disks:
        sizes[disk.pool] = sizes.get(disk.pool, 0) + disk.size_gib
    return sizes
