"""Defines the request bodies and query parameters of the API.

The API checks the constraints stated here, and its schema shows them. Rules across fields
are in ``spec/validation.py``.
"""

from __future__ import annotations

import enum
from collections.abc import AsyncIterator
from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType
from msgspec.structs import replace

from controlplane.commands.expiry import ExpiryOrder
from controlplane.commands.vm.vm_patch import SpecPatch, VmPatch
from controlplane.services.pages import LIMIT_DEFAULT, LIMIT_MAX, CursorText, Limit, RowLimit
from controlplane.services.schemas.image_views import ImageView
from controlplane.services.schemas.views import VmView
from controlplane.state.record_kinds import RESOURCES
from shared.model import OperationState, VmPhase, VmSpec
from shared.parts.live.changes import Link
from shared.parts.spec_parts import DiskGib, DowntimeMs, Iops, MibPerS, OsPreset
from shared.records.admission import GENERATIONS_SHOWN_MAX, REQUEST_BYTES_MAX, Renewal
from shared.records.flavors import Flavor
from shared.records.spec_patch import LabelChanges, SpecParts
from shared.records.templates import Template
from shared.text.names import Labels, Name, OneLine, Reference
from shared.text.units import KIB, MIB

# Proxies cut idle requests after a minute; a client that wants to wait longer asks again.
WAIT_MAX_S = 60
CONSOLE_LIMIT_DEFAULT = 64 * KIB
# One message to an agent and back holds at most 4 MiB.
CONSOLE_LIMIT_MAX = MIB
_SAFE_INTEGER = 2**53 - 1

KindTerm = Annotated[
    str,
    Meta(
        max_length=63,
        pattern=r"^[a-z0-9_]+(\.[a-z0-9_]+)*(\.\*)?$",
        description="a kind, such as vm.running, or a group of kinds, such as vm.*",
    ),
]
# Each kind needs its own search through the history.
Kinds = Annotated[tuple[KindTerm, ...], Meta(max_length=16)]
Objects = Annotated[tuple[Reference, ...], Meta(max_length=16)]
States = Annotated[tuple[OperationState, ...], Meta(max_length=16)]
Since = Annotated[str, Meta(max_length=64)]
Last = Annotated[
    int,
    Meta(
        ge=1,
        le=LIMIT_MAX,
        description=(
            "return only this many of the newest entries, in one page regardless of `limit`; "
            "cannot be combined with since or cursor, or with following"
        ),
    ),
]
# As much as other clouds accept; the data of 50,000 VMs must fit into etcd.
USER_DATA_MAX = 64 * KIB
VENDOR_DATA_MAX = 16 * KIB
# A machine has two supplies, or four, and a controller.
POWER_DEVICES_MAX = 8
# The certificate of a CA is an option, too.
PowerOption = Annotated[str, Meta(max_length=16 * KIB)]
LabelTerm = Annotated[str, Meta(max_length=127, pattern=r"^[^=]+=[^=]*$", description="key=value")]


class NoBody(Struct, frozen=True):
    """The empty body of an action without parameters."""


class CloudInit(Struct, frozen=True, kw_only=True):
    """Data for cloud-init in the guest, in the formats of its documentation; the API never returns
    it.

    ``network_config`` must have version 2; by default it is made from the VM's NICs.
    """

    user_data: Annotated[str, Meta(max_length=USER_DATA_MAX)] = ""
    vendor_data: Annotated[str, Meta(max_length=VENDOR_DATA_MAX)] = ""
    network_config: Annotated[str, Meta(max_length=VENDOR_DATA_MAX)] = ""


class VmOrder(Struct, frozen=True, kw_only=True):
    """A VM to create or to plan.

    ``spec`` is a merge patch over the spec of the ``template``: null removes a value. ``flavor``
    sets the size, unless the spec has one. The size of a disk with an image is optional, and so is
    that of the first disk if the flavor has one. ``os`` fills in the firmware, devices and first
    disk that this system needs; it overrides the template, and ``spec`` overrides it. With
    ``cloud``, the VM is created there, by that cloud's maps of flavors, images and networks.
    ``link`` is the link state of all NICs, also of the template's.
    """

    name: Name
    description: OneLine = ""
    template: Reference | None = None
    spec: SpecParts = SpecParts()
    labels: LabelChanges | UnsetType | None = UNSET
    flavor: Reference | UnsetType | None = UNSET
    cloud_init: CloudInit | None = None
    os: OsPreset | None = None
    expiry: ExpiryOrder | None = None
    cloud: Reference | None = None
    link: Link | UnsetType = UNSET


