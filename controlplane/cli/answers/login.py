"""Defines answers of the API as the command reads them.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct


class LoginLinkView(Struct, frozen=True):
    url: str = ""
    expires_at: datetime | None = None

    def __repr__(self) -> str:
        return "LoginLinkView(…)"


class TenantRole(Struct, frozen=True):
    id: str = ""
    name: str = ""
    role: str = ""


class ProviderLoginView(Struct, frozen=True):
    provider: str = ""
    provider_name: str | None = None
    subject: str = ""
    signed_on_at: datetime | None = None


class MeView(Struct, frozen=True):
    id: str | None = None
    name: str = ""
    kind: str = ""
    tenant: str | None = None
    tenant_name: str | None = None
    tenants: tuple[TenantRole, ...] = ()
    cluster_role: str | None = None
    permissions: tuple[str, ...] = ()
    expires_at: datetime | None = None
    second_factor: bool = False
    has_password: bool = False
    provider: str | None = None
    logins: tuple[ProviderLoginView, ...] = ()
    plan_only: bool = False


class SessionTokens(Struct, frozen=True):
    id: str = ""
    user: str | None = None
    user_name: str = ""
    created_at: datetime | None = None
    expires_at: datetime | None = None
    access_token: str | None = None
    access_expires_at: datetime | None = None
    refresh_token: str | None = None

    def __repr__(self) -> str:
        return "SessionTokens(…)"


class SessionView(Struct, frozen=True):
    id: str = ""
    created_at: datetime | None = None
    renewed_at: datetime | None = None
    expires_at: datetime | None = None
    address: str = ""
    browser: bool = False
    current: bool = False


class RecoveryCodes(Struct, frozen=True):
    recovery_codes: tuple[str, ...] = ()

    def __repr__(self) -> str:
        return "RecoveryCodes(…)"


class SecondFactorSecret(Struct, frozen=True):
    secret: str = ""
    uri: str = ""

    def __repr__(self) -> str:
        return "SecondFactorSecret(…)"


class SignOnView(Struct, frozen=True):
    handle: str = ""
    kind: str = ""
    expires_at: datetime | None = None
    url: str | None = None
    redirect_uri: str | None = None
    state: str | None = None
    user_code: str | None = None
    interval_s: int | None = None

    def __repr__(self) -> str:
        return "SignOnView(…)"


class ProviderLogOutView(Struct, frozen=True):
    url: str | None = None


class LoginOption(Struct, frozen=True):
    name: str = ""
    kind: str = ""


class LoginOptions(Struct, frozen=True):
    providers: tuple[LoginOption, ...] = ()
