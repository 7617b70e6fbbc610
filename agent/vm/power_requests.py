"""Asks guests to shut down or to reboot, every few seconds until they do or a deadline passes.

A guest notices its power button only once it has booted, and some only wake their display at first.
So one press is not enough, and more do no harm: a guest that is shutting down ignores them. The
qemu-guest-agent is asked only near the deadline, since Windows' agent ends programs that have
unsaved work, and never for a soft shutdown.

After a restart of libvirtd or of the agent, a reboot may have happened unseen. The button is not
pressed again then, but until the deadline libvirt still boots the guest when it powers off.
"""

from __future__ import annotations

import asyncio
import logging

from msgspec import Struct

from agent.fence import Fence
from agent.hypervisor.port import DomainInfo, Hypervisor
from agent.vm.next_action import ShutdownState
from agent.workqueue import WorkQueue
from shared.derived.problems import problem
from shared.derived.states import RUNNING_POWERS
from shared.errors import HypervisorError, HypervisorUnavailable
from shared.messages.protocol import Desired, Intent
from shared.model import Power, Problem
from shared.parts.guest_requests import GuestRequest, RequestKind

log = logging.getLogger(__name__)

PRESS_PERIOD_S = 10.0
# This long before the deadline the qemu-guest-agent is asked as well: time for a clean end.
INSIST_S = 25.0
_SHUTDOWNS = (RequestKind.SHUTDOWN, RequestKind.SOFT_SHUTDOWN)


class _PowerRequest(Struct):
    """A request to a guest, with its deadline and the time of the next repetition.

    ``reboots`` is the domain's reboot count when the request began. ``fault`` says why a request
    that is ``done`` had no effect. ``events_lost``: the guest may have rebooted unseen.
    """

    number: int
    end_s: float = 0.0
    again_s: float = 0.0
    reboots: int = 0
    events_lost: bool = False
    done: bool = False
    fault: Problem | None = None


