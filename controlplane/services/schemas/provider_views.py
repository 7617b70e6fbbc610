"""Defines how accounts show the roles and trusts that they have through identity providers."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from shared.records.identity import Role

ONE_LINE = r"^[^\x00-\x1f\x7f]*$"
Text = Annotated[str, Meta(min_length=1, max_length=255, pattern=ONE_LINE)]


class GroupRoleView(Struct, frozen=True, kw_only=True):
    """A role that a provider's group has; ``tenant`` is null for one in the whole cluster."""

    provider: str
    provider_name: str
    group: str
    label: str
    role: Role
    tenant: str | None
    tenant_name: str | None


class CellRoleView(Struct, frozen=True, kw_only=True):
    """A role in the whole of the ``cell`` with this name, or of all cells (``*``).

    ``group`` is the provider's group that has it; null if it was granted directly.
    """

    role: Role
    cell: str
    group: str | None


class TrustView(Struct, frozen=True, kw_only=True):
    """``tenant`` is null for a trust that applies to all tenants.

    ``warning`` says how others could match its claims; null if no such way is known.
    """

    provider: str
    provider_name: str
    claims: dict[str, str]
    tenant: str | None
    tenant_name: str | None
    scopes: tuple[str, ...] | None
    warning: str | None
