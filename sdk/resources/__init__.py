"""Gives the client an attribute for each part of the API.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from ..calls import Calls
from .admission_rules import AdmissionRulesResource
from .admissions import AdmissionsResource
from .alert_routes import AlertRoutesResource
from .alerts import AlertsResource
from .api_keys import ApiKeysResource
from .audit_records import AuditRecordsResource
from .backup_plans import BackupPlansResource
from .backup_summary import BackupSummaryResource
from .backup_targets import BackupTargetsResource
from .backups import BackupsResource
from .batches import BatchesResource
from .ca import CaResource
from .capacity import CapacityResource
from .cells import CellsResource
from .clouds import CloudsResource
from .cluster import ClusterResource
from .costs import CostsResource
from .deleted_vms import DeletedVmsResource
from .deleted_volumes import DeletedVolumesResource
from .enrolments import EnrolmentsResource
from .event_rules import EventRulesResource
from .event_sinks import EventSinksResource
from .events import EventsResource
from .exports import ExportsResource
from .federation import FederationResource
from .findings import FindingsResource
from .flavors import FlavorsResource
from .floating_ips import FloatingIpsResource
from .forecasts import ForecastsResource
from .identity_providers import IdentityProvidersResource
from .image_catalog import ImageCatalogResource
from .images import ImagesResource
from .import_sources import ImportSourcesResource
from .imports import ImportsResource
from .join_tokens import JoinTokensResource
from .last_backups import LastBackupsResource
from .load_balancers import LoadBalancersResource
from .login_links import LoginLinksResource
from .login_options import LoginOptionsResource
from .maintenance_runs import MaintenanceRunsResource
from .me import MeResource
from .metrics import MetricsResource
from .migrations import MigrationsResource
from .networks import NetworksResource
from .nodes import NodesResource
from .operations import OperationsResource
from .peer_tokens import PeerTokensResource
from .peers import PeersResource
from .placement_plans import PlacementPlansResource
from .placement_rules import PlacementRulesResource
from .pools import PoolsResource
from .price_lists import PriceListsResource
from .prometheus import PrometheusResource
from .rebalances import RebalancesResource
from .recommendations import RecommendationsResource
from .recovery_plans import RecoveryPlansResource
from .replica import ReplicaResource
from .routers import RoutersResource
from .schedules import SchedulesResource
from .security_groups import SecurityGroupsResource
from .selftests import SelftestsResource
from .service_accounts import ServiceAccountsResource
from .sessions import SessionsResource
from .shares import SharesResource
from .sign_ons import SignOnsResource
from .silences import SilencesResource
from .ssh_keys import SshKeysResource
from .standby_summary import StandbySummaryResource
from .standbys import StandbysResource
from .summary import SummaryResource
from .templates import TemplatesResource
from .tenants import TenantsResource
from .terminal_codes import TerminalCodesResource
from .users import UsersResource
from .vault_enrolments import VaultEnrolmentsResource
from .vaults import VaultsResource
from .violations import ViolationsResource
from .vm_groups import VmGroupsResource
from .vms import VmsResource
from .volumes import VolumesResource
from .watchdogs import WatchdogsResource
from .webhooks import WebhooksResource


class Resources:
    _calls: Calls

    @property
    def admission_rules(self) -> AdmissionRulesResource:
        return AdmissionRulesResource(self._calls)

    @property
    def admissions(self) -> AdmissionsResource:
        return AdmissionsResource(self._calls)

    @property
    def alert_routes(self) -> AlertRoutesResource:
        return AlertRoutesResource(self._calls)

    @property
    def alerts(self) -> AlertsResource:
        return AlertsResource(self._calls)

    @property
    def api_keys(self) -> ApiKeysResource:
        return ApiKeysResource(self._calls)

    @property
    def audit_records(self) -> AuditRecordsResource:
        return AuditRecordsResource(self._calls)

    @property
    def backup_plans(self) -> BackupPlansResource:
        return BackupPlansResource(self._calls)

    @property
    def backup_summary(self) -> BackupSummaryResource:
        return BackupSummaryResource(self._calls)

    @property
    def backup_targets(self) -> BackupTargetsResource:
        return BackupTargetsResource(self._calls)

    @property
    def backups(self) -> BackupsResource:
        return BackupsResource(self._calls)

    @property
    def batches(self) -> BatchesResource:
        return BatchesResource(self._calls)

    @property
    def ca(self) -> CaResource:
        return CaResource(self._calls)

    @property
    def capacity(self) -> CapacityResource:
        return CapacityResource(self._calls)

    @property
    def cells(self) -> CellsResource:
        return CellsResource(self._calls)

    @property
    def clouds(self) -> CloudsResource:
        return CloudsResource(self._calls)

    @property
    def cluster(self) -> ClusterResource:
        return ClusterResource(self._calls)

    @property
    def costs(self) -> CostsResource:
        return CostsResource(self._calls)

    @property
    def deleted_vms(self) -> DeletedVmsResource:
        return DeletedVmsResource(self._calls)

    @property
    def deleted_volumes(self) -> DeletedVolumesResource:
        return DeletedVolumesResource(self._calls)

    @property
    def enrolments(self) -> EnrolmentsResource:
        return EnrolmentsResource(self._calls)

    @property
    def event_rules(self) -> EventRulesResource:
        return EventRulesResource(self._calls)

    @property
    def event_sinks(self) -> EventSinksResource:
        return EventSinksResource(self._calls)

    @property
    def events(self) -> EventsResource:
        return EventsResource(self._calls)

    @property
    def exports(self) -> ExportsResource:
        return ExportsResource(self._calls)

    @property
    def federation(self) -> FederationResource:
        return FederationResource(self._calls)

    @property
    def findings(self) -> FindingsResource:
        return FindingsResource(self._calls)

    @property
    def flavors(self) -> FlavorsResource:
        return FlavorsResource(self._calls)

    @property
    def floating_ips(self) -> FloatingIpsResource:
        return FloatingIpsResource(self._calls)

    @property
    def forecasts(self) -> ForecastsResource:
        return ForecastsResource(self._calls)

    @property
    def identity_providers(self) -> IdentityProvidersResource:
        return IdentityProvidersResource(self._calls)

    @property
    def image_catalog(self) -> ImageCatalogResource:
        return ImageCatalogResource(self._calls)

    @property
    def images(self) -> ImagesResource:
        return ImagesResource(self._calls)

    @property
    def import_sources(self) -> ImportSourcesResource:
        return ImportSourcesResource(self._calls)

    @property
    def imports(self) -> ImportsResource:
        return ImportsResource(self._calls)

    @property
    def join_tokens(self) -> JoinTokensResource:
        return JoinTokensResource(self._calls)

    @property
    def last_backups(self) -> LastBackupsResource:
        return LastBackupsResource(self._calls)

    @property
    def load_balancers(self) -> LoadBalancersResource:
        return LoadBalancersResource(self._calls)

    @property
    def login_links(self) -> LoginLinksResource:
        return LoginLinksResource(self._calls)

    @property
    def login_options(self) -> LoginOptionsResource:
        return LoginOptionsResource(self._calls)

    @property
    def maintenance_runs(self) -> MaintenanceRunsResource:
        return MaintenanceRunsResource(self._calls)

    @property
    def me(self) -> MeResource:
        return MeResource(self._calls)

    @property
    def metrics(self) -> MetricsResource:
        return MetricsResource(self._calls)

    @property
    def migrations(self) -> MigrationsResource:
        return MigrationsResource(self._calls)

    @property
    def networks(self) -> NetworksResource:
        return NetworksResource(self._calls)

    @property
    def nodes(self) -> NodesResource:
        return NodesResource(self._calls)

    @property
    def operations(self) -> OperationsResource:
        return OperationsResource(self._calls)

    @property
    def peer_tokens(self) -> PeerTokensResource:
        return PeerTokensResource(self._calls)

    @property
    def peers(self) -> PeersResource:
        return PeersResource(self._calls)

    @property
    def placement_plans(self) -> PlacementPlansResource:
        return PlacementPlansResource(self._calls)

    @property
    def placement_rules(self) -> PlacementRulesResource:
        return PlacementRulesResource(self._calls)

    @property
    def pools(self) -> PoolsResource:
        return PoolsResource(self._calls)

    @property
    def price_lists(self) -> PriceListsResource:
        return PriceListsResource(self._calls)

    @property
    def prometheus(self) -> PrometheusResource:
        return PrometheusResource(self._calls)

    @property
    def rebalances(self) -> RebalancesResource:
        return RebalancesResource(self._calls)

    @property
    def recommendations(self) -> RecommendationsResource:
        return RecommendationsResource(self._calls)

    @property
    def recovery_plans(self) -> RecoveryPlansResource:
        return RecoveryPlansResource(self._calls)

    @property
    def replica(self) -> ReplicaResource:
        return ReplicaResource(self._calls)

    @property
    def routers(self) -> RoutersResource:
        return RoutersResource(self._calls)

    @property
    def schedules(self) -> SchedulesResource:
        return SchedulesResource(self._calls)

    @property
    def security_groups(self) -> SecurityGroupsResource:
        return SecurityGroupsResource(self._calls)

    @property
    def selftests(self) -> SelftestsResource:
        return SelftestsResource(self._calls)

    @property
    def service_accounts(self) -> ServiceAccountsResource:
        return ServiceAccountsResource(self._calls)

    @property
    def sessions(self) -> SessionsResource:
        return SessionsResource(self._calls)

    @property
    def shares(self) -> SharesResource:
        return SharesResource(self._calls)

    @property
    def sign_ons(self) -> SignOnsResource:
        return SignOnsResource(self._calls)

    @property
    def silences(self) -> SilencesResource:
        return SilencesResource(self._calls)

    @property
    def ssh_keys(self) -> SshKeysResource:
        return SshKeysResource(self._calls)

    @property
    def standby_summary(self) -> StandbySummaryResource:
        return StandbySummaryResource(self._calls)

    @property
    def standbys(self) -> StandbysResource:
        return StandbysResource(self._calls)

    @property
    def summary(self) -> SummaryResource:
        return SummaryResource(self._calls)

    @property
    def templates(self) -> TemplatesResource:
        return TemplatesResource(self._calls)

    @property
    def tenants(self) -> TenantsResource:
        return TenantsResource(self._calls)

    @property
    def terminal_codes(self) -> TerminalCodesResource:
        return TerminalCodesResource(self._calls)

    @property
    def users(self) -> UsersResource:
        return UsersResource(self._calls)

    @property
    def vault_enrolments(self) -> VaultEnrolmentsResource:
        return VaultEnrolmentsResource(self._calls)

    @property
    def vaults(self) -> VaultsResource:
        return VaultsResource(self._calls)

    @property
    def violations(self) -> ViolationsResource:
        return ViolationsResource(self._calls)

    @property
    def vm_groups(self) -> VmGroupsResource:
        return VmGroupsResource(self._calls)

    @property
    def vms(self) -> VmsResource:
        return VmsResource(self._calls)

    @property
    def volumes(self) -> VolumesResource:
        return VolumesResource(self._calls)

    @property
    def watchdogs(self) -> WatchdogsResource:
        return WatchdogsResource(self._calls)

    @property
    def webhooks(self) -> WebhooksResource:
        return WebhooksResource(self._calls)
