"""Chooses the next action for one VM, from its desired state, its domain and the fence's facts.

A *generation* numbers an attempt to run the VM. A *permit* is the leader's permission to start one
generation, in one boot of this node. A *request* is a numbered one-time order, such as a reboot.

Invariants: START needs a permit of this boot for an unused generation. A domain of another VM, or a
running domain of another generation, is never touched.

Pure. The reconciler reads the domain again after each action. The state may change after a
decision, so the fence and the driver check again right before libvirt is called.
"""

from __future__ import annotations

import enum

from agent.fence import VmFacts
from agent.hypervisor.port import DomainInfo
from shared.derived.states import RUNNING_POWERS
from shared.messages.protocol import Desired, Intent
from shared.model import ObservedPower
from shared.parts.guest_requests import GuestRequest, RequestKind


class Action(enum.Enum):
    """The reconciler's next step; the values appear in the log."""

    START = "start"
    PAUSE = "pause"
    RESUME = "resume"
    REBOOT = "reboot"
    RESET = "reset"
    # Merge the overlays that other tools have put on the guest's disks.
    MERGE = "merge files"
    ASK_TO_SHUT_DOWN = "ask to shut down"
    AWAIT_SHUTDOWN = "await shutdown"
    STOP = "stop"
    # Persist the generation as used, so that its permit can no longer start the guest.
    REVOKE = "revoke"
    # Persist the request as answered, without acting on the guest.
    ANSWER = "answer"
    REMOVE = "remove"
    # No action is needed: report the current state.
    SETTLED = "settled"
    # The domain belongs to another VM or generation: report that, and leave it alone.
    CONFLICT = "conflict"


_GUEST_ACTIONS: dict[RequestKind, Action] = {
    RequestKind.REBOOT: Action.REBOOT,
    RequestKind.RESET: Action.RESET,
    RequestKind.MERGE: Action.MERGE,
}


class ShutdownState(enum.Enum):
    """The progress of a graceful shutdown. DUE_AGAIN: repeat the request. OVERDUE: time is up."""

    NOT_ASKED = "not asked"
    ASKED = "asked"
    DUE_AGAIN = "due again"
    OVERDUE = "overdue"


def next_action(
    desired: Desired,
    domain: DomainInfo | None,
    facts: VmFacts,
    boot_id: str,
    shutdown: ShutdownState,
) -> Action:
    """Return the next action towards ``desired``; defined for every combination."""
    running = domain is not None and domain.power in RUNNING_POWERS
    if domain is not None and domain.vm_id != desired.vm_id:
        return Action.CONFLICT
    if domain is not None and domain.power is ObservedPower.UNKNOWN:
        return Action.SETTLED
    if running and domain is not None and domain.generation != desired.generation:
        return _for_other_generation(desired, domain, facts)
    request = _pending(desired, facts)
    if desired.intent in (Intent.RUN, Intent.PAUSE):
        if running and domain is not None:
            return _while_running(desired, domain, request, shutdown)
        return _while_not_running(desired, facts, boot_id, request)
    if desired.intent in (Intent.STOP, Intent.REMOVE):
        if running:
            # A guest that has not begun to run cannot shut down.
            is_starting = domain is not None and domain.starting
            return Action.STOP if is_starting else _towards_stop(desired, request, shutdown)
        return _after_stop(desired, facts, request)
    return Action.SETTLED


def _for_other_generation(desired: Desired, domain: DomainInfo, facts: VmFacts) -> Action:
    """Leave a running domain of another generation alone, and never start a second domain.

    An earlier generation means that libvirt executed a start late. Once the later permit is durably
    revoked, the leader may resume the earlier attempt.
    """
    earlier = domain.generation < desired.generation
    understood = desired.intent is not Intent.UNKNOWN
    if understood and earlier and facts.used_generation < desired.generation:
        return Action.REVOKE
    return Action.CONFLICT


def _pending(desired: Desired, facts: VmFacts) -> GuestRequest | None:
    request = desired.request
    if request is None or request.number <= facts.answered_request:
        return None
    return request


def _while_running(
    desired: Desired, domain: DomainInfo, request: GuestRequest | None, shutdown: ShutdownState
) -> Action:
    if desired.intent is Intent.PAUSE and domain.power is ObservedPower.RUNNING:
        return Action.PAUSE
    if desired.intent is Intent.RUN and domain.power is ObservedPower.PAUSED:
        return Action.RESUME
    if request is None:
        return Action.SETTLED
    if request.generation != desired.generation:
        return Action.ANSWER  # meant for an earlier run of the guest: void
    if request.kind is RequestKind.SOFT_SHUTDOWN:
        if shutdown is ShutdownState.OVERDUE or not request.deadline_s:
            return Action.ANSWER
        return Action.SETTLED if shutdown is ShutdownState.ASKED else Action.ASK_TO_SHUT_DOWN
    return _GUEST_ACTIONS.get(request.kind, Action.ANSWER)


def _while_not_running(
    desired: Desired, facts: VmFacts, boot_id: str, request: GuestRequest | None
) -> Action:
    unused = facts.used_generation < desired.generation
    if desired.permitted and unused and desired.boot_id == boot_id:
        return Action.START
    return Action.SETTLED if request is None else Action.ANSWER


def _towards_stop(
    desired: Desired, request: GuestRequest | None, shutdown: ShutdownState
) -> Action:
    gracefully = (
        desired.intent is Intent.STOP
        and request is not None
        and request.kind is RequestKind.SHUTDOWN
        and request.generation == desired.generation
    )
    if not gracefully or shutdown is ShutdownState.OVERDUE:
        return Action.STOP
    if shutdown is ShutdownState.ASKED:
        return Action.AWAIT_SHUTDOWN
    return Action.ASK_TO_SHUT_DOWN


def _after_stop(desired: Desired, facts: VmFacts, request: GuestRequest | None) -> Action:
    if facts.used_generation < desired.generation:
        return Action.REVOKE  # a delayed permit must not start the guest later
    if request is not None:
        return Action.ANSWER
    return Action.REMOVE if desired.intent is Intent.REMOVE else Action.SETTLED
