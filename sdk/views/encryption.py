"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct


class KeyServerView(Struct, frozen=True):
    url: str = ""
    ca: str = ""
    state: str = ""
    reason: str = ""
    since: datetime | None = None
    holds_starts: bool = False


class ClearData(Struct, frozen=True):
    kind: str = ""
    id: str = ""
    name: str = ""
    disks: tuple[str, ...] = ()


class TenantKeyView(Struct, frozen=True):
    id: str = ""
    tenant: str = ""
    tenant_name: str = ""
    created_at: datetime | None = None
    updated_at: datetime | None = None
    kms: KeyServerView | None = None
    backed_up: bool = False
    destroy_at: datetime | None = None
    awaits_confirmation: bool = False
    stays_readable: tuple[str, ...] = ()
    encrypted_vms: int = 0
    encrypted_volumes: int = 0
    running_vms: tuple[str, ...] = ()
    in_clear: tuple[ClearData, ...] = ()
    in_clear_total: int = 0
    other_cells: tuple[str, ...] = ()


class DestructionPlan(Struct, frozen=True):
    id: str = ""
    tenant_name: str = ""
    destroy_at: datetime | None = None
    blockers: tuple[str, ...] = ()
    stays_readable: tuple[str, ...] = ()
