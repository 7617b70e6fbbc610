"""Lists every kind of event and every audit action, and checks filters against them.

``tests/reference/test_event_kinds.py`` compares the lists with the source.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence, Set
from difflib import get_close_matches

# Ends a filter term that matches all kinds with its prefix: ``vm.*``.
ALL_BELOW = ".*"


def _kinds(*groups: str) -> frozenset[str]:
    """Expand groups such as ``"vm: created deleted"`` to ``vm.created`` and ``vm.deleted``."""
    parts = (group.partition(":") for group in groups)
    return frozenset(f"{subject}.{word}" for subject, _, words in parts for word in words.split())


# Events that can belong to a tenant, whose users and webhooks see them.
TENANT_EVENTS = _kinds(
    "api_key: created deleted ending stopping",
    "backup: check_failed damaged deleted verified",
    "floating_ip: changed created deleted",
    "image: created deleted failed ready shared updated",
    "load_balancer: backend_failing backend_healthy changed created deleted",
    "router: changed created deleted gateway_moved",
    "schedule: changed created deleted",
    "security_group: changed created deleted",
    "service_account: changed created deleted role_granted role_revoked trusted untrusted",
    "ssh_key: created deleted",
    "standby: changed created deleted",
    "template: created deleted shared",
    "tenant: changed",
    "tenant_network: changed created deleted",
    """vm:
        absent adopted as_recorded attach_volume_requested backed_up backup_failed changed
        changed_outside clone_requested cloned crashed created delete_requested
        delete_snapshot_requested deleted detach_volume_requested disk_moved displaced
        eject_cd_requested failed files_kept files_merged_outside found_released
        grow_disk_requested insert_cd_requested io_failed leftover limit_disk_requested
        located lost_with_node merge_failed
        migrate_requested migrated migrating migration_undone move_disk_requested nic_added
        nic_changed nic_removed node_lost not_found pause_requested paused placed reboot_failed
        reboot_requested rebound released remove_disk_requested reset_failed reset_requested
        resize_postponed resized restarting restore_requested restored resume_requested
        revert_requested running shut_off shutdown_requested snapshot_requested
        standby_placed start_failed start_requested started_from_standby starting
        stop_requested stopped tpm_rejected tpm_reset unproven""",
    "vm: expired expiry_cancelled gone not_ready ready removal_cancelled removal_started",
    "vm: image_changed rule_warned",
    "vm: recovered",
    "vm_group: changed created degraded delete_requested deleted recovered rule_warned scaled",
    "volume: created deleted files_kept released restore_requested restored salvaged",
    "webhook: created deleted replayed secret_rotated tested",
)
# Events that only roles of the whole cluster see.
CLUSTER_EVENTS = _kinds(
    "admission_rule: changed created deleted",
    "alert: fired resolved",
    "alert_route: created deleted failing gave_up recovered",
    "api_key: admin_created",
    "backup_plan: changed created deleted",
    "backup_target: adopted created deleted unusable usable",
    "cell: changed created deleted joined left",
    "cloud: changed created deleted",
    "cluster: clock_doubted clock_trusted hub_joined hub_left restore_confirmed",
    """cluster:
        backed_up leader_stepped_down made ovn_changed rebalance_planned rebalance_requested
        rebalanced recovered restored settings_changed store_repaired upgrade_finalized""",
    "cluster: certificate_failed certificate_issued certificate_removed certificate_set",
    "event_rule: acted changed created deleted disabled skipped would_act",
    "event_sink: created deleted replayed tested",
    "flavor: created deleted shared",
    "identity_provider: changed created deleted role_granted role_revoked",
    "import: confirmed_off copied created deleted failed old_runs old_stopped started went_back",
    "import_source: changed created deleted",
    "network: changed created deleted shared",
    """node:
        admitted booted came_back cannot_run_guests cordoned declared_gone drain_requested
        drained duplicate fault_accepted fence_requested hardware_failing hardware_repaired
        hardware_worn joined lost not_switched_off off ovn_changed power_changed
        power_failed power_proven power_reachable power_says_off power_test_requested
        power_unreachable ready removed replaced revoked runs_guests_again shared silent stays_off
        switched_on switching_off tainted uncordoned unrecorded_vms untainted
        waits_for_approval was_not_off""",
    "node: pool_failed pool_recovered",
    "placement_rule: created deleted",
    "pool: changed created deleted shared",
    "price_list: created deleted",
    "session: copied",
    "silence: created deleted ended",
    "tenant: created deleted",
    """user:
        changed created deleted login_added password_changed role_granted role_revoked
        second_factor_begun second_factor_ended""",
    "vault: created deleted joined unusable usable",
)
EVENTS = TENANT_EVENTS | CLUSTER_EVENTS
# The keys in the data of events about VMs, nodes and alerts, for warnings about event rules.
_DATA_KEYS = """
    address agent backup behind boot_id changed changed_snapshots clone clone_name code count
    destination detail devices disk domain effect files generation labels left_alone_on mac
    memory_mib missing_from missing_until mode name network new_node new_node_name node node_name
    operation original original_name part plug pool power proof reason reasons recorded_node replica
    retained rule severity source summary taint target to uses vcpus vms volumes why
