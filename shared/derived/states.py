"""Defines the state machines as tables: the allowed transitions, and the phases in which each
action is allowed.

No other module decides a transition. ``vm_phase`` is not a state machine: it derives the phase from
a VM's record, so that the two always agree.
"""

from __future__ import annotations

import enum
from typing import TypeVar

from shared.derived.disk_claims import incomplete_disks
from shared.derived.start_order import start_wait
from shared.derived.vm_properties import (
    is_being_released,
    is_displaced,
    is_held_for_maintenance,
    is_held_for_revert,
    is_told_to_stop,
    is_watched,
    settings_hold,
    start_hold,
    transit_hold,
    unknown_node,
)
from shared.errors import IllegalTransition, StateConflict, UnsupportedAtCloud
from shared.model import (
    AttemptState,
    ObservedPower,
    OperationState,
    Power,
    StepState,
    Vm,
    VmPhase,
)
from shared.parts.cloud_instance import InstanceState


class OperationEvent(enum.Enum):
    STARTED = "started"
    STEPPED = "stepped"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    CANCEL_ASKED = "cancel asked"
    CANCELLED = "cancelled"
    TURNED = "turned"


class StepEvent(enum.Enum):
    """The events of a saga's step; TURNED: its undo found the step complete and irreversible.

    RESET: a step before it has turned, so that it runs once more.
    """

    BEGUN = "begun"
    DONE = "done"
    FAILED = "failed"
    UNDO_BEGUN = "undo begun"
    UNDONE = "undone"
    TURNED = "turned"
    RESET = "reset"


class AttemptEvent(enum.Enum):
    """Evidence about one generation, from a report or a change of its node's boot ID."""

    SEEN_RUNNING = "seen running"
    SEEN_NOT_RUNNING = "seen not running"
    NODE_REBOOTED = "node rebooted"


class VmAction(enum.StrEnum):
    START = "start"
    SHUTDOWN = "shutdown"
    STOP = "stop"
    REBOOT = "reboot"
    RESET = "reset"
    PAUSE = "pause"
    RESUME = "resume"
    DELETE = "delete"


_O, _OE = OperationState, OperationEvent
OPERATION_TRANSITIONS: dict[tuple[OperationState, OperationEvent], OperationState] = {
    (_O.PENDING, _OE.STARTED): _O.RUNNING,
    (_O.PENDING, _OE.STEPPED): _O.RUNNING,
    (_O.PENDING, _OE.SUCCEEDED): _O.SUCCEEDED,
    (_O.PENDING, _OE.FAILED): _O.FAILED,
    (_O.PENDING, _OE.CANCEL_ASKED): _O.CANCELLING,
    (_O.PENDING, _OE.CANCELLED): _O.CANCELLED,
    (_O.RUNNING, _OE.STEPPED): _O.RUNNING,
    (_O.RUNNING, _OE.SUCCEEDED): _O.SUCCEEDED,
    (_O.RUNNING, _OE.FAILED): _O.FAILED,
    (_O.RUNNING, _OE.CANCEL_ASKED): _O.CANCELLING,
    (_O.RUNNING, _OE.CANCELLED): _O.CANCELLED,
    (_O.CANCELLING, _OE.STEPPED): _O.CANCELLING,
    (_O.CANCELLING, _OE.CANCEL_ASKED): _O.CANCELLING,
    (_O.CANCELLING, _OE.SUCCEEDED): _O.SUCCEEDED,
    (_O.CANCELLING, _OE.FAILED): _O.FAILED,
    (_O.CANCELLING, _OE.CANCELLED): _O.CANCELLED,
    # The undo of a saga found a step that it cannot undo: the saga goes forward, even if a user
    # cancelled it.
    (_O.RUNNING, _OE.TURNED): _O.RUNNING,
    (_O.CANCELLING, _OE.TURNED): _O.RUNNING,
}
OPERATION_ENDS = frozenset({_O.SUCCEEDED, _O.FAILED, _O.CANCELLED})

_S, _SE = StepState, StepEvent
STEP_TRANSITIONS: dict[tuple[StepState, StepEvent], StepState] = {
    (_S.PENDING, _SE.BEGUN): _S.RUNNING,
    (_S.RUNNING, _SE.DONE): _S.DONE,
    (_S.RUNNING, _SE.FAILED): _S.FAILED,
    # A step that ran or failed half-way may have had effects, too.
    (_S.RUNNING, _SE.UNDO_BEGUN): _S.UNDOING,
    (_S.FAILED, _SE.UNDO_BEGUN): _S.UNDOING,
    (_S.DONE, _SE.UNDO_BEGUN): _S.UNDOING,
    (_S.UNDOING, _SE.UNDONE): _S.UNDONE,
    (_S.UNDOING, _SE.TURNED): _S.DONE,
    (_S.RUNNING, _SE.RESET): _S.PENDING,
    (_S.FAILED, _SE.RESET): _S.PENDING,
    (_S.UNDONE, _SE.RESET): _S.PENDING,
}

