"""Defines the context of use cases: the principal, and the parts of the replica that they use."""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime
from typing import Protocol, TypeVar

from msgspec import Struct, field

from controlplane.commands.transaction import Author, Command
from controlplane.commands.vm.migrations import MigrationLimits
from controlplane.crypto.encryption import Encryptor
from controlplane.crypto.issuer import CertificateIssuer
from controlplane.images.contents import ImageContents
from controlplane.images.sources import ImageSources
from controlplane.ports.registry import Ports
from controlplane.ports.vaults import VaultCalls, no_vaults
from controlplane.scheduler.request import SchedulerSettings, scheduler_settings
from controlplane.services.console_tickets import ConsoleTickets
from controlplane.services.key_uses import KeyUses
from controlplane.services.passwords import Passwords
from controlplane.services.refusals import Refusals
from controlplane.services.snapshot_cache import Snapshots
from controlplane.services.untrusted_proxies import UntrustedProxies
from controlplane.state.cluster_state import ClusterState
from controlplane.state.record_kinds import RESOURCES
from controlplane.store.history import History
from controlplane.store.history_reader import NoPeers, PeerHistory
from controlplane.store.port import Room, Store
from controlplane.telemetry.figure_table import FigureTable
from controlplane.telemetry.points import Points
from controlplane.telemetry.progress import Progress, ProgressFrame
from controlplane.telemetry.windows import Rates, Series
from shared.derived.busy_moments import CpuUse, NoCpuUse
from shared.messages.consoles import ConsoleKind, ConsolePass
from shared.messages.queries import Query
from shared.model import DEFAULT_TENANT, Record, Vm
from shared.records.coordination import Replica
from shared.runtime.clock import Clock
from shared.runtime.executor import Offload
from shared.runtime.tracing import trace

Result = TypeVar("Result")


class Permission(enum.StrEnum):
    """A permission that a route can require."""

    VMS_READ = "vms:read"
    VMS_WRITE = "vms:write"
    VMS_CONSOLE = "vms:console"
    VMS_EXPORT = "vms:export"
    # Deletes the data of VMs and volumes that an undelete could bring back.
    VMS_PURGE = "vms:purge"
    NODES_READ = "nodes:read"
    NODES_WRITE = "nodes:write"
    OPERATIONS_READ = "operations:read"
    OPERATIONS_WRITE = "operations:write"
    EVENTS_READ = "events:read"
    CLUSTER_READ = "cluster:read"
    CLUSTER_WRITE = "cluster:write"
    CLUSTER_BACKUP = "cluster:backup"
    METRICS_READ = "metrics:read"
    COSTS_READ = "costs:read"
    AUDIT_READ = "audit:read"
    # The caller's own account, sessions and API keys.
    ME_READ = "me:read"
    ME_WRITE = "me:write"
    # A tenant's overlay networks; networks:write is for all networks.
    TENANT_NETWORKS_WRITE = "tenant-networks:write"
    # The key that encrypts a tenant's disks.
    DISK_KEYS_WRITE = "disk-keys:write"
    # Each resource kind has two, such as flavors:read and flavors:write: see ``read_permission``
    # and ``write_permission``.
    _ignore_ = "kind access"
    for kind in RESOURCES.values():
        for access in ("read", "write"):
            vars()[f"{kind}s_{access}".replace("-", "_").upper()] = f"{kind}s:{access}"


def read_permission(kind: type[Record]) -> Permission:
    """Return the permission to see resources of a kind."""
    return Permission(f"{RESOURCES[kind]}s:read")


def write_permission(kind: type[Record]) -> Permission:
    """Return the permission to create, change and delete resources of a kind."""
    return Permission(f"{RESOURCES[kind]}s:write")


# The roles of API keys that belong to no account: those of ``novacron init``.
ROLES: dict[str, frozenset[Permission]] = {"admin": frozenset(Permission)}


# Stands for all tenants, in lists and cursors.
EVERY_TENANT = "*"


