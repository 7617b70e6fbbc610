"""Defines the request and the answer of a batch: one action on many VMs."""

from __future__ import annotations

import enum
from typing import Annotated

from msgspec import Meta, Struct

from controlplane.services.schemas.plan_views import PlannedVm
from controlplane.services.schemas.requests import ShutdownDeadline
from controlplane.services.schemas.views import OperationView
from shared.model import Problem
from shared.parts.spec_parts import DowntimeMs, MibPerS
from shared.records.spec_patch import LabelChanges
from shared.text.names import Name, Reference

VMS_MAX = 100


class BatchAction(enum.StrEnum):
    START = "start"
    SHUTDOWN = "shutdown"
    STOP = "stop"
    REBOOT = "reboot"
    RESET = "reset"
    PAUSE = "pause"
    RESUME = "resume"
    MIGRATE = "migrate"
    DELETE = "delete"
    LABEL = "label"
    PROTECT = "protect"
    UNPROTECT = "unprotect"
    SNAPSHOT = "snapshot"
    BACKUP = "backup"


class BatchOrder(Struct, frozen=True, kw_only=True):
    """``vms``: ids or names. ``dry_run``: return the plan for each VM without changing anything.

    ``destination``, ``mib_per_s``, ``compress``, ``auto_converge`` and ``max_downtime_ms`` are for
    ``migrate``, ``deadline_s`` for ``shutdown``, ``labels`` for ``label``, ``purge`` for
    ``delete``, ``name`` (required), ``quiesced``, ``memory`` and ``memory_pool`` for ``snapshot``,
    ``target`` for ``backup``: as in the request for one VM.
    """

    action: BatchAction
    vms: Annotated[tuple[Reference, ...], Meta(min_length=1, max_length=VMS_MAX)]
    dry_run: bool = False
    destination: Reference | None = None
    deadline_s: ShutdownDeadline | None = None
    labels: LabelChanges | None = None
    purge: bool | None = None
    mib_per_s: MibPerS | None = None
    compress: bool | None = None
    auto_converge: bool | None = None
    max_downtime_ms: DowntimeMs | None = None
    name: Name | None = None
    quiesced: bool | None = None
    memory: bool | None = None
    memory_pool: Name | None = None
    target: Reference | None = None


class BatchItem(Struct, frozen=True, kw_only=True):
    """The result for one VM: an operation, a problem, or neither for an immediate change.

    ``vm`` is null if there is no such VM; ``vm_name`` is then what the request called it. ``plan``
    is set in a dry run, without the result for each node.
    """

    vm: str | None
    vm_name: str
    operation: OperationView | None = None
    problem: Problem | None = None
    plan: PlannedVm | None = None


class BatchView(Struct, frozen=True, kw_only=True):
    """One item for each VM, in the order of the request."""

    items: tuple[BatchItem, ...]
