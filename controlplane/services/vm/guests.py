"""Reads facts about a guest from qemu-guest-agent. Every request asks again; nothing is stored."""

from __future__ import annotations

from controlplane.services.context import Context, Permission, Principal
from controlplane.services.scope import find_vm, needs
from shared.derived.states import RUNNING_POWERS, check_managed
from shared.errors import GuestSilent, StateConflict
from shared.messages.queries import Query, QueryKind
from shared.parts.guests import GuestAnswer, GuestFacts
from shared.runtime.codec import unpack


@needs(Permission.VMS_READ)
async def guest_facts(context: Context, principal: Principal, reference: str) -> GuestFacts:
    """Return the facts that a guest reports.

    Raises Forbidden, NotFound, StateConflict, GuestSilent, NodeUnreachable.
    """
    vm = find_vm(context, principal, reference).record
    check_managed(vm, f"cannot query the guest of {vm.name!r}")
    if vm.status.node is None or vm.status.power_seen not in RUNNING_POWERS:
        raise StateConflict(
            f"{vm.name!r} is not running, so its guest cannot respond: start it first"
        )
    question = Query(
        id=f"{principal.request_id}-guest",
        kind=QueryKind.GUEST,
        vm_id=vm.id,
        domain_name=vm.domain_name,
    )
    answer: GuestAnswer = unpack(await context.ask(vm.status.node, question), GuestAnswer)
    if answer.facts is None:
        raise GuestSilent(f"the guest of {vm.name!r} does not respond: {answer.silence}")
    return answer.facts
