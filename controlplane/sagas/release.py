"""Rebinds a stopped VM during a drain, and only to a node that has confirmed its disks.

An operator's configuration says that a pool is shared; the new node must confirm that the VM's
disks are in it. It is asked once in a drain, and the drain's journal keeps its answer.
"""

from __future__ import annotations

from datetime import timedelta

from controlplane.commands.node.drains import (
    journal_of,
    note_answer,
    refuse_release,
    release_vm,
)
from controlplane.sagas.context import Outcome, StepContext, Waits, Writes
from controlplane.sagas.preflight import arrival_blockers
from shared.derived.vm_properties import may_have_run
from shared.errors import FieldError, NodeUnreachable, Overloaded
from shared.journals.migration import DrainJournal
from shared.model import Vm
from shared.runtime.timeouts import TIMEOUT_FACTOR

# A disconnected node is marked unreachable within seconds and is not chosen again, and libvirtd
# restarts as quickly. Stop waiting for a node that has not answered for this long.
ASK_LIMIT = timedelta(seconds=60) * TIMEOUT_FACTOR


async def release_stopped(context: StepContext, vm: Vm, new_node: str | None) -> Outcome:
    """Rebind a stopped VM, or leave it because of its new node's answer.

    A VM that has never run has no disks yet: its first node creates them.
    """
    if new_node is None or not may_have_run(vm):
        return Writes(release_vm(vm.id, new_node))
    node = context.state.nodes[new_node].record
    query_id = f"{context.operation.id}-{vm.id}"
    unreachable = journal_of(context.operation).unanswered
    since = next((each.since for each in unreachable if each.node == new_node), None)
    try:
        blockers = await arrival_blockers(context.nodes.ask, query_id, vm, node)
    except (NodeUnreachable, Overloaded) as error:
        if since is None:
            return Writes(note_answer(new_node, answered=False))
        if context.parts.clock.now() - max(since, context.parts.since) <= ASK_LIMIT:
            return Waits(str(error))
        why = f"cannot ask {node.name} whether it has the VM's disks: {error}"
        return Writes(refuse_release(vm.id, why))
    if since is not None:
        return Writes(note_answer(new_node, answered=True))
    if blockers:
        why = f"node {node.name} cannot run it: {_describe_blockers(blockers)}"
        return Writes(refuse_release(vm.id, why))
    return Writes(release_vm(vm.id, new_node))


def release_refusal(journal: DrainJournal, vm: Vm) -> str:
    """Return why a VM that should be released stays; empty when no node has refused it."""
    return next((each.reason for each in journal.refused if each.vm == vm.id), "")


def _describe_blockers(blockers: tuple[FieldError, ...]) -> str:
    """Return the first reason only: the journal holds a reason for each of a node's VMs."""
    more = len(blockers) - 1
    return f"{blockers[0].message}{f' (and {more} more)' if more else ''}"
