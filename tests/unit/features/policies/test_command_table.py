"""Requires a decision for each command of a client: whether admission rules may refuse it."""

from __future__ import annotations

from collections import Counter
from typing import get_args

from controlplane.commands.admission_exemptions import EXEMPTIONS
from controlplane.commands.forwardable import forwardable

# They create or change a VM, or a group's members, as a user wishes.
CHECKED = """
    create_vm create_cloud_vm clone_vm start_import restore_as_vm restore_disk change_vm
    apply_recommendation add_nic remove_nic set_nic_groups grow_disk move_disk remove_disk
    limit_disk attach_volume detach_volume insert_cd eject_cd reset_tpm create_vm_group
    change_vm_group delete_vm_group release_member create_schedule change_schedule undelete_vm
    request_capture set_nic_link begin_arrival begin_drill request_cloud_move
"""
# They change nothing of a VM that a rule can read. They are tested like the others, to no effect.
NO_VM_CHANGE = """
    accept_backup
    accept_fault add_admin_token add_cell add_placement_rule add_silence add_ssh_key add_trust
    apply_directory approve_node attach_floating_ip begin_second_factor change_account
    change_admission_rule change_backup_plan change_cell change_cloud change_event_rule
    change_image_catalog change_import_source change_load_balancer change_pool change_provider
    change_router change_security_group change_settings change_standby change_tenant choose_cell
    confirm_old_off confirm_restore confirm_second_factor count_guess create_account
    create_admission_rule create_alert_route create_api_key create_backup_plan create_backup_target
    create_cell_token create_cloud create_event_rule create_event_sink create_flavor
    create_floating_ip create_import_source create_load_balancer create_login_link create_network
    create_outside_network create_ovn_network create_pool create_price_list create_provider
    create_router create_security_group create_standby create_template create_tenant create_volume
    create_webhook delete_account delete_admission_rule delete_alert_route delete_api_key
    delete_backup_plan delete_backup_target delete_cloud delete_event_rule delete_event_sink
    delete_flavor delete_floating_ip delete_image delete_import_source delete_load_balancer
    delete_network delete_placement_rule delete_pool delete_price_list delete_provider delete_router
    delete_schedule delete_security_group delete_ssh_key delete_standby delete_template
    delete_tenant delete_volume delete_webhook dismiss_recommendation end_second_factor end_session
    end_sign_ons end_silence end_trusts enrol enrol_vault fail_image finalize_upgrade forget_backup
    index_backups join_hub leave_hub make_join_token move_backup_target note_copy
    note_event_sink_test note_failed_delivery_test note_key_uses note_power_check note_route_test
    note_trusted_cas close_subnets drop_network_tags
    create_recovery_plan change_recovery_plan delete_recovery_plan forget_boots note_continuation
    change_peer create_peer_token link_peer note_peer_cas record_seed_read use_peer_token
    note_webhook_test note_wrong_code open_program_session open_session protect_image protect_volume
    record_image_download
    prove_newest record_backup record_console record_refusals record_store_repair register_image
    recover_volume request_backup_export request_export begin_export_read end_export_read
    store_captured_images note_full_replica request_backup_files
    release_choice remove_cell remove_node remove_public_certificate remove_taint remove_vault
    renew_certificate renew_public_certificate renew_session replay_event_sink replay_webhook_events
    replay_webhook_since request_import_copy request_power_test request_selftest request_verify
    record_backup_copy request_target_recovery
    reset_guesses revoke_node rotate_webhook_secret route_network set_cap set_cell_labels
    set_cordon set_exemption set_network_dns
    set_group_role set_password set_power set_preferences set_public_certificate set_role set_share
    set_taint settle_guess sign_on skip_image_update step_down store_content update_image
    use_login_link withdraw_join_token purge_deleted purge_before undelete_volume
    request_watchdog_test enable_watchdog disable_watchdog pause_watchdog
    delete_maintenance_run renew_maintenance_lease report_maintenance_step
    create_tenant_key rewrap_tenant_key schedule_key_destruction cancel_key_destruction encrypt_vm
    note_key_sent
"""
HOW_TO_CLASSIFY = """Add the tag of each command to exactly one of these:
- EXEMPTIONS in controlplane/commands/admission_exemptions.py, under its reason, if it starts,
  stops, migrates or deletes a VM, or brings one back as it was;
- CHECKED in this module, if it creates or changes a VM as a user wishes. If a saga or a loop makes
  that change later, also give the command a method vm_changes (see StatesVmChanges);
- NO_VM_CHANGE in this module, if it changes nothing of a VM that a rule can read."""


def test_every_command_is_classified_once():
    tags = {command.__struct_config__.tag for command in get_args(forwardable(None))}
    exempt = (tag for listed in EXEMPTIONS.values() for tag in listed)
    counts = Counter((*exempt, *CHECKED.split(), *NO_VM_CHANGE.split()))

    assert [tag for tag in sorted(tags) if counts[tag] != 1] == [], HOW_TO_CLASSIFY
    assert counts.keys() <= tags, "remove the commands that no longer exist"
