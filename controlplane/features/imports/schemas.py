"""Defines the requests and answers of import sources and imports."""

from __future__ import annotations

import enum
from datetime import datetime
from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from controlplane.telemetry.progress import Progress
from shared.errors import FieldError
from shared.messages.source_vms import Loss, OldPower
from shared.model import DISKS_MAX, VmSpec
from shared.records.imports import Choices, SourceKind
from shared.text.names import Labels, Name, Reference

SourceUrl = Annotated[
    str,
    Meta(
        max_length=1024,
        pattern=r"^(proxmox|libvirt|vsphere|files|cloud)://[^\x00-\x1f\x7f]+$",
        description=(
            "proxmox://USER@HOST, libvirt://USER@HOST, vsphere://USER@HOST, "
            "files://USER@HOST/DIRECTORY or cloud://NAME"
        ),
    ),
]
HostKey = Annotated[
    str,
    Meta(
        max_length=2048,
        pattern=r"^[a-z0-9@.-]+ [A-Za-z0-9+/]+=*$",
        description="a host key as in known_hosts, such as ssh-ed25519 AAAA…, or x509-sha256 …",
    ),
]
# The name of a network, a VM or a file at a source.
Foreign = Annotated[str, Meta(min_length=1, max_length=1024, pattern=r"^[^\x00-\x1f\x7f]*$")]
Networks = Annotated[dict[Foreign, Name | None], Meta(max_length=64)]
Password = Annotated[str, Meta(min_length=1, max_length=1024, pattern=r"^[^\x00-\x1f]*$")]
ShutdownSeconds = Annotated[int, Meta(ge=1, le=3600)]
SHUTDOWN_S = 300


class PlaceOfSource(Struct, frozen=True, kw_only=True):
    """``target`` stores the copies, and its vault connects to ``url``. It can be omitted if there
    is only one target.
    """

    url: SourceUrl
    target: Reference | None = None


class NewImportSource(PlaceOfSource, frozen=True, kw_only=True):
    """``host_key`` is the expected SSH host key, or certificate; ``actions/probe`` reads it.

    ``networks`` maps source networks to cluster networks; ``pool`` is the storage pool for disks.
    vSphere needs the ``password`` of the URL's user, which is stored encrypted. A cloud has
    neither.
    """

    name: Name
    host_key: HostKey | UnsetType = UNSET
    password: Password | None = None
    networks: Networks = {}
    pool: Name = "default"


class ImportSourcePatch(Struct, frozen=True, kw_only=True):
    """Changes to an import source. In ``networks``, null removes a mapping."""

    host_key: HostKey | None = None
    password: Password | None = None
    networks: Networks = {}
    pool: Name | None = None


class HostKeyView(Struct, frozen=True, kw_only=True):
    """A host's current SSH key: compare ``fingerprint`` with ``ssh-keygen -l`` on that host.

    Add ``authorized_line`` to the host's ``authorized_keys`` to give the vault access. For
    vSphere it is empty, and ``fingerprint`` is the SHA-256 of the certificate.
    """

    host_key: str
    fingerprint: str
    authorized_line: str


class ImportSourceView(Struct, frozen=True, kw_only=True):
    """``authorized_line`` must be in ``authorized_keys`` of the user in ``url``, until the last
    import has ended. ``imports`` is the number of imports. For a ``cloud``, the ``kind`` is
    ``unknown``.
    """

    id: str
    name: str
    created_at: datetime
    url: str
    kind: SourceKind
    target: str
    target_name: str
    host_key: str
    fingerprint: str
    authorized_line: str
    networks: dict[str, str]
    pool: str
    imports: int
    cloud: str | None = None


class ImportSourceList(Struct, frozen=True, kw_only=True):
    items: tuple[ImportSourceView, ...]
    next_cursor: str | None
    revision: str


class NewImport(Struct, frozen=True, kw_only=True):
    """Copies the VM ``vm`` of a source, by its name or key there, for the request's tenant.

    For a VM that was copied before, only changes are copied, and omitted fields are unchanged.
    ``name`` is the name of the imported VM. The import keeps ``networks`` and ``pool``, and the
    source remembers them as defaults for new imports. If ``vm`` is a bare disk, ``disks`` names the
    other bare disks of that VM.
    """

    source: Reference
    vm: Foreign
    name: Name | None = None
    networks: Networks = {}
    pool: Name | None = None
    choices: Choices = Choices()
    disks: Annotated[tuple[Foreign, ...], Meta(max_length=DISKS_MAX - 1)] | None = None


