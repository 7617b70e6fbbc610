"""Defines the methods of ``client.imports``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Unpack

from msgspec import UNSET, UnsetType

from .. import inputs
from ..calls import OperationOptions, Resource, WriteOptions, segment
from ..views.imports import ImportPlanView, ImportView
from ..views.operation import OperationView


class ImportsResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[ImportView, ...]:
        """List imports, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/imports``
        """
        return self._calls.collect(ImportView, "/api/v1/imports", {}, limit)

    def get(self, import_: str) -> ImportView:
        """Get one import by id or name.

        ``GET /api/v1/imports/{import}``
        """
        return self._calls.send(
            "GET", f"/api/v1/imports/{segment(import_)}", None, None, 60
        ).decode(ImportView)

    def delete(self, import_: str, **options: Unpack[WriteOptions]) -> ImportView:
        """End an import once the source VM is off; rollback is then impossible, and no VM is
        deleted.

        ``DELETE /api/v1/imports/{import}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/imports/{segment(import_)}", None, None, 60, **options
        ).decode(ImportView)

    def create(
        self,
        *,
        source: str,
        vm: str,
        name: str | UnsetType | None = UNSET,
        networks: Mapping[str, str | None] | UnsetType = UNSET,
        pool: str | UnsetType | None = UNSET,
        choices: inputs.Choices | UnsetType = UNSET,
        disks: Sequence[str] | UnsetType | None = UNSET,
        **options: Unpack[OperationOptions],
    ) -> OperationView:
        """Copy a VM from a source while it runs; repeated copies are incremental.

        Copies the VM ``vm`` of a source, by its name or key there, for the request's tenant.
        For a VM that was copied before, only changes are copied, and omitted fields are
        unchanged. ``name`` is the name of the imported VM. The import keeps ``networks`` and
        ``pool``, and the source remembers them as defaults for new imports. If ``vm`` is a bare
        disk, ``disks`` names the other bare disks of that VM.

        ``POST /api/v1/imports``
        """
        return self._calls.operate(
            "POST",
            "/api/v1/imports",
            None,
            {
                "source": source,
                "vm": vm,
                "name": name,
                "networks": networks,
                "pool": pool,
                "choices": choices,
                "disks": disks,
            },
            60,
            **options,
        )

    def plan_create(
        self,
        *,
        source: str,
        vm: str,
        name: str | UnsetType | None = UNSET,
        networks: Mapping[str, str | None] | UnsetType = UNSET,
        pool: str | UnsetType | None = UNSET,
        choices: inputs.Choices | UnsetType = UNSET,
        disks: Sequence[str] | UnsetType | None = UNSET,
    ) -> ImportPlanView:
        """Return what ``create`` would do, and change nothing.

        Copies the VM ``vm`` of a source, by its name or key there, for the request's tenant.
        For a VM that was copied before, only changes are copied, and omitted fields are
        unchanged. ``name`` is the name of the imported VM. The import keeps ``networks`` and
        ``pool``, and the source remembers them as defaults for new imports. If ``vm`` is a bare
        disk, ``disks`` names the other bare disks of that VM.

        ``POST /api/v1/imports``
        """
        return self._calls.send(
            "POST",
            "/api/v1/imports",
            {"dry_run": True},
            {
                "source": source,
                "vm": vm,
                "name": name,
                "networks": networks,
                "pool": pool,
                "choices": choices,
                "disks": disks,
            },
            60,
        ).decode(ImportPlanView)

    def start(
        self,
        import_: str,
        *,
        at_once: bool | UnsetType = UNSET,
        confirm_off: bool | UnsetType = UNSET,
        shutdown_timeout_s: int | UnsetType = UNSET,
        labels: Mapping[str, str] | UnsetType = UNSET,
        no_rollback: bool | UnsetType = UNSET,
        **options: Unpack[OperationOptions],
    ) -> OperationView:
        """Shut down the source VM, copy the remaining changes, and start the imported VM.

        ``at_once``: the guest starts from the vault, and its disks are copied while it runs.
        ``confirm_off``: confirms that the source VM is off, if NovaCron cannot check. The
        source VM has ``shutdown_timeout_s`` to shut down, and is never forced off. The new VM
        gets ``labels``. ``no_rollback``: accepts that the source may be unable to start its VM
        again.

        ``POST /api/v1/imports/{import}/actions/start``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/imports/{segment(import_)}/actions/start",
            None,
            {
                "at_once": at_once,
                "confirm_off": confirm_off,
                "shutdown_timeout_s": shutdown_timeout_s,
                "labels": labels,
                "no_rollback": no_rollback,
            },
            60,
            **options,
        )

    def plan_start(
        self,
        import_: str,
        *,
        at_once: bool | UnsetType = UNSET,
        confirm_off: bool | UnsetType = UNSET,
        shutdown_timeout_s: int | UnsetType = UNSET,
        labels: Mapping[str, str] | UnsetType = UNSET,
        no_rollback: bool | UnsetType = UNSET,
    ) -> ImportPlanView:
        """Return what ``start`` would do, and change nothing.

        ``at_once``: the guest starts from the vault, and its disks are copied while it runs.
        ``confirm_off``: confirms that the source VM is off, if NovaCron cannot check. The
        source VM has ``shutdown_timeout_s`` to shut down, and is never forced off. The new VM
        gets ``labels``. ``no_rollback``: accepts that the source may be unable to start its VM
        again.

        ``POST /api/v1/imports/{import}/actions/start``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/imports/{segment(import_)}/actions/start",
            {"dry_run": True},
            {
                "at_once": at_once,
                "confirm_off": confirm_off,
                "shutdown_timeout_s": shutdown_timeout_s,
                "labels": labels,
                "no_rollback": no_rollback,
            },
            60,
        ).decode(ImportPlanView)

    def back(
        self,
        import_: str,
        *,
        shutdown_timeout_s: int | UnsetType = UNSET,
        **options: Unpack[OperationOptions],
    ) -> OperationView:
        """Roll back an import: permanently stop the imported VM and restart the source VM.

        The imported VM is powered off if it has not shut down after ``shutdown_timeout_s``.

        ``POST /api/v1/imports/{import}/actions/back``
        """
        return self._calls.operate(
            "POST",
            f"/api/v1/imports/{segment(import_)}/actions/back",
            None,
            {"shutdown_timeout_s": shutdown_timeout_s},
            60,
            **options,
        )

    def plan_back(
        self, import_: str, *, shutdown_timeout_s: int | UnsetType = UNSET
    ) -> ImportPlanView:
        """Return what ``back`` would do, and change nothing.

        The imported VM is powered off if it has not shut down after ``shutdown_timeout_s``.

        ``POST /api/v1/imports/{import}/actions/back``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/imports/{segment(import_)}/actions/back",
            {"dry_run": True},
            {"shutdown_timeout_s": shutdown_timeout_s},
            60,
        ).decode(ImportPlanView)

    def confirm_off(self, import_: str, **options: Unpack[WriteOptions]) -> ImportView:
        """Confirm that a source VM is off when the source cannot be queried.

        ``POST /api/v1/imports/{import}/actions/confirm-off``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/imports/{segment(import_)}/actions/confirm-off",
            None,
            {},
            60,
            **options,
        ).decode(ImportView)
