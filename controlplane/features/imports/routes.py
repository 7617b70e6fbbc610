"""Defines the routes of import sources and imports beyond those of all resource kinds."""

from __future__ import annotations

from controlplane.api.route import Route, get, patch, post
from controlplane.features.imports.services import imports, sources

_SOURCE, _IMPORT = "/import-sources/{import_source}", "/imports/{import}"

ROUTES: tuple[Route, ...] = (
    post(
        "/import-sources/actions/probe",
        sources.probe_import_source,
        "Read the host key of a machine, to confirm it for an import source",
        answers_once=True,
    ),
    patch(
        _SOURCE,
        sources.change_import_source,
        "Change an import source: its host key, password, networks or pool",
        immutable=frozenset({"/name", "/url", "/target"}),
        secrets=frozenset({"password"}),
    ),
    get(
        f"{_SOURCE}/vms",
        sources.list_source_vms,
        "List the VMs of a source, and whether each can be imported",
    ),
    post(
        "/imports",
        imports.copy_vm,
        "Copy a VM from a source while it runs; repeated copies are incremental",
        plan=imports.plan_copy,
    ),
    post(
        f"{_IMPORT}/actions/start",
        imports.start_import,
        "Shut down the source VM, copy the remaining changes, and start the imported VM",
        plan=imports.plan_start,
    ),
    post(
        f"{_IMPORT}/actions/back",
        imports.roll_back,
        "Roll back an import: permanently stop the imported VM and restart the source VM",
        plan=imports.plan_rollback,
    ),
    post(
        f"{_IMPORT}/actions/confirm-off",
        imports.confirm_off,
        "Confirm that a source VM is off when the source cannot be queried",
    ),
)
