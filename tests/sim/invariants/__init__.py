"""Invariants of the simulation, one function each: for every step, and for the healed cluster.

An invariant is a function ``(before, event) -> iterator of complaints`` over the replay as it was
before the event. It knows nothing of how the product works. The same functions are meant for other
recorded histories than the simulation's. Which promises they stand for:

I1 one runner             single_runner, returned_guest_is_held
I2 authority to start     start_was_permitted, generation_used_once, generations_only_rise
I3 nothing is lost        nothing_acknowledged_is_lost; at rest: acknowledged_is_kept
I4 linearizability        what_is_there_is_found; of recorded histories: tests/histories
I5 one end                operation_ends_once; at rest: everything_settles
I6 effects at most once   moves_are_begun_once, restarted_once, generation_used_once
I7 idempotency            key_is_used_once
I8 clean unwind           at rest: nothing_is_left_over
I9 capacity               within_capacity
I10 quota                 quota_is_kept, usage_is_a_recount
I11 audit                 changes_are_audited, history_is_dense, audit_records_are_linked
I12 tenants apart         tenants_are_apart, ended_rights_are_refused
I13 fenced writers        written_by_the_leader
I14 a node's rights       of certificates, not simulated:
                          tests/unit/core/sessions/test_agent_sessions.py
I15 guests go on          end_was_wanted, pause_was_wanted
I16 no silent drop        at rest: replicas_agree
I17 deleted is gone       erased_was_deleted, deleted_is_gone
I18 secrets               secrets_are_sealed
I19 monotone views        views_are_monotone
I20 bounds                nothing_grows_without_bound
I21 brake                 start_has_no_rival, off_is_proven, off_node_has_no_agent,
                          running_vm_keeps_its_node, false_proof_is_reported,
                          brake_is_respected
I22 migration             owner_has_the_guest, owner_has_the_files, claim_outlives_the_guest,
                          arrived_guest_is_not_cleaned, last_copy_is_kept
I23 version skew          all of them, in the seeds that begin with the release before;
                          sign_on_awaits_the_upgrade, rebalancing_awaits_the_upgrade
I24 liveness              no_process_dies_by_itself; at rest: everything_settles; the loop itself
                          finds one that is busy without end
I25 backups               backup_is_the_disk, backup_has_the_disks_alone
I26 clones                clone_is_its_original; at rest: everything_settles
I27 moves of disks        moved_disk_keeps_its_data; at rest: nothing_is_left_over
I28 standbys              copy_is_the_disk, standby_start_is_proven, missing_minutes_are_kept,
                          current_standby_can_start
I29 imports               never_both_guests, old_guest_is_proven_off, new_guest_has_the_old_data,
                          source_is_left_alone; at rest: ImportWitness.complaints
I30 overlay networks      packets_stay_in_their_network, nic_is_in_one_place,
                          destination_can_connect; at rest: OverlayWitness.complaints
I31 identity providers    ended_sign_ons_are_refused, lies_are_refused, one_account_for_a_subject,
                          directory_locks_nobody, logins_need_no_provider
I32 rebalancing           moving_vm_fits_on_both, reserved_room_is_kept, balancer_leaves_alone,
                          no_move_begins_in_trouble, waiting_vm_is_not_locked, move_is_made_once,
                          one_run_at_a_time, queue_keeps_its_order; at rest: everything_settles
I33 the ledger            at rest: ledger_is_what_was_committed, days_are_closed_alike
I34 next sizes            record_has_the_size_of_the_guest, reboot_is_no_power_off
I35 TPMs                  guest_finds_its_secret, recorded_tpm_never_goes_back,
                          generation_id_follows_reverts, guest_keeps_its_tpm;
                          at rest: TpmWitness.complaints
I36 groups and routers    no_packet_passes_without_a_rule, gateways_are_admitted_nodes,
                          active_gateway_has_an_uplink, gateways_do_not_fail_back,
                          outside_addresses_are_unique; at rest: RouterWitness.complaints
I37 base images in Ceph   base_image_outlives_its_disks
I38 people's decisions    data_is_deleted_by_decision, guest_is_stopped_by_decision
I39 addresses             address_has_one_guest
I40 filters               filter_is_removed_by_decision
I41 admission rules       denied_vm_is_not_recorded
I42 reverts               revert_follows_the_end_of_the_guest, no_start_overtakes_a_revert
I43 saved memory          memory_is_resumed_once
I44 merges                header_follows_the_flush, helper_ends_before_its_vm_leaves
I45 deleted VMs           kept_files_await_their_purge, live_files_are_never_purged,
                          deleted_vm_never_runs, undelete_starts_nothing,
                          undeleted_vm_has_its_data, kept_disks_cost_no_space,
                          retention_is_served; at rest: deletions_have_settled
I46 exports               export_is_the_disk, export_keeps_checkpoints, capture_is_all_or_nothing;
                          at rest: export_leftovers
I47 live changes          guest_has_no_more_than_its_record, nic_has_one_guest, link_stays_down,
                          virtual_ip_has_one_tenant; at rest: changes_have_settled
I48 direct copies         checkpoint_names_no_used_file; at rest: CopyTrouble.complaints
I49 newer QEMUs           connections_need_two_new_qemus
I50 files of backups      download_is_the_file, helpers_are_counted, browsed_backup_is_kept,
                          emptied_node_has_no_helper, helper_ends_before_its_record;
                          at rest: HelperWitness.complaints
I51 disk encryption       encrypted_data_keeps_its_key, key_outlives_its_files,
                          key_follows_its_disks; at rest: KeyWitness.complaints
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator

from tests.sim.invariants import (
    backup_files,
    backups,
    ceph_images,
    clones,
    decisions,
    deleted,
    disk_moves,
    encryption,
    exports,
    guests,
    imports,
    live_changes,
    losses,
    memory,
    merges,
    moves,
    next_sizes,
    overlays,
    qemu_releases,
    rebalances,
    records,
    reverts,
    routers,
    sign_ons,
    standbys,
    teams,
    tpms,
)
from tests.sim.invariants.settled import Found, everything_settles, replicas_agree
from tests.sim.observers.events import Committed, SimEvent
from tests.sim.observers.replay import Replay

__all__ = ["INVARIANTS", "Found", "Judge", "Violation", "everything_settles", "replicas_agree"]

Invariant = Callable[[Replay, SimEvent], Iterator[str]]
# One of these, or one of those that are looked at when all has come to rest.
Check = Callable[..., Iterator[str]]


class Violation(AssertionError):
    """An invariant does not hold; ``name`` is its function's."""

    def __init__(self, name: str, complaint: str) -> None:
        super().__init__(f"{name}: {complaint}")
        self.name = name


