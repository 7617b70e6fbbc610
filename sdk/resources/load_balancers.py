"""Defines the methods of ``client.load_balancers``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal, Unpack

from msgspec import UNSET, UnsetType

from ..calls import Resource, WriteOptions, segment
from ..views.plan import PlanView
from ..views.router import LoadBalancerView


class LoadBalancersResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[LoadBalancerView, ...]:
        """List load balancers, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/load-balancers``
        """
        return self._calls.collect(LoadBalancerView, "/api/v1/load-balancers", {}, limit)

    def get(self, load_balancer: str) -> LoadBalancerView:
        """Get one load balancer by id or name.

        ``GET /api/v1/load-balancers/{load_balancer}``
        """
        return self._calls.send("GET", f"/api/v1/load-balancers/{segment(load_balancer)}").decode(
            LoadBalancerView
        )

    def delete(self, load_balancer: str, **options: Unpack[WriteOptions]) -> LoadBalancerView:
        """Delete a load balancer; its floating IP stays.

        ``DELETE /api/v1/load-balancers/{load_balancer}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/load-balancers/{segment(load_balancer)}", **options
        ).decode(LoadBalancerView)

    def plan_delete(self, load_balancer: str) -> LoadBalancerView:
        """Return what ``delete`` would do, and change nothing.

        ``DELETE /api/v1/load-balancers/{load_balancer}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/load-balancers/{segment(load_balancer)}", {"dry_run": True}
        ).decode(LoadBalancerView)

    def create(
        self,
        *,
        name: str,
        floating_ip: str,
        port: int,
        selector: Mapping[str, str] | UnsetType | None = UNSET,
        vm_group: str | UnsetType | None = UNSET,
        protocol: Literal["tcp", "udp"] | UnsetType = UNSET,
        target_port: int | UnsetType | None = UNSET,
        check_s: int | UnsetType = UNSET,
        router: str | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> LoadBalancerView:
        """Create a layer 4 load balancer on a floating IP.

        Spreads connections to a ``port`` of a floating IP over the VMs with all labels of
        ``selector``, or else over the ready members of ``vm_group``. ``target_port`` is the
        backends' port, by default the same. ``router`` is needed only if the tenant has several
        at the floating IP's network.

        ``POST /api/v1/load-balancers``
        """
        return self._calls.send(
            "POST",
            "/api/v1/load-balancers",
            None,
            {
                "name": name,
                "floating_ip": floating_ip,
                "port": port,
                "selector": selector,
                "vm_group": vm_group,
                "protocol": protocol,
                "target_port": target_port,
                "check_s": check_s,
                "router": router,
            },
            **options,
        ).decode(LoadBalancerView)

    def plan_create(
        self,
        *,
        name: str,
        floating_ip: str,
        port: int,
        selector: Mapping[str, str] | UnsetType | None = UNSET,
        vm_group: str | UnsetType | None = UNSET,
        protocol: Literal["tcp", "udp"] | UnsetType = UNSET,
        target_port: int | UnsetType | None = UNSET,
        check_s: int | UnsetType = UNSET,
        router: str | UnsetType | None = UNSET,
        replaces: str | None = None,
    ) -> PlanView:
        """Return what ``create`` would do, and change nothing.

        Spreads connections to a ``port`` of a floating IP over the VMs with all labels of
        ``selector``, or else over the ready members of ``vm_group``. ``target_port`` is the
        backends' port, by default the same. ``router`` is needed only if the tenant has several
        at the floating IP's network.

        ``replaces``: with ``dry_run``, test the creation as if this object had been deleted.

        ``POST /api/v1/load-balancers``
        """
        return self._calls.send(
            "POST",
            "/api/v1/load-balancers",
            {"replaces": replaces, "dry_run": True},
            {
                "name": name,
                "floating_ip": floating_ip,
                "port": port,
                "selector": selector,
                "vm_group": vm_group,
                "protocol": protocol,
                "target_port": target_port,
                "check_s": check_s,
                "router": router,
            },
        ).decode(PlanView)

    def update(
        self,
        load_balancer: str,
        *,
        selector: Mapping[str, str] | UnsetType = UNSET,
        vm_group: str | UnsetType = UNSET,
        target_port: int | UnsetType = UNSET,
        check_s: int | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> LoadBalancerView:
        """Change a load balancer's backends, target port or health check.

        ``selector`` and ``vm_group`` replace each other.

        ``PATCH /api/v1/load-balancers/{load_balancer}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/load-balancers/{segment(load_balancer)}",
            None,
            {
                "selector": selector,
                "vm_group": vm_group,
                "target_port": target_port,
                "check_s": check_s,
            },
            **options,
        ).decode(LoadBalancerView)

    def plan_update(
        self,
        load_balancer: str,
        *,
        selector: Mapping[str, str] | UnsetType = UNSET,
        vm_group: str | UnsetType = UNSET,
        target_port: int | UnsetType = UNSET,
        check_s: int | UnsetType = UNSET,
    ) -> LoadBalancerView:
        """Return what ``update`` would do, and change nothing.

        ``selector`` and ``vm_group`` replace each other.

        ``PATCH /api/v1/load-balancers/{load_balancer}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/load-balancers/{segment(load_balancer)}",
            {"dry_run": True},
            {
                "selector": selector,
                "vm_group": vm_group,
                "target_port": target_port,
                "check_s": check_s,
            },
        ).decode(LoadBalancerView)
