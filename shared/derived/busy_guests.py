"""Describes what auto-converge and a longer downtime did for a migration, or could do."""

from __future__ import annotations

from msgspec.structs import replace

from shared.journals.migration import MigrationClaim, MigrationFigures, MigrationJournal
from shared.model import Problem, Vm
from shared.parts.spec_parts import USUAL_DOWNTIME_MS
from shared.parts.virtualization import EMULATION
from shared.records.maintenance import MaintenanceRun

_EMULATED = (
    f"an emulated guest gets neither auto-converge nor more than {USUAL_DOWNTIME_MS} ms of "
    "downtime, because QEMU would corrupt its memory"
)
_SUGGESTED_MS = 5000


def is_emulated(vm: Vm) -> bool:
    return vm.status.virtualization == EMULATION


def withheld_notes(vm: Vm, auto_converge: bool, max_downtime_ms: int) -> tuple[str, ...]:
    """Return a note if the request or the VM's own limit asks for what its guest cannot get."""
    asks = auto_converge or max_downtime_ms or vm.spec.migration.max_downtime_ms > USUAL_DOWNTIME_MS
    return (_EMULATED,) if asks and is_emulated(vm) else ()


def result_notes(
    vm: Vm, journal: MigrationJournal, figures: MigrationFigures | None
) -> tuple[str, ...]:
    """Return the throttling and downtime of a migration that was requested with an option."""
    withheld = withheld_notes(vm, journal.auto_converge, journal.max_downtime_ms)
    if not (journal.auto_converge or journal.max_downtime_ms):
        return withheld
    if figures is None:
        return (*withheld, "its source node has not reported throttling and downtime")
    percent = figures.throttle_percent
    throttled = f"throttled by up to {percent}%" if percent else "not throttled"
    return (*withheld, f"{throttled}, {figures.downtime_ms} ms of downtime")


def with_migration(
    run: MaintenanceRun, node_id: str, figures: MigrationFigures | None, emulated: bool
) -> MaintenanceRun:
    """Add what a migration has cost its guest to the entry of the node that it has left."""
    nodes = tuple(
        replace(
            entry,
            throttle_percent=max(
                entry.throttle_percent, figures.throttle_percent if figures else 0
            ),
            downtime_ms=max(entry.downtime_ms or 0, figures.downtime_ms)
            if figures
            else entry.downtime_ms,
            emulated=entry.emulated + emulated,
        )
        if entry.node == node_id
        else entry
        for entry in run.nodes
    )
    return replace(run, nodes=nodes)


def with_remedy(error: Problem, vm: Vm, claim: MigrationClaim) -> Problem:
    """Add the options that are left to try to the error of a transfer that did not converge."""
    if error.code not in ("migration_stalled", "migration_timed_out"):
        return error
    options = [] if claim.auto_converge else ["--auto-converge"]
    if (claim.max_downtime_ms or vm.spec.migration.max_downtime_ms) < _SUGGESTED_MS:
        options.append(f"--max-downtime-ms {_SUGGESTED_MS}")
    remedy = "Migrate it while it is stopped or less busy"
    if is_emulated(vm):
        remedy += f": {_EMULATED}"
    elif options:
        remedy = f"If the guest is busy, try again with {' or '.join(options)}"
    return replace(error, detail=f"{error.detail}. {remedy}")
