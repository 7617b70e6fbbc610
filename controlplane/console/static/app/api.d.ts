// The API's answers, and its requests (…Input), from the same Structs as /openapi.json.
// Generated: `.cache/venv/bin/python -m tests.reference` writes this file anew.

/** What requests answer, by method and path; {} stands for a part that varies. */
export interface Answers {
  "GET /vms": VmList | VmRowList;
  "POST /vms": OperationView | PlanView;
  "GET /vms/{}": VmView;
  "PATCH /vms/{}": VmView | PlanView;
  "DELETE /vms/{}": OperationView | PlanView;
  "GET /vms/{}/nics": NicList;
  "POST /vms/{}/nics": VmView;
  "DELETE /vms/{}/nics/{}": VmView | PlanView;
  "PATCH /vms/{}/nics/{}": VmView | FirewallPlan;
  "GET /vms/{}/placement": PlacementView;
  "GET /vms/{}/metrics": SeriesView;
  "POST /vms/{}/actions/console": ConsoleTicketView;
  "GET /vms/{}/tpm": TpmView;
  "POST /vms/{}/actions/reset-tpm": VmView;
  "GET /vms/{}/upcoming": UpcomingList;
  "GET /vms/{}/guest": GuestFacts;
  "POST /vms/{}/actions/shutdown": OperationView | PlanView;
  "POST /vms/{}/actions/start": OperationView | PlanView;
  "POST /vms/{}/actions/stop": OperationView | PlanView;
  "POST /vms/{}/actions/reboot": OperationView;
  "POST /vms/{}/actions/reset": OperationView;
  "POST /vms/{}/actions/merge": OperationView;
  "POST /vms/{}/actions/pause": OperationView;
  "POST /vms/{}/actions/resume": OperationView;
  "POST /vms/{}/actions/migrate": OperationView | PlanView;
  "POST /vms/{}/actions/clone": OperationView | PlanView;
  "POST /vms/{}/actions/locate": VmView;
  "POST /vms/{}/actions/manage": OperationView;
  "POST /vms/{}/actions/release": OperationView | PlanView;
  "POST /batches": BatchView;
  "POST /placement-plans": PlacementView;
  "GET /nodes": NodeList | NodeRowList;
  "GET /nodes/{}": NodeView;
  "DELETE /nodes/{}": NodeView | PlanView;
  "GET /nodes/{}/metrics": SeriesView;
  "POST /nodes/{}/actions/cordon": NodeView;
  "POST /nodes/{}/actions/uncordon": NodeView;
  "POST /nodes/{}/actions/taint": NodeView;
  "POST /nodes/{}/actions/untaint": NodeView;
  "GET /nodes/{}/hardware": NodeHardwareView;
  "GET /nodes/{}/ksm": KsmView;
  "POST /nodes/{}/actions/accept-fault": NodeView;
  "POST /nodes/{}/actions/fence": OperationView | PlanView;
  "POST /nodes/{}/actions/confirm-off": NodeView | PlanView;
  "POST /nodes/{}/actions/declare-gone": NodeView;
  "GET /nodes/{}/foreign-domains": ForeignDomainList;
  "POST /nodes/{}/actions/adopt": OperationView;
  "POST /nodes/{}/actions/drain": OperationView | PlanView;
  "GET /images": ImageList;
  "POST /images": OperationView;
  "GET /images/{}": ImageView;
  "DELETE /images/{}": ImageView;
  "PATCH /images/{}": ImageView;
  "PUT /images/{}/content": OperationView;
  "POST /images/{}/actions/update": OperationView;
  "GET /image-catalog": ImageCatalogView;
  "POST /image-catalog/entries": ImageCatalogView;
  "DELETE /image-catalog/entries/{}": ImageCatalogView;
  "PUT /image-catalog/mirror": ImageCatalogView;
  "GET /migrations": MigrationList;
  "GET /migrations/{}": MigrationView;
  "GET /operations": OperationList;
  "GET /operations/{}": OperationView;
  "POST /operations/{}/actions/cancel": OperationView;
  "GET /events": EventList;
  "GET /audit-records": AuditList;
  "GET /audit-records/verification": AuditVerification;
  "GET /volumes": VolumeList;
  "POST /volumes": VolumeView;
  "GET /volumes/{}": VolumeView;
  "DELETE /volumes/{}": VolumeView;
  "PATCH /volumes/{}": VolumeView;
  "GET /volumes/{}/deletion": VolumeDeletionView;
  "POST /volumes/{}/actions/attach": OperationView;
  "POST /volumes/{}/actions/detach": OperationView;
  "POST /vms/{}/disks/{}/actions/grow": OperationView;
  "POST /vms/{}/disks/{}/actions/limit": OperationView;
  "POST /vms/{}/disks/{}/actions/move": OperationView | PlanView;
  "DELETE /vms/{}/disks/{}": OperationView;
  "POST /vms/{}/cdroms/actions/insert": OperationView;
  "POST /vms/{}/cdroms/actions/eject": OperationView;
  "GET /vms/{}/snapshots": SnapshotList;
  "POST /vms/{}/snapshots": OperationView;
  "DELETE /vms/{}/snapshots/{}": OperationView;
  "POST /vms/{}/snapshots/{}/actions/revert": OperationView;
  "GET /networks": NetworkList;
  "POST /networks": NetworkView;
  "GET /networks/{}": NetworkView;
  "DELETE /networks/{}": NetworkView;
  "PATCH /networks/{}": NetworkView;
  "GET /flavors": FlavorList;
  "POST /flavors": FlavorView;
  "GET /flavors/{}": FlavorView;
  "DELETE /flavors/{}": FlavorView;
  "GET /templates": TemplateList;
  "POST /templates": TemplateView;
  "GET /templates/{}": TemplateView;
  "DELETE /templates/{}": TemplateView;
  "GET /ssh-keys": SshKeyList;
  "POST /ssh-keys": SshKeyView;
  "GET /ssh-keys/{}": SshKeyView;
  "DELETE /ssh-keys/{}": SshKeyView;
  "GET /tenants": TenantList;
  "POST /tenants": TenantView;
  "GET /tenants/{}": TenantView;
  "DELETE /tenants/{}": TenantView;
  "PATCH /tenants/{}": TenantView;
  "GET /users": UserList;
  "POST /users": UserView;
  "GET /users/{}": UserView;
  "DELETE /users/{}": UserView;
  "PATCH /users/{}": UserView;
  "GET /service-accounts": ServiceAccountList;
  "POST /service-accounts": ServiceAccountView;
  "GET /service-accounts/{}": ServiceAccountView;
  "DELETE /service-accounts/{}": ServiceAccountView;
  "PATCH /service-accounts/{}": ServiceAccountView;
  "GET /placement-rules": PlacementRuleList;
  "POST /placement-rules": PlacementRuleView;
  "GET /placement-rules/{}": PlacementRuleView;
  "DELETE /placement-rules/{}": PlacementRuleView;
  "POST /placement-rules/actions/check": PlacementRuleAnswers;
  "GET /pools": PoolList;
  "POST /pools": PoolView | PoolPlan;
  "GET /pools/{}": PoolView;
  "PATCH /pools/{}": PoolView | PoolPlan;
  "DELETE /pools/{}": PoolView;
  "GET /pools/{}/contents": PoolContents;
  "GET /metrics": UsageList;
  "GET /metrics/total": UsageTotalView;
  "GET /summary": SummaryView;
  "GET /findings": FindingList;
  "GET /prometheus/targets": TargetGroup[];
  "GET /cluster": ClusterView;
  "GET /cluster/settings": SettingsView;
  "PATCH /cluster/settings": SettingsView;
  "GET /cluster/restore-review": RestoreReview;
  "GET /cluster/restore-review/files": UnrecordedFiles;
  "POST /cluster/actions/recover-volume": VolumeView;
  "POST /cluster/actions/confirm-restore": RestoreReview;
  "POST /cluster/actions/finalize-upgrade": ClusterView;
  "POST /cluster/actions/recover-vms": RecoveryView;
  "POST /cluster/actions/step-down": ClusterView;
  "POST /cluster/actions/repair-store": ClusterView;
  "GET /capacity": CapacityView;
  "POST /capacity/fit": FitView;
  "POST /join-tokens": NewJoinTokenView;
  "GET /join-tokens": JoinTokenList;
  "DELETE /join-tokens/{}": JoinTokenView;
  "GET /admissions": AdmissionList;
  "POST /admissions/{}/actions/approve": AdmissionView;
  "POST /admissions/{}/actions/revoke": AdmissionView;
  "POST /enrolments": EnrolmentView;
  "GET /nodes/{}/power": PowerView;
  "PUT /nodes/{}/power": NodeView;
  "DELETE /nodes/{}/power": NodeView;
  "POST /nodes/{}/actions/test-power": OperationView;
  "GET /tenants/{}/members": TenantMemberList;
  "POST /users/{}/actions/grant": UserView;
  "POST /users/{}/actions/revoke": UserView;
  "POST /service-accounts/{}/actions/grant": ServiceAccountView;
  "POST /service-accounts/{}/actions/revoke": ServiceAccountView;
  "POST /sessions": SessionTokens;
  "GET /sessions": SessionList;
  "POST /sessions/actions/renew": SessionTokens;
  "DELETE /sessions/{}": SessionView;
  "POST /login-links": LoginLinkView;
  "POST /terminal-codes": TerminalCodeView;
  "GET /me": MeView;
  "GET /me/preferences": Record<string, unknown>;
  "PUT /me/preferences": Record<string, unknown>;
  "PUT /me/password": UserView;
  "POST /me/actions/begin-second-factor": SecondFactorSecret;
  "POST /me/actions/confirm-second-factor": RecoveryCodes;
  "POST /me/actions/end-second-factor": UserView;
  "POST /users/{}/actions/set-password": UserView;
  "POST /users/{}/actions/end-second-factor": UserView;
  "GET /api-keys": ApiKeyList;
  "POST /api-keys": NewApiKeyView;
  "GET /api-keys/{}": ApiKeyView;
  "DELETE /api-keys/{}": ApiKeyView;
  "GET /shares/{}/{}": ShareView;
  "PUT /shares/{}/{}": ShareView;
  "GET /silences": SilenceList;
  "POST /silences": SilenceView;
  "GET /silences/{}": SilenceView;
  "DELETE /silences/{}": SilenceView;
  "GET /alert-routes": AlertRouteList;
  "POST /alert-routes": AlertRouteView;
  "GET /alert-routes/{}": AlertRouteView;
  "DELETE /alert-routes/{}": AlertRouteView;
  "GET /webhooks": WebhookList;
  "POST /webhooks": WebhookView;
  "GET /webhooks/{}": WebhookView;
  "DELETE /webhooks/{}": WebhookView;
  "GET /event-sinks": EventSinkList;
  "POST /event-sinks": EventSinkView;
  "GET /event-sinks/{}": EventSinkView;
  "DELETE /event-sinks/{}": EventSinkView;
  "GET /vaults": VaultList;
  "GET /vaults/{}": VaultView;
  "DELETE /vaults/{}": VaultView;
  "GET /backup-targets": BackupTargetList;
  "POST /backup-targets": BackupTargetView;
  "GET /backup-targets/{}": BackupTargetView;
  "DELETE /backup-targets/{}": BackupTargetView;
  "GET /backup-plans": BackupPlanList;
  "POST /backup-plans": BackupPlanView;
  "GET /backup-plans/{}": BackupPlanView;
  "DELETE /backup-plans/{}": BackupPlanView;
  "PATCH /backup-plans/{}": BackupPlanView;
  "GET /standbys": StandbyList;
  "POST /standbys": StandbyView;
  "GET /standbys/{}": StandbyView;
  "DELETE /standbys/{}": StandbyView;
  "PATCH /standbys/{}": StandbyView;
  "GET /price-lists": PriceListList;
  "POST /price-lists": PriceListView;
  "GET /price-lists/{}": PriceListView;
  "DELETE /price-lists/{}": PriceListView;
  "GET /identity-providers": IdentityProviderList;
  "POST /identity-providers": IdentityProviderView;
  "GET /identity-providers/{}": IdentityProviderView;
  "DELETE /identity-providers/{}": IdentityProviderView;
  "PATCH /identity-providers/{}": IdentityProviderView;
  "GET /security-groups": SecurityGroupList;
  "POST /security-groups": SecurityGroupView;
  "GET /security-groups/{}": SecurityGroupView;
  "DELETE /security-groups/{}": SecurityGroupView;
  "PATCH /security-groups/{}": SecurityGroupView | FirewallPlan;
  "GET /routers": RouterList;
  "POST /routers": RouterView;
  "GET /routers/{}": RouterView;
  "DELETE /routers/{}": RouterView;
  "PATCH /routers/{}": RouterView;
  "GET /floating-ips": FloatingIpList;
  "POST /floating-ips": FloatingIpView;
  "GET /floating-ips/{}": FloatingIpView;
  "DELETE /floating-ips/{}": FloatingIpView;
  "PATCH /floating-ips/{}": FloatingIpView;
  "GET /load-balancers": LoadBalancerList;
  "POST /load-balancers": LoadBalancerView;
  "GET /load-balancers/{}": LoadBalancerView;
  "DELETE /load-balancers/{}": LoadBalancerView;
  "PATCH /load-balancers/{}": LoadBalancerView;
  "GET /vm-groups": VmGroupList;
  "POST /vm-groups": VmGroupView;
  "GET /vm-groups/{}": VmGroupView;
  "DELETE /vm-groups/{}": VmGroupView;
  "PATCH /vm-groups/{}": VmGroupView | VmGroupPlan;
  "GET /schedules": ScheduleList;
  "POST /schedules": ScheduleView | SchedulePlan;
  "GET /schedules/{}": ScheduleView;
  "DELETE /schedules/{}": ScheduleView;
  "PATCH /schedules/{}": ScheduleView | SchedulePlan;
  "GET /cells": CellList;
  "POST /cells": CellView | JoinPlan;
  "GET /cells/{}": CellView;
  "DELETE /cells/{}": CellView;
  "PATCH /cells/{}": CellView;
  "GET /clouds": CloudList;
  "POST /clouds": CloudView | CloudPlan;
  "GET /clouds/{}": CloudView;
  "DELETE /clouds/{}": CloudView;
  "PATCH /clouds/{}": CloudView | CloudPlan;
  "GET /import-sources": ImportSourceList;
  "POST /import-sources": ImportSourceView;
  "GET /import-sources/{}": ImportSourceView;
  "DELETE /import-sources/{}": ImportSourceView;
  "PATCH /import-sources/{}": ImportSourceView;
  "GET /imports": ImportList;
  "POST /imports": OperationView | ImportPlanView;
  "GET /imports/{}": ImportView;
  "DELETE /imports/{}": ImportView;
  "GET /admission-rules": AdmissionRuleList;
  "POST /admission-rules": AdmissionRuleView;
  "GET /admission-rules/{}": AdmissionRuleView;
  "DELETE /admission-rules/{}": AdmissionRuleView;
  "PATCH /admission-rules/{}": AdmissionRuleView;
  "GET /event-rules": EventRuleList;
  "POST /event-rules": EventRuleView;
  "GET /event-rules/{}": EventRuleView;
  "DELETE /event-rules/{}": EventRuleView;
  "PATCH /event-rules/{}": EventRuleView;
  "GET /peers": PeerList;
  "POST /peers": PeerView;
  "GET /peers/{}": PeerView;
  "DELETE /peers/{}": PeerView;
  "PATCH /peers/{}": PeerView;
  "GET /recovery-plans": RecoveryPlanList;
  "POST /recovery-plans": RecoveryPlanView;
  "GET /recovery-plans/{}": RecoveryPlanView;
  "DELETE /recovery-plans/{}": RecoveryPlanView;
  "PATCH /recovery-plans/{}": RecoveryPlanView;
  "GET /maintenance-runs": MaintenanceRunList;
  "POST /maintenance-runs": MaintenanceRunView | MaintenancePlanView;
  "GET /maintenance-runs/{}": MaintenanceRunView;
  "DELETE /maintenance-runs/{}": MaintenanceRunView;
  "GET /alerts": AlertList;
  "GET /alerts/{}": AlertView;
  "POST /alert-routes/{}/actions/test": AlertRouteView;
  "GET /webhooks/{}/dead-letters": DeadLetterList;
  "POST /webhooks/{}/actions/test": WebhookView;
  "POST /webhooks/{}/actions/replay": WebhookView;
  "POST /webhooks/{}/actions/rotate-secret": WebhookView;
  "POST /event-sinks/{}/actions/test": EventSinkView;
  "POST /event-sinks/{}/actions/replay": EventSinkView;
  "GET /backup-summary": BackupSummary;
  "POST /backup-targets/actions/adopt": BackupTargetView;
  "POST /backup-targets/actions/adopt-copy": OperationView | BucketRecoveryPlan;
  "POST /backup-targets/{}/actions/copy": BackupTargetView | BucketCopyPlan;
  "POST /backup-targets/{}/actions/stop-copy": BackupTargetView;
  "GET /last-backups": LastBackups;
  "POST /vault-enrolments": VaultEnrolmentView;
  "POST /vms/{}/actions/backup": OperationView;
  "GET /backups": BackupList;
  "GET /backups/{}": BackupView;
  "DELETE /backups/{}": BackupView;
  "POST /backups/{}/actions/restore": OperationView | PlanView;
  "POST /backups/{}/actions/accept": BackupView;
  "POST /backups/{}/actions/verify": OperationView;
  "GET /standby-summary": StandbySummary;
  "GET /vms/{}/standby": VmCopiesView;
  "GET /vms/{}/node-loss": VmNodeLossView;
  "POST /vms/{}/actions/start-from-standby": OperationView | PlanView;
  "GET /costs": CostsView;
  "GET /forecasts": ForecastsView;
  "GET /capacity/loss": LossPreview;
  "GET /rebalances": RebalanceList;
  "POST /rebalances": OperationView | RebalancePlanView;
  "GET /rebalances/{}": RebalanceView;
  "GET /recommendations": RecommendationList;
  "GET /recommendations/{}": RecommendationView;
  "POST /recommendations/{}/actions/apply": AppliedView;
  "POST /recommendations/{}/actions/dismiss": DismissedView;
  "GET /vms/{}/relations": VmRelations;
  "GET /login-options": LoginOptions;
  "POST /sign-ons": SignOnView;
  "POST /me/actions/add-login": SignOnView;
  "GET /me/provider-logout": ProviderLogOutView;
  "POST /identity-providers/{}/actions/test": ProviderTestView;
  "POST /identity-providers/{}/actions/grant": IdentityProviderView;
  "POST /identity-providers/{}/actions/revoke": IdentityProviderView;
  "POST /identity-providers/{}/actions/unlock": IdentityProviderView;
  "POST /identity-providers/{}/back-channel-logout": NoBody;
  "POST /service-accounts/{}/actions/trust": ServiceAccountView;
  "POST /service-accounts/{}/actions/untrust": ServiceAccountView;
  "GET /selftests": SelftestList;
  "POST /selftests": OperationView | SelftestPlanView;
  "GET /selftests/{}": SelftestView;
  "GET /cluster/certificate": CertificateView;
  "PUT /cluster/certificate": CertificateView;
  "DELETE /cluster/certificate": CertificateView;
  "POST /cluster/certificate/actions/renew": CertificateView;
  "POST /vm-groups/{}/actions/rollback": VmGroupView;
  "POST /vm-groups/{}/actions/release": VmGroupView;
  "POST /vm-groups/{}/members/{}/actions/release": VmGroupView;
  "GET /vm-groups/{}/addresses": MemberAddresses;
  "GET /vm-groups/{}/load": GroupLoadView;
  "GET /schedules/{}/plan": SchedulePlan;
  "POST /schedules/{}/actions/skip": ScheduleView;
  "POST /cells/{}/actions/forget": CellView;
  "GET /cells/{}/tenants/{}": CellTenantView;
  "POST /federation/join-tokens": CellTokenView;
  "GET /federation/membership": MembershipView;
  "PATCH /federation/membership": MembershipView;
  "DELETE /federation/membership": MembershipView;
  "GET /federation/labels": CellLabels;
  "PATCH /federation/labels": CellLabels;
  "GET /federation/tenants": TenantMap;
  "POST /federation/offer": Offer;
  "POST /federation/actions/join": JoinResult;
  "POST /federation/directory": BatchResult;
  "POST /federation/actions/check-labels": StrandedVms;
  "POST /federation/actions/confirm-ca": MembershipView;
  "POST /federation/actions/release": MembershipView;
  "GET /federation/vms": GlobalVmList;
  "POST /federation/vms": CellCreationView | CellPlanView | OperationView | CellPlanView;
  "GET /federation/nodes": GlobalNodeList;
  "GET /federation/alerts": GlobalAlertList;
  "GET /federation/index": IndexView;
  "GET /federation/operations": GlobalOperationList;
  "GET /federation/events": GlobalEventList;
  "GET /federation/summary": GlobalSummaryView;
  "GET /clouds/{}/resources": CloudResourceList;
  "POST /clouds/{}/actions/adopt": OperationView;
  "GET /vms/{}/cloud-price": CloudPriceView;
  "POST /import-sources/actions/probe": HostKeyView;
  "GET /import-sources/{}/vms": SourceVmList;
  "POST /imports/{}/actions/start": OperationView | ImportPlanView;
  "POST /imports/{}/actions/back": OperationView | ImportPlanView;
  "POST /imports/{}/actions/confirm-off": ImportView;
  "POST /backups/{}/actions/restore-to-cloud": OperationView | CloudMovePlan;
  "POST /vms/{}/actions/migrate-to-cloud": OperationView | CloudMovePlan;
  "POST /vms/{}/actions/migrate-back": OperationView | CloudReturnPlan;
  "GET /violations": ViolationList;
  "POST /admission-rules/actions/check": ViolationList;
  "POST /admission-rules/{}/actions/exempt": AdmissionRuleView;
  "DELETE /admission-rules/{}/exemptions/{}": AdmissionRuleView;
  "POST /event-rules/{}/actions/enable": EventRuleView;
  "POST /event-rules/{}/actions/disable": EventRuleView;
  "GET /deleted-vms": DeletedList;
  "GET /deleted-vms/{}": DeletedView;
  "DELETE /deleted-vms/{}": DeletedView;
  "POST /deleted-vms/{}/actions/undelete": OperationView | PlanView;
  "GET /deleted-volumes": DeletedList;
  "GET /deleted-volumes/{}": DeletedView;
  "DELETE /deleted-volumes/{}": DeletedView;
  "POST /deleted-volumes/{}/actions/undelete": VolumeView | PlanView;
  "POST /vms/{}/actions/export": OperationView | ExportPlan;
  "POST /backups/{}/actions/export": OperationView | ExportPlan;
  "POST /vms/{}/actions/create-image": OperationView | CapturePlan;
  "POST /vms/{}/actions/create-template": OperationView | CapturePlan;
  "GET /backups/{}/files": BackupFilesView;
  "POST /peers/{}/actions/migrate": OperationView | PeerMigrationPlan;
  "POST /vms/{}/actions/reclaim": VmView;
  "POST /peer-tokens": PeerTokenView;
  "POST /peers/{}/actions/forget": PeerView;
  "GET /recovery-plans/{}/status": RecoveryStatus;
  "POST /recovery-plans/{}/actions/failover": OperationView | RecoveryOutlook;
  "POST /recovery-plans/{}/actions/migrate": OperationView | RecoveryOutlook;
  "POST /peers/{}/actions/continue": Continuation;
  "POST /recovery-plans/{}/actions/test": OperationView | PlanView;
  "POST /vms/{}/actions/clone-copy": OperationView | PlanView;
  "POST /nodes/{}/actions/test-watchdog": OperationView;
  "POST /watchdogs/actions/enable": WatchdogsChanged;
  "POST /watchdogs/actions/disable": WatchdogsChanged;
  "POST /watchdogs/actions/pause": WatchdogsChanged;
  "POST /watchdogs/actions/resume": WatchdogsChanged;
  "GET /tenants/{}/key": TenantKeyView;
  "POST /tenants/{}/key": TenantKeyView;
  "PATCH /tenants/{}/key": TenantKeyView;
  "POST /tenants/{}/key/actions/destroy": TenantKeyView | DestructionPlan;
  "POST /tenants/{}/key/actions/restore": TenantKeyView;
  "POST /vms/{}/actions/encrypt": OperationView | PlanView;
  "POST /maintenance-runs/{}/actions/cancel": MaintenanceRunView;
  "POST /maintenance-runs/{}/actions/resume": MaintenanceRunView;
  "POST /maintenance-runs/{}/actions/renew": MaintenanceRunView;
  "POST /maintenance-runs/{}/actions/report": MaintenanceRunView;
  "POST /cluster/actions/shutdown": ClusterView | ClusterShutdownPlan;
  "POST /cluster/actions/start": ClusterView | ClusterStartPlan;
}

/** The bodies of requests, in the same way. */
export interface Bodies {
  "POST /vms": VmOrderInput;
  "PATCH /vms/{}": VmPatchInput;
  "POST /vms/{}/nics": NicSpecInput;
  "PATCH /vms/{}/nics/{}": NicPatchInput;
  "POST /vms/{}/actions/console": NewConsoleInput;
  "POST /vms/{}/actions/reset-tpm": TpmResetOrderInput;
  "POST /vms/{}/actions/shutdown": ShutdownOrderInput;
  "POST /vms/{}/actions/start": StartOrderInput;
  "POST /vms/{}/actions/migrate": MigrateOrderInput;
  "POST /vms/{}/actions/clone": CloneOrderInput;
  "POST /vms/{}/actions/locate": LocateOrderInput;
  "POST /batches": BatchOrderInput;
  "POST /placement-plans": VmOrderInput;
  "POST /nodes/{}/actions/cordon": CordonOrderInput;
  "POST /nodes/{}/actions/uncordon": CordonOrderInput;
  "POST /nodes/{}/actions/taint": TaintInput;
  "POST /nodes/{}/actions/untaint": TaintKeyInput;
  "POST /nodes/{}/actions/accept-fault": FaultAcceptanceInput;
  "POST /nodes/{}/actions/adopt": AdoptOrderInput;
  "POST /nodes/{}/actions/drain": DrainOrderInput;
  "POST /images": NewImageInput;
  "PATCH /images/{}": ImagePatchInput;
  "POST /image-catalog/entries": CatalogEntryInput;
  "PUT /image-catalog/mirror": CatalogMirrorInput;
  "POST /volumes": NewVolumeInput;
  "PATCH /volumes/{}": VolumePatchInput;
  "POST /volumes/{}/actions/attach": AttachOrderInput;
  "POST /vms/{}/disks/{}/actions/grow": GrowOrderInput;
  "POST /vms/{}/disks/{}/actions/limit": LimitOrderInput;
  "POST /vms/{}/disks/{}/actions/move": DiskMoveOrderInput;
  "POST /vms/{}/cdroms/actions/insert": InsertCdOrderInput;
  "POST /vms/{}/cdroms/actions/eject": EjectCdOrderInput;
  "POST /vms/{}/snapshots": NewSnapshotInput;
  "POST /vms/{}/snapshots/{}/actions/revert": RevertOrderInput;
  "POST /networks": NewNetworkInput;
  "PATCH /networks/{}": NetworkPatchInput;
  "POST /flavors": NewFlavorInput;
  "POST /templates": NewTemplateInput;
  "POST /ssh-keys": NewSshKeyInput;
  "POST /tenants": NewTenantInput;
  "PATCH /tenants/{}": TenantPatchInput;
  "POST /users": NewUserInput;
  "PATCH /users/{}": UserPatchInput;
  "POST /service-accounts": NewServiceAccountInput;
  "PATCH /service-accounts/{}": AccountPatchInput;
  "POST /placement-rules": NewPlacementRuleInput;
  "POST /placement-rules/actions/check": ExpressionCheckInput;
  "POST /pools": NewPoolInput;
  "PATCH /pools/{}": PoolPatchInput;
  "PATCH /cluster/settings": SettingsPatchInput;
  "POST /cluster/actions/recover-volume": VolumeRecoveryInput;
  "POST /cluster/actions/confirm-restore": RestoreConfirmationInput;
  "POST /cluster/actions/recover-vms": RecoveryOrderInput;
  "POST /capacity/fit": FitOrderInput;
  "POST /join-tokens": NewJoinTokenInput;
  "POST /admissions/{}/actions/revoke": RevokeOrderInput;
  "POST /enrolments": EnrolmentInput;
  "PUT /nodes/{}/power": PowerOrderInput;
  "POST /users/{}/actions/grant": RoleOrderInput;
  "POST /users/{}/actions/revoke": RoleEndInput;
  "POST /service-accounts/{}/actions/grant": RoleOrderInput;
  "POST /service-accounts/{}/actions/revoke": RoleEndInput;
  "POST /sessions": NewSessionInput;
  "POST /sessions/actions/renew": RefreshTokenInput;
  "PUT /me/preferences": Record<string, unknown>;
  "PUT /me/password": PasswordChangeInput;
  "POST /me/actions/confirm-second-factor": FirstCodeInput;
  "POST /me/actions/end-second-factor": PasswordCheckInput;
  "POST /users/{}/actions/set-password": NewPasswordInput;
  "POST /api-keys": NewApiKeyInput;
  "PUT /shares/{}/{}": ShareOrderInput;
  "POST /silences": NewSilenceInput;
  "POST /alert-routes": NewAlertRouteInput;
  "POST /webhooks": NewWebhookInput;
  "POST /event-sinks": NewEventSinkInput;
  "POST /backup-targets": NewBackupTargetInput;
  "POST /backup-plans": NewBackupPlanInput;
  "PATCH /backup-plans/{}": BackupPlanPatchInput;
  "POST /standbys": NewStandbyInput;
  "PATCH /standbys/{}": StandbyPatchInput;
  "POST /price-lists": NewPriceListInput;
  "POST /identity-providers": NewProviderInput;
  "PATCH /identity-providers/{}": ProviderPatchInput;
  "POST /security-groups": NewSecurityGroupInput;
  "PATCH /security-groups/{}": SecurityGroupPatchInput;
  "POST /routers": NewRouterInput;
  "PATCH /routers/{}": RouterPatchInput;
  "POST /floating-ips": NewFloatingIpInput;
  "PATCH /floating-ips/{}": FloatingIpPatchInput;
  "POST /load-balancers": NewLoadBalancerInput;
  "PATCH /load-balancers/{}": LoadBalancerPatchInput;
  "POST /vm-groups": NewVmGroupInput;
  "PATCH /vm-groups/{}": VmGroupPatchInput;
  "POST /schedules": NewScheduleInput;
  "PATCH /schedules/{}": VmSchedulePatchInput;
  "POST /cells": NewCellInput;
  "PATCH /cells/{}": CellPatchInput;
  "POST /clouds": NewCloudInput;
  "PATCH /clouds/{}": CloudPatchInput;
  "POST /import-sources": NewImportSourceInput;
  "PATCH /import-sources/{}": ImportSourcePatchInput;
  "POST /imports": NewImportInput;
  "POST /admission-rules": NewAdmissionRuleInput;
  "PATCH /admission-rules/{}": AdmissionRulePatchInput;
  "POST /event-rules": NewEventRuleInput;
  "PATCH /event-rules/{}": EventRulePatchInput;
  "POST /peers": NewPeerInput;
  "PATCH /peers/{}": PeerPatchInput;
  "POST /recovery-plans": NewRecoveryPlanInput;
  "PATCH /recovery-plans/{}": RecoveryPlanPatchInput;
  "POST /maintenance-runs": NewMaintenanceRunInput;
  "POST /webhooks/{}/actions/replay": ReplayInput;
  "POST /webhooks/{}/actions/rotate-secret": SecretRotationInput;
  "POST /event-sinks/{}/actions/replay": SinkReplayInput;
  "POST /backup-targets/actions/adopt": AdoptedBackupTargetInput;
  "POST /backup-targets/actions/adopt-copy": BucketRecoveryOrderInput;
  "POST /backup-targets/{}/actions/copy": BucketCopyOrderInput;
  "POST /vault-enrolments": VaultEnrolmentInput;
  "POST /vms/{}/actions/backup": NewBackupInput;
  "POST /backups/{}/actions/restore": RestoreOrderInput;
  "POST /backups/{}/actions/verify": VerifyOrderInput;
  "POST /vms/{}/actions/start-from-standby": StandbyStartOrderInput;
  "POST /rebalances": NewRebalanceInput;
  "POST /recommendations/{}/actions/apply": ApplyOrderInput;
  "POST /recommendations/{}/actions/dismiss": DismissOrderInput;
  "POST /sign-ons": NewSignOnInput;
  "POST /me/actions/add-login": NewLoginInput;
  "POST /identity-providers/{}/actions/grant": GroupRoleOrderInput;
  "POST /identity-providers/{}/actions/revoke": GroupRoleEndInput;
  "POST /identity-providers/{}/actions/unlock": DirectoryUserInput;
  "POST /service-accounts/{}/actions/trust": TrustOrderInput;
  "POST /service-accounts/{}/actions/untrust": TrustEndInput;
  "POST /selftests": NewSelftestInput;
  "PUT /cluster/certificate": CertificateRequestInput;
  "POST /schedules/{}/actions/skip": SkipOrderInput;
  "POST /federation/join-tokens": NewCellTokenInput;
  "PATCH /federation/membership": MembershipPatchInput;
  "PATCH /federation/labels": CellLabelsPatchInput;
  "POST /federation/offer": OfferRequestInput;
  "POST /federation/actions/join": JoinRequestInput;
  "POST /federation/directory": DirectoryBatchInput;
  "POST /federation/actions/check-labels": CellLabelsInput;
  "POST /federation/actions/confirm-ca": TrustedCasInput;
  "POST /federation/vms": VmOrderInput;
  "POST /clouds/{}/actions/adopt": AdoptInstanceOrderInput;
  "POST /import-sources/actions/probe": PlaceOfSourceInput;
  "POST /imports/{}/actions/start": ImportStartInput;
  "POST /imports/{}/actions/back": ImportBackInput;
  "POST /backups/{}/actions/restore-to-cloud": CloudRestoreOrderInput;
  "POST /vms/{}/actions/migrate-to-cloud": CloudMigrationOrderInput;
  "POST /vms/{}/actions/migrate-back": CloudReturnOrderInput;
  "POST /admission-rules/actions/check": RuleCheckInput;
  "POST /admission-rules/{}/actions/exempt": NewExemptionInput;
  "POST /deleted-vms/{}/actions/undelete": VmUndeleteOrderInput;
  "POST /deleted-volumes/{}/actions/undelete": UndeleteOrderInput;
  "POST /vms/{}/actions/export": ExportOrderInput;
  "POST /backups/{}/actions/export": ExportOrderInput;
  "POST /vms/{}/actions/create-image": ImageCaptureOrderInput;
  "POST /vms/{}/actions/create-template": TemplateCaptureOrderInput;
  "POST /peers/{}/actions/migrate": PeerMigrationOrderInput;
  "POST /vms/{}/actions/reclaim": ReclaimOrderInput;
  "POST /peer-tokens": NewPeerTokenInput;
  "POST /recovery-plans/{}/actions/failover": FailoverOrderInput;
  "POST /recovery-plans/{}/actions/migrate": RecoveryMigrationOrderInput;
  "POST /recovery-plans/{}/actions/test": DrillOrderInput;
  "POST /vms/{}/actions/clone-copy": CopyCloneOrderInput;
  "POST /watchdogs/actions/enable": WatchdogEnableOrderInput;
  "POST /watchdogs/actions/disable": WatchdogSelectionInput;
  "POST /watchdogs/actions/pause": WatchdogPauseOrderInput;
  "POST /watchdogs/actions/resume": WatchdogSelectionInput;
  "POST /tenants/{}/key": NewKeyInput;
  "PATCH /tenants/{}/key": KeyRequestInput;
  "POST /tenants/{}/key/actions/destroy": DestructionOrderInput;
  "POST /vms/{}/actions/encrypt": EncryptionOrderInput;
  "POST /maintenance-runs/{}/actions/resume": RunResumptionInput;
  "POST /maintenance-runs/{}/actions/renew": LeaseRenewalInput;
  "POST /maintenance-runs/{}/actions/report": StepReportInput;
  "POST /cluster/actions/shutdown": ClusterShutdownOrderInput;
  "POST /cluster/actions/start": ClusterStartOrderInput;
}

/**
 * `disabled`: the account's sessions end, and its API keys and trusts are suspended until it is
 * enabled again.
 */
export interface AccountPatchInput {
  description?: string | null;
  disabled?: boolean | null;
}

/**
 * The accuracy of `count` forecasts of the last year, at a given number of days ahead.
 * `off_percent` is the error of their median, and `unchanged_off_percent` the error of assuming
 * no change. `in_range_percent` of the actual values were within the range; the goal is 80.
 */
export interface Accuracy {
  days_ahead: number;
  count: number;
  off_percent: number;
  unchanged_off_percent: number;
  in_range_percent: number;
}

/** `ca` verifies a private directory. Replicas answer challenges on `http_port`. */
export interface AcmeRequestInput {
  agree_tos?: boolean;
  directory?: string;
  ca?: string;
  email?: string;
  http_port?: number;
}

/** `due_at` is the next renewal or retry, and null during one. `error` is the last one's. */
export interface AcmeView {
  directory: string;
  ca: string;
  email: string;
  http_port: number;
  due_at: string | null;
  failures: number;
  error: string;
}

/** A NIC that the VM's source does not describe, on a network here. */
export interface AddedNicInput {
  network: string;
  mac?: string | null;
}

