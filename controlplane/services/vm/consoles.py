"""Opens consoles with tickets, checks that users may keep them open, and takes screenshots."""

from __future__ import annotations

import asyncio
import re
from datetime import timedelta

from controlplane.commands.read_barrier import ReadBarrier
from controlplane.commands.vm.consoles import RecordConsole
from controlplane.services.authentication import still_allows
from controlplane.services.console_tickets import TICKET_LIFETIME_S
from controlplane.services.context import (
    ConsoleConnection,
    Context,
    OpenConsole,
    Permission,
    Principal,
)
from controlplane.services.public_urls import AskedName, url_for_client
from controlplane.services.schemas.guest_views import ConsoleTicketView
from controlplane.services.schemas.requests import NewConsole
from controlplane.services.scope import find_vm, needs
from shared.derived.states import RUNNING_POWERS, check_managed
from shared.derived.vm_properties import is_moving
from shared.errors import NodeUnreachable, PayloadTooLarge, StateConflict
from shared.messages.consoles import ConsoleClose, ConsoleKind, ConsolePass
from shared.model import Vm
from shared.runtime.timeouts import TIMEOUT_FACTOR
from shared.text.units import MIB

# The PNG of a 4K screen full of noise has 24 MiB.
SCREENSHOT_BYTES_MAX = 32 * MIB
SCREENSHOT_TIMEOUT_S = 20.0 * TIMEOUT_FACTOR
# QEMU notices a new client of a serial port within a second.
SERIAL_TIMEOUT_S = 5.0 * TIMEOUT_FACTOR
# Of a guest's output, the end that is searched for an answer.
_SERIAL_BYTES_MAX = 4096
# Every PNG ends with these bytes.
PNG_END = b"IEND\xaeB`\x82"
# Separates the name of the replica that has issued a ticket from the rest, which has no dot.
_AFTER_REPLICA = "."


@needs(Permission.VMS_CONSOLE)
async def open_console(
    context: Context,
    principal: Principal,
    reference: str,
    order: NewConsole,
    host: AskedName,
    path: str,
) -> ConsoleTicketView:
    """Return a ticket for a VM's console, and the URL under ``path`` that accepts it.

    Raises Forbidden, NotFound, StateConflict, Overloaded, what committing raises.
    """
    vm_id = find_vm(context, principal, reference).record.id
    kind = ConsoleKind(order.kind.value)
    await context.execute(RecordConsole(vm_id=vm_id, kind=kind, by=principal.author))
    allowed = _pass(find_vm(context, principal, vm_id).record, principal, kind)
    return ticket_for(context, allowed, host, path)


def ticket_for(
    context: Context, allowed: ConsolePass, host: AskedName, path: str
) -> ConsoleTicketView:
    """Issue a ticket for a pass. Raises Overloaded."""
    ticket = context.consoles.tickets.issue(allowed, asyncio.get_running_loop().time())
    return ConsoleTicketView(
        kind=allowed.kind.value,
        ticket=f"{context.replica}{_AFTER_REPLICA}{ticket}",
        url="wss://" + url_for_client(context, host).partition("://")[2] + path,
        expires_at=context.clock.now() + timedelta(seconds=TICKET_LIFETIME_S),
    )


async def redeem(context: Context, ticket: str) -> ConsolePass:
    """Return the console that a ticket opens, whichever replica has issued it.

    Raises Unauthenticated, Unavailable, OutcomeUnknown.
    """
    replica, _, secret = ticket.rpartition(_AFTER_REPLICA)
    if replica in ("", context.replica):
        return context.consoles.tickets.redeem(secret, asyncio.get_running_loop().time())
    allowed = await context.consoles.redeem_elsewhere(replica, secret)
    # This replica may not have read the login or the VM's start yet, which the other one knows.
    await context.execute(ReadBarrier())
    return allowed


async def reach(context: Context, allowed: ConsolePass) -> ConsoleConnection:
    """Open the console that a pass allows. Raises NodeUnreachable, Unavailable."""
    stored = context.state.vms.get(allowed.vm_id)
    if stored is None:
        raise NodeUnreachable("the VM no longer exists")
    return await context.consoles.open(
        stored.record, allowed.node_id, allowed.kind, allowed.generation
    )


