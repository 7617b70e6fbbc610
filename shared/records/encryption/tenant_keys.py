"""Records the keys with which tenants' disks are encrypted."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from shared.model import Record
from shared.text.open_enum import OpenEnum

# With it, an id fits the 39 characters that a LUKS header has for its UUID.
KEY_ID_KIND = "disk-key"


class ServerState(OpenEnum):
    """``unreachable``: it gave no answer about the key. ``refused``: it answered with a no."""

    OK = "ok"
    UNREACHABLE = "unreachable"
    REFUSED = "refused"
    UNKNOWN = "unknown"


class ServerStatus(Struct, frozen=True, kw_only=True, gc=False):
    """What the leader has last learnt from a key server. ``is_cached``: it has the passphrase."""

    state: ServerState = ServerState.OK
    reason: str = ""
    since: datetime | None = None
    is_cached: bool = True


class KeyServer(Struct, frozen=True, kw_only=True, gc=False):
    """The transit key at ``url`` has wrapped the passphrase as ``ciphertext``. ``ca`` is PEM."""

    url: str
    ca: str = ""
    ciphertext: str


class Destruction(Struct, frozen=True, kw_only=True, gc=False):
    """It is due ``at`` that time, if the cluster is still in the ``epoch`` of the request."""

    at: datetime
    epoch: int
    by: str


class TenantKey(Record, frozen=True, kw_only=True, gc=False):
    """``secret`` is encrypted with the replicas' key ``key_id``. It is the passphrase, or with a
    ``server`` the token for that. ``fingerprint`` identifies the passphrase, which never changes.

    ``version`` rises whenever the passphrase is stored in another way, at ``updated_at``.
    ``was_local``: earlier backups of the control plane may have the passphrase itself. ``sent_to``
    are the latest URLs that have got it. A destroyed key keeps its record without the secret, so
    that no node can bring it back. ``without_backup``: disks may use it before a backup has it.

    All keys and their versions are numbered in the order of their recording, so that no clock
    decides whether a backup has one: the first version has ``number``, this one ``last_number``.
    """

    tenant: str
    created_at: datetime
    updated_at: datetime
    version: int = 1
    number: int = 1
    last_number: int = 1
    fingerprint: str
    key_id: str = ""
    secret: bytes = b""
    server: KeyServer | None = None
    status: ServerStatus = ServerStatus()
    was_local: bool = False
    without_backup: bool = False
    sent_to: tuple[str, ...] = ()
    destruction: Destruction | None = None
    destroyed_at: datetime | None = None