export interface AdmissionList {
  items: AdmissionView[];
  next_cursor: string | null;
  revision: string;
}

export interface AdmissionRuleList {
  items: AdmissionRuleView[];
  next_cursor: string | null;
  revision: string;
}

export interface AdmissionRulePatchInput {
  expression?: string | null;
  message?: string | null;
  mode?: ModeInput | null;
}

/** `of_tenant` is a name; null for all tenants. `warnings` name probable mistakes. */
export interface AdmissionRuleView {
  id: string;
  name: string;
  created_at: string;
  updated_at: string;
  expression: string;
  message: string;
  mode: Mode;
  of_tenant: string | null;
  exemptions: ExemptionView[];
  warnings: string[];
}

/**
 * A node's admission. `expires_at` is the expiry of its newest certificate; it is renewed early.
 * Until the node has joined, its name is its only id.
 */
export interface AdmissionView {
  id: string;
  name: string;
  address: string;
  approved: boolean;
  created_at: string;
  expires_at: string | null;
  revoked_at: string | null;
  reason: string;
  join_token: string;
}

/** `instance` is the provider's id. The VM belongs to the request's tenant. */
export interface AdoptInstanceOrderInput {
  instance: string;
}

/** `domain`: the libvirt domain's name or UUID. Without `manage` it is only watched. */
export interface AdoptOrderInput {
  domain: string;
  manage?: boolean;
}

/**
 * An existing target of another or a lost vault, with the passphrase shown at its creation. If
 * the name is that of a registered target, `vault` takes that target over.
 */
export interface AdoptedBackupTargetInput {
  name: string;
  vault?: string | null;
  url: string;
  passphrase: string;
}

/**
 * `ties` say what keeps the VM on its node; `autostart` is the original value, to be restored.
 * `settings` are the ties that involve no data, and so do not prevent deletion. `notes` say
 * where the record has more than the domain had when it was adopted. `created`: NovaCron created
 * the domain itself, and only releases it.
 */
export interface Adoption {
  stage: AdoptionStage;
  ties: string[];
  settings: string[];
  notes: string[];
  autostart: boolean;
  created: boolean;
}

/**
 * WATCHED: seen and counted, but never changed. MARKING: its node is writing NovaCron's mark
 * into its metadata. RELEASING: its node is removing that mark.
 */
export type AdoptionStage = "managed" | "marking" | "releasing" | "unknown" | "watched";

export interface AlertList {
  items: AlertView[];
  next_cursor: string | null;
  revision: string;
}

export interface AlertRouteList {
  items: AlertRouteView[];
  next_cursor: string | null;
  revision: string;
}

/**
 * `undelivered` says why delivery fails; null after a successful delivery. `secret` is returned
 * only on creation. The URL of `webhook` is shown without its query, and that of a chat without
 * its path.
 */
export interface AlertRouteView {
  id: string;
  name: string;
  created_at: string;
  match: Record<string, string>;
  mail: string[];
  webhook: string | null;
  form: Form;
  undelivered: string | null;
  secret: string | null;
}

/**
 * A problem that needs attention. `labels` identify the affected object. `runbook` is the manual
 * page that says what to do. `silenced_until`: `silences` suppress notifications until then;
 * null if the alert is not silenced. A resolved alert is listed until all its recipients have
 * been notified.
 */
export interface AlertView {
  id: string;
  rule: string;
  severity: Severity;
  summary: string;
  labels: Record<string, string>;
  value: number;
  began_at: string;
  resolved_at: string | null;
  runbook: string;
  silenced_until: string | null;
  silences: string[];
}

/**
 * The resources that a node's VMs and other domains use, with QEMU's memory overhead. `vms`
 * counts all VMs that are bound to the node, including stopped ones, which use nothing.
 */
export interface Allocated {
  vcpus: number;
  memory_mib: number;
  vms: number;
}

/** `capacity` is after overcommit and reserve; `allocated` may exceed it. */
export interface AmountView {
  capacity: number;
  allocated: number;
}

export interface ApiKeyList {
  items: ApiKeyView[];
  next_cursor: string | null;
  revision: string;
}

/**
 * An API key without its secret; `owner` is null for a key of `novacron init`. After `stops_at`,
 * it is suspended until its owner's next SSO login.
 */
export interface ApiKeyView {
  id: string;
  name: string;
  owner: string | null;
  owner_name: string;
  tenant: string | null;
  tenant_name: string | null;
  scopes: string[] | null;
  addresses: string[];
  created_at: string;
  expires_at: string | null;
  used_at: string | null;
  stops_at: string | null;
  plan_only: boolean;
}

/** `detail` says what happens next; `operation` shuts an idle VM down. */
export interface AppliedView {
  id: string;
  object: string;
  object_name: string;
  detail: string;
  operation: OperationView | null;
}

/** `deadline_s`: an idle VM is stopped if its guest has not shut down after this time. */
export interface ApplyOrderInput {
  deadline_s?: number;
}

/** A `snapshot` or an `image` that a VM was created from, with its monthly price. */
export interface ArtifactView {
  kind: string;
  id: string;
  size_gib: number;
  price: string | null;
}

/**
 * `disk`: the volume's name among the VM's disks; by default the volume's own name.
 * `accept_outdated` confirms a volume that may lack its newest data, because another tool had
 * changed the disks of its deleted VM.
 */
export interface AttachOrderInput {
  vm: string;
  disk?: string | null;
  accept_outdated?: boolean;
}

/** A record that is missing or was changed, by its `seq`. */
export interface AuditFault {
  seq: number;
  message: string;
}

export interface AuditList {
  items: AuditView[];
  next_cursor: string | null;
  revision: string;
}

export interface AuditPatchInput {
  keep_days?: number | null;
}

/**
 * The result of a check of this replica's audit records, in the `seq` range that they cover.
 * `complete`: no problem was found in `checked` records. `chain` is the last hash: record it to
 * prove later that nothing before it has changed.
 */
export interface AuditVerification {
  complete: boolean;
  checked: number;
  from: number;
  until: number;
  faults: AuditFault[];
  chain: string;
}

/**
 * `id` is the position to continue from (`since`); `action` is the requested change. `account`
 * is the id of the user or service account, `address` the client's. `refused` is the error code
 * of `count` refused attempts; empty for a change. `link` is the record's hash in the chain;
 * empty for records from before schema level 4. `object_name` is the object's name at that time;
 * a refused attempt has a route as its object. `cause` says why a VM group or a schedule has
 * acted.
 */
export interface AuditView {
  id: string;
  seq: number;
  action: string;
  object: string;
  object_kind: string;
  object_name: string;
  tenant: string;
  at: string;
  by: string;
  request_id: string;
  account: string;
  address: string;
  changes: FieldChange[];
  refused: string;
  count: number;
  link: string;
  cause: string;
}

/**
 * HEALTHY and UNCHECKED backends get connections, and so do UNKNOWN ones, whose health check has
 * no result. UNREACHABLE: its node does not report, and other backends serve instead. NOT_READY
 * and LEAVING are members of a VM group; their established connections continue. A VM whose link
 * is down is NOT_READY, too.
 */
export type BackendState = "failing" | "healthy" | "leaving" | "not_ready" | "not_running" | "over_limit" | "unchecked" | "unknown" | "unreachable";

/**
 * `blocked`: no rule of its security `groups` opens the port to outside clients. Health checks
 * pass security groups, so a blocked backend can be healthy. `sources` are the subnets of the
 * clients to which the port is open: 0.0.0.0/0 for all.
 */
export interface BackendView {
  vm: string;
  vm_name: string;
  address: string;
  state: BackendState;
  groups: string[];
  blocked: boolean;
  sources: string[] | null;
}

/** Consecutive failed attempts; `detail` is the reason for the last failure. */
export interface BackupFailure {
  at: string;
  code: string;
  detail: string;
  count: number;
}

/**
 * `path` has the disk, and a partition's number (0 for a whole disk) or a logical volume.
 * `reason` says why it cannot be read; it is empty if it can.
 */
export interface BackupFileSystemView {
  path: string;
  type: string;
  label: string;
  size_bytes: number;
  reason: string;
}

/**
 * `name`, `path` and a symbolic link's `target` are printable: other bytes are written as a
 * backslash, an x and two hexadecimal digits, and a backslash is doubled. `mode` is octal.
 */
export interface BackupFileView {
  name: string;
  path: string;
  type: FileType;
  size_bytes: number;
  modified_at: string;
  mode: string;
  uid: number;
  gid: number;
  target: string;
}

/**
 * `file_systems` are those below `path`, or the one that has it. `entry` is the file or
 * directory at `path`, after following symbolic links. `items` are a directory's entries in the
 * order of their bytes, and `next_cursor` leads to more of them.
 */
export interface BackupFilesView {
  path: string;
  file_systems: BackupFileSystemView[];
  entry: BackupFileView | null;
  items: BackupFileView[];
  next_cursor: string | null;
  notes: string[];
}

/**
 * `backup` is the new backup's id, `base` the one that it is an increment of; empty for a full
 * one, of which `why_full` gives the reason. `plan` is the plan's id, if one asked for it.
 * `change` is the number of the last change of the VM's disks when it began, and `quiesced`: the
 * guest's file systems were frozen then. `missing_disks` are those of the domain that the VM's
 * record lacks; None if the node has not reported them. `firmware` is the id of the
 * `SavedFirmware` of that moment; None until it is read, or if the VM needs none.
 */
export interface BackupJournal {
  type: "backup";
  target: string;
  backup: string;
  plan: string;
  node: string;
  base: string;
  why_full: string;
  change: number;
  quiesced: boolean;
  missing_disks: string[] | null;
  firmware: string | null;
}

/** Ordered from worst to best, as in the response. */
export type BackupLack = "failing" | "no_backup_yet" | "no_plan" | "overdue";

export interface BackupList {
  items: BackupView[];
  next_cursor: string | null;
  revision: string;
}

export type BackupMode = "full" | "incremental" | "unknown";

export interface BackupPlanList {
  items: BackupPlanView[];
  next_cursor: string | null;
  revision: string;
}

/**
 * Omitted or null fields are unchanged, also in `schedule` and `keep`. Lists and `labels` are
 * replaced. A plan that is `paused` neither creates nor deletes backups.
 */
export interface BackupPlanPatchInput {
  description?: string | null;
  labels?: Record<string, string> | null;
  tenants?: string[] | null;
  targets?: string[] | null;
  schedule?: SchedulePatchInput | null;
  keep?: KeepPatchInput | null;
  alarm_h?: number | null;
  verify_days?: number | null;
  boot?: boolean | null;
  paused?: boolean | null;
}

/**
 * `tenants` and `targets` are ids, with the names in the same order. `vms` counts the VMs that
 * match now. `next_at` is when the next backups begin; null while the plan is paused.
 */
export interface BackupPlanView {
  id: string;
  name: string;
  created_at: string;
  description: string;
  labels: Record<string, string>;
  tenants: string[];
  tenant_names: string[];
  targets: string[];
  target_names: string[];
  schedule: Schedule;
  keep: Keep;
  alarm_h: number;
  verify_days: number;
  boot: boolean;
  paused: boolean;
  vms: number;
  next_at: string | null;
}

export interface BackupSlotsPatchInput {
  from_node?: number | null;
  into_vault?: number | null;
}

/**
 * `planned` of the `vms` are covered by plans. Each of those is counted once: as `backed_up` (a
 * recent good backup in each target), `overdue`, `failing`, `no_backup_yet`, or `without_data`
 * (it has no disks, or has never run). `first_due_at` is the earliest time of a plan that has a
 * VM with no backup yet; it is in the past while the plan's window is open. `items` are at most
 * 200 VMs that lack backups, the worst first.
 */
export interface BackupSummary {
  vms: number;
  planned: number;
  backed_up: number;
  overdue: number;
  failing: number;
  no_backup_yet: number;
  first_due_at: string | null;
  without_data: number;
  no_plan: number;
  items: LackingVm[];
}

export interface BackupTargetList {
  items: BackupTargetView[];
  next_cursor: string | null;
  revision: string;
}

/**
 * `problem` is why the target is unusable, or null. `passphrase` is returned only on creation:
 * without it, backups are lost if the vault is lost. Members of tenants see the name and the
 * problem. `copy` is its copy in a bucket, or null.
 */
export interface BackupTargetView {
  id: string;
  name: string;
  created_at: string;
  vault: string;
  vault_name: string;
  url: string;
  free_bytes: number | null;
  problem: string | null;
  copy: CopyState | null;
  passphrase: string | null;
}

/**
 * A backup. `vm_exists`: the backed-up VM still exists. `why_full` is the reason why everything
 * was read although an earlier backup exists. `read_bytes` were read from the disks,
 * `kept_bytes` were added to the target. `plan` is null for a backup outside any plan.
 * `off_site`: it is whole in the bucket that has its target's copy. `check_failure`: the last
 * verifications could not run, which says nothing about the backup. `many_moments`: an import's
 * copy of a running guest, which is not crash-consistent and can be tested but not restored.
 * `missing_disks`: the backup lacks these disks, which another tool had attached to the guest.
 * `judgement` is null for a backup that was not compared with earlier ones yet. `held_by`: this
 * backup cannot be deleted until that unusual one, which may be itself, is accepted, or before
 * `held_until`.
 */
export interface BackupView {
  id: string;
  vm: string;
  vm_name: string;
  vm_exists: boolean;
  tenant: string;
  target: string;
  target_name: string;
  at: string;
  mode: BackupMode;
  why_full: string;
  disks: string[];
  size_gib: number;
  quiesced: boolean;
  read_bytes: number;
  kept_bytes: number;
  took_s: number;
  plan: string | null;
  plan_name: string | null;
  verification: Verification | null;
  check_failure: BackupFailure | null;
  off_site: boolean;
  many_moments: boolean;
  missing_disks: string[];
  judgement: Judgement | null;
  held_by: string | null;
  held_until: string | null;
}

export type BatchActionInput = "backup" | "delete" | "label" | "migrate" | "pause" | "protect" | "reboot" | "reset" | "resume" | "shutdown" | "snapshot" | "start" | "stop" | "unprotect";

/**
 * The result for one VM: an operation, a problem, or neither for an immediate change. `vm` is
 * null if there is no such VM; `vm_name` is then what the request called it. `plan` is set in a
 * dry run, without the result for each node.
 */
export interface BatchItem {
  vm: string | null;
  vm_name: string;
  operation: OperationView | null;
  problem: Problem | null;
  plan: PlannedVm | null;
}

/**
 * `vms`: ids or names. `dry_run`: return the plan for each VM without changing anything.
 * `destination`, `mib_per_s`, `compress`, `auto_converge` and `max_downtime_ms` are for
 * `migrate`, `deadline_s` for `shutdown`, `labels` for `label`, `purge` for `delete`, `name`
 * (required), `quiesced`, `memory` and `memory_pool` for `snapshot`, `target` for `backup`: as
 * in the request for one VM.
 */
export interface BatchOrderInput {
  action: BatchActionInput;
  vms: string[];
  dry_run?: boolean;
  destination?: string | null;
  deadline_s?: number | null;
  labels?: Record<string, string | null> | null;
  purge?: boolean | null;
  mib_per_s?: number | null;
  compress?: boolean | null;
  auto_converge?: boolean | null;
  max_downtime_ms?: number | null;
  name?: string | null;
  quiesced?: boolean | null;
  memory?: boolean | null;
  memory_pool?: string | null;
  target?: string | null;
}

/**
 * `applied`: how many of the withdrawn ids, then entries, fitted into one transaction. An empty
 * batch gets the `inventory`: the digest of each entry that the cell has. `takes_certain`: all
 * its replicas know that field of an entry, which release 0.7 refuses.
 */
export interface BatchResult {
  applied: number;
  inventory: Record<string, string>;
  takes_certain: boolean;
}

/** One item for each VM, in the order of the request. */
export interface BatchView {
  items: BatchItem[];
}

/** The boot settings that an existing VM can change. */
export interface BootChangeInput {
  secure_boot?: boolean | null;
  order?: BootDeviceInput[] | null;
}

export type BootDevice = "cdrom" | "disk" | "net" | "unknown";

export type BootDeviceInput = "cdrom" | "disk" | "net";

export interface BootPatch {
  firmware: Firmware | null;
  kernel: string | null;
  initrd: string | null;
  cmdline: string | null;
  secure_boot: boolean | null;
  order: BootDevice[] | null;
}

export interface BootPatchInput {
  firmware?: FirmwareInput | null;
  kernel?: string | null;
  initrd?: string | null;
  cmdline?: string | null;
  secure_boot?: boolean | null;
  order?: BootDeviceInput[] | null;
}

/**
 * The guest's boot: by `firmware` from its first disk, or with a given kernel. `kernel` and
 * `initrd` are names of artefacts on the nodes. `secure_boot` needs UEFI. `order`: the kinds of
 * device to boot from; by default the first disk, then the first CD.
 */
export interface BootSpec {
  firmware: Firmware;
  kernel: string | null;
  initrd: string | null;
  cmdline: string;
  secure_boot: boolean;
  order: BootDevice[];
}

/**
 * A node's bridge; `vlans`: its libvirt can connect a guest's NIC to a VLAN of it. `trunks`: it
 * can also limit a NIC to the tags of a trunk.
 */
export interface BridgeFacts {
  name: string;
  vlans: boolean;
  trunks: boolean;
}

/** A VM whose placement violates a hard rule; `kept_by` says why no move can fix that. */
export interface BrokenRuleView {
  vm: string;
  name: string;
  node: string;
  reason: string;
  kept_by: string;
  node_name: string;
}

/**
 * `url` is `s3://BUCKET/PREFIX`; without an `endpoint`, the bucket is at AWS. Only the vault
 * stores the key. `mib_per_s` limits uploads; 0 for no limit. `take_over` names the vault that
 * has written there so far. `allow_unprotected` accepts a bucket in which a stolen key could
 * destroy the copy. `forget_vanished` also deletes from the copy what has vanished from the
 * target.
 */
export interface BucketCopyOrderInput {
  url: string;
  endpoint?: string;
  region?: string;
  access_key_id: string;
  secret_access_key: string;
  mib_per_s?: number;
  take_over?: string;
  allow_unprotected?: boolean;
  forget_vanished?: boolean;
}

/** `protection` has the checks against a stolen key; `pending_bytes` would be uploaded. */
export interface BucketCopyPlan {
  protection: Protection[];
  pending_bytes: number;
}

/** `url` is `s3://BUCKET/PREFIX`. Without an `endpoint`, the bucket is at AWS. */
export interface BucketPlace {
  url: string;
  endpoint: string;
  region: string;
}

/**
 * The copy at `url` is downloaded to the empty directory `to` of `vault`, and becomes the target
 * `name`. `at` chooses the last recovery point up to that time; by default the newest. Nothing
 * is written to the bucket.
 */
export interface BucketRecoveryOrderInput {
  url: string;
  endpoint?: string;
  region?: string;
  access_key_id: string;
  secret_access_key: string;
  name: string;
  vault?: string | null;
  to: string;
  passphrase: string;
  at?: string | null;
}

/** The newest recovery `points`. `chosen` would be downloaded, into `free_bytes`. */
export interface BucketRecoveryPlan {
  points: RecoveryPoint[];
  chosen: RecoveryPoint;
  free_bytes: number;
  notes: string[];
}

/** The mean CPU use of the nodes in the 15 minutes starting `at`. */
export interface BusyQuarter {
  at: string;
  percent: number;
}

export interface CandidateView {
  node: string;
  node_name: string;
  fits: boolean;
  score: number;
  reasons: ReasonView[];
  scores: Record<string, number>;
}

/** The highest role that anybody from the hub has in a cell. */
export type Cap = "cluster-admin" | "operator" | "viewer";

/** The highest role that anybody from the hub has in a cell. */
export type CapInput = "cluster-admin" | "operator" | "viewer";

/**
 * The capacity of all nodes, and the VMs waiting for capacity. `largest_vm` and `cannot_lose`
 * are as of `at`, since they are expensive to compute in large, nearly full clusters. `waiting`
 * is in scheduling order. Lists are truncated; counts are totals.
 */
export interface CapacityView {
  at: string;
  room: RoomView;
  largest_vm: LargestVmView | null;
  cannot_lose: NodeLossView[];
  cannot_lose_count: number;
  waiting: WaitingVmView[];
  waiting_count: number;
}

/** The names of the `images` that would be created, and the `notes` of the operation. */
export interface CapturePlan {
  images: string[];
  notes: string[];
}

/** The checks of one pool on one node, in their order. */
export interface CaseView {
  node: string;
  pool: string;
  checks: CheckView[];
}

/**
 * An image that can be imported by name. `url` always leads to its latest build. `login` is the
 * user who gets a VM's SSH keys, and `cpu_level` the lowest CPU level that the image boots on.
 * `internal`: the servers of both URLs may use http and private addresses.
 */
export interface CatalogEntry {
  name: string;
  description: string;
  url: string;
  checksum_url: string;
  login: string;
  cpu_level: string;
  internal: boolean;
}

/**
 * An image that can be imported by name. `url` always leads to its latest build. `login` is the
 * user who gets a VM's SSH keys, and `cpu_level` the lowest CPU level that the image boots on.
 * `internal`: the servers of both URLs may use http and private addresses.
 */
export interface CatalogEntryInput {
  name: string;
  description?: string;
  url: string;
  checksum_url: string;
  login?: string;
  cpu_level?: string;
  internal?: boolean;
}

/** An entry with the URLs that an import would use. `custom`: an administrator added it. */
export interface CatalogEntryView {
  name: string;
  description: string;
  url: string;
  checksum_url: string;
  login: string;
  cpu_level: string;
  internal: boolean;
  custom: boolean;
}

/**
 * A server with the files of the built-in entries at `url`/HOST/PATH; null for none. `internal`:
 * it may use http and a private address.
 */
export interface CatalogMirror {
  url: string | null;
  internal: boolean;
}

/**
 * A server with the files of the built-in entries at `url`/HOST/PATH; null for none. `internal`:
 * it may use http and a private address.
 */
export interface CatalogMirrorInput {
  url?: string | null;
  internal?: boolean;
}

/**
 * A CD drive with an image in it, by id or name, or empty. `pinned` is the image's id, which is
 * looked up when the image is inserted.
 */
export interface Cdrom {
  image: string | null;
  pinned: string | null;
}

/**
 * A CD drive with an image in it, by id or name, or empty. `pinned` is the image's id, which is
 * looked up when the image is inserted.
 */
export interface CdromInput {
  image?: string | null;
  pinned?: string | null;
}

/**
 * The chosen cell, the name of the tenant at the hub, and the operation in that cell.
 * `unanswered` are the cells that did not answer: they were passed over, and may have a VM of
 * this name that the hub does not know of. A repeated request asks no other cell, and has none.
 */
export interface CellCreationView {
  cell: string;
  tenant: string;
  operation: OperationView;
  unanswered: string[];
}

/** What rules read as `cell`. `name` is empty if the cluster was never in a federation. */
export interface CellLabels {
  name: string;
  labels: Record<string, string>;
}

/** What rules read as `cell`. `name` is empty if the cluster was never in a federation. */
export interface CellLabelsInput {
  name: string;
  labels: Record<string, string>;
}

/** `labels` replace all earlier ones. `force`: also if VMs then get no node. */
export interface CellLabelsPatchInput {
  labels: Record<string, string>;
  force?: boolean;
}

export interface CellList {
  items: CellView[];
  next_cursor: string | null;
  revision: string;
}

/**
 * Whether a cell can take a VM; if not, `code` and `reason` say why. `price` is per month while
 * the VM runs, and null without a price list. `endpoints` are for measuring latency.
 */
export interface CellOfferView {
  cell: string;
  fits: boolean;
  code: string;
  reason: string;
  price: string | null;
  currency: string | null;
  endpoints: string[];
}

/**
 * The state of one cell's part of an answer. `as_of` is when the part was last known to be
 * current; null if the answer has no complete list of the cell. `problem` says why the part is
 * old, incomplete or missing; else it is empty.
 */
export interface CellPartView {
  cell: string;
  reachable: boolean;
  as_of: string | null;
  problem: string;
}

/**
 * `labels`, `endpoints` and `ca` (PEM) replace all earlier ones. `force`: change the name or
 * labels also if VMs then get no node, or the cell cannot be asked.
 */
export interface CellPatchInput {
  name?: string | null;
  labels?: Record<string, string> | null;
  endpoints?: string[] | null;
  ca?: string | null;
  force?: boolean;
}

/**
 * The cell that would be chosen now, and the result for every cell, best first. `problem` says
 * why `cell` is null.
 */
export interface CellPlanView {
  cell: string | null;
  problem: string;
  cells: CellOfferView[];
}

/**
 * A role in the whole of the `cell` with this name, or of all cells (`*`). `group` is the
 * provider's group that has it; null if it was granted directly.
 */
export interface CellRoleView {
  role: Role;
  cell: string;
  group: string | null;
}

/** `left`: the cell has ended its membership itself. Only a joined cell gets requests. */
export type CellState = "joined" | "joining" | "leaving" | "left" | "unknown";

/** The summary of one cell: of one tenant, or of all if `tenant_name` is empty. */
export interface CellSummaryView {
  revision: string;
  vms: VmCounts;
  nodes: NodeStates | null;
  operations: OperationCounts;
  room: RoomView | null;
  largest_vm: LargestVmView | null;
  can_lose_any_node: boolean | null;
  cannot_lose: string[];
  tenant_name: string;
  cell: string;
}

/**
 * A tenant of the hub in one cell. `name` is null while the cell does not share it. `owned` has
 * the kinds of objects that it has there, such as `vm`. It is null if the cell cannot tell, as
 * in release 0.7.
 */
export interface CellTenantView {
  name: string | null;
  vms: number;
  owned: string[] | null;
}

export interface CellTokenView {
  token: string;
  expires_at: string;
  endpoints: string[];
}

/**
 * `cell_id` is in every id that the cell makes. `at_most` is its cap on the hub's roles. It has
 * not confirmed the current accounts and roles since `behind_since`; `problem` says why the last
 * call failed. `withheld` names the accounts to which it gives less than the hub grants: they
 * are disabled there, or lost a role before the hub was restored.
 */
export interface CellView {
  id: string;
  name: string;
  cell_id: string;
  created_at: string;
  updated_at: string;
  is_hub: boolean;
  state: CellState;
  labels: Record<string, string>;
  at_most: Role;
  release: string;
  endpoints: string[];
  tenants: string[];
  behind_since: string | null;
  problem: string;
  withheld: string[];
}

export interface CephPatchInput {
  monitors?: string[];
  user?: string;
}

/**
 * A pool of a Ceph cluster. `monitors` are `HOST`, `HOST:PORT` or `[IPV6]:PORT`. `user` is
 * without the prefix `client.`.
 */
export interface CephSource {
  monitors: string[];
  pool: string;
  user: string;
}

/** Either `certificate` with its intermediates and `key`, both as PEM, or `acme`. */
export interface CertificateRequestInput {
  certificate?: string;
  key?: string;
  acme?: AcmeRequestInput | null;
}

/** `host` is the public URL's DNS name, if it has one. `issued` is what replicas serve. */
export interface CertificateView {
  host: string;
  issued: IssuedCertificateView | null;
  acme: AcmeView | null;
}

/**
 * One condition of readiness. `needed`: without it the replica is not ready; other checks are
 * informational.
 */
export interface Check {
  name: string;
  ok: boolean;
  detail: string;
  needed: boolean;
}

/** The checks of a test case, in their order. */
export type CheckKind = "backup" | "console" | "delete" | "merge" | "migrate" | "move-back" | "move-disk" | "restore" | "snapshot" | "start" | "unknown";

export type CheckResult = "failed" | "passed" | "unknown";

/** SKIPPED: the check was not made, which proves nothing. */
export type CheckState = "failed" | "passed" | "pending" | "skipped" | "unknown";

/**
 * `destination` names the pool, node or backup target that the check uses, and `operation` is
 * the id of the operation that it has started. `detail` says why it failed or was skipped, or
 * what a passed one has left unchecked. A failed check has a `code` and a `remedy`.
 */
export interface CheckView {
  kind: CheckKind;
  destination: string;
  state: CheckState;
  operation: string;
  duration_s: number | null;
  code: string;
  detail: string;
  remedy: string;
}

/**
 * Overrides for an imported VM; null keeps the source's value. `flavor` gives it its vCPUs and
 * memory. `addresses` are its guest's static addresses: each is recorded for the NIC in whose
 * subnet it lies. `nics` are added after its existing NICs; a bare disk has none. `groups` are
 * the security groups of all its NICs.
 */
export interface ChoicesInput {
  flavor?: string | null;
  addresses?: string[] | null;
  firmware?: FirmwareInput | null;
  disk_bus?: DiskBusInput | null;
  nic_model?: NicModelInput | null;
  windows?: boolean | null;
  nics?: AddedNicInput[] | null;
  boot_all_disks?: boolean | null;
  groups?: string[] | null;
}

/** `kind` is `vm`, `standby`, `volume`, `deleted-vm` or `deleted-volume`. */
export interface ClearData {
  kind: string;
  id: string;
  name: string;
  disks: string[];
}

/**
 * The leader doubts its clock, so automation stops and deletes nothing. `ahead_s` is negative
 * for a clock that is behind. `since` is by that clock.
 */
export interface ClockDoubtView {
  since: string;
  ahead_s: number;
  detail: string;
}

/**
 * `original` is the VM that is cloned, and `snapshot` the one of its snapshots that the clone is
 * created from; empty for its current disks. The target of the operation is the clone. `node` is
 * the clone's, `source` the original's. `power_on`: the clone starts when its disks are
 * complete. `temporary` is the snapshot that keeps the `files` unchanged while they are read.
 * `stopped_at` is the original's generation, if it was stopped when that was taken.
 */
export interface CloneJournal {
  type: "clone";
  original: string;
  snapshot: string;
  node: string;
  source: string;
  power_on: boolean;
  temporary: string;
  files: DiskFiles[];
  stopped_at: number | null;
  new_tpm: boolean;
  quiesced: boolean;
  mib_per_s: number;
  compress: boolean;
}

/**
 * A new VM `name` with copies of all disks of a VM, taken at a single point in time. `snapshot`:
 * the disks as they were in this snapshot, by id or name. `destination`: a node's id or name; by
 * default the best node is chosen. `pool`: the storage pool for all disks; by default each uses
 * the pool of its source disk. With `start` false, the clone stays stopped. `new_tpm`: it gets
 * an empty TPM instead of a copy. `labels` is a merge patch over the source VM's labels. `link`
 * is the link state of all its NICs; by default the source VM's. `mib_per_s` limits the copy; 0
 * for no limit. `compress`: compress it on the network.
 */
export interface CloneOrderInput {
  name: string;
  snapshot?: string | null;
  destination?: string | null;
  pool?: string | null;
  start?: boolean;
  new_tpm?: boolean;
  labels?: Record<string, string | null> | null;
  link?: "down" | "up";
  mib_per_s?: number;
  compress?: boolean;
}

/**
 * A separately billed disk. `type` is the provider's, such as gp3. `deleted_with_vm`: the
 * deletion of the VM is not complete until this disk is gone.
 */
export interface CloudDisk {
  id: string;
  type: string;
  size_gib: number;
  deleted_with_vm: boolean;
}

/**
 * Data for cloud-init in the guest, in the formats of its documentation; the API never returns
 * it. `network_config` must have version 2; by default it is made from the VM's NICs.
 */
export interface CloudInitInput {
  user_data?: string;
  vendor_data?: string;
  network_config?: string;
}

/**
 * A tenant at a cloud. `this_month` and `next_month` are its costs if all its VMs there run from
 * now on; `percent` is the higher one's share of the `limit`. `unpriced` names the VMs whose
 * cost is unknown, and so missing from these figures.
 */
export interface CloudLimitView {
  tenant: string;
  tenant_name: string;
  vms: number;
  limit: string;
  spent: string;
  this_month: string;
  next_month: string;
  percent: number;
  unpriced: string[];
}

export interface CloudList {
  items: CloudView[];
  next_cursor: string | null;
  revision: string;
}

/**
 * Moves a VM to `cloud`, through a backup in `target`. `flavor` and `networks` are names that
 * the cloud maps; by default the VM's own. The guest is powered off if it has not shut down
 * after `shutdown_timeout_s`. `allow_clear` confirms that encrypted disks leave the protection
 * of the tenant's key.
 */
export interface CloudMigrationOrderInput {
  cloud: string;
  flavor?: string | null;
  networks?: string[] | null;
  allow_clear?: boolean;
  target?: string | null;
  shutdown_timeout_s?: number;
}

/**
 * The VM `name` would be an instance of `type` at `cloud`. Up to `size_gib` are uploaded, in
 * about `upload_s`. `original_name` is the name that a migrated VM keeps here. `guest_changes`
 * say what the guest finds changed.
 */
export interface CloudMovePlan {
  name: string;
  cloud: string;
  type: string;
  networks: string[];
  size_gib: number;
  upload_s: number;
  price: CloudPriceView;
  original_name: string | null;
  guest_changes: string[];
  notes: string[];
}

/**
 * A new VM at one cloud, as an instance of `type`; `reasons` say why it cannot be created there.
 * `chosen`: the request names this cloud. `available` is the part of the tenant's monthly
 * `limit` that its other VMs there leave.
 */
export interface CloudOffer {
  cloud: string;
  chosen: boolean;
  type: string | null;
  price: CloudPriceView | null;
  limit: string;
  available: string;
  reasons: string[];
}

/**
 * Changes to a cloud; null removes an entry. A new `key` must be of the same account. `images`
 * and `flavors` map the cluster's names to the provider's images and instance types, and
 * `networks` to `NETWORK[/SECURITY-GROUP…][/public]`. `limits` are monthly, by tenant.
 * `clear_unconfirmed` has the VM ids of unconfirmed creations that were checked at the provider.
 */
export interface CloudPatchInput {
  key?: string | null;
  read_only?: boolean | null;
  images?: Record<string, string | null>;
  flavors?: Record<string, string | null>;
  networks?: Record<string, string | null>;
  limits?: Record<string, string | null>;
  clear_unconfirmed?: string[];
}

/**
 * The result of a login. `missing` are the permissions that the credentials lack, and `untested`
 * those that cannot be tested without a change.
 */
export interface CloudPlan {
  account: string;
  region: string;
  missing: string[];
  untested: string[];
}

/**
 * What a VM at a cloud costs in the whole of this `month`, without traffic and taxes, if it is
 * always `running` or `stopped`. Null is unknown: `unpriced` names what has no price.
 * `artifacts` are billed besides.
 */
export interface CloudPriceView {
  month: string;
  currency: string | null;
  running: string | null;
  stopped: string | null;
  unpriced: string[];
  artifacts: ArtifactView[];
}

/** Everything in a cloud's account and region. `unlisted` says why a kind is missing. */
export interface CloudResourceList {
  as_of: string;
  currency: string | null;
  items: CloudResourceView[];
  unlisted: Record<string, string>;
}

/**
 * An instance, disk, snapshot or reserved address; `instance` is the one it is attached to.
 * `price` is for a month, for an instance while it runs and without its disks; null is unknown.
 * `vm` is the VM that it belongs to. An `orphan` has this cluster's tag, but no VM. `refusal`
 * says why an instance cannot be adopted.
 */
export interface CloudResourceView {
  kind: ResourceType;
  id: string;
  name: string;
  type: string;
  price: string | null;
  state: InstanceState | null;
  size_gib: number;
  instance: string;
  vm: string | null;
  vm_name: string | null;
  orphan: boolean;
  refusal: string;
}

/**
 * Creates the VM `name` at `cloud`, with a NIC in each of the `networks`. `flavor` and
 * `networks` are names that the cloud maps; omitted fields are as in the backup. `allow_clear`
 * confirms that encrypted disks leave the protection of the tenant's key.
 */
export interface CloudRestoreOrderInput {
  cloud: string;
  flavor?: string | null;
  networks?: string[] | null;
  allow_clear?: boolean;
  name?: string | null;
}

/** `confirm_off` states that no instance of the VM runs, where the provider cannot show it. */
export interface CloudReturnOrderInput {
  confirm_off?: boolean;
}

/** The VM with the id `original` would be freed as `name`, and started if `starts`. */
export interface CloudReturnPlan {
  original: string;
  name: string;
  cloud: string;
  starts: boolean;
  notes: string[];
}

/**
 * An account at a provider. Tenants see its maps and their own limit, and no `account`.
 * `problem` says why calls have failed since `problem_since`. `listed_at` is when its instances
 * were last listed, to within ten minutes. Each of this cluster's instances has the tag
 * `novacron`, whose value begins with `tag_prefix`. `warnings` are returned only when
 * credentials are set.
 */
export interface CloudView {
  id: string;
  name: string;
  created_at: string;
  updated_at: string;
  provider: string;
  url: string;
  region: string;
  endpoint: string;
  account: string;
  tag_prefix: string;
  read_only: boolean;
  images: Record<string, string>;
  flavors: Record<string, string>;
  networks: Record<string, string>;
  currency: string | null;
  limits: CloudLimitView[];
  listed_at: string | null;
  problem: string;
  problem_since: string | null;
  unconfirmed: UnconfirmedCreationView[];
  warnings: string[];
}

/** Guests and jobs that still run after `deadline_s` are powered off. */
export interface ClusterShutdownOrderInput {
  deadline_s?: number;
}

/**
 * `guests` would be shut down, and `jobs` powered off at the deadline; `cloud_vms` stay. `run`
 * is the maintenance run that would be cancelled. The `concerns` would remain.
 */
export interface ClusterShutdownPlan {
  guests: number;
  jobs: number;
  cloud_vms: number;
  run: string | null;
  concerns: string[];
}

