"""Defines the methods of ``client.identity_providers``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal, Unpack

from msgspec import UNSET, UnsetType

from ..calls import FORM, Resource, WriteOptions, segment
from ..views.plan import PlanView
from ..views.provider import IdentityProviderView, ProviderTestView


class IdentityProvidersResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[IdentityProviderView, ...]:
        """List identity providers, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/identity-providers``
        """
        return self._calls.collect(IdentityProviderView, "/api/v1/identity-providers", {}, limit)

    def get(self, identity_provider: str) -> IdentityProviderView:
        """Get one identity provider by id or name.

        ``GET /api/v1/identity-providers/{identity_provider}``
        """
        return self._calls.send(
            "GET", f"/api/v1/identity-providers/{segment(identity_provider)}"
        ).decode(IdentityProviderView)

    def delete(
        self, identity_provider: str, **options: Unpack[WriteOptions]
    ) -> IdentityProviderView:
        """Delete an identity provider: its sessions, roles and trusts are revoked immediately.

        ``DELETE /api/v1/identity-providers/{identity_provider}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/identity-providers/{segment(identity_provider)}", **options
        ).decode(IdentityProviderView)

    def plan_delete(self, identity_provider: str) -> IdentityProviderView:
        """Return what ``delete`` would do, and change nothing.

        ``DELETE /api/v1/identity-providers/{identity_provider}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/identity-providers/{segment(identity_provider)}", {"dry_run": True}
        ).decode(IdentityProviderView)

    def create(
        self,
        *,
        description: str | UnsetType | None = UNSET,
        client_secret: str | UnsetType | None = UNSET,
        ca: str | UnsetType | None = UNSET,
        keys: str | UnsetType | None = UNSET,
        groups_claim: str | UnsetType | None = UNSET,
        scopes: Sequence[str] | UnsetType | None = UNSET,
        ldap: Sequence[str] | UnsetType | None = UNSET,
        base: str | UnsetType | None = UNSET,
        person: str | UnsetType | None = UNSET,
        name: str,
        issuer: str | UnsetType | None = UNSET,
        client_id: str | UnsetType | None = UNSET,
        subject_claim: str | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> IdentityProviderView:
        """Create an identity provider: OpenID Connect, or a directory.

        An OpenID Connect ``issuer``, or a directory (``ldap``). Without a ``client_id`` an
        issuer serves service accounts only. ``subject_claim`` identifies a user permanently; by
        default it is ``sub``.

        ``POST /api/v1/identity-providers``
        """
        return self._calls.send(
            "POST",
            "/api/v1/identity-providers",
            None,
            {
                "description": description,
                "client_secret": client_secret,
                "ca": ca,
                "keys": keys,
                "groups_claim": groups_claim,
                "scopes": scopes,
                "ldap": ldap,
                "base": base,
                "person": person,
                "name": name,
                "issuer": issuer,
                "client_id": client_id,
                "subject_claim": subject_claim,
            },
            **options,
        ).decode(IdentityProviderView)

    def plan_create(
        self,
        *,
        description: str | UnsetType | None = UNSET,
        client_secret: str | UnsetType | None = UNSET,
        ca: str | UnsetType | None = UNSET,
        keys: str | UnsetType | None = UNSET,
        groups_claim: str | UnsetType | None = UNSET,
        scopes: Sequence[str] | UnsetType | None = UNSET,
        ldap: Sequence[str] | UnsetType | None = UNSET,
        base: str | UnsetType | None = UNSET,
        person: str | UnsetType | None = UNSET,
        name: str,
        issuer: str | UnsetType | None = UNSET,
        client_id: str | UnsetType | None = UNSET,
        subject_claim: str | UnsetType | None = UNSET,
        replaces: str | None = None,
    ) -> PlanView:
        """Return what ``create`` would do, and change nothing.

        An OpenID Connect ``issuer``, or a directory (``ldap``). Without a ``client_id`` an
        issuer serves service accounts only. ``subject_claim`` identifies a user permanently; by
        default it is ``sub``.

        ``replaces``: with ``dry_run``, test the creation as if this object had been deleted.

        ``POST /api/v1/identity-providers``
        """
        return self._calls.send(
            "POST",
            "/api/v1/identity-providers",
            {"replaces": replaces, "dry_run": True},
            {
                "description": description,
                "client_secret": client_secret,
                "ca": ca,
                "keys": keys,
                "groups_claim": groups_claim,
                "scopes": scopes,
                "ldap": ldap,
                "base": base,
                "person": person,
                "name": name,
                "issuer": issuer,
                "client_id": client_id,
                "subject_claim": subject_claim,
            },
        ).decode(PlanView)

    def update(
        self,
        identity_provider: str,
        *,
        description: str | UnsetType | None = UNSET,
        client_secret: str | UnsetType | None = UNSET,
        ca: str | UnsetType | None = UNSET,
        keys: str | UnsetType | None = UNSET,
        groups_claim: str | UnsetType | None = UNSET,
        scopes: Sequence[str] | UnsetType | None = UNSET,
        ldap: Sequence[str] | UnsetType | None = UNSET,
        base: str | UnsetType | None = UNSET,
        person: str | UnsetType | None = UNSET,
        issuer: str | UnsetType | None = UNSET,
        same_subjects: bool | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> IdentityProviderView:
        """Change an identity provider, such as its secret.

        Changes to a provider; the settings are the same as for a new one, and an empty string
        removes ``ca`` or ``keys``. Accounts, rules and trusts move with it to a new ``issuer``.
        That needs the ``client_secret`` again, and ``same_subjects``: the confirmation that the
        new issuer is the same provider, and keeps every user's subject.

        ``PATCH /api/v1/identity-providers/{identity_provider}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/identity-providers/{segment(identity_provider)}",
            None,
            {
                "description": description,
                "client_secret": client_secret,
                "ca": ca,
                "keys": keys,
                "groups_claim": groups_claim,
                "scopes": scopes,
                "ldap": ldap,
                "base": base,
                "person": person,
                "issuer": issuer,
                "same_subjects": same_subjects,
            },
            **options,
        ).decode(IdentityProviderView)

    def plan_update(
        self,
        identity_provider: str,
        *,
        description: str | UnsetType | None = UNSET,
        client_secret: str | UnsetType | None = UNSET,
        ca: str | UnsetType | None = UNSET,
        keys: str | UnsetType | None = UNSET,
        groups_claim: str | UnsetType | None = UNSET,
        scopes: Sequence[str] | UnsetType | None = UNSET,
        ldap: Sequence[str] | UnsetType | None = UNSET,
        base: str | UnsetType | None = UNSET,
        person: str | UnsetType | None = UNSET,
        issuer: str | UnsetType | None = UNSET,
        same_subjects: bool | UnsetType = UNSET,
    ) -> IdentityProviderView:
        """Return what ``update`` would do, and change nothing.

        Changes to a provider; the settings are the same as for a new one, and an empty string
        removes ``ca`` or ``keys``. Accounts, rules and trusts move with it to a new ``issuer``.
        That needs the ``client_secret`` again, and ``same_subjects``: the confirmation that the
        new issuer is the same provider, and keeps every user's subject.

        ``PATCH /api/v1/identity-providers/{identity_provider}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/identity-providers/{segment(identity_provider)}",
            {"dry_run": True},
            {
                "description": description,
                "client_secret": client_secret,
                "ca": ca,
                "keys": keys,
                "groups_claim": groups_claim,
                "scopes": scopes,
                "ldap": ldap,
                "base": base,
                "person": person,
                "issuer": issuer,
                "same_subjects": same_subjects,
            },
        ).decode(IdentityProviderView)

    def test(self, identity_provider: str, **options: Unpack[WriteOptions]) -> ProviderTestView:
        """Test an identity provider from this replica.

        ``POST /api/v1/identity-providers/{identity_provider}/actions/test``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/identity-providers/{segment(identity_provider)}/actions/test",
            None,
            {},
            **options,
        ).decode(ProviderTestView)

    def grant(
        self,
        identity_provider: str,
        *,
        group: str,
        tenant: str | UnsetType | None = UNSET,
        cell: str | UnsetType | None = UNSET,
        role: Literal["viewer", "operator", "tenant-admin", "cluster-admin"],
        label: str | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> IdentityProviderView:
        """Grant a provider's group a role in a tenant or in the cluster.

        A role for a group's members, from their next sign-on; ``label`` describes the group.

        ``POST /api/v1/identity-providers/{identity_provider}/actions/grant``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/identity-providers/{segment(identity_provider)}/actions/grant",
            None,
            {"group": group, "tenant": tenant, "cell": cell, "role": role, "label": label},
            **options,
        ).decode(IdentityProviderView)

    def revoke(
        self,
        identity_provider: str,
        *,
        group: str,
        tenant: str | UnsetType | None = UNSET,
        cell: str | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> IdentityProviderView:
        """Revoke the role of a provider's group in a tenant or in the cluster.

        Revokes a group's role in a ``tenant``, a ``cell`` or, without either, the whole
        cluster.

        ``POST /api/v1/identity-providers/{identity_provider}/actions/revoke``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/identity-providers/{segment(identity_provider)}/actions/revoke",
            None,
            {"group": group, "tenant": tenant, "cell": cell},
            **options,
        ).decode(IdentityProviderView)

    def unlock(
        self, identity_provider: str, *, user: str, **options: Unpack[WriteOptions]
    ) -> IdentityProviderView:
        """Unlock a directory user after too many wrong passwords.

        A user's login name in a directory; the user does not need an account yet.

        ``POST /api/v1/identity-providers/{identity_provider}/actions/unlock``
        """
        return self._calls.send(
            "POST",
            f"/api/v1/identity-providers/{segment(identity_provider)}/actions/unlock",
            None,
            {"user": user},
            **options,
        ).decode(IdentityProviderView)

    def back_channel_logout(self, identity_provider: str, *, logout_token: str) -> None:
        """End the sessions named in a provider's back-channel logout token.

        The form of OpenID Connect's back-channel logout.

        ``POST /api/v1/identity-providers/{identity_provider}/back-channel-logout``
        """
        self._calls.send(
            "POST",
            f"/api/v1/identity-providers/{segment(identity_provider)}/back-channel-logout",
            None,
            {"logout_token": logout_token},
            0,
            FORM,
        )
