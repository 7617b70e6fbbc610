"""Chooses the next step of one node's update from facts. Pure."""

from __future__ import annotations

import enum

from msgspec import Struct

from controlplane.commands.node.maintenance import has_begun_update
from shared.parts.cluster.maintenance import CommandState, NodeMaintenance, UpdateStage
from shared.records.maintenance import LEASE_S, RunOptions, RunState

# An agent that has just started has probed no pool yet.
SETTLE_S = 5.0
NO_TERMINAL = "its terminal is gone (novacron cluster roll --resume)"


class Act(enum.Enum):
    WAIT = "wait"
    EVACUATE = "evacuate"
    CANCEL_DRAIN = "cancel the drain"
    CLOSE = "close"
    BEGIN_STOPPING = "begin stopping"
    STOP_GUESTS = "stop guests"
    SUSPEND_HA = "suspend HA"
    STEP_DOWN = "step down"
    RELEASE = "release for the update"
    INTERRUPT = "interrupt"
    AWAIT_RETURN = "await the return"
    VERIFY = "verify"
    # These end the node's turn, or wait for a person.
    PUT_BACK = "put back"
    GIVE_UP = "give up the evacuation"
    STOP_RUN = "stop the run"
    FAIL = "fail"
    UPDATED = "updated"
    UNVERIFIED = "unverified"


class Facts(Struct, frozen=True, kw_only=True):
    """Each text is a reason against the next stage, and empty if there is none.

    ``waited_s`` is the time in the stage and ``healthy_s`` that without ``lacks``, both within this
    term. ``strays`` keeps the node from being evacuated, apart from the guests that stay: those of
    ``jobs``, and those that ``must_stop`` or are ``stopping``. ``is_in_use``: a guest runs there.
    """

    mark: NodeMaintenance
    options: RunOptions = RunOptions()
    state: RunState = RunState.RUNNING
    is_attached: bool = False
    waited_s: float = 0.0
    is_connected: bool = True
    is_off: bool = False
    has_new_boot: bool = False
    is_draining: bool = False
    drain_error: str = ""
    other_operation: str = ""
    blocker: str = ""
    strays: str = ""
    jobs: str = ""
    must_stop: bool = False
    stopping: str = ""
    is_in_use: bool = False
    control_plane: str = ""
    hosts_leader: bool = False
    watchdog: str = ""
    lacks: str = ""
    healthy_s: float = 0.0

    @property
    def is_overdue(self) -> bool:
        return self.waited_s > self.options.healthy_within_s


Step = tuple[Act, str]


def next_step(facts: Facts) -> Step:
    mark = facts.mark
    if has_begun_update(mark) and mark.stage is not UpdateStage.STOPPING:
        return _after_release(facts)
    if facts.state is not RunState.RUNNING:
        if has_begun_update(mark):
            return Act.FAIL, "the run has ended before its command was repeated"
        return (Act.CANCEL_DRAIN, "") if facts.is_draining else (Act.PUT_BACK, "")
    if facts.is_draining:
        return Act.WAIT, ""
    if not mark.is_evacuated and (facts.is_off or (facts.is_overdue and not facts.is_connected)):
        return Act.GIVE_UP, "it has become unreachable"
    if mark.stage is UpdateStage.CHECKING:
        return _checking(facts)
    if mark.stage is UpdateStage.EVACUATING:
        return _evacuating(facts)
    return _ready(facts) if mark.stage is UpdateStage.READY else _stopping(facts)


def _unchecked(facts: Facts) -> str:
    if facts.options.needs_terminal and not facts.is_attached:
        return NO_TERMINAL
    return "--check" if facts.options.has_check and not facts.mark.is_checked else ""


def _wait_or(facts: Facts, act: Act, why: str) -> Step:
    return (act if facts.is_overdue else Act.WAIT), why


def _checking(facts: Facts) -> Step:
    if why := facts.blocker:
        return Act.GIVE_UP, why
    if why := facts.other_operation:
        return _wait_or(facts, Act.GIVE_UP, why)
    if why := facts.control_plane:
        return _wait_or(facts, Act.STOP_RUN, why)
    return (Act.WAIT, why) if (why := _unchecked(facts)) else (Act.EVACUATE, "")


