"""Reads from an agent's report that a node has removed what was left of a VM there."""

from __future__ import annotations

from controlplane.commands.vm.migrations import RecordCleanup
from shared.journals.migration import EndState, MigrationStage
from shared.messages.protocol import MigrationRole, VmReport

# The stages in which a node removes its domain and files of a generation.
_CLEANS = frozenset(
    {
        (MigrationRole.SOURCE, MigrationStage.FINALIZE),
        (MigrationRole.DESTINATION, MigrationStage.CLEAN),
    }
)


def cleanup_of(node_id: str, report: VmReport) -> RecordCleanup | None:
    """Return the command that records the removal of an old generation, complete or partial."""
    migration = report.migration
    if migration is None or (migration.role, migration.stage) not in _CLEANS:
        return None
    only_files = migration.fault is not None and migration.end is EndState.ABSENT
    if not migration.settled and not only_files:
        return None
    return RecordCleanup(
        vm_id=report.vm_id,
        node_id=node_id,
        generation=report.generation,
        gone=migration.settled,
    )
