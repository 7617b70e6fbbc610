"""Defines the routes of tenants' keys, and of the encryption of existing disks."""

from __future__ import annotations

from controlplane.api.route import Route, get, patch, post
from controlplane.features.encryption.services import conversion, keys

_KEY = "/tenants/{tenant}/key"
_SECRETS = frozenset({"token"})

ROUTES: tuple[Route, ...] = (
    get(_KEY, keys.get_key, "Get the state of a tenant's key, and what is still in clear"),
    post(
        _KEY,
        keys.create_key,
        "Create a tenant's key, with which all its new disks are encrypted",
        secrets=_SECRETS,
        status=201,
    ),
    patch(
        _KEY,
        keys.set_key,
        "Change the key server or token of a tenant's key, or wrap the key again",
        secrets=_SECRETS,
    ),
    post(
        f"{_KEY}/actions/destroy",
        keys.destroy_key,
        "Have a tenant's key destroyed in 7 days",
        plan=keys.plan_destruction,
    ),
    post(f"{_KEY}/actions/restore", keys.restore_key, "Cancel the destruction of a tenant's key"),
    post(
        "/vms/{vm}/actions/encrypt",
        conversion.encrypt_vm,
        "Encrypt the disks of a VM with its tenant's key, running or not",
        plan=conversion.plan_encryption,
    ),
)
