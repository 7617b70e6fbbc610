"""Names the SDK's method for each route. A name stays once it is released."""

from __future__ import annotations

import keyword

from controlplane.api.route import BASE, Route

# Where the rules give a misleading name, or the same one twice.
EXCEPTIONS = {
    "GET /healthz": "replica.check_health",
    "GET /readyz": "replica.check_readiness",
    "GET /metrics": "replica.export_metrics",
    "GET /jwks.json": "replica.get_public_keys",
    "GET /api/v1/audit-records/export": "audit_records.export",
    "GET /api/v1/audit-records/verification": "audit_records.verify",
    "GET /api/v1/backups/{backup}/files": "backups.list_files",
    "GET /api/v1/backups/{backup}/files/content": "backups.download_file",
    "GET /api/v1/costs/export": "costs.export",
    "GET /api/v1/cluster/backup": "cluster.download_backup",
    "GET /api/v1/prometheus/targets": "prometheus.list_targets",
    "POST /api/v1/federation/vms": "vms.create_anywhere",
    "GET /api/v1/federation/operations": "federation.list_operations",
    "GET /api/v1/federation/events": "federation.list_events",
    "DELETE /api/v1/deleted-vms/{deleted_vm}": "deleted_vms.purge",
    "DELETE /api/v1/deleted-volumes/{deleted_volume}": "deleted_volumes.purge",
    "POST /api/v1/peers/{peer}/actions/continue": "peers.continue_without",
    "POST /api/v1/cells": "cells.join",
    "DELETE /api/v1/federation/membership": "federation.leave",
    "POST /api/v1/federation/offer": "federation.get_offer",
    "POST /api/v1/federation/directory": "federation.send_directory",
    "POST /api/v1/capacity/fit": "capacity.fit",
    "POST /api/v1/image-catalog/entries": "image_catalog.add_entry",
    "DELETE /api/v1/image-catalog/entries/{entry}": "image_catalog.delete_entry",
    "POST /api/v1/images/{image}/actions/update": "images.update_from_catalog",
    "GET /api/v1/images/{image}/content": "images.download",
    "PUT /api/v1/images/{image}/content": "images.upload",
    "POST /api/v1/vms/{vm}/actions/console": "vms.open_console",
    "POST /api/v1/vms/{vm}/nics": "vms.add_nic",
    "POST /api/v1/identity-providers/{identity_provider}/back-channel-logout": (
        "identity_providers.back_channel_logout"
    ),
}
VERBS = {"GET": "get", "POST": "create", "PUT": "set", "PATCH": "update", "DELETE": "delete"}
# Responses that the SDK returns as their items. Release 0.7 has offered snapshots that way.
_LIST_FIELDS = (("items",), ("items", "merge"))


def name_of(route: Route) -> tuple[str, str]:
    """Return the attribute of the client and its method, such as ``vms`` and ``grow_disk``."""
    if name := EXCEPTIONS.get(f"{route.method} {route.path}"):
        resource, method = name.split(".")
        return resource, method
    parts = route.path.removeprefix(BASE).strip("/").replace("-", "_").split("/")
    resource, *words = (part for part in parts if not part.startswith("{"))
    is_one = route.method == "POST" or parts[-1].startswith("{")
    if "actions" in words:
        *words, _, verb = words
    else:
        verb = "list" if route.method == "GET" and is_list(route) else VERBS[route.method]
    nouns = [word.removesuffix("s") if is_one else word for word in words]
    return resource, "_".join((verb, *nouns))


def is_paged(route: Route) -> bool:
    """Return whether the method collects all pages; those of a backup's files have more to say."""
    return "cursor" in route.query.__struct_fields__ and not route.path.endswith("/files")


def is_list(route: Route) -> bool:
    """Return whether the method returns the ``items`` of the response."""
    return is_paged(route) or (
        route.view is not None and route.view.__struct_fields__ in _LIST_FIELDS
    )


def parameter(name: str) -> str:
    return f"{name}_" if keyword.iskeyword(name) else name
