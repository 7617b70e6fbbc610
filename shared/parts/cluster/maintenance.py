"""Defines the state of a node in a rolling update, and of a cluster that is shut down."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from shared.text.open_enum import OpenEnum

# After the deadline of a shutdown, nodes have this long to power their guests off.
POWER_OFF_S = 15


class UpdateStage(OpenEnum):
    """The stages of a node's update, in their order.

    CHECKING, READY and VERIFYING wait for the terminal's check; a run without a terminal passes
    them. STOPPING: the guests that stay shut down, and the node is taken out of HA. RETURNING waits
    for the new boot and the node's health. FAILED waits for a person.
    """

    CHECKING = "checking"
    EVACUATING = "evacuating"
    READY = "ready"
    STOPPING = "stopping"
    UPDATING = "updating"
    RETURNING = "returning"
    VERIFYING = "verifying"
    FAILED = "failed"
    UNKNOWN = "unknown"


class CommandState(OpenEnum):
    """What the terminal has reported of a node's update command."""

    NOT_STARTED = "not_started"
    STARTED = "started"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    UNKNOWN = "unknown"


class EarlierCordon(Struct, frozen=True, kw_only=True, gc=False):
    """The cordon that a node keeps after its update."""

    reason: str = ""
    hands_off: bool = False


class NodeMaintenance(Struct, frozen=True, kw_only=True, gc=False):
    """Marks a node of a maintenance run, from its turn until it is returned.

    ``had`` counts what the node must have again, by name. ``drain`` is the operation that evacuates
    it. ``stops`` are the ids of the VMs that are shut down instead, and ``jobs`` of those whose end
    is awaited. ``is_evacuated``: no guest runs, and the node is not fenced. ``old_boot`` is the
    boot that must end; empty if none must. ``is_interrupted``: nobody can report the command's end.
    ``is_touched``: a command was started, also if it is to be repeated. ``step_downs`` counts the
    leaders on the node's machine that have stepped down for it.
    ``cordon_reason`` is that of the node when the run last saw it; None until the run cordons it.
    ``detail`` says what the stage waits for, or what has failed.
    """

    run: str
    stage: UpdateStage
    since: datetime
    detail: str = ""
    had: dict[str, int] = {}
    drain: str = ""
    stops: tuple[str, ...] = ()
    jobs: tuple[str, ...] = ()
    is_checked: bool = False
    is_evacuated: bool = False
    command: CommandState = CommandState.NOT_STARTED
    is_touched: bool = False
    old_boot: str = ""
    is_interrupted: bool = False
    step_downs: int = 0
    cordon_reason: str | None = None
    earlier_cordon: EarlierCordon | None = None


class ShutdownState(OpenEnum):
    """DOWN: the machines can be switched off. INCOMPLETE: the same, but for the concerns."""

    STOPPING = "stopping"
    DOWN = "down"
    INCOMPLETE = "incomplete"
    STARTING = "starting"
    UNKNOWN = "unknown"


class ClusterShutdown(Struct, frozen=True, kw_only=True, gc=False):
    """From ``cluster shutdown`` until ``cluster start``, no VM starts and HA is suspended.

    ``by`` and ``since`` are of the last of these requests. The leader writes the rest: ``left_s``
    until the deadline, or of the wait for nodes at the start; the ``guests`` that still run on
    connected nodes; and the ``concerns`` against switching the machines off.
    """

    by: str
    since: datetime
    deadline_s: int
    left_s: int = 0
    state: ShutdownState = ShutdownState.STOPPING
    guests: int = 0
    concerns: tuple[str, ...] = ()
