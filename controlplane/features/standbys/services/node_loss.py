"""Tells what would happen to a VM if its node were lost now.

The answer comes from the plan by which the leader restarts the VMs of a lost node.
"""

from __future__ import annotations

from msgspec import Struct

from controlplane.features.standbys.commands.starts import why_held
from controlplane.features.standbys.services.copies import standby_for
from controlplane.features.standbys.services.start_checks import check_nodes, why_refused
from controlplane.scheduler.evacuation import restarting
from controlplane.scheduler.headroom import Losses
from controlplane.scheduler.moves import loss_blocker, needs_standby
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.placement.headroom import ruled_now
from controlplane.services.scope import find_vm, needs
from shared.derived.standby_rules import copies_elsewhere, why_not_by_itself
from shared.derived.vm_properties import PLACED, condition
from shared.model import Node, Power, Vm

_NO_PLACE = "no other node can run it at present"


class VmNodeLossView(Struct, frozen=True, kw_only=True):
    """``restarts``: the VM would start on another node automatically once its own is confirmed off.

    ``detail`` says what would happen, and why; it continues a sentence whose subject is the VM.
    """

    restarts: bool
    detail: str


@needs(Permission.VMS_READ)
async def get_node_loss(context: Context, principal: Principal, reference: str) -> VmNodeLossView:
    """Return what the loss of a VM's node would mean. Raises Forbidden, NotFound."""
    state, vm = context.state, find_vm(context, principal, reference).record
    own = state.find(Node, vm.status.node or "")
    if own is None:
        return VmNodeLossView(restarts=False, detail="has no node yet")
    copies = copies_elsewhere(state.standby_series_of(vm.id), vm) if needs_standby(vm, own) else []
    why = await _why_not_from_copy(context, principal, vm, own) if copies else ""
    why = why or why_held(vm) or loss_blocker(vm, own)
    if not why and vm.spec.power is Power.STOPPED:
        return VmNodeLossView(restarts=False, detail="stays stopped")
    if why := why or await _why_stranded(context, principal, vm, own):
        return VmNodeLossView(restarts=False, detail=f"waits for {own.name}: {why}")
    there = state.find(Node, copies[-1].series.node) if copies else None
    where = "on another node" if there is None else f"from its newest copy on {there.name}"
    has_devices = own.is_off or (own.power is not None and bool(own.power.devices))
    proof = "is fenced or confirmed off" if has_devices else "is confirmed off by an administrator"
    return VmNodeLossView(restarts=True, detail=f"restarts {where}, once {own.name} {proof}")


async def _why_not_from_copy(context: Context, principal: Principal, vm: Vm, own: Node) -> str:
    """Return why a VM with a copy on another node would not start from it unasked."""
    state, check = context.state, (await check_nodes(context, (own,))).get(vm.id)
    if refused := why_refused(state, check, sees_nodes=principal.sees_cell):
        return refused
    series, now = state.standby_series_of(vm.id), context.clock.now()
    why = why_not_by_itself(standby_for(state, vm), vm, own, series, now)
    return why and f"{why}; start it manually from a copy (novacron standby start {vm.name})"


async def _why_stranded(context: Context, principal: Principal, vm: Vm, own: Node) -> str:
    """Return why a VM would find no place beside the other VMs of its node."""
    if own.is_off:
        placed = condition(vm, PLACED)
        return "" if placed is None or placed.status else _NO_PLACE
    planner, ruled = await context.snapshots.planner(context.offload), ruled_now(context)
    here = restarting(stored.record for stored in context.state.vms_on(own.id))
    losses = await context.offload(lambda: list(Losses().of_each(planner, (own,), here, ruled)))
    whys = [each.why for loss in losses for each in loss.stranded if each.vm.id == vm.id]
    if not whys:
        return ""
    return whys[0] if principal.sees_cell else _NO_PLACE