class Scope(Struct, frozen=True):
    """The tenant to which a call is limited; ``every``: a list shows the objects of all tenants.

    ``limit`` is the tenant to which the caller's API key or trust is limited; empty for none.
    """

    tenant: str = DEFAULT_TENANT
    every: bool = False
    limit: str = ""

    def shows(self, tenant: str) -> bool:
        """Return whether an object of a tenant is visible."""
        return self.every or tenant == self.tenant


class Principal(Struct, frozen=True):
    """The authenticated caller.

    ``credential`` is the id of the API key or session that was used, ``account`` that of the user
    or service account, empty for a key of ``novacron init``. ``address`` is the client's.
    ``plan_only``: the credential's permissions to write count only for dry runs. ``asserted``: the
    request comes from this cluster's hub; without an ``account`` from the hub itself.
    """

    name: str
    permissions: frozenset[Permission]
    scope: Scope
    request_id: str = ""
    credential: str = ""
    account: str = ""
    address: str = ""
    plan_only: bool = False
    asserted: bool = False

    @property
    def sees_cell(self) -> bool:
        """Whether the caller may see what belongs to no tenant, such as nodes and replicas."""
        return Permission.CLUSTER_READ in self.permissions

    @property
    def author(self) -> Author:
        """The author of what the caller changes, for events and audit records."""
        return Author(self.name, self.request_id, self.account, self.address, trace())


class Execute(Protocol):
    """Commits a command on the leader, and returns once this replica's memory has the change.

    In a replica this is ``LeaderLink.execute`` (``sessions/leader_link.py``). While the API serves
    a write it is a ``ConditionalWrite`` (``conditional_write.py``), which calls that; for a dry run
    it is a ``DryRun`` (``dry_run.py``).
    Raises what the command raises, Unavailable, OutcomeUnknown.
    """

    async def __call__(self, command: Command[Result]) -> Result: ...


class Ask(Protocol):
    """Sends a query to a node's agent and returns its answer. Raises NodeUnreachable."""

    async def __call__(self, node_id: str, query: Query) -> bytes: ...


class ConsoleConnection(Protocol):
    """A stream to a guest's console; ``taken_over``: it ended because another user opened one."""

    taken_over: bool

    async def receive(self) -> bytes:
        """Return the next output of the guest, or ``b""`` at the end. Raises Unauthenticated."""
        ...

    async def send(self, data: bytes) -> None:
        """Send the user's input to the guest. Raises Disconnected."""
        ...

    async def stay_alive(self) -> None:
        """Send keepalives until cancelled. Raises Disconnected."""
        ...

    def close(self) -> None: ...


class OpenConsole(Protocol):
    """Opens a guest's console; the caller closes it. Raises NodeUnreachable, Unavailable."""

    async def __call__(
        self, vm: Vm, node_id: str, kind: ConsoleKind, generation: int
    ) -> ConsoleConnection: ...


class RedeemElsewhere(Protocol):
    """Uses up a ticket of another replica, given by name, and returns the console that it opens.

    Raises Unauthenticated, Unavailable.
    """

    async def __call__(self, replica: str, ticket: str) -> ConsolePass: ...


class Consoles(Struct, frozen=True):
    """Consoles through this replica, at ``url`` for clients, and the tickets that it has issued."""

    tickets: ConsoleTickets
    open: OpenConsole
    url: str
    redeem_elsewhere: RedeemElsewhere


class MetricsSource(Protocol):
    """Reads the usage of nodes and VMs from the samples on all replicas.

    ``period_s`` is the time between two points of a series.
    """

    period_s: float

    async def latest(self, objects: Iterable[str]) -> dict[str, Rates]: ...

    async def series(self, object_id: str) -> Series | None: ...

    async def points(self, object_id: str, since: float, period_min: int) -> Points:
        """Return points of so many minutes each, since a date in seconds since the epoch."""
        ...


