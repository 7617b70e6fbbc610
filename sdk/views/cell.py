"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from ..secret import Secret


class CellView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    cell_id: str = ""
    created_at: datetime | None = None
    updated_at: datetime | None = None
    is_hub: bool = False
    state: str = ""
    labels: dict[str, str] = {}
    at_most: str = ""
    release: str = ""
    endpoints: tuple[str, ...] = ()
    tenants: tuple[str, ...] = ()
    behind_since: datetime | None = None
    problem: str = ""
    withheld: tuple[str, ...] = ()


class CellTenantView(Struct, frozen=True):
    name: str | None = None
    vms: int = 0
    owned: tuple[str, ...] | None = None


class NameClash(Struct, frozen=True):
    kind: str = ""
    name: str = ""
    becomes: str = ""
    shared: bool = False


class JoinPlan(Struct, frozen=True):
    name: str = ""
    hub_name: str = ""
    cell_id: str = ""
    release: str = ""
    endpoints: tuple[str, ...] = ()
    at_most: str = ""
    clashes: tuple[NameClash, ...] = ()
    unmatched: tuple[str, ...] = ()


class CellTokenView(Secret, frozen=True):
    token: str = ""
    expires_at: datetime | None = None
    endpoints: tuple[str, ...] = ()


class MembershipView(Struct, frozen=True):
    name: str = ""
    hub_name: str = ""
    hub_cell_id: str = ""
    labels: dict[str, str] = {}
    at_most: str = ""
    created_at: datetime | None = None
    leaving: bool = False
    release: str = ""
    digest: str = ""
    withheld: dict[str, dict[str, str]] = {}
    ca: str = ""
    ca_pending: bool = False


class TenantMap(Struct, frozen=True):
    tenants: dict[str, str] = {}
    names: dict[str, str] = {}
    owned: tuple[str, ...] | None = None


class Offer(Struct, frozen=True):
    release: str = ""
    cell_id: str = ""
    at_most: str = ""
    same: tuple[str, ...] = ()
    tenants: tuple[str, ...] = ()
    users: tuple[str, ...] = ()
    needed_labels: dict[str, str] = {}


class JoinResult(Struct, frozen=True):
    release: str = ""


class BatchResult(Struct, frozen=True):
    applied: int = 0
    inventory: dict[str, str] = {}
    takes_certain: bool = False


class CellLabels(Struct, frozen=True):
    name: str = ""
    labels: dict[str, str] = {}


class StrandedVms(Struct, frozen=True):
    count: int = 0
    names: tuple[str, ...] = ()
