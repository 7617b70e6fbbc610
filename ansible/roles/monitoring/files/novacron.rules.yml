---
# Generated from the alert rules by `.cache/venv/bin/python -m tests.reference`.
groups:
  - name: novacron
    rules:
      # Use the leader's metrics: a disconnected replica may export stale values.
      - record: novacron:trusted_replica
        expr: |-
          last_over_time(novacron_is_leader[3m]) == 1
          or last_over_time(novacron_is_leader[3m]) unless on () last_over_time(novacron_is_leader[3m]) == 1
      - record: novacron:store_full
        expr: max(last_over_time(novacron_store_full[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:silent_nodes
        expr: max(last_over_time(novacron_silent_nodes[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:node_silent
        expr: max by (node) (last_over_time(novacron_node_silent[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:pool_free_bytes
        expr: max by (node, pool) (last_over_time(novacron_pool_free_bytes[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:pool_capacity_bytes
        expr: max by (node, pool) (last_over_time(novacron_pool_capacity_bytes[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:stuck_vms
        expr: max by (phase) (last_over_time(novacron_stuck_vms[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:disconnected_vms
        expr: max(last_over_time(novacron_disconnected_vms[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:hardware_failing
        expr: max by (node, kind, part, counter, before) (last_over_time(novacron_hardware_failing[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:node_duplicate
        expr: max by (node) (last_over_time(novacron_node_duplicate[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:node_cannot_run_guests
        expr: max by (node) (last_over_time(novacron_node_cannot_run_guests[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:overlay_changes_wait
        expr: max(last_over_time(novacron_overlay_changes_wait[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:node_overlay_fault
        expr: max by (node) (last_over_time(novacron_node_overlay_fault[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:node_off
        expr: max by (node) (last_over_time(novacron_node_off[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:store_spare_members
        expr: max(last_over_time(novacron_store_spare_members[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:store_used_percent
        expr: max(last_over_time(novacron_store_used_percent[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:store_slow_answers_percent
        expr: max(last_over_time(novacron_store_slow_answers_percent[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:pool_below_keep_free
        expr: max by (node, pool) (last_over_time(novacron_pool_below_keep_free[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:node_usage_memory_pressure_percent
        expr: max by (node) (last_over_time(novacron_node_usage_memory_pressure_percent[3m]))
      - record: novacron:node_clock_difference_seconds
        expr: max by (node) (last_over_time(novacron_node_clock_difference_seconds[3m]))
      - record: novacron:node_emulated_vms
        expr: max by (node) (last_over_time(novacron_node_emulated_vms[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:hardware_worn
        expr: max by (node, kind, part, counter, before) (last_over_time(novacron_hardware_worn[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:node_power_unreachable
        expr: max by (node) (last_over_time(novacron_node_power_unreachable[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:certificate_end_timestamp_seconds
        expr: max by (kind, name) (last_over_time(novacron_certificate_end_timestamp_seconds[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:public_certificate_at_risk
        expr: max by (host) (last_over_time(novacron_public_certificate_at_risk[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:api_key_ending
        expr: max by (owner, key, key_id) (last_over_time(novacron_api_key_ending[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:backup_timestamp_seconds
        expr: max(last_over_time(novacron_backup_timestamp_seconds[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:restore_awaits_review
        expr: max(last_over_time(novacron_restore_awaits_review[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:clock_in_doubt
        expr: max(last_over_time(novacron_clock_in_doubt[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:unusual_backup_mebibytes
        expr: max by (vm_name, backup, read_mib, usual_mib) (last_over_time(novacron_unusual_backup_mebibytes[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:vms_without_backup
        expr: max by (plan) (last_over_time(novacron_vms_without_backup[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:backups_not_copied
        expr: max by (target) (last_over_time(novacron_backups_not_copied[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:vms_with_overdue_standby
        expr: max by (tenant, standby) (last_over_time(novacron_vms_with_overdue_standby[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:vms_with_missed_snapshots
        expr: max by (tenant, schedule, cause) (last_over_time(novacron_vms_with_missed_snapshots[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:undelivered_seconds
        expr: max by (receiver, name, cause) (last_over_time(novacron_undelivered_seconds[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:budget_used_percent
        expr: max by (tenant) (last_over_time(novacron_budget_used_percent[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:budget_expected_percent
        expr: max by (tenant) (last_over_time(novacron_budget_expected_percent[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:order_due
        expr: max by (resource, pool) (last_over_time(novacron_order_due[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:vm_group_degraded
        expr: max by (tenant, vm_group) (last_over_time(novacron_vm_group_degraded[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:cell_unreachable
        expr: max by (cell) (last_over_time(novacron_cell_unreachable[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:cell_behind_seconds
        expr: max by (cell) (last_over_time(novacron_cell_behind_seconds[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:cloud_unreachable
        expr: max by (cloud) (last_over_time(novacron_cloud_unreachable[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:cloud_limit_used_percent
        expr: max by (cloud, tenant) (last_over_time(novacron_cloud_limit_used_percent[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:cloud_creations_unconfirmed
        expr: max by (cloud) (last_over_time(novacron_cloud_creations_unconfirmed[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:cloud_deletions_stuck
        expr: max by (cloud) (last_over_time(novacron_cloud_deletions_stuck[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:event_rule_disabled
        expr: max by (event_rule) (last_over_time(novacron_event_rule_disabled[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:import_old_guest_runs
        expr: max by (import) (last_over_time(novacron_import_old_guest_runs[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:import_old_guest_unwatched
        expr: max by (import) (last_over_time(novacron_import_old_guest_unwatched[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:recovery_vms_overdue
        expr: max by (tenant, plan) (last_over_time(novacron_recovery_vms_overdue[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:recovery_vms_unprotected
        expr: max by (tenant, plan) (last_over_time(novacron_recovery_vms_unprotected[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:recovery_source_silent
        expr: max by (peer) (last_over_time(novacron_recovery_source_silent[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:replicated_vms_waiting
        expr: max by (peer) (last_over_time(novacron_replicated_vms_waiting[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:replicated_vms_ran_twice
        expr: max by (peer) (last_over_time(novacron_replicated_vms_ran_twice[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:node_update_failed
        expr: max by (node, reason) (last_over_time(novacron_node_update_failed[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:node_update_unattended
        expr: max by (node, run) (last_over_time(novacron_node_update_unattended[3m]) and on (instance) novacron:trusted_replica)
      - record: novacron:maintenance_run_stopped
        expr: max by (run, reason) (last_over_time(novacron_maintenance_run_stopped[3m]) and on (instance) novacron:trusted_replica)
      - alert: NovaCronNoLeader
        expr: (max(novacron_is_leader) or vector(0)) < 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The cluster has no leader: changes and HA restarts are not possible"
          runbook_url: docs/runbooks/no-leader.md
      - alert: NovaCronStoreFull
        expr: novacron:store_full > 0
        labels:
          severity: critical
        annotations:
          summary: "etcd rejects all writes: it is full, or its members are inconsistent"
          runbook_url: docs/runbooks/store-full.md
      - alert: NovaCronNodesSilent
        expr: novacron:silent_nodes > 2
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value | printf `%.0f` }} nodes are unreachable at once, so automatic fencing is paused"
          runbook_url: docs/runbooks/nodes-silent.md
      - alert: NovaCronNodeSilent
        expr: novacron:node_silent > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Node {{ $labels.node }} is unreachable: its VMs cannot restart elsewhere until it is fenced"
          runbook_url: docs/runbooks/node-silent.md
      - alert: NovaCronPoolFull
        expr: |-
          novacron:pool_free_bytes < 2147483648
          and novacron:pool_free_bytes < 0.1 * novacron:pool_capacity_bytes
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Pool {{ $labels.pool }}{{ with $labels.node }} of {{ . }}{{ end }} is full or unresponsive: guests that write to it are paused"
          runbook_url: docs/runbooks/pool-full.md
      - alert: NovaCronVmsNotStarting
        expr: max(novacron:stuck_vms{phase="starting"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "VMs that have failed to start for five minutes: {{ $value | printf `%.0f` }}"
          runbook_url: docs/runbooks/vms-not-starting.md
      - alert: NovaCronVmsDisconnected
        expr: novacron:disconnected_vms > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Running VMs that are disconnected from their bridge: {{ $value | printf `%.0f` }}"
          runbook_url: docs/runbooks/vms-disconnected.md
      - alert: NovaCronForeignWrites
        expr: max(increase(novacron_foreign_writes_total[1h])) > 0
        labels:
          severity: critical
        annotations:
          summary: "Another program has changed NovaCron's keys in etcd"
          runbook_url: docs/runbooks/foreign-writes.md
      - alert: NovaCronHardwareFailing
        expr: novacron:hardware_failing > 0
        labels:
          severity: critical
        annotations:
          summary: "The {{ $labels.kind }} {{ $labels.part }} of {{ $labels.node }} is failing: {{ $labels.counter }} rose from {{ $labels.before }} to {{
            $value | printf `%.0f` }}"
          runbook_url: docs/runbooks/hardware-failing.md
      - alert: NovaCronNodeDuplicate
        expr: novacron:node_duplicate > 0
        labels:
          severity: critical
        annotations:
          summary: "Another machine uses the certificate of node {{ $labels.node }}"
          runbook_url: docs/runbooks/node-duplicate.md
      - alert: NovaCronNodeCannotRunGuests
        expr: novacron:node_cannot_run_guests > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.node }} accepts no VMs: libvirt does not respond or cannot start guests"
          runbook_url: docs/runbooks/node-cannot-run-guests.md
      - alert: NovaCronOverlayChangesWait
        expr: novacron:overlay_changes_wait > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Overlay network changes are pending: newly started guests are not connected"
          runbook_url: docs/runbooks/overlay-changes-wait.md
      - alert: NovaCronNodeOverlayFault
        expr: novacron:node_overlay_fault > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.node }} does not apply overlay network changes, and accepts no VMs that use them"
          runbook_url: docs/runbooks/node-overlay-fault.md
      - alert: NovaCronNodeOff
        expr: novacron:node_off > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.node }} failed and is still offline"
          runbook_url: docs/runbooks/node-off.md
      - alert: NovaCronStoreAtRisk
        expr: novacron:store_spare_members < 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "etcd loses quorum if one more member fails, which blocks all changes"
          runbook_url: docs/runbooks/store-at-risk.md
      - alert: NovaCronStoreFills
        expr: novacron:store_used_percent > 85
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "etcd has used {{ $value | printf `%.0f` }} % of its quota; at 90 %, new VMs are rejected"
          runbook_url: docs/runbooks/store-fills.md
      - alert: NovaCronStoreSlow
        expr: novacron:store_slow_answers_percent > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | printf `%.0f` }} % of etcd requests take longer than 250 ms, which delays every change"
          runbook_url: docs/runbooks/store-slow.md
      - alert: NovaCronMigrationsStuck
        expr: max(novacron:stuck_vms{phase="migrating"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Migrations without progress for ten minutes: {{ $value | printf `%.0f` }}; their guests keep running"
          runbook_url: docs/runbooks/migrations-stuck.md
      - alert: NovaCronPoolFills
        expr: |-
          predict_linear(novacron:pool_free_bytes[6h], 86400) < 0
          and present_over_time(novacron:pool_free_bytes[5h] offset 1h)
          and novacron:pool_free_bytes < 0.4 * novacron:pool_capacity_bytes
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "Pool {{ $labels.pool }}{{ with $labels.node }} of {{ . }}{{ end }} will be full within a day at the current rate"
          runbook_url: docs/runbooks/pool-fills.md
      - alert: NovaCronPoolLow
        expr: novacron:pool_below_keep_free > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Pool {{ $labels.pool }}{{ with $labels.node }} of {{ . }}{{ end }} is low on space and accepts no new disks or copies"
          runbook_url: docs/runbooks/pool-low.md
      - alert: NovaCronMemoryPressure
        expr: |-
          avg_over_time(novacron:node_usage_memory_pressure_percent[5m]) > 20
          and novacron:node_usage_memory_pressure_percent
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Memory pressure on {{ $labels.node }}: processes are stalled {{ $value | printf `%.0f` }} % of the time"
          runbook_url: docs/runbooks/memory-pressure.md
      - alert: NovaCronClockOff
        expr: novacron:node_clock_difference_seconds > 30
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.node }} differs by {{ $value | printf `%.0f` }} s from that of the control plane"
          runbook_url: docs/runbooks/clock-off.md
      - alert: NovaCronGuestsEmulated
        expr: novacron:node_emulated_vms > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "VMs on {{ $labels.node }} that use slow emulation although KVM is available: {{ $value | printf `%.0f` }}"
          runbook_url: docs/runbooks/guests-emulated.md
      - alert: NovaCronHardwareWorn
        expr: novacron:hardware_worn > 0
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.kind }} {{ $labels.part }} of {{ $labels.node }} is worn: {{ $labels.counter }} rose from {{ $labels.before }} to {{ $value |
            printf `%.0f` }}"
          runbook_url: docs/runbooks/hardware-worn.md
      - alert: NovaCronNodeNotFenceable
        expr: novacron:node_power_unreachable > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.node }} cannot be fenced: an HA restart would need an administrator"
          runbook_url: docs/runbooks/node-not-fenceable.md
      - alert: NovaCronNodeCertificateEnds
        expr: max by (name) (novacron:certificate_end_timestamp_seconds{kind="node"}) - time() < 172800
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The certificate of node {{ $labels.name }} expires within two days, and was not renewed"
          runbook_url: docs/runbooks/node-certificate-ends.md
      - alert: NovaCronReplicaCertificateEnds
        expr: max by (name) (novacron:certificate_end_timestamp_seconds{kind="replica"}) - time() < 1209600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The certificate of replica {{ $labels.name }} expires within two weeks"
          runbook_url: docs/runbooks/replica-certificate-ends.md
      - alert: NovaCronPublicCertificateAtRisk
        expr: novacron:public_certificate_at_risk > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The certificate for {{ $labels.host }} expires soon, or cannot be renewed"
          runbook_url: docs/runbooks/public-certificate-at-risk.md
      - alert: NovaCronApiKeyEnds
        expr: novacron:api_key_ending > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "API key {{ $labels.key }} of {{ $labels.owner }} ({{ $labels.key_id }}) is in use, and expires or is suspended within a week (or just did)"
          runbook_url: docs/runbooks/api-key-ends.md
      - alert: NovaCronBackupOverdue
        expr: time() - novacron:backup_timestamp_seconds > 172800
        labels:
          severity: warning
        annotations:
          summary: "The control plane has not been backed up for two days"
          runbook_url: docs/runbooks/backup-overdue.md
      - alert: NovaCronRestoreUnreviewed
        expr: novacron:restore_awaits_review > 0
        labels:
          severity: warning
        annotations:
          summary: "The control plane was restored, and automation is on hold until that is reviewed"
          runbook_url: docs/runbooks/restore-unreviewed.md
      - alert: NovaCronClockInDoubt
        expr: novacron:clock_in_doubt > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The leader's clock may be wrong, so schedules, expiry and retention are on hold"
          runbook_url: docs/runbooks/clock-in-doubt.md
      - alert: NovaCronBackupAnomaly
        expr: novacron:unusual_backup_mebibytes > 0
        labels:
          severity: warning
        annotations:
          summary: "Unusual backup {{ $labels.backup }} of VM {{ $labels.vm_name }}: {{ $labels.read_mib }} MiB read, {{ $value | printf `%.0f` }} MiB added
            (usually {{ $labels.usual_mib }})"
          runbook_url: docs/runbooks/backup-anomaly.md
      - alert: NovaCronVmsNotBackedUp
        expr: novacron:vms_without_backup > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "VMs with an overdue backup in plan {{ $labels.plan }}: {{ $value | printf `%.0f` }}"
          runbook_url: docs/runbooks/vms-not-backed-up.md
      - alert: NovaCronBackupCopyOverdue
        expr: novacron:backups_not_copied > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Backups in target {{ $labels.target }} that are overdue for the bucket: {{ $value | printf `%.0f` }}"
          runbook_url: docs/runbooks/backup-copy-overdue.md
      - alert: NovaCronStandbyOverdue
        expr: novacron:vms_with_overdue_standby > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "VMs of tenant {{ $labels.tenant }} with overdue replication (standby {{ $labels.standby }}): {{ $value | printf `%.0f` }}"
          runbook_url: docs/runbooks/standby-overdue.md
      - alert: NovaCronSnapshotsMissed
        expr: novacron:vms_with_missed_snapshots > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "VMs of tenant {{ $labels.tenant }} that have missed two snapshots of schedule {{ $labels.schedule }} ({{ $labels.cause }}): {{ $value |
            printf `%.0f` }}"
          runbook_url: docs/runbooks/snapshots-missed.md
      - alert: NovaCronEventsUndelivered
        expr: novacron:undelivered_seconds > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.receiver }} {{ $labels.name }} {{ $labels.cause }}, and is {{ $value | printf `%.0f` }} s behind"
          runbook_url: docs/runbooks/events-undelivered.md
      - alert: NovaCronBudgetUsed
        expr: novacron:budget_used_percent > 79
        labels:
          severity: warning
        annotations:
          summary: "Tenant {{ $labels.tenant }} has used {{ $value | printf `%.0f` }} % of this month's budget"
          runbook_url: docs/runbooks/budget-used.md
      - alert: NovaCronBudgetAtRisk
        expr: novacron:budget_expected_percent > 100
        labels:
          severity: warning
        annotations:
          summary: "Tenant {{ $labels.tenant }} will use {{ $value | printf `%.0f` }} % of this month's budget at the current rate"
          runbook_url: docs/runbooks/budget-at-risk.md
      - alert: NovaCronOrderDue
        expr: novacron:order_due > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Order hardware within a week: {{ $labels.resource }}{{ with $labels.pool }} {{ . }}{{ end }} may be full before delivery"
          runbook_url: docs/runbooks/order-due.md
      - alert: NovaCronVmGroupDegraded
        expr: novacron:vm_group_degraded > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "VM group {{ $labels.vm_group }} of tenant {{ $labels.tenant }} cannot maintain its members"
          runbook_url: docs/runbooks/vm-group-degraded.md
      - alert: NovaCronCellUnreachable
        expr: novacron:cell_unreachable > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The hub's calls to cell {{ $labels.cell }} fail: it cannot be used through the hub"
          runbook_url: docs/runbooks/cell-unreachable.md
      - alert: NovaCronCellBehind
        expr: novacron:cell_behind_seconds > 20
        labels:
          severity: warning
        annotations:
          summary: "Cell {{ $labels.cell }} lacks changes of accounts or roles: revoked ones may still work there"
          runbook_url: docs/runbooks/cell-behind.md
      - alert: NovaCronCloudUnreachable
        expr: novacron:cloud_unreachable > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Calls to cloud {{ $labels.cloud }} fail: its VMs cannot be changed"
          runbook_url: docs/runbooks/cloud-unreachable.md
      - alert: NovaCronCloudLimitUsed
        expr: novacron:cloud_limit_used_percent > 79
        labels:
          severity: warning
        annotations:
          summary: "The VMs of tenant {{ $labels.tenant }} at cloud {{ $labels.cloud }} need {{ $value | printf `%.0f` }} % of its monthly limit"
          runbook_url: docs/runbooks/cloud-limit-used.md
      - alert: NovaCronCloudCreationUnconfirmed
        expr: novacron:cloud_creations_unconfirmed > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | printf `%.0f` }} creations at cloud {{ $labels.cloud }} got no answer: look for unrecorded instances"
          runbook_url: docs/runbooks/cloud-creation-unconfirmed.md
      - alert: NovaCronCloudDeletionStuck
        expr: novacron:cloud_deletions_stuck > 0
        labels:
          severity: warning
        annotations:
          summary: "Cloud {{ $labels.cloud }} has not confirmed the deletion of {{ $value | printf `%.0f` }} VMs, which may still cost"
          runbook_url: docs/runbooks/cloud-deletion-stuck.md
      - alert: NovaCronEventRuleDisabled
        expr: novacron:event_rule_disabled > 0
        labels:
          severity: warning
        annotations:
          summary: "Event rule {{ $labels.event_rule }} has acted too often, and has disabled itself"
          runbook_url: docs/runbooks/event-rule-disabled.md
      - alert: NovaCronOldGuestRuns
        expr: novacron:import_old_guest_runs > 0
        labels:
          severity: critical
        annotations:
          summary: "The old guest of {{ $labels.import }} is running again"
          runbook_url: docs/runbooks/old-guest-runs.md
      - alert: NovaCronOldGuestUnwatched
        expr: novacron:import_old_guest_unwatched > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "It is unknown whether the source VM of import {{ $labels.import }} is running"
          runbook_url: docs/runbooks/old-guest-unwatched.md
      - alert: NovaCronRecoveryOverdue
        expr: novacron:recovery_vms_overdue > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "VMs of tenant {{ $labels.tenant }} with overdue copies (recovery plan {{ $labels.plan }}): {{ $value | printf `%.0f` }}"
          runbook_url: docs/runbooks/recovery-overdue.md
      - alert: NovaCronRecoveryIncomplete
        expr: novacron:recovery_vms_unprotected > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Recovery plan {{ $labels.plan }} of tenant {{ $labels.tenant }} could not fail over all its VMs"
          runbook_url: docs/runbooks/recovery-incomplete.md
      - alert: NovaCronRecoverySourceSilent
        expr: novacron:recovery_source_silent > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The source {{ $labels.peer }} does not answer its recovery site"
          runbook_url: docs/runbooks/recovery-source-silent.md
      - alert: NovaCronVmsAwaitRecoverySite
        expr: novacron:replicated_vms_waiting > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "VMs that cannot start without their recovery site {{ $labels.peer }}: {{ $value | printf `%.0f` }}"
          runbook_url: docs/runbooks/vms-await-recovery-site.md
      - alert: NovaCronVmsRanTwice
        expr: novacron:replicated_vms_ran_twice > 0
        labels:
          severity: critical
        annotations:
          summary: "VMs that kept running after their failover to {{ $labels.peer }}: {{ $value | printf `%.0f` }}"
          runbook_url: docs/runbooks/vms-ran-twice.md
      - alert: NovaCronNodeUpdateFailed
        expr: novacron:node_update_failed > 0
        labels:
          severity: critical
        annotations:
          summary: "The update of node {{ $labels.node }} has failed: {{ $labels.reason }}"
          runbook_url: docs/runbooks/node-update-failed.md
      - alert: NovaCronNodeUpdateUnattended
        expr: novacron:node_update_unattended > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.node }} is empty, and {{ $labels.run }} waits for its terminal or a person"
          runbook_url: docs/runbooks/node-update-unattended.md
      - alert: NovaCronMaintenanceRunStopped
        expr: novacron:maintenance_run_stopped > 0
        labels:
          severity: warning
        annotations:
          summary: "Rolling update {{ $labels.run }} has stopped: {{ $labels.reason }}"
          runbook_url: docs/runbooks/maintenance-run-stopped.md
