"""Describes what a command changed, for its audit record: fields before and after, no secrets."""

from __future__ import annotations

import functools
from collections.abc import Iterable
from datetime import datetime
from enum import Enum
from typing import Any

import msgspec
from msgspec import NODEFAULT, Struct

from shared.model import Operation, Record
from shared.parts.audit import FieldChange
from shared.records.cloud_init import SealedSeed
from shared.records.deleted import Deleted, KeptImage
from shared.records.federation import HubCopy
from shared.records.idempotency import IdempotencyRecord
from shared.records.identity import ServiceAccount, Share, User
from shared.records.ledger import LedgerHead
from shared.records.peering.peers import PeerGrant
from shared.records.sign_on import IdentityProvider
from shared.records.tpm import SavedFirmware, TpmState
from shared.records.webhooks import Backlog, DeadLetters, Positions
from shared.runtime.codec import to_json
from shared.text.chat_urls import without_chat_path

# Names of fields whose values are secrets, or digests and ciphertexts of some.
# ``test_audit_changes`` holds this list against the fields of all records.
SECRET = frozenset(
    {
        "account_key",
        "family",
        "key_sha256",
        "password",
        "private",
        "public",
        "recovery",
        "replaced",
        "salt",
        "sealed",
        "secret",
        "segments_sha256",
        "sha256",
        "terminal",
        "token",
        "used_key",
    }
)
HIDDEN = "(not recorded)"
# Bookkeeping, which follows from every change, and what the cluster observes by itself.
_FOLLOWS = frozenset({"id", "created_at", "updated_at", "status", "state_since"})
_FOLLOWS |= {"uefi_variables", "uefi_restored", "balancer", "start", "turn", "is_confirmed"}
_FOLLOWS |= {"tpm_state", "directory_at", "deletion"}
# Lists of which a change shows only the items that have gone or come.
_BY_ITEM = frozenset({"rules", "trusts", "logins"})
# These kinds are about the request, deliveries or the ledger, or hold secrets or a copy.
_LEFT_OUT = frozenset({Operation, IdempotencyRecord, SealedSeed, Positions, Backlog, DeadLetters})
_LEFT_OUT |= {LedgerHead, TpmState, SavedFirmware, HubCopy, Deleted, KeptImage}

# With these a record without _ACCESS takes at most about 10 KB; a usual one 300 bytes.
CHANGES_MAX = 40
VALUE_CHARS_MAX = 200
# A restore repeats revocations from these fields of the audited object, so it needs them whole.
_ACCESS = frozenset(
    {
        (IdentityProvider, "rules"),
        (PeerGrant, "tenants"),
        (ServiceAccount, "roles"),
        (ServiceAccount, "trusts"),
        (Share, "tenants"),
        (User, "roles"),
    }
)
# More than the longest share, or roles in 1,000 tenants.
ACCESS_CHARS_MAX = 64_000

_NUMBERS, _COLLECTIONS = (int, float), (tuple, list, frozenset, set)

Pair = tuple[Record | None, Record | None]


def describe(pairs: Iterable[Pair], subject: str, tenant: str = "") -> tuple[FieldChange, ...]:
    """Return the fields that differ in (before, after) of each record, ``subject`` first.

    For a ``tenant``, whose members will read this, other records count only if it owns them.
    """
    found: list[FieldChange] = []
    # A record that one command makes and deletes was never there.
    chosen = [pair for pair in pairs if any(pair) and type(pair[0] or pair[1]) not in _LEFT_OUT]
    if len(chosen) > 1:
        chosen = [pair for pair in chosen if _id(pair) == subject or _concerns(pair, tenant)]
        chosen.sort(key=lambda pair: _id(pair) != subject)
    for pair in chosen:
        _add_differences(found, _id(pair), "", *pair, is_audited=_id(pair) == subject)
        if len(found) >= CHANGES_MAX:
            break
    return tuple(found[:CHANGES_MAX])


def _concerns(pair: Pair, tenant: str) -> bool:
    return not tenant or getattr(pair[0] or pair[1], "tenant", "") == tenant


