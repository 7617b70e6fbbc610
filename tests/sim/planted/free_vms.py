"""Bugs by which a stopped VM starts on another node before its old one has let go."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from controlplane.commands.transaction import Transaction
from controlplane.commands.vm import unpinned_vms
from controlplane.reconcilers.placement import unpinned_vms as search
from shared.derived.unpinned_vms import is_stopped
from shared.model import Node, Vm, VmStatus


def old_node_is_not_awaited() -> AbstractContextManager[Any]:
    """A VM starts elsewhere although its old node still has its domain."""
    left_node = unpinned_vms.left_node

    def hasty(transaction: Transaction, vm: Vm, node: Node, new_node: str | None) -> VmStatus:
        status = left_node(transaction, vm, node, new_node)
        *others, left = status.leftovers
        return replace(status, leftovers=(*others, replace(left, empty=True)))

    return patch.object(unpinned_vms, "left_node", hasty)


@contextmanager
def refused_starts_are_ends() -> Iterator[None]:
    """A VM whose start was refused or not answered leaves a silent node as a stopped one does."""
    with (
        patch.object(unpinned_vms, "is_proven_stopped", is_stopped),
        patch.object(search, "is_proven_stopped", is_stopped),
    ):
        yield
