"""Defines the methods of ``client.service_accounts``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Literal, Unpack

from msgspec import UNSET, UnsetType

from ..calls import Resource, WriteOptions, segment
from ..views.account import ServiceAccountView
from ..views.plan import PlanView


class ServiceAccountsResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[ServiceAccountView, ...]:
        """List service accounts, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/service-accounts``
        """
        return self._calls.collect(ServiceAccountView, "/api/v1/service-accounts", {}, limit)

    def get(self, service_account: str) -> ServiceAccountView:
        """Get one service account by id or name.

        ``GET /api/v1/service-accounts/{service_account}``
        """
        return self._calls.send(
            "GET", f"/api/v1/service-accounts/{segment(service_account)}"
        ).decode(ServiceAccountView)

    def delete(self, service_account: str, **options: Unpack[WriteOptions]) -> ServiceAccountView:
        """Delete a service account; its API keys stop working.

        ``DELETE /api/v1/service-accounts/{service_account}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/service-accounts/{segment(service_account)}", **options
        ).decode(ServiceAccountView)

    def plan_delete(self, service_account: str) -> ServiceAccountView:
        """Return what ``delete`` would do, and change nothing.

        ``DELETE /api/v1/service-accounts/{service_account}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/service-accounts/{segment(service_account)}", {"dry_run": True}
        ).decode(ServiceAccountView)

    def create(
        self, *, name: str, description: str | UnsetType = UNSET, **options: Unpack[WriteOptions]
    ) -> ServiceAccountView:
        """Create a service account for scripts and other API clients.

        ``POST /api/v1/service-accounts``
        """
        return self._calls.send(
            "POST",
            "/api/v1/service-accounts",
            None,
            {"name": name, "description": description},
            **options,
        ).decode(ServiceAccountView)

    def plan_create(
        self, *, name: str, description: str | UnsetType = UNSET, replaces: str | None = None
    ) -> PlanView:
        """Return what ``create`` would do, and change nothing.

        ``replaces``: with ``dry_run``, test the creation as if this object had been deleted.

        ``POST /api/v1/service-accounts``
        """
        return self._calls.send(
            "POST",
            "/api/v1/service-accounts",
            {"replaces": replaces, "dry_run": True},
            {"name": name, "description": description},
        ).decode(PlanView)

    def update(
        self,
        service_account: str,
        *,
        description: str | UnsetType | None = UNSET,
        disabled: bool | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> ServiceAccountView:
        """Change a service account's description, or disable it.

        ``disabled``: the account's sessions end, and its API keys and trusts are suspended
        until it is enabled again.

        ``PATCH /api/v1/service-accounts/{service_account}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/service-accounts/{segment(service_account)}",
            None,
            {"description": description, "disabled": disabled},
            **options,
        ).decode(ServiceAccountView)

    def plan_update(
        self,
        service_account: str,
        *,
        description: str | UnsetType | None = UNSET,
        disabled: bool | UnsetType | None = UNSET,
    ) -> ServiceAccountView:
        """Return what ``update`` would do, and change nothing.

        ``disabled``: the account's sessions end, and its API keys and trusts are suspended
        until it is enabled again.

        ``PATCH /api/v1/service-accounts/{service_account}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/service-accounts/{segment(service_account)}",
            {"dry_run": True},
            {"description": description, "disabled": disabled},
        ).decode(ServiceAccountView)

    def grant(
        self,
        service_account: str,
        *,
        role: Literal["viewer", "operator", "tenant-admin", "cluster-admin"],
        tenant: str | UnsetType | None = UNSET,
        cell: str | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> ServiceAccountView:
        """Grant a service account a role in a tenant or in the cluster.

        A role for an account, in a ``tenant`` or, without one, in the whole cluster. With
        ``cell``, a hub grants it in the whole of that cell, or of all cells (``*``).

        ``POST /api/v1/service-accounts/{service_account}/actions/grant``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/service-accounts/{segment(service_account)}/actions/grant",
            None,
            {"role": role, "tenant": tenant, "cell": cell},
            **options,
        ).decode(ServiceAccountView)

    def revoke(
        self,
        service_account: str,
        *,
        tenant: str | UnsetType | None = UNSET,
        cell: str | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> ServiceAccountView:
        """Revoke a service account's role in a tenant or in the cluster.

        Revokes an account's role in a ``tenant``, a ``cell`` or, without either, the cluster.

        ``POST /api/v1/service-accounts/{service_account}/actions/revoke``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/service-accounts/{segment(service_account)}/actions/revoke",
            None,
            {"tenant": tenant, "cell": cell},
            **options,
        ).decode(ServiceAccountView)

    def trust(
        self,
        service_account: str,
        *,
        provider: str,
        claims: Mapping[str, str] | UnsetType = UNSET,
        tenant: str | UnsetType | None = UNSET,
        scopes: Sequence[str] | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> ServiceAccountView:
        """Let a provider's tokens with certain claims log in as a service account.

        A provider's tokens with all these ``claims`` log in as a service account. ``tenant``
        and ``scopes`` limit them as those of an API key do.

        ``POST /api/v1/service-accounts/{service_account}/actions/trust``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/service-accounts/{segment(service_account)}/actions/trust",
            None,
            {"provider": provider, "claims": claims, "tenant": tenant, "scopes": scopes},
            **options,
        ).decode(ServiceAccountView)

    def untrust(
        self,
        service_account: str,
        *,
        provider: str,
        claims: Mapping[str, str] | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> ServiceAccountView:
        """Revoke a service account's trust in a provider's tokens, and its sessions.

        Revokes the trust with exactly these ``claims``, or all trusts in a provider.

        ``POST /api/v1/service-accounts/{service_account}/actions/untrust``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/service-accounts/{segment(service_account)}/actions/untrust",
            None,
            {"provider": provider, "claims": claims},
            **options,
        ).decode(ServiceAccountView)
