"""Lists the alert rules, from which Prometheus' rules are generated and by which replicas judge.

Names of rules and figures are an interface: routes, silences and runbooks name them.
"""

from __future__ import annotations

from controlplane.features.alerts.rule import DAY_S, HOUR_S, MINUTE_S, AlertRule, Reduction, Subject
from shared.records.alerts import Severity
from shared.records.clouds import LIMIT_WARNING_PERCENT
from shared.records.price_lists import BUDGET_WARNING_PERCENT
from shared.text.units import GIB

# Causes come before their effects, and what wakes people before what does not.
RULES: tuple[AlertRule, ...] = (
    AlertRule(
        name="no_leader",
        figure="novacron_is_leader",
        each_its_own=True,
        if_missing=0,
        below=1,
        # An election takes some 15 s.
        for_s=MINUTE_S,
        severity=Severity.CRITICAL,
        summary="The cluster has no leader: changes and HA restarts are not possible",
    ),
    AlertRule(
        name="store_full",
        figure="novacron_store_full",
        above=0,
        for_s=0,
        severity=Severity.CRITICAL,
        summary="etcd rejects all writes: it is full, or its members are inconsistent",
    ),
    AlertRule(
        name="nodes_silent",
        figure="novacron_silent_nodes",
        # From three on (``node_loss.silent_max``), a fault of the network is likely.
        above=2,
        for_s=MINUTE_S,
        severity=Severity.CRITICAL,
        summary="{value} nodes are unreachable at once, so automatic fencing is paused",
    ),
    AlertRule(
        name="node_silent",
        figure="novacron_node_silent",
        by=("node",),
        above=0,
        # By then a node with power devices is off, and its VMs run elsewhere: that wakes nobody.
        for_s=2 * MINUTE_S,
        severity=Severity.CRITICAL,
        summary="Node {node} is unreachable: its VMs cannot restart elsewhere until it is fenced",
        hidden_by="nodes_silent",
    ),
    AlertRule(
        name="pool_full",
        figure="novacron_pool_free_bytes",
        by=("node", "pool"),
        below=2 * GIB,
        # A small pool is not full when it is new.
        whole="novacron_pool_capacity_bytes",
        part=0.1,
        for_s=MINUTE_S,
        severity=Severity.CRITICAL,
        summary=(
            "Pool {pool}[ of {node}] is full or unresponsive: guests that write to it are paused"
        ),
    ),
    AlertRule(
        name="vms_not_starting",
        figure="novacron_stuck_vms",
        where={"phase": "starting"},
        above=0,
        # The figure has waited for five minutes already.
        for_s=MINUTE_S,
        severity=Severity.CRITICAL,
        summary="VMs that have failed to start for five minutes: {value}",
    ),
    AlertRule(
        name="vms_disconnected",
        figure="novacron_disconnected_vms",
        above=0,
        # A restart of a node's networking takes seconds, and its agent then reattaches the taps.
        for_s=MINUTE_S,
        severity=Severity.CRITICAL,
        summary="Running VMs that are disconnected from their bridge: {value}",
    ),
    AlertRule(
        name="foreign_writes",
        figure="novacron_foreign_writes_total",
        each_its_own=True,
        reduction=Reduction.RISE,
        # It happens in a moment, and has to be seen for a while.
        window_s=HOUR_S,
        above=0,
        for_s=0,
        severity=Severity.CRITICAL,
        summary="Another program has changed NovaCron's keys in etcd",
    ),
    AlertRule(
        name="hardware_failing",
        figure="novacron_hardware_failing",
        by=("node", "kind", "part", "counter", "before"),
        above=0,
        for_s=0,
        severity=Severity.CRITICAL,
        summary="The {kind} {part} of {node} is failing: {counter} rose from {before} to {value}",
    ),
    AlertRule(
        name="node_duplicate",
        figure="novacron_node_duplicate",
        by=("node",),
        above=0,
        for_s=0,
        severity=Severity.CRITICAL,
        summary="Another machine uses the certificate of node {node}",
    ),
    AlertRule(
        name="node_cannot_run_guests",
        figure="novacron_node_cannot_run_guests",
        by=("node",),
        above=0,
        # Agents report a libvirt that has been unresponsive for 15 s: a restart takes less. The
        # update of a slow machine may take this long.
        for_s=MINUTE_S,
        severity=Severity.WARNING,
        summary="Node {node} accepts no VMs: libvirt does not respond or cannot start guests",
    ),
    AlertRule(
        name="overlay_changes_wait",
        figure="novacron_overlay_changes_wait",
        above=0,
        # A new leader serves after seconds, and after a restore within a minute.
        for_s=2 * MINUTE_S,
        severity=Severity.WARNING,
        summary="Overlay network changes are pending: newly started guests are not connected",
    ),
    AlertRule(
        name="node_overlay_fault",
        figure="novacron_node_overlay_fault",
        by=("node",),
        above=0,
        # apt stops Open vSwitch while it updates it.
        for_s=2 * MINUTE_S,
        severity=Severity.WARNING,
        summary=(
            "Node {node} does not apply overlay network changes, and accepts no VMs that use them"
        ),
    ),
    AlertRule(
        name="node_off",
        figure="novacron_node_off",
        by=("node",),
        above=0,
        # One that was switched off by its power devices boots again in less.
        for_s=15 * MINUTE_S,
        severity=Severity.WARNING,
        summary="Node {node} failed and is still offline",
    ),
    AlertRule(
        name="store_at_risk",
        figure="novacron_store_spare_members",
        below=1,
        # A machine reboots in less.
        for_s=10 * MINUTE_S,
        severity=Severity.WARNING,
        summary="etcd loses quorum if one more member fails, which blocks all changes",
        hidden_by="no_leader",
    ),
    AlertRule(
        name="store_fills",
        figure="novacron_store_used_percent",
        above=85,
        for_s=5 * MINUTE_S,
        severity=Severity.WARNING,
        summary="etcd has used {value} % of its quota; at 90 %, new VMs are rejected",
        hidden_by="store_full",
    ),
    AlertRule(
        name="store_slow",
        figure="novacron_store_slow_answers_percent",
        above=1,
        for_s=10 * MINUTE_S,
        severity=Severity.WARNING,
        summary="{value} % of etcd requests take longer than 250 ms, which delays every change",
    ),
    AlertRule(
        name="migrations_stuck",
        figure="novacron_stuck_vms",
        where={"phase": "migrating"},
        above=0,
        for_s=MINUTE_S,
        severity=Severity.WARNING,
        summary="Migrations without progress for ten minutes: {value}; their guests keep running",
    ),
    AlertRule(
        name="pool_fills",
        figure="novacron_pool_free_bytes",
        by=("node", "pool"),
        reduction=Reduction.FORECAST,
        window_s=6 * HOUR_S,
        ahead_s=DAY_S,
        below=0,
        # One large disk in an empty pool looks like a steep line.
        whole="novacron_pool_capacity_bytes",
        part=0.4,
        for_s=30 * MINUTE_S,
        severity=Severity.WARNING,
        summary="Pool {pool}[ of {node}] will be full within a day at the current rate",
        hidden_by="pool_full",
    ),
    AlertRule(
        name="pool_low",
        figure="novacron_pool_below_keep_free",
        by=("node", "pool"),
        above=0,
        for_s=MINUTE_S,
        severity=Severity.WARNING,
        summary="Pool {pool}[ of {node}] is low on space and accepts no new disks or copies",
        hidden_by="pool_full",
    ),
    AlertRule(
        name="memory_pressure",
        figure="novacron_node_usage_memory_pressure_percent",
        by=("node",),
        each_its_own=True,
        reduction=Reduction.MEAN,
        window_s=5 * MINUTE_S,
        above=20,
        for_s=5 * MINUTE_S,
        severity=Severity.WARNING,
        summary="Memory pressure on {node}: processes are stalled {value} % of the time",
    ),
    AlertRule(
        name="clock_off",
        figure="novacron_node_clock_difference_seconds",
        by=("node",),
        each_its_own=True,
        above=30,
        for_s=5 * MINUTE_S,
        severity=Severity.WARNING,
        summary="The clock of {node} differs by {value} s from that of the control plane",
    ),
    AlertRule(
        name="guests_emulated",
        figure="novacron_node_emulated_vms",
        by=("node",),
        above=0,
        for_s=5 * MINUTE_S,
        severity=Severity.WARNING,
        summary="VMs on {node} that use slow emulation although KVM is available: {value}",
    ),
    AlertRule(
        name="hardware_worn",
        figure="novacron_hardware_worn",
        by=("node", "kind", "part", "counter", "before"),
        above=0,
        for_s=0,
        severity=Severity.WARNING,
        summary="The {kind} {part} of {node} is worn: {counter} rose from {before} to {value}",
    ),
    AlertRule(
        name="node_not_fenceable",
        figure="novacron_node_power_unreachable",
        by=("node",),
        above=0,
        # Replicas ask the devices every ten minutes.
        for_s=15 * MINUTE_S,
        severity=Severity.WARNING,
        summary=(
            "Node {node} cannot be fenced by its power devices: an HA restart would need an "
            "administrator"
        ),
    ),
    AlertRule(
        name="node_certificate_ends",
        figure="novacron_certificate_end_timestamp_seconds",
        by=("name",),
        where={"kind": "node"},
        reduction=Reduction.LEFT,
        below=2 * DAY_S,
        for_s=5 * MINUTE_S,
        severity=Severity.WARNING,
        summary="The certificate of node {name} expires within two days, and was not renewed",
    ),
    AlertRule(
        name="replica_certificate_ends",
        figure="novacron_certificate_end_timestamp_seconds",
        by=("name",),
        where={"kind": "replica"},
        reduction=Reduction.LEFT,
        below=14 * DAY_S,
        for_s=5 * MINUTE_S,
        severity=Severity.WARNING,
        summary="The certificate of replica {name} expires within two weeks",
    ),
    AlertRule(
        name="public_certificate_at_risk",
        figure="novacron_public_certificate_at_risk",
        by=("host",),
        above=0,
        for_s=5 * MINUTE_S,
        severity=Severity.WARNING,
        summary="The certificate for {host} expires soon, or cannot be renewed",
    ),
    AlertRule(
        name="api_key_ends",
        figure="novacron_api_key_ending",
        by=("owner", "key", "key_id"),
        above=0,
        for_s=5 * MINUTE_S,
        severity=Severity.WARNING,
        summary=(
            "API key {key} of {owner} ({key_id}) is in use, and expires or is suspended within a "
            "week (or just did)"
        ),
    ),
    AlertRule(
        name="backup_overdue",
        figure="novacron_backup_timestamp_seconds",
        reduction=Reduction.AGE,
        above=2 * DAY_S,
        for_s=0,
        severity=Severity.WARNING,
        summary="The control plane has not been backed up for two days",
    ),
    AlertRule(
        name="restore_unreviewed",
        figure="novacron_restore_awaits_review",
        above=0,
        for_s=0,
        severity=Severity.WARNING,
        summary="The control plane was restored, and automation is on hold until that is reviewed",
    ),
    AlertRule(
        name="clock_in_doubt",
        figure="novacron_clock_in_doubt",
        above=0,
        for_s=MINUTE_S,
        severity=Severity.WARNING,
        summary="The leader's clock may be wrong, so schedules, expiry and retention are on hold",
    ),
    AlertRule(
        name="vms_not_backed_up",
        figure="novacron_vms_without_backup",
        by=("plan",),
        above=0,
        # The plan says how long a VM may be without a backup.
        for_s=5 * MINUTE_S,
        severity=Severity.WARNING,
        summary="VMs with an overdue backup in plan {plan}: {value}",
    ),
    AlertRule(
        name="standby_overdue",
        figure="novacron_vms_with_overdue_standby",
        by=("tenant", "standby"),
        above=0,
        # The standby's interval says how old a copy may be.
        for_s=MINUTE_S,
        severity=Severity.WARNING,
        summary="VMs of tenant {tenant} with overdue replication (standby {standby}): {value}",
    ),
    AlertRule(
        name="snapshots_missed",
        figure="novacron_vms_with_missed_snapshots",
        by=("tenant", "schedule", "cause"),
        above=0,
        # The run that has just begun may take the snapshot.
        for_s=MINUTE_S,
        severity=Severity.WARNING,
        summary=(
            "VMs of tenant {tenant} that have missed two snapshots of schedule {schedule} "
            "({cause}): {value}"
        ),
    ),
    AlertRule(
        name="events_undelivered",
        figure="novacron_undelivered_seconds",
        by=("receiver", "name", "cause"),
        above=0,
        # A receiver's machine reboots in less, and nothing is lost meanwhile.
        for_s=10 * MINUTE_S,
        severity=Severity.WARNING,
        summary="The {receiver} {name} {cause}, and is {value} s behind",
    ),
    AlertRule(
        name="budget_used",
        figure="novacron_budget_used_percent",
        by=("tenant",),
        # The figure is rounded down to a whole number.
        above=BUDGET_WARNING_PERCENT - 1,
        for_s=0,
        waits_for_figure=True,
        severity=Severity.WARNING,
        summary="Tenant {tenant} has used {value} % of this month's budget",
    ),
    AlertRule(
        name="budget_at_risk",
        figure="novacron_budget_expected_percent",
        by=("tenant",),
        above=100,
        for_s=0,
        waits_for_figure=True,
        severity=Severity.WARNING,
        summary="Tenant {tenant} will use {value} % of this month's budget at the current rate",
    ),
    AlertRule(
        name="order_due",
        figure="novacron_order_due",
        by=("resource", "pool"),
        above=0,
        # The forecast keeps its dates steady.
        for_s=5 * MINUTE_S,
        severity=Severity.WARNING,
        summary="Order hardware within a week: {resource}[ {pool}] may be full before delivery",
    ),
    AlertRule(
        name="vm_group_degraded",
        figure="novacron_vm_group_degraded",
        by=("tenant", "vm_group"),
        above=0,
        for_s=2 * MINUTE_S,
        severity=Severity.WARNING,
        summary="VM group {vm_group} of tenant {tenant} cannot maintain its members",
    ),
    AlertRule(
        name="cell_unreachable",
        figure="novacron_cell_unreachable",
        by=("cell",),
        above=0,
        for_s=2 * MINUTE_S,
        severity=Severity.WARNING,
        summary="The hub's calls to cell {cell} fail: it cannot be used through the hub",
    ),
    AlertRule(
        name="cell_behind",
        figure="novacron_cell_behind_seconds",
        by=("cell",),
        above=20,  # The cell's election of a leader takes less.
        for_s=0,
        severity=Severity.WARNING,
        summary="Cell {cell} lacks changes of accounts or roles: revoked ones may still work there",
    ),
    AlertRule(
        name="cloud_unreachable",
        figure="novacron_cloud_unreachable",
        by=("cloud",),
        above=0,
        for_s=15 * MINUTE_S,
        severity=Severity.WARNING,
        summary="Calls to cloud {cloud} fail: its VMs cannot be changed",
    ),
    AlertRule(
        name="cloud_limit_used",
        figure="novacron_cloud_limit_used_percent",
        by=("cloud", "tenant"),
        above=LIMIT_WARNING_PERCENT - 1,
        for_s=0,
        severity=Severity.WARNING,
        summary="The VMs of tenant {tenant} at cloud {cloud} need {value} % of its monthly limit",
    ),
    AlertRule(
        name="cloud_creation_unconfirmed",
        figure="novacron_cloud_creations_unconfirmed",
        by=("cloud",),
        above=0,
        for_s=0,
        severity=Severity.WARNING,
        summary="{value} creations at cloud {cloud} got no answer: look for unrecorded instances",
    ),
    AlertRule(
        name="cloud_deletion_stuck",
        figure="novacron_cloud_deletions_stuck",
        by=("cloud",),
        above=0,
        for_s=0,
        severity=Severity.WARNING,
        summary="Cloud {cloud} has not confirmed the deletion of {value} VMs, which may still cost",
    ),
    AlertRule(
        name="event_rule_disabled",
        figure="novacron_event_rule_disabled",
        by=("event_rule",),
        above=0,
        for_s=0,
        severity=Severity.WARNING,
        summary="Event rule {event_rule} has acted too often, and has disabled itself",
    ),
    AlertRule(
        name="old_guest_runs",
        figure="novacron_import_old_guest_runs",
        by=("import",),
        above=0,
        for_s=0,
        severity=Severity.CRITICAL,
        summary="The source VM of import {import} is running again",
    ),
    AlertRule(
        name="old_guest_unwatched",
        figure="novacron_import_old_guest_unwatched",
        by=("import",),
        above=0,
        for_s=10 * MINUTE_S,
        severity=Severity.WARNING,
        summary="It is unknown whether the source VM of import {import} is running",
    ),
)
RULE_BY_NAME = {rule.name: rule for rule in RULES}


def hiding(rule: AlertRule, subject: Subject) -> tuple[str, Subject] | None:
    """Return the name of the rule that hides an alert while it fires, and its subject."""
    if not rule.hidden_by:
        return None
    by = RULE_BY_NAME[rule.hidden_by].by
    return rule.hidden_by, tuple(subject[rule.by.index(label)] for label in by)
