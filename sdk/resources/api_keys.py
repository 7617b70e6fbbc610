"""Defines the methods of ``client.api_keys``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Unpack

from msgspec import UNSET, UnsetType

from ..calls import Resource, WriteOptions, segment
from ..views.account import ApiKeyView, NewApiKeyView
from ..views.plan import PlanView


class ApiKeysResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[ApiKeyView, ...]:
        """List the API keys that the caller may see, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/api-keys``
        """
        return self._calls.collect(ApiKeyView, "/api/v1/api-keys", {}, limit)

    def create(
        self,
        *,
        name: str,
        tenant: str | UnsetType | None = UNSET,
        service_account: str | UnsetType | None = UNSET,
        scopes: Sequence[str] | UnsetType | None = UNSET,
        addresses: Sequence[str] | UnsetType = UNSET,
        lifetime_s: int | UnsetType | None = UNSET,
        plan_only: bool | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> NewApiKeyView:
        """Create an API key; its token is shown only once.

        A key of the caller's own account, or of a ``service_account``. It is valid in one
        ``tenant``, by default the request's; the key of an account with a cluster-wide role is
        valid in all tenants. ``scopes`` are the permissions that it is limited to,
        ``addresses`` where it can be used from, and ``lifetime_s`` how long. Without them it
        has no such limit. A ``plan_only`` key can write nothing but dry runs.

        ``POST /api/v1/api-keys``
        """
        return self._calls.send(
            "POST",
            "/api/v1/api-keys",
            None,
            {
                "name": name,
                "tenant": tenant,
                "service_account": service_account,
                "scopes": scopes,
                "addresses": addresses,
                "lifetime_s": lifetime_s,
                "plan_only": plan_only,
            },
            **options,
        ).decode(NewApiKeyView)

    def plan_create(
        self,
        *,
        name: str,
        tenant: str | UnsetType | None = UNSET,
        service_account: str | UnsetType | None = UNSET,
        scopes: Sequence[str] | UnsetType | None = UNSET,
        addresses: Sequence[str] | UnsetType = UNSET,
        lifetime_s: int | UnsetType | None = UNSET,
        plan_only: bool | UnsetType = UNSET,
    ) -> PlanView:
        """Return what ``create`` would do, and change nothing.

        A key of the caller's own account, or of a ``service_account``. It is valid in one
        ``tenant``, by default the request's; the key of an account with a cluster-wide role is
        valid in all tenants. ``scopes`` are the permissions that it is limited to,
        ``addresses`` where it can be used from, and ``lifetime_s`` how long. Without them it
        has no such limit. A ``plan_only`` key can write nothing but dry runs.

        ``POST /api/v1/api-keys``
        """
        return self._calls.send(
            "POST",
            "/api/v1/api-keys",
            {"dry_run": True},
            {
                "name": name,
                "tenant": tenant,
                "service_account": service_account,
                "scopes": scopes,
                "addresses": addresses,
                "lifetime_s": lifetime_s,
                "plan_only": plan_only,
            },
        ).decode(PlanView)

    def get(self, api_key: str) -> ApiKeyView:
        """Get one API key by id or name.

        ``GET /api/v1/api-keys/{api_key}``
        """
        return self._calls.send("GET", f"/api/v1/api-keys/{segment(api_key)}").decode(ApiKeyView)

    def delete(self, api_key: str, **options: Unpack[WriteOptions]) -> ApiKeyView:
        """Delete an API key, which stops working immediately.

        ``DELETE /api/v1/api-keys/{api_key}``
        """
        return self._calls.send("DELETE", f"/api/v1/api-keys/{segment(api_key)}", **options).decode(
            ApiKeyView
        )
