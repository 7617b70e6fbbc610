"""Defines the events that the simulation observes, and that the invariants check."""

from __future__ import annotations

from msgspec import Struct

from shared.model import DEFAULT_TENANT, Record
from shared.parts.live.changes import LiveHardware
from shared.records.coordination import LeaderKey
from shared.records.history_entries import HistoryEntry
from tests.sim.observers.decisions import DecisionEvent
from tests.sim.observers.import_events import ImportEvent
from tests.sim.observers.key_events import KeyEvent
from tests.sim.observers.overlay_events import OverlayEvent
from tests.sim.observers.sign_on_replay import SignOnEvent


class Committed(Struct, frozen=True):
    """One revision; a record of None was deleted. ``writer`` is a process's incarnation.

    ``date_s`` is what the leader's clock showed when it made the commit marker.
    """

    revision: int
    writer: str
    leader: LeaderKey | str | None = ""
    records: tuple[tuple[type[Record], str, Record | None], ...] = ()
    history: tuple[HistoryEntry, ...] = ()
    trimmed: tuple[int, ...] = ()
    time_s: float = 0.0
    date_s: int = 0

    @property
    def changes_state(self) -> bool:
        return bool(self.records or self.history or self.trimmed)


class Started(Struct, frozen=True):
    """A guest of this VM and generation began to run; told by the hypervisor's model.

    ``paused``: it has come as a user has paused it, and has not run one instruction here.
    ``size`` are its vCPUs and its memory.
    """

    node: str
    boot_id: str
    vm_id: str
    generation: int
    paused: bool = False
    size: tuple[int, int] | None = None


class Left(Struct, frozen=True):
    """A guest stands still, neither running nor ended: it may go on elsewhere, or was held."""

    node: str
    vm_id: str
    generation: int


class Arrived(Struct, frozen=True):
    """All of a guest has come to a node; whether it goes on there is still to be seen."""

    node: str
    vm_id: str
    generation: int


class SetOut(Struct, frozen=True):
    """An agent begins to move a guest away, to run on as this generation."""

    node: str
    vm_id: str
    generation: int


class StillRuns(Struct, frozen=True):
    """A guest that libvirt let go on runs on, with agent and libvirtd up for so long."""

    node: str
    vm_id: str
    generation: int
    attended_s: float


class Resumed(Struct, frozen=True):
    """A guest that stood still goes on; ``by_libvirt``: of its own accord."""

    node: str
    vm_id: str
    generation: int
    by_libvirt: bool


class Ended(Struct, frozen=True):
    """A guest runs no more; ``by_agent``: at an agent's word; ``rebooted``: by its reboot."""

    node: str
    vm_id: str
    generation: int
    by_agent: bool
    rebooted: bool = False


class Erased(Struct, frozen=True):
    """A domain of a VM was removed from its node; or its volume, from a pool that others share.

    ``merged``: all that it held is in the one that it lay over. ``attached``: a guest on that
    node writes to it.
    """

    node: str
    vm_id: str
    volume: str = ""
    shared: bool = False
    merged: bool = False
    attached: bool = False


class Restarting(Struct, frozen=True):
    """An agent asks libvirt to reboot or to reset a guest."""

    node: str
    vm_id: str
    generation: int


class Pausing(Struct, frozen=True):
    """An agent asks libvirt to pause a guest until further notice."""

    node: str
    vm_id: str
    generation: int


class DeleteAsked(Struct, frozen=True):
    """A client is about to ask for a VM's deletion; from now on it may go."""

    vm_id: str


class ToldGone(Struct, frozen=True):
    """A client's change of a VM was refused because the VM does not exist."""

    vm_id: str


class Acknowledged(Struct, frozen=True):
    """A client was told that its operation is accepted; ``key``: which it had sent with it."""

    operation_id: str
    vm_id: str
    key: str = ""


class Viewed(Struct, frozen=True):
    """A client was shown all VMs of a tenant as of a revision, each at its own.

    It had asked for at least ``floor``.
    """

    revision: int
    floor: int
    vms: tuple[tuple[str, int], ...] = ()
    tenant: str = DEFAULT_TENANT


class Shown(Struct, frozen=True):
    """An answer to a client of a tenant had something of a VM."""

    tenant: str
    vm_id: str


class Admitted(Struct, frozen=True):
    """A replica let a user see a tenant's VMs, or change them."""

    user: str
    tenant: str
    changes: bool
    time_s: float


class Counted(Struct, frozen=True):
    """What a process says that a tenant uses, and what its records add up to."""

    incarnation: str
    tenant: str
    said: tuple[int, ...]
    counted: tuple[int, ...]


class Measured(Struct, frozen=True):
    """The size of a collection in a process, and its limit."""

    incarnation: str
    what: str
    count: int
    limit: int


class RecordsLost(Struct, frozen=True):
    """etcd's data are gone, and with them every right that a record gave; guests and disks stay."""

    date_s: int = 0


