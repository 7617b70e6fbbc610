"""Planted bugs: each breaks the product in one place, and names the invariant meant to find it.

A bug is a context manager that patches the product while it is entered. They test the simulation:
a search over seeds that does not find one is a search that finds nothing.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.upgrade import STORAGE_LEVEL
from tests.sim.components.power import DeviceFault
from tests.sim.invariants import (
    Check,
    backup_files,
    backups,
    clones,
    decisions,
    deleted,
    disk_moves,
    encryption,
    everything_settles,
    exports,
    guests,
    imports,
    live_changes,
    losses,
    merges,
    moves,
    overlays,
    rebalances,
    records,
    reverts,
    routers,
    sign_ons,
    standbys,
    teams,
    tpms,
)
from tests.sim.invariants.ceph_images import base_image_outlives_its_disks
from tests.sim.invariants.ledger import ledger_is_what_was_committed
from tests.sim.invariants.memory import memory_is_resumed_once
from tests.sim.planted import (
    agents,
    browsing,
    cloning,
    control_plane,
    encrypting,
    exporting,
    fencing,
    free_vms,
    hot_plugging,
    importing,
    ledger,
    merging,
    migrations,
    moving_disks,
    overlay_networks,
    rebalancing,
    restoring,
    reverting,
    routing,
    signing_on,
    standby_starts,
    tenants,
    tpm_states,
    undeleting,
)
from tests.sim.planted.ceph_images import base_image_is_deleted_under_a_disk
from tests.sim.planted.copies import firmware_uuid_is_enough
from tests.sim.planted.memory import memory_is_loaded_twice
from tests.sim.planted.stopped_moves import (
    checkpoint_outlives_its_copy,
    copies_are_not_flushed,
    interrupted_copy_is_done,
    old_files_go_before_the_commit,
)
from tests.sim.settings import RESTORES_CYCLE, SimulationSettings
from tests.sim.simulation import simulate
from tests.sim.workloads.losses import LossSettings
from tests.sim.workloads.teams import TeamSettings

NO_TEAMS = TeamSettings(tenants=0)
# Most bugs need no lost node and no second tenant, and are found sooner without.
NO_LOSSES = SimulationSettings(
    losses=LossSettings(count=0), teams=NO_TEAMS, backups=False, restarts=0
)
# Many faults in a short time, so that every kind comes within a few seeds.
BUSY = SimulationSettings(
    faults=60,
    losses=LossSettings(count=0),
    teams=NO_TEAMS,
    backups=False,
    restarts=0,
    duration_s=200.0,
)
# Devices that fail or lie in one way, so that the first seeds show what becomes of it.
BAD_DEVICES = SimulationSettings(
    operations=40,
    faults=0,
    losses=LossSettings(count=6, faulty_devices=1.0, device_faults=(DeviceFault.REFUSES,)),
    teams=NO_TEAMS,
    backups=False,
    restarts=0,
    duration_s=600.0,
)
DEVICES_OF_SPARES = replace(
    BAD_DEVICES,
    losses=LossSettings(count=6, faulty_devices=1.0, device_faults=(DeviceFault.OF_A_SPARE,)),
)
LOSSES = SimulationSettings(
    operations=40,
    faults=0,
    losses=LossSettings(count=5),
    teams=NO_TEAMS,
    backups=False,
    restarts=0,
    duration_s=600.0,
)
SOUND_DEVICES = replace(LOSSES, losses=LossSettings(count=5, faulty_devices=0.0))
TEAMS = SimulationSettings(
    operations=8,
    losses=LossSettings(count=0),
    teams=TeamSettings(sign_ons_every=0),
    backups=False,
    restarts=0,
)
SIGN_ONS = replace(
    TEAMS, operations=4, faults=0, teams=TeamSettings(users=1, sign_ons_every=1), duration_s=200.0
)

# Backups of VMs that do much, and nothing else.
BACKUPS = SimulationSettings(
    faults=0,
    losses=LossSettings(count=0),
    teams=NO_TEAMS,
    clones=False,
    disk_moves=False,
    standbys=(),
    imports_every=0,
    overlays_every=0,
    stopped_moves=False,
    restarts=0,
)
STOPPED_MOVES = replace(BACKUPS, stopped_moves=True, operations=12, duration_s=150.0)
DIRECT_COPIES = replace(STOPPED_MOVES, direct_copies=True)
CLONES = replace(BACKUPS, clones=True, operations=12, duration_s=150.0)
CEPH = replace(BACKUPS, ceph_every=1, markers=True, operations=4, duration_s=100.0)
DISK_MOVES = replace(BACKUPS, disk_moves=True, operations=12, duration_s=150.0)
MERGES = replace(BACKUPS, merges_every=1, operations=12, duration_s=150.0)
EXPORTS = replace(BACKUPS, exports_every=1, operations=8, duration_s=150.0)
FILES = replace(BACKUPS, files_every=1, operations=4, duration_s=150.0)
ENCRYPTION = replace(BACKUPS, encryption_share=1.0, operations=8, duration_s=200.0)
IMPORTS = replace(BACKUPS, imports_every=1, operations=4, duration_s=150.0)
OVERLAYS = replace(BACKUPS, overlays_every=1, operations=4, duration_s=150.0)
ROUTERS = replace(OVERLAYS, routers_every=1)
STANDBYS = replace(
    BACKUPS, standbys=(0, 1, 2), operations=16, losses=LossSettings(count=3), duration_s=300.0
)
# VMs that start again while their node cannot start them, and little else.
RESTARTS = SimulationSettings(
    operations=4, faults=0, losses=LossSettings(count=0), teams=NO_TEAMS, backups=False, restarts=12
)
COPIES = replace(NO_LOSSES, copies_every=1, operations=20, faults=0, duration_s=200.0)
CROWDED = replace(NO_LOSSES, crowded=True, faults=0, duration_s=200.0)
REVERTS = replace(NO_LOSSES, reverts_every=1, operations=12, faults=0, duration_s=120.0)
BATCHES = replace(NO_LOSSES, batches_every=1, operations=12, faults=0, duration_s=150.0)
MEMORY = replace(NO_LOSSES, memory_every=1, operations=12, faults=0, duration_s=120.0)
LIVE = replace(NO_LOSSES, live_changes_every=1, operations=4, faults=0, duration_s=200.0)
VIRTUAL_IPS = replace(LIVE, live_changes_every=0, virtual_ips_every=1)
UNDELETES = replace(NO_LOSSES, undeletes_every=1, operations=4, faults=0, duration_s=150.0)
REBALANCES = replace(NO_LOSSES, rebalances_every=1, operations=4, faults=0, duration_s=20.0)
TPMS = replace(
    NO_LOSSES,
    tpms=True,
    operations=20,
    faults=10,
    losses=LossSettings(),
    next_sizes_every=2,
    duration_s=300.0,
)
# All that acts by itself, and restores; with few other operations, and without other faults.
RESTORES = replace(
    NO_LOSSES, restores=tuple(range(RESTORES_CYCLE)), operations=12, faults=0, duration_s=180.0
)
# Nodes that are lost around midnight.
MIDNIGHTS = replace(SOUND_DEVICES, operations=16, midnights_every=1, duration_s=200.0)
# Migrations, and what goes wrong while they switch.
MOVES = SimulationSettings(
    operations=120,
    faults=60,
    losses=LossSettings(count=0),
    teams=NO_TEAMS,
    backups=False,
    restarts=0,
    moves=True,
)


class PlantedBug(Struct, frozen=True):
    """``found_by`` is the invariant that must find it, alone; the search begins at ``first``.

    ``among`` is what happens beside it; what takes several faults at once to show is looked for
    where there are many.
    """

    plant: Callable[[], AbstractContextManager[Any]]
    found_by: Check
    first: int = 0
    among: SimulationSettings = NO_LOSSES


PLANTED: tuple[PlantedBug, ...] = (
    PlantedBug(agents.fence_forgets_generations, guests.generation_used_once, first=72),
    PlantedBug(agents.stop_removes, guests.erased_was_deleted),
    PlantedBug(agents.strays_are_stopped, guests.end_was_wanted),
    PlantedBug(agents.answers_are_forgotten, guests.restarted_once, first=7),
    PlantedBug(control_plane.reports_of_any_attempt_count, everything_settles),
    PlantedBug(agents.cut_off_agents_pause_guests, guests.pause_was_wanted),
    PlantedBug(agents.gone_vms_are_remembered, records.nothing_grows_without_bound, first=2),
    PlantedBug(
        control_plane.failures_reported_as_success, records.nothing_acknowledged_is_lost, first=36
    ),
    PlantedBug(
        control_plane.acknowledged_before_it_is_stored, records.nothing_acknowledged_is_lost
    ),
    PlantedBug(control_plane.commits_without_the_term, records.written_by_the_leader, first=25),
    PlantedBug(control_plane.commits_without_the_mark, records.history_is_dense, first=11),
    PlantedBug(control_plane.silence_is_death, guests.single_runner),
    PlantedBug(firmware_uuid_is_enough, guests.single_runner, first=3, among=COPIES),
    PlantedBug(control_plane.starts_without_room, records.within_capacity, among=CROWDED),
    PlantedBug(control_plane.refused_change_uses_a_number, records.history_is_dense, first=1),
    PlantedBug(control_plane.leftovers_are_no_rivals, moves.start_has_no_rival, first=66),
    PlantedBug(control_plane.ids_are_used_again, records.operation_ends_once),
    PlantedBug(control_plane.ids_are_used_again, guests.deleted_is_gone),
    PlantedBug(control_plane.keys_are_not_kept, records.key_is_used_once, first=10),
    PlantedBug(
        control_plane.repeated_batch_takes_two_snapshots, records.key_is_used_once, among=BATCHES
    ),
    PlantedBug(control_plane.a_stop_is_not_audited, records.changes_are_audited, first=33),
    PlantedBug(control_plane.lost_watches_are_forgotten, records.views_are_monotone, first=29),
    PlantedBug(
        control_plane.old_memory_says_what_is_there, records.what_is_there_is_found, among=BUSY
    ),
    PlantedBug(
        control_plane.takeover_without_a_listing,
        guests.generations_only_rise,
        first=1066,
        among=BUSY,
    ),
    PlantedBug(control_plane.silence_is_proof, losses.off_is_proven, among=LOSSES),
    PlantedBug(fencing.failed_off_is_done, losses.off_is_proven, among=BAD_DEVICES),
    PlantedBug(fencing.every_off_is_a_proof, losses.off_is_proven, among=DEVICES_OF_SPARES),
    PlantedBug(control_plane.old_proof_counts, losses.off_is_proven, first=10, among=LOSSES),
    PlantedBug(fencing.brake_is_ignored, losses.brake_is_respected, first=70, among=SOUND_DEVICES),
    PlantedBug(tenants.quotas_are_ignored, teams.quota_is_kept, among=TEAMS),
    PlantedBug(tenants.changes_count_twice, teams.usage_is_a_recount, among=TEAMS),
    PlantedBug(tenants.ids_open_every_tenant, teams.tenants_are_apart, among=TEAMS),
    PlantedBug(tenants.roles_are_remembered, teams.ended_rights_are_refused, among=TEAMS),
    PlantedBug(
        tenants.cut_off_replicas_admit_users,
        teams.ended_rights_are_refused,
        first=11,
        among=replace(TEAMS, faults=80),  # A right must end while a replica is cut off.
    ),
    PlantedBug(
        signing_on.rules_are_remembered, sign_ons.ended_sign_ons_are_refused, among=SIGN_ONS
    ),
    PlantedBug(
        signing_on.renewal_passes_the_end, sign_ons.ended_sign_ons_are_refused, among=SIGN_ONS
    ),
    PlantedBug(
        signing_on.guess_is_counted_after_it_is_sent,
        sign_ons.directory_locks_nobody,
        first=1,
        among=SIGN_ONS,
    ),
    PlantedBug(
        signing_on.tokens_hold_at_any_time, sign_ons.lies_are_refused, first=2, among=SIGN_ONS
    ),
    PlantedBug(
        signing_on.every_sign_on_makes_an_account,
        sign_ons.one_account_for_a_subject,
        among=SIGN_ONS,
    ),
    PlantedBug(
        signing_on.passwords_wait_for_providers, sign_ons.logins_need_no_provider, among=SIGN_ONS
    ),
    PlantedBug(
        signing_on.providers_come_before_the_upgrade,
        sign_ons.sign_on_awaits_the_upgrade,
        first=79,
        among=replace(SIGN_ONS, first_level=STORAGE_LEVEL - 1),
    ),
    PlantedBug(migrations.switched_source_is_resumed, guests.single_runner, first=1),
    PlantedBug(migrations.return_codes_decide, moves.owner_has_the_guest, first=102),
    PlantedBug(
        migrations.running_destination_is_cleaned,
        moves.arrived_guest_is_not_cleaned,
        first=11,
        among=MOVES,
    ),
    PlantedBug(
        migrations.departures_are_forgotten, moves.moves_are_begun_once, first=7, among=MOVES
    ),
    PlantedBug(migrations.unreachable_is_empty, moves.claim_outlives_the_guest, first=59),
    PlantedBug(migrations.nobody_holds_returned_guests, guests.returned_guest_is_held, first=105),
    PlantedBug(migrations.failed_source_is_swept, guests.last_copy_is_kept, first=4),
    PlantedBug(agents.writes_are_not_marked, backups.backup_is_the_disk, among=BACKUPS),
    PlantedBug(
        control_plane.backups_are_no_claims,
        backups.backup_has_the_disks_alone,
        first=4,
        among=BACKUPS,
    ),
    PlantedBug(cloning.begun_copies_are_whole, clones.clone_is_its_original, among=CLONES),
    PlantedBug(
        moving_disks.old_file_is_deleted_too_early,
        disk_moves.moved_disk_keeps_its_data,
        first=1,
        among=DISK_MOVES,
    ),
    PlantedBug(
        merging.header_changes_before_the_flush,
        merges.header_follows_the_flush,
        first=1,
        among=MERGES,
    ),
    PlantedBug(
        merging.restart_beside_a_living_helper,
        merges.helper_ends_before_its_vm_leaves,
        first=1,
        among=MERGES,
    ),
    PlantedBug(standby_starts.half_a_copy_counts, standbys.copy_is_the_disk, among=STANDBYS),
    PlantedBug(
        standby_starts.any_recent_copy_is_current,
        standbys.current_standby_can_start,
        among=STANDBYS,
    ),
    PlantedBug(
        standby_starts.standby_starts_without_proof,
        standbys.standby_start_is_proven,
        first=32,
        among=STANDBYS,
    ),
    PlantedBug(
        standby_starts.old_node_deletes_its_disks,
        standbys.missing_minutes_are_kept,
        first=28,
        among=STANDBYS,
    ),
    PlantedBug(
        reverting.revert_under_a_running_guest,
        reverts.revert_follows_the_end_of_the_guest,
        among=REVERTS,
    ),
    PlantedBug(memory_is_loaded_twice, memory_is_resumed_once, among=MEMORY),
    PlantedBug(
        hot_plugging.memory_is_plugged_twice,
        live_changes.guest_has_no_more_than_its_record,
        among=LIVE,
    ),
    PlantedBug(hot_plugging.address_is_freed_too_early, live_changes.nic_has_one_guest, among=LIVE),
    PlantedBug(
        hot_plugging.link_is_up_after_an_ha_restart,
        live_changes.link_stays_down,
        first=2,
        among=replace(LIVE, losses=LossSettings(count=3)),
    ),
    PlantedBug(
        hot_plugging.virtual_ip_is_given_to_two_tenants,
        live_changes.virtual_ip_has_one_tenant,
        among=VIRTUAL_IPS,
    ),
    PlantedBug(
        hot_plugging.virtual_ip_is_freed_too_early,
        live_changes.virtual_ip_has_one_tenant,
        among=VIRTUAL_IPS,
    ),
    PlantedBug(copies_are_not_flushed, moves.owner_has_the_files, among=STOPPED_MOVES),
    PlantedBug(
        checkpoint_outlives_its_copy, moves.checkpoint_names_no_used_file, among=DIRECT_COPIES
    ),
    PlantedBug(interrupted_copy_is_done, moves.owner_has_the_files, among=DIRECT_COPIES),
    PlantedBug(old_files_go_before_the_commit, guests.erased_was_deleted, among=STOPPED_MOVES),
    PlantedBug(free_vms.old_node_is_not_awaited, guests.single_runner, among=RESTARTS),
    PlantedBug(free_vms.refused_starts_are_ends, guests.single_runner, first=2, among=RESTARTS),
    PlantedBug(importing.way_back_does_not_wait, imports.never_both_guests, among=IMPORTS),
    PlantedBug(
        importing.silent_source_is_off, imports.old_guest_is_proven_off, first=3, among=IMPORTS
    ),
    PlantedBug(
        importing.stamps_are_not_compared, imports.new_guest_has_the_old_data, among=IMPORTS
    ),
    PlantedBug(importing.late_orders_are_carried_out, imports.never_both_guests, among=IMPORTS),
    PlantedBug(
        overlay_networks.lost_migration_keeps_its_destination,
        overlays.nic_is_in_one_place,
        among=OVERLAYS,
    ),
    PlantedBug(
        overlay_networks.tunnel_keys_are_given_again,
        overlays.packets_stay_in_their_network,
        first=4,
        among=OVERLAYS,
    ),
    PlantedBug(
        overlay_networks.migration_does_not_await_its_networks,
        overlays.destination_can_connect,
        among=OVERLAYS,
    ),
    PlantedBug(
        routing.group_is_forgotten_after_a_leader_change,
        routers.no_packet_passes_without_a_rule,
        first=1,
        among=ROUTERS,
    ),
    PlantedBug(
        routing.gateway_stays_on_a_removed_node,
        routers.gateways_are_admitted_nodes,
        first=49,
        among=ROUTERS,
    ),
    PlantedBug(
        routing.uplink_faults_are_ignored,
        routers.active_gateway_has_an_uplink,
        first=21,
        among=ROUTERS,
    ),
    PlantedBug(routing.gateways_fail_back, routers.gateways_do_not_fail_back, among=ROUTERS),
    PlantedBug(
        routing.addresses_of_routers_look_free, routers.outside_addresses_are_unique, among=ROUTERS
    ),
    PlantedBug(
        rebalancing.next_move_takes_room_too_early,
        rebalances.moving_vm_fits_on_both,
        first=5,
        among=REBALANCES,
    ),
    PlantedBug(
        rebalancing.freed_room_is_for_anybody, rebalances.reserved_room_is_kept, among=REBALANCES
    ),
    PlantedBug(base_image_is_deleted_under_a_disk, base_image_outlives_its_disks, among=CEPH),
    PlantedBug(
        undeleting.purge_wins_over_an_undelete,
        deleted.live_files_are_never_purged,
        first=1,
        among=UNDELETES,
    ),
    PlantedBug(
        undeleting.base_image_is_deleted_under_a_kept_disk,
        base_image_outlives_its_disks,
        among=CEPH,
    ),
    PlantedBug(
        undeleting.kept_disks_count_as_used,
        deleted.kept_disks_cost_no_space,
        among=replace(UNDELETES, duration_s=10.0),
    ),
    PlantedBug(tpm_states.start_has_a_blank_tpm, tpms.guest_finds_its_secret, among=TPMS),
    PlantedBug(
        tpm_states.older_record_overwrites_the_file, tpms.guest_finds_its_secret, among=TPMS
    ),
    PlantedBug(
        tpm_states.older_file_overwrites_the_record,
        tpms.recorded_tpm_never_goes_back,
        first=22,
        among=TPMS,
    ),
    PlantedBug(tpm_states.revert_keeps_the_tpm, tpms.guest_finds_its_secret, among=TPMS),
    PlantedBug(
        tpm_states.revert_keeps_the_generation_id, tpms.generation_id_follows_reverts, among=TPMS
    ),
    PlantedBug(
        restoring.loop_bypasses_the_guard,
        decisions.data_is_deleted_by_decision,
        first=12,
        among=RESTORES,
    ),
    PlantedBug(
        restoring.confirmation_survives_a_restore,
        decisions.guest_is_stopped_by_decision,
        first=36,
        among=RESTORES,
    ),
    PlantedBug(
        restoring.recovered_vm_has_no_tpm, decisions.guest_keeps_its_tpm, first=1, among=RESTORES
    ),
    PlantedBug(
        restoring.leader_trusts_its_clock,
        decisions.guest_is_stopped_by_decision,
        first=3,
        among=RESTORES,
    ),
    PlantedBug(
        exporting.cut_stream_is_complete, exports.export_is_the_disk, first=1, among=EXPORTS
    ),
    PlantedBug(
        exporting.export_deletes_checkpoints, exports.export_keeps_checkpoints, among=EXPORTS
    ),
    PlantedBug(
        browsing.cut_answer_is_complete, backup_files.download_is_the_file, first=5, among=FILES
    ),
    PlantedBug(
        browsing.evicted_helper_still_counts, backup_files.helpers_are_counted, first=6, among=FILES
    ),
    PlantedBug(ledger.change_has_no_entry, ledger_is_what_was_committed, first=1, among=MIDNIGHTS),
    PlantedBug(ledger.day_is_closed_too_early, ledger_is_what_was_committed, among=MIDNIGHTS),
    PlantedBug(
        encrypting.scratch_file_is_in_clear,
        encryption.encrypted_data_keeps_its_key,
        among=ENCRYPTION,
    ),
    PlantedBug(
        encrypting.key_is_destroyed_under_a_salvaged_volume,
        encryption.key_outlives_its_files,
        among=ENCRYPTION,
    ),
    PlantedBug(
        encrypting.key_is_sent_to_every_node, encryption.key_follows_its_disks, among=ENCRYPTION
    ),
    PlantedBug(encrypting.node_never_forgets_a_key, everything_settles, among=ENCRYPTION),
    PlantedBug(
        encrypting.secret_is_stored_unsealed, encryption.secrets_are_sealed, among=ENCRYPTION
    ),
)


def find(bug: PlantedBug, seed: int) -> str | None:
    """Simulate a seed with the bug planted; return the invariant that it violated, if any."""
    with bug.plant():
        return simulate(seed, bug.among, only=bug.found_by).violated or None