/** VMs start once all nodes are connected, or after `wait_for_nodes_s` without them. */
export interface ClusterStartOrderInput {
  wait_for_nodes_s?: number;
}

/** `vms` wait for the start; `missing_nodes` are unreachable (at most 100). */
export interface ClusterStartPlan {
  is_shut_down: boolean;
  vms: number;
  missing_nodes: string[];
}

/**
 * `vms` counts the VMs of the caller's tenant; `leader` is null while the cluster has none.
 * `not_switched_off` are unreachable nodes whose VMs wait for an administrator.
 * `upgrade_pending`: the new features of this release wait until the upgrade is finalized;
 * `upgrade_blockers` are the replicas and nodes that still run an older one. `backed_up_at`: the
 * time of the control plane's newest backup, downloaded or in a backup target. Changes are
 * backed up to targets every `backup_interval_s`; it is null until a plan's target has a backup.
 * `ovn` is null without overlay networks.
 */
export interface ClusterView {
  id: string;
  cell: string;
  epoch: number;
  version: string;
  schema_level: number;
  upgrade_pending: boolean;
  upgrade_blockers: FieldError[];
  leader: LeaderView | null;
  replicas: ReplicaView[];
  members: MemberView[];
  store: StoreView;
  nodes: NodeCounts;
  vms: number;
  restore: RestoreView | null;
  clock_doubt: ClockDoubtView | null;
  shutdown: ShutdownView | null;
  backed_up_at: string | null;
  backup_interval_s: number | null;
  ovn: OvnService | null;
  not_switched_off: HeldNode[];
  revision: string;
}

/** What the terminal has reported of a node's update command. */
export type CommandState = "failed" | "not_started" | "started" | "succeeded" | "unknown";

/** UNKNOWN: the rule cannot be evaluated for the VM. */
export type Compliance = "exempt" | "unknown" | "violated";

export interface Condition {
  type: string;
  status: boolean;
  reason: string;
  message: string;
  since: string;
}

export type ConsoleChoiceInput = "serial" | "vnc";

/**
 * A ticket that opens one WebSocket, once, until `expires_at`, and only at `url`. The WebSocket
 * must offer two protocols: `novacron.console`, and `novacron.ticket.` followed by the ticket.
 * Binary messages carry the console's output, and the client's input.
 */
export interface ConsoleTicketView {
  kind: string;
  ticket: string;
  url: string;
  expires_at: string;
}

/** A summary of a container image. `id` is the digest of its configuration, as in Docker. */
export interface ContainerImage {
  id: string;
  command: string[];
  user: string;
  volumes: string[];
  ports: string[];
}

/** In `env`, null removes a variable, and `(secret)` keeps its value. */
export interface ContainerPatch {
  entrypoint: string[] | null;
  args: string[] | null;
  env: Record<string, string | null> | null;
  user: string | null;
  workdir: string | null;
  stop_signal: string | null;
  mounts: Mount[] | null;
}

/** In `env`, null removes a variable, and `(secret)` keeps its value. */
export interface ContainerPatchInput {
  entrypoint?: string[] | null;
  args?: string[] | null;
  env?: Record<string, string | null> | null;
  user?: string | null;
  workdir?: string | null;
  stop_signal?: string | null;
  mounts?: MountInput[] | null;
}

/**
 * The user's settings for the container image on the first disk; null means the image's own. An
 * `entrypoint` also drops the image's arguments. The values of `env` are stored encrypted, and
 * shown as `(secret)`. `user` is a name or number, with an optional `:GROUP`.
 */
export interface ContainerSpec {
  entrypoint: string[] | null;
  args: string[] | null;
  env: Record<string, string>;
  user: string | null;
  workdir: string | null;
  stop_signal: string | null;
  mounts: Mount[];
}

/** Replicated VMs may now start on the `nodes`, but not those that have `failed_over`. */
export interface Continuation {
  nodes: string[];
  failed_over: string[];
}

/** A new VM `name` from a standby VM's newest copy of `copy_at` or earlier. */
export interface CopyCloneOrderInput {
  copy_at?: string | null;
  name: string;
}

/**
 * The bytes of a direct copy. Holes are not read; holes and zeros are skipped. `bytes_sent`
 * counts what was on the wire, after compression.
 */
export interface CopyFigures {
  bytes_read: number;
  bytes_sent: number;
  bytes_skipped: number;
}

export interface CopyFinding {
  at: string;
  detail: string;
}

/**
 * The copy was set up at `since`. `revision` changes with the backups that are whole in it.
 * `stored_bytes` include old versions, as of `compared_at`. `problems` last until somebody acts,
 * or the next upload succeeds; `findings` are recent damage in the bucket.
 */
export interface CopyState {
  place: BucketPlace;
  since: string;
  mib_per_s: number;
  allow_unprotected: boolean;
  revision: string;
  manifest_at: string | null;
  pending_bytes: number | null;
  stored_bytes: number | null;
  compared_at: string | null;
  protection: Protection[];
  problems: string[];
  findings: CopyFinding[];
}

/** A copy; `id` is that of a backup. `read_bytes` were sent for it. */
export interface CopyView {
  id: string;
  at: string;
  many_moments: boolean;
  read_bytes: number;
  took_s: number;
}

/** `hands_off`: prevents fencing while the node is unreachable; `allow_fencing` ends it. */
export interface CordonOrderInput {
  reason?: string;
  hands_off?: boolean;
  allow_fencing?: boolean;
}

/**
 * A period missing from the report. `reason` is `not_begun` (before the ledger started),
 * `unknown` (as after a restore of the control plane) or `missing` (no replica has the files of
 * these days).
 */
export interface CostGapView {
  start: string;
  end: string;
  reason: string;
}

/**
 * A charged item, such as 720 of the `unit` "GiB months" of "disks in fast". `cost` is null if
 * it has no price.
 */
export interface CostItemView {
  name: string;
  quantity: number;
  unit: string;
  cost: string | null;
}

/**
 * A tenant, a VM or volume, a flavor, a day or the value of a label. `key` is its id, or else
 * the same as `name`; both are empty for objects without a flavor or the label. Lines of
 * tenants, VMs and volumes have a `tenant`, whose `tenant_name` is the id once it is deleted.
 * `is_deleted`: the tenant has been deleted by now, the VM or volume by the report's end. `cost`
 * is null without a price list, and if nothing but unpriced VMs at clouds would make it 0.
 * `share` is its part of the bill of `split`. `without_price` names the unpriced items that its
 * `cost` omits.
 */
export interface CostLineView {
  key: string;
  name: string;
  tenant: string;
  tenant_name: string;
  is_deleted: boolean;
  held: HeldView;
  cost: string | null;
  share: string | null;
  without_price: string[];
}

/**
 * A month from `start` to `end`, which is now for the current month. `is_final`: all its days
 * are closed, so it never changes. Without a `price_list` there is no `currency` and no `total`.
 * `lines` are the most expensive of `line_count`, or days in their order, and `rest` is the sum
 * of the others. Lines and rest add up to `total` exactly, as do the `charges`; their shares add
 * up to `split`. `unused` is set only in reports on all tenants.
 */
export interface CostsView {
  month: string;
  by: string;
  start: string;
  end: string;
  is_final: boolean;
  price_list: string | null;
  currency: string | null;
  total: string | null;
  split: string | null;
  held: HeldView;
  lines: CostLineView[];
  line_count: number;
  rest: CostLineView | null;
  charges: CostItemView[];
  gaps: CostGapView[];
  unused: UnusedRoomView | null;
}

/** `models` are the named CPU models that guests may use here according to libvirt. */
export interface CpuFacts {
  model: string;
  vendor: string;
  flags: string[];
  sockets: number;
  cores: number;
  threads: number;
  models: string[];
}

/** The model for VMs on nodes that have all of `node_labels`. */
export interface CpuGroup {
  node_labels: Record<string, string>;
  model: string;
}

/** The model for VMs on nodes that have all of `node_labels`. */
export interface CpuGroupInput {
  node_labels: Record<string, string>;
  model: string;
}

/**
 * The CPU use of the last four weeks; `busiest` are on different days, the highest first. It
 * covers `nodes_read` of the `nodes`, in the `hours` that have metrics.
 */
export interface CpuUseOfNodes {
  group: string;
  nodes: number;
  nodes_read: number;
  hours: number;
  mean_percent: number | null;
  busiest: BusyQuarter[];
}

/**
 * A `rule` that would no longer apply to `vm_count` VMs, and that no other one includes. `vms`
 * are the names of the first 100. `floating_ips` and `load_balancers` lead to ports of these VMs
 * that would close. `readiness_checks` are those of VM groups whose port would no longer be open
 * to every address, and so perhaps not to the nodes. Of these VMs, `surviving_vms` have migrated
 * since their start, and may keep their open TCP connections until the next one. `delayed_vms`
 * keep the rule until their node applies changes again. Each names the first 100.
 */
export interface CutOffView {
  inbound: boolean;
  rule: string;
  vm_count: number;
  vms: string[];
  floating_ips: string[];
  load_balancers: string[];
  readiness_checks: string[];
  surviving_vms: string[];
  delayed_vms: string[];
}

/** Dead letters of the last 30 days, oldest first; at most the newest 1,000. */
export interface DeadLetterList {
  items: DeadLetterView[];
}

/**
 * `id` is the event's. Its `kind` and object are null if this replica's history lacks it. `at`
 * is the time of the last attempt, and `status` the receiver's HTTP status then, if any.
 */
export interface DeadLetterView {
  id: string;
  kind: string | null;
  object: string | null;
  object_name: string | null;
  at: string;
  tries: number;
  why: string;
  status: number | null;
}

export interface DeletedDiskView {
  name: string;
  pool: string;
  size_gib: number;
}

export interface DeletedList {
  items: DeletedView[];
  next_cursor: string | null;
  revision: string;
}

/**
 * A deleted VM or volume that can be undeleted. `cause` says why an automatic action has deleted
 * it. `used_bytes` is null until its node has measured its files. It is purged at about
 * `kept_until`, or earlier if its pool needs the space; `purge_waits` says why that date does
 * not apply now. `doubted`: since a cluster restore no node knows it as deleted, so a purge
 * removes only this record, and no file. `node` is null for callers who may not see nodes.
 */
export interface DeletedView {
  id: string;
  name: string;
  tenant: string;
  labels: Record<string, string>;
  deleted_at: string;
  deleted_by: string;
  is_automatic: boolean;
  cause: string;
  disks: DeletedDiskView[];
  used_bytes: number | null;
  kept_until: string;
  purge_waits: string;
  doubted: boolean;
  node: string | null;
  node_name: string | null;
}

export interface DeletedVmPatchInput {
  keep_s?: number | null;
}

/**
 * WORKING: the receiver has accepted a message, and nothing has failed since. UNCONFIRMED: it
 * has accepted none since its creation, a failed test, or the expiry of all earlier secrets.
 * BEHIND: nothing fails, but entries have waited for a minute. NO_MATCH: no entry can match the
 * kind filter. DOWN: the receiver accepts nothing, and delivery is being retried. GONE: it has
 * responded with 410, and gets nothing until a test reaches it. STOPPED: new messages are held,
 * because 100 were rejected.
 */
export type DeliveryPhase = "behind" | "down" | "gone" | "no_match" | "stopped" | "unconfirmed" | "working";

/**
 * `since`, `why` and the receiver's last HTTP `status` describe a failure, or are null.
 * `behind_since` is the time of the oldest pending entry; null if none is older than five
 * seconds. `refused` messages wait for a retry, and `replays` are queued for replay. The
 * receiver has asked for a pause until `quiet_until`. `warnings` name probable mistakes in the
 * settings, such as a kind that matches nothing.
 */
export interface DeliveryView {
  phase: DeliveryPhase;
  since: string | null;
  why: string | null;
  status: number | null;
  behind_since: string | null;
  refused: number;
  replays: number;
  quiet_until: string | null;
  warnings: string[];
}

/** `confirm` is the tenant's name; a dry run needs none. */
export interface DestructionOrderInput {
  confirm?: string;
}

/** The key would be destroyed at `destroy_at`, unless there are `blockers`. */
export interface DestructionPlan {
  id: string;
  tenant_name: string;
  destroy_at: string;
  blockers: string[];
  stays_readable: string[];
}

/**
 * `count`: the devices of this name that VMs can use, whether in use or not. `faults` explain
 * why each remaining device is unusable.
 */
export interface DeviceFacts {
  name: string;
  count: number;
  faults: string[];
}

/**
 * Passthrough devices, by their name in the agents' configuration. `amount` counts in
 * thousandths of one device, and guests get whole ones: 1000, 2000 and so on.
 */
export interface DeviceSpec {
  name: string;
  amount: number;
}

/**
 * Passthrough devices, by their name in the agents' configuration. `amount` counts in
 * thousandths of one device, and guests get whole ones: 1000, 2000 and so on.
 */
export interface DeviceSpecInput {
  name: string;
  amount?: number;
}

/** A part of the directory with a `number`; `withdrawn` are ids that it no longer has. */
export interface DirectoryBatchInput {
  number: DirectoryNumberInput;
  name: string;
  hub_name: string;
  labels?: Record<string, string>;
  withdrawn?: string[];
  entries?: DirectoryEntryInput[];
}

/**
 * A tenant or account of the hub. `roles` are by tenant id, or "" for the whole cell.
 * `regranted` and `reenabled` were given since the hub's last restore. `tenant` manages a
 * service account. `password` is a hash, and `secret` that of the second factor. `certain` are
 * the roles without the group rules of a restored backup that awaits its review. A member lets
 * no role rise above them.
 */
export interface DirectoryEntryInput {
  id: string;
  kind: EntryKindInput;
  name: string;
  description?: string;
  digest?: string;
  enabled?: boolean;
  reenabled?: boolean;
  roles?: Record<string, RoleInput>;
  regranted?: Record<string, RoleInput>;
  tenant?: string;
  password?: string;
  secret?: string;
  logins?: EntryLoginInput[];
  certain?: Record<string, RoleInput>;
}

/** The hub's epoch and revision when it made a directory; later ones compare greater. */
export interface DirectoryNumberInput {
  epoch: number;
  revision: number;
}

/** A user's login name in a directory; the user does not need an account yet. */
export interface DirectoryUserInput {
  user: string;
}

/** `pvscsi` is VMware's paravirtual controller, `lsi-sas` its LSI Logic SAS. */
export type DiskBus = "lsi-sas" | "pvscsi" | "sata" | "unknown" | "virtio-blk" | "virtio-scsi";

/** `pvscsi` is VMware's paravirtual controller, `lsi-sas` its LSI Logic SAS. */
export type DiskBusInput = "lsi-sas" | "pvscsi" | "sata" | "virtio-blk" | "virtio-scsi";

/**
 * The volumes that a disk consists of in its pool: each is the backing file of the next, and the
 * guest writes to the last.
 */
export interface DiskFiles {
  disk: string;
  files: string[];
}

/**
 * `node` copies the files; empty for a disk that has none yet. `change` and `copies`, the names
 * of the new files, are as in `DiskMove`.
 */
export interface DiskMoveJournal {
  type: "move_disk";
  disk: string;
  source: string;
  pool: string;
  node: string;
  change: number;
  copies: string[];
  mib_per_s: number;
  key: string;
}

/** `pool`: another pool on the VM's node. `mib_per_s` limits the copy rate; 0 for no limit. */
export interface DiskMoveOrderInput {
  pool: string;
  mib_per_s?: number;
}

/**
 * The image that a disk is created from, by id or name. `copy`: a full copy of it, which takes
 * longer to create; otherwise the node's one copy is the disk's backing file, and the disk holds
 * only the differences.
 */
export interface DiskSource {
  image: string;
  copy: boolean;
}

/**
 * The image that a disk is created from, by id or name. `copy`: a full copy of it, which takes
 * longer to create; otherwise the node's one copy is the disk's backing file, and the disk holds
 * only the differences.
 */
export interface DiskSourceInput {
  image: string;
  copy?: boolean;
}

/** A disk with a known size. */
export interface DiskSpec {
  name: string;
  size_gib: number;
  pool: string;
  source: DiskSource | null;
  volume: string | null;
  limits: IoLimits;
}

/** `undo`: show the recommendation again. */
export interface DismissOrderInput {
  reason?: string;
  undo?: boolean;
}

export interface Dismissal {
  at: string;
  by: string;
  reason: string;
}

/** `dismissed` is null after an undo. */
export interface DismissedView {
  id: string;
  object: string;
  object_name: string;
  dismissed: Dismissal | null;
}

/**
 * `cordoned`: the drain itself cordoned its node. `skip` are VM ids. `total` is how many VMs the
 * node had when the drain began. `refused` are stopped VMs that stay because their new node
 * refused them; none is tried twice. `unanswered` are nodes that have not responded yet. A
 * maintenance `run`'s drain moves only guests, and succeeds without the skipped ones.
 * `auto_converge` and `max_downtime_ms` apply to its migrations.
 */
export interface DrainJournal {
  type: "drain";
  reason: string;
  skip: string[];
  cordoned: boolean;
  total: number;
  tries: DrainTry[];
  left: VmLeft[];
  refused: VmLeft[];
  unanswered: Unanswered[];
  run: string;
  auto_converge: boolean;
  max_downtime_ms: number;
}

/**
 * `skip`: VMs, by id or name, that stay on the node; it is then not empty after the drain.
 * `auto_converge` and `max_downtime_ms` apply to each migration, as in the request for one VM.
 */
export interface DrainOrderInput {
  reason?: string;
  skip?: string[];
  auto_converge?: boolean;
  max_downtime_ms?: number | null;
}

/**
 * The last migration with which a drain tried to move one VM, and the number of attempts. `code`
 * and `detail` are the problem it ended with: history keeps that for a while only.
 */
export interface DrainTry {
  vm: string;
  operation: string;
  count: number;
  at: string;
  ended_at: string | null;
  code: string;
  detail: string;
}

/**
 * A test in which `started` of `total` VMs ran. `vms` has at most `TESTED_MAX`: the failed ones,
 * then the slowest.
 */
export interface Drill {
  operation: string;
  at: string;
  total: number;
  started: number;
  vms: DrilledVm[];
}

/**
 * The test VMs are deleted `for_s` seconds after the test. `networks` maps networks of the
 * standby VMs to overlay networks without a router; NICs in other networks are left out.
 */
export interface DrillOrderInput {
  copy_at?: string | null;
  for_s?: number;
  networks?: Record<string, string>;
}

/** A VM in a test. `start_s` counts from the start of the first stage, as in a failover. */
export interface DrilledVm {
  name: string;
  data_age_s: number | null;
  start_s: number | null;
  problem: string;
}

/** `image`: the image to eject; by default all of them. */
export interface EjectCdOrderInput {
  image?: string | null;
}

/** `mib_per_s` limits the copy rate; 0 for no limit. */
export interface EncryptionOrderInput {
  mib_per_s?: number;
}

/**
 * A node's request to join: its join token, name and address, and requests for its certificates.
 * A machine that joins again shows that it is the same one, by its kernel's `boot_id` or by the
 * `generations` that its agent has used, by the ids of VMs.
 */
export interface EnrolmentInput {
  token: string;
  name: string;
  address: string;
  agent_request: string;
  qemu_request: string;
  boot_id?: string;
  generations?: Record<string, number>;
}

/** `certificates` is null until the node is approved; the node asks again until then. */
export interface EnrolmentView {
  approved: boolean;
  certificates: Issued | null;
}

export type EntryKindInput = "service-account" | "tenant" | "user";

/** A user's `subject` at a provider, which `provider` describes alike in every cell. */
export interface EntryLoginInput {
  provider: string;
  subject: string;
}

export interface EventList {
  items: EventView[];
  next_cursor: string | null;
  revision: string;
}

export interface EventRuleList {
  items: EventRuleView[];
  next_cursor: string | null;
  revision: string;
}

export interface EventRulePatchInput {
  on?: string[] | null;
  condition?: string | null;
}

export interface EventRuleSettingsPatchInput {
  cordoned_max?: number | null;
}

/** `log` has the latest events that matched, newest last. `target` is a name. */
export interface EventRuleView {
  id: string;
  name: string;
  created_at: string;
  updated_at: string;
  on: string[];
  condition: string;
  action: RuleAction;
  target: string | null;
  state: RuleState;
  log: RuleLogEntry[];
  warnings: string[];
}

export interface EventSinkList {
  items: EventSinkView[];
  next_cursor: string | null;
  revision: string;
}

/**
 * Receives `events`, `audit` records, or both. `tenants` are names; empty for all. `user`,
 * `stream`, `subject` and the limits of a new stream are null for a log server.
 */
export interface EventSinkView {
  id: string;
  name: string;
  created_at: string;
  type: SinkType;
  url: string;
  events: boolean;
  audit: boolean;
  kinds: string[];
  objects: string[];
  tenants: string[];
  user: string | null;
  stream: string | null;
  subject: string | null;
  max_bytes: number | null;
  max_days: number | null;
  delivery: DeliveryView;
}

/**
 * `id` is the position to continue from (`since`); `seq` numbers all of history. `object_name`
 * is the object's name at that time, also after it was deleted or renamed.
 */
export interface EventView {
  id: string;
  seq: number;
  kind: string;
  object: string;
  object_kind: string;
  object_name: string;
  tenant: string;
  at: string;
  by: string;
  data: Record<string, unknown>;
}

export interface ExemptionView {
  vm: string;
  vm_name: string;
  tenant_name: string;
  until: string;
  reason: string;
  by: string;
}

/**
 * The VM is shut down at `until`, or `for_s` seconds after this request. It is deleted once it
 * has been stopped for `keep_s` seconds; by default seven days. `once` makes it a job, which
 * also expires when its guest powers itself off.
 */
export interface ExpiryOrderInput {
  until?: string;
  for_s?: number;
  keep_s?: number;
  once?: boolean;
}

/**
 * The VM is shut down at `until`, or `for_s` seconds after this request. It is deleted once it
 * has been stopped for `keep_s` seconds; by default seven days.
 */
export interface ExpiryPatchInput {
  until?: string;
  for_s?: number;
  keep_s?: number;
}

/**
 * The VM is shut down at `until`, and deleted once it has been stopped for `keep_s`. `once`: it
 * is a job. A job with `expired_at` and without `until` has finished.
 */
export interface ExpiryView {
  until: string | null;
  keep_s: number;
  once: boolean;
  expired_at: string | null;
}

/**
 * `disks`: the names of the disks to export; by default all. `allow_clear` confirms that a VM's
 * encrypted disks are exported in clear.
 */
export interface ExportOrderInput {
  disks?: string[];
  allow_clear?: boolean;
}

/** The VM as an export describes it. `left_behind` lists what the export lacks. */
export interface ExportPlan {
  name: string;
  description: string;
  vcpus: number;
  sockets: number;
  memory_mib: number;
  firmware: Firmware;
  secure_boot: boolean;
  tpm: boolean;
  windows: boolean;
  disks: ExportedDisk[];
  nics: ExportedNic[];
  left_behind: string[];
}

export interface ExportedDisk {
  name: string;
  size_gib: number;
  bus: DiskBus;
}

export interface ExportedNic {
  network: string;
  mac: string;
  model: NicModel;
}

/** An expression to test against a VM, by id or name. */
export interface ExpressionCheckInput {
  expression: string;
  vm: string;
}

export interface FailedNodeView {
  node: string;
  name: string;
}

/** A node's consecutive failures to start a VM, with the time and error of the last one. */
export interface FailedStarts {
  node: string;
  node_name: string;
  count: number;
  at: string;
  detail: string;
}

/** `confirm_off`: confirms that all nodes of the source are powered off. */
export interface FailoverOrderInput {
  copy_at?: string | null;
  confirm_off?: boolean;
}

/** `part` is a part's id, such as a disk's serial number, or its device. */
export interface FaultAcceptanceInput {
  part: string;
}

/**
 * `asked`: fencing was requested manually, which lifts some of the rules. `hold` is the rule
 * that currently prevents it. The leader of `term` has begun an attempt to power off the node,
 * and ends it by `off_until`; without a term, the last one has failed. Attempts before it end by
 * `late_until`. `fault` is the last failure of the power devices. `over` is the reason why
 * nothing is left to do. `off_since` is the beginning of the last attempt; releases that do not
 * know it give each one two minutes. `switched` names the devices that were asked to switch off;
 * None if such a release may have asked any of them. `said_on` has those that had reported "on"
 * right before, since the node last became unreachable. `has_returned`: it has responded between
 * two attempts, so that devices which were powered off before may be those of another machine.
 * `is_overtaken`: the node's watchdog has reset it before the devices have confirmed "off".
 */
export interface FenceJournal {
  type: "fence";
  asked: boolean;
  hold: Hold | null;
  term: string;
  off_until: string | null;
  late_until: string | null;
  fault: string;
  over: string;
  off_since: string | null;
  switched: string[] | null;
  said_on: string[];
  has_returned: boolean;
  is_overtaken: boolean;
}

/** How the failed nodes with these names are proven off, which every restart waits for. */
export interface FencingView {
  nodes: string[];
  needs_person: boolean;
  detail: string;
}

/**
 * A field of an object before and after a change; None where it had no value. Secrets and long
 * values are replaced by a text that says so.
 */
export interface FieldChange {
  object: string;
  field: string;
  before: unknown;
  after: unknown;
}

/** One error in a request or a configuration; `pointer` is a JSON pointer (RFC 6901). */
export interface FieldError {
  pointer: string;
  code: string;
  message: string;
}

/** Percent (of one CPU; of time, for pressure), bytes, and bytes or requests per second. */
export interface Figures {
  cpu_percent: number;
  memory_bytes: number;
  memory_available_bytes: number;
  disk_read_bytes_per_s: number;
  disk_write_bytes_per_s: number;
  disk_read_requests_per_s: number;
  disk_write_requests_per_s: number;
  network_receive_bytes_per_s: number;
  network_transmit_bytes_per_s: number;
  cpu_pressure_percent: number;
  memory_pressure_percent: number;
  io_pressure_percent: number;
}

export type FileType = "directory" | "file" | "other" | "symlink";

/** All findings as of `at`, the worst first. */
export interface FindingList {
  at: string;
  items: FindingView[];
}

/** The severity of a finding. Responses list the most severe first. */
export type FindingVerdict = "failed" | "warning" | "well";

/**
 * The result of one check. `code` never changes its meaning, while the texts may. `subject`
 * names the object or part, `subject_kind` and `subject_id` are for clients. One finding can
 * stand for `count` objects with the same problem: then `subject_id` is empty, and `detail`
 * names some of them. `remedy` is empty if the check passed. `tenant_name` is that of a single
 * object, in the findings of several tenants.
 */
export interface FindingView {
  verdict: FindingVerdict;
  code: string;
  subject: string;
  subject_kind: string;
  subject_id: string;
  count: number;
  detail: string;
  remedy: string;
  since: string | null;
  tenant_name: string;
}

/**
 * The rules that the group or the NIC would have, and the traffic that would be cut off. An
 * unfiltered NIC has the rule `any` in both directions.
 */
export interface FirewallPlan {
  allow: string[];
  allow_out: string[];
  cut_off: CutOffView[];
}

export type Firmware = "bios" | "uefi" | "unknown";

export type FirmwareInput = "bios" | "uefi";

export interface FirstCodeInput {
  code: string;
}

/**
 * A VM as in a request to create it; it needs no name, and nothing to boot from. `lose`: count
 * also without this many of the fullest nodes. `lose_label`: count also without all nodes that
 * have the same value of a label, such as `rack`, whichever value it is. `only_now`: skip the
 * counts after failures, which take far longer.
 */
export interface FitOrderInput {
  name?: string;
  description?: string;
  template?: string | null;
  spec?: SpecPartsInput;
  labels?: Record<string, string | null> | null;
  flavor?: string | null;
  cloud_init?: CloudInitInput | null;
  os?: "windows" | null;
  expiry?: ExpiryOrderInput | null;
  cloud?: string | null;
  link?: "down" | "up";
  lose?: number | null;
  lose_label?: string | null;
  only_now?: boolean;
}

/**
 * How many more VMs fit now. `at_least`: the count is a lower bound. `reason` says why none
 * fits; empty if some do.
 */
export interface FitView {
  count: number;
  at_least: boolean;
  losses: LossFitView[];
  reason: string;
}

export interface FlavorList {
  items: FlavorView[];
  next_cursor: string | null;
  revision: string;
}

/** `root_gib` is the size of a VM's first disk; null if the flavor does not set it. */
export interface FlavorView {
  id: string;
  name: string;
  created_at: string;
  description: string;
  vcpus: number;
  memory_mib: number;
  root_gib: number | null;
}

export interface FloatingIpList {
  items: FloatingIpView[];
  next_cursor: string | null;
  revision: string;
}

/** `vm`: the VM to lead to; null detaches the address. */
export interface FloatingIpPatchInput {
  vm: string | null;
}

/**
 * `name` is the address. The fields of the VM and its `router` are null without a VM. `allowed`
 * are the inbound rules of the VM's security `groups` that apply to outside clients; null
 * without a VM, or if its NIC is unfiltered.
 */
export interface FloatingIpView {
  id: string;
  name: string;
  tenant: string;
  created_at: string;
  updated_at: string;
  address: string;
  network: string;
  vm: string | null;
  vm_name: string | null;
  vm_address: string | null;
  groups: string[];
  allowed: string[] | null;
  load_balancers: string[];
  router: string | null;
}

export interface ForecastPatchInput {
  lead_days?: number | null;
}

/** Memory is measured in MiB, and pools in GiB. */
export type ForecastResource = "memory" | "pool" | "vcpus";

/**
 * When memory (in MiB), vCPUs or a pool (in GiB) will be full. `group` names the nodes, such as
 * `rack=a`; empty: all. `promised` (allocated), a pool's `used` and `limit` are current values;
 * the limit excludes the `spare` capacity for a failed node. `added` is what the planned VMs
 * need. A pool's `limit` includes its overcommit ratio, and `used_limit` is its size less the
 * space that it keeps free. It is full by `probably_full_on` with a probability of 50 %, and by
 * `earliest_full_on` with 10 %; null: not within `horizon_days`, which is 0 while there are too
 * few `known_days`. `outlook` says this in words. `alerts`: the alert fires a week before
 * `order_by`. `past` has a value for each day from `past_from` on, null without data, and
 * `ahead` one range a week. They, the dates and `accuracy` refer to used space if a pool
 * `fills_by_use`.
 */
export interface ForecastView {
  group: string;
  resource: ForecastResource;
  pool: string;
  shared: boolean;
  promised: number;
  used: number | null;
  limit: number;
  used_limit: number | null;
  spare: number;
  added: number;
  is_full: boolean;
  fills_by_use: boolean;
  probably_full_on: string | null;
  earliest_full_on: string | null;
  order_by: string | null;
  alerts: boolean;
  outlook: string;
  known_days: number;
  horizon_days: number;
  accuracy: Accuracy[];
  past_from: string | null;
  past: (number | null)[];
  ahead: RangePoint[];
}

/**
 * The forecasts computed on `made_on` from the earlier history. `order_by` is `lead_days` before
 * the earliest date. `notes` say how far the forecasts look and what they count; show them
 * beside the dates. `cpu_use` is historical, for each group.
 */
export interface ForecastsView {
  made_on: string;
  lead_days: number;
  forecasts: ForecastView[];
  cpu_use: CpuUseOfNodes[];
  notes: string[];
}

export interface ForeignDomainList {
  items: ForeignDomainView[];
}

/**
 * A libvirt domain without a record. `spec` is the spec it would have as a VM, without its NICs.
 * `ties` are reasons why it could not leave its node, `no_backup` those of them that also keep
 * it from being backed up, and `no_deletion` from being deleted with its data. `refused` is the
 * reason why it cannot be adopted. `notes` describe where `spec` exceeds what the domain
 * currently has.
 */
export interface ForeignDomainView {
  name: string;
  uuid: string;
  power: ObservedPower;
  autostart: boolean;
  spec: VmSpec | null;
  ties: string[];
  notes: string[];
  refused: string;
  no_backup: string[];
  no_deletion: string[];
}

/** The resources that a running foreign domain takes from its node. */
export interface ForeignLoad {
  name: string;
  vcpus: number;
  memory_mib: number;
}

/** STANDARD: signed, one event per message. The others are formats for chat services. */
export type Form = "chat" | "standard" | "teams" | "unknown";

/** STANDARD: signed, one event per message. The others are formats for chat services. */
export type FormInput = "chat" | "standard" | "teams";

/**
 * The resources that a recommendation frees; negative if a VM needs more. `at_most`: newer
 * snapshots retain part of `snapshot_gib`.
 */
export interface FreedRoom {
  vcpus: number;
  memory_mib: number;
  disk_gib: number;
  snapshot_gib: number;
  at_most: boolean;
}

export interface GlobalAlertList {
  revision: string;
  cells: CellPartView[];
  items: GlobalAlertView[];
  next_cursor: string | null;
}

/** An alert with the name of its cell. `stale`: the cell is unreachable. */
export interface GlobalAlertView {
  id: string;
  rule: string;
  severity: Severity;
  summary: string;
  labels: Record<string, string>;
  value: number;
  began_at: string;
  resolved_at: string | null;
  runbook: string;
  silenced_until: string | null;
  silences: string[];
  cell: string;
  stale: boolean;
}

export interface GlobalEventList {
  items: GlobalEventView[];
  cells: CellPartView[];
}

/** An event with the name of its cell; `id` and `seq` are valid only in that cell. */
export interface GlobalEventView {
  id: string;
  seq: number;
  kind: string;
  object: string;
  object_kind: string;
  object_name: string;
  tenant: string;
  at: string;
  by: string;
  data: Record<string, unknown>;
  cell: string;
  tenant_name: string;
}

export interface GlobalNodeList {
  revision: string;
  cells: CellPartView[];
  items: GlobalNodeRow[];
  next_cursor: string | null;
}

/** A node summary with the name of its cell. `stale`: the cell is unreachable. */
export interface GlobalNodeRow {
  id: string;
  name: string;
  revision: string;
  created_at: string;
  labels: Record<string, string>;
  state: NodeState;
  state_since: string;
  cordoned: boolean;
  cordon_reason: string;
  hands_off: boolean;
  taints: Taint[];
  address: string;
  left_at: string | null;
  off_at: string | null;
  gone: boolean;
  must_tell: boolean;
  not_switched_off: ReasonView | null;
  has_power: boolean;
  power_proven: boolean;
  power_says_on: boolean | null;
  power_faults: number;
  faults: NodeFault[];
  vcpus: number | null;
  memory_mib: number | null;
  machine: MachineSize | null;
  allocated: Allocated;
  pools: PoolFacts[];
  virtualization: string;
  agent_version: string;
  failing_parts: string[];
  watchdog: WatchdogState | null;
  needs_reboot: boolean;
  maintenance: NodeMaintenanceView | null;
  cell: string;
  stale: boolean;
}

export interface GlobalOperationList {
  items: GlobalOperationView[];
  cells: CellPartView[];
}

/** An operation with the name of its cell. */
export interface GlobalOperationView {
  id: string;
  kind: string;
  target: string;
  target_kind: string;
  target_name: string;
  tenant: string;
  state: OperationState;
  phase: string;
  steps: OperationStep[];
  progress: Progress | null;
  error: Problem | null;
  by: string;
  created_at: string;
  updated_at: string;
  deadline_at: string;
  cancellable: boolean;
  parent: string | null;
  notes: string[];
  details: MigrationJournal | DrainJournal | FenceJournal | PowerTestJournal | BackupJournal | RestoreJournal | DiskMoveJournal | VerifyJournal | CloneJournal | StandbyJournal | WayBackJournal | RebalanceJournal | SelftestJournal | null;
  trace: string;
  waits: string;
  copied: CopyFigures | null;
  cell: string;
  tenant_name: string;
}

/** `items` has the summary of each cell that has answered. */
export interface GlobalSummaryView {
  items: CellSummaryView[];
  cells: CellPartView[];
}

export interface GlobalVmList {
  revision: string;
  cells: CellPartView[];
  items: GlobalVmRow[];
  next_cursor: string | null;
}

/**
 * A VM summary with the name of its cell. `tenant` is the tenant's id in that cell. `stale`: the
 * cell is unreachable, and the row shows the last known state.
 */
export interface GlobalVmRow {
  id: string;
  name: string;
  tenant: string;
  revision: string;
  created_at: string;
  updated_at: string;
  description: string;
  labels: Record<string, string>;
  protected: boolean;
  power: Power;
  phase: VmPhase;
  node: string | null;
  node_name: string | null;
  generation: number;
  vcpus: number;
  memory_mib: number;
  disk_gib: number;
  addresses: string[];
  flavor: string | null;
  migration: string | null;
  waits: ReasonView | null;
  node_silent_since: string | null;
  node_off_since: string | null;
  adoption: string | null;
  on_node_loss: NodeLoss;
  started_at: string | null;
  vm_group: string | null;
  cloud: string | null;
  cloud_as_of: string | null;
  cloud_held: boolean;
  moved_to: string | null;
  links_down: number;
  networks: string[] | null;
  network_keys: string[] | null;
  pools: string[] | null;
  security_groups: string[] | null;
  image: string | null;
  os: string | null;
  peer_migration: PeerMigrationView | null;
  cell: string;
  stale: boolean;
  tenant_name: string;
}

/** `cpu_percent` is the latest mean of the ready members; null without metrics. */
export interface GroupLoadView {
  cpu_percent: number | null;
  suggested_peak: PeakView | null;
}