"""
DATA_KEYS = frozenset(_DATA_KEYS.split())
AUDIT_ACTIONS = _kinds(
    "access: refused",
    "admission_rule: change create delete exempt unexempt",
    "alert_route: create delete test",
    "api_key: create create_admin delete",
    "backup: delete verify",
    "backup_plan: change create delete",
    "backup_target: adopt create delete",
    "cell: change create delete",
    "cloud: change create delete",
    "cluster: confirm_restore",
    "cluster: create_cell_token join_hub leave_hub set_cap set_cell_labels",
    """cluster:
        backup change_settings finalize_upgrade rebalance repair_store restore selftest
        step_down""",
    "cluster: remove_certificate renew_certificate set_certificate",
    "event_rule: change create delete",
    "event_sink: create delete replay test",
    "flavor: create delete share",
    "floating_ip: change create delete",
    "identity_provider: change create delete grant_role revoke_role unlock",
    "image: create delete import protect share unprotect upload",
    "import: back confirm_off copy create delete",
    "import_source: change create delete",
    "join_token: created withdrawn",
    "load_balancer: change create delete",
    "login_link: create",
    "network: change create delete share",
    """node:
        accept_fault admitted confirm_off cordoned drain fence power_test remove_lost removed
        revoked set_power share tainted uncordoned untainted waits_for_approval""",
    "operation: cancel",
    "placement_rule: create delete",
    "pool: change create delete share",
    "price_list: backdate create delete",
    "router: change create delete",
    "schedule: change create delete",
    "security_group: change create delete",
    "service_account: change create delete grant_role revoke_role trust untrust",
    "session: end end_copied open",
    "silence: create delete",
    "ssh_key: create delete",
    "standby: change create delete",
    "template: create delete share",
    "tenant: change create delete",
    "tenant_network: change create delete",
    """user:
        add_login begin_second_factor change create delete end_second_factor grant_role
        lock_second_factor log_out_at_provider lose_groups revoke_role set_password""",
    "vault: create delete join",
    "vm: expire recover remove_tpm reset_tpm",
    """vm:
        add_nic adopt apply_recommendation attach_volume backup change clone
        console_screenshot console_serial console_vnc create delete delete_snapshot
        detach_volume dismiss_recommendation eject_cd grow_disk import insert_cd limit_disk locate
        manage merge migrate move_disk pause reboot release remove_disk remove_nic reset
        restore resume revert revert_restart set_nic shutdown snapshot soft_shutdown standby_start
        start stop undismiss_recommendation""",
    "vm_group: change create delete rollback scale",
    """volume:
        create delete dismiss_recommendation protect recover restore undismiss_recommendation
        unprotect""",
    "webhook: create delete replay rotate_secret test",
)


def kind_matches(kind: str, terms: Sequence[str]) -> bool:
    """Return whether a kind matches one of the terms; no terms match every kind."""
    if not terms or kind in terms:
        return True
    return any(t.endswith(ALL_BELOW) and kind.startswith(t.removesuffix("*")) for t in terms)


def unmatched_terms(terms: Sequence[str], kinds: Set[str]) -> Iterator[tuple[int, str]]:
    """Yield the index of each term that matches none of ``kinds``, with cause and remedy."""
    for index, term in enumerate(terms):
        if not _matches_any(term, kinds):
            yield index, f"{term} matches nothing: {_explanation(term, kinds)}"


def _matches_any(term: str, kinds: Set[str]) -> bool:
    return term in kinds or any(kind_matches(kind, (term,)) for kind in kinds)


def _explanation(term: str, kinds: Set[str]) -> str:
    if kinds >= TENANT_EVENTS and _matches_any(term, CLUSTER_EVENTS):
        return "such events belong to the cluster, not to a tenant"
    groups = {kind.partition(".")[0] + ALL_BELOW for kind in kinds}
    stem = term.removesuffix("*").removesuffix(".")
    if "." in stem:
        nearest = get_close_matches(stem, kinds, n=1)
    else:
        nearest = get_close_matches(stem + ALL_BELOW, groups, n=1)
    return f"did you mean {nearest[0]}?" if nearest else 'the manual lists them in "Event kinds"'
