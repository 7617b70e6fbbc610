"""Takes a person's word on where a VM is, after another tool has migrated its guest."""

from __future__ import annotations

from msgspec import Struct

from controlplane.commands.vm.displaced import LocateVm
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.schemas.views import VmView
from controlplane.services.scope import find_node, find_vm, needs
from controlplane.services.vm.vms import get_vm
from shared.text.names import Reference


class LocateOrder(Struct, frozen=True, kw_only=True):
    """``node``: the id or name of the node that has the VM's guest, or else its newest data."""

    node: Reference


@needs(Permission.NODES_WRITE)
async def locate_vm(
    context: Context, principal: Principal, reference: str, order: LocateOrder
) -> VmView:
    """Bind a displaced VM to a node, or confirm a held VM's disks there, and return it.

    Raises Forbidden, NotFound, StateConflict, UpgradeUnfinished, and what committing raises.
    """
    vm_id = find_vm(context, principal, reference).record.id
    node_id = find_node(context, order.node).record.id
    await context.execute(LocateVm(vm_id=vm_id, node_id=node_id, by=principal.author))
    return await get_vm(context, principal, vm_id)
