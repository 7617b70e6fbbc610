"""Serves nodes: list, get, cordon, taint, confirm off, remove."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import TypeVar

from msgspec import Struct

from controlplane.commands.node.node_off import ConfirmOff
from controlplane.commands.node.nodes import RemoveNode, SetCordon
from controlplane.commands.node.taints import RemoveTaint, SetTaint
from controlplane.commands.resources.ovn_networks import ovn_vm_count
from controlplane.commands.restored import must_tell
from controlplane.power.answers import answer_of
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.node.fencing import hold_on
from controlplane.services.node.node_rows import allocated, maintenance_view, node_row
from controlplane.services.pages import check_whole_limit, cut, records, walk
from controlplane.services.resources.deleted_dependents import purge_before
from controlplane.services.revisions import epoch_of, object_revision
from controlplane.services.schemas.node_views import (
    NodeList,
    NodeOff,
    NodeOvnView,
    NodeView,
    OffProof,
    PowerDeviceView,
    PowerView,
    WatchdogView,
)
from controlplane.services.schemas.requests import CordonOrder, NodeQuery
from controlplane.services.schemas.rows import NodeRowList
from controlplane.services.scope import find_node, needs, strangers
from controlplane.services.selection import carries
from controlplane.state.cluster_state import ClusterState, Versioned
from shared.derived.watchdogs import is_disarmed, partner_names, watchdog_standing
from shared.errors import FieldError, ValidationFailed
from shared.model import Node
from shared.parts import node_power
from shared.parts.node_power import NodePower
from shared.parts.taints import Taint
from shared.text.names import Name

Item = TypeVar("Item")

# Nodes summed up before other tasks run: about 4 ms if each has 100 uncached VMs.
NODES_STEP = 20


class TaintKey(Struct, frozen=True, kw_only=True):
    """The key of the taint to remove."""

    key: Name


class _Page(Struct, frozen=True):
    """The nodes of one page of a list, all as at ``revision``."""

    nodes: Sequence[Versioned[Node]]
    next_cursor: str | None
    revision: str


@needs(Permission.NODES_READ)
async def get_node(context: Context, principal: Principal, reference: str) -> NodeView:
    """Return one node. Raises Forbidden, NotFound."""
    return node_view(context.state, find_node(context, reference))


@needs(Permission.NODES_READ)
async def list_nodes(context: Context, principal: Principal, query: NodeQuery) -> NodeList:
    """Return a page of the cluster's nodes that match, oldest first.

    All pages show the records at the first request, but allocated resources as of now. Raises
    Forbidden, ValidationFailed, CursorExpired, Unavailable.
    """
    check_whole_limit(query.limit)
    page = _page(context.state, query)
    items = await _in_steps(page, lambda versioned: node_view(context.state, versioned))
    return NodeList(items=items, next_cursor=page.next_cursor, revision=page.revision)


@needs(Permission.NODES_READ)
async def list_node_rows(context: Context, principal: Principal, query: NodeQuery) -> NodeRowList:
    """Return the page of ``list_nodes`` in rows. Raises the same."""
    state, settings = context.state, context.scheduler
    page = _page(state, query)
    items = await _in_steps(page, lambda versioned: node_row(state, settings, versioned))
    return NodeRowList(items=items, next_cursor=page.next_cursor, revision=page.revision)


def _page(state: ClusterState, query: NodeQuery) -> _Page:
    here = walk(state, query.cursor, "nodes", query.label)
    then = records(state, Node, here.at)
    found = [versioned for versioned in map(then.get, then.ids()) if versioned is not None]
    if query.label:
        found = [versioned for versioned in found if carries(versioned.record.labels, query.label)]
    page, next_cursor = cut(here, found, query.limit, _id)
    return _Page(page, next_cursor, str(here.at))


async def _in_steps(page: _Page, show: Callable[[Versioned[Node]], Item]) -> tuple[Item, ...]:
    """Return the shown nodes of a page; other tasks run in between."""
    items: list[Item] = []
    for position, versioned in enumerate(page.nodes):
        if position % NODES_STEP == NODES_STEP - 1:
            await asyncio.sleep(0)
        items.append(show(versioned))
    return tuple(items)


@needs(Permission.NODES_WRITE)
async def set_cordon(
    context: Context, principal: Principal, reference: str, order: CordonOrder, *, cordoned: bool
) -> NodeView:
    """Cordon or uncordon a node and return it.

    Raises Forbidden, NotFound, StateConflict if nothing would change, and what committing raises.
    """
    node_id = find_node(context, reference).record.id
    if order.allow_fencing and order.hands_off:
        message = "it is the opposite of hands_off: use only one"
        raise ValidationFailed((FieldError("/allow_fencing", "not_allowed", message),))
    await context.execute(
        SetCordon(
            node_id=node_id,
            cordoned=cordoned,
            reason=order.reason,
            hands_off=order.hands_off,
            allow_fencing=order.allow_fencing,
            by=principal.author,
        )
    )
    return node_view(context.state, find_node(context, node_id))


@needs(Permission.NODES_WRITE)
async def taint_node(
    context: Context, principal: Principal, reference: str, taint: Taint
) -> NodeView:
    """Give a node a taint and return it. Raises Forbidden, NotFound, and what committing raises."""
    node_id = find_node(context, reference).record.id
    await context.execute(SetTaint(node_id=node_id, taint=taint, by=principal.author))
    return node_view(context.state, find_node(context, node_id))


@needs(Permission.NODES_WRITE)
async def untaint_node(
    context: Context, principal: Principal, reference: str, order: TaintKey
) -> NodeView:
    """Remove a node's taint and return the node. Raises as ``taint_node``."""
    node_id = find_node(context, reference).record.id
    await context.execute(RemoveTaint(node_id=node_id, key=order.key, by=principal.author))
    return node_view(context.state, find_node(context, node_id))


