"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct


class ExemptionView(Struct, frozen=True):
    vm: str = ""
    vm_name: str = ""
    tenant_name: str = ""
    until: datetime | None = None
    reason: str = ""
    by: str = ""


class AdmissionRuleView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    created_at: datetime | None = None
    updated_at: datetime | None = None
    expression: str = ""
    message: str = ""
    mode: str = ""
    of_tenant: str | None = None
    exemptions: tuple[ExemptionView, ...] = ()
    warnings: tuple[str, ...] = ()


class ViolationView(Struct, frozen=True):
    rule: str = ""
    rule_name: str = ""
    mode: str = ""
    message: str = ""
    vm: str = ""
    vm_name: str = ""
    tenant: str = ""
    tenant_name: str = ""
    state: str = ""
    error: str = ""
    exempt_until: datetime | None = None
    exempt_reason: str = ""


class ViolationList(Struct, frozen=True):
    items: tuple[ViolationView, ...] = ()
    next_cursor: str | None = None
    revision: str = ""
    checked: int = 0
    warnings: tuple[str, ...] = ()


class RuleLogEntry(Struct, frozen=True):
    at: datetime | None = None
    event: str = ""
    object: str = ""
    object_name: str = ""
    outcome: str = ""
    detail: str = ""
    operation: str = ""


class EventRuleView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    created_at: datetime | None = None
    updated_at: datetime | None = None
    on: tuple[str, ...] = ()
    condition: str = ""
    action: str = ""
    target: str | None = None
    state: str = ""
    log: tuple[RuleLogEntry, ...] = ()
    warnings: tuple[str, ...] = ()
