"""Defines what VMs, nodes and operations record about a migration between clusters.

See docs/decisions/0094-migration-between-clusters.md.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from shared.parts.attachments import Port
from shared.text.open_enum import OpenEnum

# Begins the note that says what an operation waits for.
WAITING = "waiting: "


class TransitStage(OpenEnum):
    """Where a VM stands in a migration; the first three are the destination's."""

    STANDBY = "standby"  # it gets copies for a recovery plan, or keeps those that it has got
    ARRIVING = "arriving"
    RECEIVED = "received"  # it has the last copy, and waits for the source's decision
    COPYING = "copying"
    STOPPING = "stopping"
    STOPPED = "stopped"
    RELEASING = "releasing"  # its node is persisting the departure
    MIGRATED = "migrated"
    RESUMING = "resuming"  # cancelled, but the guest may still obey the request to shut down
    UNKNOWN = "unknown"


ARRIVING_STAGES = frozenset({TransitStage.STANDBY, TransitStage.ARRIVING, TransitStage.RECEIVED})
LEAVING_STAGES = frozenset(
    {TransitStage.COPYING, TransitStage.STOPPING, TransitStage.STOPPED, TransitStage.RELEASING}
)


class Counterpart(Struct, frozen=True, kw_only=True, gc=False):
    """The VM's other record: ``vm`` in the cluster ``cell``, which is named ``peer`` here.

    ``operation`` is the destination's.
    """

    operation: str
    peer: str
    cell: str
    vm: str


class Departed(Struct, frozen=True, gc=False):
    """A node's fact: the VM may run elsewhere. Only a leader of ``epoch`` can withdraw that."""

    to: Counterpart
    epoch: int


class MovedVolume(Struct, frozen=True, kw_only=True, gc=False):
    """A disk that is an attached volume.

    ``source_id`` is the volume's id at the source. Only a standby VM has it, since another volume
    may take a disk's name between two copies.
    """

    disk: str
    name: str
    protected: bool = False
    source_id: str | None = None


class Arrival(Struct, frozen=True, kw_only=True, gc=False):
    """What the destination needs to finish or undo a migration, also without its operation.

    The copies are files of ``series`` on ``node``, and ``copy`` is the last one. ``source_epoch``
    is the source's at the start: within it, the source knows every operation that it has opened.
    """

    series: str
    source_epoch: int
    node: str = ""
    copy: str = ""
    volumes: tuple[MovedVolume, ...] = ()
    protected: bool = False
    # The source has cancelled, or has never heard of the operation.
    is_void: bool = False
    # It is from a restored backup, and no node has confirmed that the hold was not lifted since.
    is_doubtful: bool = False
    # The machine's UUID, if it has migrated back: the old VM has that until step ``place``.
    uuid: str = ""
    # The recovery plan of a standby VM; empty once it has left that.
    plan: str = ""


class GivenUp(Struct, frozen=True, kw_only=True, gc=False):
    """What a migrated VM had before its guest migrated back; ``volumes`` are names, by id."""

    name: str
    uuid: str
    ports: tuple[Port, ...]
    volumes: dict[str, str]
    # That migration was undone, so it gets all this back once the held VM is gone.
    is_undone: bool = False


class Transit(Struct, frozen=True, kw_only=True, gc=False):
    """``was_running``: the migration has shut the guest down, so it starts again in one cluster.

    ``request`` is the number of that shutdown. ``persisted_on`` is the node that has the departure.
    """

    stage: TransitStage
    other: Counterpart
    since: datetime
    was_running: bool = False
    request: int = 0
    persisted_on: str = ""
    arrival: Arrival | None = None
    given_up: GivenUp | None = None

    @property
    def departure(self) -> Counterpart | None:
        """What the VM's node has to persist, if the VM may run in the other cluster."""
        is_released = self.stage in (TransitStage.RELEASING, TransitStage.MIGRATED)
        return self.other if is_released else None

    @property
    def is_standby(self) -> bool:
        """Whether a recovery plan has created the VM, which has not failed over yet."""
        return self.stage is TransitStage.STANDBY or bool(self.arrival and self.arrival.plan)

    @property
    def why_held(self) -> str:
        """Why the VM must not start, and what to do; empty if it may."""
        peer = self.other.peer
        if self.stage in LEAVING_STAGES or self.stage is TransitStage.RESUMING:
            return ""
        if self.is_standby:
            return f"it is the standby of a VM in {peer}, which may run (novacron recovery ls)"
        if self.stage in ARRIVING_STAGES:
            return f"it is migrating from {peer}, where it may still run (novacron vm show)"
        return (
            f"it has migrated to {peer}, as {self.other.vm}: if it is off there and stays off, run "
            "novacron vm reclaim --confirm-off"
        )


class PeerJournal(Struct, frozen=True, kw_only=True, gc=False, tag="peer"):
    """The destination's progress. ``machine`` is the digest of the VM that was planned.

    ``base`` is the last complete copy, and ``copy`` the one in progress since ``began_at``.
    ``copies`` counts the complete ones, and ``failures`` the failed ones in a row; with
    ``has_leftovers``, the node has files of one. No answer has come since ``silent_since``.
    """

    machine: str
    max_downtime_s: int
    mib_per_s: int = 0
    is_open: bool = False
    base: str = ""
    copy: str = ""
    began_at: datetime | None = None
    copies: int = 0
    failures: int = 0
    has_leftovers: bool = False
    silent_since: datetime | None = None
