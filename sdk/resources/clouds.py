"""Defines the methods of ``client.clouds``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Unpack

from msgspec import UNSET, UnsetType

from ..calls import OperationOptions, Resource, WriteOptions, segment
from ..views.cloud import CloudPlan, CloudResourceList, CloudView
from ..views.operation import OperationView


class CloudsResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[CloudView, ...]:
        """List clouds, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/clouds``
        """
        return self._calls.collect(CloudView, "/api/v1/clouds", {}, limit)

    def get(self, cloud: str) -> CloudView:
        """Get one cloud by id or name.

        ``GET /api/v1/clouds/{cloud}``
        """
        return self._calls.send("GET", f"/api/v1/clouds/{segment(cloud)}").decode(CloudView)

    def delete(self, cloud: str, **options: Unpack[WriteOptions]) -> CloudView:
        """Disconnect a cloud that has no VMs; nothing is changed at the provider.

        ``DELETE /api/v1/clouds/{cloud}``
        """
        return self._calls.send("DELETE", f"/api/v1/clouds/{segment(cloud)}", **options).decode(
            CloudView
        )

    def create(
        self,
        *,
        name: str,
        url: str,
        key: str,
        region: str | UnsetType = UNSET,
        endpoint: str | UnsetType = UNSET,
        read_only: bool | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> CloudView:
        """Connect an account at AWS or OpenStack.

        ``url`` is ``aws://REGION`` or ``openstack://HOST/v3``. ``key`` is the text of the
        provider's credentials file; the API never returns it. ``endpoint`` is a URL that
        replaces the provider's own. While it is ``read_only``, nothing is changed there.

        ``POST /api/v1/clouds``
        """
        return self._calls.send(
            "POST",
            "/api/v1/clouds",
            None,
            {
                "name": name,
                "url": url,
                "key": key,
                "region": region,
                "endpoint": endpoint,
                "read_only": read_only,
            },
            **options,
        ).decode(CloudView)

    def plan_create(
        self,
        *,
        name: str,
        url: str,
        key: str,
        region: str | UnsetType = UNSET,
        endpoint: str | UnsetType = UNSET,
        read_only: bool | UnsetType = UNSET,
    ) -> CloudPlan:
        """Return what ``create`` would do, and change nothing.

        ``url`` is ``aws://REGION`` or ``openstack://HOST/v3``. ``key`` is the text of the
        provider's credentials file; the API never returns it. ``endpoint`` is a URL that
        replaces the provider's own. While it is ``read_only``, nothing is changed there.

        ``POST /api/v1/clouds``
        """
        return self._calls.send(
            "POST",
            "/api/v1/clouds",
            {"dry_run": True},
            {
                "name": name,
                "url": url,
                "key": key,
                "region": region,
                "endpoint": endpoint,
                "read_only": read_only,
            },
        ).decode(CloudPlan)

    def update(
        self,
        cloud: str,
        *,
        key: str | UnsetType | None = UNSET,
        read_only: bool | UnsetType | None = UNSET,
        images: Mapping[str, str | None] | UnsetType = UNSET,
        flavors: Mapping[str, str | None] | UnsetType = UNSET,
        networks: Mapping[str, str | None] | UnsetType = UNSET,
        limits: Mapping[str, str | None] | UnsetType = UNSET,
        clear_unconfirmed: Sequence[str] | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> CloudView:
        """Change a cloud's credentials, maps or limits, or make it read-only.

        Changes to a cloud; null removes an entry. A new ``key`` must be of the same account.
        ``images`` and ``flavors`` map the cluster's names to the provider's images and instance
        types, and ``networks`` to ``NETWORK[/SECURITY-GROUP…][/public]``. ``limits`` are
        monthly, by tenant. ``clear_unconfirmed`` has the VM ids of unconfirmed creations that
        were checked at the provider.

        ``PATCH /api/v1/clouds/{cloud}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/clouds/{segment(cloud)}",
            None,
            {
                "key": key,
                "read_only": read_only,
                "images": images,
                "flavors": flavors,
                "networks": networks,
                "limits": limits,
                "clear_unconfirmed": clear_unconfirmed,
            },
            **options,
        ).decode(CloudView)

    def plan_update(
        self,
        cloud: str,
        *,
        key: str | UnsetType | None = UNSET,
        read_only: bool | UnsetType | None = UNSET,
        images: Mapping[str, str | None] | UnsetType = UNSET,
        flavors: Mapping[str, str | None] | UnsetType = UNSET,
        networks: Mapping[str, str | None] | UnsetType = UNSET,
        limits: Mapping[str, str | None] | UnsetType = UNSET,
        clear_unconfirmed: Sequence[str] | UnsetType = UNSET,
    ) -> CloudPlan:
        """Return what ``update`` would do, and change nothing.

        Changes to a cloud; null removes an entry. A new ``key`` must be of the same account.
        ``images`` and ``flavors`` map the cluster's names to the provider's images and instance
        types, and ``networks`` to ``NETWORK[/SECURITY-GROUP…][/public]``. ``limits`` are
        monthly, by tenant. ``clear_unconfirmed`` has the VM ids of unconfirmed creations that
        were checked at the provider.

        ``PATCH /api/v1/clouds/{cloud}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/clouds/{segment(cloud)}",
            {"dry_run": True},
            {
                "key": key,
                "read_only": read_only,
                "images": images,
                "flavors": flavors,
                "networks": networks,
                "limits": limits,
                "clear_unconfirmed": clear_unconfirmed,
            },
        ).decode(CloudPlan)

    def get_resources(self, cloud: str) -> CloudResourceList:
        """List the instances, disks, snapshots and addresses at a cloud, with prices.

        ``GET /api/v1/clouds/{cloud}/resources``
        """
        return self._calls.send("GET", f"/api/v1/clouds/{segment(cloud)}/resources").decode(
            CloudResourceList
        )

    def adopt(
        self, cloud: str, *, instance: str, **options: Unpack[OperationOptions]
    ) -> OperationView:
        """Make a VM of a cloud's instance.

        ``instance`` is the provider's id. The VM belongs to the request's tenant.

        ``POST /api/v1/clouds/{cloud}/actions/adopt``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/clouds/{segment(cloud)}/actions/adopt",
            None,
            {"instance": instance},
            **options,
        )