class ImportStart(Struct, frozen=True, kw_only=True):
    """``at_once``: the guest starts from the vault, and its disks are copied while it runs.

    ``confirm_off``: confirms that the source VM is off, if NovaCron cannot check. The source VM has
    ``shutdown_timeout_s`` to shut down, and is never forced off. The new VM gets ``labels``.
    ``no_rollback``: accepts that the source may be unable to start its VM again.
    """

    at_once: bool = False
    confirm_off: bool = False
    shutdown_timeout_s: ShutdownSeconds = SHUTDOWN_S
    labels: Labels = {}
    no_rollback: bool = False


class ImportBack(Struct, frozen=True, kw_only=True):
    """The imported VM is powered off if it has not shut down after ``shutdown_timeout_s``."""

    shutdown_timeout_s: ShutdownSeconds = SHUTDOWN_S


class ImportVerdict(enum.StrEnum):
    """``losses``: the VM can be imported, but loses some features. ``undecided``: it needs a
    network mapping or a flavor first. ``imported``: it was already imported.
    """

    READY = "ready"
    LOSSES = "losses"
    UNDECIDED = "undecided"
    REFUSED = "refused"
    IMPORTED = "imported"


class PartView(Struct, frozen=True, kw_only=True):
    """A part of a VM, such as a disk, before and after the import."""

    part: str
    was: str
    becomes: str


class ImportPlanView(Struct, frozen=True, kw_only=True):
    """What a request would do with a VM of a source. With ``faults`` it is refused.

    ``key`` identifies the VM at the source, and ``import_id`` is its import, if it has one.
    ``copy_bytes`` is about what a first copy reads, and ``free_bytes`` the free space in the
    target. ``node_name`` is the node that it would get now. The times are estimates: of the copy,
    and of the downtime, without and with ``at_once``. ``at_source`` lists all changes to the
    source, by the start or by a rollback; a copy only reads. ``networks`` maps source networks to
    cluster networks. A ``template`` is skipped when all VMs of a source are copied.
    ``path`` is its place in vSphere's inventory.
    """

    action: str
    key: str
    old_name: str
    name: str
    tenant: str
    kind: str
    power: OldPower
    import_id: str | None
    verdict: ImportVerdict
    template: bool = False
    path: str = ""
    networks: dict[str, str] = {}
    parts: tuple[PartView, ...] = ()
    losses: tuple[Loss, ...] = ()
    faults: tuple[FieldError, ...] = ()
    spec: VmSpec | None = None
    size_gib: int = 0
    copy_bytes: int = 0
    free_bytes: int | None = None
    node_name: str | None = None
    copy_s: int = 0
    down_s: int = 0
    down_at_once_s: int = 0
    at_source: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()


class SourceVmQuery(Struct, frozen=True, kw_only=True):
    """``folder``: only the VMs below this folder of vSphere, by its name or path."""

    folder: Foreign | None = None


class SourceVmList(Struct, frozen=True, kw_only=True):
    items: tuple[ImportPlanView, ...]


class ImportPhase(enum.StrEnum):
    """``stranded``: both the source VM and the imported VM may be off. ``held``: after a cluster
    restore, it is unknown which of them may run.
    """

    NOT_COPIED = "not-copied"
    QUEUED = "queued"
    COPYING = "copying"
    COPIED = "copied"
    STARTING = "starting"
    STARTED = "started"
    GOING_BACK = "going-back"
    BACK = "back"
    STRANDED = "stranded"
    HELD = "held"


class CopyView(Struct, frozen=True, kw_only=True):
    """A copy; ``id`` is that of a backup. ``read_bytes`` were sent for it."""

    id: str
    at: datetime
    many_moments: bool
    read_bytes: int
    took_s: float


class ImportView(Struct, frozen=True, kw_only=True):
    """An import. ``vm`` is the imported VM, and ``copy`` the newest copy.

    ``operation`` is in progress, with ``progress``; ``failure`` is why the last one failed.
    ``advice`` says what to do next. ``old_runs_since``: the source VM was started, although the
    imported VM is the active one. ``old_seen_off_at``: when the source VM was last seen off, as
    recorded every 10 minutes. Since ``unwatched_since``, its state is unknown.
    """

    id: str
    name: str
    created_at: datetime
    source: str
    source_name: str
    key: str
    old_name: str
    for_tenant: str
    tenant_name: str
    phase: ImportPhase
    vm: str | None
    size_gib: int
    copy: CopyView | None
    operation: str | None
    progress: Progress | None
    failure: str | None
    advice: str
    old_runs_since: datetime | None
    old_seen_off_at: datetime | None = None
    unwatched_since: datetime | None = None
    unwatched_why: str | None = None


class ImportList(Struct, frozen=True, kw_only=True):
    items: tuple[ImportView, ...]
    next_cursor: str | None
    revision: str
