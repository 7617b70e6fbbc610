"""Invariants of the helpers that read files from backups."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from controlplane.commands.node.drains import DRAIN
from shared.journals.backups import BrowseJournal
from shared.model import Node, Operation, OperationState
from shared.records.history_entries import FinishedOperation
from tests.sim.observers.events import BackupPruned, Committed, HelperStayed, SimEvent, WrongFile
from tests.sim.observers.replay import Replay


def download_is_the_file(before: Replay, event: SimEvent) -> Iterator[str]:
    """I50: A listing or download that completes has what its backup has."""
    if isinstance(event, WrongFile):
        yield event.complaint


def browsed_backup_is_kept(before: Replay, event: SimEvent) -> Iterator[str]:
    """I50: A vault deletes no backup that has a helper."""
    if isinstance(event, BackupPruned):
        yield event.complaint


def helper_ends_before_its_record(before: Replay, event: SimEvent) -> Iterator[str]:
    """I50: A helper that counts no more has ended, unless its agent did not answer."""
    if isinstance(event, HelperStayed):
        yield event.complaint


def helpers_are_counted(before: Replay, event: SimEvent) -> Iterator[str]:
    """I50: A node counts the helpers that may run on it, and a tenant has at most two."""
    if not isinstance(event, Committed):
        return
    if not any(kind in (Node, Operation) for kind, _, _ in event.records):
        return
    helpers = _helpers_after(before, event)
    for tenant, count in Counter(tenant for tenant, _ in helpers).items():
        if count > 2:
            yield f"{tenant} has {count} helpers"
    written = {node_id: node for kind, node_id, node in event.records if kind is Node}
    for node in (before.nodes | written).values():
        if isinstance(node, Node) and node.helpers != sum(at == node.id for _, at in helpers):
            yield f"{node.name} counts {node.helpers} helpers, and operations have {helpers}"


def emptied_node_has_no_helper(before: Replay, event: SimEvent) -> Iterator[str]:
    """I50: No helper may run on a node whose drain succeeds, or that is ready for its update."""
    if not isinstance(event, Committed):
        return
    ended = (entry.operation for entry in event.history if isinstance(entry, FinishedOperation))
    emptied = [
        *(op.target for op in ended if (op.kind, op.state) == (DRAIN, OperationState.SUCCEEDED)),
        *(
            node.id
            for _, _, node in event.records
            if isinstance(node, Node) and node.maintenance and node.maintenance.is_evacuated
            if node.cordoned
        ),
    ]
    for _, node_id in _helpers_after(before, event) if emptied else ():
        if node_id in emptied:
            yield f"a helper may still run on {before.names[node_id]}"


def _helpers_after(before: Replay, commit: Committed) -> list[tuple[str, str]]:
    """Return the tenant and the node of each helper that may run."""
    written = {id_: record for kind, id_, record in commit.records if kind is Operation}
    return [
        (operation.tenant, operation.saga.node)
        for operation in (before.operations | written).values()
        if isinstance(operation, Operation) and isinstance(operation.saga, BrowseJournal)
        if operation.saga.node and not operation.saga.has_ended
    ]
