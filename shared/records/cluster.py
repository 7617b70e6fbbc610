"""Records the cluster itself: its epoch, its schema level and its settings."""

from __future__ import annotations

from datetime import datetime

from msgspec import field

from shared.model import SCHEMA_LEVEL, Record
from shared.parts.cluster.balancer_status import BalancerStatus
from shared.parts.cluster.image_catalog import CatalogSettings
from shared.parts.cluster.maintenance import ClusterShutdown
from shared.parts.cluster.rebalance_settings import RebalanceSettings
from shared.parts.cluster.settings import (
    AuditSettings,
    BackupSlots,
    DeletedVmSettings,
    EventRuleSettings,
    ForecastSettings,
    LedgerSettings,
    MigrationSlots,
    PlacementLimits,
    ProxySettings,
    RequestLimits,
    SignOnSettings,
    WebhookSettings,
)
from shared.parts.cpu_models import CpuSettings
from shared.parts.node_power import NodeLossSettings
from shared.parts.ovn import OvnService
from shared.parts.restores import ClockDoubt, Restored


class Cluster(Record, frozen=True, kw_only=True):
    """The cluster's singleton record. ``epoch`` changes with every restore of etcd.

    ``backed_up_at``: the moment of the last backup, downloaded or in a target. A backup has all
    tenant keys up to the number ``backed_up_keys``. ``ovn`` is set while there are overlay
    networks. ``node_lost_at``: when a node was last proven off. ``cell_name`` and ``cell_labels``
    are what rules read as ``cell`` while the cluster is in no federation.
    """

    cell: str
    epoch: int = 1
    schema_level: int = SCHEMA_LEVEL
    created_at: datetime
    restored: Restored | None = None
    clock_doubt: ClockDoubt | None = None
    cpu: CpuSettings = CpuSettings()
    node_loss: NodeLossSettings = NodeLossSettings()
    scheduler: PlacementLimits = PlacementLimits()
    migrations: MigrationSlots = MigrationSlots()
    audit: AuditSettings = AuditSettings()
    backups: BackupSlots = BackupSlots()
    backed_up_at: datetime | None = None
    backed_up_keys: int = 0
    ovn: OvnService | None = None
    proxy: ProxySettings = ProxySettings()
    requests: RequestLimits = RequestLimits()
    sign_on: SignOnSettings = SignOnSettings()
    rebalance: RebalanceSettings = RebalanceSettings()
    balancer: BalancerStatus = BalancerStatus()
    node_lost_at: datetime | None = None
    ledger: LedgerSettings = LedgerSettings()
    webhooks: WebhookSettings = WebhookSettings()
    forecast: ForecastSettings = ForecastSettings()
    image_catalog: CatalogSettings = CatalogSettings()
    event_rules: EventRuleSettings = EventRuleSettings()
    deleted_vms: DeletedVmSettings = DeletedVmSettings()
    cell_name: str = ""
    cell_labels: dict[str, str] = field(default_factory=dict)
    shutdown: ClusterShutdown | None = None