class NewVm(Struct, frozen=True, kw_only=True):
    """A complete new VM, as ``spec/vm_defaults.py`` builds it, with its flavor and template.

    ``env`` has the values of a container's environment, except those that its template has.
    ``replaces`` is the id of a VM whose addresses a dry run counts as free.
    """

    name: Name
    description: str = ""
    spec: VmSpec
    labels: Labels = {}
    cloud_init: CloudInit | None = None
    flavor: Flavor | None = None
    template: Template | None = None
    expiry: ExpiryOrder | None = None
    cloud: str | None = None
    env: dict[str, str] = {}
    replaces: str = ""


class LimitOrder(Struct, frozen=True, kw_only=True):
    """Limits for reads and writes together. 0 removes a limit; an omitted limit is unchanged."""

    iops: Iops | None = None
    mib_per_s: MibPerS | None = None


class GrowOrder(Struct, frozen=True, kw_only=True):
    size_gib: DiskGib


class InsertCdOrder(Struct, frozen=True, kw_only=True):
    image: Reference


class EjectCdOrder(Struct, frozen=True, kw_only=True):
    """``image``: the image to eject; by default all of them."""

    image: Reference | None = None


class NewSnapshot(Struct, frozen=True, kw_only=True):
    """``quiesced``: refuse the snapshot unless the guest's agent can freeze the file systems.

    ``memory``: also save the running guest's memory, in the pool of its first disk; if that is a
    Ceph pool, in the directory pool ``memory_pool``.
    """

    name: Name
    quiesced: bool = False
    memory: bool = False
    memory_pool: Name | None = None


class RevertOrder(Struct, frozen=True, kw_only=True):
    """``restart``: power the VM off if it is running, and start it after the revert.

    ``memory``: the next start resumes the guest if the snapshot has its memory; false boots it.
    """

    restart: bool = False
    memory: bool = True


class StartOrder(Struct, frozen=True, kw_only=True):
    """``discard_memory``: boot the guest, also after a revert to a snapshot with memory."""

    discard_memory: bool = False


# Fields of a VM that a patch must not contain.
VM_IMMUTABLE = frozenset(
    {f"/{name}" for name in VmView.__struct_fields__ if name not in VmPatch.__struct_fields__}
    | {
        f"/spec/{name}"
        for name in VmSpec.__struct_fields__
        if name not in SpecPatch.__struct_fields__
    }
)


ShutdownDeadline = Annotated[float, Meta(ge=0, le=86400)]


class ShutdownOrder(Struct, frozen=True, kw_only=True):
    """``deadline_s``: the VM is stopped if its guest has not shut down after this time."""

    deadline_s: ShutdownDeadline = 60.0


class ConsoleChoice(enum.StrEnum):
    SERIAL = "serial"
    VNC = "vnc"


class NewConsole(Struct, frozen=True, kw_only=True):
    """``kind``: the first serial port, or the screen over the VNC protocol."""

    kind: ConsoleChoice = ConsoleChoice.SERIAL


class MigrateOrder(Struct, frozen=True, kw_only=True):
    """``destination``: a node's id or name; by default the best node is chosen.

    ``with_group``: VMs that must run together with this one move, too, as far as that is needed.
    Their migrations have the returned operation as their parent.

    Only for a stopped VM: ``mib_per_s`` limits the copy of its disks, 0 for no limit; ``compress``
    compresses them on the network. Only under KVM: ``auto_converge`` lets QEMU throttle a busy
    guest; ``max_downtime_ms`` replaces the VM's limit for this migration.
    """

    destination: Reference | None = None
    with_group: bool = False
    mib_per_s: MibPerS = 0
    compress: bool = False
    auto_converge: bool = False
    max_downtime_ms: DowntimeMs | None = None