class Judge:
    """Judges each event as it comes, and remembers what it has seen."""

    def __init__(self, invariants: Iterable[Invariant] | None = None) -> None:
        self.replay = Replay()
        self._invariants = tuple(INVARIANTS if invariants is None else invariants)

    def retire(self, invariants: Collection[Invariant]) -> None:
        self._invariants = tuple(
            invariant for invariant in self._invariants if invariant not in invariants
        )

    def take(self, event: SimEvent) -> None:
        """Raise Violation when the event may not happen after what happened before.

        What a restore writes is judged once it is whole.
        """
        restores = self.replay.restoring and isinstance(event, Committed)
        for invariant in () if restores else self._invariants:
            for complaint in invariant(self.replay, event):
                raise Violation(invariant.__name__, complaint)
        self.replay.take(event)


INVARIANTS: tuple[Invariant, ...] = (
    guests.single_runner,
    guests.generation_used_once,
    guests.start_was_permitted,
    guests.generations_only_rise,
    guests.returned_guest_is_held,
    guests.end_was_wanted,
    guests.pause_was_wanted,
    guests.restarted_once,
    guests.erased_was_deleted,
    guests.deleted_is_gone,
    guests.last_copy_is_kept,
    deleted.kept_files_await_their_purge,
    deleted.live_files_are_never_purged,
    deleted.deleted_vm_never_runs,
    deleted.undelete_starts_nothing,
    deleted.undeleted_vm_has_its_data,
    deleted.kept_disks_cost_no_space,
    deleted.retention_is_served,
    moves.start_has_no_rival,
    moves.moves_are_begun_once,
    moves.owner_has_the_guest,
    moves.owner_has_the_files,
    moves.checkpoint_names_no_used_file,
    moves.claim_outlives_the_guest,
    moves.arrived_guest_is_not_cleaned,
    losses.off_is_proven,
    losses.off_node_has_no_agent,
    losses.running_vm_keeps_its_node,
    losses.false_proof_is_reported,
    losses.brake_is_respected,
    backups.backup_is_the_disk,
    backups.backup_has_the_disks_alone,
    ceph_images.base_image_outlives_its_disks,
    clones.clone_is_its_original,
    disk_moves.moved_disk_keeps_its_data,
    encryption.encrypted_data_keeps_its_key,
    encryption.key_outlives_its_files,
    encryption.key_follows_its_disks,
    encryption.secrets_are_sealed,
    exports.export_is_the_disk,
    exports.export_keeps_checkpoints,
    exports.capture_is_all_or_nothing,
    backup_files.download_is_the_file,
    backup_files.helpers_are_counted,
    backup_files.browsed_backup_is_kept,
    backup_files.emptied_node_has_no_helper,
    backup_files.helper_ends_before_its_record,
    reverts.revert_follows_the_end_of_the_guest,
    reverts.no_start_overtakes_a_revert,
    memory.memory_is_resumed_once,
    merges.header_follows_the_flush,
    merges.helper_ends_before_its_vm_leaves,
    standbys.copy_is_the_disk,
    standbys.current_standby_can_start,
    standbys.standby_start_is_proven,
    standbys.missing_minutes_are_kept,
    imports.never_both_guests,
    imports.old_guest_is_proven_off,
    imports.new_guest_has_the_old_data,
    imports.source_is_left_alone,
    overlays.packets_stay_in_their_network,
    overlays.nic_is_in_one_place,
    overlays.destination_can_connect,
    routers.no_packet_passes_without_a_rule,
    routers.gateways_are_admitted_nodes,
    routers.active_gateway_has_an_uplink,
    routers.gateways_do_not_fail_back,
    routers.outside_addresses_are_unique,
    decisions.data_is_deleted_by_decision,
    decisions.guest_is_stopped_by_decision,
    decisions.address_has_one_guest,
    decisions.filter_is_removed_by_decision,
    decisions.guest_keeps_its_tpm,
    decisions.denied_vm_is_not_recorded,
    teams.quota_is_kept,
    teams.usage_is_a_recount,
    teams.tenants_are_apart,
    teams.ended_rights_are_refused,
    sign_ons.ended_sign_ons_are_refused,
    sign_ons.lies_are_refused,
    sign_ons.one_account_for_a_subject,
    sign_ons.directory_locks_nobody,
    sign_ons.logins_need_no_provider,
    sign_ons.sign_on_awaits_the_upgrade,
    next_sizes.record_has_the_size_of_the_guest,
    next_sizes.reboot_is_no_power_off,
    qemu_releases.connections_need_two_new_qemus,
    live_changes.guest_has_no_more_than_its_record,
    live_changes.nic_has_one_guest,
    live_changes.link_stays_down,
    live_changes.virtual_ip_has_one_tenant,
    tpms.guest_finds_its_secret,
    tpms.recorded_tpm_never_goes_back,
    tpms.generation_id_follows_reverts,
    records.within_capacity,
    rebalances.moving_vm_fits_on_both,
    rebalances.reserved_room_is_kept,
    rebalances.balancer_leaves_alone,
    rebalances.no_move_begins_in_trouble,
    rebalances.waiting_vm_is_not_locked,
    rebalances.move_is_made_once,
    rebalances.one_run_at_a_time,
    rebalances.queue_keeps_its_order,
    rebalances.rebalancing_awaits_the_upgrade,
    records.written_by_the_leader,
    records.history_is_dense,
    records.changes_are_audited,
    records.audit_records_are_linked,
    records.operation_ends_once,
    records.key_is_used_once,
    records.nothing_acknowledged_is_lost,
    records.views_are_monotone,
    records.what_is_there_is_found,
    records.nothing_grows_without_bound,
    records.no_process_dies_by_itself,
)
