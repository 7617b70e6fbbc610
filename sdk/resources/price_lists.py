"""Defines the methods of ``client.price_lists``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Unpack

from msgspec import UNSET, UnsetType

from ..calls import Resource, WriteOptions, segment
from ..views.plan import PlanView
from ..views.resource import PriceListView


class PriceListsResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[PriceListView, ...]:
        """List price lists, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/price-lists``
        """
        return self._calls.collect(PriceListView, "/api/v1/price-lists", {}, limit)

    def get(self, price_list: str) -> PriceListView:
        """Get one price list by id or name.

        ``GET /api/v1/price-lists/{price_list}``
        """
        return self._calls.send("GET", f"/api/v1/price-lists/{segment(price_list)}").decode(
            PriceListView
        )

    def delete(self, price_list: str, **options: Unpack[WriteOptions]) -> PriceListView:
        """Delete a price list whose first month is not over.

        ``DELETE /api/v1/price-lists/{price_list}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/price-lists/{segment(price_list)}", **options
        ).decode(PriceListView)

    def plan_delete(self, price_list: str) -> PriceListView:
        """Return what ``delete`` would do, and change nothing.

        ``DELETE /api/v1/price-lists/{price_list}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/price-lists/{segment(price_list)}", {"dry_run": True}
        ).decode(PriceListView)

    def create(
        self,
        *,
        name: str,
        first_month: str,
        currency: str,
        description: str | UnsetType = UNSET,
        vcpu_hour: str | UnsetType | None = UNSET,
        memory_gib_hour: str | UnsetType | None = UNSET,
        flavor_hour: Mapping[str, str] | UnsetType = UNSET,
        device_hour: Mapping[str, str] | UnsetType = UNSET,
        disk_gib_month: Mapping[str, str] | UnsetType = UNSET,
        snapshot_gib_month: Mapping[str, str] | UnsetType = UNSET,
        address_month: str | UnsetType | None = UNSET,
        label_hour: Mapping[str, str] | UnsetType = UNSET,
        label_month: Mapping[str, str] | UnsetType = UNSET,
        backdate: bool | UnsetType = UNSET,
        cloud: str | UnsetType | None = UNSET,
        bills_stopped: bool | UnsetType | None = UNSET,
        billing_unit_s: int | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> PriceListView:
        """Create a price list for VMs and volumes, effective from a given month.

        The prices from ``first_month`` on (UTC). A past month needs ``backdate``: the costs of
        past months then change, and a list that begins in the same month is replaced. Hourly
        prices apply while a VM runs; monthly prices always apply. A flavor's price replaces
        those of vCPUs and memory. The tables are keyed by the name of a flavor, device or pool;
        those of surcharges by a label with its value, as ``os=windows``. A list for a ``cloud``
        has the provider's instance types as flavors, its disk types as pools, the snapshot
        price as ``default``, and public addresses. ``bills_stopped``: stopped instances cost as
        much as running ones; by default they do at OpenStack, and not at AWS. Each instance's
        time is rounded up to ``billing_unit_s``: by default an hour at OpenStack, and a minute
        at AWS.

        ``POST /api/v1/price-lists``
        """
        return self._calls.send(
            "POST",
            "/api/v1/price-lists",
            None,
            {
                "name": name,
                "first_month": first_month,
                "currency": currency,
                "description": description,
                "vcpu_hour": vcpu_hour,
                "memory_gib_hour": memory_gib_hour,
                "flavor_hour": flavor_hour,
                "device_hour": device_hour,
                "disk_gib_month": disk_gib_month,
                "snapshot_gib_month": snapshot_gib_month,
                "address_month": address_month,
                "label_hour": label_hour,
                "label_month": label_month,
                "backdate": backdate,
                "cloud": cloud,
                "bills_stopped": bills_stopped,
                "billing_unit_s": billing_unit_s,
            },
            **options,
        ).decode(PriceListView)

    def plan_create(
        self,
        *,
        name: str,
        first_month: str,
        currency: str,
        description: str | UnsetType = UNSET,
        vcpu_hour: str | UnsetType | None = UNSET,
        memory_gib_hour: str | UnsetType | None = UNSET,
        flavor_hour: Mapping[str, str] | UnsetType = UNSET,
        device_hour: Mapping[str, str] | UnsetType = UNSET,
        disk_gib_month: Mapping[str, str] | UnsetType = UNSET,
        snapshot_gib_month: Mapping[str, str] | UnsetType = UNSET,
        address_month: str | UnsetType | None = UNSET,
        label_hour: Mapping[str, str] | UnsetType = UNSET,
        label_month: Mapping[str, str] | UnsetType = UNSET,
        backdate: bool | UnsetType = UNSET,
        cloud: str | UnsetType | None = UNSET,
        bills_stopped: bool | UnsetType | None = UNSET,
        billing_unit_s: int | UnsetType | None = UNSET,
        replaces: str | None = None,
    ) -> PlanView:
        """Return what ``create`` would do, and change nothing.

        The prices from ``first_month`` on (UTC). A past month needs ``backdate``: the costs of
        past months then change, and a list that begins in the same month is replaced. Hourly
        prices apply while a VM runs; monthly prices always apply. A flavor's price replaces
        those of vCPUs and memory. The tables are keyed by the name of a flavor, device or pool;
        those of surcharges by a label with its value, as ``os=windows``. A list for a ``cloud``
        has the provider's instance types as flavors, its disk types as pools, the snapshot
        price as ``default``, and public addresses. ``bills_stopped``: stopped instances cost as
        much as running ones; by default they do at OpenStack, and not at AWS. Each instance's
        time is rounded up to ``billing_unit_s``: by default an hour at OpenStack, and a minute
        at AWS.

        ``replaces``: with ``dry_run``, test the creation as if this object had been deleted.

        ``POST /api/v1/price-lists``
        """
        return self._calls.send(
            "POST",
            "/api/v1/price-lists",
            {"replaces": replaces, "dry_run": True},
            {
                "name": name,
                "first_month": first_month,
                "currency": currency,
                "description": description,
                "vcpu_hour": vcpu_hour,
                "memory_gib_hour": memory_gib_hour,
                "flavor_hour": flavor_hour,
                "device_hour": device_hour,
                "disk_gib_month": disk_gib_month,
                "snapshot_gib_month": snapshot_gib_month,
                "address_month": address_month,
                "label_hour": label_hour,
                "label_month": label_month,
                "backdate": backdate,
                "cloud": cloud,
                "bills_stopped": bills_stopped,
                "billing_unit_s": billing_unit_s,
            },
        ).decode(PlanView)