class DrainOrder(Struct, frozen=True, kw_only=True):
    """``skip``: VMs, by id or name, that stay on the node; it is then not empty after the drain.
    ``auto_converge`` and ``max_downtime_ms`` apply to each migration, as in the request for one VM.
    """

    reason: OneLine = ""
    skip: Annotated[tuple[Reference, ...], Meta(max_length=100)] = ()
    auto_converge: bool = False
    max_downtime_ms: DowntimeMs | None = None


class AdoptOrder(Struct, frozen=True, kw_only=True):
    """``domain``: the libvirt domain's name or UUID. Without ``manage`` it is only watched."""

    domain: Annotated[str, Meta(min_length=1, max_length=255)]
    manage: bool = False


class CordonOrder(Struct, frozen=True, kw_only=True):
    """``hands_off``: prevents fencing while the node is unreachable; ``allow_fencing`` ends it."""

    reason: OneLine = ""
    hands_off: bool = False
    allow_fencing: bool = False


class NewPowerDevice(Struct, frozen=True, kw_only=True):
    """A device that can power off a node through one of Debian's fence agents.

    All devices of a ``group`` are switched together; the next group is tried after a failure.
    ``password`` null keeps the stored one, if agent, address, port and user are the same.
    ``has_password`` and ``says_on`` are ignored, so that a device can be sent as it was read.
    """

    agent: Reference
    address: Annotated[str, Meta(min_length=1, max_length=253)]
    port: Annotated[int, Meta(ge=1, le=65535)] | None = None
    plug: Annotated[str, Meta(max_length=255)] = ""
    user: Annotated[str, Meta(max_length=64)] = ""
    options: Annotated[dict[str, PowerOption], Meta(max_length=16)] = {}
    group: Annotated[int, Meta(ge=1, le=9)] = 1
    password: Annotated[str, Meta(max_length=128)] | None = None
    has_password: bool = False
    says_on: bool | None = None


class PowerOrder(Struct, frozen=True, kw_only=True):
    """``on_again``: power the node on again once its VMs are released for HA restart."""

    devices: Annotated[tuple[NewPowerDevice, ...], Meta(min_length=1, max_length=POWER_DEVICES_MAX)]
    on_again: bool = True


NodePattern = Annotated[
    str,
    Meta(
        min_length=1,
        max_length=63,
        pattern=r"^[a-z0-9*]([a-z0-9.*-]*[a-z0-9*])?$",
        description="a node's name, or a pattern of names: rack1-*",
    ),
]
# A host name, IPv4 or IPv6 address, valid in /etc/hosts and in certificates.
NodeAddress = Annotated[
    str, Meta(min_length=1, max_length=253, pattern=r"^[A-Za-z0-9]([A-Za-z0-9.:-]*[A-Za-z0-9])?$")
]
JOIN_TOKEN_LIFETIME_S = 15 * 60.0


class NewJoinToken(Struct, frozen=True, kw_only=True):
    """A token with which one machine can join. ``nodes``: the names or patterns of nodes that may
    use it; by default any node. ``vault``: the token is for the vault of this name instead.
    """

    nodes: Annotated[tuple[NodePattern, ...], Meta(max_length=16)] = ()
    vault: Name | None = None
    needs_approval: bool = False
    lifetime_s: Annotated[float, Meta(ge=60, le=7 * 86400)] = JOIN_TOKEN_LIFETIME_S


class Enrolment(Struct, frozen=True, kw_only=True):
    """A node's request to join: its join token, name and address, and requests for its
    certificates.

    A machine that joins again shows that it is the same one, by its kernel's `boot_id` or by the
    `generations` that its agent has used, by the ids of VMs.
    """

    token: Annotated[str, Meta(max_length=300)]
    name: Name
    address: NodeAddress
    agent_request: Annotated[str, Meta(max_length=REQUEST_BYTES_MAX)]
    qemu_request: Annotated[str, Meta(max_length=REQUEST_BYTES_MAX)]
    boot_id: Annotated[str, Meta(max_length=100)] = ""
    generations: Annotated[dict[str, int], Meta(max_length=GENERATIONS_SHOWN_MAX)] = {}

    def keys(self) -> Renewal:
        return Renewal(agent_request=self.agent_request, qemu_request=self.qemu_request)


