"""Lists the kinds of resources, events and audit actions, without loading their records.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the catalog.
"""

_RESOURCE_KINDS = """
admission-rule
alert-route
backup-plan
backup-target
cell
cloud
event-rule
event-sink
flavor
floating-ip
identity-provider
image
import
import-source
load-balancer
maintenance-run
network
peer
placement-rule
pool
price-list
recovery-plan
router
schedule
security-group
service-account
silence
ssh-key
standby
template
tenant
user
vault
vm-group
volume
webhook
"""
RESOURCE_KINDS = frozenset(_RESOURCE_KINDS.split())

_EVENT_KINDS = """
admission_rule.changed admission_rule.created admission_rule.deleted
alert.fired alert.resolved
alert_route.created alert_route.deleted alert_route.failing alert_route.gave_up
alert_route.recovered
api_key.admin_created api_key.created api_key.deleted api_key.ending api_key.stopping
backup.accepted backup.check_failed backup.damaged backup.deleted backup.exported backup.unusual
backup.verified
backup_plan.changed backup_plan.created backup_plan.deleted
backup_target.adopted backup_target.copy_lost backup_target.copy_set backup_target.copy_stopped
backup_target.created backup_target.deleted backup_target.unusable backup_target.usable
cell.changed cell.created cell.deleted cell.joined cell.left
cloud.changed cloud.created cloud.deleted
cluster.backed_up cluster.certificate_failed cluster.certificate_issued cluster.certificate_removed
cluster.certificate_set cluster.clock_doubted cluster.clock_trusted cluster.hub_joined
cluster.hub_left cluster.leader_stepped_down cluster.made cluster.not_shut_down cluster.ovn_changed
cluster.rebalance_planned cluster.rebalance_requested cluster.rebalanced cluster.recovered
cluster.restore_confirmed cluster.restored cluster.settings_changed cluster.shut_down
cluster.shutting_down cluster.started cluster.store_repaired cluster.upgrade_finalized
event_rule.acted event_rule.changed event_rule.created event_rule.deleted event_rule.disabled
event_rule.skipped event_rule.would_act
event_sink.created event_sink.deleted event_sink.replayed event_sink.tested
flavor.created flavor.deleted flavor.shared
floating_ip.changed floating_ip.created floating_ip.deleted
identity_provider.changed identity_provider.created identity_provider.deleted
identity_provider.role_granted identity_provider.role_revoked
image.created image.deleted image.failed image.ready image.shared image.updated
import.confirmed_off import.copied import.created import.deleted import.failed import.old_runs
import.old_stopped import.started import.went_back
import_source.changed import_source.created import_source.deleted
load_balancer.backend_failing load_balancer.backend_healthy load_balancer.changed
load_balancer.created load_balancer.deleted
maintenance_run.cancelled maintenance_run.created maintenance_run.deleted maintenance_run.resumed
maintenance_run.stopped maintenance_run.succeeded
network.changed network.created network.deleted network.shared
node.admitted node.booted node.came_back node.cannot_run_guests node.cordoned node.declared_gone
node.drain_requested node.drained node.duplicate node.fault_accepted node.fence_requested
node.hardware_failing node.hardware_repaired node.hardware_worn node.joined node.lost
node.not_switched_off node.not_updated node.off node.ovn_changed node.pool_failed node.pool_fencing
node.pool_lost node.pool_recovered node.power_changed node.power_failed node.power_proven
node.power_reachable node.power_says_off node.power_test_requested node.power_unreachable node.ready
node.removed node.replaced node.revoked node.runs_guests_again node.self_fenced node.shared
node.silent node.stays_off node.switched_on node.switching_off node.tainted node.uncordoned
node.unrecorded_vms node.untainted node.update_ready node.updated node.waits_for_approval
node.was_not_off node.watchdog_disabled node.watchdog_enabled node.watchdog_failed
node.watchdog_paused node.watchdog_resumed node.watchdog_tested
peer.changed peer.created peer.deleted
placement_rule.created placement_rule.deleted
pool.changed pool.created pool.deleted pool.shared
price_list.created price_list.deleted
recovery_plan.changed recovery_plan.created recovery_plan.deleted recovery_plan.stage_started
router.changed router.created router.deleted router.gateway_moved
schedule.changed schedule.created schedule.deleted
security_group.changed security_group.created security_group.deleted
service_account.changed service_account.created service_account.deleted service_account.role_granted
service_account.role_revoked service_account.trusted service_account.untrusted
session.copied
silence.created silence.deleted silence.ended
ssh_key.created ssh_key.deleted
standby.changed standby.created standby.deleted
template.created template.deleted template.shared
tenant.changed tenant.created tenant.deleted tenant.key_available tenant.key_changed
tenant.key_created tenant.key_destroyed tenant.key_destruction_scheduled tenant.key_recovered
tenant.key_refused tenant.key_restored tenant.key_sent tenant.key_unreachable
tenant_network.changed tenant_network.created tenant_network.deleted
user.changed user.created user.deleted user.login_added user.password_changed user.role_granted
user.role_revoked user.second_factor_begun user.second_factor_ended
vault.created vault.deleted vault.joined vault.unusable vault.usable
vm.absent vm.adopted vm.arrived vm.as_recorded vm.attach_volume_requested vm.backed_up
vm.backup_failed vm.change_failed vm.changed vm.changed_outside vm.clone_requested vm.cloned
vm.crashed vm.created vm.delete_requested vm.delete_snapshot_requested vm.deleted vm.departed
vm.departure_cancelled vm.detach_volume_requested vm.disk_moved vm.displaced vm.eject_cd_requested
vm.encrypted vm.expired vm.expiry_cancelled vm.exported vm.failed vm.failed_over vm.files_kept
vm.files_merged_outside vm.found_released vm.gone vm.grow_disk_requested vm.image_changed
vm.insert_cd_requested vm.io_failed vm.left_recovery_plan vm.leftover vm.limit_disk_requested
vm.located vm.lost_with_node vm.merge_failed vm.migrate_requested vm.migrated vm.migrating
vm.migration_undone vm.move_disk_requested vm.moved_to_cloud vm.nic_added vm.nic_changed
vm.nic_removed vm.node_lost vm.not_found vm.not_ready vm.old_guest_runs vm.pause_requested vm.paused
vm.placed vm.purged vm.ran_twice vm.ready vm.reboot_failed vm.reboot_requested vm.rebound
vm.reclaimed vm.recovered vm.released vm.removal_cancelled vm.removal_started
vm.remove_disk_requested vm.replicated vm.replication_ended vm.reset_failed vm.reset_requested
vm.resize_postponed vm.resized vm.restarting vm.restore_requested vm.restored vm.resume_requested
vm.returned vm.revert_requested vm.rule_warned vm.running vm.shut_off vm.shutdown_requested
vm.snapshot_requested vm.standby_placed vm.start_failed vm.start_requested vm.started_from_standby
vm.starting vm.stop_requested vm.stopped vm.stopping_for_maintenance vm.tpm_rejected vm.tpm_reset
vm.undeleted vm.unproven
vm_group.changed vm_group.created vm_group.degraded vm_group.delete_requested vm_group.deleted
vm_group.recovered vm_group.rule_warned vm_group.scaled
volume.created volume.deleted volume.files_kept volume.purged volume.released
volume.restore_requested volume.restored volume.salvaged volume.undeleted
webhook.created webhook.deleted webhook.replayed webhook.secret_rotated webhook.tested
"""
EVENT_KINDS = frozenset(_EVENT_KINDS.split())

