"""The agent's next step: total over every combination, and safe in each."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import product

import pytest

from agent.fence import VmFacts
from agent.hypervisor.port import DomainInfo
from agent.vm.next_action import Action, ShutdownState, next_action
from shared.derived.states import RUNNING_POWERS
from shared.messages.protocol import Desired, Intent
from shared.model import ObservedPower
from shared.parts.guest_requests import GuestRequest, RequestKind
from tests.worlds.core.world import desired

GENERATION = 5
BOOT = "boot-1"
ON_A_GUEST = {
    Action.PAUSE,
    Action.RESUME,
    Action.REBOOT,
    Action.RESET,
    Action.ASK_TO_SHUT_DOWN,
    Action.AWAIT_SHUTDOWN,
    Action.STOP,
}
Case = tuple[Desired, DomainInfo | None, VmFacts, ShutdownState]


def domain(power: ObservedPower, generation: int = GENERATION, vm_id: str = "vm-1") -> DomainInfo:
    return DomainInfo(name="vm-1", uuid="u", vm_id=vm_id, generation=generation, power=power)


def wanted(intent: Intent = Intent.RUN, **changes: object) -> Desired:
    return desired(**{"intent": intent, "generation": GENERATION, "boot_id": BOOT, **changes})


def facts(used: int = GENERATION, answered: int = 0) -> VmFacts:
    return VmFacts(vm_id="vm-1", used_generation=used, answered_request=answered)


def request(kind: RequestKind, generation: int = GENERATION) -> GuestRequest:
    return GuestRequest(number=1, kind=kind, generation=generation)


REQUESTS = [
    None,
    *(request(kind, generation) for kind, generation in product(RequestKind, (4, GENERATION))),
]
DOMAINS = [
    None,
    *(domain(power, generation) for power, generation in product(ObservedPower, (4, 5, 6))),
    domain(ObservedPower.RUNNING, vm_id="vm-other"),
    domain(ObservedPower.STOPPED, vm_id="vm-other"),
]


def every_case() -> Iterator[Case]:
    wishes = [
        wanted(intent, permitted=permitted, boot_id=boot_id, request=asked)
        for intent, permitted, boot_id, asked in product(
            Intent, (False, True), (BOOT, "boot-0"), REQUESTS
        )
    ]
    known = [facts(used, answered) for used, answered in product((4, 5, 6), (0, 1))]
    return product(wishes, DOMAINS, known, ShutdownState)


def test_next_action_is_safe_in_every_combination() -> None:
    for want, found, known, shutdown in every_case():
        step = next_action(want, found, known, BOOT, shutdown)
        running = found is not None and found.power in RUNNING_POWERS
        case = (want, found, known, shutdown, step)
        if step is Action.START:
            assert want.permitted, case
            assert want.boot_id == BOOT, case
            assert known.used_generation < want.generation, case
            assert want.intent in (Intent.RUN, Intent.PAUSE), case
            assert not running, case
        if step in ON_A_GUEST:
            assert running, case
            assert found is not None
            assert found.generation == want.generation, case
            assert found.vm_id == want.vm_id, case
        if step is Action.REMOVE:
            assert known.used_generation >= want.generation, case
            assert want.intent is Intent.REMOVE, case
            assert not running, case
        if step is Action.REVOKE:
            assert known.used_generation < want.generation, case
        if step is Action.ANSWER:
            assert want.request is not None, case
            assert want.request.number > known.answered_request, case
        if found is not None and found.vm_id != want.vm_id:
            assert step is Action.CONFLICT, case
        if want.intent is Intent.UNKNOWN:
            assert step in (Action.SETTLED, Action.CONFLICT), case
        if found is not None and found.power is ObservedPower.UNKNOWN:
            assert step in (Action.SETTLED, Action.CONFLICT), case


def settled_after(want: Desired, found: DomainInfo | None, known: VmFacts) -> list[Action]:
    """Take steps as a node would, until nothing is left to do."""
    steps: list[Action] = []
    shutdown = ShutdownState.NOT_ASKED
    while True:
        step = next_action(want, found, known, BOOT, shutdown)
        steps.append(step)
        number = 0 if want.request is None else want.request.number
        if step in (Action.SETTLED, Action.CONFLICT, Action.AWAIT_SHUTDOWN, Action.REMOVE):
            return steps
        if step is Action.START:
            found, known = domain(ObservedPower.RUNNING), facts(GENERATION, known.answered_request)
        elif step is Action.PAUSE:
            found = domain(ObservedPower.PAUSED)
        elif step is Action.RESUME:
            found = domain(ObservedPower.RUNNING)
        elif step is Action.STOP:
            found = domain(ObservedPower.STOPPED)
        elif step is Action.ASK_TO_SHUT_DOWN:
            shutdown = ShutdownState.ASKED
        elif step is Action.REVOKE:
            known = facts(GENERATION, known.answered_request)
        else:
            known = facts(known.used_generation, number)


def test_every_combination_settles_soon() -> None:
    longest = max(len(settled_after(want, found, known)) for want, found, known, _ in every_case())

    assert longest <= 4


@pytest.mark.parametrize(
    ("want", "found", "used", "steps"),
    [
        (wanted(), None, 4, [Action.START, Action.SETTLED]),
        (wanted(), None, 5, [Action.SETTLED]),
        (wanted(permitted=False), None, 4, [Action.SETTLED]),
        (wanted(boot_id="boot-0"), None, 4, [Action.SETTLED]),
        (wanted(Intent.PAUSE), None, 4, [Action.START, Action.PAUSE, Action.SETTLED]),
        (wanted(), domain(ObservedPower.PAUSED), 5, [Action.RESUME, Action.SETTLED]),
        (wanted(), domain(ObservedPower.RUNNING, 4), 4, [Action.REVOKE, Action.CONFLICT]),
        (wanted(), domain(ObservedPower.RUNNING, 6), 4, [Action.CONFLICT]),
        (wanted(Intent.STOP), domain(ObservedPower.RUNNING), 5, [Action.STOP, Action.SETTLED]),
        (wanted(Intent.STOP), None, 4, [Action.REVOKE, Action.SETTLED]),
        (
            wanted(Intent.STOP),
            domain(ObservedPower.RUNNING, 4),
            4,
            [Action.REVOKE, Action.CONFLICT],
        ),
        (wanted(Intent.REMOVE), None, 4, [Action.REVOKE, Action.REMOVE]),
        (wanted(Intent.REMOVE), domain(ObservedPower.RUNNING), 5, [Action.STOP, Action.REMOVE]),
        (wanted(Intent.REMOVE), domain(ObservedPower.SHUT_OFF, 4), 5, [Action.REMOVE]),
    ],
)
def test_agent_takes_the_expected_steps_to_the_desired_state(
    want: Desired, found: DomainInfo | None, used: int, steps: list[Action]
) -> None:
    assert settled_after(want, found, facts(used)) == steps


def test_a_request_is_answered_once_and_void_for_another_run() -> None:
    runs = domain(ObservedPower.RUNNING)
    reboot = wanted(request=request(RequestKind.REBOOT))
    not_asked = ShutdownState.NOT_ASKED

    assert next_action(reboot, runs, facts(), BOOT, not_asked) is Action.REBOOT
    assert next_action(reboot, runs, facts(answered=1), BOOT, not_asked) is Action.SETTLED
    late = wanted(request=request(RequestKind.RESET, generation=4))
    assert next_action(late, runs, facts(), BOOT, not_asked) is Action.ANSWER
    assert next_action(reboot, None, facts(), BOOT, not_asked) is Action.ANSWER


def test_a_guest_that_does_not_follow_is_stopped() -> None:
    want = wanted(Intent.STOP, request=request(RequestKind.SHUTDOWN))
    runs = domain(ObservedPower.RUNNING)
    steps = [next_action(want, runs, facts(), BOOT, each) for each in ShutdownState]

    again = [Action.ASK_TO_SHUT_DOWN, Action.AWAIT_SHUTDOWN, Action.ASK_TO_SHUT_DOWN, Action.STOP]
    assert steps == again
    assert settled_after(want, None, facts()) == [Action.ANSWER, Action.SETTLED]
