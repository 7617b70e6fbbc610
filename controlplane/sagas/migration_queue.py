"""Lets a migration wait in the queue, and tell those behind it what it waits for.

A migration's slot stays reserved unless it reports that it cannot use it, so every wait before its
admission goes through this module.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import timedelta

from controlplane.commands.upgrade import STORAGE_LEVEL, has_level
from controlplane.commands.vm.migration_queue import newcomer, note_awaited
from controlplane.sagas.context import StepContext, Waits, Writes
from shared.journals.migration import MigrationJournal

# A migration that no node can take fails at once. After this time, it searches for a node only when
# a slot is available: each change wakes all waiters, and scanning all nodes is costly.
SEARCHES_FOR = timedelta(seconds=2)


def await_slot(context: StepContext) -> Waits | Writes | None:
    """Wait without scanning the nodes while the migration could begin on none of them."""
    waiter = context.parts.queue.waiters.get(context.operation.id)
    if waiter is None or not context.is_over_limit(SEARCHES_FOR):
        return None
    full = context.parts.queue.why_waits(waiter, None)
    if not full and _journal(context).requested is not None:
        full = context.parts.queue.why_waits(waiter, _journal(context).requested)
    return _for_slot(context, full) if full else None


def first_free(context: StepContext, nodes: Iterable[str]) -> str | Waits | Writes:
    """Return the first of the nodes that can take the VM for which it need not wait."""
    queue, journal = context.parts.queue, _journal(context)
    waiter = queue.waiters.get(context.operation.id) or newcomer(journal.source)
    if full := queue.why_waits(waiter, None):
        return _for_slot(context, full)
    # Only a few nodes are busy at once.
    busy = []
    for node in nodes:
        if not (full := queue.why_waits(waiter, node)):
            return node
        busy.append(node)
    return _awaits(context, tuple(sorted(busy)) if journal.requested is None else None, full)


def yield_queue_position(context: StepContext, waits: Waits) -> Waits | Writes:
    """Wait for something other than a slot, and let those behind go first."""
    return _awaits(context, (), waits.why)


def _for_slot(context: StepContext, why: str) -> Waits | Writes:
    """Wait for a slot; a migration that stood aside takes its place again."""
    return _awaits(context, _journal(context).awaited or None, why)


def _awaits(context: StepContext, nodes: tuple[str, ...] | None, why: str) -> Waits | Writes:
    journal = _journal(context)
    is_recorded = journal.awaited == nodes or journal.destination is not None
    if is_recorded or not has_level(context.state, STORAGE_LEVEL):
        return Waits(why)
    return Writes(note_awaited(nodes))


def _journal(context: StepContext) -> MigrationJournal:
    assert isinstance(context.operation.saga, MigrationJournal), "a migration's journal"
    return context.operation.saga
