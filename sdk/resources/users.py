"""Defines the methods of ``client.users``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from typing import Literal, Unpack

from msgspec import UNSET, UnsetType

from .. import inputs
from ..calls import Resource, WriteOptions, segment
from ..views.account import UserView
from ..views.plan import PlanView


class UsersResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[UserView, ...]:
        """List users, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/users``
        """
        return self._calls.collect(UserView, "/api/v1/users", {}, limit)

    def get(self, user: str) -> UserView:
        """Get one user by id or name.

        ``GET /api/v1/users/{user}``
        """
        return self._calls.send("GET", f"/api/v1/users/{segment(user)}").decode(UserView)

    def delete(self, user: str, **options: Unpack[WriteOptions]) -> UserView:
        """Delete a user; their sessions and API keys stop working.

        ``DELETE /api/v1/users/{user}``
        """
        return self._calls.send("DELETE", f"/api/v1/users/{segment(user)}", **options).decode(
            UserView
        )

    def plan_delete(self, user: str) -> UserView:
        """Return what ``delete`` would do, and change nothing.

        ``DELETE /api/v1/users/{user}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/users/{segment(user)}", {"dry_run": True}
        ).decode(UserView)

    def create(
        self,
        *,
        name: str,
        description: str | UnsetType = UNSET,
        password: str | UnsetType | None = UNSET,
        login: inputs.LoginOrder | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> UserView:
        """Create a user without roles.

        A user to create; without a ``password`` or a ``login`` only API keys work for them.

        ``POST /api/v1/users``
        """
        return self._calls.send(
            "POST",
            "/api/v1/users",
            None,
            {"name": name, "description": description, "password": password, "login": login},
            **options,
        ).decode(UserView)

    def plan_create(
        self,
        *,
        name: str,
        description: str | UnsetType = UNSET,
        password: str | UnsetType | None = UNSET,
        login: inputs.LoginOrder | UnsetType | None = UNSET,
        replaces: str | None = None,
    ) -> PlanView:
        """Return what ``create`` would do, and change nothing.

        A user to create; without a ``password`` or a ``login`` only API keys work for them.

        ``replaces``: with ``dry_run``, test the creation as if this object had been deleted.

        ``POST /api/v1/users``
        """
        return self._calls.send(
            "POST",
            "/api/v1/users",
            {"replaces": replaces, "dry_run": True},
            {"name": name, "description": description, "password": password, "login": login},
        ).decode(PlanView)

    def update(
        self,
        user: str,
        *,
        description: str | UnsetType | None = UNSET,
        disabled: bool | UnsetType | None = UNSET,
        name: str | UnsetType | None = UNSET,
        login: inputs.LoginOrder | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> UserView:
        """Change a user's description, name or login, or disable them.

        A new ``name`` keeps roles, sessions and keys. ``login`` replaces one at that provider.

        ``PATCH /api/v1/users/{user}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/users/{segment(user)}",
            None,
            {"description": description, "disabled": disabled, "name": name, "login": login},
            **options,
        ).decode(UserView)

    def plan_update(
        self,
        user: str,
        *,
        description: str | UnsetType | None = UNSET,
        disabled: bool | UnsetType | None = UNSET,
        name: str | UnsetType | None = UNSET,
        login: inputs.LoginOrder | UnsetType | None = UNSET,
    ) -> UserView:
        """Return what ``update`` would do, and change nothing.

        A new ``name`` keeps roles, sessions and keys. ``login`` replaces one at that provider.

        ``PATCH /api/v1/users/{user}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/users/{segment(user)}",
            {"dry_run": True},
            {"description": description, "disabled": disabled, "name": name, "login": login},
        ).decode(UserView)

    def grant(
        self,
        user: str,
        *,
        role: Literal["viewer", "operator", "tenant-admin", "cluster-admin"],
        tenant: str | UnsetType | None = UNSET,
        cell: str | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> UserView:
        """Grant a user a role in a tenant or in the cluster.

        A role for an account, in a ``tenant`` or, without one, in the whole cluster. With
        ``cell``, a hub grants it in the whole of that cell, or of all cells (``*``).

        ``POST /api/v1/users/{user}/actions/grant``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/users/{segment(user)}/actions/grant",
            None,
            {"role": role, "tenant": tenant, "cell": cell},
            **options,
        ).decode(UserView)

    def revoke(
        self,
        user: str,
        *,
        tenant: str | UnsetType | None = UNSET,
        cell: str | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> UserView:
        """Revoke a user's role in a tenant or in the cluster.

        Revokes an account's role in a ``tenant``, a ``cell`` or, without either, the cluster.

        ``POST /api/v1/users/{user}/actions/revoke``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/users/{segment(user)}/actions/revoke",
            None,
            {"tenant": tenant, "cell": cell},
            **options,
        ).decode(UserView)

    def set_password(
        self, user: str, *, password: str, **options: Unpack[WriteOptions]
    ) -> UserView:
        """Reset a user's password, and end their sessions.

        ``POST /api/v1/users/{user}/actions/set-password``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/users/{segment(user)}/actions/set-password",
            None,
            {"password": password},
            **options,
        ).decode(UserView)

    def end_second_factor(self, user: str, **options: Unpack[WriteOptions]) -> UserView:
        """Reset a user's two-factor authentication.

        ``POST /api/v1/users/{user}/actions/end-second-factor``
        """
        return self._calls.send(
            "POST", f"/api/v1/users/{segment(user)}/actions/end-second-factor", None, {}, **options
        ).decode(UserView)
