"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from ..errors import Problem


class CheckView(Struct, frozen=True):
    kind: str = ""
    destination: str = ""
    state: str = ""
    operation: str = ""
    duration_s: float | None = None
    code: str = ""
    detail: str = ""
    remedy: str = ""


class CaseView(Struct, frozen=True):
    node: str = ""
    pool: str = ""
    checks: tuple[CheckView, ...] = ()


class SelftestPlanView(Struct, frozen=True):
    cases: tuple[CaseView, ...] = ()


class SelftestNode(Struct, frozen=True):
    name: str = ""
    virtualization: str = ""
    cpu: str = ""
    agent: str = ""
    libvirt: str = ""
    qemu: str = ""
    kernel: str = ""


class SelftestView(Struct, frozen=True):
    id: str = ""
    state: str = ""
    error: Problem | None = None
    by: str = ""
    created_at: datetime | None = None
    updated_at: datetime | None = None
    trace: str = ""
    version: str = ""
    notes: tuple[str, ...] = ()
    nodes: tuple[SelftestNode, ...] = ()
    cases: tuple[CaseView, ...] = ()
