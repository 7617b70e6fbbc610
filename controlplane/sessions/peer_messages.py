"""Defines the requests and answers between replicas: one answer for each request.

A request goes to the leader (``ForwardedCommand``, ``AskNode``, ``Exchange``) or to any replica
(``ReadFigures``, ``ReadCpuUse``, ``ReadHistory``, ``ReadLedger``, ``RedeemTicket``). A peer that
cannot serve a request answers with a problem.
"""

from __future__ import annotations

import hashlib
from datetime import date
from typing import Any

from msgspec import Raw, Struct

from controlplane.commands.forwardable import feature_of, forwardable
from controlplane.commands.preconditions import Expected, RequestKey
from controlplane.commands.transaction import Command
from controlplane.ports.faults import FaultReport
from controlplane.telemetry.progress import ProgressFrame
from controlplane.telemetry.quarter_hours import QuarterTotal
from controlplane.telemetry.windows import Rates, Series
from shared.errors import RecordUnreadable
from shared.messages.consoles import ConsolePass
from shared.messages.queries import Query
from shared.model import Problem
from shared.records.history_entries import HistoryEntry
from shared.runtime.codec import pack, unpack
from shared.text.units import MIB

PEER_METHOD = "/novacron.Replicas/Call"

UNKNOWN_REQUEST = "the leader's release does not support this request: upgrade that replica first"

# History entries in one segment: at 430 bytes each, well below gRPC's limit of 4 MiB.
SEGMENT_MAX = 1_000
# Bytes of an image in one part, which must fit into one gRPC message.
IMAGE_PART_MAX = 3 * MIB
LEDGER_PART_MAX = 3 * MIB
# Objects in one request for figures: the largest page of a list.
OBJECTS_MAX = 1_000


class ForwardedCommand(Struct, frozen=True, kw_only=True, tag="submit"):
    """Commit a client's command under its preconditions; refuse it if not begun in ``limit_s``.

    ``spans`` are the ids of the follower's spans of this call and of the request; 0.6 ignores them.
    ``feature`` defines the command, so that the leader imports no other; 0.6 does not send it.
    ``automatic``: a job of the follower has sent it instead, so holds apply; 0.7 has none.
    """

    command: Raw
    key: RequestKey | None = None
    expected: Expected | None = None
    limit_s: float
    spans: tuple[str, str] | None = None
    feature: str | None = None
    automatic: bool = False

    @classmethod
    def of(cls, command: Command[Any], **fields: Any) -> ForwardedCommand:
        is_tagged = isinstance(command, Struct) and command.__struct_config__.tag is not None
        assert is_tagged, f"{type(command).__name__} never leaves its process"
        return cls(command=Raw(pack(command)), feature=feature_of(command), **fields)

    def decoded(self) -> Command[Any]:
        """Return the command. Raises RecordUnreadable if it is of a newer release."""
        command: Command[Any] = unpack(bytes(self.command), forwardable(self.feature))
        return command


class AskNode(Struct, frozen=True, kw_only=True, tag="ask_node"):
    """Send a query to a node's agent through the leader, which has its session."""

    node_id: str
    query: Query


class Exchange(Struct, frozen=True, kw_only=True, tag="exchange"):
    """Report a follower's position in the history and ask for data that only the leader has.

    ``agents_seen`` is the name of the follower's current agent list. ``progress`` covers the
    operations that the follower runs itself. ``loads``: how busy the nodes are whose agents send it
    their figures; None if there are no new ones. ``faults``: the same for alerts; a leader of
    release 0.4 does not know them.
    """

    replica: str
    copied_seq: int
    agents_seen: str = ""
    progress: tuple[ProgressFrame, ...] = ()
    loads: dict[str, float] | None = None
    faults: FaultReport | None = None


class ReadFigures(Struct, frozen=True, kw_only=True, tag="read_figures"):
    """Ask for the usage figures that agents sent to this replica: the latest, or all of them.

    ``period_min``: ask for points of so many minutes each, since a date (seconds since the epoch).
    A replica of release 0.4 does not know this, and returns the last ten minutes.
    """

    objects: tuple[str, ...]
    whole: bool = False
    since: float = 0.0
    period_min: int = 0


class ReadCpuUse(Struct, frozen=True, kw_only=True, tag="read_cpu_use"):
    """Ask for the totals of the week before a quarter hour, or for the VMs' rows of one.

    With neither, ask for the rows of the last half hour. Release 0.5 does not know this request.
    """

    week_before: int | None = None
    quarter: int | None = None


class ReadVmDays(Struct, frozen=True, kw_only=True, tag="read_vm_days"):
    """Ask for the last 30 days of some VMs' figures. Release 0.5 does not know this request."""

    vms: tuple[str, ...]