def why_over(context: Context, allowed: ConsolePass) -> tuple[ConsoleClose, str] | None:
    """Return why a pass is no longer valid by the current records; None while it is."""
    if not still_allows(context, allowed.credential, allowed.tenant, Permission.VMS_CONSOLE):
        return (
            ConsoleClose.ACCESS_ENDED,
            "the session that opened it has ended or lost its permission, or cannot be verified",
        )
    stored = context.state.vms.get(allowed.vm_id)
    vm = None if stored is None else stored.record
    if vm is None or vm.deleting:
        return ConsoleClose.GUEST_ENDED, "the VM was deleted"
    if vm.status.node != allowed.node_id:
        return ConsoleClose.MOVED, "the VM has moved to another node: open it again"
    attempt = vm.status.attempt
    runs = attempt is not None and vm.status.power_seen in RUNNING_POWERS
    if not runs or attempt is None or attempt.generation != allowed.generation:
        return ConsoleClose.GUEST_ENDED, "the guest has stopped"
    return None


def after_its_end(context: Context, allowed: ConsolePass) -> tuple[ConsoleClose, str]:
    """Return why the guest's side closed the console; the records may not show the reason yet."""
    over = why_over(context, allowed)
    stored = context.state.vms.get(allowed.vm_id)
    if over is None and stored is not None and is_moving(stored.record):
        return ConsoleClose.MOVED, "the VM is migrating to another node: open it again"
    return over or (ConsoleClose.GUEST_ENDED, "the guest or its node's agent has stopped")


@needs(Permission.VMS_CONSOLE)
async def screenshot(context: Context, principal: Principal, reference: str) -> bytes:
    """Return a VM's screen as a PNG.

    Raises Forbidden, NotFound, StateConflict, NodeUnreachable, PayloadTooLarge.
    """
    vm = find_vm(context, principal, reference).record
    if not vm.spec.display:
        raise StateConflict(f"{vm.name!r} has no screen: it was created without a display")
    _pass(vm, principal, ConsoleKind.SCREENSHOT)
    return await take_screenshot(context.consoles.open, vm)


async def take_screenshot(open_line: OpenConsole, vm: Vm) -> bytes:
    """Return a running VM's screen as a PNG. Raises NodeUnreachable, PayloadTooLarge."""
    attempt = vm.status.attempt
    if vm.status.node is None or attempt is None:
        raise NodeUnreachable(f"{vm.name!r} is no longer running")
    line = await open_line(vm, vm.status.node, ConsoleKind.SCREENSHOT, attempt.generation)
    png = bytearray()
    try:
        async with asyncio.timeout(SCREENSHOT_TIMEOUT_S):
            while part := await line.receive():
                png += part
                if len(png) > SCREENSHOT_BYTES_MAX:
                    raise PayloadTooLarge(
                        f"the screenshot is larger than {SCREENSHOT_BYTES_MAX} bytes"
                    )
    except TimeoutError:
        raise NodeUnreachable("the node did not send the screenshot in time: try again") from None
    finally:
        line.close()
    if not png.endswith(PNG_END):
        raise NodeUnreachable("the node sent an incomplete screenshot: try again")
    return bytes(png)


async def ask_serial(
    open_line: OpenConsole, vm: Vm, typed: bytes, answer: re.Pattern[bytes]
) -> re.Match[bytes] | None:
    """Type on a VM's serial console, and return the first output that matches; None if none does.

    Raises NodeUnreachable, Disconnected.
    """
    attempt = vm.status.attempt
    if vm.status.node is None or attempt is None:
        raise NodeUnreachable(f"{vm.name!r} is not running")
    line = await open_line(vm, vm.status.node, ConsoleKind.SERIAL, attempt.generation)
    printed = b""
    try:
        async with asyncio.timeout(SERIAL_TIMEOUT_S):
            await line.send(typed)
            while part := await line.receive():
                printed = printed[-_SERIAL_BYTES_MAX:] + part
                if found := answer.search(printed):
                    return found
    except TimeoutError:
        return None
    finally:
        line.close()
    return None


def _pass(vm: Vm, principal: Principal, kind: ConsoleKind) -> ConsolePass:
    check_managed(vm, f"{vm.name!r} has no console")
    attempt = vm.status.attempt
    if vm.status.node is None or attempt is None or vm.status.power_seen not in RUNNING_POWERS:
        raise StateConflict(
            f"{vm.name!r} has no console, because it is not running: start it first"
        )
    return ConsolePass(
        kind=kind,
        vm_id=vm.id,
        tenant=vm.tenant,
        node_id=vm.status.node,
        generation=attempt.generation,
        principal=principal.name,
        credential=principal.credential,
    )
