"""Defines what the leader asks of the two nodes of a standby.

An order is the payload of a query of the kind ``STANDBY``, and is answered with
``StandbyJobState``. It can be repeated at any time: the agent begins the work once, and answers
with its state. A transfer is ``CaptureDisks``, ``ReceiveCopy`` beside ``OfferCapture``, the
leader's one write, then ``EndCapture`` and ``KeepCopies``. ``copy`` is a new id for each attempt.
"""

from __future__ import annotations

from msgspec import Struct

from shared.journals.migration import CopyFigures
from shared.journals.peers import Counterpart
from shared.messages.protocol import FilesOffer, ForeignNode
from shared.messages.vault import Stage
from shared.model import Problem, VmSpec
from shared.parts.attachments import DiskFiles, DiskState, PoolFile
from shared.parts.tpm import FirmwareState
from shared.records.standbys import StandbyDisk

# The id of a copy for another cluster begins with this.
FOREIGN_COPY = "peer-"


class CapturedDisk(Struct, frozen=True, kw_only=True):
    """The file on the VM's node with a disk's changes; with all of it if ``why_whole`` says why."""

    disk: str
    file: PoolFile
    why_whole: str = ""


class CaptureDisks(Struct, frozen=True, kw_only=True, tag="capture"):
    """Have QEMU write a VM's disks, all as they are at one moment, to files on its own node.

    DONE with these files and an ``offer`` for the node named ``peer``. ``generation`` is that of
    its running guest, 0 for a stopped VM. Of the disks ``based``, the files have only what has
    changed since the copy ``base``, if that is marked. Marks since ``copy`` are begun.

    Any other work on the VM's disks ends a capture, which then fails as retryable.

    ``direct``: the peer can copy directly. The files of a direct offer are flushed before DONE.
    ``foreign``: the peer is in another cluster, so the offer is direct or fails. With a ``mark``,
    it begins only once the node has persisted that.
    """

    vm: str
    copy: str
    domain_name: str
    generation: int
    spec: VmSpec
    disks: DiskState
    peer: str
    base: str = ""
    based: tuple[str, ...] = ()
    direct: bool = False
    foreign: ForeignNode | None = None
    mark: Counterpart | None = None


class OfferCapture(Struct, frozen=True, kw_only=True, tag="offer_capture"):
    """Keep up the direct offer of a finished capture; DONE with the ``offer``'s newest token.

    A restarted agent takes over the files ``captured``, or fails if one is gone. It never captures
    again: the peer has parts of these files, and the leader records their moment.
    """

    vm: str
    copy: str
    peer: str
    captured: tuple[CapturedDisk, ...]
    foreign: ForeignNode | None = None


class EndCapture(Struct, frozen=True, kw_only=True, tag="end_capture"):
    """End a VM's capture and its offer, and delete its files, whichever copy it was for.

    The disks keep the marks since the copies ``keep``, and lose those since all other copies.
    """

    vm: str
    domain_name: str
    keep: tuple[str, ...] = ()
    # It concerns the copies for another cluster, and not those of the VM's standby.
    foreign: bool = False


class ReceiveCopy(Struct, frozen=True, kw_only=True, tag="receive"):
    """Fetch captured files from the node named ``peer``; DONE once all are compared and flushed.

    The changes of a disk lie over the copy ``base``. If that is not here, the work fails with
    ``disk_missing``. No file of an earlier copy is written to. The order is repeated with the
    newest ``offer``; with a direct one, a restarted agent resumes at its checkpoint.
    """

    vm: str
    series: str
    copy: str
    base: str
    disks: tuple[StandbyDisk, ...]
    captured: tuple[CapturedDisk, ...]
    peer: str
    offer: FilesOffer
    mib_per_s: int = 0
    compress: bool = False


class KeepCopies(Struct, frozen=True, kw_only=True, tag="keep"):
    """End a series' fetch, and keep of its files in ``pools`` what the copies ``keep`` need.

    Files that only lie below these copies are merged, and all others deleted; a retained copy's own
    file stays. Without ``keep`` all files go. ``revision`` is that of the series' record.

    If the last of ``keep`` is not here, the record may be older than the files, as after a restore
    of the cluster: nothing is deleted, and the work fails with ``disk_missing``.
    """

    vm: str
    series: str
    revision: int
    pools: tuple[str, ...]
    keep: tuple[str, ...] = ()


class ConfirmCopy(Struct, frozen=True, kw_only=True, tag="confirm"):
    """End all work on a series, and tell the files of a copy that the VM is about to start from.

    DONE with ``chains``, and with the series' ``other_files`` in ``pools``. From then on the node
    refuses ``KeepCopies`` up to this ``revision``. Fails with ``disk_missing`` if a file is gone.

    ``only_reads``: the files are about to be cloned, so a fetch goes on, and nothing is refused.
    """

    vm: str
    series: str
    revision: int
    copy: str
    disks: tuple[StandbyDisk, ...]
    pools: tuple[str, ...]
    only_reads: bool = False


class SalvageDisk(Struct, frozen=True, kw_only=True, tag="salvage"):
    """Make the empty overlay ``file`` over a disk that a VM has left behind on this node.

    ``tops`` are the files, in the overlay's pool, that its guest may have written to last, newest
    first; the first one that is here counts. DONE with the overlay's chain as the only one of
    ``chains``, lowest first and without a copy of an image; WAITING while the domain still runs.
    Fails with ``disk_missing`` if the pool answers and has none of them.
    """

    vm: str
    domain_name: str
    disk: str
    file: PoolFile
    size_gib: int
    tops: tuple[str, ...]
    key: str = ""


StandbyOrder = (
    CaptureDisks | OfferCapture | EndCapture | ReceiveCopy | KeepCopies | ConfirmCopy | SalvageDisk
)


class StandbyJobState(Struct, frozen=True, kw_only=True):
    """The state of the work of an order. ``firmware`` belongs to the ``captured`` disks."""

    stage: Stage
    captured: tuple[CapturedDisk, ...] = ()
    offer: FilesOffer | None = None
    chains: tuple[DiskFiles, ...] = ()
    other_files: tuple[PoolFile, ...] = ()
    bytes_done: int = 0
    bytes_total: int = 0
    problem: Problem | None = None
    firmware: FirmwareState | None = None
    figures: CopyFigures | None = None