# An ended attempt may be seen running after all: libvirt reported its start as failed, or answered
# too late. The report wins, as long as no newer generation was assigned.
_A, _AE = AttemptState, AttemptEvent
ATTEMPT_TRANSITIONS: dict[tuple[AttemptState, AttemptEvent], AttemptState] = {
    (_A.PERMITTED, _AE.SEEN_RUNNING): _A.RUNNING,
    (_A.PERMITTED, _AE.SEEN_NOT_RUNNING): _A.ENDED,
    (_A.PERMITTED, _AE.NODE_REBOOTED): _A.ENDED,
    (_A.RUNNING, _AE.SEEN_RUNNING): _A.RUNNING,
    (_A.RUNNING, _AE.SEEN_NOT_RUNNING): _A.ENDED,
    (_A.RUNNING, _AE.NODE_REBOOTED): _A.ENDED,
    (_A.ENDED, _AE.SEEN_RUNNING): _A.RUNNING,
    (_A.ENDED, _AE.SEEN_NOT_RUNNING): _A.ENDED,
    (_A.ENDED, _AE.NODE_REBOOTED): _A.ENDED,
}

_P = VmPhase
ACTION_PHASES: dict[VmAction, frozenset[VmPhase]] = {
    VmAction.START: frozenset({_P.STOPPED, _P.CRASHED}),
    VmAction.SHUTDOWN: frozenset({_P.RUNNING}),
    VmAction.STOP: frozenset(
        {_P.PENDING, _P.STARTING, _P.RUNNING, _P.PAUSED, _P.STOPPING, _P.CRASHED}
    ),
    VmAction.REBOOT: frozenset({_P.RUNNING}),
    VmAction.RESET: frozenset({_P.RUNNING}),
    VmAction.PAUSE: frozenset({_P.RUNNING}),
    VmAction.RESUME: frozenset({_P.PAUSED}),
    VmAction.DELETE: frozenset(set(_P) - {_P.DELETING}),
}

# A watched domain has no desired state, so its phase is its present state.
_PHASES_SEEN: dict[ObservedPower, VmPhase] = {
    ObservedPower.RUNNING: _P.RUNNING,
    ObservedPower.PAUSED: _P.PAUSED,
    ObservedPower.CRASHED: _P.CRASHED,
    ObservedPower.UNKNOWN: _P.UNKNOWN,
}

_PHASES_AT_CLOUD: dict[InstanceState, VmPhase] = {
    InstanceState.PENDING: _P.STARTING,
    InstanceState.RUNNING: _P.RUNNING,
    InstanceState.STOPPING: _P.STOPPING,
    InstanceState.STOPPED: _P.STOPPED,
    InstanceState.TERMINATING: _P.STOPPING,
    InstanceState.GONE: _P.GONE,
    InstanceState.ERROR: _P.CRASHED,
    InstanceState.UNKNOWN: _P.UNKNOWN,
}

# The codes of the faults of a guest that its storage has paused.
POOL_FULL, DISK_IO_ERROR = IO_FAULTS = ("pool_full", "disk_io_error")
RUNNING_POWERS = frozenset({ObservedPower.RUNNING, ObservedPower.PAUSED})

State = TypeVar("State", bound=enum.Enum)
Event = TypeVar("Event", bound=enum.Enum)


def advance(table: dict[tuple[State, Event], State], state: State, event: Event) -> State:
    """Return the next state; raise IllegalTransition if ``table`` has no such row."""
    try:
        return table[state, event]
    except KeyError:
        raise IllegalTransition(
            f"illegal transition: {event.value!r} while {state.value!r}"
        ) from None


