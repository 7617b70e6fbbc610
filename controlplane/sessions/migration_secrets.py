"""Adds to a migration's order what the other end has prepared, which is never stored."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from controlplane.commands.network.migration_paths import with_path
from shared.journals.migration import MigrationStage
from shared.messages.protocol import MigrationOrder, MigrationReport, MigrationRole
from shared.messages.queries import MigrationPath
from shared.model import Vm

# The stages in which a node needs data that the other node has prepared.
_NEEDS_OTHER_END = frozenset(
    {
        (MigrationRole.SOURCE, MigrationStage.TRANSFER),
        (MigrationRole.DESTINATION, MigrationStage.PREPARE),
    }
)


def with_secrets(
    vm: Vm, order: MigrationOrder, report_of: Callable[[str, str], MigrationReport | None]
) -> MigrationOrder:
    """``report_of(vm_id, node_id)`` returns a node's last report on the migration."""
    claim = vm.status.migration
    part = (order.role, order.stage)
    if claim is None or claim.destination is None or part not in _NEEDS_OTHER_END:
        return order
    comes = order.role is MigrationRole.DESTINATION
    report = report_of(vm.id, claim.source if comes else claim.destination)
    if report is None or report.generation != claim.generation:
        return order
    return replace(order, files=report.files) if comes else replace(order, target=report.target)


def over_path(order: MigrationOrder, path: MigrationPath) -> MigrationOrder:
    """Return an order whose memory and disks take the migration network.

    libvirt's messages stay on the ordinary network, so that a transfer can be aborted cleanly.
    """
    target = order.target and replace(order.target, address=path.remote, path=path)
    return replace(order, target=target, files=order.files and with_path(order.files, path))