class SaidOff(Struct, frozen=True):
    """A person or a power device says that a node's boot is over; ``is_lie``: it goes on."""

    node: str
    boot_id: str
    is_lie: bool = False


class BootEnded(Struct, frozen=True):
    """A node with a watchdog daemon has lost its power, or was reset."""

    node: str
    boot_id: str


class WrongBackup(Struct, frozen=True):
    """A vault has a backup that would restore something else than what was on the disk."""

    complaint: str


class BaseImageDeleted(Struct, frozen=True):
    """An image's copy was deleted from a Ceph pool, which still has these ``overlays`` on it."""

    image: str
    overlays: tuple[str, ...]


class HardwareSeen(Struct, frozen=True):
    """A guest that can grow has begun to run on a node, or was changed there.

    ``addresses`` are the MACs and IP addresses of its NICs, each with its network.
    ``virtual_ips`` also pass its node's anti-spoofing.
    """

    node: str
    vm_id: str
    generation: int
    hardware: LiveHardware
    addresses: tuple[str, ...] = ()
    virtual_ips: tuple[str, ...] = ()


class MemoryResumed(Struct, frozen=True):
    """A guest runs from a snapshot's memory; ``has_its_disks``: they are as it has left them."""

    vm_id: str
    has_its_disks: bool


class WrongClone(Struct, frozen=True):
    """A clone may start, whose disks are not what its original had."""

    complaint: str


class WrongExport(Struct, frozen=True):
    """A download is complete, or an image is ready, that differs from its disk."""

    complaint: str


class CheckpointChanged(Struct, frozen=True):
    """An export has made or deleted a checkpoint."""

    complaint: str


class WrongFile(Struct, frozen=True):
    """A complete listing or download differs from its backup."""

    complaint: str


class BackupPruned(Struct, frozen=True):
    """A vault has deleted a backup that has a helper."""

    complaint: str


class HelperStayed(Struct, frozen=True):
    """A helper runs on a connected node, and the records say that it has ended."""

    complaint: str


class LostWrites(Struct, frozen=True):
    """A guest whose disk moves, or has moved, lacks what it had."""

    complaint: str


class EarlyHeader(Struct, frozen=True):
    """A header skips a file whose data the lower one lacks."""

    complaint: str


class HelperOutlives(Struct, frozen=True):
    """A VM runs or may start on another node than the helper that merges its files."""

    complaint: str


class WrongCopy(Struct, frozen=True):
    """A standby has a recorded copy that is not what its VM's disks had."""

    complaint: str


class ShownCurrent(Struct, frozen=True):
    """A replica with the latest records has shown a VM's standby as ``current``."""

    vm_id: str


class WrongArrival(Struct, frozen=True):
    """A VM has moved to a node that lacks some of its data."""

    complaint: str


class UsedPartialCopy(Struct, frozen=True):
    """A guest has opened a file that the checkpoint of a direct copy names."""

    complaint: str


class WrongUndelete(Struct, frozen=True):
    """An undeleted VM or volume lacks something that it had when it was deleted."""

    complaint: str


class SpaceWithheld(Struct, frozen=True):
    """A VM gets no space, or a pool stays full, because of the disks of deleted VMs."""

    complaint: str


class TpmStarted(Struct, frozen=True):
    """What a guest finds when it starts or arrives; ``is_reverted`` is None if either may hold."""

    vm_id: str
    secret: int
    acceptable: tuple[int, ...]
    is_reverted: bool | None
    has_new_id: bool


class TpmRecorded(Struct, frozen=True):
    """The recorded secret has changed without a revert; ``is_newest``: the guest has it now."""

    vm_id: str
    secret: int
    replaced: int
    is_newest: bool


class Died(Struct, frozen=True):
    """A process ended, or a callback failed, by an error of its own."""

    incarnation: str
    error: str


SimEvent = (
    Committed
    | Started
    | Left
    | Arrived
    | SetOut
    | StillRuns
    | Resumed
    | MemoryResumed
    | HardwareSeen
    | Ended
    | Erased
    | Restarting
    | Pausing
    | DeleteAsked
    | ToldGone
    | Acknowledged
    | Viewed
    | Shown
    | Admitted
    | Counted
    | Measured
    | RecordsLost
    | SaidOff
    | BootEnded
    | WrongBackup
    | WrongClone
    | WrongExport
    | WrongFile
    | BackupPruned
    | HelperStayed
    | CheckpointChanged
    | BaseImageDeleted
    | LostWrites
    | EarlyHeader
    | HelperOutlives
    | WrongCopy
    | ShownCurrent
    | WrongArrival
    | UsedPartialCopy
    | WrongUndelete
    | SpaceWithheld
    | TpmStarted
    | TpmRecorded
    | DecisionEvent
    | ImportEvent
    | KeyEvent
    | OverlayEvent
    | SignOnEvent
    | Died
)
