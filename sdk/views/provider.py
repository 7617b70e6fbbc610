"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from .account import CellRoleView, GroupRoleView


class ProviderSetup(Struct, frozen=True):
    issuer: str | None = None
    client_id: str | None = None
    has_secret: bool = False
    has_ca: bool = False
    has_keys: bool = False
    subject_claim: str | None = None
    groups_claim: str | None = None
    scopes: tuple[str, ...] = ()
    ldap: tuple[str, ...] = ()
    base: str | None = None
    person: str | None = None
    redirect_uris: tuple[str, ...] = ()
    back_channel_logout_uri: str | None = None
    audience: str | None = None


class IdentityProviderView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    description: str = ""
    created_at: datetime | None = None
    updated_at: datetime | None = None
    kind: str = ""
    setup: ProviderSetup | None = None
    rules: tuple[GroupRoleView, ...] = ()
    cell_rules: tuple[CellRoleView, ...] = ()


class ProviderTestView(Struct, frozen=True):
    replica: str = ""
    notes: tuple[str, ...] = ()
