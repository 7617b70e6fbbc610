"""Defines the cluster's limits that a person can change while it runs, and how they are merged.

They are in the cluster's record, so that all replicas use the same ones at once. The limits of
placement and migrations also have keys in each replica's configuration file, which count where the
record has none.
"""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from shared.parts.node_power import LeftAlone, OffAfter, RestartsAtOnce, SilentMax
from shared.parts.placement_policies import ClusterPolicy, SpareNodesRule
from shared.text.names import Labels

CpuOvercommit = Annotated[
    float,
    Meta(
        ge=0.1,
        le=64,
        description="vCPUs for each CPU of a node: idle guests share well, and 4 leaves a busy one "
        "a quarter",
    ),
]
MemoryOvercommit = Annotated[
    float,
    Meta(
        ge=0.1,
        le=8,
        description="memory promised for each byte that a node has: above 1 it must be able to "
        "swap or share pages, or guests are killed",
    ),
]
MemoryReserve = Annotated[
    int,
    Meta(
        ge=0,
        le=1024 * 1024,
        description="MiB held back on each node for its kernel, libvirtd, agent and page cache",
    ),
]
_Slots = Annotated[int, Meta(ge=1, le=1000)]
MigrationsInCluster = Annotated[
    _Slots, Meta(description="migrations at once in the cluster: more make none faster")
]
MigrationsOut = Annotated[
    _Slots, Meta(description="migrations at once from one node: each uses its link and a core")
]
MigrationsInto = Annotated[
    _Slots, Meta(description="migrations at once to one node: each uses its link and a core")
]


AuditRetentionDays = Annotated[
    int,
    Meta(
        ge=30,
        le=36_525,
        description="days for which each replica keeps audit records: laws ask for up to ten years",
    ),
]


class AuditSettings(Struct, frozen=True, kw_only=True, gc=False):
    """The retention period of audit records."""

    keep_days: AuditRetentionDays = 3653


BackupsFrom = Annotated[
    int,
    Meta(
        ge=1,
        le=100,
        description="backups at once from one node: each reads its disks and uses its link",
    ),
]
BackupsInto = Annotated[
    int, Meta(ge=1, le=100, description="backups at once to one vault: each takes a core there")
]


class BackupSlots(Struct, frozen=True, kw_only=True, gc=False):
    """Limits on concurrent backups of VMs."""

    from_node: BackupsFrom = 2
    into_vault: BackupsInto = 2


# A request through a proxy is compared with each of them; a subnet stands for many.
TrustedProxies = Annotated[tuple[Annotated[str, Meta(max_length=64)], ...], Meta(max_length=32)]


class ProxySettings(Struct, frozen=True, kw_only=True, gc=False):
    """The cluster's public URL, and the subnets of the proxies in front of it."""

    public_url: str = ""
    trusted_proxies: tuple[str, ...] = ()


RequestsPerSecond = Annotated[
    int,
    Meta(
        ge=1,
        le=1_000_000,
        description="requests a second that each replica answers for one account, or for one "
        "address without a login: further ones wait",
    ),
]
RequestsAtOnce = Annotated[
    int,
    Meta(ge=100, le=1_000_000, description="requests that are answered at once after a pause"),
]


class RequestLimits(Struct, frozen=True, kw_only=True, gc=False):
    """The pace of each client, so that none slows the others."""

    per_second: RequestsPerSecond = 200
    at_once: RequestsAtOnce = 1000


SignOnHours = Annotated[
    int,
    Meta(
        ge=1,
        le=168,
        description="hours that a sign-on at an identity provider lasts: whoever has left may "
        "keep their access for so long",
    ),
]
KeyDays = Annotated[
    int,
    Meta(
        ge=1,
        le=3660,
        description="days after their last sign-on at which the API keys of people stop who have "
        "only a provider to log in with",
    ),
]
WrongPasswords = Annotated[
    int,
    Meta(
        ge=1,
        le=100,
        description="wrong passwords in a row that go to a directory: at least two fewer than "
        "lock an account there",
    ),
]
PauseMinutes = Annotated[
    int,
    Meta(
        ge=1,
        le=1440,
        description="minutes for which none goes there then: as long as the directory remembers "
        "a wrong password",
    ),
]


class SignOnSettings(Struct, frozen=True, kw_only=True, gc=False):
    """How long the word of an identity provider counts, and what a directory is spared."""

    hours: SignOnHours = 12
    key_days: KeyDays = 30
    wrong_passwords: WrongPasswords = 3
    pause_minutes: PauseMinutes = 30


class LimitGroup(Struct, frozen=True, kw_only=True, gc=False):
    """Other limits on nodes that have all of ``node_labels``; None: the cluster's count."""

    node_labels: Labels
    cpu_overcommit: CpuOvercommit | None = None
    memory_overcommit: MemoryOvercommit | None = None
    memory_reserve_mib: MemoryReserve | None = None

    @property
    def limits(self) -> dict[str, float]:
        """The limits that the group has, by their names."""
        return {
            name: value
            for name in self.__struct_fields__
            if name != "node_labels" and (value := getattr(self, name)) is not None
        }


