"""Defines the API's answers about migrations."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from controlplane.telemetry.progress import Progress
from shared.journals.migration import MigrationFigures
from shared.model import OperationState, OperationStep, Problem


class MigrationView(Struct, frozen=True, kw_only=True):
    """A migration; nodes are given by id, and by name if it is known.

    ``id`` is that of the operation; ``figures`` is null until the guest has moved. ``waits_for``
    says why it has not begun yet; it is empty unless the migration waits in the queue.
    """

    id: str
    vm: str
    vm_name: str | None
    tenant: str
    source: str
    source_name: str | None
    destination: str | None
    destination_name: str | None
    generation: int
    state: OperationState
    phase: str
    waits_for: str
    steps: tuple[OperationStep, ...]
    progress: Progress | None
    figures: MigrationFigures | None
    error: Problem | None
    by: str
    parent: str | None
    created_at: datetime
    updated_at: datetime


class MigrationList(Struct, frozen=True, kw_only=True):
    items: tuple[MigrationView, ...]
    next_cursor: str | None
    revision: str
