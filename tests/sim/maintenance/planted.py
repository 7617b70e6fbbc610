"""Bugs planted in rolling updates; each returns a context manager that patches the product."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from controlplane.commands.cluster import recovery
from controlplane.commands.vm import attempts, reports
from controlplane.features.maintenance import steps
from controlplane.reconcilers.placement import capacity, starts
from shared.derived.maintenance import is_under_update, start_ban
from shared.model import Node, Vm
from shared.records.cluster import Cluster
from shared.records.maintenance import RunState

Planted = AbstractContextManager[Any]


@contextmanager
def evacuated_node_permits_starts() -> Iterator[None]:
    """Only the cordon guards an evacuated node, and it lets a VM start that is bound there."""

    def until_evacuated(cluster: Cluster | None, node: Node, vm: Vm) -> str:
        return "" if is_under_update(node) else start_ban(cluster, node, vm)

    with ExitStack() as stack:
        for module in (attempts, capacity, starts):
            stack.enter_context(patch.object(module, "start_ban", until_evacuated))
        yield


def held_guest_ends_for_good() -> Planted:
    """The shutdown for an update is taken for the wish of the guest's owner."""
    return patch.object(reports, "is_held_for_maintenance", lambda _: False)


def restore_forgets_holds() -> Planted:
    """A restore does not read the hold in the node's copy of a VM's record."""
    decide = recovery.SettleVm.decide

    def without_hold(settle: Any, transaction: Any) -> Any:
        if (copy := settle.copy) is not None:
            vm = replace(copy.vm, status=replace(copy.vm.status, held_generation=0))
            settle = replace(settle, copy=replace(copy, vm=vm))
        return decide(settle, transaction)

    return patch.object(recovery.SettleVm, "decide", without_hold)


def cancel_does_not_await_the_command() -> Planted:
    updating = steps._updating

    def put_back(facts: steps.Facts) -> steps.Step:
        return (steps.Act.PUT_BACK, "") if facts.state is RunState.CANCELLED else updating(facts)

    return patch.object(steps, "_updating", put_back)


def reboot_is_not_awaited() -> Planted:
    returning = steps._returning
    return patch.object(steps, "_returning", lambda f: returning(replace(f, has_new_boot=True)))
