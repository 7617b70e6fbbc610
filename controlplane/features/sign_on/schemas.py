"""Defines what clients send and get to manage identity providers, and to sign on at one."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated

from msgspec import Meta, Struct

from controlplane.services.context import Permission
from controlplane.services.schemas.login_views import Password
from controlplane.services.schemas.provider_views import ONE_LINE, GroupRoleView, Text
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
    """Changes of a provider; the settings mean what they do for a new one, and an empty text
    removes ``ca`` or ``keys``. Accounts, rules and trusts move with it to a new ``issuer``.

    That needs the ``client_secret`` again, and ``same_subjects``: the confirmation that the new
    issuer is the same provider, and gives everybody the subject that they had.
    """

    issuer: Url | None = None
    same_subjects: bool = False


class NewProvider(ProviderSettings, frozen=True, kw_only=True):
    """An ``issuer`` of OpenID Connect, or a directory (``ldap``). Without a ``client_id`` an issuer
    serves programs only. ``subject_claim`` names a person for ever; by default it is ``sub``.
    """

    name: Name
    issuer: Url | None = None
    client_id: Text | None = None
    subject_claim: Text | None = None


class GroupRoleEnd(Struct, frozen=True, kw_only=True):
    """The end of a group's role in a ``tenant`` or, without one, in the whole cluster."""

    group: Text
    tenant: Reference | None = None


class GroupRoleOrder(GroupRoleEnd, frozen=True, kw_only=True):
    """A role for a group's people, from their next sign-on; ``label`` says what the group is."""

    role: Role
    label: Label | None = None


class ProviderSetup(Struct, frozen=True, kw_only=True):
    """How a provider is asked; null or empty where its kind has no such thing.

    ``redirect_uris`` are to be registered there, for sign-ons and for the return after a log-out,
    and so is ``back_channel_logout_uri``. Tokens of programs must be made for ``audience``.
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
    """Who does not see the whole cluster gets no ``setup``, and the ``rules`` of their tenant."""

    id: str
    name: str
    description: str
    created_at: datetime
    updated_at: datetime
    kind: ProviderKind
    setup: ProviderSetup | None
    rules: tuple[GroupRoleView, ...]


class IdentityProviderList(Struct, frozen=True, kw_only=True):
    items: tuple[IdentityProviderView, ...]
    next_cursor: str | None
    revision: str


class ProviderTestView(Struct, frozen=True, kw_only=True):
    """A test that has passed: what one ``replica`` has found, in words."""

    replica: str
    notes: tuple[str, ...]


class DirectoryUser(Struct, frozen=True, kw_only=True):
    """A person's name at a directory, as they type it to log in; they need no account yet."""

    user: Text


class LoginOption(Struct, frozen=True, kw_only=True):
    name: str
    kind: ProviderKind


class LoginOptions(Struct, frozen=True, kw_only=True):
    """The providers at which people log in."""

    providers: tuple[LoginOption, ...]


class NewSignOn(Struct, frozen=True, kw_only=True):
    """A sign-on to begin: in a ``browser``, or else by the device grant.

    ``hint`` is the person's name at the provider, if it is known.
    """

    provider: Reference
    browser: bool = False
    hint: Text | None = None


class NewLogin(NewSignOn, frozen=True, kw_only=True):
    """A sign-on that joins a provider's login to the caller's account.

    ``password`` is the present one, if the account has one. It ends, unless ``keep_password``.
    """

    password: Password | None = None
    keep_password: bool = False

    def __repr__(self) -> str:
        return f"NewLogin(provider={self.provider!r}, …)"


class SignOnView(Struct, frozen=True, kw_only=True):
    """A sign-on that has begun. ``POST /sessions`` ends it, with the secret ``handle``.

    A browser keeps the handle, goes to ``url``, and comes back to ``redirect_uri`` with ``state``
    and a code. With the device grant a person confirms ``user_code`` at ``url``, while the client
    asks every ``interval_s``. A directory has none of these: it needs a name and a password.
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
    """The form of OpenID Connect's back-channel log-out."""

    logout_token: FileText

    def __repr__(self) -> str:
        return "LogOutToken(…)"


class TrustEnd(Struct, frozen=True, kw_only=True):
    """The end of the trust with exactly these ``claims``, or of all trusts in a provider."""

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
