"""Defines the methods of ``client.tenants``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal, Unpack

from msgspec import UNSET, UnsetType

from .. import inputs
from ..calls import Resource, WriteOptions, segment
from ..views.account import TenantMemberView, TenantView
from ..views.encryption import DestructionPlan, TenantKeyView
from ..views.plan import PlanView


class TenantsResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[TenantView, ...]:
        """List tenants, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/tenants``
        """
        return self._calls.collect(TenantView, "/api/v1/tenants", {}, limit)

    def get(self, tenant: str) -> TenantView:
        """Get one tenant by id or name.

        ``GET /api/v1/tenants/{tenant}``
        """
        return self._calls.send("GET", f"/api/v1/tenants/{segment(tenant)}").decode(TenantView)

    def delete(self, tenant: str, **options: Unpack[WriteOptions]) -> TenantView:
        """Delete a tenant that owns nothing, and is in no other cell.

        ``DELETE /api/v1/tenants/{tenant}``
        """
        return self._calls.send("DELETE", f"/api/v1/tenants/{segment(tenant)}", **options).decode(
            TenantView
        )

    def plan_delete(self, tenant: str) -> TenantView:
        """Return what ``delete`` would do, and change nothing.

        ``DELETE /api/v1/tenants/{tenant}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/tenants/{segment(tenant)}", {"dry_run": True}
        ).decode(TenantView)

    def create(
        self,
        *,
        name: str,
        description: str | UnsetType = UNSET,
        quota: inputs.Quota | UnsetType = UNSET,
        placement_policy: Literal["spread", "pack", "fit", "keep-empty", "load"]
        | UnsetType
        | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> TenantView:
        """Create a tenant, which has its own VMs and quotas.

        A tenant to create; without a ``quota`` it has no limits. ``placement_policy`` applies
        to its VMs without one of their own, instead of the cluster's.

        ``POST /api/v1/tenants``
        """
        return self._calls.send(
            "POST",
            "/api/v1/tenants",
            None,
            {
                "name": name,
                "description": description,
                "quota": quota,
                "placement_policy": placement_policy,
            },
            **options,
        ).decode(TenantView)

    def plan_create(
        self,
        *,
        name: str,
        description: str | UnsetType = UNSET,
        quota: inputs.Quota | UnsetType = UNSET,
        placement_policy: Literal["spread", "pack", "fit", "keep-empty", "load"]
        | UnsetType
        | None = UNSET,
        replaces: str | None = None,
    ) -> PlanView:
        """Return what ``create`` would do, and change nothing.

        A tenant to create; without a ``quota`` it has no limits. ``placement_policy`` applies
        to its VMs without one of their own, instead of the cluster's.

        ``replaces``: with ``dry_run``, test the creation as if this object had been deleted.

        ``POST /api/v1/tenants``
        """
        return self._calls.send(
            "POST",
            "/api/v1/tenants",
            {"replaces": replaces, "dry_run": True},
            {
                "name": name,
                "description": description,
                "quota": quota,
                "placement_policy": placement_policy,
            },
        ).decode(PlanView)

    def update(
        self,
        tenant: str,
        *,
        description: str | UnsetType | None = UNSET,
        quota: inputs.Quota | UnsetType | None = UNSET,
        placement_policy: Literal["spread", "pack", "fit", "keep-empty", "load"]
        | UnsetType
        | None = UNSET,
        budget: str | UnsetType | None = UNSET,
        cells: Sequence[str] | UnsetType | None = UNSET,
        share_memory: bool | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> TenantView:
        """Change a tenant's description, quota, placement policy or budget.

        ``quota`` replaces all limits: an omitted or null limit is removed.
        ``placement_policy``: null removes it, so that the cluster's applies. ``budget`` is the
        monthly cost limit, in the currency of its price list; it only warns, and null removes
        it. ``cells`` are the other cells of a federation in which the tenant and its roles
        count. ``share_memory``: on nodes with KSM, its VMs share identical memory pages with
        those of all such tenants, from their next start or migration. Merged pages leak
        information between guests.

        ``PATCH /api/v1/tenants/{tenant}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/tenants/{segment(tenant)}",
            None,
            {
                "description": description,
                "quota": quota,
                "placement_policy": placement_policy,
                "budget": budget,
                "cells": cells,
                "share_memory": share_memory,
            },
            **options,
        ).decode(TenantView)

    def plan_update(
        self,
        tenant: str,
        *,
        description: str | UnsetType | None = UNSET,
        quota: inputs.Quota | UnsetType | None = UNSET,
        placement_policy: Literal["spread", "pack", "fit", "keep-empty", "load"]
        | UnsetType
        | None = UNSET,
        budget: str | UnsetType | None = UNSET,
        cells: Sequence[str] | UnsetType | None = UNSET,
        share_memory: bool | UnsetType | None = UNSET,
    ) -> TenantView:
        """Return what ``update`` would do, and change nothing.

        ``quota`` replaces all limits: an omitted or null limit is removed.
        ``placement_policy``: null removes it, so that the cluster's applies. ``budget`` is the
        monthly cost limit, in the currency of its price list; it only warns, and null removes
        it. ``cells`` are the other cells of a federation in which the tenant and its roles
        count. ``share_memory``: on nodes with KSM, its VMs share identical memory pages with
        those of all such tenants, from their next start or migration. Merged pages leak
        information between guests.

        ``PATCH /api/v1/tenants/{tenant}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/tenants/{segment(tenant)}",
            {"dry_run": True},
            {
                "description": description,
                "quota": quota,
                "placement_policy": placement_policy,
                "budget": budget,
                "cells": cells,
                "share_memory": share_memory,
            },
        ).decode(TenantView)

    def list_members(
        self, tenant: str, *, limit: int | None = None
    ) -> tuple[TenantMemberView, ...]:
        """List the users and service accounts with a role in a tenant.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/tenants/{tenant}/members``
        """
        return self._calls.collect(
            TenantMemberView, f"/api/v1/tenants/{segment(tenant)}/members", {}, limit
        )

    def get_key(self, tenant: str) -> TenantKeyView:
        """Get the state of a tenant's key, and what is still in clear.

        ``GET /api/v1/tenants/{tenant}/key``
        """
        return self._calls.send("GET", f"/api/v1/tenants/{segment(tenant)}/key").decode(
            TenantKeyView
        )

    def create_key(
        self,
        tenant: str,
        *,
        kms: str | UnsetType | None = UNSET,
        kms_ca: str | UnsetType | None = UNSET,
        token: str | UnsetType | None = UNSET,
        without_backup: bool | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> TenantKeyView:
        """Create a tenant's key, with which all its new disks are encrypted.

        ``kms`` is the URL of a transit key in Vault or OpenBao, which then wraps the tenant's
        key. It needs a ``token``. ``kms_ca`` is the CA of its certificate, as PEM. The tenant
        can create no disks until a backup of the control plane has the key, unless
        ``without_backup`` is set.

        ``POST /api/v1/tenants/{tenant}/key``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/tenants/{segment(tenant)}/key",
            None,
            {"kms": kms, "kms_ca": kms_ca, "token": token, "without_backup": without_backup},
            **options,
        ).decode(TenantKeyView)

    def plan_create_key(
        self,
        tenant: str,
        *,
        kms: str | UnsetType | None = UNSET,
        kms_ca: str | UnsetType | None = UNSET,
        token: str | UnsetType | None = UNSET,
        without_backup: bool | UnsetType = UNSET,
    ) -> PlanView:
        """Return what ``create_key`` would do, and change nothing.

        ``kms`` is the URL of a transit key in Vault or OpenBao, which then wraps the tenant's
        key. It needs a ``token``. ``kms_ca`` is the CA of its certificate, as PEM. The tenant
        can create no disks until a backup of the control plane has the key, unless
        ``without_backup`` is set.

        ``POST /api/v1/tenants/{tenant}/key``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/tenants/{segment(tenant)}/key",
            {"dry_run": True},
            {"kms": kms, "kms_ca": kms_ca, "token": token, "without_backup": without_backup},
        ).decode(PlanView)

    def update_key(
        self,
        tenant: str,
        *,
        kms: str | UnsetType | None = UNSET,
        kms_ca: str | UnsetType | None = UNSET,
        token: str | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> TenantKeyView:
        """Change the key server or token of a tenant's key, or wrap the key again.

        ``kms`` is the URL of a transit key in Vault or OpenBao, which then wraps the tenant's
        key. It needs a ``token``. ``kms_ca`` is the CA of its certificate, as PEM. A field that
        is left out keeps its value, and the key is wrapped again with the transit key's latest
        version.

        ``PATCH /api/v1/tenants/{tenant}/key``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/tenants/{segment(tenant)}/key",
            None,
            {"kms": kms, "kms_ca": kms_ca, "token": token},
            **options,
        ).decode(TenantKeyView)

    def destroy_key(
        self, tenant: str, *, confirm: str | UnsetType = UNSET, **options: Unpack[WriteOptions]
    ) -> TenantKeyView:
        """Have a tenant's key destroyed in 7 days.

        ``confirm`` is the tenant's name; a dry run needs none.

        ``POST /api/v1/tenants/{tenant}/key/actions/destroy``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/tenants/{segment(tenant)}/key/actions/destroy",
            None,
            {"confirm": confirm},
            **options,
        ).decode(TenantKeyView)

    def plan_destroy_key(self, tenant: str, *, confirm: str | UnsetType = UNSET) -> DestructionPlan:
        """Return what ``destroy_key`` would do, and change nothing.

        ``confirm`` is the tenant's name; a dry run needs none.

        ``POST /api/v1/tenants/{tenant}/key/actions/destroy``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/tenants/{segment(tenant)}/key/actions/destroy",
            {"dry_run": True},
            {"confirm": confirm},
        ).decode(DestructionPlan)

    def restore_key(self, tenant: str, **options: Unpack[WriteOptions]) -> TenantKeyView:
        """Cancel the destruction of a tenant's key.

        ``POST /api/v1/tenants/{tenant}/key/actions/restore``
        """
        return self._calls.send(
            "POST", f"/api/v1/tenants/{segment(tenant)}/key/actions/restore", None, {}, **options
        ).decode(TenantKeyView)
