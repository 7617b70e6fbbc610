"""Defines the routes of tenants, users and service accounts beyond those of every resource."""

from __future__ import annotations

from controlplane.api.route import Route, UseCase, get, patch, post
from controlplane.services.identity import accounts, tenants


def _role_routes(path: str, word: str, change: UseCase) -> tuple[Route, Route]:
    """Return the routes that give an account a role and end one.

    They check further permissions themselves: a tenant's administrators change its roles.
    """
    return (
        post(
            f"{path}/actions/grant",
            change,
            f"Grant a {word} a role in a tenant or in the cluster",
            body=accounts.RoleOrder,
        ),
        post(
            f"{path}/actions/revoke",
            change,
            f"Revoke a {word}'s role in a tenant or in the cluster",
            body=accounts.RoleEnd,
        ),
    )


_USER = "/users/{user}"
_SERVICE_ACCOUNT = "/service-accounts/{service_account}"

ROUTES: tuple[Route, ...] = (
    patch(
        "/tenants/{tenant}",
        tenants.change_tenant,
        "Change a tenant's description, quota, placement policy or budget",
    ),
    get(
        "/tenants/{tenant}/members",
        accounts.list_members,
        "List the users and service accounts with a role in a tenant",
    ),
    patch(
        _USER, accounts.change_user, "Change a user's description, name or login, or disable them"
    ),
    patch(
        _SERVICE_ACCOUNT,
        accounts.change_service_account,
        "Change a service account's description, or disable it",
    ),
    *_role_routes(_USER, "user", accounts.set_user_role),
    *_role_routes(_SERVICE_ACCOUNT, "service account", accounts.set_service_account_role),
)
