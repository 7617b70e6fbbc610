"""Defines the routes of clouds, besides those that every resource kind has."""

from __future__ import annotations

from controlplane.api.route import Route, get, patch, post
from controlplane.features.clouds.services import clouds, resources, vms

_CLOUD = "/clouds/{cloud}"
_SECRETS = frozenset({"key"})

ROUTES: tuple[Route, ...] = (
    post(
        "/clouds",
        clouds.create_cloud,
        "Connect an account at AWS or OpenStack",
        plan=clouds.plan_cloud,
        status=201,
        secrets=_SECRETS,
    ),
    patch(
        _CLOUD,
        clouds.change_cloud,
        "Change a cloud's credentials, maps or limits, or make it read-only",
        plan=clouds.plan_cloud_change,
        immutable=frozenset({"/name", "/url", "/region", "/endpoint"}),
        secrets=_SECRETS,
    ),
    get(
        f"{_CLOUD}/resources",
        resources.list_resources,
        "List the instances, disks, snapshots and addresses at a cloud, with prices",
    ),
    post(f"{_CLOUD}/actions/adopt", resources.adopt_instance, "Make a VM of a cloud's instance"),
    get("/vms/{vm}/cloud-price", vms.get_price, "Get the monthly price of a VM at a cloud"),
)
