"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from ..errors import FieldError
from .operation import Progress
from .vm import VmSpec


class HostKeyView(Struct, frozen=True):
    host_key: str = ""
    fingerprint: str = ""
    authorized_line: str = ""


class PartView(Struct, frozen=True):
    part: str = ""
    was: str = ""
    becomes: str = ""


class Loss(Struct, frozen=True):
    what: str = ""
    means: str = ""


class ImportPlanView(Struct, frozen=True):
    action: str = ""
    key: str = ""
    old_name: str = ""
    name: str = ""
    tenant: str = ""
    kind: str = ""
    power: str = ""
    import_id: str | None = None
    verdict: str = ""
    template: bool = False
    path: str = ""
    networks: dict[str, str] = {}
    parts: tuple[PartView, ...] = ()
    losses: tuple[Loss, ...] = ()
    faults: tuple[FieldError, ...] = ()
    spec: VmSpec | None = None
    size_gib: int = 0
    copy_bytes: int = 0
    free_bytes: int | None = None
    node_name: str | None = None
    copy_s: int = 0
    down_s: int = 0
    down_at_once_s: int = 0
    at_source: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()


class ImportSourceView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    created_at: datetime | None = None
    url: str = ""
    kind: str = ""
    target: str = ""
    target_name: str = ""
    host_key: str = ""
    fingerprint: str = ""
    authorized_line: str = ""
    networks: dict[str, str] = {}
    pool: str = ""
    imports: int = 0
    cloud: str | None = None


class CopyView(Struct, frozen=True):
    id: str = ""
    at: datetime | None = None
    many_moments: bool = False
    read_bytes: int = 0
    took_s: float | None = None


class ImportView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    created_at: datetime | None = None
    source: str = ""
    source_name: str = ""
    key: str = ""
    old_name: str = ""
    for_tenant: str = ""
    tenant_name: str = ""
    phase: str = ""
    vm: str | None = None
    size_gib: int = 0
    copy: CopyView | None = None
    operation: str | None = None
    progress: Progress | None = None
    failure: str | None = None
    advice: str = ""
    old_runs_since: datetime | None = None
    old_seen_off_at: datetime | None = None
    unwatched_since: datetime | None = None
    unwatched_why: str | None = None