class UsageArchive(Protocol):
    """Has usage from before the 30 days that the replicas keep: a Prometheus."""

    async def points(self, query: str, first_min: int, end_min: int, period_min: int) -> Points:
        """Return the points of all periods between two, in minutes since 1970.

        Raises Unavailable.
        """
        ...


class Repaired(Protocol):
    """The size of etcd's largest member before and after, and the members that did not answer."""

    @property
    def before_bytes(self) -> int: ...

    @property
    def after_bytes(self) -> int: ...

    @property
    def skipped(self) -> tuple[str, ...]: ...


class Space(Protocol):
    """The free space of etcd at the last check; ``detail`` describes it in words."""

    @property
    def room(self) -> Room: ...

    @property
    def detail(self) -> str: ...

    async def repair(self) -> Repaired:
        """Free space. Raises StateConflict while another repair runs, and what etcd raises."""
        ...


class ProgressReader(Protocol):
    """Gives one client the latest figure of each operation that has changed."""

    async def wait(self) -> None:
        """Wait for the next figure."""
        ...

    def take(self) -> tuple[ProgressFrame, ...]: ...

    def close(self) -> None: ...


class ProgressFeed(Protocol):
    """The progress of operations, from this replica or the leader."""

    def latest(self, operation_id: str) -> Progress | None: ...

    def subscribe(self) -> ProgressReader:
        """Return a reader of all further figures; the caller closes it."""
        ...


class Leadership(Struct, frozen=True):
    """The leader as this replica knows it; ``term`` is empty while none is known.

    ``problem`` is the reason why no replica can lead, if it is known.
    """

    replica: str = ""
    url: str = ""
    term: str = ""
    since: datetime | None = None
    problem: str = ""


class Context(Struct, frozen=True):
    """The replica's parts, wired once in ``controlplane/app.py``.

    ``file_scheduler`` and ``file_migrations`` are the limits of its configuration file.
    ``offload`` runs planning over the whole cluster off the event loop. ``replicas`` returns the
    registered replicas, ``agents`` the versions of the connected agents by node id. ``version`` is
    this replica's release and ``replica`` its name. ``new_id`` makes an id of a kind. ``issuer`` is
    set if this replica holds the nodes' CAs, ``encryptor`` if it has a key file. ``images`` holds
    the contents of images on this replica, ``sources`` the URLs of imports. ``is_current`` returns
    whether this replica has had all changes of the last seconds. ``passwords`` hashes and checks
    them, ``key_uses`` collects the API keys that clients use, and ``refusals`` the refused
    attempts. ``snapshots`` has what plans are made of, ``health`` the figures by which alerts are
    evaluated. ``prometheus`` is set if one is configured. ``vaults`` calls the backup servers.

    A feature adds no field here: it gets its dependencies from ``ports``, by type.
    """

    state: ClusterState
    execute: Execute
    ask: Ask
    history: History
    figures: MetricsSource
    progress: ProgressFeed
    store: Store
    space: Space
    clock: Clock
    file_scheduler: SchedulerSettings
    file_migrations: MigrationLimits
    leadership: Callable[[], Leadership]
    replicas: Callable[[], tuple[Replica, ...]]
    agents: Callable[[], dict[str, str]]
    offload: Offload
    version: str
    new_id: Callable[[str], str]
    consoles: Consoles
    issuer: CertificateIssuer | None
    encryptor: Encryptor | None
    replica: str
    images: ImageContents
    sources: ImageSources
    is_current: Callable[[], bool]
    passwords: Passwords
    key_uses: KeyUses
    refusals: Refusals
    snapshots: Snapshots
    ports: Ports
    health: Callable[[], Mapping[str, FigureTable]] = dict
    prometheus: UsageArchive | None = None
    vaults: VaultCalls = no_vaults
    cpu_use: CpuUse = NoCpuUse()
    peer_history: PeerHistory = NoPeers()
    untrusted_proxies: UntrustedProxies = field(default_factory=UntrustedProxies)

    @property
    def scheduler(self) -> SchedulerSettings:
        return scheduler_settings(self.state.cluster(), self.file_scheduler)