def _evacuating(facts: Facts) -> Step:
    if why := facts.drain_error or facts.blocker:
        return Act.GIVE_UP, why
    if why := facts.other_operation:
        return Act.WAIT, why
    if facts.strays:
        return Act.EVACUATE, ""
    return (Act.WAIT, facts.jobs) if facts.jobs else (Act.CLOSE, "")


def _ready(facts: Facts) -> Step:
    if why := facts.blocker:
        return Act.GIVE_UP, why
    if why := facts.strays or facts.other_operation:
        return Act.WAIT, why
    if not (facts.mark.is_evacuated or facts.is_in_use) and facts.is_connected:
        return Act.SUSPEND_HA, ""
    if why := facts.control_plane or "its agent is not connected" * (not facts.is_connected):
        return _wait_or(facts, Act.STOP_RUN, why)
    return (Act.WAIT, why) if (why := _unchecked(facts)) else (Act.BEGIN_STOPPING, "")


def _stopping(facts: Facts) -> Step:
    is_repeated = has_begun_update(facts.mark)
    if facts.blocker and not is_repeated:
        return Act.GIVE_UP, facts.blocker
    if why := facts.strays or facts.other_operation:
        return Act.WAIT, why
    if facts.must_stop:
        return Act.STOP_GUESTS, ""
    if facts.stopping:
        return Act.WAIT, facts.stopping
    if not facts.mark.is_evacuated and facts.is_connected:
        return Act.SUSPEND_HA, ""
    away = "its agent is not connected" * (not facts.is_connected and not is_repeated)
    if why := away or facts.watchdog or facts.control_plane:
        return _wait_or(facts, Act.STOP_RUN, why)
    if facts.options.has_command and not facts.is_attached:
        return Act.WAIT, NO_TERMINAL
    return (Act.STEP_DOWN if facts.hosts_leader else Act.RELEASE), ""


def _after_release(facts: Facts) -> Step:
    mark = facts.mark
    if mark.stage is UpdateStage.UPDATING:
        return _updating(facts)
    if facts.is_in_use and facts.is_connected and mark.is_interrupted and not facts.stopping:
        return Act.UNVERIFIED, "it runs guests again"  # The mark is from a restored backup.
    if mark.stage is UpdateStage.RETURNING:
        return _returning(facts)
    if mark.stage is not UpdateStage.VERIFYING:
        return Act.WAIT, mark.detail
    if facts.lacks:
        return Act.AWAIT_RETURN, ""
    if mark.is_checked:
        return Act.UPDATED, ""
    if facts.state is RunState.CANCELLED:
        return Act.UNVERIFIED, "the run was cancelled before its check"
    return Act.WAIT, _unchecked(facts)


def _updating(facts: Facts) -> Step:
    is_running = facts.state is RunState.RUNNING
    if not facts.options.has_command:
        if facts.state is RunState.CANCELLED:
            return Act.AWAIT_RETURN, ""
        return Act.WAIT, "a person updates it, and then uncordons it"
    if facts.mark.command is CommandState.NOT_STARTED:
        # Back through the gates, whose facts are old by the time that a terminal returns.
        return (Act.WAIT, "") if is_running and facts.is_attached else (Act.BEGIN_STOPPING, "")
    if facts.is_attached:
        return Act.WAIT, ""
    return (Act.INTERRUPT, "") if facts.state is RunState.CANCELLED else (Act.WAIT, NO_TERMINAL)


def _returning(facts: Facts) -> Step:
    mark = facts.mark
    if mark.old_boot and not facts.has_new_boot and not (mark.is_interrupted and facts.is_overdue):
        if facts.is_connected:
            return _wait_or(facts, Act.FAIL, "it has not rebooted")
        return _wait_or(facts, Act.FAIL, "its agent is not connected")
    if facts.lacks:
        return _wait_or(facts, Act.FAIL, facts.lacks)
    # A terminal that has lost the run suspends its command within a lease.
    if facts.healthy_s < SETTLE_S or (mark.is_interrupted and facts.waited_s < LEASE_S):
        return Act.WAIT, ""
    if mark.is_interrupted:
        return Act.UNVERIFIED, "its update was interrupted"
    if facts.state is RunState.CANCELLED and mark.command is not CommandState.SUCCEEDED:
        return Act.UNVERIFIED, "the run was cancelled"
    return (Act.VERIFY if facts.options.has_check else Act.UPDATED), ""
