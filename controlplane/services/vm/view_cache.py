"""Builds the views and rows of VMs, and keeps the last ones for the next lists and followers.

Building a view takes twice as long as encoding it. A cached view is used only for the same records
that it was built from.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic, TypeVar

from msgspec import Struct

from controlplane.services.schemas.rows import VmRow, vm_row
from controlplane.services.schemas.views import VmView, vm_view
from controlplane.state import ClusterState, Versioned
from shared.model import Node, Vm

V = TypeVar("V")

# Some 5 MB; consoles and monitoring list far fewer VMs again and again.
CACHED_MAX = 5_000
# Some 20 MB: a console lists all VMs, and a row is small.
ROWS_CACHED_MAX = 50_000


class _Cached(Struct, Generic[V], frozen=True, gc=False):
    """A view, and the records that it was built from."""

    vm: Versioned[Vm]
    node: Versioned[Node] | None
    epoch: int
    view: V


class _ViewCache(Generic[V]):
    """The last views of one form by the id of their VM, at most ``most``."""

    def __init__(self, build: Callable[[Versioned[Vm], int, Node | None], V], most: int) -> None:
        self._build = build
        self._most = most
        self._cache: dict[str, _Cached[V]] = {}

    def of(self, state: ClusterState, vm: Versioned[Vm], epoch: int) -> V:
        node_id = vm.record.status.node
        node = None if node_id is None else state.nodes.get(node_id)
        cached = self._cache.get(vm.record.id)
        if cached is not None and cached.vm is vm and cached.node is node and cached.epoch == epoch:
            return cached.view
        view = self._build(vm, epoch, None if node is None else node.record)
        if len(self._cache) >= self._most:
            self._cache.clear()
        self._cache[vm.record.id] = _Cached(vm, node, epoch, view)
        return view


_views = _ViewCache(vm_view, CACHED_MAX)
_rows = _ViewCache(vm_row, ROWS_CACHED_MAX)


def view_of(state: ClusterState, vm: Versioned[Vm], epoch: int) -> VmView:
    """Return the view of a VM with what its node's record adds."""
    return _views.of(state, vm, epoch)


def row_of(state: ClusterState, vm: Versioned[Vm], epoch: int) -> VmRow:
    """Return the row of a VM with what its node's record adds."""
    return _rows.of(state, vm, epoch)
