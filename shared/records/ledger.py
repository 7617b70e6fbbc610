"""Defines the ledger: what VMs and volumes hold, how history notes that, and a day of it.

Times are whole seconds since 1970, and days are those of UTC. A day's digest covers these structs
as they are packed, so a new field needs a new format of the files (``ledger/day_file.py``).
"""

from __future__ import annotations

from datetime import UTC, date, datetime, timedelta

from msgspec import Struct, field

from shared.model import Record

DAY_S = 86_400
ONE_DAY = timedelta(days=1)
LEDGER = "ledger"
# At up to 100 bytes each, the record stays far below etcd's limit.
DELETED_TENANTS_MAX = 2000


class Holding(Struct, frozen=True, kw_only=True, array_like=True, gc=False):
    """What a VM or a volume has. vCPUs, memory and devices count only while a VM may run.

    ``node`` is an id, and empty before there is one. ``devices`` count in thousandths, by name.
    ``disk_gib`` and ``snapshot_gib`` are by pool; a VM's lack its volumes, which have holdings of
    their own. ``addresses`` are those that a tenant's quota counts. ``attached``: a VM has this
    volume, which then has the VM's ``labels``.

    A VM at a cloud has no vCPUs or memory. Its flavor is its instance type, and its pools are disk
    types, each as ``CLOUD/TYPE``.
    """

    id: str
    tenant: str
    name: str
    labels: dict[str, str] = {}
    flavor: str = ""
    node: str = ""
    vcpus: int = 0
    memory_mib: int = 0
    devices: dict[str, int] = {}
    disk_gib: dict[str, int] = {}
    snapshot_gib: dict[str, int] = {}
    addresses: int = 0
    attached: bool = False

    @property
    def is_volume(self) -> bool:
        return self.id.startswith("volume-")

    @property
    def cloud(self) -> str:
        """The name of the VM's cloud; empty for the cluster's own."""
        return self.flavor.rpartition("/")[0]


class PoolRoom(Struct, frozen=True, kw_only=True, array_like=True, gc=False):
    """A node's pool in GiB. Of a ``shared`` one, each node has the whole capacity and use, but only
    its own part of what is allocated.
    """

    capacity_gib: int
    used_gib: int
    promised_gib: int
    shared: bool = False


class NodeCapacity(Struct, frozen=True, kw_only=True, array_like=True, gc=False):
    """A node's capacity after overcommit and reserve; ``promised_*`` is the allocated part.

    Both are as the scheduler counts: with the overhead of VMs, foreign domains and standbys.
    Memory includes huge pages. ``devices`` are those that it offers, in thousandths. ``is_ready``:
    its agent was connected.
    """

    id: str
    name: str
    labels: dict[str, str] = {}
    vcpus: int = 0
    promised_vcpus: int = 0
    memory_mib: int = 0
    promised_memory_mib: int = 0
    pools: dict[str, PoolRoom] = {}
    devices: dict[str, int] = {}
    is_ready: bool = True


# The nodes at one moment, in the order of their ids.
Room = tuple[NodeCapacity, ...]


class Line(Struct, frozen=True, kw_only=True, array_like=True, gc=False):
    """The seconds of a day for which a VM or volume had one holding; a change begins another line.

    Of ``held_s``, the VM may have run for ``run_s``. ``lost_s`` are further seconds, in which its
    node was lost: they cost nothing. ``lasts``: the holding is the last of the day and goes on
    after it; ``runs``: so does the VM's attempt.
    """

    holding: Holding
    held_s: int
    run_s: int = 0
    lost_s: int = 0
    lasts: bool = False
    runs: bool = False


class Gap(Struct, frozen=True, array_like=True, gc=False):
    """A time of which nobody knows what VMs held."""

    start_s: int
    end_s: int


class Day(Struct, frozen=True, kw_only=True):
    """A day of the ledger, from ``start_s`` to ``end_s``; lines are in the order of their ids.

    The first day begins late, and today ends now. ``room`` is that of the day's fullest hour, and
    empty if nobody has seen it. A day that ``is_closed`` never changes. One that ``is_missing`` was
    closed, but no replica has its file: it is one gap.
    """

    day: date
    start_s: int
    end_s: int
    lines: tuple[Line, ...] = ()
    gaps: tuple[Gap, ...] = ()
    room: Room = ()
    is_closed: bool = False
    is_missing: bool = False


class Seen(Struct, frozen=True, array_like=True, gc=False):
    """The last entry of history that a reader has processed, and when."""

    seq: int
    at_s: int


class Closing(Struct, frozen=True, kw_only=True, gc=False):
    """The leader's word that a day is closed, with all that others need to make the same file.

    ``room`` is packed and compressed.
    """

    day: date
    digest: bytes
    seen: Seen
    room: bytes


class Note(Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """What one transaction has changed of the ledger; it counts in the order of these fields.

    ``lost`` are nodes whose attempts have all ended, each with the time at which it became
    unreachable; ``back`` are those that are connected again, or removed. ``running`` and
    ``resting`` (not running) are new holdings, and ``gone`` the ids of deleted VMs and volumes. An
    opening balance is a series of notes with all holdings, from one that ``begins`` it to one that
    ``completes`` it.
    """

    at_s: int
    begins: bool = False
    lost: dict[str, int] = {}
    back: tuple[str, ...] = ()
    running: tuple[Holding, ...] = ()
    resting: tuple[Holding, ...] = ()
    gone: tuple[str, ...] = ()
    completes: bool = False
    closing: Closing | None = None


class LedgerEntry(Struct, frozen=True, kw_only=True, tag="ledger", gc=False):
    """Carries the packed note of a transaction that has no event and ends no operation."""

    seq: int
    id: str
    at: datetime
    ledger: bytes


def seconds_of(moment: datetime) -> int:
    return int(moment.timestamp())


def moment_of(seconds: int) -> datetime:
    return datetime.fromtimestamp(seconds, UTC)


def day_of(seconds: int) -> date:
    return moment_of(seconds).date()


def start_of(day: date) -> int:
    return seconds_of(datetime(day.year, day.month, day.day, tzinfo=UTC))


def days_from(first: date, last: date) -> list[date]:
    """Return both days, and those between them."""
    return [first + number * ONE_DAY for number in range((last - first).days + 1)]


class LedgerHead(Record, frozen=True, kw_only=True):
    """The ledger's singleton record; transactions have notes from its creation on.

    The first file is made of the notes after ``first_seq``, from ``begun_s`` on, which is 0 until
    the first opening balance is complete. ``epoch`` is the cluster's at the last one. ``day`` is
    the newest closed day and ``digest`` its file's; the next is made of the notes after ``seq``.

    From schema level 6 on, ``has_volume_labels`` says that an opening balance has given attached
    volumes the labels of their VMs, and ``deleted_tenants`` has names by id, oldest first.
    """

    id: str = LEDGER
    first_seq: int
    begun_s: int = 0
    epoch: int = 0
    day: date | None = None
    digest: bytes = b""
    seq: int
    has_volume_labels: bool = False
    deleted_tenants: dict[str, str] = field(default_factory=dict)
