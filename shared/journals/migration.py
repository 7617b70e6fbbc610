"""Defines the records of migrations and drains: claims, stages, pending cleanups, saga journals.

``shared/model.py`` puts them into the records; ``shared/derived/states.py`` has the transitions.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from shared.parts.attachments import PoolFile
from shared.text.open_enum import OpenEnum


class MigrationStage(OpenEnum):
    """The stage of an open migration; it is recorded before the two nodes get it.

    It is sent to source and destination until both have answered it.
    """

    REQUESTED = "requested"  # nothing is assigned yet, and no node has an order
    PREPARE = "prepare"  # the destination prepares
    TRANSFER = "transfer"  # the source migrates the guest, once
    ABORT = "abort"  # the source aborts its transfer, or never begins it
    LOOK = "look"  # both report their state, and change nothing
    CLEAN = "clean"  # the destination deletes all it has prepared
    RESUME = "resume"  # the destination is proven empty: the guest resumes on the source
    FINALIZE = "finalize"  # the destination owns the VM: the source deletes its domain and files
    UNKNOWN = "unknown"


class EndState(OpenEnum):
    """The state of one end of a migration, as its agent sees it: the rows of the outcome table.

    ``away``: paused by a migration that switched over. ``held``: paused by the agent or a user.
    ``ready``: everything has arrived, and the guest waits to be resumed. ``never_ran``: the guest
    arrived, and ended before it was resumed; its definition stays. ``off``: its node is proven off;
    no agent reports that, the control plane puts it in.
    """

    ABSENT = "absent"
    DOWN = "down"
    RUNNING = "running"
    MOVING = "moving"
    AWAY = "away"
    HELD = "held"
    INCOMING = "incoming"
    READY = "ready"
    NEVER_RAN = "never_ran"
    OFF = "off"
    UNKNOWN = "unknown"


class MigrationClaim(Struct, frozen=True, kw_only=True, gc=False):
    """An open migration of a VM: while it exists, both nodes count as possible owners.

    ``generation`` is the destination's, in its boot ``boot_id``; 0 before it is assigned.
    ``copied`` names the disks whose content is copied; the others are on shared storage. Of these,
    ``over_images`` are to lie over images on the destination, and do once it is ready.
    ``unclean``: the destination accepts nothing any more, but has not deleted all yet.
    ``rebalances``: the balancer has asked, so the guest pauses no longer than is usual.
    ``auto_converge``: QEMU may throttle the guest. ``max_downtime_ms`` replaces the VM's own limit,
    unless it is 0.
    """

    operation: str
    stage: MigrationStage
    source: str
    source_generation: int
    destination: str | None = None
    generation: int = 0
    boot_id: str = ""
    copied: tuple[str, ...] = ()
    over_images: tuple[str, ...] = ()
    unclean: bool = False
    rebalances: bool = False
    # The memory files of snapshots that are copied.
    memory: tuple[PoolFile, ...] = ()
    # The connections that carry the guest's memory.
    connections: int = 1
    auto_converge: bool = False
    max_downtime_ms: int = 0


class Leftover(Struct, frozen=True, kw_only=True, gc=False):
    """A pending cleanup: a node that may still have a domain of an earlier generation, and disks to
    delete there.

    While there is one, the VM is not started on any node, since it might run there; unless the
    cleanup is ``empty``: only files are left there. ``arrival``: the VM was to migrate to that
    node. ``at_rest`` (offline): the VM was proven stopped when it left, so that it need not wait
    for a node that becomes unreachable. ``fetch`` is the operation that copies a stopped VM's
    ``files`` to that node; they stay while it has its claim.
    """

    node: str
    generation: int
    disks: tuple[str, ...] = ()
    empty: bool = False
    arrival: bool = False
    at_rest: bool = False
    fetch: str = ""
    files: tuple[PoolFile, ...] = ()
    # Memory files of snapshots to delete there.
    memory: tuple[PoolFile, ...] = ()


class MigrationFigures(Struct, frozen=True, kw_only=True, gc=False):
    """Duration, downtime and size of a migration, as QEMU and libvirt measure them.

    ``throttle_percent``: the largest share of its CPU time that auto-converge took from the guest.
    """

    total_ms: int = 0
    downtime_ms: int = 0
    transferred_bytes: int = 0
    throttle_percent: int = 0


class CopyFigures(Struct, frozen=True, gc=False):
    """The bytes of a direct copy. Holes are not read; holes and zeros are skipped.

    ``bytes_sent`` counts what was on the wire, after compression.
    """

    bytes_read: int = 0
    bytes_sent: int = 0
    bytes_skipped: int = 0


class MovedFile(Struct, frozen=True, kw_only=True, gc=False):
    """A file of a stopped VM. Its backing file is ``below``, in the same pool, or the node's copy
    of ``image``; it has none where neither is set.
    """

    pool: str
    name: str
    below: str | None = None
    image: str | None = None


class StoppedMove(Struct, frozen=True, kw_only=True, gc=False):
    """An offline migration; a start changes its highest ``generation``.

    When it was requested, the VM ``was_stopped`` by its user, and ``was_proven`` stopped. ``stamp``
    identifies the timestamps of the ``files`` before they were copied. ``mib_per_s`` and
    ``compress`` are from the request.
    """

    generation: int
    was_stopped: bool
    was_proven: bool
    files: tuple[MovedFile, ...] = ()
    stamp: str = ""
    mib_per_s: int = 0
    compress: bool = False


class MigrationJournal(Struct, frozen=True, kw_only=True, tag="migration", gc=False):
    """The request and the decisions of a migration; nodes are ids.

    ``companions`` are VMs that must run together with this one and are moved in the same request:
    until they follow, they may be apart. ``stopped``: the files of a stopped VM are copied.

    ``rebalances``: the balancer has asked for it. ``awaited`` is set while it waits in the queue:
    the nodes that can take the VM, when all of them are busy; empty when it waits for something
    other than a slot. ``auto_converge`` and ``max_downtime_ms`` are as requested; an emulated guest
    gets neither.
    """

    source: str
    requested: str | None = None
    destination: str | None = None
    generation: int = 0
    figures: MigrationFigures | None = None
    companions: tuple[str, ...] = ()
    stopped: StoppedMove | None = None
    rebalances: bool = False
    awaited: tuple[str, ...] | None = None
    auto_converge: bool = False
    max_downtime_ms: int = 0


class VmLeft(Struct, frozen=True, kw_only=True, gc=False):
    """A VM that cannot leave the node, or not yet, and the reason."""

    vm: str
    name: str
    reason: str


class DrainTry(Struct, frozen=True, kw_only=True, gc=False):
    """The last migration with which a drain tried to move one VM, and the number of attempts.

    ``code`` and ``detail`` are the problem it ended with: history keeps that for a while only.
    """

    vm: str
    operation: str
    count: int
    at: datetime
    ended_at: datetime | None = None
    code: str = ""
    detail: str = ""


class Unanswered(Struct, frozen=True, gc=False):
    """A node that has not responded to a drain's query, and since when."""

    node: str
    since: datetime


class DrainJournal(Struct, frozen=True, kw_only=True, tag="drain", gc=False):
    """``cordoned``: the drain itself cordoned its node. ``skip`` are VM ids.

    ``total`` is how many VMs the node had when the drain began. ``refused`` are stopped VMs that
    stay because their new node refused them; none is tried twice. ``unanswered`` are nodes that
    have not responded yet. A maintenance ``run``'s drain moves only guests, and succeeds without
    the skipped ones. ``auto_converge`` and ``max_downtime_ms`` apply to its migrations.
    """

    reason: str = ""
    skip: tuple[str, ...] = ()
    cordoned: bool = False
    total: int = 0
    tries: tuple[DrainTry, ...] = ()
    left: tuple[VmLeft, ...] = ()
    refused: tuple[VmLeft, ...] = ()
    unanswered: tuple[Unanswered, ...] = ()
    run: str = ""
    auto_converge: bool = False
    max_downtime_ms: int = 0