class VaultEnrolment(Struct, frozen=True, kw_only=True):
    """A vault's request to join: its join token, name and address (``host:port``), and a request
    for its certificate.
    """

    token: Annotated[str, Meta(max_length=300)]
    name: Name
    address: Annotated[str, Meta(min_length=1, max_length=264)]
    request: Annotated[str, Meta(max_length=REQUEST_BYTES_MAX)]

    def __repr__(self) -> str:
        return f"VaultEnrolment(name={self.name!r}, …)"  # the token stays out of logs


class RevokeOrder(Struct, frozen=True, kw_only=True):
    reason: OneLine = ""


Sha256 = Annotated[
    str, Meta(pattern=r"^[0-9a-f]{64}$", description="a SHA-256 in hexadecimal digits")
]


class ImageSource(Struct, frozen=True, kw_only=True):
    """The URL of an image to import, and the expected SHA-256 of its content.

    A container image is ``oci://REGISTRY/REPOSITORY:TAG``. The registry's ``user`` and ``password``
    are stored encrypted until the pull has ended.
    """

    url: Annotated[
        str,
        Meta(
            max_length=2048,
            pattern=r"^([Hh][Tt][Tt][Pp][Ss]?|oci)://[\x21-\x7e]+$",
            description="a URL without spaces: https://HOST/FILE for a disk image, or for a "
            "container image one like oci://REGISTRY/library/nginx:latest",
        ),
    ]
    sha256: Sha256 | None = None
    user: Annotated[str, Meta(max_length=256, pattern=r"^[^:\x00-\x1f]+$")] | None = None
    password: Annotated[str, Meta(min_length=1, max_length=8192)] | None = None

    def __repr__(self) -> str:
        return "ImageSource(…)"


class NewImage(Struct, frozen=True, kw_only=True):
    """An image to create; without ``source`` or ``catalog`` it waits for an upload of its content.

    ``catalog`` is the name of an entry of the image catalog. With ``replace``, the image takes over
    a name in use once it is ready, and existing VMs keep the old build; upload its content to the
    operation's target, which is that of an unfinished upload if there is one.
    """

    name: Name
    source: ImageSource | None = None
    catalog: Reference | None = None
    replace: bool = False

    def without_secrets(self) -> NewImage:
        if self.source is None or self.source.password is None:
            return self
        return replace(self, source=replace(self.source, password=None))


class ImagePatch(Struct, frozen=True, kw_only=True):
    """``protected``: the image cannot be deleted."""

    protected: bool = False


# Fields of an image that a patch must not contain.
IMAGE_IMMUTABLE = frozenset(
    f"/{name}" for name in ImageView.__struct_fields__ if name not in ImagePatch.__struct_fields__
)


class Upload(Struct, frozen=True):
    """The body of an upload; ``size_bytes`` is its announced length, or 0 if unknown."""

    pieces: AsyncIterator[bytes]
    size_bytes: int


class Document(Struct, frozen=True):
    """The body of a route that stores any JSON object, and the request's If-Match."""

    content: bytes
    if_match: str | None


class NoQuery(Struct, frozen=True):
    """The query of a route without query parameters."""


class DryRunQuery(Struct, frozen=True, kw_only=True):
    """``dry_run``: return the effects of the write without changing anything."""

    dry_run: bool = False


class CreationQuery(DryRunQuery, frozen=True, kw_only=True):
    """``replaces``: with ``dry_run``, test the creation as if this object had been deleted."""

    replaces: Reference | None = None


class DeletionQuery(DryRunQuery, frozen=True, kw_only=True):
    """``purge``: delete for good, and keep nothing for an undelete."""

    purge: bool = False


class RemoveNodeQuery(DryRunQuery, frozen=True, kw_only=True):
    """``lost``: the node is off and never returns; delete what only it has."""

    lost: bool = False


class UploadQuery(Struct, frozen=True, kw_only=True):
    """``offset``: the position in the image at which the body continues an interrupted upload
    (``received_bytes``).
    """

    sha256: Sha256 | None = None
    offset: Annotated[int, Meta(ge=0, le=_SAFE_INTEGER)] = 0