def _id(pair: Pair) -> str:
    record = pair[0] or pair[1]
    return "" if record is None else record.id


def _add_differences(
    found: list[FieldChange], subject: str, path: str, before: Any, after: Any, *, is_audited: bool
) -> None:
    """Add each field that differs; None stands for no object.

    Of a new or deleted object only the fields with other values than the default ones count. The
    leader does this for each request, so a field that is the same costs next to nothing.
    """
    kind: type[Struct] = type(after if before is None else before)
    for name, default in _fields(kind):
        was = default if before is None else getattr(before, name)
        is_now = default if after is None else getattr(after, name)
        if was is is_now or was == is_now or (not path and name in _FOLLOWS):
            continue
        if before is None and _is_shown_as_is(name, is_now):
            found.append(FieldChange(object=subject, field=path + name, before=None, after=is_now))
            continue
        old, new = None if before is None else was, None if after is None else is_now
        if name in _BY_ITEM and isinstance(old, tuple) and isinstance(new, tuple):
            old, new = _without(old, new), _without(new, old)
        if name not in SECRET and _are_objects(old, new):
            _add_differences(found, subject, f"{path}{name}.", old, new, is_audited=is_audited)
            continue
        limit = ACCESS_CHARS_MAX if is_audited and (kind, name) in _ACCESS else VALUE_CHARS_MAX
        old, new = _shown(name, old, limit), _shown(name, new, limit)
        found.append(FieldChange(object=subject, field=path + name, before=old, after=new))


def _is_shown_as_is(name: str, value: Any) -> bool:
    """Return whether ``_shown`` would return a value itself, as for most fields of a new object."""
    if type(value) is str:
        return len(value) <= VALUE_CHARS_MAX and name not in SECRET and name != "webhook"
    return type(value) is int


def _without(items: tuple[Any, ...], others: tuple[Any, ...]) -> tuple[Any, ...]:
    known = set(map(to_json, others))
    return tuple(item for item in items if to_json(item) not in known)


def _are_objects(before: Any, after: Any) -> bool:
    """Return whether both are Structs of one type, or one is and the other does not exist."""
    kind = type(after if before is None else before)
    return issubclass(kind, Struct) and (before is None or after is None or type(after) is kind)


@functools.cache
def _fields(kind: type[Struct]) -> tuple[tuple[str, Any], ...]:
    """Return the fields of a Struct with their defaults; None for a field without one."""
    found = []
    for field in msgspec.structs.fields(kind):
        default = field.default
        if field.default_factory is not NODEFAULT:
            default = field.default_factory()
        found.append((field.name, None if default is NODEFAULT else default))
    return tuple(found)


def _shown(name: str, value: Any, limit: int) -> Any:
    """Return a value as JSON can hold it, without secrets, and cut to ``limit`` characters."""
    if value is None:
        return None
    plain = _plain(name, value)
    if isinstance(plain, str):
        return plain if len(plain) <= limit else plain[:limit] + "…"
    if isinstance(plain, _NUMBERS):
        return plain
    text = to_json(plain).decode()
    return plain if len(text) <= limit else text[:limit] + "…"


def _plain(name: str, value: Any) -> Any:
    if value is None or isinstance(value, _NUMBERS):
        return value
    if type(value) is str and name not in SECRET and name != "webhook":
        return value
    if isinstance(value, bytes) or name in SECRET:
        return HIDDEN if value else None
    if name == "webhook" and isinstance(value, str):
        # The query of an alert route's URL may be a password, and so may the path.
        return without_chat_path(value.partition("?")[0])
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, datetime):
        return value.isoformat()
    if isinstance(value, Struct):
        fields = ((each, getattr(value, each), default) for each, default in _fields(type(value)))
        return {each: _plain(each, it) for each, it, default in fields if it != default}
    if isinstance(value, dict):
        return {str(_plain("", key)): _plain(str(key), each) for key, each in value.items()}
    if isinstance(value, _COLLECTIONS):
        return [_plain("", each) for each in value]
    return str(value)