_AUDIT_ACTIONS = """
access.refused
admission_rule.change admission_rule.create admission_rule.delete admission_rule.exempt
admission_rule.unexempt
alert_route.create alert_route.delete alert_route.test
api_key.create api_key.create_admin api_key.delete
backup.accept backup.cloud_restore backup.delete backup.download backup.download_files backup.export
backup.list_files backup.verify
backup_plan.change backup_plan.create backup_plan.delete
backup_target.adopt backup_target.copy backup_target.create backup_target.delete
backup_target.recover backup_target.stop_copy
cell.change cell.create cell.delete
cloud.change cloud.create cloud.delete
cluster.backup cluster.change_settings cluster.confirm_restore cluster.create_cell_token
cluster.finalize_upgrade cluster.join_hub cluster.leave_hub cluster.rebalance
cluster.remove_certificate cluster.renew_certificate cluster.repair_store cluster.restore
cluster.selftest cluster.set_cap cluster.set_cell_labels cluster.set_certificate cluster.shutdown
cluster.start cluster.step_down
event_rule.change event_rule.create event_rule.delete
event_sink.create event_sink.delete event_sink.replay event_sink.test
flavor.create flavor.delete flavor.share
floating_ip.change floating_ip.create floating_ip.delete
identity_provider.change identity_provider.create identity_provider.delete
identity_provider.grant_role identity_provider.revoke_role identity_provider.unlock
image.create image.delete image.download image.import image.protect image.share image.unprotect
image.upload
import.back import.confirm_off import.copy import.create import.delete
import_source.change import_source.create import_source.delete
join_token.created join_token.withdrawn
load_balancer.change load_balancer.create load_balancer.delete
login_link.create
maintenance_run.cancel maintenance_run.create maintenance_run.delete maintenance_run.resume
network.change network.create network.delete network.share
node.accept_fault node.admitted node.confirm_off node.cordoned node.drain node.fence node.power_test
node.remove_lost node.removed node.revoked node.set_power node.share node.tainted node.uncordoned
node.untainted node.update node.waits_for_approval node.watchdog_disabled node.watchdog_enabled
node.watchdog_paused node.watchdog_resumed node.watchdog_test
operation.cancel
peer.change peer.continue peer.create peer.create_token peer.delete peer.use_token
placement_rule.create placement_rule.delete
pool.change pool.create pool.delete pool.share
price_list.backdate price_list.create price_list.delete
recovery_plan.change recovery_plan.create recovery_plan.delete recovery_plan.failover
recovery_plan.migrate recovery_plan.test
router.change router.create router.delete
schedule.change schedule.create schedule.delete
security_group.change security_group.create security_group.delete
service_account.change service_account.create service_account.delete service_account.grant_role
service_account.revoke_role service_account.trust service_account.untrust
session.end session.end_copied session.open
silence.create silence.delete
ssh_key.create ssh_key.delete
standby.change standby.create standby.delete
template.create template.delete template.share
tenant.change tenant.create tenant.create_key tenant.delete tenant.destroy_key tenant.erase_key
tenant.restore_key tenant.send_key tenant.set_key
tenant_network.change tenant_network.create tenant_network.delete
user.add_login user.begin_second_factor user.change user.create user.delete user.end_second_factor
user.grant_role user.lock_second_factor user.log_out_at_provider user.lose_groups user.revoke_role
user.set_password
vault.create vault.delete vault.join
vm.add_nic vm.adopt vm.apply_recommendation vm.attach_volume vm.backup vm.capture vm.change vm.clone
vm.clone_copy vm.cloud_migrate vm.cloud_return vm.confirm_off vm.console_screenshot
vm.console_serial vm.console_vnc vm.create vm.delete vm.delete_snapshot vm.depart vm.detach_volume
vm.dismiss_recommendation vm.download vm.eject_cd vm.encrypt vm.expire vm.export vm.grow_disk
vm.import vm.insert_cd vm.limit_disk vm.locate vm.manage vm.merge vm.migrate vm.move_disk vm.pause
vm.peer_migrate vm.purge vm.read_cloud_init vm.reboot vm.reclaim vm.recover vm.release
vm.remove_disk vm.remove_nic vm.remove_tpm vm.replicate vm.reset vm.reset_tpm vm.restore vm.resume
vm.revert vm.revert_restart vm.set_nic vm.shutdown vm.snapshot vm.soft_shutdown vm.standby_start
vm.start vm.stop vm.undelete vm.undismiss_recommendation
vm_group.change vm_group.create vm_group.delete vm_group.rollback vm_group.scale
volume.create volume.delete volume.dismiss_recommendation volume.protect volume.purge volume.recover
volume.restore volume.undelete volume.undismiss_recommendation volume.unprotect
webhook.create webhook.delete webhook.replay webhook.rotate_secret webhook.test
"""
AUDIT_ACTIONS = frozenset(_AUDIT_ACTIONS.split())
