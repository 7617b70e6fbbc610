"""Says what a change of a tenant's cells leaves behind, and which other names it gets."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from controlplane.cli.core.client import path_of
from controlplane.cli.core.errors import CliError
from controlplane.cli.core.invocation import Invocation
from sdk.views.account import TenantView
from sdk.views.cell import CellTenantView

# A reachable cell has every change of the hub within 5 s.
POLLS_MAX = 20
POLL_S = 0.25


def notes_on_leaving(
    invocation: Invocation, tenant: TenantView, cells: Iterable[str]
) -> Iterator[str]:
    """Yield what stays in the cells; call this while they still share the tenant."""
    for cell in cells:
        try:
            seen = _ask(invocation, tenant, cell)
        except CliError as error:
            yield f"VMs of {tenant.name} may stay behind in {cell}: {error}"
            continue
        if seen.vms:
            vms = "1 VM stays" if seen.vms == 1 else f"{seen.vms} VMs stay"
            yield (
                f"{vms} behind in {cell}, in its tenant {seen.name}, where the hub's members lose "
                f"their roles; to undo that, add {cell} to --cells again"
            )


def notes_on_joining(
    invocation: Invocation, tenant: TenantView, cells: Iterable[str]
) -> Iterator[str]:
    """Wait until the cells have the tenant, and yield the other names that it has there."""
    for cell in cells:
        name, why = None, "the cell has not got it yet"
        try:
            name = _await_name(invocation, tenant, cell)
        except CliError as error:
            why = str(error)
        if name is None:
            yield f"{tenant.name} may get another name in {cell}: {why}"
        elif name != tenant.name:
            yield (
                f"{tenant.name} is called {name} in {cell}, where another tenant had its name: "
                f"rules there that name {tenant.name} do not apply to it"
            )


def _await_name(invocation: Invocation, tenant: TenantView, cell: str) -> str | None:
    for _ in range(POLLS_MAX):
        if (name := _ask(invocation, tenant, cell).name) is not None:
            return name
        invocation.terminal.sleep(POLL_S)
    return None


def _ask(invocation: Invocation, tenant: TenantView, cell: str) -> CellTenantView:
    path = path_of("cells", cell, "tenants", tenant.id)
    return invocation.client.get_once(path).decode(CellTenantView)
