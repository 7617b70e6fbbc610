"""Chooses the next step of one node's update from facts. Pure."""

from __future__ import annotations

import enum

from msgspec import Struct

from controlplane.commands.node.maintenance import has_begun_update
from shared.parts.cluster.maintenance import CommandState, NodeMaintenance, UpdateStage
from shared.records.maintenance import LEASE_S, RunOptions, RunState

# An agent that has just started has probed no pool yet.
SETTLE_S = 5.0
STEP_DOWNS_MAX = 3
AWAY = "its agent is not connected"
NO_TERMINAL = "its terminal is gone (novacron cluster roll --resume)"


class Act(enum.Enum):
    WAIT = "wait"
    EVACUATE = "evacuate"
    CANCEL_DRAIN = "cancel the drain"
    CLOSE = "close"
    CHECK_AGAIN = "check again"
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

    Times count within this term. ``waited_s`` is the time in the stage, ``healthy_s`` that without
    ``lacks``, ``away_s`` that without a connection, and ``blocked_s`` that with an ``obstacle``.
    ``is_heard``: the terminal has renewed its lease in this stage.

    ``strays`` keeps the node from being evacuated, apart from the guests that stay: those of
    ``jobs``, and those that ``must_stop`` or are ``stopping``. ``has_new_stays``: a guest that
    cannot leave has started since the drain began. ``is_in_use``: a guest runs there.
    """

    mark: NodeMaintenance
    options: RunOptions = RunOptions()
    state: RunState = RunState.RUNNING
    is_attached: bool = False
    is_heard: bool = False
    waited_s: float = 0.0
    away_s: float = 0.0
    blocked_s: float = 0.0
    is_connected: bool = True
    is_off: bool = False
    has_new_boot: bool = False
    is_draining: bool = False
    drain_error: str = ""
    other_operation: str = ""
    blocker: str = ""
    strays: str = ""
    has_new_stays: bool = False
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

    @property
    def obstacle(self) -> str:
        # A fencing of an evacuated node stays open, and does nothing.
        return self.strays or ("" if self.mark.is_evacuated else self.other_operation)


Step = tuple[Act, str]


def next_step(facts: Facts) -> Step:
    mark = facts.mark
    if has_begun_update(mark) and mark.stage is not UpdateStage.STOPPING:
        return _after_release(facts)
    if facts.state is not RunState.RUNNING:
        if has_begun_update(mark):
            return Act.FAIL, "the run has ended before its command was repeated"
        return (Act.CANCEL_DRAIN, "") if facts.is_draining else (Act.PUT_BACK, "")
    is_lost = facts.is_off or facts.away_s > facts.options.healthy_within_s
    if facts.is_draining:
        # The drain fails by itself once its node is proven off.
        return (Act.CANCEL_DRAIN if is_lost and not facts.is_off else Act.WAIT), ""
    if is_lost and not mark.is_evacuated:
        return _give_up(facts, "it has become unreachable")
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


def _give_up(facts: Facts, why: str) -> Step:
    """A node whose command is to be repeated may be half updated, and is not returned."""
    return (Act.FAIL if has_begun_update(facts.mark) else Act.GIVE_UP), why


def _await_obstacle(facts: Facts) -> Step:
    if facts.blocked_s > facts.options.healthy_within_s:
        return _give_up(facts, facts.obstacle)
    return Act.WAIT, facts.obstacle


def _step_down(facts: Facts) -> Step:
    if facts.mark.step_downs < STEP_DOWNS_MAX:
        return Act.STEP_DOWN, ""
    return Act.STOP_RUN, "no other replica takes over as leader (novacron cluster status)"


def _checking(facts: Facts) -> Step:
    if why := facts.blocker:
        return Act.GIVE_UP, why
    if why := facts.other_operation:
        return _wait_or(facts, Act.GIVE_UP, why)
    if why := facts.control_plane:
        return _wait_or(facts, Act.STOP_RUN, why)
    return (Act.WAIT, why) if (why := _unchecked(facts)) else (Act.EVACUATE, "")


def _evacuating(facts: Facts) -> Step:
    if why := facts.blocker or ("" if facts.has_new_stays else facts.drain_error):
        return Act.GIVE_UP, why
    if facts.other_operation:
        return _await_obstacle(facts)
    if facts.strays:
        return Act.EVACUATE, ""
    return (Act.WAIT, facts.jobs) if facts.jobs else (Act.CLOSE, "")


def _ready(facts: Facts) -> Step:
    """Pass every gate that can be passed before the guests that stay are shut down."""
    mark = facts.mark
    if why := facts.blocker:
        return Act.GIVE_UP, why
    if facts.strays and not (mark.is_evacuated or facts.other_operation):
        return Act.EVACUATE, ""
    if facts.obstacle:
        return _await_obstacle(facts)
    if not facts.is_connected:
        return (Act.STOP_RUN if facts.away_s > facts.options.healthy_within_s else Act.WAIT), AWAY
    if not (mark.is_evacuated or facts.is_in_use):
        return Act.SUSPEND_HA, ""
    if why := facts.control_plane or facts.watchdog:
        return _wait_or(facts, Act.STOP_RUN, why)
    if mark.is_checked and not facts.is_attached:
        return Act.CHECK_AGAIN, ""  # It may be hours until a terminal returns.
    if why := _unchecked(facts):
        return Act.WAIT, why
    if facts.hosts_leader:
        return _step_down(facts)
    # A terminal counts as attached for a minute after its death.
    is_doubted = facts.must_stop and facts.options.has_command and not facts.is_heard
    return (Act.WAIT if is_doubted else Act.BEGIN_STOPPING), ""


def _stopping(facts: Facts) -> Step:
    options, is_repeated = facts.options, has_begun_update(facts.mark)
    if facts.blocker and not is_repeated:
        return Act.GIVE_UP, facts.blocker
    if facts.obstacle:
        return _await_obstacle(facts)
    if facts.is_in_use and facts.waited_s > options.deadline_s + options.healthy_within_s:
        return _give_up(facts, f"its guests have not stopped in time. {facts.stopping}".rstrip())
    if facts.must_stop:
        return Act.STOP_GUESTS, ""
    if facts.stopping:
        return Act.WAIT, facts.stopping
    if not facts.mark.is_evacuated:
        return (Act.SUSPEND_HA, "") if facts.is_connected else (Act.WAIT, AWAY)
    # Also before a repeated command: a node that is away may be in a boot that proves nothing.
    away = "" if facts.is_connected else AWAY
    if why := away or facts.watchdog or facts.control_plane:
        return _wait_or(facts, Act.STOP_RUN, why)
    if options.has_command and not facts.is_attached:
        is_outdated = options.has_check and not is_repeated
        return (Act.CHECK_AGAIN, "") if is_outdated else (Act.WAIT, NO_TERMINAL)
    return _step_down(facts) if facts.hosts_leader else (Act.RELEASE, "")


def _after_release(facts: Facts) -> Step:
    mark = facts.mark
    if mark.stage is UpdateStage.UPDATING:
        return _updating(facts)
    may_be_stale = mark.is_interrupted or mark.stage is UpdateStage.FAILED
    if facts.is_in_use and facts.is_connected and may_be_stale and not facts.stopping:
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
            return Act.INTERRUPT, ""  # The person may not know, and may still reboot the node.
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
        if mark.is_interrupted and facts.is_connected:
            return Act.WAIT, "it has not rebooted. If it will not, uncordon it"
        return _wait_or(facts, Act.FAIL, "it has not rebooted" if facts.is_connected else AWAY)
    if facts.lacks:
        return _wait_or(facts, Act.FAIL, facts.lacks)
    # A terminal that has lost the run suspends its command within a lease.
    if facts.healthy_s < SETTLE_S or (mark.is_interrupted and facts.waited_s < LEASE_S):
        return Act.WAIT, ""
    if mark.is_interrupted:
        return Act.UNVERIFIED, "its update was interrupted"
    return (Act.VERIFY if facts.options.has_check else Act.UPDATED), ""