class PageQuery(Struct, frozen=True, kw_only=True):
    limit: Limit = LIMIT_DEFAULT
    cursor: CursorText | None = None


class ListView(enum.StrEnum):
    """``row``: object summaries, for tables."""

    FULL = "full"
    ROW = "row"


class RowQuery(PageQuery, frozen=True, kw_only=True):
    """The query of a list that can also be had in rows."""

    limit: RowLimit = LIMIT_DEFAULT
    view: ListView = ListView.FULL


class VmQuery(RowQuery, frozen=True, kw_only=True):
    """``network``, ``pool``, ``security_group`` and ``image`` are names, as a VM's row has them."""

    label: Annotated[tuple[LabelTerm, ...], Meta(max_length=16)] = ()
    node: Reference | None = None
    phase: VmPhase | None = None
    name: Reference | None = None
    network: Name | None = None
    pool: Name | None = None
    security_group: Name | None = None
    image: Name | None = None


class NodeQuery(RowQuery, frozen=True, kw_only=True):
    label: Annotated[tuple[LabelTerm, ...], Meta(max_length=16)] = ()


class OperationQuery(PageQuery, frozen=True, kw_only=True):
    """``parent``: list only the operations that this one has started, as a drain does."""

    state: States = ()
    target: Reference | None = None
    kind: Kinds = ()
    parent: Reference | None = None


class MigrationQuery(PageQuery, frozen=True, kw_only=True):
    state: OperationState | None = None
    vm: Reference | None = None


class ObjectKind(enum.StrEnum):
    """A kind of object whose rows an event stream can have."""

    VM = "vm"
    NODE = "node"
    OPERATION = "operation"
    ALERT = "alert"
    _ignore_ = "kind"
    for kind in RESOURCES.values():
        vars()[kind.replace("-", "_").upper()] = kind


class EventQuery(PageQuery, frozen=True, kw_only=True):
    """``since``: an event's id or a list's revision; only later events are returned.

    ``last``: return only this many of the newest entries, in one page. ``progress``: also send
    progress frames. ``objects``: also send the rows of objects of these kinds when they change.
    Both are only for streams.
    """

    since: Since | None = None
    last: Last | None = None
    object: Objects = ()
    kind: Kinds = ()
    progress: bool = False
    # As many as the console follows: raise it with a kind that its pages list.
    objects: Annotated[tuple[ObjectKind, ...], Meta(max_length=21)] = ()


class AuditQuery(PageQuery, frozen=True, kw_only=True):
    """``last``: return only this many of the newest records, in one page."""

    since: Since | None = None
    last: Last | None = None
    object: Objects = ()
    action: Kinds = ()


class AuditExportQuery(Struct, frozen=True, kw_only=True):
    """The filters of an export, which has no pages."""

    since: Since | None = None
    object: Objects = ()
    action: Kinds = ()


class WaitQuery(Struct, frozen=True, kw_only=True):
    """``wait``: the longest time in seconds to wait for the operation's end before answering."""

    wait: Annotated[int, Meta(ge=0, le=WAIT_MAX_S)] = 0


class ConsoleQuery(Struct, frozen=True, kw_only=True):
    """``offset``: a position in bytes, counted from the end if negative. ``limit`` is in bytes."""

    offset: Annotated[int, Meta(ge=-_SAFE_INTEGER, le=_SAFE_INTEGER)] = -4096
    limit: Annotated[int, Meta(ge=1, le=CONSOLE_LIMIT_MAX)] = CONSOLE_LIMIT_DEFAULT


class SeriesQuery(Struct, frozen=True, kw_only=True):
    """``since``: the begin of the series, up to 30 days ago, or five years with a Prometheus."""

    since: (
        Annotated[
            str,
            Meta(
                max_length=64,
                description=(
                    "a time span such as 1h or 7d, or a date; without it, the last ten minutes"
                ),
            ),
        ]
        | None
    ) = None


class UsageKind(enum.StrEnum):
    NODE = "node"
    VM = "vm"


class UsageQuery(PageQuery, frozen=True, kw_only=True):
    kind: UsageKind = UsageKind.VM