/**
 * `detail` says why it is not ready, `kept` why the group does not delete it, and `next` what
 * the group will do with it.
 */
export interface GroupMemberView {
  vm: string;
  vm_name: string;
  state: MemberState;
  phase: VmPhase;
  version: number;
  address: string;
  detail: string;
  kept: string;
  next: string;
}

/** Revokes a group's role in a `tenant`, a `cell` or, without either, the whole cluster. */
export interface GroupRoleEndInput {
  group: string;
  tenant?: string | null;
  cell?: string | null;
}

/** A role for a group's members, from their next sign-on; `label` describes the group. */
export interface GroupRoleOrderInput {
  group: string;
  tenant?: string | null;
  cell?: string | null;
  role: RoleInput;
  label?: string | null;
}

/** A role that a provider's group has; `tenant` is null for one in the whole cluster. */
export interface GroupRoleView {
  provider: string;
  provider_name: string;
  group: string;
  label: string;
  role: Role;
  tenant: string | null;
  tenant_name: string | null;
}

/**
 * A VM that names a group belongs to it; `hard` rules exclude nodes, soft ones only score them.
 * `label`: nodes with the same value of this label count as one, such as those of a rack.
 * `max_skew`, for anti-affinity: the VM need not be alone, but its rack may have at most this
 * many more VMs of the group than the emptiest one that could take it.
 */
export interface GroupRule {
  group: string;
  topology: Topology;
  hard: boolean;
  label: string | null;
  max_skew: number | null;
}

/**
 * A VM that names a group belongs to it; `hard` rules exclude nodes, soft ones only score them.
 * `label`: nodes with the same value of this label count as one, such as those of a rack.
 * `max_skew`, for anti-affinity: the VM need not be alone, but its rack may have at most this
 * many more VMs of the group than the emptiest one that could take it.
 */
export interface GroupRuleInput {
  group: string;
  topology?: TopologyInput;
  hard?: boolean;
  label?: string | null;
  max_skew?: number | null;
}

/**
 * `notice_s`: from a member's removal from load balancers to its shutdown. A new member must be
 * ready within `ready_within_s`, and stay so for `settle_s` before an old one goes. One that was
 * ready is replaced when it has failed for `replace_after_s`. Autoscaling ignores the CPU use of
 * a member until it has run for `warm_up_s`.
 */
export interface GroupTimes {
  notice_s: number;
  settle_s: number;
  ready_within_s: number;
  replace_after_s: number;
  warm_up_s: number;
}

export interface GrowOrderInput {
  size_gib: number;
}

/** The maximum sizes that a guest was started with; None where it cannot grow. */
export interface GrowthLimits {
  vcpus: number | null;
  memory_mib: number | null;
}

/** `users` are logged in; `utc_offset_s` is the offset of the guest's time zone. */
export interface GuestFacts {
  hostname: string;
  os: string;
  kernel: string;
  timezone: string;
  utc_offset_s: number;
  users: string[];
  interfaces: GuestInterface[];
  filesystems: GuestFilesystem[];
}

/** Sizes are None if the qemu-guest-agent does not report them. */
export interface GuestFilesystem {
  mountpoint: string;
  type: string;
  total_bytes: number | null;
  used_bytes: number | null;
}

/** `addresses` have their prefixes: `10.0.4.17/24`. */
export interface GuestInterface {
  name: string;
  mac: string;
  addresses: string[];
}

export interface GuestPatch {
  hostname: string | null;
  ssh_keys: string[] | null;
  watchdog: Watchdog | null;
}

export interface GuestPatchInput {
  hostname?: string | null;
  ssh_keys?: string[] | null;
  watchdog?: WatchdogInput | null;
}

/**
 * Settings inside the guest: its hostname, by default the VM's name; the SSH keys, by name, of
 * its first user's account; and a `watchdog`, if it has one.
 */
export interface GuestSpec {
  hostname: string | null;
  ssh_keys: string[];
  watchdog: Watchdog | null;
}

export interface HaPatch {
  restart: boolean | null;
  on_node_loss: NodeLoss | null;
  priority: number | null;
  start_delay_s: number | null;
}

export interface HaPatchInput {
  restart?: boolean | null;
  on_node_loss?: NodeLossInput | null;
  priority?: number | null;
  start_delay_s?: number | null;
}

/**
 * `restart`: a guest that crashes is started again, with back-off. `on_node_loss`: whether the
 * VM starts on another node once its own is confirmed off. A VM whose disks are local always
 * waits for its node, as does one without `restart`. VMs with a higher `priority` start first.
 * After a node's boot or failure, the tenant's VMs with a lower one wait until this VM's guest
 * agent answers, but at most `start_delay_s`.
 */
export interface HaSpec {
  restart: boolean;
  on_node_loss: NodeLoss;
  priority: number;
  start_delay_s: number;
}

/**
 * The part of a restore in which a VM takes over from its source VM. `touched`: the source VM
 * may have been asked to shut down, or locked. It has `shutdown_s` for that, and was last asked
 * at `asked_at`. `is_off`: it was seen off, with `stamp`. `confirmed`: a user has confirmed that
 * it is off. `without_source`: the source is dead, and an earlier copy is used. `by_hand` says
 * why a person has to shut it down. `no_rollback`: a user has accepted that the source may be
 * unable to start it again.
 */
export interface Handover {
  shutdown_s: number;
  confirmed: boolean;
  without_source: boolean;
  touched: boolean;
  asked_at: string | null;
  is_off: boolean;
  stamp: string;
  by_hand: string;
  no_rollback: boolean;
}

/**
 * A disk, memory controller or software RAID array, as it was at `as_of`. `id` is a disk's
 * serial number, a controller's name or an array's UUID; empty if unknown. `bad_sectors` are
 * reallocated and unreadable sectors, or an NVMe disk's media errors. A figure that could not be
 * read is null, or absent from `counters`.
 */
export interface HardwarePartView {
  kind: PartKind;
  id: string;
  device: string;
  model: string;
  size_bytes: number | null;
  health: PartHealth;
  verdict: SmartVerdict | null;
  bad_sectors: number | null;
  wear_percent: number | null;
  counters: Record<string, number>;
  signs: WarningSignView[];
  note: string;
  as_of: string | null;
  accepted_by: string;
  accepted_at: string | null;
}

export interface HardwarePatch {
  disk_bus: DiskBus | null;
  nic_model: NicModel | null;
  windows: boolean | null;
  virtio: boolean | null;
  boot_all_disks: boolean | null;
  tpm: boolean | null;
}

export interface HardwarePatchInput {
  disk_bus?: DiskBusInput | null;
  nic_model?: NicModelInput | null;
  windows?: boolean | null;
  virtio?: boolean | null;
  boot_all_disks?: boolean | null;
  tpm?: boolean | null;
}

/**
 * The controller of a VM's disks, and the model of its NICs. Volumes are virtio disks in any
 * case, except as the first disk. `windows`: the guest gets a clock in local time, a USB tablet
 * and Hyper-V's interfaces. `virtio`: it has virtio's faster devices instead; the others stay
 * recorded for a rollback. `boot_all_disks`: every disk has a boot order, so that the boot
 * loader can read all of them. `tpm`: the guest has a TPM 2.0, whose state follows the VM.
 */
export interface HardwareSpec {
  disk_bus: DiskBus;
  nic_model: NicModel;
  windows: boolean;
  virtio: boolean;
  boot_all_disks: boolean;
  tpm: boolean;
}

/** An unreachable node that is not being fenced, and the reason. */
export interface HeldNode {
  node: string;
  code: string;
  why: string;
}

/**
 * Allocated resources over time. A month means the month of the report. `lost_hours`: time that
 * VMs spent on failed nodes, which is not charged.
 */
export interface HeldView {
  run_hours: number;
  lost_hours: number;
  vcpu_hours: number;
  memory_gib_hours: number;
  device_hours: number;
  disk_gib_months: number;
  snapshot_gib_months: number;
  address_months: number;
}

/**
 * The rule that prevents fencing an unreachable node: its code, cause and remedy. `for_person`:
 * an administrator must intervene.
 */
export interface Hold {
  code: string;
  why: string;
  for_person: boolean;
}

/**
 * A host's current SSH key: compare `fingerprint` with `ssh-keygen -l` on that host. Add
 * `authorized_line` to the host's `authorized_keys` to give the vault access. For vSphere it is
 * empty, and `fingerprint` is the SHA-256 of the certificate.
 */
export interface HostKeyView {
  host_key: string;
  fingerprint: string;
  authorized_line: string;
}

/**
 * Huge pages of one size. `total` are those that VMs can have: all but those that other programs
 * use.
 */
export interface HugePageFacts {
  size_mib: number;
  total: number;
  free: number;
}

export interface IdentityProviderList {
  items: IdentityProviderView[];
  next_cursor: string | null;
  revision: string;
}

/** Callers without cluster-wide access get no `setup`, and only their tenant's `rules`. */
export interface IdentityProviderView {
  id: string;
  name: string;
  description: string;
  created_at: string;
  updated_at: string;
  kind: ProviderKind;
  setup: ProviderSetup | null;
  rules: GroupRoleView[];
  cell_rules: CellRoleView[];
}

/**
 * An image `name` of a VM's `disk`, by default its first. `clean`: a temporary clone first
 * removes the guest's identity, for which it needs cloud-init. `replace`: take over the name of
 * an image; existing VMs keep their build. `share_identity` confirms that other tenants may get
 * an image that was not cleaned.
 */
export interface ImageCaptureOrderInput {
  name: string;
  clean?: boolean;
  replace?: boolean;
  share_identity?: boolean;
  allow_clear?: boolean;
  disk?: string | null;
}

/** The images that can be imported by name. */
export interface ImageCatalogView {
  entries: CatalogEntryView[];
  mirror: CatalogMirror;
}

/**
 * The format of the content; once recorded it is never detected again. ISO: a CD or DVD.
 * Releases before 0.5 do not know it, and took ISOs for RAW. CONTAINER: a raw disk that a
 * replica has made of a container image.
 */
export type ImageFormat = "container" | "iso" | "qcow2" | "raw" | "unknown";

export interface ImageList {
  items: ImageView[];
  next_cursor: string | null;
  revision: string;
}

/** `protected`: the image cannot be deleted. */
export interface ImagePatchInput {
  protected?: boolean;
}

/**
 * The URL of an image to import, and the expected SHA-256 of its content. A container image is
 * `oci://REGISTRY/REPOSITORY:TAG`. The registry's `user` and `password` are stored encrypted
 * until the pull has ended.
 */
export interface ImageSourceInput {
  url: string;
  sha256?: string | null;
  user?: string | null;
  password?: string | null;
}

/** WAITING for its upload; IMPORTING: its content is being fetched or checked. */
export type ImageState = "failed" | "importing" | "ready" | "unknown" | "waiting";

/**
 * A disk image. `received_bytes`: the part of an upload that has arrived at the responding
 * replica. `vms`: the number of VMs with a disk created from the image. `catalog`: the entry
 * that it was imported from. `superseded`: a newer build has taken over its name. `first_build`:
 * the id of the first image that had this name, if that is another one. In the dry run of a
 * deletion, `notes` name the deleted VMs that it affects.
 */
export interface ImageView {
  id: string;
  name: string;
  tenant: string;
  revision: string;
  created_at: string;
  updated_at: string;
  state: ImageState;
  source: string;
  format: ImageFormat;
  size_bytes: number;
  virtual_bytes: number;
  sha256: string;
  replicas: string[];
  received_bytes: number;
  vms: number;
  protected: boolean;
  fault: Problem | null;
  catalog: CatalogEntry | null;
  superseded: boolean;
  first_build: string | null;
  container: ContainerImage | null;
  from_vm: VmOriginView | null;
  notes: string[];
}

/** The imported VM is powered off if it has not shut down after `shutdown_timeout_s`. */
export interface ImportBackInput {
  shutdown_timeout_s?: number;
}

export interface ImportList {
  items: ImportView[];
  next_cursor: string | null;
  revision: string;
}

/**
 * `stranded`: both the source VM and the imported VM may be off. `held`: after a cluster
 * restore, it is unknown which of them may run.
 */
export type ImportPhase = "back" | "copied" | "copying" | "going-back" | "held" | "not-copied" | "queued" | "started" | "starting" | "stranded";

/**
 * What a request would do with a VM of a source. With `faults` it is refused. `key` identifies
 * the VM at the source, and `import_id` is its import, if it has one. `copy_bytes` is about what
 * a first copy reads, and `free_bytes` the free space in the target. `node_name` is the node
 * that it would get now. The times are estimates: of the copy, and of the downtime, without and
 * with `at_once`. `at_source` lists all changes to the source, by the start or by a rollback; a
 * copy only reads. `networks` maps source networks to cluster networks. A `template` is skipped
 * when all VMs of a source are copied. `path` is its place in vSphere's inventory.
 */
export interface ImportPlanView {
  action: string;
  key: string;
  old_name: string;
  name: string;
  tenant: string;
  kind: string;
  power: OldPower;
  import_id: string | null;
  verdict: ImportVerdict;
  template: boolean;
  path: string;
  networks: Record<string, string>;
  parts: PartView[];
  losses: Loss[];
  faults: FieldError[];
  spec: VmSpec | null;
  size_gib: number;
  copy_bytes: number;
  free_bytes: number | null;
  node_name: string | null;
  copy_s: number;
  down_s: number;
  down_at_once_s: number;
  at_source: string[];
  notes: string[];
}

export interface ImportSourceList {
  items: ImportSourceView[];
  next_cursor: string | null;
  revision: string;
}

/** Changes to an import source. In `networks`, null removes a mapping. */
export interface ImportSourcePatchInput {
  host_key?: string | null;
  password?: string | null;
  networks?: Record<string, string | null>;
  pool?: string | null;
}

/**
 * `authorized_line` must be in `authorized_keys` of the user in `url`, until the last import has
 * ended. `imports` is the number of imports. For a `cloud`, the `kind` is `unknown`.
 */
export interface ImportSourceView {
  id: string;
  name: string;
  created_at: string;
  url: string;
  kind: SourceKind;
  target: string;
  target_name: string;
  host_key: string;
  fingerprint: string;
  authorized_line: string;
  networks: Record<string, string>;
  pool: string;
  imports: number;
  cloud: string | null;
}

/**
 * `at_once`: the guest starts from the vault, and its disks are copied while it runs.
 * `confirm_off`: confirms that the source VM is off, if NovaCron cannot check. The source VM has
 * `shutdown_timeout_s` to shut down, and is never forced off. The new VM gets `labels`.
 * `no_rollback`: accepts that the source may be unable to start its VM again.
 */
export interface ImportStartInput {
  at_once?: boolean;
  confirm_off?: boolean;
  shutdown_timeout_s?: number;
  labels?: Record<string, string>;
  no_rollback?: boolean;
}

/**
 * `losses`: the VM can be imported, but loses some features. `undecided`: it needs a network
 * mapping or a flavor first. `imported`: it was already imported.
 */
export type ImportVerdict = "imported" | "losses" | "ready" | "refused" | "undecided";

/**
 * An import. `vm` is the imported VM, and `copy` the newest copy. `operation` is in progress,
 * with `progress`; `failure` is why the last one failed. `advice` says what to do next.
 * `old_runs_since`: the source VM was started, although the imported VM is the active one.
 * `old_seen_off_at`: when the source VM was last seen off, as recorded every 10 minutes. Since
 * `unwatched_since`, its state is unknown.
 */
export interface ImportView {
  id: string;
  name: string;
  created_at: string;
  source: string;
  source_name: string;
  key: string;
  old_name: string;
  for_tenant: string;
  tenant_name: string;
  phase: ImportPhase;
  vm: string | null;
  size_gib: number;
  copy: CopyView | null;
  operation: string | null;
  progress: Progress | null;
  failure: string | null;
  advice: string;
  old_runs_since: string | null;
  old_seen_off_at: string | null;
  unwatched_since: string | null;
  unwatched_why: string | null;
}

/**
 * `cells` are all that the caller may see. `revision` changes when their rows or their
 * reachability do: poll it, and list again when it differs.
 */
export interface IndexView {
  revision: string;
  cells: CellPartView[];
}

export interface InsertCdOrderInput {
  image: string;
}

/** The provider's state of an instance. GONE: it was terminated, or does not exist. */
export type InstanceState = "error" | "gone" | "pending" | "running" | "stopped" | "stopping" | "terminating" | "unknown";

/**
 * The resources of a node. `virtualization` is `kvm` only if a guest has booted under it; `kvm`
 * has the reason, and is None from agents before 0.5. `cpus` and `memory_mib` are available to
 * VMs (the configuration may override the machine), `spare_…` are what the machine has beyond
 * that. `memory_mib` leaves out `hugepages`. `networks` are those that the node's configuration
 * names, `bridges` all that it has. `foreign_loads` are the parts that foreign domains take, by
 * name. `subnets` are used on the node by anything other than NovaCron's networks. `metrics` is
 * where Prometheus reaches the agent's metrics, as `address:port`; empty if only the node itself
 * does. `pool_faults` explain why pools cannot be used now: `pools` then lacks them, or has them
 * without free space. `releases`: its agent can release VMs that NovaCron has created, and
 * `merges`: it can merge other tools' overlay files. `ovn` is set if it can carry overlay
 * networks. `tpm`: it has swtpm. `secure_boot`: it has UEFI firmware with Secure Boot.
 * `addresses` are the machine's own IPv4 addresses, which routers close to tenants.
 * `filters_bridges`: security groups work on its bridges. `manages_pools`: its agent accepts
 * pools from the control plane, with directories below `pool_roots`; shared directories only
 * with `disk_leases`. `configured_pools` has the directory of each pool in its own
 * configuration, usable or not. `stalled_pools` are those in which guests wait for their I/O,
 * each `unresponsive` or `full`. `limits_cpu` and `limits_nics`: it can enforce these limits of
 * VMs. `ksm`: KSM runs, or has merged pages. `copies_directly`: it has `novacron-files.socket`.
 * `machine_type` is that of new guests. `has_watchdog`: `novacron-watchdog` is installed.
 * `needs_reboot`: an update of its packages asks for a reboot. `ipv6_addresses` are the
 * machine's own, except link-local and temporary ones. `unread_logs`: the last ended guests
 * whose logs could not be read, and why.
 */
export interface Inventory {
  cpus: number;
  memory_mib: number;
  cpu: CpuFacts;
  numa: NumaCell[];
  pools: PoolFacts[];
  networks: string[];
  bridges: BridgeFacts[];
  artefacts: string[];
  machine_types: string[];
  firmwares: Firmware[];
  virtualization: string;
  kvm: KvmFinding | null;
  versions: VersionFacts;
  migration: MigrationFacts | null;
  foreign_loads: ForeignLoad[];
  subnets: UsedSubnet[];
  spare_cpus: number;
  spare_memory_mib: number;
  devices: DeviceFacts[];
  hugepages: HugePageFacts[];
  metrics: string;
  pool_faults: Record<string, string>;
  releases: boolean;
  merges: boolean;
  ovn: OvnFacts | null;
  tpm: boolean;
  secure_boot: boolean;
  addresses: string[];
  filters_bridges: boolean;
  manages_pools: boolean;
  pool_roots: string[];
  configured_pools: Record<string, string>;
  disk_leases: boolean;
  stalled_pools: Record<string, string>;
  limits_cpu: boolean;
  limits_nics: boolean;
  ksm: boolean;
  copies_directly: boolean;
  has_watchdog: boolean;
  machine_type: string;
  needs_reboot: boolean;
  ipv6_addresses: string[];
  unread_logs: string;
}

/** Limits of a disk's I/O, reads and writes together; 0 for no limit. */
export interface IoLimits {
  iops: number;
  mib_per_s: number;
}

/** Limits of a disk's I/O, reads and writes together; 0 for no limit. */
export interface IoLimitsInput {
  iops?: number;
  mib_per_s?: number;
}

/**
 * New certificates, and the CA certificates to trust with them; all PEM. `ca` signs those of
 * replicas, `peers_ca` those of other nodes' agents, `qemu_ca` those of their QEMUs.
 */
export interface Issued {
  type: "issued";
  certificate: string;
  qemu_certificate: string;
  ca: string;
  peers_ca: string;
  qemu_ca: string;
  expires_at: string;
}

/** `fingerprint` is SHA-256. `chain_length` includes the certificate itself. */
export interface IssuedCertificateView {
  names: string[];
  issuer: string;
  fingerprint: string;
  chain_length: number;
  not_before: string;
  not_after: string;
}

/**
 * A vault's certificate, and the CA certificates that it trusts; all PEM. `ca` signs those of
 * replicas, `peers_ca` those of nodes' agents.
 */
export interface IssuedToVault {
  certificate: string;
  ca: string;
  peers_ca: string;
  expires_at: string;
}

/** `unmatched` are the tenants that the cell would share, and that the hub does not have. */
export interface JoinPlan {
  name: string;
  hub_name: string;
  cell_id: string;
  release: string;
  endpoints: string[];
  at_most: Cap;
  clashes: NameClash[];
  unmatched: string[];
}

/** `cell` is the id of the cell's record at the hub, and `public` the hub's key in hex. */
export interface JoinRequestInput {
  secret: string;
  cell: string;
  name: string;
  labels?: Record<string, string>;
  hub_cell_id: string;
  hub_name: string;
  public: string;
}

export interface JoinResult {
  release: string;
}

export interface JoinTokenList {
  items: JoinTokenView[];
  next_cursor: string | null;
  revision: string;
}

/**
 * `nodes` are those that may use the token, any if empty; one with a `vault` is for the vault of
 * this name, and not for nodes. `used_by` is the machine that used it.
 */
export interface JoinTokenView {
  id: string;
  nodes: string[];
  vault: string | null;
  needs_approval: boolean;
  created_at: string;
  created_by: string;
  expires_at: string;
  used_by: string;
}

/**
 * How a backup compares with the earlier ones of its VM. `reason` is why it is not judged. An
 * unusual backup `holds` the last ones before it: they are not deleted before `until`, unless it
 * is `accepted`.
 */
export interface Judgement {
  verdict: Verdict;
  reason: string;
  usual_read_bytes: number;
  usual_kept_bytes: number;
  holds: string[];
  until: string | null;
  accepted: boolean;
}

/** A plan's retention: the number of latest, daily, weekly and monthly backups to keep. */
export interface Keep {
  last: number;
  daily: number;
  weekly: number;
  monthly: number;
}

/** A plan's retention: the number of latest, daily, weekly and monthly backups to keep. */
export interface KeepInput {
  last?: number;
  daily?: number;
  weekly?: number;
  monthly?: number;
}

/** Omitted or null fields are unchanged. */
export interface KeepPatchInput {
  last?: number | null;
  daily?: number | null;
  weekly?: number | null;
  monthly?: number | null;
}

/**
 * The secret that stays active beside a new one: the PRESENT one for a day, the EARLIER one of
 * the last rotation for the rest of its day, or NONE.
 */
export type KeptSecretInput = "earlier" | "none" | "present";

/**
 * `kms` is the URL of a transit key in Vault or OpenBao, which then wraps the tenant's key. It
 * needs a `token`. `kms_ca` is the CA of its certificate, as PEM. A field that is left out keeps
 * its value, and the key is wrapped again with the transit key's latest version.
 */
export interface KeyRequestInput {
  kms?: string | null;
  kms_ca?: string | null;
  token?: string | null;
}

/**
 * `reason` is why its `state` is not `ok`, which it has been `since` then. `holds_starts`: the
 * leader does not have the key, so the tenant's encrypted VMs cannot start.
 */
export interface KeyServerView {
  url: string;
  ca: string;
  state: ServerState;
  reason: string;
  since: string | null;
  holds_starts: boolean;
}

/**
 * The memory that kernel samepage merging saves on a node; placement does not count on it.
 * `still_mergeable` are running VMs whose pages can be merged although their tenant does not
 * share memory. `unchecked` ones of such tenants do not respond.
 */
export interface KsmView {
  running: boolean;
  saved_mib: number;
  still_mergeable: KsmVmView[];
  unchecked: KsmVmView[];
}

export interface KsmVmView {
  id: string;
  name: string;
  tenant_name: string;
}

/** The reason why a node's guests run under KVM, or do not. */
export type KvmCause = "hangs" | "no_extensions" | "not_loaded" | "not_nested" | "not_offered" | "refused" | "set" | "unknown" | "works";

/** The virtualization of a node's guests; `detail` describes the attempt to use KVM. */
export interface KvmFinding {
  virtualization: string;
  cause: KvmCause;
  detail: string;
}

/** How a rule compares a node's label with its values. */
export type LabelOperator = "exists" | "greater" | "in" | "less" | "missing" | "not-in" | "unknown";

/** How a rule compares a node's label with its values. */
export type LabelOperatorInput = "exists" | "greater" | "in" | "less" | "missing" | "not-in";

/**
 * A VM with missing backups in the targets `target_names`; `detail` says why, if that is known.
 * `failing`: the last attempts have failed, or no backup is possible; the VM is not overdue yet.
 * `no_backup_yet`: the VM or its plan is new, and its first good backup is pending. `no_plan`:
 * no plan covers the VM, and it has no good backup. `last_at` is when its newest good backup was
 * made, in the target with the oldest one; null if a target has none.
 */
export interface LackingVm {
  lack: BackupLack;
  vm: string;
  vm_name: string;
  tenant: string;
  target_names: string[];
  last_at: string | null;
  detail: string;
}

export interface LargestVmView {
  vcpus: number;
  memory_mib: number;
  node: string;
  node_name: string;
}

/**
 * `vms` maps each VM's id to the time of its newest backup in any target, or to null. Backups
 * that are incomplete or failed verification do not count.
 */
export interface LastBackups {
  vms: Record<string, string | null>;
}

/** `since` is null if the leader has an older release, which does not report it. */
export interface LeaderView {
  replica: string;
  url: string;
  term: string;
  since: string | null;
}

/** `ends`: the terminal has no command running, and leaves the run to another one. */
export interface LeaseRenewalInput {
  terminal: string;
  ends?: boolean;
}

export interface LedgerPatchInput {
  keep_days?: number | null;
}

/** Limits for nodes that have all of `node_labels`; null uses the cluster's value. */
export interface LimitGroup {
  node_labels: Record<string, string>;
  cpu_overcommit: number | null;
  memory_overcommit: number | null;
  memory_reserve_mib: number | null;
}

/** Limits for nodes that have all of `node_labels`; null uses the cluster's value. */
export interface LimitGroupInput {
  node_labels: Record<string, string>;
  cpu_overcommit?: number | null;
  memory_overcommit?: number | null;
  memory_reserve_mib?: number | null;
}

/** Limits for reads and writes together. 0 removes a limit; an omitted limit is unchanged. */
export interface LimitOrderInput {
  iops?: number | null;
  mib_per_s?: number | null;
}

/**
 * One setting: `name` is its path in a patch, and `reason` describes it. `choices`: the allowed
 * values of an enumeration. `is_list`: a patch sets it as a list of strings, which `value` and
 * `default` join with commas.
 */
export interface LimitView {
  name: string;
  value: number | string;
  default: number | string;
  reason: string;
  choices: string[];
  is_list: boolean;
}

/** `row`: object summaries, for tables. */
export type ListViewInput = "full" | "row";

export interface LoadBalancerList {
  items: LoadBalancerView[];
  next_cursor: string | null;
  revision: string;
}

/** `selector` and `vm_group` replace each other. */
export interface LoadBalancerPatchInput {
  selector?: Record<string, string>;
  vm_group?: string;
  target_port?: number;
  check_s?: number;
}

/**
 * `backends` are the first 128 selected VMs behind the router, those in use first. `vm_group` is
 * the name of the group that has them; `selector` is empty then.
 */
export interface LoadBalancerView {
  id: string;
  name: string;
  tenant: string;
  created_at: string;
  updated_at: string;
  floating_ip: string;
  router: string;
  protocol: string;
  port: number;
  target_port: number;
  selector: Record<string, string>;
  vm_group: string | null;
  check_s: number;
  backends: BackendView[];
  warnings: string[];
}

/** `node`: the id or name of the node that has the VM's guest, or else its newest data. */
export interface LocateOrderInput {
  node: string;
}

/** The form of OpenID Connect's back-channel logout. */
export interface LogOutTokenInput {
  logout_token: string;
}

/** A single-use link that logs a browser in as the requester. */
export interface LoginLinkView {
  url: string;
  expires_at: string;
}

export interface LoginOption {
  name: string;
  kind: ProviderKind;
}

/** The providers at which users log in. */
export interface LoginOptions {
  providers: LoginOption[];
}

/** A user's identity at a provider; an SSO login without a role reports the `subject`. */
export interface LoginOrderInput {
  provider: string;
  subject: string;
}

/** Something that is not imported, and what that means for the guest. */
export interface Loss {
  what: string;
  means: string;
}

/**
 * How many more VMs fit after a failure, once the failed nodes' VMs have restarted. This is the
 * worst case of its kind: `nodes` names the first of `node_count` failed nodes, and `label` is
 * what they have in common. `without_place` counts their VMs that do not fit.
 */
export interface LossFitView {
  kind: LossKind;
  count: number;
  at_least: boolean;
  nodes: string[];
  node_count: number;
  label: string;
  without_place: number;
}

/** The nodes assumed to fail: any one, all with the same label, or the fullest ones. */
export type LossKind = "fullest" | "label" | "node";

/** Ordered from worst to best, as in the response. */
export type LossOutcome = "from_standby" | "keeps_running" | "restarts" | "stays_down" | "stopped";

/**
 * The effects if `nodes` failed at `at`. `vms` and `routers` are those of the request's tenant,
 * the worst first; `vms` has at most 5,000. `outcomes` counts the VMs of all tenants, and
 * `router_count` their routers. `etcd` needs a majority of its members, and one of the
 * `replicas` is enough.
 */
export interface LossPreview {
  at: string;
  nodes: FailedNodeView[];
  outcomes: Record<string, number>;
  vms: LossVmView[];
  routers: LossRouterView[];
  router_count: number;
  needs_person: boolean;
  fencing: FencingView[];
  etcd: SurvivalView;
  replicas: SurvivalView;
}

/** A router whose active gateway fails; without a `target`, it has no gateway left. */
export interface LossRouterView {
  router: string;
  name: string;
  tenant: string;
  target: string | null;
  target_name: string | null;
  detail: string;
}

/**
 * Contents that only a lost node has: a disk of a VM, a volume, or files that it should delete.
 * `name` is that of the volume, or of the VM and its disk.
 */
export interface LossView {
  kind: string;
  name: string;
  pool: string;
  size_gib: number;
}

/**
 * A VM of a failed node, or one that migrates to or from such a node. `target` is the node on
 * which it starts. With `from_standby`, its copy lacks the last `missing_s` seconds, and is used
 * only if `node` is proven off by `copy_usable_until`. Nodes that fail together are proven off
 * one after the other. Depending on their order, the VM may start on one of `other_targets`
 * (names) instead, or it `may_stay_down`. `detail` says all that; it continues a sentence whose
 * subject is the VM.
 */
export interface LossVmView {
  vm: string;
  name: string;
  tenant: string;
  node: string;
  node_name: string;
  outcome: LossOutcome;
  target: string | null;
  target_name: string | null;
  missing_s: number | null;
  copy_usable_until: string | null;
  other_targets: string[];
  may_stay_down: boolean;
  detail: string;
}

/**
 * The UUID in a machine's firmware (SMBIOS), and the permanent MAC addresses of its NICs. Each
 * is empty if the machine has none, only a placeholder, or if it could not be read.
 */
export interface MachineIdentity {
  firmware_uuid: string;
  macs: string[];
}

/** The CPUs and memory of a node before overcommit and reserve. */
export interface MachineSize {
  cpus: number;
  memory_mib: number;
}

/** What a run would do now; `nodes` are in their order. */
export interface MaintenancePlanView {
  nodes: NodeTurnView[];
  skipped: RunNode[];
  migrations: number;
  copy_gib: number;
  revision: string;
  notes: string[];
}

export interface MaintenanceRunList {
  items: MaintenanceRunView[];
  next_cursor: string | null;
  revision: string;
}

/**
 * A rolling update; `nodes` are in their order. `reason` says why it has stopped or was
 * cancelled. `is_active`: nodes may still begin, or one has not been returned. `is_attached`: a
 * terminal has the lease for its commands. `advice` is what to do next, if anything.
 */
export interface MaintenanceRunView {
  id: string;
  name: string;
  created_at: string;
  updated_at: string;
  by: string;
  state: RunState;
  reason: string;
  is_active: boolean;
  is_attached: boolean;
  options: RunOptions;
  nodes: RunNodeView[];
  advice: string;
}

/**
 * The caller. `kind` is user, service-account or token; a token of `novacron init` has no `id`.
 * `permissions` are those in `tenant`. `provider` is the name of the identity provider at which
 * this session began. With a `plan_only` API key, permissions to write count only for dry runs.
 * `is_hub` and `is_member` are this cluster's part in a federation, and `cell_name` its name
 * there. `sees_several_tenants`: the caller can choose among tenants. `schema_level` is the
 * cluster's; it rises when an upgrade is finalized.
 */
export interface MeView {
  id: string | null;
  name: string;
  kind: string;
  tenant: string | null;
  tenant_name: string | null;
  tenants: TenantRole[];
  cluster_role: string | null;
  permissions: string[];
  expires_at: string | null;
  second_factor: boolean;
  has_password: boolean;
  provider: string | null;
  logins: ProviderLoginView[];
  plan_only: boolean;
  is_hub: boolean;
  is_member: boolean;
  cell_name: string;
  sees_several_tenants: boolean;
  schema_level: number;
}

export interface MemberAddress {
  vm: string;
  vm_name: string;
  address: string;
}

/** The members that should get new connections, oldest first. */
export interface MemberAddresses {
  items: MemberAddress[];
}

/**
 * STARTING: it has never been ready. UNKNOWN: it was, and has no check result now. STOPPED:
 * somebody has stopped, paused or disconnected it, or is restoring its disks. UNREACHABLE: its
 * node does not report, so it may still serve. LEAVING: it is being removed.
 */
export type MemberState = "failing" | "leaving" | "ready" | "starting" | "stopped" | "unknown" | "unreachable";

/**
 * An etcd member. `raft_term` and `revision` show its progress, to compare with the other
 * members. `db_in_use_bytes` excludes space that compaction has freed; defragmentation returns
 * it to the disk. `problem` describes the member's error, if it has one.
 */
export interface MemberView {
  id: string;
  endpoint: string;
  reachable: boolean;
  version: string;
  is_leader: boolean;
  raft_term: number;
  revision: number;
  db_size_bytes: number;
  db_in_use_bytes: number;
  alarms: string[];
  problem: string;
}

export interface MembershipPatchInput {
  at_most: CapInput;
}

/**
 * This cluster as a member. `digest` identifies the directory that it has. `withheld` has, by
 * the hub's account ids, the accepted roles where the hub grants more. `ca` has this cluster's
 * CA certificates (PEM). `ca_pending`: it has a new CA, and the hub has not confirmed that it
 * trusts both.
 */
export interface MembershipView {
  name: string;
  hub_name: string;
  hub_cell_id: string;
  labels: Record<string, string>;
  at_most: Cap;
  created_at: string;
  leaving: boolean;
  release: string;
  digest: string;
  withheld: Record<string, Record<string, Role>>;
  ca: string;
  ca_pending: boolean;
}

/**
 * The `files` that no snapshot needs are yet to be merged, one at a time. `disk` has the one
 * that the VM's node is merging under the running guest; empty if none is, or it is unknown.
 */
export interface MergeView {
  files: number;
  disk: string;
  bytes_done: number;
  bytes_total: number;
}

/**
 * `destination`: a node's id or name; by default the best node is chosen. `with_group`: VMs that
 * must run together with this one move, too, as far as that is needed. Their migrations have the
 * returned operation as their parent. Only for a stopped VM: `mib_per_s` limits the copy of its
 * disks, 0 for no limit; `compress` compresses them on the network. Only under KVM:
 * `auto_converge` lets QEMU throttle a busy guest; `max_downtime_ms` replaces the VM's limit for
 * this migration.
 */
export interface MigrateOrderInput {
  destination?: string | null;
  with_group?: boolean;
  mib_per_s?: number;
  compress?: boolean;
  auto_converge?: boolean;
  max_downtime_ms?: number | null;
}

/**
 * The addresses for migrations to a node: `address` for memory, `relay` for libvirt's messages.
 * `tls`: its QEMU has the certificates that encrypt migrations. `over_images`: its agent can use
 * its copies of images as backing files for incoming VMs. `network_address` and `network_relay`
 * are in the migration network; empty if the node has none.
 */
export interface MigrationFacts {
  address: string;
  relay: string;
  tls: boolean;
  over_images: boolean;
  network_address: string;
  network_relay: string;
}

/**
 * Duration, downtime and size of a migration, as QEMU and libvirt measure them.
 * `throttle_percent`: the largest share of its CPU time that auto-converge took from the guest.
 */
export interface MigrationFigures {
  total_ms: number;
  downtime_ms: number;
  transferred_bytes: number;
  throttle_percent: number;
}

/**
 * The request and the decisions of a migration; nodes are ids. `companions` are VMs that must
 * run together with this one and are moved in the same request: until they follow, they may be
 * apart. `stopped`: the files of a stopped VM are copied. `rebalances`: the balancer has asked
 * for it. `awaited` is set while it waits in the queue: the nodes that can take the VM, when all
 * of them are busy; empty when it waits for something other than a slot. `auto_converge` and
 * `max_downtime_ms` are as requested; an emulated guest gets neither.
 */