LimitGroups = Annotated[tuple[LimitGroup, ...], Meta(max_length=32)]


class PlacementLimits(Struct, frozen=True, kw_only=True, gc=False):
    """Limits for filling nodes; None: the replicas' ``[scheduler]`` section counts.

    On a node, the first of the ``groups`` that fits its labels counts before both.
    """

    cpu_overcommit: CpuOvercommit | None = None
    memory_overcommit: MemoryOvercommit | None = None
    memory_reserve_mib: MemoryReserve | None = None
    policy: ClusterPolicy | None = None
    groups: LimitGroups = ()
    spare_nodes: SpareNodesRule | None = None


LedgerRetentionDays = Annotated[
    int,
    Meta(
        ge=62,
        le=36_525,
        description="days for which each replica keeps the ledger: last month's costs need 62",
    ),
]


class LedgerSettings(Struct, frozen=True, kw_only=True, gc=False):
    """``keep_days``: for how long replicas keep the files of the ledger."""

    keep_days: LedgerRetentionDays = 3653


LeadDays = Annotated[
    int,
    Meta(
        ge=0,
        le=365,
        description="days from an order of hardware until it takes VMs: order so long before the "
        "cluster may be full",
    ),
]


class ForecastSettings(Struct, frozen=True, kw_only=True, gc=False):
    """``lead_days``: the time of delivery, by which "order by" lies before the earliest date."""

    lead_days: LeadDays = 42


class WebhookSettings(Struct, frozen=True, kw_only=True, gc=False):
    """``hosts``: where tenants' webhooks may lead, such as ``*.example.com``; by default none."""

    hosts: tuple[str, ...] = ()


class MigrationSlots(Struct, frozen=True, kw_only=True, gc=False):
    """Limits on concurrent migrations; None: the replicas' ``[migrations]`` section counts."""

    cluster: MigrationsInCluster | None = None
    out_of_node: MigrationsOut | None = None
    into_node: MigrationsInto | None = None


class NodeLossPatch(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    off_after_s: OffAfter | UnsetType | None = UNSET
    left_alone_s: LeftAlone | UnsetType | None = UNSET
    silent_max: SilentMax | UnsetType | None = UNSET
    restarts_at_once: RestartsAtOnce | UnsetType | None = UNSET


class AuditPatch(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    keep_days: AuditRetentionDays | UnsetType | None = UNSET


class LedgerPatch(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    keep_days: LedgerRetentionDays | UnsetType | None = UNSET


class ForecastPatch(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    lead_days: LeadDays | UnsetType | None = UNSET


class BackupSlotsPatch(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    from_node: BackupsFrom | UnsetType | None = UNSET
    into_vault: BackupsInto | UnsetType | None = UNSET


class ProxyPatch(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """``public_url`` is an https URL without a path; ``trusted_proxies`` replaces all of them."""

    public_url: Annotated[str, Meta(max_length=300)] | UnsetType | None = UNSET
    trusted_proxies: TrustedProxies | UnsetType | None = UNSET


WebhookHosts = Annotated[tuple[Annotated[str, Meta(max_length=300)], ...], Meta(max_length=200)]


class WebhookSettingsPatch(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """``hosts`` replaces all hosts to which tenants' webhooks may lead.

    Each is a name or an address, with the port unless that is 443. ``*.example.com`` stands for all
    names that end so, over https only.
    """

    hosts: WebhookHosts | UnsetType | None = UNSET


class RequestLimitsPatch(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    per_second: RequestsPerSecond | UnsetType | None = UNSET
    at_once: RequestsAtOnce | UnsetType | None = UNSET


class SignOnPatch(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    hours: SignOnHours | UnsetType | None = UNSET
    key_days: KeyDays | UnsetType | None = UNSET
    wrong_passwords: WrongPasswords | UnsetType | None = UNSET
    pause_minutes: PauseMinutes | UnsetType | None = UNSET


class PlacementLimitsPatch(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    cpu_overcommit: CpuOvercommit | UnsetType | None = UNSET
    memory_overcommit: MemoryOvercommit | UnsetType | None = UNSET
    memory_reserve_mib: MemoryReserve | UnsetType | None = UNSET
    policy: ClusterPolicy | UnsetType | None = UNSET
    groups: LimitGroups | UnsetType | None = UNSET
    spare_nodes: SpareNodesRule | UnsetType | None = UNSET


class MigrationSlotsPatch(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    cluster: MigrationsInCluster | UnsetType | None = UNSET
    out_of_node: MigrationsOut | UnsetType | None = UNSET
    into_node: MigrationsInto | UnsetType | None = UNSET
