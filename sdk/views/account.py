"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime
from typing import Any

from msgspec import Struct

from ..secret import Secret
from .login import ProviderLoginView


class ApiKeyView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    owner: str | None = None
    owner_name: str = ""
    tenant: str | None = None
    tenant_name: str | None = None
    scopes: tuple[str, ...] | None = None
    addresses: tuple[str, ...] = ()
    created_at: datetime | None = None
    expires_at: datetime | None = None
    used_at: datetime | None = None
    stops_at: datetime | None = None
    plan_only: bool = False


class NewApiKeyView(Secret, frozen=True):
    id: str = ""
    name: str = ""
    owner: str | None = None
    owner_name: str = ""
    tenant: str | None = None
    tenant_name: str | None = None
    scopes: tuple[str, ...] | None = None
    addresses: tuple[str, ...] = ()
    created_at: datetime | None = None
    expires_at: datetime | None = None
    used_at: datetime | None = None
    stops_at: datetime | None = None
    plan_only: bool = False
    token: str = ""


class RoleView(Struct, frozen=True):
    role: str = ""
    tenant: str | None = None
    tenant_name: str | None = None


class TrustView(Struct, frozen=True):
    provider: str = ""
    provider_name: str = ""
    claims: dict[str, str] = {}
    tenant: str | None = None
    tenant_name: str | None = None
    scopes: tuple[str, ...] | None = None
    warning: str | None = None


class CellRoleView(Struct, frozen=True):
    role: str = ""
    cell: str = ""
    group: str | None = None


class ServiceAccountView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    tenant: str = ""
    description: str = ""
    created_at: datetime | None = None
    updated_at: datetime | None = None
    disabled: bool = False
    roles: tuple[RoleView, ...] = ()
    trusts: tuple[TrustView, ...] = ()
    cell_roles: tuple[CellRoleView, ...] = ()
    from_hub: bool = False


class GroupRoleView(Struct, frozen=True):
    provider: str = ""
    provider_name: str = ""
    group: str = ""
    label: str = ""
    role: str = ""
    tenant: str | None = None
    tenant_name: str | None = None


class UserView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    description: str = ""
    created_at: datetime | None = None
    updated_at: datetime | None = None
    disabled: bool = False
    roles: tuple[RoleView, ...] = ()
    has_password: bool = False
    second_factor: bool = False
    logins: tuple[ProviderLoginView, ...] = ()
    group_roles: tuple[GroupRoleView, ...] = ()
    cell_roles: tuple[CellRoleView, ...] = ()
    from_hub: bool = False


class ShareView(Struct, frozen=True):
    kind: str = ""
    name: str = ""
    id: str = ""
    tenants: tuple[str, ...] | None = None
    standby_copies: tuple[str, ...] = ()


class TenantMemberView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    kind: str = ""
    role: str = ""
    disabled: bool = False
    by_group: bool = False


class TenantView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    description: str = ""
    created_at: datetime | None = None
    updated_at: datetime | None = None
    quota: dict[str, Any] = {}
    placement_policy: str | None = None
    budget: str | None = None
    usage: dict[str, int] = {}
    cells: tuple[str, ...] = ()
    from_hub: bool = False
    share_memory: bool = False
    has_key: bool = False
    notes: tuple[str, ...] = ()