def check_action(action: VmAction, vm: Vm) -> None:
    """Raise StateConflict unless the VM's phase allows the action and it is not migrating."""
    if is_displaced(vm):
        raise StateConflict(f"cannot {action} {vm.name!r}: {unknown_node(vm)}")
    if vm.status.unproven is not None:
        raise StateConflict(
            f"cannot {action} {vm.name!r}: the cluster was restored from a backup, and the VM's "
            f"node is not known yet{vm.status.unproven.why and ': '}{vm.status.unproven.why} "
            "(novacron cluster status)"
        )
    check_managed(vm, f"cannot {action} {vm.name!r}")
    if vm.status.migration is not None:
        operation = vm.status.migration.operation
        raise StateConflict(
            f"cannot {action} {vm.name!r} while {operation} is migrating it: wait for it to "
            f"finish, or cancel it (novacron op cancel {operation})"
        )
    if action is not VmAction.DELETE and (why := transit_hold(vm)):
        raise StateConflict(f"cannot {action} {vm.name!r}: {why}")
    if why := incomplete_disks(vm):
        raise StateConflict(f"cannot {action} {vm.name!r}: {why}")
    awaits_revert = is_held_for_revert(vm) and action not in (VmAction.STOP, VmAction.DELETE)
    if vm.status.backup is not None and (vm.status.backup.restores or awaits_revert):
        operation, verb = vm.status.backup.operation, vm.status.backup.verb
        raise StateConflict(
            f"cannot {action} {vm.name!r} while {operation} {verb} its disks: wait for it to "
            f"finish, or cancel it (novacron op cancel {operation})"
        )
    if action is VmAction.START and (why := start_hold(vm)):
        raise StateConflict(f"cannot start {vm.name!r}: {why}")
    if action is VmAction.START and vm.next_image is None and (why := settings_hold(vm)):
        raise StateConflict(f"cannot start {vm.name!r}: {why}")
    phase = vm_phase(vm)
    if phase not in ACTION_PHASES[action] and not (action is VmAction.START and start_wait(vm)):
        fits = " or ".join(sorted(p.value for p in ACTION_PHASES[action]))
        raise StateConflict(
            f"cannot {action} {vm.name!r} while it is {phase.value}: it must be {fits}"
        )


def check_managed(vm: Vm, refusal: str) -> None:
    """Raise StateConflict for a VM that NovaCron only watches, or UnsupportedAtCloud."""
    check_local(vm)
    if is_being_released(vm):
        raise StateConflict(f"{refusal}: it is being released")
    if is_watched(vm):
        raise StateConflict(
            f"{refusal}: NovaCron only watches its domain, which another tool created; to manage "
            f"it, run novacron vm manage {vm.name}"
        )


def check_local(vm: Vm, what: str = "that") -> None:
    """Raise UnsupportedAtCloud for a VM at a cloud."""
    if vm.cloud is not None:
        raise UnsupportedAtCloud(
            f"{vm.name!r} is at cloud {vm.cloud.cloud_name}, where {what} is not supported: it can "
            "be started, shut down, stopped, rebooted, labelled, released and deleted; for "
            "anything else, use the provider's own tools"
        )


def shown_power(vm: Vm) -> Power:
    """Return a VM's desired power; at a cloud, where power is not enforced, the actual one."""
    if vm.cloud is None:
        return vm.spec.power
    is_on = vm.cloud.state in (InstanceState.PENDING, InstanceState.RUNNING)
    return Power.RUNNING if is_on else Power.STOPPED


def vm_phase(vm: Vm) -> VmPhase:
    """Return a VM's phase, from its desired power state, its attempt and its last report."""
    if vm.status.unproven is not None:
        return VmPhase.UNKNOWN
    if vm.deleting:
        return VmPhase.DELETING
    if vm.cloud is not None:
        return _PHASES_AT_CLOUD[vm.cloud.state]
    if is_watched(vm):
        return _PHASES_SEEN.get(vm.status.power_seen, VmPhase.STOPPED)
    attempt = vm.status.attempt
    wanted = vm.spec.power is not Power.STOPPED
    if attempt is None or attempt.state is AttemptState.ENDED:
        return _phase_when_stopped(vm, wanted)
    if not wanted or is_held_for_revert(vm) or is_told_to_stop(vm):
        return VmPhase.STOPPING
    if attempt.state is AttemptState.PERMITTED:
        return VmPhase.STARTING
    return VmPhase.PAUSED if vm.status.power_seen is ObservedPower.PAUSED else VmPhase.RUNNING


def _phase_when_stopped(vm: Vm, wanted: bool) -> VmPhase:
    if not wanted:
        return VmPhase.STOPPED
    if vm.status.node is None or is_held_for_maintenance(vm):
        return VmPhase.PENDING
    if vm.status.crashes:
        return VmPhase.CRASHED
    return VmPhase.STARTING
