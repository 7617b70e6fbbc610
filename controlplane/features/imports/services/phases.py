"""Tells people where an import stands, and what comes next."""

from __future__ import annotations

import shlex

from controlplane.features.imports.commands.old_guests import may_be_freed
from controlplane.features.imports.commands.status import (
    COPY,
    START,
    deletion_of,
    hold_of,
    series_of,
    source_of,
    vm_of,
)
from controlplane.features.imports.schemas import ImportPhase
from controlplane.state.cluster_state import ClusterState
from shared.derived.source_commands import to_start
from shared.journals.backups import BackupJournal
from shared.journals.imports import Hold
from shared.model import Operation
from shared.records.imports import Import, Runs, SourceKind


def phase_of(state: ClusterState, record: Import) -> ImportPhase:
    operation = state.find(Operation, record.operation)
    if operation is not None and operation.kind == COPY:
        has_slot = isinstance(operation.saga, BackupJournal) and operation.saga.node
        return ImportPhase.COPYING if has_slot else ImportPhase.QUEUED
    if operation is not None:
        return ImportPhase.STARTING if operation.kind == START else ImportPhase.GOING_BACK
    vm = vm_of(state, record)
    hold = Hold.NONE if vm is None or vm.deleting else hold_of(vm)
    if hold is Hold.RESTORED:
        return ImportPhase.HELD
    if record.runs is not Runs.OLD:
        return ImportPhase.STARTED if record.runs is Runs.NEW else ImportPhase.STRANDED
    if hold is Hold.BACK:
        return ImportPhase.BACK
    series = series_of(state, record)
    return ImportPhase.COPIED if series and series.backups else ImportPhase.NOT_COPIED


def advice(state: ClusterState, record: Import, phase: ImportPhase) -> str:
    """Return what a person can do next; empty while an operation needs nobody."""
    name, source, vm = record.name, source_of(state, record), vm_of(state, record)
    back, end = f"novacron import back {name}", f"novacron import rm {name}"
    if (operation := state.find(Operation, record.operation)) is not None:
        return "; ".join(operation.notes)
    if record.old_runs_since is not None and phase is ImportPhase.HELD:
        return (
            "the source VM is running, and the import may have been rolled back before the "
            f"restore: confirm the rollback ({back})"
        )
    if record.old_runs_since is not None:
        return f"the source VM is also running: shut it down, or roll back to it ({back})"
    if phase is ImportPhase.STARTED and record.unwatched is not None:
        return (
            f"it is unknown whether the source VM is running: restore access to {source.name!r}, "
            f"or end the import if that VM is permanently off ({end} --confirm-off)"
        )
    if phase is ImportPhase.HELD and vm is not None and may_be_freed(vm):
        return (
            f"the imported VM may start once {source.name!r} reports that the source VM is off and "
            f"locked; otherwise choose the imported VM (novacron import confirm-off {name}), or "
            f"the source VM ({back})"
        )
    if phase is ImportPhase.HELD:
        return (
            "its start was in progress, and the source VM may be off and locked: restart the "
            f"source VM ({back}), and delete the imported VM, whose disks are incomplete"
        )
    if phase is ImportPhase.BACK and vm is not None:
        return f"to retry, delete the imported VM first ({deletion_of(state, vm)})"
    if phase is ImportPhase.NOT_COPIED and (source.kind is SourceKind.VSPHERE or source.cloud_name):
        phase = ImportPhase.COPIED  # An earlier copy would not shorten its downtime.
    key = shlex.quote(record.key)
    return {
        ImportPhase.NOT_COPIED: f"copy it: novacron import copy {source.name} {key}",
        ImportPhase.COPIED: f"switch over: novacron import start {name}",
        ImportPhase.STARTED: f"keep the imported VM ({end}), or roll back ({back})",
        ImportPhase.STRANDED: f"both VMs may be off: {back}, or {to_start(source, record)}",
    }.get(phase, "")
