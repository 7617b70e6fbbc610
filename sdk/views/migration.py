"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from ..errors import Problem
from .operation import OperationStep, Progress


class MigrationFigures(Struct, frozen=True):
    total_ms: int = 0
    downtime_ms: int = 0
    transferred_bytes: int = 0
    throttle_percent: int = 0


class MigrationView(Struct, frozen=True):
    id: str = ""
    vm: str = ""
    vm_name: str | None = None
    tenant: str = ""
    source: str = ""
    source_name: str | None = None
    destination: str | None = None
    destination_name: str | None = None
    generation: int = 0
    state: str = ""
    phase: str = ""
    waits_for: str = ""
    steps: tuple[OperationStep, ...] = ()
    progress: Progress | None = None
    figures: MigrationFigures | None = None
    error: Problem | None = None
    by: str = ""
    parent: str | None = None
    created_at: datetime | None = None
    updated_at: datetime | None = None
