"""Defines what clients send and get to manage identity providers, and to sign on at one."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated

from msgspec import Meta, Struct

from controlplane.services.context import Permission
from controlplane.services.schemas.login_views import Password
from controlplane.services.schemas.provider_views import ONE_LINE, CellRoleView, GroupRoleView, Text
from shared.records.identity import Role
from shared.records.sign_on import ProviderKind
from shared.text.names import Name, OneLine, Reference

Url = Annotated[str, Meta(min_length=1, max_length=512)]
Dn = Annotated[str, Meta(min_length=1, max_length=512)]
ClientSecret = Annotated[str, Meta(min_length=1, max_length=1024, pattern=ONE_LINE)]
FileText = Annotated[str, Meta(max_length=64 * 1024)]
Scopes = Annotated[
    tuple[Annotated[str, Meta(max_length=255, pattern=r"^[\x21\x23-\x5b\x5d-\x7e]+$")], ...],
    Meta(max_length=16),
]
DirectoryUrls = Annotated[tuple[Url, ...], Meta(max_length=4)]
Label = Annotated[str, Meta(max_length=80, pattern=ONE_LINE)]
TrustedClaims = Annotated[dict[Text, Text], Meta(max_length=16)]


class ProviderSettings(Struct, frozen=True, kw_only=True):
    """What can change of a provider; never its client or how it names people.

    ``ca`` (PEM) is trusted instead of the system's CAs. ``keys`` is the text of a JSON Web Key Set,
    for an issuer of programs that replicas cannot reach. An empty text removes either.
    ``groups_claim`` may be a path, such as ``realm_access.roles``. ``ldap`` are a directory's
    servers, which are tried in turn; ``base`` is where its people are, and ``person`` a DN with {}
    for the name, unless it is an Active Directory.
    """

    description: OneLine | None = None
    client_secret: ClientSecret | None = None
    ca: FileText | None = None
    keys: FileText | None = None
    groups_claim: Text | None = None
    scopes: Scopes | None = None
    ldap: DirectoryUrls | None = None
    base: Dn | None = None
    person: Dn | None = None

    def __repr__(self) -> str:
        return f"{type(self).__name__}(…)"  # the secret stays out of logs


class ProviderPatch(ProviderSettings, frozen=True, kw_only=True):
    """Changes to a provider; the settings are the same as for a new one, and an empty string
    removes ``ca`` or ``keys``. Accounts, rules and trusts move with it to a new ``issuer``.

    That needs the ``client_secret`` again, and ``same_subjects``: the confirmation that the new
    issuer is the same provider, and keeps every user's subject.
    """

    issuer: Url | None = None
    same_subjects: bool = False


class NewProvider(ProviderSettings, frozen=True, kw_only=True):
    """An OpenID Connect ``issuer``, or a directory (``ldap``). Without a ``client_id`` an issuer
    serves service accounts only. ``subject_claim`` identifies a user permanently; by default it is
    ``sub``.
    """

    name: Name
    issuer: Url | None = None
    client_id: Text | None = None
    subject_claim: Text | None = None


class GroupRoleEnd(Struct, frozen=True, kw_only=True):
    """Revokes a group's role in a ``tenant``, a ``cell`` or, without either, the whole cluster."""

    group: Text
    tenant: Reference | None = None
    cell: Reference | None = None


class GroupRoleOrder(GroupRoleEnd, frozen=True, kw_only=True):
    """A role for a group's members, from their next sign-on; ``label`` describes the group."""

    role: Role
    label: Label | None = None


class ProviderSetup(Struct, frozen=True, kw_only=True):
    """A provider's connection settings; null or empty where not applicable.

    ``redirect_uris`` must be registered at the provider, for sign-ons and for the return after a
    logout, as must ``back_channel_logout_uri``. Tokens for service accounts must be issued for
    ``audience``.
    """

    issuer: str | None
    client_id: str | None
    has_secret: bool
    has_ca: bool
    has_keys: bool
    subject_claim: str | None
    groups_claim: str | None
    scopes: tuple[str, ...]
    ldap: tuple[str, ...]
    base: str | None
    person: str | None
    redirect_uris: tuple[str, ...]
    back_channel_logout_uri: str | None
    audience: str | None


class IdentityProviderView(Struct, frozen=True, kw_only=True):
    """Callers without cluster-wide access get no ``setup``, and only their tenant's ``rules``."""

    id: str
    name: str
    description: str
    created_at: datetime
    updated_at: datetime
    kind: ProviderKind
    setup: ProviderSetup | None
    rules: tuple[GroupRoleView, ...]
    cell_rules: tuple[CellRoleView, ...]


class IdentityProviderList(Struct, frozen=True, kw_only=True):
    items: tuple[IdentityProviderView, ...]
    next_cursor: str | None
    revision: str


class ProviderTestView(Struct, frozen=True, kw_only=True):
    """The results of a successful test from one ``replica``."""

    replica: str
    notes: tuple[str, ...]


class DirectoryUser(Struct, frozen=True, kw_only=True):
    """A user's login name in a directory; the user does not need an account yet."""

    user: Text


class LoginOption(Struct, frozen=True, kw_only=True):
    name: str
    kind: ProviderKind


class LoginOptions(Struct, frozen=True, kw_only=True):
    """The providers at which users log in."""

    providers: tuple[LoginOption, ...]


class NewSignOn(Struct, frozen=True, kw_only=True):
    """Starts a sign-on: in a ``browser``, or else by the device grant.

    ``hint`` is the user's name at the provider, if it is known.
    """

    provider: Reference
    browser: bool = False
    hint: Text | None = None


class NewLogin(NewSignOn, frozen=True, kw_only=True):
    """A sign-on that links a provider's login to the caller's account.

    ``password`` is the current password, if the account has one. It is removed, unless
    ``keep_password``.
    """

    password: Password | None = None
    keep_password: bool = False

    def __repr__(self) -> str:
        return f"NewLogin(provider={self.provider!r}, …)"


class SignOnView(Struct, frozen=True, kw_only=True):
    """A sign-on in progress. ``POST /sessions`` completes it, with the secret ``handle``.

    A browser keeps the handle, goes to ``url``, and comes back to ``redirect_uri`` with ``state``
    and a code. With the device grant the user confirms ``user_code`` at ``url``, while the client
    polls every ``interval_s``. A directory has none of these: it needs a name and a password.
    """

    handle: str
    kind: ProviderKind
    expires_at: datetime
    url: str | None = None
    redirect_uri: str | None = None
    state: str | None = None
    user_code: str | None = None
    interval_s: int | None = None

    def __repr__(self) -> str:
        return "SignOnView(…)"


class ProviderLogOutView(Struct, frozen=True, kw_only=True):
    """Where a browser logs out at the session's provider; null if there is no such page."""

    url: str | None


class LogOutToken(Struct, frozen=True, kw_only=True):
    """The form of OpenID Connect's back-channel logout."""

    logout_token: FileText

    def __repr__(self) -> str:
        return "LogOutToken(…)"


class TrustEnd(Struct, frozen=True, kw_only=True):
    """Revokes the trust with exactly these ``claims``, or all trusts in a provider."""

    provider: Reference
    claims: TrustedClaims | None = None


class TrustOrder(Struct, frozen=True, kw_only=True):
    """A provider's tokens with all these ``claims`` log in as a service account.

    ``tenant`` and ``scopes`` limit them as those of an API key do.
    """

    provider: Reference
    claims: TrustedClaims = {}
    tenant: Reference | None = None
    scopes: Annotated[tuple[str, ...], Meta(max_length=len(Permission))] | None = None
