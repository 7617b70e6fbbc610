"""Defines the methods of ``client.image_catalog``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from typing import Unpack

from msgspec import UNSET, UnsetType

from ..calls import Resource, WriteOptions, segment
from ..views.plan import PlanView
from ..views.resource import ImageCatalogView


class ImageCatalogResource(Resource):
    def get(self) -> ImageCatalogView:
        """List the images that can be imported by name.

        ``GET /api/v1/image-catalog``
        """
        return self._calls.send("GET", "/api/v1/image-catalog").decode(ImageCatalogView)

    def add_entry(
        self,
        *,
        name: str,
        description: str | UnsetType = UNSET,
        url: str,
        checksum_url: str,
        login: str | UnsetType = UNSET,
        cpu_level: str | UnsetType = UNSET,
        internal: bool | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> ImageCatalogView:
        """Add or replace a catalog entry.

        An image that can be imported by name. ``url`` always leads to its latest build.
        ``login`` is the user who gets a VM's SSH keys, and ``cpu_level`` the lowest CPU level
        that the image boots on. ``internal``: the servers of both URLs may use http and private
        addresses.

        ``POST /api/v1/image-catalog/entries``
        """
        return self._calls.send(
            "POST",
            "/api/v1/image-catalog/entries",
            None,
            {
                "name": name,
                "description": description,
                "url": url,
                "checksum_url": checksum_url,
                "login": login,
                "cpu_level": cpu_level,
                "internal": internal,
            },
            **options,
        ).decode(ImageCatalogView)

    def plan_add_entry(
        self,
        *,
        name: str,
        description: str | UnsetType = UNSET,
        url: str,
        checksum_url: str,
        login: str | UnsetType = UNSET,
        cpu_level: str | UnsetType = UNSET,
        internal: bool | UnsetType = UNSET,
    ) -> PlanView:
        """Return what ``add_entry`` would do, and change nothing.

        An image that can be imported by name. ``url`` always leads to its latest build.
        ``login`` is the user who gets a VM's SSH keys, and ``cpu_level`` the lowest CPU level
        that the image boots on. ``internal``: the servers of both URLs may use http and private
        addresses.

        ``POST /api/v1/image-catalog/entries``
        """
        return self._calls.send(
            "POST",
            "/api/v1/image-catalog/entries",
            {"dry_run": True},
            {
                "name": name,
                "description": description,
                "url": url,
                "checksum_url": checksum_url,
                "login": login,
                "cpu_level": cpu_level,
                "internal": internal,
            },
        ).decode(PlanView)

    def delete_entry(self, entry: str, **options: Unpack[WriteOptions]) -> ImageCatalogView:
        """Remove a custom entry.

        ``DELETE /api/v1/image-catalog/entries/{entry}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/image-catalog/entries/{segment(entry)}", **options
        ).decode(ImageCatalogView)

    def set_mirror(
        self,
        *,
        url: str | UnsetType | None = UNSET,
        internal: bool | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> ImageCatalogView:
        """Set or remove the catalog's mirror.

        A server with the files of the built-in entries at ``url``/HOST/PATH; null for none.
        ``internal``: it may use http and a private address.

        ``PUT /api/v1/image-catalog/mirror``
        """
        return self._calls.send(
            "PUT",
            "/api/v1/image-catalog/mirror",
            None,
            {"url": url, "internal": internal},
            **options,
        ).decode(ImageCatalogView)
