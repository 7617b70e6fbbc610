"""Defines the methods of ``client.import_sources``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Unpack

from msgspec import UNSET, UnsetType

from ..calls import Resource, WriteOptions, segment
from ..transport import Page
from ..views.imports import HostKeyView, ImportPlanView, ImportSourceView
from ..views.plan import PlanView


class ImportSourcesResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[ImportSourceView, ...]:
        """List import sources, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/import-sources``
        """
        return self._calls.collect(ImportSourceView, "/api/v1/import-sources", {}, limit)

    def get(self, import_source: str) -> ImportSourceView:
        """Get one import source by id or name.

        ``GET /api/v1/import-sources/{import_source}``
        """
        return self._calls.send(
            "GET", f"/api/v1/import-sources/{segment(import_source)}", None, None, 60
        ).decode(ImportSourceView)

    def delete(self, import_source: str, **options: Unpack[WriteOptions]) -> ImportSourceView:
        """Remove an import source that has no imports; the source host is not changed.

        ``DELETE /api/v1/import-sources/{import_source}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/import-sources/{segment(import_source)}", None, None, 60, **options
        ).decode(ImportSourceView)

    def plan_delete(self, import_source: str) -> ImportSourceView:
        """Return what ``delete`` would do, and change nothing.

        ``DELETE /api/v1/import-sources/{import_source}``
        """
        return self._calls.send(
            "DELETE",
            f"/api/v1/import-sources/{segment(import_source)}",
            {"dry_run": True},
            None,
            60,
        ).decode(ImportSourceView)

    def create(
        self,
        *,
        url: str,
        target: str | UnsetType | None = UNSET,
        name: str,
        host_key: str | UnsetType = UNSET,
        password: str | UnsetType | None = UNSET,
        networks: Mapping[str, str | None] | UnsetType = UNSET,
        pool: str | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> ImportSourceView:
        """Create an import source: vSphere, Proxmox VE, libvirt, a directory or a cloud.

        ``host_key`` is the expected SSH host key, or certificate; ``actions/probe`` reads it.
        ``networks`` maps source networks to cluster networks; ``pool`` is the storage pool for
        disks. vSphere needs the ``password`` of the URL's user, which is stored encrypted. A
        cloud has neither.

        ``POST /api/v1/import-sources``
        """
        return self._calls.send(
            "POST",
            "/api/v1/import-sources",
            None,
            {
                "url": url,
                "target": target,
                "name": name,
                "host_key": host_key,
                "password": password,
                "networks": networks,
                "pool": pool,
            },
            60,
            **options,
        ).decode(ImportSourceView)

    def plan_create(
        self,
        *,
        url: str,
        target: str | UnsetType | None = UNSET,
        name: str,
        host_key: str | UnsetType = UNSET,
        password: str | UnsetType | None = UNSET,
        networks: Mapping[str, str | None] | UnsetType = UNSET,
        pool: str | UnsetType = UNSET,
        replaces: str | None = None,
    ) -> PlanView:
        """Return what ``create`` would do, and change nothing.

        ``host_key`` is the expected SSH host key, or certificate; ``actions/probe`` reads it.
        ``networks`` maps source networks to cluster networks; ``pool`` is the storage pool for
        disks. vSphere needs the ``password`` of the URL's user, which is stored encrypted. A
        cloud has neither.

        ``replaces``: with ``dry_run``, test the creation as if this object had been deleted.

        ``POST /api/v1/import-sources``
        """
        return self._calls.send(
            "POST",
            "/api/v1/import-sources",
            {"replaces": replaces, "dry_run": True},
            {
                "url": url,
                "target": target,
                "name": name,
                "host_key": host_key,
                "password": password,
                "networks": networks,
                "pool": pool,
            },
            60,
        ).decode(PlanView)

    def probe(
        self, *, url: str, target: str | UnsetType | None = UNSET, **options: Unpack[WriteOptions]
    ) -> HostKeyView:
        """Read the host key of a machine, to confirm it for an import source.

        ``target`` stores the copies, and its vault connects to ``url``. It can be omitted if
        there is only one target.

        ``POST /api/v1/import-sources/actions/probe``
        """
        return self._calls.send(
            "POST",
            "/api/v1/import-sources/actions/probe",
            None,
            {"url": url, "target": target},
            60,
            **options,
        ).decode(HostKeyView)

    def update(
        self,
        import_source: str,
        *,
        host_key: str | UnsetType | None = UNSET,
        password: str | UnsetType | None = UNSET,
        networks: Mapping[str, str | None] | UnsetType = UNSET,
        pool: str | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> ImportSourceView:
        """Change an import source: its host key, password, networks or pool.

        Changes to an import source. In ``networks``, null removes a mapping.

        ``PATCH /api/v1/import-sources/{import_source}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/import-sources/{segment(import_source)}",
            None,
            {"host_key": host_key, "password": password, "networks": networks, "pool": pool},
            60,
            **options,
        ).decode(ImportSourceView)

    def plan_update(
        self,
        import_source: str,
        *,
        host_key: str | UnsetType | None = UNSET,
        password: str | UnsetType | None = UNSET,
        networks: Mapping[str, str | None] | UnsetType = UNSET,
        pool: str | UnsetType | None = UNSET,
    ) -> ImportSourceView:
        """Return what ``update`` would do, and change nothing.

        Changes to an import source. In ``networks``, null removes a mapping.

        ``PATCH /api/v1/import-sources/{import_source}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/import-sources/{segment(import_source)}",
            {"dry_run": True},
            {"host_key": host_key, "password": password, "networks": networks, "pool": pool},
            60,
        ).decode(ImportSourceView)

    def list_vms(
        self, import_source: str, *, folder: str | None = None
    ) -> tuple[ImportPlanView, ...]:
        """List the VMs of a source, and whether each can be imported.

        ``folder``: only the VMs below this folder of vSphere, by its name or path.

        ``GET /api/v1/import-sources/{import_source}/vms``
        """
        return (
            self._calls.send(
                "GET",
                f"/api/v1/import-sources/{segment(import_source)}/vms",
                {"folder": folder},
                None,
                60,
            )
            .decode(Page[ImportPlanView])
            .items
        )
