"""Plans a maintenance run. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from controlplane.scheduler.request import Ruled
from controlplane.scheduler.snapshot import Snapshot
from shared.model import Node, Vm


def pins_of(snapshot: Snapshot, node: Node, vms: Iterable[Vm], ruled: Ruled) -> dict[str, str]:
    """Return by VM id why no other node could run a guest, even with free capacity."""
    return {}
