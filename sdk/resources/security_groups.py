"""Defines the methods of ``client.security_groups``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Unpack

from msgspec import UNSET, UnsetType

from ..calls import Resource, WriteOptions, segment
from ..views.plan import PlanView
from ..views.security_group import FirewallPlan, SecurityGroupView


class SecurityGroupsResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[SecurityGroupView, ...]:
        """List security groups, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/security-groups``
        """
        return self._calls.collect(SecurityGroupView, "/api/v1/security-groups", {}, limit)

    def get(self, security_group: str) -> SecurityGroupView:
        """Get one security group by id or name.

        ``GET /api/v1/security-groups/{security_group}``
        """
        return self._calls.send("GET", f"/api/v1/security-groups/{segment(security_group)}").decode(
            SecurityGroupView
        )

    def delete(self, security_group: str, **options: Unpack[WriteOptions]) -> SecurityGroupView:
        """Delete a security group that no NIC and no other group refers to.

        ``DELETE /api/v1/security-groups/{security_group}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/security-groups/{segment(security_group)}", **options
        ).decode(SecurityGroupView)

    def plan_delete(self, security_group: str) -> SecurityGroupView:
        """Return what ``delete`` would do, and change nothing.

        ``DELETE /api/v1/security-groups/{security_group}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/security-groups/{segment(security_group)}", {"dry_run": True}
        ).decode(SecurityGroupView)

    def create(
        self,
        *,
        name: str,
        description: str | UnsetType = UNSET,
        allow: Sequence[str] | UnsetType = UNSET,
        allow_out: Sequence[str] | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> SecurityGroupView:
        """Create a security group: firewall rules for NICs.

        ``allow`` are the inbound rules, and ``allow_out`` the outbound ones; replies always
        pass.

        ``POST /api/v1/security-groups``
        """
        return self._calls.send(
            "POST",
            "/api/v1/security-groups",
            None,
            {"name": name, "description": description, "allow": allow, "allow_out": allow_out},
            **options,
        ).decode(SecurityGroupView)

    def plan_create(
        self,
        *,
        name: str,
        description: str | UnsetType = UNSET,
        allow: Sequence[str] | UnsetType = UNSET,
        allow_out: Sequence[str] | UnsetType = UNSET,
        replaces: str | None = None,
    ) -> PlanView:
        """Return what ``create`` would do, and change nothing.

        ``allow`` are the inbound rules, and ``allow_out`` the outbound ones; replies always
        pass.

        ``replaces``: with ``dry_run``, test the creation as if this object had been deleted.

        ``POST /api/v1/security-groups``
        """
        return self._calls.send(
            "POST",
            "/api/v1/security-groups",
            {"replaces": replaces, "dry_run": True},
            {"name": name, "description": description, "allow": allow, "allow_out": allow_out},
        ).decode(PlanView)

    def update(
        self,
        security_group: str,
        *,
        description: str | UnsetType = UNSET,
        allow: Sequence[str] | UnsetType = UNSET,
        allow_out: Sequence[str] | UnsetType = UNSET,
        add: Sequence[str] | UnsetType = UNSET,
        add_out: Sequence[str] | UnsetType = UNSET,
        remove: Sequence[str] | UnsetType = UNSET,
        remove_out: Sequence[str] | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> SecurityGroupView:
        """Change the rules of a security group; they apply at once.

        ``allow`` and ``allow_out`` replace all rules of their direction. Then the rules in
        ``remove`` and ``remove_out`` are removed, and those in ``add`` and ``add_out`` are
        added; so concurrent changes of different rules do not undo each other.

        ``PATCH /api/v1/security-groups/{security_group}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/security-groups/{segment(security_group)}",
            None,
            {
                "description": description,
                "allow": allow,
                "allow_out": allow_out,
                "add": add,
                "add_out": add_out,
                "remove": remove,
                "remove_out": remove_out,
            },
            **options,
        ).decode(SecurityGroupView)

    def plan_update(
        self,
        security_group: str,
        *,
        description: str | UnsetType = UNSET,
        allow: Sequence[str] | UnsetType = UNSET,
        allow_out: Sequence[str] | UnsetType = UNSET,
        add: Sequence[str] | UnsetType = UNSET,
        add_out: Sequence[str] | UnsetType = UNSET,
        remove: Sequence[str] | UnsetType = UNSET,
        remove_out: Sequence[str] | UnsetType = UNSET,
    ) -> FirewallPlan:
        """Return what ``update`` would do, and change nothing.

        ``allow`` and ``allow_out`` replace all rules of their direction. Then the rules in
        ``remove`` and ``remove_out`` are removed, and those in ``add`` and ``add_out`` are
        added; so concurrent changes of different rules do not undo each other.

        ``PATCH /api/v1/security-groups/{security_group}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/security-groups/{segment(security_group)}",
            {"dry_run": True},
            {
                "description": description,
                "allow": allow,
                "allow_out": allow_out,
                "add": add,
                "add_out": add_out,
                "remove": remove,
                "remove_out": remove_out,
            },
        ).decode(FirewallPlan)