class PowerRequests:
    def __init__(self, hypervisor: Hypervisor, fence: Fence, queue: WorkQueue) -> None:
        self._hypervisor = hypervisor
        self._fence = fence
        self._queue = queue
        self._shutdowns: dict[str, _PowerRequest] = {}
        self._reboots: dict[str, _PowerRequest] = {}
        hypervisor.listen(self._domain_changed)

    def _domain_changed(self, name: str) -> None:
        """Stop repeating reboot requests after events were lost: the guest would reboot twice."""
        for asked in () if name else self._reboots.values():
            asked.events_lost = True

    def shutdown_state(self, desired: Desired) -> ShutdownState:
        request = desired.request
        if request is None or request.kind not in _SHUTDOWNS:
            return ShutdownState.NOT_ASKED
        asked, now_s = self._shutdowns.get(desired.vm_id), asyncio.get_running_loop().time()
        if asked is None or asked.number != request.number:
            return ShutdownState.NOT_ASKED
        if now_s >= asked.end_s:
            return ShutdownState.OVERDUE
        return ShutdownState.DUE_AGAIN if now_s >= asked.again_s else ShutdownState.ASKED

    async def ask_to_shut_down(self, desired: Desired) -> None:
        """Press a guest's power button, for the first time or again."""
        assert desired.request is not None, "only a request asks a guest to shut down"
        name, generation = desired.domain_name, desired.generation
        insist = _is_near_its_end(self._shutdowns.get(desired.vm_id), desired.request)
        if desired.intent is Intent.STOP and desired.spec.power is not Power.STOPPED:
            # Only its record copy tells a restored leader that this guest must start again.
            await self._fence.begin_change(desired.vm_id, generation)
        try:
            await self._hypervisor.shutdown(name, generation, insist=insist)
        except HypervisorUnavailable:
            raise  # the guest's time begins when it was asked
        except HypervisorError as error:
            log.warning("%s: the guest cannot be asked to shut down: %s", desired.name, error)
        self._record_press(self._shutdowns, desired.vm_id, desired.request)

    async def ask_to_reboot(self, desired: Desired, domain: DomainInfo) -> None:
        """Press a guest's power button so that it reboots; ``follow`` does the rest."""
        request = desired.request
        assert request is not None, "only a request asks a guest to reboot"
        # Answered first: rebooting a guest twice is worse than being asked again.
        end_s = asyncio.get_running_loop().time() + request.deadline_s
        await self._fence.answer_request(desired.vm_id, request.number, end_s)
        asked = self._record_press(self._reboots, desired.vm_id, request)
        asked.reboots = domain.reboots
        await self._hypervisor.reboot(desired.domain_name, desired.generation)

    async def follow(self, desired: Desired, domain: DomainInfo | None) -> None:
        """Check whether a guest has followed its reboot request; repeat the request when due."""
        asked, request = self._reboot_of(desired), desired.request
        if asked is None:
            return
        if request and (request.number, request.generation) != (asked.number, desired.generation):
            request = None
        if not asked.done:
            await self._follow(desired, domain, asked, request)
        if request is None and self._fence.facts(desired.vm_id).reboot_until_s:
            await self._fence.answer_request(desired.vm_id, asked.number)

    def _reboot_of(self, desired: Desired) -> _PowerRequest | None:
        """Return a VM's last reboot request, also one that an earlier agent has begun."""
        asked, facts = self._reboots.get(desired.vm_id), self._fence.facts(desired.vm_id)
        if _is_of_an_earlier_agent(asked, desired) or (asked is None and facts.reboot_until_s):
            asked = self._reboots[desired.vm_id] = _PowerRequest(
                facts.answered_request, end_s=facts.reboot_until_s, events_lost=True
            )
        return asked

    async def _follow(
        self,
        desired: Desired,
        domain: DomainInfo | None,
        asked: _PowerRequest,
        request: GuestRequest | None,
    ) -> None:
        """``request`` is None once the leader no longer waits for it."""
        if domain is None or domain.power not in RUNNING_POWERS:
            asked.done = True  # the leader knows that the guest has ended
            return
        now_s = asyncio.get_running_loop().time()
        name, generation = desired.domain_name, desired.generation
        if request is None or domain.reboots > asked.reboots:
            await self._hypervisor.end_reboot(name, generation)
            asked.done = True
        elif now_s >= asked.end_s:
            # From here on a power-off by the guest ends it.
            await self._hypervisor.end_reboot(name, generation)
            asked.fault = _UNKNOWN if asked.events_lost else _ignored(request)
            asked.done = True
        elif asked.events_lost:
            self._queue.add_at(desired.vm_id, asked.end_s)
        elif now_s >= asked.again_s:
            self._record_press(self._reboots, desired.vm_id, request)
            insist = _is_near_its_end(asked, request)
            await self._hypervisor.reboot(name, generation, insist=insist)

    def fail(self, desired: Desired, fault: Problem) -> None:
        """Record why a request that is being answered has no effect."""
        assert desired.request is not None, "only a request fails"
        failed = _PowerRequest(desired.request.number, done=True, fault=fault)
        self._reboots[desired.vm_id] = failed

    def answered(self, vm_id: str, accepted: int) -> int:
        """Return the last request that took effect or was given up; ``accepted`` is the last one
        begun.
        """
        asked = self._reboots.get(vm_id)
        if asked is None:
            return accepted - 1 if self._fence.facts(vm_id).reboot_until_s else accepted
        return accepted - 1 if not asked.done and asked.number == accepted else accepted

    def fault(self, vm_id: str, accepted: int) -> Problem | None:
        """Return why the last request had no effect; None if it had."""
        asked = self._reboots.get(vm_id)
        return (
            asked.fault if asked is not None and asked.done and asked.number == accepted else None
        )

    def forget(self, vm_id: str) -> None:
        self._shutdowns.pop(vm_id, None)
        self._reboots.pop(vm_id, None)

    def _record_press(
        self, known: dict[str, _PowerRequest], vm_id: str, request: GuestRequest
    ) -> _PowerRequest:
        now_s = asyncio.get_running_loop().time()
        asked = known.get(vm_id)
        if asked is None or asked.number != request.number:
            asked = known[vm_id] = _PowerRequest(request.number, end_s=now_s + request.deadline_s)
        asked.again_s = now_s + PRESS_PERIOD_S
        self._queue.add_at(vm_id, min(asked.again_s, asked.end_s))
        return asked


_UNKNOWN = problem(
    "reboot_unseen",
    (
        "the node's agent or libvirt restarted before the guest was seen to reboot: check the "
        "guest's console, and retry if it has not rebooted"
    ),
)


def _ignored(request: GuestRequest) -> Problem:
    return problem(
        "reboot_ignored",
        (
            f"the guest did not reboot within {request.deadline_s:.0f} s and is still running: it "
            "ignores the ACPI power button. Reboot it from inside, or force it with `vm reset`"
        ),
    )


def _is_near_its_end(asked: _PowerRequest | None, request: GuestRequest) -> bool:
    """Return whether a guest that was asked before has little time left to follow."""
    if asked is None or asked.number != request.number or request.kind is RequestKind.SOFT_SHUTDOWN:
        return False
    return asyncio.get_running_loop().time() > asked.end_s - INSIST_S


def _is_of_an_earlier_agent(asked: _PowerRequest | None, desired: Desired) -> bool:
    """Return whether an earlier agent, which has died, began this reboot request."""
    request = desired.request
    return (
        request is not None
        and request.kind is RequestKind.REBOOT
        and request.generation == desired.generation
        and (asked is None or asked.number != request.number)
    )