export interface MigrationJournal {
  type: "migration";
  source: string;
  requested: string | null;
  destination: string | null;
  generation: number;
  figures: MigrationFigures | null;
  companions: string[];
  stopped: StoppedMove | null;
  rebalances: boolean;
  awaited: string[] | null;
  auto_converge: boolean;
  max_downtime_ms: number;
}

export interface MigrationList {
  items: MigrationView[];
  next_cursor: string | null;
  revision: string;
}

export interface MigrationPatch {
  policy: MigrationPolicy | null;
  strict: boolean | null;
  max_downtime_ms: number | null;
  rebalance: boolean | null;
}

export interface MigrationPatchInput {
  policy?: MigrationPolicyInput | null;
  strict?: boolean | null;
  max_downtime_ms?: number | null;
  rebalance?: boolean | null;
}

export type MigrationPolicy = "never-disrupt" | "unknown";

export type MigrationPolicyInput = "never-disrupt";

export interface MigrationSlotsPatchInput {
  cluster?: number | null;
  out_of_node?: number | null;
  into_node?: number | null;
  connections?: number | null;
}

/**
 * Settings for migrations of the VM. `strict`: its guest is resumed on the new node only once
 * the old one is proven stopped, which costs more than a second of downtime. `max_downtime_ms`:
 * QEMU switches over only when it expects to need no longer. `rebalance`: the balancer may move
 * it.
 */
export interface MigrationSpec {
  policy: MigrationPolicy;
  strict: boolean;
  max_downtime_ms: number;
  rebalance: boolean;
}

/**
 * A migration; nodes are given by id, and by name if it is known. `id` is that of the operation;
 * `figures` is null until the guest has moved. `waits_for` says why it has not begun yet; it is
 * empty unless the migration waits in the queue.
 */
export interface MigrationView {
  id: string;
  vm: string;
  vm_name: string | null;
  tenant: string;
  source: string;
  source_name: string | null;
  destination: string | null;
  destination_name: string | null;
  generation: number;
  state: OperationState;
  phase: string;
  waits_for: string;
  steps: OperationStep[];
  progress: Progress | null;
  figures: MigrationFigures | null;
  error: Problem | null;
  by: string;
  parent: string | null;
  created_at: string;
  updated_at: string;
}

/** What a new violation causes besides its line in the report: nothing, a warning, a refusal. */
export type Mode = "audit" | "deny" | "unknown" | "warn";

/** What a new violation causes besides its line in the report: nothing, a warning, a refusal. */
export type ModeInput = "audit" | "deny" | "warn";

/**
 * What a VM costs in the whole of this `month`, if it is always `running` or `stopped`.
 * `unpriced` names its resources that have no price. Volumes are billed separately.
 */
export interface MonthPriceView {
  month: string;
  price_list: string;
  currency: string;
  running: string;
  stopped: string;
  unpriced: string[];
}

/** A decimal `amount` by this month's price list; negative if it costs more. */
export interface MonthlySaving {
  amount: string;
  currency: string;
}

/** A disk or volume of the VM, by its name there, and where the program sees it. */
export interface Mount {
  disk: string;
  path: string;
}

/** A disk or volume of the VM, by its name there, and where the program sees it. */
export interface MountInput {
  disk: string;
  path: string;
}

export type MovePurpose = "even" | "relief" | "repair" | "room" | "unknown";

export type MoveState = "done" | "dropped" | "failed" | "moving" | "unknown" | "waiting";

/** A move with the names of its nodes; a node that was removed has its id as its name. */
export interface MoveView {
  vm: string;
  name: string;
  source: string;
  destination: string;
  purpose: MovePurpose;
  gain: number;
  copy_gib: number;
  reason: string;
  state: MoveState;
  operation: string;
  outcome: string;
  source_name: string;
  destination_name: string;
}

/**
 * A file of a stopped VM. Its backing file is `below`, in the same pool, or the node's copy of
 * `image`; it has none where neither is set.
 */
export interface MovedFile {
  pool: string;
  name: string;
  below: string | null;
  image: string | null;
}

/** The VM is held, because it moves or has moved to `cloud`, as the VM with the id `vm`. */
export interface MovedView {
  cloud: string;
  vm: string | null;
}

/**
 * A user or tenant of the hub whose name the cell has too; `becomes` is its name there.
 * `shared`: the cell has declared its tenant the same as the hub's.
 */
export interface NameClash {
  kind: string;
  name: string;
  becomes: string;
  shared: boolean;
}

export interface NetworkList {
  items: NetworkView[];
  next_cursor: string | null;
  revision: string;
}

/**
 * `router`: the router of an overlay network; null detaches it. `dns`: the servers for new NICs,
 * and for guests that use DHCP in an overlay network. `closed` replaces the closed subnets of an
 * outside network. `drop_tags`: new NICs of a network that `passes_all_tags` can no longer send
 * VLAN tags, nor can existing ones of tenants other than `default`, of up to 50 VMs for each
 * request; this cannot be undone.
 */
export interface NetworkPatchInput {
  router?: string | null;
  dns?: string[];
  closed?: string[];
  drop_tags?: boolean;
}

/**
 * `vms` counts the VMs with a NIC in the network; `nodes` are the names of the nodes that have
 * it. Only an `overlay` network has a `tenant`, an `mtu` and a `router`, and only an outside
 * network an `uplink` and `closed` subnets. `reaches` names the other networks in the VLANs of a
 * `trunk`, for callers with cluster-wide access. `passes_all_tags`: new NICs can send into the
 * other VLANs of the bridge, as in unguarded networks from before 0.8. In the dry run of a
 * deletion, `notes` name the deleted VMs that it affects.
 */
export interface NetworkView {
  id: string;
  name: string;
  created_at: string;
  updated_at: string;
  bridge: string;
  vlan: number | null;
  nat: boolean;
  subnet: string | null;
  gateway: string | null;
  dns: string[];
  first: string | null;
  last: string | null;
  guarded: boolean;
  dhcp6: boolean;
  overlay: boolean;
  tenant: string;
  mtu: number | null;
  vms: number;
  nodes: string[];
  uplink: string | null;
  router: string | null;
  closed: string[];
  trunk: string | null;
  reaches: string[];
  passes_all_tags: boolean;
  notes: string[];
}

/**
 * `expression`, in CEL, must be true of every VM, or of those of the tenant `of_tenant`.
 * `message` tells users what to do. `mode`: whether a request that makes a VM violate the rule
 * only shows in the report, gets a warning, or is refused.
 */
export interface NewAdmissionRuleInput {
  name: string;
  expression: string;
  message: string;
  mode?: ModeInput;
  of_tenant?: string | null;
}

/**
 * Alerts that `match`, by default all, are sent to email addresses or to a webhook. `secret`
 * signs the messages to the webhook: `whsec_` and 24 to 64 bytes in base64. One is generated if
 * none is given. With the `form` `chat` (Slack, Mattermost, Rocket.Chat, Google Chat) or
 * `teams`, messages are readable text and are not signed: the URL itself is the secret.
 */
export interface NewAlertRouteInput {
  name: string;
  match?: Record<string, string>;
  mail?: string[];
  webhook?: string | null;
  secret?: string | null;
  form?: "chat" | "standard" | "teams";
}

/**
 * A key of the caller's own account, or of a `service_account`. It is valid in one `tenant`, by
 * default the request's; the key of an account with a cluster-wide role is valid in all tenants.
 * `scopes` are the permissions that it is limited to, `addresses` where it can be used from, and
 * `lifetime_s` how long. Without them it has no such limit. A `plan_only` key can write nothing
 * but dry runs.
 */
export interface NewApiKeyInput {
  name: string;
  tenant?: string | null;
  service_account?: string | null;
  scopes?: string[] | null;
  addresses?: string[];
  lifetime_s?: number | null;
  plan_only?: boolean;
}

/** A new key with its `token`, which is shown only here. */
export interface NewApiKeyView {
  id: string;
  name: string;
  owner: string | null;
  owner_name: string;
  tenant: string | null;
  tenant_name: string | null;
  scopes: string[] | null;
  addresses: string[];
  created_at: string;
  expires_at: string | null;
  used_at: string | null;
  stops_at: string | null;
  plan_only: boolean;
  token: string;
}

/** `target`: by default the target of the VM's plan, or the only target. */
export interface NewBackupInput {
  target?: string | null;
}

/**
 * Backs up matching VMs: those with all of `labels`, in `tenants`, by default any VM. `alarm_h`:
 * an alert fires when a VM has had no good backup for this many hours. `verify_days`: the
 * interval at which each VM's newest backup is verified, 0 for never; `boot`: verification also
 * boots a test VM.
 */
export interface NewBackupPlanInput {
  name: string;
  description?: string;
  labels?: Record<string, string>;
  tenants?: string[];
  targets: string[];
  schedule?: ScheduleInput;
  keep?: KeepInput;
  alarm_h?: number;
  verify_days?: number;
  boot?: boolean;
}

/**
 * An empty location for backups: a directory on the vault, or an `ssh://` URL of a host with
 * borg.
 */
export interface NewBackupTargetInput {
  name: string;
  vault?: string | null;
  url: string;
}

/** `token` is from the cell itself. `hub_name` names this cluster, at its first join. */
export interface NewCellInput {
  name: string;
  token: string;
  labels?: Record<string, string>;
  hub_name?: string | null;
}

/**
 * `same` names the tenants that are the same as the hub's of that name. `endpoints` are the URLs
 * at which the hub reaches this cluster; by default its replicas'.
 */
export interface NewCellTokenInput {
  at_most?: CapInput;
  same?: string[];
  endpoints?: string[] | null;
}

/** `monitors` are HOST, HOST:PORT, [IPV6]:PORT, or values of Ceph's `mon_host`. */
export interface NewCephSourceInput {
  monitors: string[];
  pool: string;
  user?: string;
}

/**
 * `url` is `aws://REGION` or `openstack://HOST/v3`. `key` is the text of the provider's
 * credentials file; the API never returns it. `endpoint` is a URL that replaces the provider's
 * own. While it is `read_only`, nothing is changed there.
 */
export interface NewCloudInput {
  name: string;
  url: string;
  key: string;
  region?: string;
  endpoint?: string;
  read_only?: boolean;
}

/** `kind`: the first serial port, or the screen over the VNC protocol. */
export interface NewConsoleInput {
  kind?: ConsoleChoiceInput;
}

/**
 * A disk to create; its size may come from its source, its volume or the flavor. Without a
 * `source` it begins empty. `volume` is the id of an existing volume to attach.
 */
export interface NewDisk {
  name: string;
  size_gib: number | null;
  pool: string;
  source: DiskSource | null;
  volume: string | null;
  limits: IoLimits;
}

/**
 * A disk to create; its size may come from its source, its volume or the flavor. Without a
 * `source` it begins empty. `volume` is the id of an existing volume to attach.
 */
export interface NewDiskInput {
  name: string;
  size_gib?: number | null;
  pool?: string;
  source?: DiskSourceInput | null;
  volume?: string | null;
  limits?: IoLimitsInput;
}

/**
 * For each event of the kinds `on` for which `condition`, in CEL, is true, the rule takes
 * `action` on the event's node or VM. Until it is enabled, it only logs that. `target` is the
 * backup target; by default that of the VM's plan, or the only one.
 */
export interface NewEventRuleInput {
  name: string;
  on: string[];
  condition?: string;
  action: RuleActionInput;
  target?: string | null;
}

/**
 * Receives the cluster's history from now on. `url` is `syslog://HOST:PORT` or
 * `nats://HOST:PORT`, both with TLS; `syslog+tcp` and `nats+tcp` are unencrypted, for loopback
 * only. A log server gets events and audit records, or `only` one of them; NATS gets events.
 * `kinds` and `objects` filter as in `GET /events`, and `tenants` are names or ids. The other
 * fields are for NATS. The `stream` is by default `novacron-CLUSTER-NAME`. If it is missing, it
 * is created with the limits `max_bytes` (1 GiB) and `max_days` (7).
 */
export interface NewEventSinkInput {
  name: string;
  url: string;
  kinds?: string[];
  objects?: string[];
  tenants?: string[];
  only?: "audit" | "events" | null;
  user?: string | null;
  password?: string | null;
  stream?: string | null;
  max_bytes?: number | null;
  max_days?: number | null;
}

/** The VM, of the request's tenant, may violate the rule until a date. */
export interface NewExemptionInput {
  vm: string;
  until: string;
  reason: string;
}

/** A VM size to create; `root_gib` is the size of a VM's first disk. */
export interface NewFlavorInput {
  name: string;
  vcpus: number;
  memory_mib: number;
  root_gib?: number | null;
  description?: string;
}

/** An `address` of an outside `network`, by default a free one, and the VM to lead to. */
export interface NewFloatingIpInput {
  network: string;
  address?: string | null;
  vm?: string | null;
}

/**
 * An image to create; without `source` or `catalog` it waits for an upload of its content.
 * `catalog` is the name of an entry of the image catalog. With `replace`, the image takes over a
 * name in use once it is ready, and existing VMs keep the old build; upload its content to the
 * operation's target, which is that of an unfinished upload if there is one.
 */
export interface NewImageInput {
  name: string;
  source?: ImageSourceInput | null;
  catalog?: string | null;
  replace?: boolean;
}

/**
 * Copies the VM `vm` of a source, by its name or key there, for the request's tenant. For a VM
 * that was copied before, only changes are copied, and omitted fields are unchanged. `name` is
 * the name of the imported VM. The import keeps `networks` and `pool`, and the source remembers
 * them as defaults for new imports. If `vm` is a bare disk, `disks` names the other bare disks
 * of that VM.
 */
export interface NewImportInput {
  source: string;
  vm: string;
  name?: string | null;
  networks?: Record<string, string | null>;
  pool?: string | null;
  choices?: ChoicesInput;
  disks?: string[] | null;
}

/**
 * `host_key` is the expected SSH host key, or certificate; `actions/probe` reads it. `networks`
 * maps source networks to cluster networks; `pool` is the storage pool for disks. vSphere needs
 * the `password` of the URL's user, which is stored encrypted. A cloud has neither.
 */
export interface NewImportSourceInput {
  url: string;
  target?: string | null;
  name: string;
  host_key?: string;
  password?: string | null;
  networks?: Record<string, string | null>;
  pool?: string;
}

/**
 * A token with which one machine can join. `nodes`: the names or patterns of nodes that may use
 * it; by default any node. `vault`: the token is for the vault of this name instead.
 */
export interface NewJoinTokenInput {
  nodes?: string[];
  vault?: string | null;
  needs_approval?: boolean;
  lifetime_s?: number;
}

/** `token` is the secret for the machine; it is returned only this once. */
export interface NewJoinTokenView {
  id: string;
  nodes: string[];
  vault: string | null;
  needs_approval: boolean;
  created_at: string;
  created_by: string;
  expires_at: string;
  used_by: string;
  token: string;
}

/**
 * `kms` is the URL of a transit key in Vault or OpenBao, which then wraps the tenant's key. It
 * needs a `token`. `kms_ca` is the CA of its certificate, as PEM. The tenant can create no disks
 * until a backup of the control plane has the key, unless `without_backup` is set.
 */
export interface NewKeyInput {
  kms?: string | null;
  kms_ca?: string | null;
  token?: string | null;
  without_backup?: boolean;
}

/**
 * Spreads connections to a `port` of a floating IP over the VMs with all labels of `selector`,
 * or else over the ready members of `vm_group`. `target_port` is the backends' port, by default
 * the same. `router` is needed only if the tenant has several at the floating IP's network.
 */
export interface NewLoadBalancerInput {
  name: string;
  floating_ip: string;
  port: number;
  selector?: Record<string, string> | null;
  vm_group?: string | null;
  protocol?: "tcp" | "udp";
  target_port?: number | null;
  check_s?: number;
  router?: string | null;
}

/**
 * A sign-on that links a provider's login to the caller's account. `password` is the current
 * password, if the account has one. It is removed, unless `keep_password`.
 */
export interface NewLoginInput {
  provider: string;
  browser?: boolean;
  hint?: string | null;
  password?: string | null;
  keep_password?: boolean;
}

/**
 * Updates the `nodes` and those with all `labels`, or `all`; with `needs_reboot` only those of
 * them that ask for a reboot. `has_command` and `has_check`: the client runs an update command,
 * and a check before and after each node. It then sends a secret random id as `terminal`, renews
 * its lease every 10 s, and reports its steps. `reboots`: a command's update is complete only
 * after a new boot. No node begins after `until`. `stop_pinned` shuts down the guests that
 * cannot migrate, and `stop_local` also those whose disks would be copied; they are powered off
 * after `deadline_s`.
 */
export interface NewMaintenanceRunInput {
  nodes?: string[];
  labels?: Record<string, string>;
  all?: boolean;
  needs_reboot?: boolean;
  has_command?: boolean;
  has_check?: boolean;
  terminal?: string | null;
  reboots?: boolean;
  at_once?: number;
  until?: string | null;
  healthy_within_s?: number;
  stop_pinned?: boolean;
  stop_local?: boolean;
  deadline_s?: number;
  auto_converge?: boolean;
  max_downtime_ms?: number | null;
}

/**
 * A network to create. `bridge`: an existing bridge, on every node that has one of this name; by
 * default each node's configuration names the bridge. `nat`: each node creates its own bridge,
 * and translates addresses to the outside. With `subnet`, NovaCron assigns addresses from
 * `first` to `last`, by default all but the gateway. Without it, guests get addresses by DHCP,
 * and with `dhcp6` also by DHCPv6. `guarded`: guests cannot spoof addresses. `trunk`: the VLAN
 * tags that guests send and receive on the bridge, such as `20,30-39`. Such a network is not
 * guarded, has no subnet, and is for the tenant `default` until it is shared. `overlay`: a
 * private network of the tenant across all nodes with OVN. It takes only `subnet` (IPv4; by
 * default a free one), `dns`, `guarded` and `mtu` (by default the largest that fits through the
 * tunnels of all nodes), and a `router`. `uplink`: an outside network, to which only routers
 * attach, behind the nodes' uplink of this name. It needs `subnet` (IPv4), `first` and `last`,
 * and takes `vlan` and `gateway` (by default the subnet's first address). VMs behind its routers
 * cannot connect to the `closed` IPv4 subnets and addresses.
 */
export interface NewNetworkInput {
  name: string;
  bridge?: string | null;
  vlan?: number | null;
  trunk?: string | null;
  nat?: boolean;
  subnet?: string | null;
  gateway?: string | null;
  dns?: string[];
  first?: string | null;
  last?: string | null;
  guarded?: boolean;
  dhcp6?: boolean;
  overlay?: boolean;
  mtu?: number | null;
  uplink?: string | null;
  router?: string | null;
  closed?: string[];
}

export interface NewPasswordInput {
  password: string;
}

/** `token` is from the source. `networks` and `pools` map its names to this cluster's. */
export interface NewPeerInput {
  name: string;
  token: string;
  networks?: Record<string, string>;
  pools?: Record<string, string>;
}

/**
 * The destination `name` may pull the VMs of the `tenants`. `endpoints` are the URLs at which it
 * reaches this cluster; by default its replicas'.
 */
export interface NewPeerTokenInput {
  name: string;
  tenants: string[];
  endpoints?: string[] | null;
}

/**
 * A rule to add: a node can host a VM only if `expression`, in CEL, is true for the pair.
 * `message` tells users why a node was refused.
 */
export interface NewPlacementRuleInput {
  name: string;
  expression: string;
  message: string;
}

/**
 * A `directory` or a `ceph` pool, on the nodes that have all `node_labels`. `key` is the Ceph
 * user's key or keyring. `shared`: all these nodes see the same files, as they always do in
 * Ceph. Disk sizes may add up to `overcommit` times the pool's size, and new disks must leave
 * `keep_free_percent` of it free.
 */
export interface NewPoolInput {
  name: string;
  directory?: string;
  ceph?: NewCephSourceInput | null;
  key?: string;
  shared?: boolean;
  node_labels?: Record<string, string>;
  overcommit?: number;
  keep_free_percent?: number;
  on_node_access_loss?: "fence" | "report";
  access_loss_after_s?: number;
}

/**
 * A device that can power off a node through one of Debian's fence agents. All devices of a
 * `group` are switched together; the next group is tried after a failure. `password` null keeps
 * the stored one, if agent, address, port and user are the same. `has_password` and `says_on`
 * are ignored, so that a device can be sent as it was read.
 */
export interface NewPowerDeviceInput {
  agent: string;
  address: string;
  port?: number | null;
  plug?: string;
  user?: string;
  options?: Record<string, string>;
  group?: number;
  password?: string | null;
  has_password?: boolean;
  says_on?: boolean | null;
}

/**
 * The prices from `first_month` on (UTC). A past month needs `backdate`: the costs of past
 * months then change, and a list that begins in the same month is replaced. Hourly prices apply
 * while a VM runs; monthly prices always apply. A flavor's price replaces those of vCPUs and
 * memory. The tables are keyed by the name of a flavor, device or pool; those of surcharges by a
 * label with its value, as `os=windows`. A list for a `cloud` has the provider's instance types
 * as flavors, its disk types as pools, the snapshot price as `default`, and public addresses.
 * `bills_stopped`: stopped instances cost as much as running ones; by default they do at
 * OpenStack, and not at AWS. Each instance's time is rounded up to `billing_unit_s`: by default
 * an hour at OpenStack, and a minute at AWS.
 */
export interface NewPriceListInput {
  name: string;
  first_month: string;
  currency: string;
  description?: string;
  vcpu_hour?: string | null;
  memory_gib_hour?: string | null;
  flavor_hour?: Record<string, string>;
  device_hour?: Record<string, string>;
  disk_gib_month?: Record<string, string>;
  snapshot_gib_month?: Record<string, string>;
  address_month?: string | null;
  label_hour?: Record<string, string>;
  label_month?: Record<string, string>;
  backdate?: boolean;
  cloud?: string | null;
  bills_stopped?: boolean | null;
  billing_unit_s?: number | null;
}

/**
 * An OpenID Connect `issuer`, or a directory (`ldap`). Without a `client_id` an issuer serves
 * service accounts only. `subject_claim` identifies a user permanently; by default it is `sub`.
 */
export interface NewProviderInput {
  description?: string | null;
  client_secret?: string | null;
  ca?: string | null;
  keys?: string | null;
  groups_claim?: string | null;
  scopes?: string[] | null;
  ldap?: string[] | null;
  base?: string | null;
  person?: string | null;
  name: string;
  issuer?: string | null;
  client_id?: string | null;
  subject_claim?: string | null;
}

/**
 * By default a run fixes rule violations, then balances the load. `rules_only`: it only fixes
 * violations. `for_vm`: it only frees capacity for this VM, by name or id. `copy_disks`: VMs
 * with local disks may move. `use_spare_capacity`: moves may use the capacity that the VMs of a
 * failed node would need.
 */
export interface NewRebalanceInput {
  rules_only?: boolean;
  copy_disks?: boolean;
  for_vm?: string | null;
  use_spare_capacity?: boolean;
}

/**
 * Keeps `keep` copies, one every `every_s`, of each VM of `peer` with all of `labels`. `pause_s`
 * is between the stages of a start. `mib_per_s` limits each transfer; 0 for no limit. `networks`
 * and `pools` map the source's names, in addition to the peer's own maps.
 */
export interface NewRecoveryPlanInput {
  name: string;
  peer: string;
  labels: Record<string, string>;
  every_s?: number;
  keep?: number;
  pause_s?: number;
  mib_per_s?: number;
  networks?: Record<string, string>;
  pools?: Record<string, string>;
}

/** With an `outside` network, VMs get out by SNAT at `address`; by default a free one. */
export interface NewRouterInput {
  name: string;
  outside?: string | null;
  address?: string | null;
}

/**
 * A schedule shuts down and starts the VMs with `labels`. With `snapshot` it takes their
 * snapshots instead. With `vm_group` it keeps at least `peak_min` members during a peak.
 */
export interface NewScheduleInput {
  labels?: Record<string, string>;
  start?: string | null;
  shutdown?: string | null;
  every_s?: number;
  keep?: number;
  peak_from?: string;
  peak_to?: string;
  peak_min?: number;
  days?: WeekdayInput[];
  timezone?: string;
  except_dates?: string[];
  name: string;
  snapshot?: boolean;
  vm_group?: string | null;
}

/** `allow` are the inbound rules, and `allow_out` the outbound ones; replies always pass. */
export interface NewSecurityGroupInput {
  name: string;
  description?: string;
  allow?: string[];
  allow_out?: string[];
}

/**
 * `nodes` and `pools` limit the test; by default it covers every pool of every node. `target`
 * stores the backups; by default the first usable backup target by name.
 */
export interface NewSelftestInput {
  nodes?: string[];
  pools?: string[];
  target?: string | null;
}

export interface NewServiceAccountInput {
  name: string;
  description?: string;
}

/**
 * A login with a user's name and password, and a two-factor `code` if that is enabled. A
 * `browser` gets a cookie; it may also log in with the `token` of `novacron init`, or with the
 * secret of a login `link`, the part of its URL after `#link=`. With a `provider`, name and
 * password are those of this directory. `sign_on` completes what `POST /sign-ons` has begun, and
 * `terminal_code` comes from `POST /terminal-codes`. A script sends a `service_account`, its
 * `tenant` if that is needed, and an `id_token`.
 */
export interface NewSessionInput {
  user?: string | null;
  password?: string | null;
  code?: string | null;
  token?: string | null;
  link?: string | null;
  browser?: boolean;
  provider?: string | null;
  sign_on?: SignOnAnswerInput | null;
  terminal_code?: string | null;
  service_account?: string | null;
  tenant?: string | null;
  id_token?: string | null;
}

/**
 * Starts a sign-on: in a `browser`, or else by the device grant. `hint` is the user's name at
 * the provider, if it is known.
 */
export interface NewSignOnInput {
  provider: string;
  browser?: boolean;
  hint?: string | null;
}

/**
 * Alerts that `match` are not sent for `lifetime_s` from now on. A silence without a name is
 * named after what it matches.
 */
export interface NewSilenceInput {
  match: Record<string, string>;
  lifetime_s: number;
  name?: string | null;
  comment?: string;
}

/**
 * `quiesced`: refuse the snapshot unless the guest's agent can freeze the file systems.
 * `memory`: also save the running guest's memory, in the pool of its first disk; if that is a
 * Ceph pool, in the directory pool `memory_pool`.
 */
export interface NewSnapshotInput {
  name: string;
  quiesced?: boolean;
  memory?: boolean;
  memory_pool?: string | null;
}

/** `public_key`: a line as in `authorized_keys`: type, key, and optionally a comment. */
export interface NewSshKeyInput {
  name: string;
  public_key: string;
}

/**
 * A replication job: another node keeps the last `keep` copies of the disks of `vm`, or of each
 * VM of the tenant with all of `labels`, one every `every_s` seconds. `node` and `pool` are for
 * the copies; by default they are chosen automatically. `mib_per_s` limits each transfer; 0 for
 * no limit. `compress` compresses transfers with zstd, for slow links. `on_node_loss`: whether a
 * VM starts from its newest copy automatically when its node is confirmed off.
 */
export interface NewStandbyInput {
  name: string;
  vm?: string | null;
  labels?: Record<string, string>;
  every_s?: number;
  keep?: number;
  node?: string | null;
  pool?: string | null;
  mib_per_s?: number;
  compress?: boolean;
  on_node_loss?: "restart" | "wait";
}

/** Defaults for new VMs: any part of a VM's description except cloud-init data. */
export interface NewTemplateInput {
  name: string;
  description?: string;
  labels?: Record<string, string>;
  flavor?: string | null;
  spec?: SpecPartsInput;
  os?: "windows" | null;
}

/**
 * A tenant to create; without a `quota` it has no limits. `placement_policy` applies to its VMs
 * without one of their own, instead of the cluster's.
 */
export interface NewTenantInput {
  name: string;
  description?: string;
  quota?: QuotaInput;
  placement_policy?: PlacementPolicyInput | null;
}

/** A user to create; without a `password` or a `login` only API keys work for them. */
export interface NewUserInput {
  name: string;
  description?: string;
  password?: string | null;
  login?: LoginOrderInput | null;
}

/**
 * By default, a group has one member, which is ready when its guest agent answers. A member that
 * was ready and then fails for `times.replace_after_s` is deleted with its disks.
 */
export interface NewVmGroupInput {
  template: string;
  image?: string;
  cloud_init?: CloudInitInput | null;
  count?: number;
  scaling?: ScalingPatchInput | null;
  ready?: string;
  spread?: string | null;
  old_first?: boolean;
  times?: TimesPatchInput;
  name: string;
}

/** A disk that outlives its VM. Its file is created on the node where it is first attached. */
export interface NewVolumeInput {
  name: string;
  size_gib: number;
  pool?: string;
  protected?: boolean;
}

/**
 * Receives the tenant's events from now on; with `cluster`, all events of the cluster. `kinds`
 * and `objects` filter as `kind` and `object` of `GET /events`. `secret` signs the messages:
 * `whsec_` and 24 to 64 bytes in base64. One is generated if none is given; a chat has none.
 */
export interface NewWebhookInput {
  name: string;
  url: string;
  kinds?: string[];
  objects?: string[];
  cluster?: boolean;
  form?: FormInput;
  secret?: string | null;
}

/**
 * The size of a VM from its next start on, and the name of the flavor that it comes from.
 * `postponed`: the VM has started with its old size since, for this reason.
 */
export interface NextSize {
  vcpus: number;
  memory_mib: number;
  flavor: string | null;
  postponed: Postponed | null;
}

/** An omitted value comes from `flavor`, then from the pending size, then from the VM. */
export interface NextSizePatchInput {
  vcpus?: number;
  memory_mib?: number;
  flavor?: string;
}

export interface NicList {
  items: NicView[];
}

export type NicModel = "e1000" | "e1000e" | "unknown" | "virtio-net" | "vmxnet3";

export type NicModelInput = "e1000" | "e1000e" | "virtio-net" | "vmxnet3";

/**
 * Without `groups`, a guarded overlay NIC gets `default`, unless it is `unfiltered`. A request
 * with only `link`, `mbit_per_s` or `virtual_ips` leaves the groups as they are. `virtual_ips`
 * replace the NIC's present ones.
 */
export interface NicPatchInput {
  groups?: string[];
  unfiltered?: boolean;
  link?: "down" | "up";
  mbit_per_s?: number;
  virtual_ips?: string[];
}

/**
 * `address`: one from the network's subnet; without it, one is assigned if the network has a
 * subnet. `mac` is accepted in any usual notation, and normalized. Linux names a NIC after its
 * `slot`: 192 makes it ens192. `groups` are the tenant's security groups that filter its
 * traffic. Without any, a new guarded NIC in an overlay network gets the group `default`, unless
 * it is `unfiltered`. With `link` down, it has no carrier. `mbit_per_s` limits each direction; 0
 * for no limit. `virtual_ips` are further addresses from its network's range that it may use,
 * and that other NICs of the tenant may share.
 */
export interface NicSpec {
  network: string;
  mac: string | null;
  address: string | null;
  slot: number | null;
  groups: string[];
  unfiltered: boolean;
  link: "down" | "up";
  mbit_per_s: number;
  virtual_ips: string[];
}

/**
 * `address`: one from the network's subnet; without it, one is assigned if the network has a
 * subnet. `mac` is accepted in any usual notation, and normalized. Linux names a NIC after its
 * `slot`: 192 makes it ens192. `groups` are the tenant's security groups that filter its
 * traffic. Without any, a new guarded NIC in an overlay network gets the group `default`, unless
 * it is `unfiltered`. With `link` down, it has no carrier. `mbit_per_s` limits each direction; 0
 * for no limit. `virtual_ips` are further addresses from its network's range that it may use,
 * and that other NICs of the tenant may share.
 */
export interface NicSpecInput {
  network: string;
  mac?: string | null;
  address?: string | null;
  slot?: number | null;
  groups?: string[];
  unfiltered?: boolean;
  link?: "down" | "up";
  mbit_per_s?: number;
  virtual_ips?: string[];
}

/**
 * A NIC of a VM. `address` is the assigned one; without one, the guest asks its network.
 * `leaving`: it was removed, and stays with its link down until the guest releases it or stops.
 */
export interface NicStatusView {
  network: string;
  mac: string;
  address: string | null;
  leaving: boolean;
}

/**
 * `address` is the assigned one with its prefix length, such as 10.0.4.17/24. `gateway` is set
 * if the NIC is to have a default route. `dhcp`: the guest can ask for these settings; otherwise
 * it has them from cloud-init, or from its administrator. `allowed` are the inbound rules of its
 * security `groups`; without a group, the NIC is unfiltered and this is null. `floating_ip`
 * leads to the NIC from outside. `leaving`: it was removed, and stays with its `link` down until
 * the guest releases it or stops. It may also use its `virtual_ips`. It has given up its
 * `leaving_ips`, which stay reserved until its node has confirmed that, or the VM has stopped.
 */
export interface NicView {
  network: string;
  overlay: boolean;
  mac: string;
  address: string | null;
  gateway: string | null;
  dhcp: boolean;
  slot: number | null;
  groups: string[];
  allowed: string[] | null;
  floating_ip: string | null;
  link: "down" | "up";
  mbit_per_s: number;
  leaving: boolean;
  virtual_ips: string[];
  leaving_ips: string[];
}

/** The empty body of an action without parameters. */
export interface NoBody {
}

/** Whether an expression is true for a node. An evaluation `error` rejects the node. */
export interface NodeAnswer {
  node: string;
  node_name: string;
  allows: boolean;
  error: string;
}

/**
 * A node's allocated memory and peak CPU usage, as fractions of its capacity. CPU values are
 * null without metrics. `takes_part` is false for an unreachable or cordoned node.
 */
export interface NodeBalance {
  node: string;
  name: string;
  takes_part: boolean;
  memory_before: number;
  memory_after: number;
  cpu_before: number | null;
  cpu_after: number | null;
}

export interface NodeCounts {
  ready: number;
  silent: number;
}

/** A fault in a node's record; `since` is the leader's time of the first report. */
export interface NodeFault {
  kind: NodeFaultKind;
  why: string;
  since: string;
}

/**
 * LIBVIRT_SILENT: libvirt does not respond; guests keep running, but their state is unknown.
 * STARTS_NO_GUESTS: libvirt responds, but refuses to start even the agent's test guest.
 */
export type NodeFaultKind = "libvirt_silent" | "starts_no_guests" | "unknown";

/** `unknown` says what could not be read at all. `as_of` is the time of the SMART data. */
export interface NodeHardwareView {
  node: string;
  node_name: string;
  as_of: string | null;
  unknown: string[];
  parts: HardwarePartView[];
}

export interface NodeList {
  items: NodeView[];
  next_cursor: string | null;
  revision: string;
}

/** The HA policy for a VM whose node is confirmed off: restart on another node, or wait. */
export type NodeLoss = "restart" | "unknown" | "wait";

/** The HA policy for a VM whose node is confirmed off: restart on another node, or wait. */
export type NodeLossInput = "restart" | "wait";

export interface NodeLossPatchInput {
  off_after_s?: number | null;
  left_alone_s?: number | null;
  silent_max?: number | null;
  restarts_at_once?: number | null;
}

/**
 * A node whose failure the cluster could not absorb. `vm_count` of its VMs could not start
 * elsewhere; `vms` has the first of those that the caller sees, the most important and oldest
 * first.
 */
export interface NodeLossView {
  node: string;
  node_name: string;
  vms: StrandedVmView[];
  vm_count: number;
}

/**
 * A node's turn in the maintenance run with the id `run`. `detail` says what its `stage` waits
 * for, or what has failed. `is_evacuated`: no guest runs, and the node is not fenced until it
 * returns.
 */
export interface NodeMaintenanceView {
  run: string;
  stage: UpdateStage;
  since: string;
  detail: string;
  is_evacuated: boolean;
}

/**
 * The time at which a node was confirmed off, the principal who stated it, and the proof.
 * `by_watchdog`: the device is the node's watchdog, whose reset its partners have proven.
 */
export interface NodeOff {
  at: string;
  by: string;
  proof: OffProof;
  by_watchdog: boolean;
}

/** ACTIVE: `Node.maintenance` has the stage. UNVERIFIED: its update is not proven complete. */
export type NodeOutcome = "active" | "not_evacuated" | "pending" | "skipped" | "unknown" | "unverified" | "updated";

/**
 * `vms` counts those in overlay networks that the node has or is getting, running or not.
 * `behind_since`: since when it has not applied changes to these networks.
 */
export interface NodeOvnView {
  vms: number;
  behind_since: string | null;
}

/**
 * A node summary. `vcpus` and `memory_mib` are what all its VMs together can get, after
 * overcommit and reserve; null, like `machine`, before its first report. `off_at`: when it was
 * confirmed off; `not_switched_off` is the reason why an unreachable node is not fenced.
 * `has_power`: power devices can fence it; `power_proven`: a test has shown that.
 * `power_says_on`: they report that the connected node is on; false if one belongs to another
 * machine, null before they have responded. `power_faults` counts the replicas that could not
 * query them at their last check. `faults` keep the node from running guests. `failing_parts`:
 * the hardware for which new VMs avoid it. `watchdog`: the state of its watchdog, if it has one.
 */
