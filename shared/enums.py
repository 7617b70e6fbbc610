"""Defines the states of VMs, nodes and operations; ``model.py`` exports them with its records."""

from shared.text.open_enum import OpenEnum


class Power(OpenEnum):
    """The desired power state of a VM."""

    RUNNING = "running"
    PAUSED = "paused"
    STOPPED = "stopped"
    UNKNOWN = "unknown"


class ObservedPower(OpenEnum):
    """The power state of a VM's domain, as its agent reports it; CRASHED and FAILED do not run.

    SHUT_OFF means that the guest powered itself off; STOPPED, that it was stopped from outside or
    never started; FAILED, that libvirt refused to start it.
    """

    ABSENT = "absent"
    RUNNING = "running"
    PAUSED = "paused"
    STOPPED = "stopped"
    SHUT_OFF = "shut_off"
    CRASHED = "crashed"
    FAILED = "failed"
    UNKNOWN = "unknown"


class VmPhase(OpenEnum):
    """The phase shown to users; it is derived from the record."""

    PENDING = "Pending"
    STARTING = "Starting"
    RUNNING = "Running"
    PAUSED = "Paused"
    STOPPING = "Stopping"
    STOPPED = "Stopped"
    CRASHED = "Crashed"
    DELETING = "Deleting"
    GONE = "Gone"
    UNKNOWN = "Unknown"


class AttemptState(OpenEnum):
    """The state of one attempt to run a VM on one node."""

    PERMITTED = "permitted"
    RUNNING = "running"
    ENDED = "ended"
    UNKNOWN = "unknown"


class NodeState(OpenEnum):
    """The state of a node's heartbeats; SILENT never means that its guests have stopped."""

    READY = "ready"
    SILENT = "silent"
    UNKNOWN = "unknown"


class OperationState(OpenEnum):
    PENDING = "pending"
    RUNNING = "running"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    CANCELLING = "cancelling"
    CANCELLED = "cancelled"
    UNKNOWN = "unknown"


class StepState(OpenEnum):
    """``running`` is written before a step's first side effect, ``undoing`` before its undo's."""

    PENDING = "pending"
    RUNNING = "running"
    DONE = "done"
    FAILED = "failed"
    UNDOING = "undoing"
    UNDONE = "undone"
    UNKNOWN = "unknown"
