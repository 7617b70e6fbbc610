"""Defines the queries that the leader sends to an agent over its session, and their payloads."""

from __future__ import annotations

from msgspec import Struct

from shared.errors import FieldError, HypervisorError
from shared.journals.migration import EndState
from shared.journals.peers import Counterpart, Departed
from shared.model import ObservedPower, Problem, Term, VmSpec
from shared.parts.attachments import DiskState, PoolFile
from shared.text.open_enum import OpenEnum


class QueryKind(OpenEnum):
    CONSOLE_LOG = "console_log"
    CONSOLE_SIZE = "console_size"
    MIGRATION_SOURCE = "migration_source"
    MIGRATION_DESTINATION = "migration_destination"
    SURVEY = "survey"
    DELETE_FILES = "delete_files"  # of a detached volume, which no desired state includes
    CONSOLE_OPEN = "console_open"
    GUEST = "guest"
    FOREIGN_DOMAINS = "foreign_domains"
    RELAY_PORT = "relay_port"  # try to reach another node; agents of 0.4 do not know it
    BACKUP = "backup"  # an order of ``shared/messages/backup_orders.py``; the same
    FILES = "files"  # an order of ``shared/messages/file_orders.py``; from schema level 5 on
    STANDBY = "standby"  # an order of ``shared/messages/standby_orders.py``; the same
    DISK_MOVE = "disk_move"  # a question of ``shared/messages/disk_move_queries.py``; the same
    POOL = "pool"  # a query of ``shared/messages/pools.py``; from schema level 6 on
    HARDWARE = "hardware"  # answered with a ``HardwareReport``; agents of 0.6 do not know it
    RECORD_COPY = "record_copy"  # answered with a ``SealedCopy`` that the survey lists
    REVERT = "revert"  # a snapshot's id, answered with a ``RevertCheck``; from schema level 7 on
    DELETED = "deleted"  # an order of ``shared/messages/deleted.py``; the same
    KSM = "ksm"  # answered with a ``KsmReport``; agents of 0.7 do not know it
    BOOT = "boot"  # answered with the id of the node's boot; the same
    MARKS = "marks"  # ``ClusterMarks`` to keep, or none to read them; from schema level 7 on
    WATCHDOG = "watchdog"  # JSON for and from ``novacron_watchdog``; the same
    BROWSE = "browse"  # an order of ``shared/messages/browse_orders.py``; the same
    MIGRATION_PATH = "migration_path"  # a ``PathQuestion``; the same
    UPDATE = "update"  # a bool to keep for ``Survey.is_updating``; the same
    STRAY_LOGS = "stray_logs"  # domains whose console logs to delete; lists the others; the same
    PIVOT = "pivot"  # a detached volume's ``DiskPivot``, answered with whether it is made; the same
    UNKNOWN = "unknown"


class Answer(Struct, frozen=True, kw_only=True, tag="answer"):
    query_id: str
    data: bytes = b""
    problem: Problem | None = None


class KsmReport(Struct, frozen=True, kw_only=True):
    """``mergeable`` are the running VMs whose pages KSM may merge; ``unknown`` ones do not tell."""

    running: bool = False
    saved_mib: int = 0
    mergeable: tuple[str, ...] = ()
    unknown: tuple[str, ...] = ()


class SourceCheck(Struct, frozen=True, kw_only=True):
    """A source's answer before a migration: blockers, and the requirements of its guest.

    ``virtualization`` is empty from agents before 0.5. ``qemu`` is the version that runs the guest,
    which stays when the node is updated; empty from agents before 0.8.
    """

    blockers: tuple[FieldError, ...] = ()
    machine: str = ""
    cpu_xml: str = ""
    virtualization: str = ""
    qemu: str = ""


class DestinationQuestion(Struct, frozen=True, kw_only=True):
    """The question to a node before a VM migrates to it.

    ``machine`` and ``cpu_xml`` are those of the running guest, and empty for a stopped VM.
    ``virtualization`` is that of the guest, which keeps it.
    """

    vm_id: str
    domain_uuid: str
    spec: VmSpec
    copied: tuple[str, ...]
    machine: str
    cpu_xml: str
    virtualization: str = ""
    disks: DiskState = DiskState()


class DestinationCheck(Struct, frozen=True, kw_only=True):
    blockers: tuple[FieldError, ...] = ()