export interface NodeRow {
  id: string;
  name: string;
  revision: string;
  created_at: string;
  labels: Record<string, string>;
  state: NodeState;
  state_since: string;
  cordoned: boolean;
  cordon_reason: string;
  hands_off: boolean;
  taints: Taint[];
  address: string;
  left_at: string | null;
  off_at: string | null;
  gone: boolean;
  must_tell: boolean;
  not_switched_off: ReasonView | null;
  has_power: boolean;
  power_proven: boolean;
  power_says_on: boolean | null;
  power_faults: number;
  faults: NodeFault[];
  vcpus: number | null;
  memory_mib: number | null;
  machine: MachineSize | null;
  allocated: Allocated;
  pools: PoolFacts[];
  virtualization: string;
  agent_version: string;
  failing_parts: string[];
  watchdog: WatchdogState | null;
  needs_reboot: boolean;
  maintenance: NodeMaintenanceView | null;
}

export interface NodeRowList {
  items: NodeRow[];
  next_cursor: string | null;
  revision: string;
}

/**
 * A condition on one label of the node. `in` and `not-in` have at least one value, `greater` and
 * `less` one whole number, and the others none. A node without the label meets only `not-in` and
 * `missing`.
 */
export interface NodeRule {
  label: string;
  operator: LabelOperator;
  values: string[];
}

/**
 * A condition on one label of the node. `in` and `not-in` have at least one value, `greater` and
 * `less` one whole number, and the others none. A node without the label meets only `not-in` and
 * `missing`.
 */
export interface NodeRuleInput {
  label: string;
  operator: LabelOperatorInput;
  values?: string[];
}

/** The state of a node's heartbeats; SILENT never means that its guests have stopped. */
export type NodeState = "ready" | "silent" | "unknown";

/** `off` nodes are confirmed off, and not among the `silent` ones. */
export interface NodeStates {
  total: number;
  ready: number;
  silent: number;
  off: number;
  cordoned: number;
}

/**
 * One node of a plan. `migrations` and `copy_gib` also count moves that are not listed. `stops`
 * are shut down meanwhile, and `jobs` are awaited. The replication of `paused` VMs pauses.
 * `routers` have no other gateway, so their traffic is interrupted.
 */
export interface NodeTurnView {
  node: string;
  name: string;
  migrations: number;
  copy_gib: number;
  moves: RunVmView[];
  stops: RunVmView[];
  jobs: RunVmView[];
  paused: RunVmView[];
  routers: string[];
}

/**
 * A node. `must_tell`: after a restore, it gets no new VMs before it has reported its own.
 * `left_at`: its agent was stopped cleanly at that time, as for a reboot, and has not returned.
 * `gone`: an operator has declared it gone. `off`: it is confirmed off, and its VMs may start on
 * other nodes; `not_switched_off` is the reason why an unreachable node is not fenced. `power`
 * is null if no power device can fence it. `unrecorded_vms` are VMs on the node that have no
 * record. `faults` keep a connected node from running guests: it gets no new VMs. `ovn` is null
 * if it does not use overlay networks. `cordoned_by` is who gave the `cordon_reason`; empty for
 * a cordon from before 0.8. `watchdog` is null if the node has never run `novacron-watchdog`.
 * `needs_reboot`: an update of its packages asks for a reboot.
 */
export interface NodeView {
  id: string;
  name: string;
  labels: Record<string, string>;
  created_at: string;
  updated_at: string;
  revision: string;
  cordoned: boolean;
  cordon_reason: string;
  cordoned_by: string;
  hands_off: boolean;
  taints: Taint[];
  failing_parts: string[];
  state: NodeState;
  state_since: string;
  left_at: string | null;
  address: string;
  boot_id: string;
  machine: MachineIdentity | null;
  other_machine: OtherMachine | null;
  inventory: Inventory | null;
  foreign_domains: string[];
  must_tell: boolean;
  gone: boolean;
  off: NodeOff | null;
  power: PowerView | null;
  watchdog: WatchdogView | null;
  not_switched_off: Hold | null;
  unrecorded_vms: string[];
  faults: NodeFault[];
  ovn: NodeOvnView | null;
  allocated: Allocated;
  needs_reboot: boolean;
  maintenance: NodeMaintenanceView | null;
}

export interface NumaCell {
  id: number;
  memory_mib: number;
  cpus: number[];
}

/** A kind of object whose rows an event stream can have. */
export type ObjectKindInput = "admission-rule" | "alert" | "alert-route" | "backup-plan" | "backup-target" | "cell" | "cloud" | "event-rule" | "event-sink" | "flavor" | "floating-ip" | "identity-provider" | "image" | "import" | "import-source" | "load-balancer" | "maintenance-run" | "network" | "node" | "operation" | "peer" | "placement-rule" | "pool" | "price-list" | "recovery-plan" | "router" | "schedule" | "security-group" | "service-account" | "silence" | "ssh-key" | "standby" | "template" | "tenant" | "user" | "vault" | "vm" | "vm-group" | "volume" | "webhook";

/**
 * The power state of a VM's domain, as its agent reports it; CRASHED and FAILED do not run.
 * SHUT_OFF means that the guest powered itself off; STOPPED, that it was stopped from outside or
 * never started; FAILED, that libvirt refused to start it.
 */
export type ObservedPower = "absent" | "crashed" | "failed" | "paused" | "running" | "shut_off" | "stopped" | "unknown";

/** The evidence that a node is off: a person, or a device. */
export type OffProof = "device" | "person" | "unknown";

/**
 * What a join token offers, and the names that are taken in its cell. `needed_labels` are the
 * cell's own labels, if some of its VMs get no node without them.
 */
export interface Offer {
  release: string;
  cell_id: string;
  at_most: Cap;
  same: string[];
  tenants: string[];
  users: string[];
  needed_labels: Record<string, string>;
}

/** The `secret` of a cell's join token. */
export interface OfferRequestInput {
  secret: string;
}

/**
 * `running` covers every state that is not definitely off, such as shutting down. `unknown`: the
 * source cannot be queried, as with files, or the VM has left that host.
 */
export type OldPower = "off" | "paused" | "running" | "unknown";

/** `failed_last_day` is null while the replica cannot read its history. */
export interface OperationCounts {
  open: number;
  failed_last_day: number | null;
}

export interface OperationList {
  items: OperationView[];
  next_cursor: string | null;
  revision: string;
}

export type OperationState = "cancelled" | "cancelling" | "failed" | "pending" | "running" | "succeeded" | "unknown";

export type OperationStateInput = "cancelled" | "cancelling" | "failed" | "pending" | "running" | "succeeded";

/** `no_return`: once this step is done the operation only goes forward, and cannot be cancelled. */
export interface OperationStep {
  name: string;
  state: StepState;
  at: string | null;
  no_return: boolean;
}

/**
 * `target` is the id of the changed object; `by` is the user who requested the operation.
 * `target_name` is the object's name at the start, also after it was deleted or renamed.
 * `details` are those of a migration, drain or fencing; `parent` is the drain that requested a
 * migration. `notes` describe what was left on purpose, such as a file that others need. `trace`
 * is the trace id that all log lines about the operation have. `waits`: the unreachable node
 * that blocks a running operation, one whose libvirt does not respond, a cloud or a peer; empty
 * if none does. `copied`: the bytes of a direct copy between nodes, so far.
 */
export interface OperationView {
  id: string;
  kind: string;
  target: string;
  target_kind: string;
  target_name: string;
  tenant: string;
  state: OperationState;
  phase: string;
  steps: OperationStep[];
  progress: Progress | null;
  error: Problem | null;
  by: string;
  created_at: string;
  updated_at: string;
  deadline_at: string;
  cancellable: boolean;
  parent: string | null;
  notes: string[];
  details: MigrationJournal | DrainJournal | FenceJournal | PowerTestJournal | BackupJournal | RestoreJournal | DiskMoveJournal | VerifyJournal | CloneJournal | StandbyJournal | WayBackJournal | RebalanceJournal | SelftestJournal | null;
  trace: string;
  waits: string;
  copied: CopyFigures | null;
}

/** A file that no record refers to; `node` is empty in a shared pool. */
export interface OrphanedFile {
  name: string;
  node: string;
  used_bytes: number;
}

/**
 * A machine that uses a node's certificate, and is not the one that counts as the node.
 * `running_guests` is the number of VMs that it runs. `identical`: it was up at the same time as
 * the node's machine and has the same hardware identity, as a cloned virtual machine may.
 */
export interface OtherMachine {
  address: string;
  boot_id: string;
  identity: MachineIdentity | null;
  running_guests: number;
  identical: boolean;
  since: string;
  seen_at: string;
}

/**
 * OVN on a node: its `release`, such as 23.03.1, and the `address` of its tunnels. `mtu` is the
 * largest that fits through them; 0 while no device has had the address. `fault` says why the
 * node cannot connect a guest now, without the node's name. `switch_down`: with this fault such
 * a guest cannot start. `conntrack_high`: the kernel's connection tracking table has been over
 * 80 % full, and is still over 70 %. `gateway_service_fault`: what is wrong with
 * `novacron-ovn-gateway` on a node with uplinks, such as "is not running".
 */
export interface OvnFacts {
  release: string;
  address: string;
  mtu: number;
  fault: string;
  switch_down: boolean;
  uplinks: UplinkFacts[];
  conntrack_high: boolean;
  gateway_service_fault: string;
}

/**
 * What the leading `replica` has last recorded about its databases, and their `release`. `since`
 * is when they began or ceased to serve. `why` is the error of FAILED.
 */
export interface OvnService {
  state: OvnState;
  replica: string;
  release: string;
  why: string;
  since: string;
}

/** Whether the leader serves OVN's databases to the nodes. If not, changes wait. */
export type OvnState = "failed" | "not_installed" | "recovering" | "serving" | "starting" | "too_new" | "unknown";

/** `accepted`: an operator has accepted the part's fault, and it has not grown since. */
export type PartHealth = "accepted" | "failing" | "ok" | "unknown" | "worn";

export type PartKind = "array" | "disk" | "memory" | "unknown";

/** A part of a VM, such as a disk, before and after the import. */
export interface PartView {
  part: string;
  was: string;
  becomes: string;
}

export interface PasswordChangeInput {
  current: string;
  new: string;
}

/** The caller's current password, for a change that a stolen session must not make. */
export interface PasswordCheckInput {
  password: string;
}

/** A schedule that would start `min` members before a regular peak; no `days` for daily. */
export interface PeakView {
  start: string;
  end: string;
  min: number;
  days: Weekday[];
  timezone: string;
}

export interface PeerList {
  items: PeerView[];
  next_cursor: string | null;
  revision: string;
}

/**
 * `vm` is the peer's VM, in the tenant that has the same name there. Its guest is shut down once
 * an increment takes less than half of `max_downtime_s`. `mib_per_s` limits the copies; 0 for no
 * limit. `networks` and `pools` map the peer's names to this cluster's, in addition to the
 * peer's own maps.
 */
export interface PeerMigrationOrderInput {
  vm: string;
  max_downtime_s?: number;
  mib_per_s?: number;
  networks?: Record<string, string>;
  pools?: Record<string, string>;
}

/**
 * The peer's VM `vm` would get `spec`, on `node`. `obstacles` are both clusters'. `copy_bytes`
 * estimates the full copy; null if the peer cannot tell. `stays` names what does not migrate.
 * `coded_warnings` are the changes that may need work in the guest.
 */
export interface PeerMigrationPlan {
  kind: string;
  peer: string;
  vm: string;
  vm_name: string;
  node: string | null;
  node_name: string | null;
  spec: VmSpec;
  copy_bytes: number | null;
  obstacles: ReasonView[];
  changes: string[];
  stays: string[];
  coded_warnings: ReasonView[];
  revision: string;
}

/**
 * A VM migrates from or to `peer`, whose cell id is `cluster`; it is `vm` there. In the
 * destination, `stage` is `arriving` or `received`; the other stages are the source's.
 * `operation` is the destination's. `waits_for` is empty once it has `migrated`.
 */
export interface PeerMigrationView {
  stage: TransitStage;
  since: string;
  peer: string;
  cluster: string;
  vm: string;
  operation: string;
  waits_for: string;
}

/** Null removes a mapping. `endpoints` and `tenants` replace all earlier ones. */
export interface PeerPatchInput {
  networks?: Record<string, string | null>;
  pools?: Record<string, string | null>;
  endpoints?: string[] | null;
  tenants?: string[] | null;
}

export interface PeerTokenView {
  token: string;
  expires_at: string;
  endpoints: string[];
}

/**
 * `cell_id` is in every id that the peer makes; empty until it has used its token. `is_source`:
 * this cluster pulls VMs from it, at `endpoints`; `problem` says why those calls fail.
 * `is_destination`: it may pull the VMs of the `tenants`. `ca_pending`: this cluster has a new
 * CA, which that destination has not confirmed. `token_expires_at` is set while a token is
 * unused.
 */
export interface PeerView {
  id: string;
  name: string;
  cell_id: string;
  created_at: string;
  updated_at: string;
  is_source: boolean;
  endpoints: string[];
  networks: Record<string, string>;
  pools: Record<string, string>;
  problem: string;
  failing_since: string | null;
  is_destination: boolean;
  tenants: string[];
  ca_pending: boolean;
  token_expires_at: string | null;
}

/**
 * Something that automation stops or deletes unless it is on hold. `action` is in words. `at` is
 * null if it is due already. `by` is its author, as operations name it. `remedy` says how to
 * prevent it. The VM may have been deleted, and have left backups. `vm` is empty for the control
 * plane's own data.
 */
export interface PendingAction {
  vm: string;
  vm_name: string;
  tenant: string;
  action: string;
  at: string | null;
  by: string;
  remedy: string;
}

/**
 * `target` stores the copies, and its vault connects to `url`. It can be omitted if there is
 * only one target.
 */
export interface PlaceOfSourceInput {
  url: string;
  target?: string | null;
}

export interface PlacementLimitsPatchInput {
  cpu_overcommit?: number | null;
  memory_overcommit?: number | null;
  memory_reserve_mib?: number | null;
  policy?: PlacementPolicyInput | null;
  groups?: LimitGroupInput[] | null;
  spare_nodes?: SpareNodesInput | null;
}

export interface PlacementPatch {
  node_labels: Record<string, string | null> | null;
  node_rules: NodeRule[] | null;
  tolerations: Toleration[] | null;
  affinity: GroupRule[] | null;
  anti_affinity: GroupRule[] | null;
  policy: PlacementPolicy | null;
}

export interface PlacementPatchInput {
  node_labels?: Record<string, string | null> | null;
  node_rules?: NodeRuleInput[] | null;
  tolerations?: TolerationInput[] | null;
  affinity?: GroupRuleInput[] | null;
  anti_affinity?: GroupRuleInput[] | null;
  policy?: PlacementPolicyInput | null;
}

/**
 * How the scheduler chooses among the nodes that can run a VM. SPREAD: the node with the most
 * free capacity. PACK: a node already in use, to use as few as possible. FIT: the one whose free
 * capacity stays useful for most of the other VMs. KEEP_EMPTY: the emptiest of those that run
 * VMs; the others stay empty while these have capacity. LOAD: the currently least busy node.
 */
export type PlacementPolicy = "fit" | "keep-empty" | "load" | "pack" | "spread" | "unknown";

/**
 * How the scheduler chooses among the nodes that can run a VM. SPREAD: the node with the most
 * free capacity. PACK: a node already in use, to use as few as possible. FIT: the one whose free
 * capacity stays useful for most of the other VMs. KEEP_EMPTY: the emptiest of those that run
 * VMs; the others stay empty while these have capacity. LOAD: the currently least busy node.
 */
export type PlacementPolicyInput = "fit" | "keep-empty" | "load" | "pack" | "spread";

/** The result of an expression for a VM on each node, by node name. */
export interface PlacementRuleAnswers {
  vm: string;
  vm_name: string;
  nodes: NodeAnswer[];
}

export interface PlacementRuleList {
  items: PlacementRuleView[];
  next_cursor: string | null;
  revision: string;
}

/** A node can host a VM only if `expression`, in CEL, is true for the pair. */
export interface PlacementRuleView {
  id: string;
  name: string;
  created_at: string;
  expression: string;
  message: string;
}

/**
 * Where the VM may run. `node_labels` are labels that the node must have with exactly these
 * values; `node_rules` are further conditions that must all be met. `tolerations`: nodes with
 * these taints may still host it.
 */
export interface PlacementSpec {
  node_labels: Record<string, string>;
  node_rules: NodeRule[];
  tolerations: Toleration[];
  affinity: GroupRule[];
  anti_affinity: GroupRule[];
  policy: PlacementPolicy | null;
}

/**
 * The node that would be chosen now, and the result for every node, best first. `refusals`
 * counts the nodes that cannot run the VM, by reason. `policy` chose among the others.
 * `at_odds`: the rules that the VM violates on its current node. `fits_after` is only in the
 * explanation of a pending VM, for callers who may see nodes; `clouds` says there where else
 * such a VM could be created, and `price` what it costs on the nodes, for comparison.
 */
export interface PlacementView {
  node: string | null;
  node_name: string | null;
  at_odds: ReasonView[];
  candidates: CandidateView[];
  refusals: Record<string, number>;
  policy: PlacementPolicy;
  revision: string;
  fits_after: RoomMovesView | null;
  clouds: CloudOffer[];
  price: MonthPriceView | null;
}

/**
 * The effects that a write would have (`dry_run=true`); `kind` is that of its operation.
 * `blocked` counts the VMs for which the write is not possible. `losses` are the contents that
 * are lost with a node. `notes` say what else the write changes. `coded_warnings` repeats the
 * notes that are warnings, each with a stable code.
 */
export interface PlanView {
  kind: string;
  vms: PlannedVm[];
  blocked: number;
  revision: string;
  losses: LossView[];
  notes: string[];
  coded_warnings: ReasonView[];
}

/**
 * `size_bytes` will be copied, in about `duration_s`; null if the node does not respond.
 * `outlives_node`: afterwards its disks allow the VM to restart elsewhere if its node is lost.
 */
export interface PlannedDiskMove {
  disk: string;
  source: string;
  pool: string;
  size_bytes: number | null;
  duration_s: number | null;
  outlives_node_before: boolean;
  outlives_node: boolean;
}

/**
 * One move, by ids. `gain` is how much it reduces the imbalance, in the plan's order. `copy_gib`
 * counts memory and disks. `reason` names the violated rule that it fixes. `operation` is the
 * migration, once it has been requested; `outcome` says why the move was dropped or has failed.
 */
export interface PlannedMove {
  vm: string;
  name: string;
  source: string;
  destination: string;
  purpose: MovePurpose;
  gain: number;
  copy_gib: number;
  reason: string;
  state: MoveState;
  operation: string;
  outcome: string;
}

/**
 * The complete VM that would be created from the request, its template and its flavor.
 * `on_node_loss` says what would happen to it, without a standby, if its node were lost; empty
 * in the plans of clones and restores.
 */
export interface PlannedSpec {
  labels: Record<string, string>;
  flavor: string | null;
  spec: VmSpec;
  on_node_loss: string;
}

/**
 * The effect of a planned write on one VM; `reasons` lists what prevents it. `node` is the VM's
 * current node, `target` the planned one. `vm` is null for a VM that does not exist yet, and
 * `made_as` for all others. `notes` say what else the write changes. `missing_s` is how much of
 * the guest's work a start from a copy would lose. `price` is that of a new VM on the cluster's
 * nodes, and null while no price list applies. `clouds` compares the same VM at each cloud.
 * `copy_gib` is the size of the disks that a migration copies. `coded_warnings` repeats the
 * notes that are warnings, each with a stable code. A deleted VM can be undeleted for `keep_s`;
 * 0 if the deletion is final, null for other actions.
 */
export interface PlannedVm {
  vm: string | null;
  vm_name: string;
  action: string;
  node: string | null;
  node_name: string | null;
  target: string | null;
  target_name: string | null;
  reasons: ReasonView[];
  placement: PlacementView | null;
  made_as: PlannedSpec | null;
  missing_s: number | null;
  notes: string[];
  disk_move: PlannedDiskMove | null;
  price: MonthPriceView | null;
  clouds: CloudOffer[];
  copy_gib: number | null;
  keep_s: number | null;
  coded_warnings: ReasonView[];
}

/**
 * `used_bytes` includes snapshots; null if no node has listed the files. A standby has the `id`
 * and `name` of its VM. `tenant` is the tenant's name. A `deleted` VM or volume is kept for an
 * undelete.
 */
export interface PoolConsumer {
  kind: "standby" | "vm" | "volume";
  id: string;
  name: string;
  tenant: string;
  size_gib: number;
  used_bytes: number | null;
  deleted: boolean;
}

/**
 * The 20 largest consumers and the 100 largest orphaned files, with their total numbers.
 * `unchecked` says where there may be more orphans. `warnings` say who else may use them.
 */
export interface PoolContents {
  consumers: PoolConsumer[];
  consumer_count: number;
  orphans: OrphanedFile[];
  orphan_count: number;
  unchecked: string[];
  warnings: string[];
}

/**
 * `shared`: the other nodes' pools of this name hold the same files. `disks` are the physical
 * disks below the pool, if known. `unavailable`: the node cannot reach the pool's disks.
 * `mounted`: the pool is not on the node's root file system. `marker_id` and `marker_pool` are
 * from the marker that the node finds in the shared pool `pool_id`, until its record has one.
 * `servers` are the IPv4 addresses from which the node has mounted the pool, or those of Ceph's
 * monitors and OSDs. `reclaimable_gib` is used by deleted VMs, and is freed on demand;
 * `wanted_gib` is the free space that a copy waits for. Local pools of a node with the same
 * `filesystem` share their free space; it is reported only while the node has deleted VMs.
 */
export interface PoolFacts {
  name: string;
  capacity_gib: number;
  free_gib: number;
  shared: boolean;
  disks: string[] | null;
  unavailable: boolean;
  mounted: boolean;
  pool_id: string;
  marker_id: string;
  marker_pool: string;
  servers: string[];
  reclaimable_gib: number;
  wanted_gib: number;
  filesystem: string;
}

export interface PoolList {
  items: PoolView[];
  next_cursor: string | null;
  revision: string;
}

export interface PoolNode {
  name: string;
  state: "degraded" | "pending" | "ready" | "unavailable" | "unknown";
  detail: string;
  space: PoolSpace | null;
}

/**
 * `node_labels` replace the present ones. A node tests `ceph` and `key` first. `reset_marker`: a
 * shared pool takes the next marker that a node finds or writes.
 */
export interface PoolPatchInput {
  ceph?: CephPatchInput;
  key?: string;
  shared?: boolean;
  node_labels?: Record<string, string>;
  overcommit?: number;
  keep_free_percent?: number;
  reset_marker?: boolean;
  on_node_access_loss?: "fence" | "report";
  access_loss_after_s?: number;
}

/**
 * The result of a test by `node`. If no node made one, `untested` says why. `ceph_auth` is the
 * command that creates a Ceph user with the least privileges.
 */
export interface PoolPlan {
  node: string;
  untested: string;
  errors: FieldError[];
  capacity_gib: number;
  free_gib: number;
  ceph_auth: string;
  warnings: string[];
}

/** The storage pools of one name: one if they are `shared`, else the sum of all nodes. */
export interface PoolRoom {
  name: string;
  capacity_gib: number;
  free_gib: number;
  shared: boolean;
  overcommit: number;
  keep_free_percent: number;
}

/**
 * `allocated_gib` is the full size of the disks that placement counts. `deleted_gib` is held by
 * deleted VMs and volumes. It counts as free, not as used.
 */
export interface PoolSpace {
  capacity_gib: number;
  used_gib: number;
  allocated_gib: number;
  deleted_gib: number;
}

/** `nodes` are the first 100, those with a problem first. `space` is null if unknown. */
export interface PoolStatus {
  state: "degraded" | "pending" | "ready" | "unavailable" | "unknown";
  space: PoolSpace | null;
  node_count: number;
  ready_nodes: number;
  nodes: PoolNode[];
}

/**
 * A pool is `managed` through this API, or else defined by its nodes' configuration. Without a
 * role in the whole cluster, the fields from `directory` on are empty. Only GET returns
 * `status`. `marker_id` identifies a shared pool's storage, from its first disk on. In the dry
 * run of a deletion, `notes` name the deleted VMs that it affects.
 */
export interface PoolView {
  id: string;
  name: string;
  type: "ceph" | "directory";
  managed: boolean;
  shared: boolean;
  directory: string;
  ceph: CephSource | null;
  node_labels: Record<string, string>;
  overcommit: number | null;
  keep_free_percent: number | null;
  on_node_access_loss: "fence" | "report" | null;
  access_loss_after_s: number | null;
  marker_id: string;
  warnings: string[];
  status: PoolStatus | null;
  notes: string[];
}

/** Why a pending resize was not applied at the last start; each later start retries it. */
export type Postponed = "no_room" | "start_failed" | "unknown";

/** The desired power state of a VM. */
export type Power = "paused" | "running" | "stopped" | "unknown";

/**
 * A power device; its password is never shown. `says_on` is the power state that it reported
 * while the node was connected: false if it belongs to another machine, null before it has
 * responded.
 */
export interface PowerDeviceView {
  agent: string;
  address: string;
  port: number | null;
  plug: string;
  user: string;
  options: Record<string, string>;
  group: number;
  has_password: boolean;
  says_on: boolean | null;
}

/** A replica that cannot query a node's power devices, and the reason. */
export interface PowerFault {
  replica: string;
  why: string;
  since: string;
}

/** The desired power state of a VM. */
export type PowerInput = "paused" | "running" | "stopped";

/** `on_again`: power the node on again once its VMs are released for HA restart. */
export interface PowerOrderInput {
  devices: NewPowerDeviceInput[];
  on_again?: boolean;
}

/** The journal of a power device test; the operation's steps hold all of its state. */
export interface PowerTestJournal {
  type: "power_test";
}

/**
 * A node's power devices. `on_again`: the node is powered on after its VMs are released for HA
 * restart. `proven_at`: a test has shown that the devices control this node and no other.
 * `faults` are the replicas that could not query the devices at their last check.
 */
export interface PowerView {
  devices: PowerDeviceView[];
  on_again: boolean;
  proven_at: string | null;
  faults: PowerFault[];
}

/** What decides among the cells that can take a VM. */
export type PreferenceInput = "capacity" | "latency" | "price";

export interface PriceListList {
  items: PriceListView[];
  next_cursor: string | null;
  revision: string;
}

/**
 * A price list applies from `first_month` until the next list begins. Prices are decimal numbers
 * in strings, and null where the list has none. Totals have `decimals` decimal places.
 * `warnings` name probable mistakes, and are returned only on creation.
 */
export interface PriceListView {
  id: string;
  name: string;
  created_at: string;
  description: string;
  first_month: string;
  currency: string;
  decimals: number;
  vcpu_hour: string | null;
  memory_gib_hour: string | null;
  flavor_hour: Record<string, string>;
  device_hour: Record<string, string>;
  disk_gib_month: Record<string, string>;
  snapshot_gib_month: Record<string, string>;
  address_month: string | null;
  label_hour: Record<string, string>;
  label_month: Record<string, string>;
  cloud: string | null;
  bills_stopped: boolean;
  billing_unit_s: number | null;
  warnings: string[];
}

/**
 * An error in the format of RFC 9457 (`application/problem+json`); also stored in records.
 * `reason` tells apart the causes of one `code`, where clients need that.
 */
export interface Problem {
  type: string;
  title: string;
  status: number;
  code: string;
  detail?: string;
  request_id?: string;
  retryable?: boolean;
  errors?: FieldError[];
  reason?: string;
}

/**
 * The program of a container VM in the attempt `generation`. `started`: it has run for some
 * seconds. `end` is empty while it runs, and else `exit status N`, `out of memory`, or why it
 * could not start.
 */
export interface ProgramStatus {
  generation: number;
  started: boolean;
  end: string;
  exit_status: number | null;
  last_lines: string[];
}

/** The progress of a long step; only in the memory of the replica that runs it. */
export interface Progress {
  percent: number;
  eta_s: number | null;
  as_of: string;
  bytes_done: number | null;
  bytes_total: number | null;
  copied: CopyFigures | null;
}

/** An operation's progress on the event stream; not part of the history, and without an id. */
export interface ProgressFrameView {
  operation: string;
  kind: string;
  target: string;
  detail: string;
  progress: Progress;
}

/** One `check` against a stolen key: `versioning`, `version_deletion` or `lifecycle`. */
export interface Protection {
  check: string;
  verdict: CheckResult;
  detail: string;
}

/** OpenID Connect for users, a token issuer for service accounts, or an LDAP directory. */
export type ProviderKind = "directory" | "oidc" | "programs" | "unknown";

/** Where a browser logs out at the session's provider; null if there is no such page. */
export interface ProviderLogOutView {
  url: string | null;
}

/** A user's identity at an identity provider; `provider_name` is null once that is deleted. */
export interface ProviderLoginView {
  provider: string;
  provider_name: string | null;
  subject: string;
  signed_on_at: string | null;
}

/**
 * Changes to a provider; the settings are the same as for a new one, and an empty string removes
 * `ca` or `keys`. Accounts, rules and trusts move with it to a new `issuer`. That needs the
 * `client_secret` again, and `same_subjects`: the confirmation that the new issuer is the same
 * provider, and keeps every user's subject.
 */
export interface ProviderPatchInput {
  description?: string | null;
  client_secret?: string | null;
  ca?: string | null;
  keys?: string | null;
  groups_claim?: string | null;
  scopes?: string[] | null;
  ldap?: string[] | null;
  base?: string | null;
  person?: string | null;
  issuer?: string | null;
  same_subjects?: boolean;
}

/**
 * A provider's connection settings; null or empty where not applicable. `redirect_uris` must be
 * registered at the provider, for sign-ons and for the return after a logout, as must
 * `back_channel_logout_uri`. Tokens for service accounts must be issued for `audience`.
 */
export interface ProviderSetup {
  issuer: string | null;
  client_id: string | null;
  has_secret: boolean;
  has_ca: boolean;
  has_keys: boolean;
  subject_claim: string | null;
  groups_claim: string | null;
  scopes: string[];
  ldap: string[];
  base: string | null;
  person: string | null;
  redirect_uris: string[];
  back_channel_logout_uri: string | null;
  audience: string | null;
}

/** The results of a successful test from one `replica`. */
export interface ProviderTestView {
  replica: string;
  notes: string[];
}

/** `public_url` is an https URL without a path; `trusted_proxies` replaces all of them. */
export interface ProxyPatchInput {
  public_url?: string | null;
  trusted_proxies?: string[] | null;
}

/** A JSON Web Key of an Ed25519 key (RFC 8037). */
export interface PublicKey {
  kid: string;
  x: string;
  kty: string;
  crv: string;
  alg: string;
  use: string;
}

/** A JSON Web Key Set (RFC 7517). */
export interface PublicKeys {
  keys: PublicKey[];
}

/**
 * A tenant's resource limits; None for no limit. `disk_gib` counts the disks of VMs, running or
 * not, their standbys, and volumes. `addresses` are those that the cluster's networks have
 * assigned. `networks` are the tenant's overlay networks, whose addresses do not count. Neither
 * does the security group `default`.
 */
export interface Quota {
  vms: number | null;
  vcpus: number | null;
  memory_mib: number | null;
  disk_gib: number | null;
  volumes: number | null;
  snapshots: number | null;
  addresses: number | null;
  api_keys: number | null;
  networks: number | null;
  security_groups: number | null;
  routers: number | null;
  floating_ips: number | null;
  load_balancers: number | null;
}

/**
 * A tenant's resource limits; None for no limit. `disk_gib` counts the disks of VMs, running or
 * not, their standbys, and volumes. `addresses` are those that the cluster's networks have
 * assigned. `networks` are the tenant's overlay networks, whose addresses do not count. Neither
 * does the security group `default`.
 */
export interface QuotaInput {
  vms?: number | null;
  vcpus?: number | null;
  memory_mib?: number | null;
  disk_gib?: number | null;
  volumes?: number | null;
  snapshots?: number | null;
  addresses?: number | null;
  api_keys?: number | null;
  networks?: number | null;
  security_groups?: number | null;
  routers?: number | null;
  floating_ips?: number | null;
  load_balancers?: number | null;
}

/** The 80 % prediction interval for this day, from `low` to `high`. */
export interface RangePoint {
  day: string;
  low: number;
  middle: number;
  high: number;
}

/** The readiness of this replica, and the checks that decide it. */
export interface Readiness {
  ready: boolean;
  checks: Check[];
}

export interface ReasonView {
  code: string;
  message: string;
}

/**
 * `planned_at` is set once the `moves` are known. `left_out`: more moves would have helped.
 * Until the run ends, capacity for `order.for_vm` is reserved on the node `room_on`. `warnings`
 * say what the plan costs; the run's notes have them at its end.
 */
export interface RebalanceJournal {
  type: "rebalance";
  order: RebalanceOrder;
  planned_at: string | null;
  moves: PlannedMove[];
  left_out: boolean;
  room_on: string;
  failures_in_a_row: number;
  warnings: string[];
}

export interface RebalanceList {
  items: RebalanceView[];
  next_cursor: string | null;
  revision: string;
}

export type RebalanceModeInput = "auto" | "off" | "recommend";

/**
 * The goal of a run; by default it fixes rule violations, then balances the load. `rules_only`:
 * only fix violations. `for_vm` is the id of a VM to free capacity for, `relieves` that of a
 * node whose CPUs are overloaded; with either, nothing else moves. `copy_disks`: VMs with local
 * disks may move. `automatic`: not a manual run, so it skips emulated VMs and those started or
 * moved in the last day. `use_spare_capacity`: the run may reduce failover capacity.
 */
export interface RebalanceOrder {
  rules_only: boolean;
  copy_disks: boolean;
  for_vm: string;
  relieves: string;
  automatic: boolean;
  use_spare_capacity: boolean;
}

/** `at` and `days` replace all times and all days. */
export interface RebalancePatchInput {
  mode?: RebalanceModeInput | null;
  relief?: ReliefInput | null;
  at?: string[] | null;
  days?: WeekdayInput[] | null;
  timezone?: string | null;
  window_min?: number | null;
}

/**
 * What a run would do now; `moves` are in execution order. `left_out`: more moves would have
 * helped. `room_on` is the node on which the VM of `for_vm` fits afterwards; empty if there is
 * none. `notes` are sentences, such as that only memory counts.
 */
export interface RebalancePlanView {
  moves: MoveView[];
  nodes: NodeBalance[];
  staying: Staying[];
  broken: BrokenRuleView[];
  unevenness_before: number;
  unevenness_after: number;
  left_out: boolean;
  room_on: string;
  room_on_name: string;
  notes: string[];
  revision: string;
}

/**
 * A run; `id` is that of its operation. `moves` are known from `planned_at` on. `notes` say why
 * moves are paused, or why the run has ended early.
 */
export interface RebalanceView {
  id: string;
  state: OperationState;
  phase: string;
  progress: Progress | null;
  error: Problem | null;
  by: string;
  created_at: string;
  updated_at: string;
  cancellable: boolean;
  notes: string[];
  order: RebalanceOrder;
  for_vm_name: string;
  planned_at: string | null;
  moves: MoveView[];
  left_out: boolean;
  room_on: string;
  room_on_name: string;
}

/** `confirm_off`: confirms that the VM is off in the other cluster, and stays off. */
export interface ReclaimOrderInput {
  confirm_off?: boolean;
}

export type RecommendationKind = "idle" | "off" | "old_snapshots" | "too_large" | "too_small" | "unattached";

export type RecommendationKindInput = "idle" | "off" | "old_snapshots" | "too_large" | "too_small" | "unattached";

/**
 * `count`, `frees` and `saves` cover all pages, and exclude what undersized VMs need. `notes`
 * say what could not be evaluated.
 */
export interface RecommendationList {
  items: RecommendationView[];
  next_cursor: string | null;
  as_of: string;
  count: number;
  frees: FreedRoom;
  saves: MonthlySaving | null;
  notes: string[];
}

/**
 * `object` is the id of a VM, or of a volume if `kind` is `unattached`. `reason` summarizes the
 * metrics, and `advice` says what to do. `commands` do that on the command line. `saves` is null
 * without a price list, or the permission to see costs.
 */
export interface RecommendationView {
  id: string;
  kind: RecommendationKind;
  tenant: string;
  object: string;
  object_name: string;
  as_of: string;
  reason: string;
  advice: string;
  action: RecommendedAction;
  commands: string[];
  size: RecommendedSize | null;
  new_size: RecommendedSize | null;
  figures: UsageFigures | null;
  snapshots: string[];
  frees: FreedRoom;
  saves: MonthlySaving | null;
  dismissed: Dismissal | null;
}

/** The action of `apply`, which never deletes data. */
export type RecommendedAction = "none" | "resize" | "shut_down";

export interface RecommendedSize {
  vcpus: number;
  memory_mib: number;
  flavor: string | null;
}

/**
 * A VM that starts in `stage`, unless its original is stopped, or it has a `problem`. It gets
 * the copy of `copy_at`; null for a last copy that is still to be made. It loses the writes of
 * `lost_s` before the source fell silent, and all later ones. `deleted_copies` counts its newer
 * copies.
 */
export interface RecoveringVm {
  vm: string;
  name: string;
  stage: number;
  starts: boolean;
  copy_at: string | null;
  lost_s: number;
  deleted_copies: number;
  problem: string;
}

/** Single-use codes for logging in without the authenticator app. */
export interface RecoveryCodes {
  recovery_codes: string[];
}

/** With `copy_at`, each VM starts from its newest copy of that time or earlier. */
export interface RecoveryMigrationOrderInput {
  copy_at?: string | null;
}

/** `vms` are names or ids of VMs without a record; by default all of them. */
export interface RecoveryOrderInput {
  vms?: string[];
}

/**
 * What a failover or migration would do; it is refused while it has `refusals`. `left_out` has
 * the reason for each VM that it would not take. Send `revision` as If-Match: the request then
 * fails if the source has answered since, as after a boot of one of its nodes.
 */