@needs(Permission.NODES_WRITE)
async def confirm_off(context: Context, principal: Principal, reference: str) -> NodeView:
    """Record an operator's confirmation that an unreachable node is off, and return the node.

    Raises Forbidden, NotFound, StateConflict if the node is connected, and what committing raises.
    """
    node_id = find_node(context, reference).record.id
    await context.execute(ConfirmOff(node_id=node_id, by=principal.author))
    return node_view(context.state, find_node(context, node_id))


@needs(Permission.NODES_WRITE)
async def remove_node(context: Context, principal: Principal, reference: str) -> NodeView:
    """Delete an empty node's record and revoke its certificates; return the node as it was.

    Raises Forbidden, NotFound, StateConflict while the node has, or may have, a VM's domain or
    files, and what committing raises.
    """
    versioned = find_node(context, reference)
    command = RemoveNode(node_id=versioned.record.id, by=principal.author)
    await purge_before(context, versioned.record, command)
    await context.execute(command)
    return node_view(context.state, versioned)


def node_view(state: ClusterState, versioned: Versioned[Node]) -> NodeView:
    node = versioned.record
    return NodeView(
        id=node.id,
        name=node.name,
        labels=node.labels,
        created_at=node.created_at,
        updated_at=node.updated_at,
        revision=object_revision(epoch_of(state), versioned.revision),
        cordoned=node.cordoned,
        cordon_reason=node.cordon_reason,
        cordoned_by=node.cordoned_by,
        hands_off=node.hands_off,
        taints=node.taints,
        failing_parts=node.failing_parts,
        state=node.state,
        state_since=node.state_since,
        left_at=node.left_at,
        address=node.address,
        boot_id=node.boot_id,
        machine=node.machine,
        other_machine=node.other_machine,
        inventory=node.inventory,
        foreign_domains=strangers(state, node),
        must_tell=must_tell(state.cluster(), node),
        gone=node.recovery.gone,
        off=None if node.off is None else _off_view(node.off),
        power=None if node.power is None else power_view(node.power),
        watchdog=_watchdog_view(node),
        not_switched_off=hold_on(state, node),
        unrecorded_vms=node.recovery.unrecorded,
        faults=node.faults,
        ovn=_ovn_view(state, node),
        allocated=allocated(state, node),
        needs_reboot=node.inventory is not None and node.inventory.needs_reboot,
        maintenance=maintenance_view(node),
    )


def _ovn_view(state: ClusterState, node: Node) -> NodeOvnView | None:
    vms = ovn_vm_count(state, node) if state.ovn_nic_count() else 0
    if not vms and (node.inventory is None or node.inventory.ovn is None):
        return None
    return NodeOvnView(vms=vms, behind_since=node.ovn_behind_since)


def _off_view(off: node_power.NodeOff) -> NodeOff:
    """Clients of 0.7 know no proof ``watchdog``."""
    by_watchdog = off.proof is node_power.OffProof.WATCHDOG
    proof = OffProof.DEVICE if by_watchdog else OffProof(off.proof.value)
    return NodeOff(at=off.at, by=off.by, proof=proof, by_watchdog=by_watchdog)


def _watchdog_view(node: Node) -> WatchdogView | None:
    if (watchdog := node.watchdog) is None:
        return None
    (state, why), report = watchdog_standing(node), watchdog.report
    return WatchdogView(
        state=state,
        why=why,
        enabled=watchdog.enabled,
        timeout_s=watchdog.timeout_s,
        paused_until=watchdog.paused_until,
        is_armed=report.is_armed and not node.is_off,
        is_disarmed=is_disarmed(node),
        partners=partner_names(node),
        device=report.device.partition("@")[0],
        device_fault=report.device_fault,
        is_softdog=report.is_softdog,
        period_s=report.period_s,
        tested_at=watchdog.tested_at if watchdog.is_tested else None,
        reset_reason=report.reset_reason,
    )


def power_view(power: NodePower) -> PowerView:
    return PowerView(
        devices=tuple(
            PowerDeviceView(
                agent=device.agent,
                address=device.address,
                port=device.port,
                plug=device.plug,
                user=device.user,
                options=device.options,
                group=device.group,
                has_password=bool(device.password),
                says_on=answer_of(power, device),
            )
            for device in power.devices
        ),
        on_again=power.on_again,
        proven_at=power.proven_at,
        faults=power.faults,
    )


def _id(versioned: Versioned[Node]) -> str:
    return versioned.record.id
