"""Defines the methods of ``client.admission_rules``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from datetime import datetime
from typing import Literal, Unpack

from msgspec import UNSET, UnsetType

from ..calls import Resource, WriteOptions, segment
from ..views.plan import PlanView
from ..views.policy import AdmissionRuleView, ViolationList


class AdmissionRulesResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[AdmissionRuleView, ...]:
        """List admission rules, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/admission-rules``
        """
        return self._calls.collect(AdmissionRuleView, "/api/v1/admission-rules", {}, limit)

    def get(self, admission_rule: str) -> AdmissionRuleView:
        """Get one admission rule by id or name.

        ``GET /api/v1/admission-rules/{admission_rule}``
        """
        return self._calls.send("GET", f"/api/v1/admission-rules/{segment(admission_rule)}").decode(
            AdmissionRuleView
        )

    def delete(self, admission_rule: str, **options: Unpack[WriteOptions]) -> AdmissionRuleView:
        """Delete an admission rule.

        ``DELETE /api/v1/admission-rules/{admission_rule}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/admission-rules/{segment(admission_rule)}", **options
        ).decode(AdmissionRuleView)

    def plan_delete(self, admission_rule: str) -> AdmissionRuleView:
        """Return what ``delete`` would do, and change nothing.

        ``DELETE /api/v1/admission-rules/{admission_rule}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/admission-rules/{segment(admission_rule)}", {"dry_run": True}
        ).decode(AdmissionRuleView)

    def create(
        self,
        *,
        name: str,
        expression: str,
        message: str,
        mode: Literal["audit", "warn", "deny"] | UnsetType = UNSET,
        of_tenant: str | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> AdmissionRuleView:
        """Create an admission rule: a condition that VMs must meet.

        ``expression``, in CEL, must be true of every VM, or of those of the tenant
        ``of_tenant``. ``message`` tells users what to do. ``mode``: whether a request that
        makes a VM violate the rule only shows in the report, gets a warning, or is refused.

        ``POST /api/v1/admission-rules``
        """
        return self._calls.send(
            "POST",
            "/api/v1/admission-rules",
            None,
            {
                "name": name,
                "expression": expression,
                "message": message,
                "mode": mode,
                "of_tenant": of_tenant,
            },
            **options,
        ).decode(AdmissionRuleView)

    def plan_create(
        self,
        *,
        name: str,
        expression: str,
        message: str,
        mode: Literal["audit", "warn", "deny"] | UnsetType = UNSET,
        of_tenant: str | UnsetType | None = UNSET,
        replaces: str | None = None,
    ) -> PlanView:
        """Return what ``create`` would do, and change nothing.

        ``expression``, in CEL, must be true of every VM, or of those of the tenant
        ``of_tenant``. ``message`` tells users what to do. ``mode``: whether a request that
        makes a VM violate the rule only shows in the report, gets a warning, or is refused.

        ``replaces``: with ``dry_run``, test the creation as if this object had been deleted.

        ``POST /api/v1/admission-rules``
        """
        return self._calls.send(
            "POST",
            "/api/v1/admission-rules",
            {"replaces": replaces, "dry_run": True},
            {
                "name": name,
                "expression": expression,
                "message": message,
                "mode": mode,
                "of_tenant": of_tenant,
            },
        ).decode(PlanView)

    def check(
        self,
        *,
        expression: str,
        of_tenant: str | UnsetType | None = UNSET,
        cursor: str | UnsetType | None = UNSET,
        limit: int | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> ViolationList:
        """List the VMs that would violate a rule, without saving it.

        An expression to test against the VMs of all tenants, or of one.

        ``POST /api/v1/admission-rules/actions/check``
        """
        return self._calls.send(
            "POST",
            "/api/v1/admission-rules/actions/check",
            None,
            {"expression": expression, "of_tenant": of_tenant, "cursor": cursor, "limit": limit},
            **options,
        ).decode(ViolationList)

    def update(
        self,
        admission_rule: str,
        *,
        expression: str | UnsetType | None = UNSET,
        message: str | UnsetType | None = UNSET,
        mode: Literal["audit", "warn", "deny"] | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> AdmissionRuleView:
        """Change an admission rule's mode, expression or message.

        ``PATCH /api/v1/admission-rules/{admission_rule}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/admission-rules/{segment(admission_rule)}",
            None,
            {"expression": expression, "message": message, "mode": mode},
            **options,
        ).decode(AdmissionRuleView)

    def plan_update(
        self,
        admission_rule: str,
        *,
        expression: str | UnsetType | None = UNSET,
        message: str | UnsetType | None = UNSET,
        mode: Literal["audit", "warn", "deny"] | UnsetType | None = UNSET,
    ) -> AdmissionRuleView:
        """Return what ``update`` would do, and change nothing.

        ``PATCH /api/v1/admission-rules/{admission_rule}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/admission-rules/{segment(admission_rule)}",
            {"dry_run": True},
            {"expression": expression, "message": message, "mode": mode},
        ).decode(AdmissionRuleView)

    def exempt(
        self,
        admission_rule: str,
        *,
        vm: str,
        until: datetime,
        reason: str,
        **options: Unpack[WriteOptions],
    ) -> AdmissionRuleView:
        """Exempt a VM from an admission rule until a date.

        The VM, of the request's tenant, may violate the rule until a date.

        ``POST /api/v1/admission-rules/{admission_rule}/actions/exempt``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/admission-rules/{segment(admission_rule)}/actions/exempt",
            None,
            {"vm": vm, "until": until, "reason": reason},
            **options,
        ).decode(AdmissionRuleView)

    def delete_exemption(
        self, admission_rule: str, vm: str, **options: Unpack[WriteOptions]
    ) -> AdmissionRuleView:
        """Revoke a VM's exemption from an admission rule.

        ``DELETE /api/v1/admission-rules/{admission_rule}/exemptions/{vm}``
        """
        return self._calls.send(
            "DELETE",
            f"/api/v1/admission-rules/{segment(admission_rule)}/exemptions/{segment(vm)}",
            **options,
        ).decode(AdmissionRuleView)