export interface RecoveryOutlook {
  kind: string;
  peer: string;
  silent_since: string | null;
  vms: RecoveringVm[];
  left_out: Record<string, string>;
  refusals: string[];
  revision: string;
}

export interface RecoveryPlanList {
  items: RecoveryPlanView[];
  next_cursor: string | null;
  revision: string;
}

/** Omitted or null fields are unchanged. `labels` are replaced. Null removes a mapping. */
export interface RecoveryPlanPatchInput {
  labels?: Record<string, string> | null;
  every_s?: number | null;
  keep?: number | null;
  pause_s?: number | null;
  mib_per_s?: number | null;
  networks?: Record<string, string | null>;
  pools?: Record<string, string | null>;
}

/**
 * `states` counts its VMs as its status does, but without checking that they fit. `warnings` are
 * only in the answer to a request that sets `labels`.
 */
export interface RecoveryPlanView {
  id: string;
  name: string;
  tenant: string;
  created_at: string;
  updated_at: string;
  peer: string;
  labels: Record<string, string>;
  every_s: number;
  keep: number;
  pause_s: number;
  mib_per_s: number;
  networks: Record<string, string>;
  pools: Record<string, string>;
  states: Record<string, number>;
  warnings: string[];
}

/** `at` is the bucket's time of a manifest, and `vault` its writer. */
export interface RecoveryPoint {
  at: string;
  vault: string;
  size_bytes: number;
  backups: number;
}

/** Ordered from worst to best. */
export type RecoveryState = "cannot_start" | "current" | "failed_over" | "failing" | "first_copy" | "kept" | "no_copies" | "outdated" | "overdue";

/**
 * `state` is the worst one of the `vms`, which are in their start order. The source has not
 * answered since `silent_since`. `operation` is in progress. `networks` are those of the standby
 * VMs. `passed_at` is the date of the last passed test.
 */
export interface RecoveryStatus {
  state: RecoveryState;
  silent_since: string | null;
  operation: string | null;
  warnings: string[];
  vms: RecoveryVmView[];
  networks: string[];
  passed_at: string | null;
  last_test: Drill | null;
}

/** `remaining` are the ids of the VMs for which the request had no time: send another. */
export interface RecoveryView {
  items: VmRecoveryView[];
  remaining: string[];
}

/**
 * The source's VM `name`, and its standby VM `vm`. `detail` has all that is wrong. `current`: it
 * could start from a recent copy now, together with the plan's other VMs. `no_copies`: this plan
 * cannot replicate it. `overdue`: its data is older than four intervals. `outdated`: its newest
 * copy lacks a disk. `failing`: the last `failures` attempts have failed. `kept`: it has left
 * the plan, and its copies can only be cloned. `copies` has their times, oldest first. The
 * newest lacks the writes of at most `missing_s`.
 */
export interface RecoveryVmView {
  name: string;
  state: RecoveryState;
  detail: string;
  vm: string | null;
  node_name: string | null;
  order: number | null;
  copies: string[];
  missing_s: number | null;
  copying_since: string | null;
  failures: number;
}

export interface RefreshTokenInput {
  refresh_token: string;
}

/**
 * An object of a `kind` such as `backup`, `network` or `load-balancer`. Without a `name`, the VM
 * has none of that kind, and `detail` says so. `id` is also null if there is no record that the
 * caller may read. A backup has the name of its target. `at` is the time of a backup or of the
 * newest standby copy. `warning`: `detail` describes a problem.
 */
export interface Relation {
  kind: string;
  id: string | null;
  name: string;
  detail: string;
  at: string | null;
  warning: boolean;
}

export type ReliefInput = "off" | "on";

/**
 * The events to resend, with the same ids; specify one of these. All events `since` a time or of
 * the `last_s` seconds; some `events` by their ids, which may be dead letters; or all
 * `dead_letters`. A chat can only replay by time.
 */
export interface ReplayInput {
  since?: string | null;
  last_s?: number | null;
  events?: string[];
  dead_letters?: boolean;
}

export interface ReplicaView {
  name: string;
  url: string;
  agent_address: string;
  version: string;
  has_ovn_copy: boolean;
}

export type ReportInput = "check_failed" | "check_passed" | "command_ended" | "command_starts";

export interface RequestLimitsPatchInput {
  per_second?: number | null;
  at_once?: number | null;
}

export type ResourceType = "address" | "disk" | "instance" | "snapshot";

/** A VM that would get another CPU model, or KVM, if it were stopped and started. */
export interface RestartView {
  vm: string;
  name: string;
  gains: string;
}

/** `epoch` is that of the review; if given, no later restore is confirmed by mistake. */
export interface RestoreConfirmationInput {
  epoch?: number | null;
}

export type RestoreIntoInput = "new-vm" | "same-vm" | "volume";

/**
 * `vm` is the VM that was backed up. `follows`: the guest starts at once, and its disks are
 * copied while it runs. `power_on`: the VM starts when its disks are complete. `attach_to` is
 * the VM that a restored volume is then attached to. `change` is that of a VM's disks by which
 * they become the restored ones, and `copied` that by which lazily fetched ones become local.
 * `fetching`: the node has begun. `allow_damaged`: lost data is replaced with zeros. With a
 * `handover`, `vm` is an import, and the backup is made as part of the operation. The target of
 * the operation is the VM, or the volume, that gets the data.
 */
export interface RestoreJournal {
  type: "restore";
  target: string;
  vm: string;
  backup: string;
  node: string;
  disks: RestoredDisk[];
  follows: boolean;
  power_on: boolean;
  attach_to: string;
  change: number;
  fetching: boolean;
  copied: number;
  allow_damaged: boolean;
  handover: Handover | null;
}

/**
 * How to restore a backup. A new VM has its own id, MACs and addresses, or, with
 * `keep_addresses`, those of the backed-up one. `spec` is a merge patch over the backed-up VM's
 * spec, and `labels` over its labels. `pool`: the storage pool for all disks. With `start`
 * false, it stays stopped. With `at_once`, the guest starts within seconds and reads from the
 * backup, while its disks are copied to its node; until then it cannot migrate. NICs in `spec`
 * keep the security groups of those that they replace. `groups` gives all NICs other ones, and
 * `unfiltered` none. `link` is the link state of all NICs; by default the backed-up one. Over
 * the same VM, which must be stopped, only `disks` are replaced, by default all. Its current
 * disks are kept as a snapshot for as long as those of a deleted VM, and until the guest has run
 * for ten minutes. It keeps its present settings and link states, unless `link` is down. As a
 * volume, one `disk` is restored, which is then attached to the VM `attach_to`. Damaged disks
 * are rejected. With `allow_damaged`, they are restored with zeros in place of the lost data.
 * `name`: the name of the new VM or volume.
 */
export interface RestoreOrderInput {
  into?: RestoreIntoInput;
  name?: string | null;
  spec?: SpecPartsInput | null;
  labels?: Record<string, string | null> | null;
  pool?: string | null;
  keep_addresses?: boolean;
  start?: boolean;
  at_once?: boolean;
  disks?: string[];
  disk?: string | null;
  attach_to?: string | null;
  allow_damaged?: boolean;
  groups?: string[];
  unfiltered?: boolean;
  link?: "down" | "up";
}

/**
 * The last restore, which began `epoch`, and what its confirmation will allow. `actions` are
 * sorted by tenant and VM. If there are too many, `actions_total` is larger, and the list has
 * the earliest. `recovering`: some nodes have not reported, so the lists are incomplete, and the
 * restore cannot be confirmed yet.
 */
export interface RestoreReview {
  epoch: number;
  backup_at: string;
  restored_at: string;
  recovering: boolean;
  awaits_review: boolean;
  actions: PendingAction[];
  actions_total: number;
  unrecorded: UnrecordedVmView[];
}

/**
 * The last restore from a backup, and the state of the recovery after it. While `recovering`, no
 * VM is started, placed or migrated: `waits_for` names the nodes that must still report their
 * VMs (at most 100), `gone` those that were declared gone. `unproven` counts VMs that are not
 * managed until their node is known; `unrecorded` counts VMs without a record. `awaits_review`:
 * automation stops and deletes nothing until a person confirms the restore; `expiring` names the
 * VMs whose expiry waits for that (at most 100).
 */
export interface RestoreView {
  backup_at: string;
  at: string;
  recovering: boolean;
  waits_for: string[];
  gone: string[];
  unproven: number;
  unrecorded: number;
  awaits_review: boolean;
  expiring: string[];
}

/**
 * A disk to create from a backup: `disk` is its name there, `file` the new volume's. That volume
 * is encrypted with `key`, if there is one.
 */
export interface RestoredDisk {
  disk: string;
  pool: string;
  file: string;
  size_gib: number;
  key: string;
}

/** An earlier state, which a reset can bring back. */
export interface RetainedTpmView {
  id: string;
  reason: string;
  replaced_at: string;
}

/**
 * `restart`: power the VM off if it is running, and start it after the revert. `memory`: the
 * next start resumes the guest if the snapshot has its memory; false boots it.
 */
export interface RevertOrderInput {
  restart?: boolean;
  memory?: boolean;
}

export interface RevokeOrderInput {
  reason?: string;
}

/** What an account may do, in one tenant or in the whole cluster. */
export type Role = "cluster-admin" | "operator" | "tenant-admin" | "unknown" | "viewer";

/** Revokes an account's role in a `tenant`, a `cell` or, without either, the cluster. */
export interface RoleEndInput {
  tenant?: string | null;
  cell?: string | null;
}

/** What an account may do, in one tenant or in the whole cluster. */
export type RoleInput = "cluster-admin" | "operator" | "tenant-admin" | "viewer";

/**
 * A role for an account, in a `tenant` or, without one, in the whole cluster. With `cell`, a hub
 * grants it in the whole of that cell, or of all cells (`*`).
 */
export interface RoleOrderInput {
  role: RoleInput;
  tenant?: string | null;
  cell?: string | null;
}

/** `tenant` is null for a role in the whole cluster. */
export interface RoleView {
  role: Role;
  tenant: string | null;
  tenant_name: string | null;
}

/**
 * Changes that the store accepts: all, all but new VMs, or none. It accepts none for lack of
 * space (FULL), or because its members' data differ (CORRUPT).
 */
export type Room = "corrupt" | "enough" | "full" | "scarce";

/**
 * A waiting VM fits on `node` after `moves` of other VMs, which copy `copy_gib`. A rebalancing
 * with `for_vm` makes them; with `copy_disks` it needs that option as well. `under_way`: a
 * rebalancing has already reserved the capacity, and nothing is counted.
 */
export interface RoomMovesView {
  node: string;
  node_name: string;
  moves: number;
  copy_gib: number;
  copy_disks: boolean;
  under_way: boolean;
}

/** The resources for VMs on all nodes that are not confirmed off. */
export interface RoomView {
  vcpus: AmountView;
  memory_mib: AmountView;
  pools: PoolRoom[];
}

export interface RouterList {
  items: RouterView[];
  next_cursor: string | null;
  revision: string;
}

/**
 * `outside`: another outside network, or null for none. `gateway`: the node that is to carry its
 * outside traffic now; it needs `nodes:write`.
 */
export interface RouterPatchInput {
  outside?: string | null;
  gateway?: string;
}

/**
 * `gateways` are the names of its nodes, the active one first, for callers who see nodes.
 * `problem` says why its outside traffic or its changes do not work; empty if none is known.
 * `has_gateway`: a node can carry its outside traffic; null without an outside network.
 */
export interface RouterView {
  id: string;
  name: string;
  tenant: string;
  created_at: string;
  updated_at: string;
  outside: string | null;
  address: string | null;
  networks: string[];
  gateways: string[];
  problem: string;
  has_gateway: boolean | null;
}

export type RuleAction = "backup" | "cordon" | "drain" | "snapshot" | "unknown";

export type RuleActionInput = "backup" | "cordon" | "drain" | "snapshot";

/** An expression to test against the VMs of all tenants, or of one. */
export interface RuleCheckInput {
  expression: string;
  of_tenant?: string | null;
  cursor?: string | null;
  limit?: number;
}

/** What a rule did about an event of the kind `event`; `detail` says why it did nothing. */
export interface RuleLogEntry {
  at: string;
  event: string;
  object: string;
  object_name: string;
  outcome: RuleOutcome;
  detail: string;
  operation: string;
}

export type RuleOutcome = "acted" | "skipped" | "unknown" | "would_act";

/** LOGGING: it only logs what it would do. DISABLED: it has passed its limit. */
export type RuleState = "disabled" | "enabled" | "logging" | "unknown";

/**
 * `throttle_percent` and `downtime_ms` are the largest of the migrations that had an option for
 * busy guests. `emulated` counts the guests that could get neither. `powered_off` names those
 * that did not shut down in time.
 */
export interface RunNode {
  node: string;
  name: string;
  outcome: NodeOutcome;
  detail: string;
  began_at: string | null;
  ended_at: string | null;
  throttle_percent: number;
  downtime_ms: number | null;
  emulated: number;
  powered_off: string;
}

/**
 * A node of a run. It has a `stage` while its `outcome` is `active`. `detail` says what it waits
 * for, or what has failed. `drain` is the operation that evacuates it. `is_checked`: the check
 * of this stage has passed. `is_in_doubt`: its command has failed, or its end is not reported
 * yet. `address` is its host, without a port. `summary` says in words what its guests have had
 * to bear.
 */
export interface RunNodeView {
  node: string;
  name: string;
  outcome: NodeOutcome;
  detail: string;
  began_at: string | null;
  ended_at: string | null;
  throttle_percent: number;
  downtime_ms: number | null;
  emulated: number;
  powered_off: string;
  summary: string;
  address: string;
  stage: UpdateStage | null;
  stage_since: string | null;
  drain: string;
  command: CommandState | null;
  is_checked: boolean;
  is_in_doubt: boolean;
}

/**
 * `has_command` and `has_check`: a terminal runs these, and their texts stay there. No node
 * begins after `until`. A guest that is stopped is powered off after `deadline_s`.
 */
export interface RunOptions {
  has_command: boolean;
  has_check: boolean;
  reboots: boolean;
  at_once: number;
  until: string | null;
  healthy_within_s: number;
  stop_pinned: boolean;
  stop_local: boolean;
  deadline_s: number;
  auto_converge: boolean;
  max_downtime_ms: number;
}

/**
 * Each node that `is_in_doubt` must be in `repeat`, to run its command again, or in `accept`, if
 * its update is complete. `until` replaces the run's; null removes it.
 */
export interface RunResumptionInput {
  terminal?: string | null;
  until?: string | null;
  repeat?: string[];
  accept?: string[];
}

/** Only in a RUNNING run do nodes begin. One that is STOPPED can be resumed. */
export type RunState = "cancelled" | "running" | "stopped" | "succeeded" | "unknown";

/** A VM of a plan. One that migrates has a `destination`, by name; `why` another stays. */
export interface RunVmView {
  id: string;
  name: string;
  tenant: string;
  destination: string;
  copy_gib: number;
  why: string;
}

/**
 * A volume was the disk `disk` of a VM until that started from a standby. `waits`: its node has
 * not returned yet. `vm_name` is null once the VM is deleted.
 */
export interface SalvageView {
  vm: string;
  vm_name: string | null;
  disk: string;
  waits: boolean;
}

/**
 * A volume that was one of the VM's disks until its node was lost, and that node. The VM does
 * not move there while the volume exists: its files have the same names.
 */
export interface SalvagedOn {
  volume: string;
  node: string;
}

/** A volume that was the VM's disk `disk`; `waits`: its node has not returned yet. */
export interface SalvagedVolumeView {
  id: string;
  name: string;
  disk: string;
  node_name: string | null;
  waits: boolean;
}

/** Autoscaling between two counts, so that ready members use `target_cpu` % of their vCPUs. */
export interface Scaling {
  min: number;
  max: number;
  target_cpu: number;
}

/** `target_cpu` is in percent of a member's vCPUs; initially 60, and `min` 1. */
export interface ScalingPatchInput {
  min?: number;
  max?: number;
  target_cpu?: number;
}

/**
 * `at`: the times of day, on `days`, by default every day, in `timezone`. Work that has not
 * begun `window_min` minutes after its time waits for the next one.
 */
export interface Schedule {
  at: string[];
  days: Weekday[];
  timezone: string;
  window_min: number;
}

/**
 * `at`: the times of day, on `days`, by default every day, in `timezone`. Work that has not
 * begun `window_min` minutes after its time waits for the next one.
 */
export interface ScheduleInput {
  at?: string[];
  days?: WeekdayInput[];
  timezone?: string;
  window_min?: number;
}

export interface ScheduleList {
  items: ScheduleView[];
  next_cursor: string | null;
  revision: string;
}

/** Omitted or null fields are unchanged. */
export interface SchedulePatchInput {
  at?: string[] | null;
  days?: WeekdayInput[] | null;
  timezone?: string | null;
  window_min?: number | null;
}

/**
 * A schedule with its warnings, and some of its `vm_count` VMs: first those that it skips or
 * waits for.
 */
export interface SchedulePlan {
  schedule: ScheduleView;
  vm_count: number;
  vms: ScheduledVm[];
}

/**
 * The work for the scheduled time `at`; it leaves out the VMs in `skipped`. `waiting` says by VM
 * id why some must wait. `swept`: all other VMs are done. `undoes`: the clock was corrected at
 * `at`, and the run reverts the starts and shutdowns of later times. `missed` has the VMs that
 * still lack this run's snapshot and got none in the run before, each with the number of runs in
 * a row that it has missed.
 */
export interface ScheduleRun {
  action: ScheduledAction;
  at: string;
  skipped: string[];
  waiting: Record<string, string>;
  swept: boolean;
  undoes: boolean;
  missed: Record<string, number>;
}

/**
 * `summary` says in words what it does. `skips` are the VMs that the next run leaves out, and
 * `run` is the last one. Only the answers to creations and changes have `warnings`.
 */
export interface ScheduleView {
  id: string;
  name: string;
  tenant: string;
  created_at: string;
  updated_at: string;
  labels: Record<string, string>;
  start: string | null;
  shutdown: string | null;
  snapshot: boolean;
  every_s: number | null;
  keep: number | null;
  vm_group: string | null;
  vm_group_name: string | null;
  peak_from: string | null;
  peak_to: string | null;
  peak_min: number | null;
  days: Weekday[];
  timezone: string;
  except_dates: string[];
  summary: string;
  skips: string[];
  run: ScheduleRun | null;
  next: ScheduledTime[];
  warnings: string[];
}

export type ScheduledAction = "begin-peak" | "end-peak" | "shutdown" | "snapshot" | "start" | "unknown";

/** `local` is the time in the schedule's time zone, as text. */
export interface ScheduledTime {
  at: string;
  local: string;
  action: ScheduledAction;
}

/** `next` says what the schedule does with the VM at its next time, or why that waits. */
export interface ScheduledVm {
  vm: string;
  vm_name: string;
  phase: VmPhase;
  next: string;
}

/** The secret for an authenticator app; `uri` is the text for its QR code. */
export interface SecondFactorSecret {
  secret: string;
  uri: string;
}

/**
 * `secret` is the new one; one is generated if none is given. `keep` is `present` by default,
 * but is required while two secrets are active.
 */
export interface SecretRotationInput {
  secret?: string | null;
  keep?: KeptSecretInput | null;
}

export interface SecurityGroupList {
  items: SecurityGroupView[];
  next_cursor: string | null;
  revision: string;
}

/**
 * `allow` and `allow_out` replace all rules of their direction. Then the rules in `remove` and
 * `remove_out` are removed, and those in `add` and `add_out` are added; so concurrent changes of
 * different rules do not undo each other.
 */
export interface SecurityGroupPatchInput {
  description?: string;
  allow?: string[];
  allow_out?: string[];
  add?: string[];
  add_out?: string[];
  remove?: string[];
  remove_out?: string[];
}

/**
 * `vms` counts the VMs with a NIC in the group. `warnings` name rules without effect. In the dry
 * run of a deletion, `notes` name the deleted VMs that it affects.
 */
export interface SecurityGroupView {
  id: string;
  name: string;
  tenant: string;
  created_at: string;
  updated_at: string;
  description: string;
  allow: string[];
  allow_out: string[];
  vms: number;
  warnings: string[];
  notes: string[];
}

/**
 * The checks of one pool on one node, both by name. `vm`, `backup` and `restored_vm` are the ids
 * of what the checks have created.
 */
export interface SelftestCase {
  node: string;
  pool: string;
  checks: SelftestCheck[];
  vm: string;
  backup: string;
  restored_vm: string;
}

/**
 * `destination` names the pool, node or backup target that the check uses. `operation` is the id
 * of the operation that it has started. `detail` says why it failed or was skipped, or what a
 * passed one has left unchecked.
 */
export interface SelftestCheck {
  kind: CheckKind;
  destination: string;
  state: CheckState;
  operation: string;
  duration_s: number | null;
  code: string;
  detail: string;
}

/**
 * `image` is the id of the test guest's image, and `tenant` owns it and the VMs. The first
 * pending check is in progress, and has been `since` that time.
 */
export interface SelftestJournal {
  type: "selftest";
  tenant: string;
  image: string;
  cases: SelftestCase[];
  nodes: SelftestNode[];
  since: string;
}

export interface SelftestList {
  items: SelftestView[];
  next_cursor: string | null;
  revision: string;
}

/** A node's hardware and software at the start of a self-test, for bug reports. */
export interface SelftestNode {
  name: string;
  virtualization: string;
  cpu: string;
  agent: string;
  libvirt: string;
  qemu: string;
  kernel: string;
}

/** The checks that a self-test would run (`pending`) or skip. */
export interface SelftestPlanView {
  cases: CaseView[];
}

/**
 * The report of a self-test; `id` is that of its operation. It holds no secret. The first
 * pending check is in progress. `version` is the release of the responding replica. `notes` say
 * what the cleanup has not deleted.
 */
export interface SelftestView {
  id: string;
  state: OperationState;
  error: Problem | null;
  by: string;
  created_at: string;
  updated_at: string;
  trace: string;
  version: string;
  notes: string[];
  nodes: SelftestNode[];
  cases: CaseView[];
}

/**
 * The last ten minutes; `series` has a list per metric, one value for each time in `at`. With
 * `since`, each value is the mean of the `period_s` seconds before its time, and `peaks` has the
 * highest value of some metrics. Periods without samples are left out.
 */
export interface SeriesView {
  object: string;
  as_of: string | null;
  period_s: number;
  at: string[];
  series: Record<string, number[]>;
  latest: Figures | null;
  since: string | null;
  peaks: Record<string, number[]>;
}

/** `unreachable`: it gave no answer about the key. `refused`: it answered with a no. */
export type ServerState = "ok" | "refused" | "unknown" | "unreachable";

export interface ServiceAccountList {
  items: ServiceAccountView[];
  next_cursor: string | null;
  revision: string;
}

/** `tenant` manages the account. */
export interface ServiceAccountView {
  id: string;
  name: string;
  tenant: string;
  description: string;
  created_at: string;
  updated_at: string;
  disabled: boolean;
  roles: RoleView[];
  trusts: TrustView[];
  cell_roles: CellRoleView[];
  from_hub: boolean;
}

export interface SessionList {
  items: SessionView[];
  next_cursor: string | null;
  revision: string;
}

/**
 * A new or renewed session. Browsers get a cookie instead of tokens; service accounts get no
 * refresh token.
 */
export interface SessionTokens {
  id: string;
  user: string | null;
  user_name: string;
  created_at: string;
  expires_at: string;
  access_token: string | null;
  access_expires_at: string | null;
  refresh_token: string | null;
}

/** A session of the caller; `current` marks the one that made this request. */
export interface SessionView {
  id: string;
  created_at: string;
  renewed_at: string;
  expires_at: string;
  address: string;
  browser: boolean;
  current: boolean;
}

/**
 * Changes to the cluster's settings; null restores a default. `cpu_model`: the CPU of guests at
 * their next start; `auto` takes the best model that all nodes currently support. `cpu_groups`:
 * other models on nodes with certain labels; the first match applies. The other parts apply
 * immediately, on all replicas.
 */
export interface SettingsPatchInput {
  cpu_model?: string;
  cpu_groups?: CpuGroupInput[];
  node_loss?: NodeLossPatchInput | null;
  scheduler?: PlacementLimitsPatchInput | null;
  migrations?: MigrationSlotsPatchInput | null;
  audit?: AuditPatchInput | null;
  backups?: BackupSlotsPatchInput | null;
  requests?: RequestLimitsPatchInput | null;
  sign_on?: SignOnPatchInput | null;
  proxy?: ProxyPatchInput | null;
  rebalance?: RebalancePatchInput | null;
  ledger?: LedgerPatchInput | null;
  forecast?: ForecastPatchInput | null;
  webhooks?: WebhookSettingsPatchInput | null;
  event_rules?: EventRuleSettingsPatchInput | null;
  deleted_vms?: DeletedVmPatchInput | null;
}

/**
 * `cpu_model` is the CPU model of guests from their next start; empty means qemu64.
 * `cpu_baseline` is the best model that all nodes currently support. Without the nodes in
 * `cpu_lowered_by` it would be `cpu_baseline_without`; `cpu_lacking` are the nodes that cannot
 * offer `cpu_model`. `restarts` lists the first of `restart_count` VMs. `limit_groups`: other
 * limits of `scheduler` on some nodes, where the first match applies. `public_url` is the
 * cluster's public URL, or empty. `X-Forwarded-For` is trusted from the addresses and subnets in
 * `trusted_proxies`. Tenants' webhooks may connect to `webhook_hosts`.
 */
export interface SettingsView {
  cpu_model: string;
  cpu_groups: CpuGroup[];
  cpu_baseline: string;
  cpu_baseline_without: string;
  cpu_lowered_by: string[];
  cpu_lacking: string[];
  restarts: RestartView[];
  restart_count: number;
  limits: LimitView[];
  limit_groups: LimitGroup[];
  public_url: string;
  trusted_proxies: string[];
  webhook_hosts: string[];
  revision: string;
}

/** CRITICAL: VMs are down or will be; act now. WARNING: act within days. */
export type Severity = "critical" | "unknown" | "warning";

/** CRITICAL: VMs are down or will be; act now. WARNING: act within days. */
export type SeverityInput = "critical" | "warning";

/**
 * `tenants` are names or ids. Null: networks, pools, nodes and flavors are available to all
 * tenants, and so are images and templates of the tenant `default`; those of other tenants are
 * private. `share_identity` confirms that others may use an image that was made from a VM
 * without cleaning, or such images of a template.
 */
export interface ShareOrderInput {
  tenants: string[] | null;
  share_identity?: boolean;
}

/**
 * `tenants` are the names of those that may use the object besides its owner; null if no tenants
 * are set. `standby_copies` names the VMs (as TENANT/VM) that may not use a node, and whose
 * standby copies have not left it yet.
 */
export interface ShareView {
  kind: string;
  name: string;
  id: string;
  tenants: string[] | null;
  standby_copies: string[];
}

/** `deadline_s`: the VM is stopped if its guest has not shut down after this time. */
export interface ShutdownOrderInput {
  deadline_s?: number;
}

/** DOWN: the machines can be switched off. INCOMPLETE: the same, but for the concerns. */
export type ShutdownState = "down" | "incomplete" | "starting" | "stopping" | "unknown";

/**
 * From `cluster shutdown` until `cluster start`, no VM starts and HA is suspended. Only in the
 * state `down` has the leader seen that all machines can be switched off; in `incomplete` it has
 * done what it can, and `concerns` remain (at most 50; empty for callers who may not read VMs).
 * `guests` still run on connected nodes, and are powered off in `left_s`. While `starting`, that
 * is the rest of the wait for nodes, and `by` and `since` are of the start.
 */
export interface ShutdownView {
  state: ShutdownState;
  by: string;
  since: string;
  deadline_s: number;
  left_s: number;
  guests: number;
  concerns: string[];
}

/** The `handle` of an SSO login and, in a browser, what the provider has put into the URL. */
export interface SignOnAnswerInput {
  handle: string;
  code?: string | null;
  state?: string | null;
  iss?: string | null;
}

export interface SignOnPatchInput {
  hours?: number | null;
  key_days?: number | null;
  wrong_passwords?: number | null;
  pause_minutes?: number | null;
}

/**
 * A sign-on in progress. `POST /sessions` completes it, with the secret `handle`. A browser
 * keeps the handle, goes to `url`, and comes back to `redirect_uri` with `state` and a code.
 * With the device grant the user confirms `user_code` at `url`, while the client polls every
 * `interval_s`. A directory has none of these: it needs a name and a password.
 */
export interface SignOnView {
  handle: string;
  kind: ProviderKind;
  expires_at: string;
  url: string | null;
  redirect_uri: string | null;
  state: string | null;
  user_code: string | null;
  interval_s: number | null;
}

export interface SilenceList {
  items: SilenceView[];
  next_cursor: string | null;
  revision: string;
}

/** Alerts that `match` are not sent before `until`; `by` is the user who silenced them. */
export interface SilenceView {
  id: string;
  name: string;
  created_at: string;
  until: string;
  match: Record<string, string>;
  comment: string;
  by: string;
}

/** Resends entries to a syslog server: specify either `since` or `last_s` seconds. */
export interface SinkReplayInput {
  since?: string | null;
  last_s?: number | null;
}

export type SinkType = "nats" | "syslog" | "unknown";

/** `undo`: include the VMs in the next run again. */
export interface SkipOrderInput {
  vms: string[];
  undo?: boolean;
}

export type SmartVerdict = "failed" | "passed" | "unknown";

/** `merge` is null unless files of deleted snapshots remain. */
export interface SnapshotList {
  items: SnapshotView[];
  merge: MergeView | null;
}

/**
 * `disks` are the names of the disks in the snapshot; `quiesced`: the guest's file systems were
 * frozen while it was taken. `memory_mib` is the size of its memory file in `memory_pool`; 0
 * without one, and until that is written. `resumes`: the VM's next start resumes the guest from
 * that file.
 */
export interface SnapshotView {
  id: string;
  name: string;
  created_at: string;
  quiesced: boolean;
  disks: string[];
  memory_mib: number;
  memory_pool: string;
  resumes: boolean;
}

export type SourceKind = "files" | "libvirt" | "proxmox" | "unknown" | "vsphere";

export interface SourceVmList {
  items: ImportPlanView[];
}

/** What happens when the cluster lacks failover capacity for one node (N+1). */
export type SpareNodesInput = "off" | "refuse" | "warn";

/** Any part of a VM's spec; a missing field comes from a template, a flavor or the defaults. */
export interface SpecParts {
  vcpus: number | null;
  memory_mib: number | null;
  boot: BootPatch | null;
  power: Power | null;
  disks: NewDisk[] | null;
  nics: NicSpec[] | null;
  placement: PlacementPatch | null;
  ha: HaPatch | null;
  migration: MigrationPatch | null;
  guest: GuestPatch | null;
  display: boolean | null;
  hot_plug_ports: number | null;
  cpu: string | null;
  cdroms: Cdrom[] | null;
  devices: DeviceSpec[] | null;
  hugepages_mib: 0 | 2 | 1024 | null;
  hardware: HardwarePatch | null;
  sockets: number | null;
  container: ContainerPatch | null;
  max_vcpus: number | null;
  max_memory_mib: number | null;
  cpu_limit: number | null;
}

/** Any part of a VM's spec; a missing field comes from a template, a flavor or the defaults. */
export interface SpecPartsInput {
  vcpus?: number | null;
  memory_mib?: number | null;
  boot?: BootPatchInput | null;
  power?: PowerInput | null;
  disks?: NewDiskInput[] | null;
  nics?: NicSpecInput[] | null;
  placement?: PlacementPatchInput | null;
  ha?: HaPatchInput | null;
  migration?: MigrationPatchInput | null;
  guest?: GuestPatchInput | null;
  display?: boolean | null;
  hot_plug_ports?: number | null;
  cpu?: string | null;
  cdroms?: CdromInput[] | null;
  devices?: DeviceSpecInput[] | null;
  hugepages_mib?: 0 | 2 | 1024 | null;
  hardware?: HardwarePatchInput | null;
  sockets?: number | null;
  container?: ContainerPatchInput | null;
  max_vcpus?: number | null;
  max_memory_mib?: number | null;
  cpu_limit?: number | null;
}

/**
 * `sockets`, `hardware` and `boot` need a stopped VM. `vcpus` and `memory_mib` of a running one
 * can grow to the `max_vcpus` and `max_memory_mib` that it was started with. `container` applies
 * at the next start.
 */
export interface SpecPatchInput {
  vcpus?: number;
  memory_mib?: number;
  placement?: PlacementPatchInput | null;
  ha?: HaPatchInput | null;
  migration?: MigrationPatchInput | null;
  hot_plug_ports?: number | null;
  cpu?: string | null;
  hardware?: HardwarePatchInput | null;
  sockets?: number | null;
  boot?: BootChangeInput;
  container?: ContainerPatchInput;
  max_vcpus?: number | null;
  max_memory_mib?: number | null;
  cpu_limit?: number | null;
}

export interface SshKeyList {
  items: SshKeyView[];
  next_cursor: string | null;
  revision: string;
}

/** `fingerprint` is the one that `ssh-keygen -l` prints. */
export interface SshKeyView {
  id: string;
  name: string;
  tenant: string;
  public_key: string;
  fingerprint: string;
  created_at: string;
}

/**
 * All `disks` of a VM as they were at `at`. `missing_s` is the maximum data loss with this copy.
 * `why_whole` says why a full copy was sent.
 */
export interface StandbyCopyView {
  id: string;
  at: string;
  node_name: string | null;
  disks: string[];
  missing_s: number;
  why_whole: string;
  sent_bytes: number;
  took_s: number;
}

/**
 * The copy that a VM is to start from, and its series. `asked`: a user has chosen it.
 * `is_missing`: its node lacks a file of it.
 */
export interface StandbyJournal {
  type: "standby_start";
  series: string;
  copy: string;
  asked: boolean;
  is_missing: boolean;
}

export interface StandbyList {
  items: StandbyView[];
  next_cursor: string | null;
  revision: string;
}

/**
 * Omitted or null fields are unchanged. `labels` are replaced. With `any_node` or `any_pool`,
 * the node or pool is chosen automatically again.
 */
export interface StandbyPatchInput {
  labels?: Record<string, string> | null;
  every_s?: number | null;
  keep?: number | null;
  node?: string | null;
  any_node?: boolean;
  pool?: string | null;
  any_pool?: boolean;
  mib_per_s?: number | null;
  compress?: boolean | null;
  on_node_loss?: "restart" | "wait" | null;
}

/**
 * A VM's last start from a standby, at `at`. What its guest wrote between `missing_from` and
 * `missing_until`, when its node was confirmed off, is missing. The two are equal if nothing is.
 */
export interface StandbyStart {
  at: string;
  missing_from: string;
  missing_until: string;
}

/** `copy`: its id, or its time such as `2026-03-01T12:00:00Z`; by default the newest. */
export interface StandbyStartOrderInput {
  copy?: string | null;
}

/** Ordered from worst to best, as in the response. */
export type StandbyState = "cannot_start" | "current" | "failing" | "first_copy" | "no_copies" | "no_node" | "outdated" | "overdue" | "same_node";

/**
 * `items` are at most 200 of the `vms` that standbys cover, the worst first; `states` counts
 * all.
 */
export interface StandbySummary {
  vms: number;
  states: Record<string, number>;
  items: StandbyVmView[];
}

/**
 * `vm` is null for a standby by `labels`; `node` and `pool` are null where they are chosen
 * automatically. `vms` counts the VMs that match now, including those to which another standby
 * applies.
 */
export interface StandbyView {
  id: string;
  name: string;
  tenant: string;
  created_at: string;
  updated_at: string;
  vm: string | null;
  vm_name: string | null;
  labels: Record<string, string>;
  every_s: number;
  keep: number;
  node: string | null;
  node_name: string | null;
  pool: string | null;
  mib_per_s: number;
  compress: boolean;
  on_node_loss: NodeLoss;
  vms: number;
}

/**
 * A VM, and the standby that applies to it. The nodes `copies_on` have its copies, and the node
 * `node_name` gets the next ones. `current`: it could start from a recent copy on another node
 * now. `no_node`: no other node can store its copies. `same_node`: all of them are on its own
 * node. `cannot_start`: the node of its newest copy would refuse it. `outdated`: its disks were
 * reverted, restored or added to after that copy. `failing`: the last transfer has failed, but
 * the VM is not `overdue` yet. `no_copies`: the VM needs none, or can have none. `detail` says
 * why. `copies` counts those on other nodes, and `missing_s` is the maximum data loss with the
 * newest copy. `on_node_loss` is the standby's setting; `restarts`: the VM would start from that
 * copy automatically if its node were confirmed off now.
 */
export interface StandbyVmView {
  vm: string;
  vm_name: string;
  standby: string;
  standby_name: string;
  every_s: number;
  on_node_loss: NodeLoss;
  restarts: boolean;
  state: StandbyState;
  overdue: boolean;
  detail: string;
  node_name: string | null;
  copies_on: string[];
  copies: number;
  newest_at: string | null;
  missing_s: number | null;
}

/** `discard_memory`: boot the guest, also after a revert to a snapshot with memory. */
export interface StartOrderInput {
  discard_memory?: boolean;
}

/** Why a VM is not moved. */
export type StayReason = "at_work" | "devices" | "emulated" | "left_out" | "local_disks" | "no_figures" | "no_other_node" | "node_away" | "not_asked" | "not_running" | "not_worth_it" | "opted_out" | "policy" | "resting" | "spare_capacity" | "strict" | "tied" | "together" | "too_busy";