class MigrationPath(Struct, frozen=True, kw_only=True, gc=False):
    """The way from a node's ``local`` migration address to another's ``remote`` one.

    ``relay`` is the other's ``host:port`` there. ``ordinary_relay`` carries no data: it tells a
    network that is down from a node that is.
    """

    local: str
    remote: str
    relay: str
    ordinary_relay: str


class PathTest(OpenEnum):
    """Each test includes those before it. ROUTE sends nothing, and the others take up to 7 s."""

    ROUTE = "route"
    CONNECTION = "connection"
    MTU = "mtu"
    UNKNOWN = "unknown"


class PathQuestion(Struct, frozen=True):
    path: MigrationPath
    test: PathTest


class PathCheck(Struct, frozen=True, kw_only=True):
    """``fault`` says why the path does not work, ``unchecked`` why that is not known."""

    fault: str = ""
    unchecked: str = ""


class MigrationNetworkDown(HypervisorError):
    """The error of a copy whose ``PathCheck`` has a fault."""

    code = "migration_network_down"

    @classmethod
    def because(cls, fault: str) -> MigrationNetworkDown:
        return cls(
            f"the migration network between the two nodes is down: {fault}. Copies never fall "
            "back to the ordinary network: repair it, and try again"
        )


class RevertCheck(Struct, frozen=True, kw_only=True):
    """What would make a node refuse a revert, or the start after it."""

    blockers: tuple[FieldError, ...] = ()


class Sighting(Struct, frozen=True, kw_only=True):
    """One managed domain in a domain report.

    ``departing``: the node or another tool has begun to migrate it away, to an unknown end.
    ``disks``: the files of each disk of a running guest; it writes to the last one. ``size``: the
    vCPUs and MiB of memory that NovaCron has started that guest with; None if unknown.
    ``tpm_generation``: that of the guest whose TPM state the node has; 0 if the VM has no TPM.
    ``is_undeleted``: the node has checked its files for an undelete, and has no domain of it yet.
    ``is_changed``: a live change of this generation, or a hold, has reached the node.
    """

    vm_id: str
    generation: int
    end: EndState
    power: ObservedPower
    departing: bool = False
    disks: tuple[tuple[str, ...], ...] = ()
    size: tuple[int, int] | None = None
    tpm_generation: int = 0
    is_undeleted: bool = False
    is_changed: bool = False
    departure: Departed | None = None
    mark: Counterpart | None = None


class OtherDomain(Struct, frozen=True, kw_only=True):
    """A domain that libvirt's users have made, or that was released. ``vm_id`` is that of the VM
    that it was adopted as; empty for none.
    """

    uuid: str
    power: ObservedPower
    vm_id: str = ""


class ClusterMarks(Struct, frozen=True, tag="marks"):
    """The marks of all replicated VMs, which every node keeps for a restored leader.

    ``packed`` has a ``Counterpart`` for each VM's id, or is empty. ``number`` rises in a term.
    """

    term: Term
    number: int
    packed: bytes


class Survey(Struct, frozen=True, kw_only=True):
    """A domain report: all managed domains of a node, without running work of earlier epochs.

    ``others`` are those that NovaCron has not made, or has released; agents of 0.4 do not tell.
    ``record_copies`` is as in ``Hello``. ``marks`` identifies its ``ClusterMarks``, if it has any.
    ``is_updating``: a rolling update has released the node in this boot, and has not returned it.
    """

    boot_id: str
    epoch: int
    domains: tuple[Sighting, ...]
    others: tuple[OtherDomain, ...] = ()
    record_copies: dict[str, bytes] = {}
    marks: tuple[Term, int] | None = None
    is_updating: bool = False


class FilesToDelete(Struct, frozen=True, kw_only=True):
    files: tuple[PoolFile, ...]


class RetainedFiles(Struct, frozen=True, kw_only=True):
    """The answer: why some files stay, since others on the node need them. Agents of 0.4 give no
    reasons.
    """

    kept: tuple[str, ...] = ()


class Query(Struct, frozen=True, kw_only=True, tag="query"):
    """A question with one answer, mostly a read; a negative ``offset`` counts from the end.

    ``trace`` is the trace id of the request that asks, for log lines; agents of 0.4 ignore it.
    ``span`` is as in ``Desired``.
    """

    id: str
    kind: QueryKind
    vm_id: str
    domain_name: str
    offset: int = 0
    limit_bytes: int = 65536
    payload: bytes = b""
    trace: str = ""
    span: str = ""