class ReadHistory(Struct, frozen=True, kw_only=True, tag="read_history"):
    """Ask for entries of history in (``after``, ``until``]."""

    after: int
    until: int


class ReadLedger(Struct, frozen=True, kw_only=True, tag="read_ledger"):
    """Ask for a part of the ledger's file of a day. Release 0.5 does not know this request."""

    day: date
    offset: int


class ReadImageDigests(Struct, frozen=True, kw_only=True, tag="read_image_digests"):
    """Ask for the digests of an image's segments."""

    image: str


class ReadImage(Struct, frozen=True, kw_only=True, tag="read_image"):
    """Ask for a part of an image's content."""

    image: str
    offset: int
    length: int


class RedeemTicket(Struct, frozen=True, kw_only=True, tag="redeem_ticket"):
    """Use up the ticket of a console that this replica has issued, for a client of the sender."""

    ticket: str

    def __repr__(self) -> str:
        return "RedeemTicket(…)"  # the ticket stays out of logs


class CommandResult(Struct, frozen=True, kw_only=True, tag="submitted"):
    """The result of a command; ``revision`` is that of the leader's memory afterwards."""

    result: str
    replayed: bool
    revision: int


class NodeAnswered(Struct, frozen=True, kw_only=True, tag="node_answered"):
    data: bytes


class AgentList(Struct, frozen=True, kw_only=True):
    """The versions of the connected agents, by node id; ``name`` changes with the list."""

    name: str = ""
    versions: dict[str, str] = {}


class Exchanged(Struct, frozen=True, kw_only=True, tag="exchanged"):
    """The progress of running operations; ``agents`` is None if the follower's list is current.

    ``loads``: how busy all nodes are, if the follower has sent what it knows. ``can_write``: etcd
    answers the leader.
    """

    progress: tuple[ProgressFrame, ...]
    agents: AgentList | None = None
    loads: dict[str, float] | None = None
    can_write: bool = True


class FiguresRead(Struct, frozen=True, kw_only=True, tag="figures_read"):
    """Figures by object id; objects without samples on this replica are left out.

    ``points`` are encoded by ``telemetry.points``.
    """

    latest: dict[str, Rates] = {}
    series: dict[str, Series] = {}
    points: dict[str, bytes] = {}


class CpuUseRead(Struct, frozen=True, kw_only=True, tag="cpu_use_read"):
    """``rows`` are encoded by ``telemetry.quarter_hours``: at most 2.7 MB, with full windows."""

    totals: tuple[QuarterTotal, ...] = ()
    rows: bytes = b""


class VmDaysRead(Struct, frozen=True, kw_only=True, tag="vm_days_read"):
    """``rows`` are by VM, and encoded by ``telemetry.vm_days``."""

    rows: dict[str, bytes] = {}


class Segment(Struct, frozen=True, kw_only=True, tag="segment"):
    """Packed history entries, in order and without a gap, and the SHA-256 of the packed bytes."""

    packed: bytes
    sha256: bytes

    def entries(self) -> tuple[HistoryEntry, ...]:
        """Return the entries. Raises RecordUnreadable if the checksum does not match."""
        if hashlib.sha256(self.packed).digest() != self.sha256:
            raise RecordUnreadable("a received segment of history does not match its checksum")
        found: tuple[HistoryEntry, ...] = unpack(self.packed, tuple[HistoryEntry, ...])
        return found


class LedgerPart(Struct, frozen=True, kw_only=True, tag="ledger_part"):
    """A part shorter than ``LEDGER_PART_MAX`` is the last; a missing file is empty."""

    data: bytes


class ImagePart(Struct, frozen=True, kw_only=True, tag="image_part"):
    data: bytes


class TicketRedeemed(Struct, frozen=True, kw_only=True, tag="ticket_redeemed"):
    allowed: ConsolePass


class PeerRefused(Struct, frozen=True, kw_only=True, tag="refused"):
    """The reason of a refusal; ``revision`` is that of the peer's memory, 0 if unknown."""

    problem: Problem
    revision: int = 0


PeerRequest = (
    ForwardedCommand
    | AskNode
    | Exchange
    | ReadFigures
    | ReadCpuUse
    | ReadVmDays
    | ReadHistory
    | ReadLedger
    | ReadImageDigests
    | ReadImage
    | RedeemTicket
)
PeerAnswer = (
    CommandResult
    | NodeAnswered
    | Exchanged
    | FiguresRead
    | CpuUseRead
    | VmDaysRead
    | Segment
    | LedgerPart
    | ImagePart
    | TicketRedeemed
    | PeerRefused
)
