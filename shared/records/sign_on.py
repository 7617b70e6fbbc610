"""Records identity providers: who else may say who a person or a program is."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from shared.model import Record
from shared.records.identity import Role, SignedOn
from shared.text.open_enum import OpenEnum

SUBJECT_CLAIM = "sub"
GROUPS_CLAIM = "groups"
SCOPES = ("openid", "profile", "email")


class ProviderKind(OpenEnum):
    """OpenID Connect for users, a token issuer for service accounts, or an LDAP directory."""

    OIDC = "oidc"
    PROGRAMS = "programs"
    DIRECTORY = "directory"
    UNKNOWN = "unknown"


class GroupRole(Struct, frozen=True, kw_only=True, gc=False):
    """The role of a group's people in a ``tenant``, or in the whole cluster (WHOLE_CLUSTER).

    ``label`` is for groups whose names are numbers. ``granted_in`` is as for an account.
    """

    group: str
    tenant: str
    role: Role
    label: str = ""
    granted_in: int = 0


class Directory(Struct, frozen=True, kw_only=True, gc=False):
    """The servers of a directory. ``person`` is a DN with {} for the name; without one it is an
    Active Directory, whose domain follows from ``base``.
    """

    urls: tuple[str, ...]
    base: str
    person: str = ""


class IdentityProvider(Record, frozen=True, kw_only=True):
    """Has an ``issuer`` or a ``directory``. The client's ``secret`` is encrypted with ``key_id``.

    ``ca`` is trusted instead of the system's CAs. ``keys`` is a JSON Web Key Set, for an issuer
    that replicas cannot reach.
    """

    name: str
    description: str = ""
    created_at: datetime
    updated_at: datetime
    issuer: str = ""
    client_id: str = ""
    secret: bytes = b""
    key_id: str = ""
    ca: str = ""
    keys: str = ""
    subject_claim: str = SUBJECT_CLAIM
    groups_claim: str = GROUPS_CLAIM
    scopes: tuple[str, ...] = SCOPES
    directory: Directory | None = None
    rules: tuple[GroupRole, ...] = ()

    @property
    def kind(self) -> ProviderKind:
        if self.directory is not None:
            return ProviderKind.DIRECTORY
        return ProviderKind.OIDC if self.client_id else ProviderKind.PROGRAMS

    def group_key(self, group: str) -> str:
        """Return the form in which names of groups are compared: directories ignore case."""
        return group if self.directory is None else group.casefold()


class Person(Struct, frozen=True, kw_only=True, gc=False):
    """What a provider has proved of somebody; ``subject`` never changes, and ``name`` may.

    Of an ID token: its own ``sub``, the provider's session ``sid``, and ``issued_at`` by the
    provider's clock. Of a directory: ``names``, by which it takes the person's password;
    ``issued_at`` is when a replica began to ask it. ``other_subjects`` are the entry's further ids,
    under one of which the account may have been created.
    """

    subject: str
    name: str
    full_name: str = ""
    groups: tuple[str, ...] = ()
    sub: str = ""
    sid: str = ""
    issued_at: int = 0
    names: tuple[str, ...] = ()
    other_subjects: tuple[str, ...] = ()


class LogOut(Record, frozen=True, kw_only=True):
    """What a provider's log-out names: its session, a person, or both; and when it was issued.

    It is retained until ``expires_at``, since it may arrive before an SSO login that it ends.
    """

    provider: str
    sub: str
    sid: str
    issued_at: int
    expires_at: datetime

    def ends(self, signed_on: SignedOn | None) -> bool:
        """Return whether it ends a sign-on. Those that began later go on, should it come again."""
        if signed_on is None or signed_on.provider != self.provider:
            return False
        if signed_on.issued_at > self.issued_at:
            return False
        if self.sid and signed_on.sid:
            return self.sid == signed_on.sid and self.sub in ("", signed_on.sub)
        # Without the provider's session in both, any of the person's may be meant.
        return bool(self.sub) and self.sub == signed_on.sub


class Guesses(Record, frozen=True, kw_only=True):
    """The passwords for one person that went to a directory since the last right one.

    Each is counted before it is sent, and ``names`` has a digest of the name that it came with.
    ``spare_used``: one more went, from a known address.
    ``waits_until`` is set while the answer to the last is awaited.
    The record counts until ``expires_at``.
    """

    count: int
    names: tuple[str, ...] = ()
    spare_used: bool = False
    waits_until: datetime | None = None
    expires_at: datetime