/** `count` VMs are not moved for the same reason; `message` explains it, and `vms` names a few. */
export interface Staying {
  reason: StayReason;
  message: string;
  count: number;
  vms: string[];
}

/**
 * Start a node's command only after the report `command_starts` has succeeded. The report of a
 * check needs the `stage` in which that began.
 */
export interface StepReportInput {
  terminal: string;
  node: string;
  report: ReportInput;
  stage?: UpdateStageInput | null;
  exit_status?: number;
}

/** `running` is written before a step's first side effect, `undoing` before its undo's. */
export type StepState = "done" | "failed" | "pending" | "running" | "undoing" | "undone" | "unknown";

/**
 * An offline migration; a start changes its highest `generation`. When it was requested, the VM
 * `was_stopped` by its user, and `was_proven` stopped. `stamp` identifies the timestamps of the
 * `files` before they were copied. `mib_per_s` and `compress` are from the request.
 */
export interface StoppedMove {
  generation: number;
  was_stopped: boolean;
  was_proven: boolean;
  files: MovedFile[];
  stamp: string;
  mib_per_s: number;
  compress: boolean;
}

/** The changes that etcd accepts, as this replica last saw it, at most 10 s ago. */
export interface StoreView {
  room: Room;
  detail: string;
}

/** A VM that could not restart elsewhere. `lacks_room`: the cause is a lack of capacity. */
export interface StrandedVmView {
  vm: string;
  name: string;
  tenant: string;
  reason: string;
  lacks_room: boolean;
}

/** The VMs to which a placement rule would refuse every node; `names` has the first ones. */
export interface StrandedVms {
  count: number;
  names: string[];
}

/**
 * The VMs and operations of the caller's tenant, and the whole cluster's nodes and capacity.
 * `largest_vm` is the VM with the most memory that could start now, null if none fits.
 * `can_lose_any_node`: whichever node fails, all its VMs could start elsewhere. `cannot_lose`
 * names nodes whose VMs could not. These three are up to 15 s old, or older in large clusters
 * that are nearly full. All parts about nodes are null for callers who may not see them.
 * `tenant_name` is the one tenant that is counted; it is empty for all tenants.
 */
export interface SummaryView {
  revision: string;
  vms: VmCounts;
  nodes: NodeStates | null;
  operations: OperationCounts;
  room: RoomView | null;
  largest_vm: LargestVmView | null;
  can_lose_any_node: boolean | null;
  cannot_lose: string[];
  tenant_name: string;
}

export type Survival = "fails" | "survives" | "unknown";

/** Whether a part of the control plane survives; `unknown` if its machines are not known. */
export interface SurvivalView {
  state: Survival;
  detail: string;
}

/** A node has at most one taint of each key. */
export interface Taint {
  key: string;
  value: string;
  effect: TaintEffect;
}

/**
 * REFUSE: the node gets no new VMs that do not tolerate the taint; those on it stay. AVOID: it
 * gets them only if the others are a worse choice.
 */
export type TaintEffect = "avoid" | "refuse" | "unknown";

/**
 * REFUSE: the node gets no new VMs that do not tolerate the taint; those on it stay. AVOID: it
 * gets them only if the others are a worse choice.
 */
export type TaintEffectInput = "avoid" | "refuse";

/** A node has at most one taint of each key. */
export interface TaintInput {
  key: string;
  value?: string;
  effect?: TaintEffectInput;
}

/** The key of the taint to remove. */
export interface TaintKeyInput {
  key: string;
}

/** Targets in Prometheus' HTTP service discovery format; `labels` are added to them. */
export interface TargetGroup {
  targets: string[];
  labels: Record<string, string>;
}

/**
 * A template `name` with a VM's settings, and an image NAME-DISK of each disk but volumes.
 * `clean` and `share_identity` are as for an image. `replace`: take over the names of a template
 * and of images; existing VMs keep their builds.
 */
export interface TemplateCaptureOrderInput {
  name: string;
  clean?: boolean;
  replace?: boolean;
  share_identity?: boolean;
  allow_clear?: boolean;
  description?: string;
}

export interface TemplateList {
  items: TemplateView[];
  next_cursor: string | null;
  revision: string;
}

/** `spec` has only the fields that the template sets. */
export interface TemplateView {
  id: string;
  name: string;
  tenant: string;
  created_at: string;
  description: string;
  labels: Record<string, string>;
  flavor: string | null;
  spec: SpecParts;
}

/**
 * A tenant's key, without its secret. `backed_up`: the control plane's last backup has it. It is
 * destroyed at `destroy_at`, unless it `awaits_confirmation` after a restore of the control
 * plane; `stays_readable` then lists what that does not erase. `running_vms` have the key in
 * their QEMU. `in_clear` is the tenant's data that is not encrypted. Both are cut at 200. The
 * key does not apply in the tenant's `other_cells` of a federation: each needs its own.
 */
export interface TenantKeyView {
  id: string;
  tenant: string;
  tenant_name: string;
  created_at: string;
  updated_at: string;
  kms: KeyServerView | null;
  backed_up: boolean;
  destroy_at: string | null;
  awaits_confirmation: boolean;
  stays_readable: string[];
  encrypted_vms: number;
  encrypted_volumes: number;
  running_vms: string[];
  in_clear: ClearData[];
  in_clear_total: number;
  other_cells: string[];
}

export interface TenantList {
  items: TenantView[];
  next_cursor: string | null;
  revision: string;
}

/**
 * The hub's id of each tenant that it shares with this cell, by the tenant's id here. `names`
 * has the names of all tenants here, for the hub's lists. `owned` has the kinds of objects that
 * the tenant in `owned_by` has here, such as `vm`; null if none was asked about.
 */
export interface TenantMap {
  tenants: Record<string, string>;
  names: Record<string, string>;
  owned: string[] | null;
}

export interface TenantMemberList {
  items: TenantMemberView[];
  next_cursor: string | null;
  revision: string;
}

/**
 * An account with a role in a tenant; `kind` is `user` or `service-account`. `by_group`: the
 * role comes from a provider's group, and was not granted directly.
 */
export interface TenantMemberView {
  id: string;
  name: string;
  kind: string;
  role: Role;
  disabled: boolean;
  by_group: boolean;
}

/**
 * `quota` replaces all limits: an omitted or null limit is removed. `placement_policy`: null
 * removes it, so that the cluster's applies. `budget` is the monthly cost limit, in the currency
 * of its price list; it only warns, and null removes it. `cells` are the other cells of a
 * federation in which the tenant and its roles count. `share_memory`: on nodes with KSM, its VMs
 * share identical memory pages with those of all such tenants, from their next start or
 * migration. Merged pages leak information between guests.
 */
export interface TenantPatchInput {
  description?: string | null;
  quota?: QuotaInput | null;
  placement_policy?: PlacementPolicyInput | null;
  budget?: string | null;
  cells?: string[] | null;
  share_memory?: boolean | null;
}

export interface TenantRole {
  id: string;
  name: string;
  role: string;
}

/**
 * `usage` has a number for each field of `quota`. `cells`: the other cells in which a hub's
 * tenant counts. `from_hub`: in a member, it is one. `has_key`: its new disks are encrypted. In
 * the dry run of a deletion, `notes` name the deleted VMs and the key that it affects.
 */
export interface TenantView {
  id: string;
  name: string;
  description: string;
  created_at: string;
  updated_at: string;
  quota: Quota;
  placement_policy: PlacementPolicy | null;
  budget: string | null;
  usage: Record<string, number>;
  cells: string[];
  from_hub: boolean;
  share_memory: boolean;
  has_key: boolean;
  notes: string[];
}

/** A single-use code that logs a terminal in as the requester; `command` uses it. */
export interface TerminalCodeView {
  code: string;
  command: string;
  expires_at: string;
}

export interface TimesPatchInput {
  notice_s?: number;
  settle_s?: number;
  ready_within_s?: number;
  replace_after_s?: number;
  warm_up_s?: number;
}

/** `value` null tolerates the taint whatever its value is. */
export interface Toleration {
  key: string;
  value: string | null;
}

/** `value` null tolerates the taint whatever its value is. */
export interface TolerationInput {
  key: string;
  value?: string | null;
}

/** The failure domain of an affinity rule. */
export type Topology = "node" | "unknown";

/** The failure domain of an affinity rule. */
export type TopologyInput = "node";

/** `to`: the id of a retained state. Without it, the VM gets an empty TPM. */
export interface TpmResetOrderInput {
  to?: string | null;
}

/**
 * `state` is `none` without a TPM, `new` before its first use, `saved`, or `missing` if a guest
 * has used it and its node has not sent the state.
 */
export interface TpmView {
  state: string;
  saved_at: string | null;
  retained: RetainedTpmView[];
}

/** Where a VM stands in a migration; the first three are the destination's. */
export type TransitStage = "arriving" | "copying" | "migrated" | "received" | "releasing" | "resuming" | "standby" | "stopped" | "stopping" | "unknown";

/** Revokes the trust with exactly these `claims`, or all trusts in a provider. */
export interface TrustEndInput {
  provider: string;
  claims?: Record<string, string> | null;
}

/**
 * A provider's tokens with all these `claims` log in as a service account. `tenant` and `scopes`
 * limit them as those of an API key do.
 */
export interface TrustOrderInput {
  provider: string;
  claims?: Record<string, string>;
  tenant?: string | null;
  scopes?: string[] | null;
}

/**
 * `tenant` is null for a trust that applies to all tenants. `warning` says how others could
 * match its claims; null if no such way is known.
 */
export interface TrustView {
  provider: string;
  provider_name: string;
  claims: Record<string, string>;
  tenant: string | null;
  tenant_name: string | null;
  scopes: string[] | null;
  warning: string | null;
}

/** The CA certificates (PEM) that the hub has stored for a cell. */
export interface TrustedCasInput {
  ca: string;
}

/** A node that has not responded to a drain's query, and since when. */
export interface Unanswered {
  node: string;
  since: string;
}

/**
 * Attempts to create a VM that got no answer. Up to `instances` instances may exist without a
 * record, with `tag` as the value of the tag `novacron`. They count against the limit.
 */
export interface UnconfirmedCreationView {
  vm: string;
  vm_name: string;
  tenant: string;
  tag: string;
  since: string;
  instances: number;
}

/** `name`: a new one, if its own has been taken since. */
export interface UndeleteOrderInput {
  name?: string | null;
}

/**
 * `owner` is the id of the VM, volume, standby series or image that the file was made for.
 * `vm_name` is empty unless the records have its VM, and `node` in a shared pool.
 */
export interface UnrecordedFile {
  kind: "base_image" | "disk" | "standby_copy" | "volume";
  owner: string;
  vm_name: string;
  pool: string;
  node: string;
  name: string;
  used_bytes: number;
}

/** The largest of `total` files. `unchecked` says what could not be listed. */
export interface UnrecordedFiles {
  items: UnrecordedFile[];
  total: number;
  unchecked: string[];
}

/**
 * A VM that `nodes` have and the restored records lack. `group` is its VM group. Without
 * `has_copy`, little is known about it, and its domain can only be adopted.
 */
export interface UnrecordedVmView {
  id: string;
  name: string;
  tenant_name: string;
  nodes: string[];
  is_running: boolean;
  has_copy: boolean;
  addresses: string[];
  group: string;
}

/**
 * Unallocated capacity of nodes and pools, at the same prices; not part of the total. It
 * excludes `days_unknown` days for which no capacity was recorded.
 */
export interface UnusedRoomView {
  items: CostItemView[];
  cost: string | null;
  days_unknown: number;
}

/**
 * `action` is in words, such as `shut down`; `at` is null if it has no fixed time. `by` is its
 * author, as operations name it: `schedule office`, `group web` or `expiry`.
 */
export interface UpcomingAction {
  at: string | null;
  action: string;
  by: string;
}

export interface UpcomingList {
  items: UpcomingAction[];
}

/**
 * The stages of a node's update, in their order. CHECKING, READY and VERIFYING wait for the
 * terminal's check; a run without a terminal passes them. STOPPING: the guests that stay shut
 * down, and the node is taken out of HA. RETURNING waits for the new boot and the node's health.
 * FAILED waits for a person.
 */
export type UpdateStage = "checking" | "evacuating" | "failed" | "ready" | "returning" | "stopping" | "unknown" | "updating" | "verifying";

/**
 * The stages of a node's update, in their order. CHECKING, READY and VERIFYING wait for the
 * terminal's check; a run without a terminal passes them. STOPPING: the guests that stay shut
 * down, and the node is taken out of HA. RETURNING waits for the new boot and the node's health.
 * FAILED waits for a person.
 */
export type UpdateStageInput = "checking" | "evacuating" | "failed" | "ready" | "returning" | "stopping" | "updating" | "verifying";

/**
 * A node's connection from Open vSwitch to its Linux `bridge`, which has the `mtu`. `fault` says
 * why no packet can leave through it now, without the node's name.
 */
export interface UplinkFacts {
  name: string;
  bridge: string;
  mtu: number;
  fault: string;
}

/**
 * What a VM has used in 30 days, of which `days` have metrics. CPU use is in per cent of one
 * CPU. `cpu_percent_by_day` has each day's busiest quarter hour, up to today. `hot_percent` of
 * the quarter hours were above 90 % of its vCPUs. `memory_used_mib` is the peak, and null unless
 * the guest reports it. Network and disks are those of their busiest day.
 */
export interface UsageFigures {
  days: number;
  busiest_cpu_percent: number;
  cpu_percent_by_day: (number | null)[];
  hot_percent: number;
  memory_used_mib: number | null;
  network_bytes_per_day: number;
  disk_bytes_per_day: number;
}

export type UsageKindInput = "node" | "vm";

export interface UsageList {
  items: UsageView[];
  next_cursor: string | null;
  revision: string;
}

/**
 * The summed usage of all nodes, or of the caller's VMs, in complete periods. `objects` counts
 * those that exist now; above `objects_max` the lists are empty. For each time in `at`,
 * `reporting` counts those that have samples, and `cpus` their CPUs. `memory_mib` is the memory
 * of all objects.
 */
export interface UsageTotalView {
  objects: number;
  objects_max: number;
  memory_mib: number;
  since: string;
  period_s: number;
  at: string[];
  reporting: number[];
  cpus: number[];
  series: Record<string, number[]>;
}

export interface UsageView {
  object: string;
  name: string;
  latest: Figures | null;
  as_of: string | null;
}

/**
 * A subnet that a node uses itself; `user` says for what. `routed`: it is reached through a
 * router. `active` is False for a libvirt network that is stopped.
 */
export interface UsedSubnet {
  subnet: string;
  user: string;
  routed: boolean;
  active: boolean;
}

export interface UserList {
  items: UserView[];
  next_cursor: string | null;
  revision: string;
}

/** A new `name` keeps roles, sessions and keys. `login` replaces one at that provider. */
export interface UserPatchInput {
  description?: string | null;
  disabled?: boolean | null;
  name?: string | null;
  login?: LoginOrderInput | null;
}

/**
 * `second_factor`: a one-time password is needed besides the password. `roles` were granted
 * directly, `group_roles` follow from the groups of the last SSO logins. Where there are
 * several, the strongest applies. `cell_roles` are those in the cells of a federation.
 * `from_hub`: the user is a copy, which only the hub changes.
 */
export interface UserView {
  id: string;
  name: string;
  description: string;
  created_at: string;
  updated_at: string;
  disabled: boolean;
  roles: RoleView[];
  has_password: boolean;
  second_factor: boolean;
  logins: ProviderLoginView[];
  group_roles: GroupRoleView[];
  cell_roles: CellRoleView[];
  from_hub: boolean;
}

/**
 * A vault's request to join: its join token, name and address (`host:port`), and a request for
 * its certificate.
 */
export interface VaultEnrolmentInput {
  token: string;
  name: string;
  address: string;
  request: string;
}

/** `approved` is always true: the token is specific to the vault. */
export interface VaultEnrolmentView {
  approved: boolean;
  certificates: IssuedToVault;
}

export interface VaultList {
  items: VaultView[];
  next_cursor: string | null;
  revision: string;
}

/**
 * `address` is where nodes and replicas reach it. `expires_at` is when its certificate expires.
 * `problem` is why it cannot be used now; null if it can.
 */
export interface VaultView {
  id: string;
  name: string;
  created_at: string;
  address: string;
  version: string;
  expires_at: string | null;
  problem: string | null;
}

export type Verdict = "not_judged" | "unknown" | "unusual" | "usual";

/**
 * `booted`: a test VM from the backup started and responded; some guests cannot respond.
 * `problem` is why the backup is not good, empty if it is. `damaged`: the vault has found wrong
 * or missing data. Without it, a `problem` is from a check by an earlier release, which may have
 * failed for any reason. `screenshot` is the name of the picture that the vault keeps.
 */
export interface Verification {
  at: string;
  booted: boolean;
  problem: string;
  damaged: boolean;
  screenshot: string;
}

/**
 * `boots`: besides reading all data, start a VM from the backup. `trial` is that VM's id, and
 * `restore` the operation that creates it. `booted`, `problem`, `damaged` and `screenshot` are
 * the result, as in `Verification`; `noted`: the backup's record has it.
 */
export interface VerifyJournal {
  type: "verify_backup";
  target: string;
  vm: string;
  backup: string;
  boots: boolean;
  trial: string;
  restore: string;
  booted: boolean;
  problem: string;
  damaged: boolean;
  screenshot: string;
  noted: boolean;
}

/** `boot`: after reading all data, also boot a test VM from the backup, without a network. */
export interface VerifyOrderInput {
  boot?: boolean;
}

export interface VersionFacts {
  agent: string;
  libvirt: string;
  qemu: string;
  kernel: string;
}

/** `image` is the name of the first disk's. `proven`: a member has been ready with it. */
export interface VersionView {
  number: number;
  created_at: string;
  template: string;
  image: string;
  has_cloud_init: boolean;
  ready: string;
  proven: boolean;
}

/**
 * Violations by VM, oldest first. A page has all violations of its VMs, and may be empty
 * although more follow. `checked` is the number of VMs that it covers.
 */
export interface ViolationList {
  items: ViolationView[];
  next_cursor: string | null;
  revision: string;
  checked: number;
  warnings: string[];
}

/** A VM of which a rule is not true. `error` says why the rule cannot be evaluated. */
export interface ViolationView {
  rule: string;
  rule_name: string;
  mode: Mode;
  message: string;
  vm: string;
  vm_name: string;
  tenant: string;
  tenant_name: string;
  state: Compliance;
  error: string;
  exempt_until: string | null;
  exempt_reason: string;
}

/**
 * A VM's instance at the cloud `name`; `instance` is null until its creation is confirmed.
 * `as_of` is set while the provider does not answer: the VM is shown as it was then.
 * `stop_loses` says what a stop would destroy; such a VM cannot be stopped. `original` is the id
 * of the VM that has moved here; `held`: that was freed again, so this one cannot start.
 */
export interface VmCloudView {
  name: string;
  instance: string | null;
  type: string;
  state: InstanceState;
  adopted: boolean;
  disks: CloudDisk[];
  public_addresses: string[];
  stop_loses: string;
  as_of: string | null;
  original: string | null;
  held: boolean;
}

/**
 * `standby` is null for a VM that is not replicated. `copies` are listed oldest first.
 * `salvaged` has the disks that the VM left behind when it started from a copy.
 */
export interface VmCopiesView {
  standby: StandbyVmView | null;
  copies: StandbyCopyView[];
  salvaged: SalvagedVolumeView[];
}

/** `by_phase` has the phases in lower case. `waiting` VMs are not in their desired state. */
export interface VmCounts {
  total: number;
  by_phase: Record<string, number>;
  waiting: number;
}

export interface VmGroupList {
  items: VmGroupView[];
  next_cursor: string | null;
  revision: string;
}

/**
 * A change of `template`, `image` or `cloud_init` starts a rolling update. `confirm` lets the
 * group delete members again after a restore of the control plane.
 */
export interface VmGroupPatchInput {
  template?: string;
  image?: string;
  cloud_init?: CloudInitInput | null;
  count?: number;
  scaling?: ScalingPatchInput | null;
  ready?: string;
  spread?: string | null;
  old_first?: boolean;
  times?: TimesPatchInput;
  confirm?: boolean;
}

/**
 * The group as it would be, and the names of the members that would be deleted with their disks:
 * `replaced` by an update, or `removed` as a surplus. `kept` are outdated and stay.
 */
export interface VmGroupPlan {
  group: VmGroupView;
  added: number;
  replaced: string[];
  removed: string[];
  kept: string[];
  warnings: string[];
}

/**
 * `wanted` is `count`, or more during a scheduled peak. The last version is the current.
 * `outdated` counts the members that an update has yet to replace. `problem` says why the group
 * needs a person. A group that is `deleting` goes with its last member.
 */
export interface VmGroupView {
  id: string;
  name: string;
  tenant: string;
  created_at: string;
  updated_at: string;
  count: number;
  wanted: number;
  ready_members: number;
  outdated: number;
  scaling: Scaling | null;
  ready: string;
  spread: string;
  old_first: boolean;
  times: GroupTimes;
  versions: VersionView[];
  members: GroupMemberView[];
  problem: string;
  warnings: string[];
  deleting: boolean;
}

/** A VM that cannot leave the node, or not yet, and the reason. */
export interface VmLeft {
  vm: string;
  name: string;
  reason: string;
}

export interface VmList {
  items: VmView[];
  next_cursor: string | null;
  revision: string;
}

/**
 * `restarts`: the VM would start on another node automatically once its own is confirmed off.
 * `detail` says what would happen, and why; it continues a sentence whose subject is the VM.
 */
export interface VmNodeLossView {
  restarts: boolean;
  detail: string;
}

/**
 * A VM to create or to plan. `spec` is a merge patch over the spec of the `template`: null
 * removes a value. `flavor` sets the size, unless the spec has one. The size of a disk with an
 * image is optional, and so is that of the first disk if the flavor has one. `os` fills in the
 * firmware, devices and first disk that this system needs; it overrides the template, and `spec`
 * overrides it. With `cloud`, the VM is created there, by that cloud's maps of flavors, images
 * and networks. `link` is the link state of all NICs, also of the template's.
 */
export interface VmOrderInput {
  name: string;
  description?: string;
  template?: string | null;
  spec?: SpecPartsInput;
  labels?: Record<string, string | null> | null;
  flavor?: string | null;
  cloud_init?: CloudInitInput | null;
  os?: "windows" | null;
  expiry?: ExpiryOrderInput | null;
  cloud?: string | null;
  link?: "down" | "up";
}

/**
 * The VM and disk that an image was made from; `vm` is null for other tenants. `quiesced`: the
 * guest was stopped, or its file systems were frozen. Unless the image was `cleaned`, `warning`
 * says what its VMs have in common, and other tenants can use it only after a confirmation:
 * `may_share`.
 */
export interface VmOriginView {
  vm: string | null;
  disk: string;
  cleaned: boolean;
  quiesced: boolean;
  may_share: boolean;
  warning: string | null;
}

/**
 * Changes to a VM; a label with the value null is removed. A protected VM cannot be deleted.
 * `next_size` applies at the VM's next start, and may be set while it runs. Null cancels it, and
 * so does a size in `spec`. Null for `expiry` cancels the shutdown and the deletion.
 * `next_image` is the image that a container VM gets at its next start; null cancels that.
 */
export interface VmPatchInput {
  name?: string;
  description?: string | null;
  labels?: Record<string, string | null> | null;
  protected?: boolean | null;
  spec?: SpecPatchInput;
  next_size?: NextSizePatchInput | null;
  next_image?: string | null;
  expiry?: ExpiryPatchInput | null;
}

/** The phase shown to users; it is derived from the record. */
export type VmPhase = "Crashed" | "Deleting" | "Gone" | "Paused" | "Pending" | "Running" | "Starting" | "Stopped" | "Stopping" | "Unknown";

/** The phase shown to users; it is derived from the record. */
export type VmPhaseInput = "Crashed" | "Deleting" | "Gone" | "Paused" | "Pending" | "Running" | "Starting" | "Stopped" | "Stopping" | "Unknown";

/**
 * The result for one VM: it is `recovered` unless there are `obstacles`. `name` and `phase` are
 * those that it then has. `notes` say where it is not as it was.
 */
export interface VmRecoveryView {
  id: string;
  name: string;
  tenant_name: string;
  nodes: string[];
  recovered: boolean;
  phase: VmPhase;
  obstacles: string[];
  notes: string[];
}

/**
 * `items` omits the kinds that the caller may not read. `upcoming` is what the related objects
 * will do to the VM. `login` is the first user of its image, if the catalog names one.
 */
export interface VmRelations {
  items: Relation[];
  upcoming: UpcomingAction[];
  login: string;
}

/**
 * A VM summary. `power` is the desired state, `disk_gib` the size of all its disks. `waits` is
 * the first reason why the VM is not in its desired state: an error, no suitable node, or a node
 * failure. `migration` is the id of the operation that migrates it. `adoption` is `managed` or
 * `watched` for an adopted VM. `started_at` is when a running VM was started or adopted; a live
 * migration does not change it. `cloud` is the name of the VM's cloud, and `cloud_as_of` is set
 * while that does not answer. `links_down` counts its disconnected NICs. `moved_to` is the cloud
 * that a held original has moved to. `networks`, `pools` and `security_groups` name those of its
 * NICs and disks. As a tenant's overlay network may have the name of another network,
 * `network_keys` has the id of each overlay network, and the name of each other one. `image` is
 * the name of the first disk's image. `os` is a word such as `windows`, `debian` or `container`,
 * from the spec or the image's name; empty if they do not tell. All of these are null in a cell
 * of release 0.7.
 */
export interface VmRow {
  id: string;
  name: string;
  tenant: string;
  revision: string;
  created_at: string;
  updated_at: string;
  description: string;
  labels: Record<string, string>;
  protected: boolean;
  power: Power;
  phase: VmPhase;
  node: string | null;
  node_name: string | null;
  generation: number;
  vcpus: number;
  memory_mib: number;
  disk_gib: number;
  addresses: string[];
  flavor: string | null;
  migration: string | null;
  waits: ReasonView | null;
  node_silent_since: string | null;
  node_off_since: string | null;
  adoption: string | null;
  on_node_loss: NodeLoss;
  started_at: string | null;
  vm_group: string | null;
  cloud: string | null;
  cloud_as_of: string | null;
  cloud_held: boolean;
  moved_to: string | null;
  links_down: number;
  networks: string[] | null;
  network_keys: string[] | null;
  pools: string[] | null;
  security_groups: string[] | null;
  image: string | null;
  os: string | null;
  peer_migration: PeerMigrationView | null;
}

export interface VmRowList {
  items: VmRow[];
  next_cursor: string | null;
  revision: string;
}

/**
 * A given field is replaced as a whole. Times are in `timezone`; no `days` means daily. A
 * `shutdown` before `start`, or a `peak_to` before `peak_from`, is on the next day.
 */
export interface VmSchedulePatchInput {
  labels?: Record<string, string>;
  start?: string | null;
  shutdown?: string | null;
  every_s?: number;
  keep?: number;
  peak_from?: string;
  peak_to?: string;
  peak_min?: number;
  days?: WeekdayInput[];
  timezone?: string;
  except_dates?: string[];
}

/**
 * The desired configuration of a VM. `display`: the guest has a screen, which VNC shows.
 * `hot_plug_ports`: how many disks and NICs a running guest can get. `cpu`: its CPU model from
 * the next start on; by default the cluster's. `cdroms`: the guest boots from the first one
 * while its first disk is empty. `devices`: passthrough devices. `hugepages_mib`: the size of
 * the huge pages that its memory consists of. `sockets`: the vCPUs are the cores of this many
 * CPU sockets; null makes each vCPU a socket. New VMs get 1. `container` is set if the first
 * disk has a container image. From its next start on, the running guest can grow to `max_vcpus`
 * and `max_memory_mib`. `cpu_limit`: it gets at most the time of this many CPUs; 0 for no limit.
 */
export interface VmSpec {
  vcpus: number;
  memory_mib: number;
  boot: BootSpec;
  power: Power;
  disks: DiskSpec[];
  nics: NicSpec[];
  placement: PlacementSpec;
  ha: HaSpec;
  migration: MigrationSpec;
  guest: GuestSpec;
  display: boolean;
  hot_plug_ports: number;
  cpu: string | null;
  cdroms: Cdrom[];
  devices: DeviceSpec[];
  hugepages_mib: 0 | 2 | 1024;
  hardware: HardwareSpec;
  sockets: number | null;
  container: ContainerSpec | null;
  max_vcpus: number | null;
  max_memory_mib: number | null;
  cpu_limit: number;
}

/**
 * The observed state of a VM. `migration` is the id of the operation that migrates it; `left_on`
 * are nodes that must still delete its files. `addresses` are those of its `nics`, then others
 * that its guest reports. `node_silent_since`: when the node's agent disconnected or libvirt
 * stopped responding; the other fields are its last report. `node_off_since`: when the node was
 * confirmed off. `node_loss` says what that means for the VM, and which command helps.
 * `virtualization` and `cpu` are those with which the guest was started; empty if unknown.
 * `failed_on` are the nodes that have failed to start it since it last ran. `standby_start` is
 * its last start from a copy, and `salvaged` are the volumes with the disks that it has left
 * behind by such starts. `secure_boot` is `on`, `off` or `unknown`, judged by its UEFI
 * variables; empty unless its spec has Secure Boot. `program` is that of a container VM; during
 * a restart, the last one that has ended. `growth_limits` are the maximum sizes that its guest
 * was started with. `encrypted_disks` are those whose headers say so.
 */
export interface VmStatusView {
  phase: VmPhase;
  node: string | null;
  node_name: string | null;
  generation: number;
  addresses: string[];
  nics: NicStatusView[];
  observed_revision: string;
  conditions: Condition[];
  fault: Problem | null;
  migration: string | null;
  left_on: string[];
  node_silent_since: string | null;
  node_off_since: string | null;
  node_loss: string;
  virtualization: string;
  cpu: string;
  failed_on: FailedStarts[];
  standby_start: StandbyStart | null;
  salvaged: SalvagedOn[];
  secure_boot: string;
  program: ProgramStatus | null;
  growth_limits: GrowthLimits | null;
  encrypted_disks: string[];
}

/** `name`: a new one, if its own has been taken since. `expiry`: by default it has none. */
export interface VmUndeleteOrderInput {
  name?: string | null;
  expiry?: ExpiryPatchInput | null;
}

/**
 * A VM. `flavor` is the name of its flavor, `domain_name` that of its libvirt domain. `uuid` is
 * the system UUID that its guest reads from SMBIOS; null at a cloud. `next_size` is the size
 * that it gets at its next start, if a resize is pending, and `next_image` the name of the
 * container image that it gets then. `vm_group` is the name of the VM group that it is a member
 * of. Of the spec of a VM at a `cloud`, only the size and the power apply, both as the provider
 * reports them. `live_change` is the id of the operation that is changing its running guest. The
 * answer to a request that has begun one has it even if it has already ended. `peer_migration`
 * is set while it migrates between clusters, and for the stopped VM that stays behind. `moved`
 * is set for the original of a VM at a cloud. `source_may_run`: it is held, because the guest
 * from which it was imported may be running.
 */
export interface VmView {
  id: string;
  name: string;
  tenant: string;
  description: string;
  labels: Record<string, string>;
  revision: string;
  created_at: string;
  updated_at: string;
  protected: boolean;
  adoption: Adoption | null;
  domain_name: string;
  uuid: string | null;
  flavor: string | null;
  next_size: NextSize | null;
  next_image: string | null;
  expiry: ExpiryView | null;
  vm_group: string | null;
  cloud: VmCloudView | null;
  live_change: string | null;
  peer_migration: PeerMigrationView | null;
  moved: MovedView | null;
  source_may_run: boolean;
  spec: VmSpec;
  status: VmStatusView;
}

/**
 * After a deletion the volume can be undeleted for `keep_s`; 0 if the deletion is final. `note`
 * says that in words, or why it is final.
 */
export interface VolumeDeletionView {
  keep_s: number;
  note: string;
}

export interface VolumeList {
  items: VolumeView[];
  next_cursor: string | null;
  revision: string;
}

export interface VolumePatchInput {
  protected: boolean;
}

/**
 * `name` is for a volume without a record, which goes to the request's tenant. `node` has the
 * files; it is needed only if several nodes have some, or in a large cluster.
 */
export interface VolumeRecoveryInput {
  id: string;
  name: string;
  node?: string | null;
}

/**
 * `vm` is the VM that has the volume attached, as its disk `disk`; `node` has the files of a
 * detached volume. `outdated`: why it may lack its newest data; empty if it does not.
 * `encrypted` is what its headers say; until it has a file, whether that will be encrypted.
 */
export interface VolumeView {
  id: string;
  name: string;
  tenant: string;
  created_at: string;
  updated_at: string;
  size_gib: number;
  pool: string;
  node: string | null;
  vm: string | null;
  vm_name: string | null;
  disk: string;
  protected: boolean;
  deleting: boolean;
  salvage: SalvageView | null;
  outdated: string;
  encrypted: boolean;
}

/** `fits_after` is computed for at most the first five VMs, each independently. */
export interface WaitingVmView {
  vm: string;
  name: string;
  tenant: string;
  priority: number;
  vcpus: number;
  memory_mib: number;
  since: string;
  reason: string;
  fits_after: RoomMovesView | null;
}

export interface WarningSignView {
  counter: string;
  before: number;
  now: number;
  since: string;
  message: string;
}

/**
 * The action when a guest has started its watchdog and stops feeding it. These are the libvirt
 * actions that fit a VM's desired state: the guest keeps running (RESET, INJECT_NMI), or ends
 * like a crashed one, which is started again if `ha.restart` is set (POWEROFF). A paused guest
 * would be resumed at once, since no user has asked for a pause.
 */
export type Watchdog = "inject-nmi" | "poweroff" | "reset" | "unknown";

/**
 * A node resets once none of its partners has answered for `timeout_s`, 20 to 600.
 * `allow_softdog` accepts a software watchdog, which does not reset a hung kernel.
 */
export interface WatchdogEnableOrderInput {
  nodes?: string[];
  all?: boolean;
  timeout_s?: number;
  allow_softdog?: boolean;
}

/**
 * The action when a guest has started its watchdog and stops feeding it. These are the libvirt
 * actions that fit a VM's desired state: the guest keeps running (RESET, INJECT_NMI), or ends
 * like a crashed one, which is started again if `ha.restart` is set (POWEROFF). A paused guest
 * would be resumed at once, since no user has asked for a pause.
 */
export type WatchdogInput = "inject-nmi" | "poweroff" | "reset";

/** The watchdogs stay disarmed for `for_s`, at most seven days. */
export interface WatchdogPauseOrderInput {
  nodes?: string[];
  all?: boolean;
  for_s: number;
}

/** Either `nodes`, by name or ID, or `all` nodes. */
export interface WatchdogSelectionInput {
  nodes?: string[];
  all?: boolean;
}

/** Only an `armed` node fails over. An `idle` one arms once it has a VM to protect. */
export type WatchdogState = "armed" | "disabled" | "faulty" | "idle" | "paused" | "unknown";

/**
 * A node's watchdog. A failover works only in the `state` `armed`; `why` explains others.
 * `is_armed`: at its last report, isolation for `timeout_s` would have reset the node.
 * `is_disarmed`: the daemon has obeyed a pause, a cordon with `hands_off` or a `disable`.
 * `tested_at` is null unless this `device` has passed a test. `reset_reason` is that of the last
 * reset by the watchdog.
 */
export interface WatchdogView {
  state: WatchdogState;
  why: string;
  enabled: boolean;
  timeout_s: number;
  paused_until: string | null;
  is_armed: boolean;
  is_disarmed: boolean;
  partners: string[];
  device: string;
  device_fault: string;
  is_softdog: boolean;
  period_s: number;
  tested_at: string | null;
  reset_reason: string;
}

/** The names of the selected nodes. Each one's `watchdog` shows when its daemon has obeyed. */
export interface WatchdogsChanged {
  nodes: string[];
}

/**
 * An import's rollback. `asked`: the imported VM was told to stop within `shutdown_s`.
 * `was_running`: its desired state was running until then.
 */
export interface WayBackJournal {
  type: "import_back";
  shutdown_s: number;
  asked: boolean;
  was_running: boolean;
}

export interface WebhookList {
  items: WebhookView[];
  next_cursor: string | null;
  revision: string;
}

/**
 * `hosts` replaces all hosts to which tenants' webhooks may connect. Each is a name or an
 * address, with the port unless that is 443. `*.example.com` matches all subdomains, over https
 * only.
 */
export interface WebhookSettingsPatchInput {
  hosts?: string[] | null;
}

/**
 * `tenant` is null for a cluster-wide webhook. `url` is shown without its query, and that of a
 * chat without its path. `secret` is returned only on creation and rotation; the previous secret
 * stays active until `earlier_secret_until`.
 */
export interface WebhookView {
  id: string;
  name: string;
  tenant: string | null;
  created_at: string;
  url: string;
  form: Form;
  kinds: string[];
  objects: string[];
  delivery: DeliveryView;
  dead_letters: number;
  earlier_secret_until: string | null;
  secret: string | null;
}

export type Weekday = "friday" | "monday" | "saturday" | "sunday" | "thursday" | "tuesday" | "unknown" | "wednesday";

export type WeekdayInput = "friday" | "monday" | "saturday" | "sunday" | "thursday" | "tuesday" | "wednesday";
