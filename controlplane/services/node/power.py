"""Serves the power devices of nodes: get, set, remove, test."""

from __future__ import annotations

from collections.abc import Iterator

from controlplane.commands.node.power import SetPower, outlet_conflicts
from controlplane.commands.node.power_trial import RequestPowerTest
from controlplane.commands.upgrade import HARDWARE_LEVEL, require_level
from controlplane.power.agents import device_faults
from controlplane.power.passwords import with_password
from controlplane.sagas.power_trial import POWER_TESTING
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.node.nodes import node_view, power_view
from controlplane.services.operation_starts import start_operation
from controlplane.services.schemas.node_views import NodeView, PowerView
from controlplane.services.schemas.requests import NewPowerDevice, PowerOrder
from controlplane.services.schemas.views import OperationView
from controlplane.services.scope import find_node, needs
from shared.errors import FieldError, ValidationFailed
from shared.model import Node
from shared.parts.node_power import PowerDevice


@needs(Permission.NODES_READ)
async def get_power(context: Context, principal: Principal, reference: str) -> PowerView:
    """Return a node's power devices, none if it has none. Raises Forbidden, NotFound."""
    power = find_node(context, reference).record.power
    return PowerView() if power is None else power_view(power)


@needs(Permission.NODES_WRITE)
async def set_power(
    context: Context, principal: Principal, reference: str, order: PowerOrder
) -> NodeView:
    """Replace a node's power devices and return the node.

    Raises Forbidden, NotFound, UpgradeUnfinished, ValidationFailed with every fault, Unavailable
    without a key for passwords, and what committing raises.
    """
    node = find_node(context, reference).record
    require_level(context.state, HARDWARE_LEVEL, "a node's power devices")
    devices = tuple(_device(node, new) for new in order.devices)
    if faults := tuple(_faults(context, node, order, devices)):
        raise ValidationFailed(faults)
    encrypted = tuple(
        device
        if new.password is None
        else with_password(context.encryptor, node.id, device, new.password)
        for new, device in zip(order.devices, devices, strict=True)
    )
    await context.execute(
        SetPower(node_id=node.id, devices=encrypted, on_again=order.on_again, by=principal.author)
    )
    return node_view(context.state, find_node(context, node.id))


@needs(Permission.NODES_WRITE)
async def remove_power(context: Context, principal: Principal, reference: str) -> NodeView:
    """Remove a node's power devices and return the node.

    Raises Forbidden, NotFound, UpgradeUnfinished, and what committing raises.
    """
    node_id = find_node(context, reference).record.id
    await context.execute(SetPower(node_id=node_id, devices=(), by=principal.author))
    return node_view(context.state, find_node(context, node_id))


@needs(Permission.NODES_WRITE)
async def test_power(context: Context, principal: Principal, reference: str) -> OperationView:
    """Start the test of a node's power devices, which switches the node off and on again.

    Raises Forbidden, NotFound, UpgradeUnfinished, StateConflict unless the node is connected,
    cordoned and empty, and what committing raises.
    """
    request = RequestPowerTest(
        node_id=find_node(context, reference).record.id,
        steps=POWER_TESTING.names,
        no_return=POWER_TESTING.no_return,
        by=principal.author,
    )
    return await start_operation(context, request)


def _device(node: Node, new: NewPowerDevice) -> PowerDevice:
    """Return the record of a device, with the stored password if none is given."""
    known = _known(node, new) if new.password is None else None
    return PowerDevice(
        agent=new.agent,
        address=new.address,
        port=new.port,
        plug=new.plug,
        user=new.user,
        options=new.options,
        group=new.group,
        password=b"" if known is None else known.password,
        key_id="" if known is None else known.key_id,
    )


def _known(node: Node, new: NewPowerDevice) -> PowerDevice | None:
    """Return the node's device to which a stored password may be sent again."""
    wanted = (new.agent, new.address, new.port, new.user)
    devices = () if node.power is None else node.power.devices
    return next((d for d in devices if (d.agent, d.address, d.port, d.user) == wanted), None)


def _faults(
    context: Context, node: Node, order: PowerOrder, devices: tuple[PowerDevice, ...]
) -> Iterator[FieldError]:
    for position, (new, device) in enumerate(zip(order.devices, devices, strict=True)):
        password = new.password if new.password is not None or device.password else ""
        yield from device_faults(device, password, f"/devices/{position}")
    nodes = (stored.record for stored in context.state.nodes.values())
    yield from outlet_conflicts(node.id, devices, nodes)
