"""Defines the methods of ``client.floating_ips``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from typing import Unpack

from msgspec import UNSET, UnsetType

from ..calls import Resource, WriteOptions, segment
from ..views.plan import PlanView
from ..views.router import FloatingIpView


class FloatingIpsResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[FloatingIpView, ...]:
        """List floating IPs, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/floating-ips``
        """
        return self._calls.collect(FloatingIpView, "/api/v1/floating-ips", {}, limit)

    def get(self, floating_ip: str) -> FloatingIpView:
        """Get one floating IP by id or name.

        ``GET /api/v1/floating-ips/{floating_ip}``
        """
        return self._calls.send("GET", f"/api/v1/floating-ips/{segment(floating_ip)}").decode(
            FloatingIpView
        )

    def delete(self, floating_ip: str, **options: Unpack[WriteOptions]) -> FloatingIpView:
        """Release a floating IP without a VM and load balancers.

        ``DELETE /api/v1/floating-ips/{floating_ip}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/floating-ips/{segment(floating_ip)}", **options
        ).decode(FloatingIpView)

    def plan_delete(self, floating_ip: str) -> FloatingIpView:
        """Return what ``delete`` would do, and change nothing.

        ``DELETE /api/v1/floating-ips/{floating_ip}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/floating-ips/{segment(floating_ip)}", {"dry_run": True}
        ).decode(FloatingIpView)

    def create(
        self,
        *,
        network: str,
        address: str | UnsetType | None = UNSET,
        vm: str | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> FloatingIpView:
        """Allocate a floating IP from an outside network.

        An ``address`` of an outside ``network``, by default a free one, and the VM to lead to.

        ``POST /api/v1/floating-ips``
        """
        return self._calls.send(
            "POST",
            "/api/v1/floating-ips",
            None,
            {"network": network, "address": address, "vm": vm},
            **options,
        ).decode(FloatingIpView)

    def plan_create(
        self,
        *,
        network: str,
        address: str | UnsetType | None = UNSET,
        vm: str | UnsetType | None = UNSET,
        replaces: str | None = None,
    ) -> PlanView:
        """Return what ``create`` would do, and change nothing.

        An ``address`` of an outside ``network``, by default a free one, and the VM to lead to.

        ``replaces``: with ``dry_run``, test the creation as if this object had been deleted.

        ``POST /api/v1/floating-ips``
        """
        return self._calls.send(
            "POST",
            "/api/v1/floating-ips",
            {"replaces": replaces, "dry_run": True},
            {"network": network, "address": address, "vm": vm},
        ).decode(PlanView)

    def update(
        self, floating_ip: str, *, vm: str | None, **options: Unpack[WriteOptions]
    ) -> FloatingIpView:
        """Give a floating IP to a VM, or to none.

        ``vm``: the VM to lead to; null detaches the address.

        ``PATCH /api/v1/floating-ips/{floating_ip}``
        """
        return self._calls.send(
            "PATCH", f"/api/v1/floating-ips/{segment(floating_ip)}", None, {"vm": vm}, **options
        ).decode(FloatingIpView)

    def plan_update(self, floating_ip: str, *, vm: str | None) -> FloatingIpView:
        """Return what ``update`` would do, and change nothing.

        ``vm``: the VM to lead to; null detaches the address.

        ``PATCH /api/v1/floating-ips/{floating_ip}``
        """
        return self._calls.send(
            "PATCH", f"/api/v1/floating-ips/{segment(floating_ip)}", {"dry_run": True}, {"vm": vm}
        ).decode(FloatingIpView)
