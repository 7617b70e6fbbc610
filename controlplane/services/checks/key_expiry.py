"""Tells one caller of the API keys that end or stop: their own, and those they may delete."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime

from controlplane.commands.identity.key_expiry import KeyEnd
from controlplane.services.context import Context, Principal
from controlplane.services.identity.api_keys import may_access
from controlplane.services.issue import Issue, minute
from controlplane.services.schemas.finding_views import FindingCode
from shared.records.identity import ServiceAccount

_REPLACE = "update your clients, then delete the old key (novacron api-key ls, then rm ID)"


def check_key_ends(
    context: Context, principal: Principal, ends: Iterable[KeyEnd], now: datetime
) -> Iterator[Issue]:
    for end in ends:
        if may_access(context, principal, end.key, "write"):
            code, detail = _problem(end, now)
            is_past = end.at <= now
            yield Issue(
                code=code,
                kind="api-key",
                id=end.key.id,
                name=f"{end.key_name} of {end.owner_name}",
                detail=detail,
                own="" if is_past else f", on {minute(end.at)}",
                remedy=_remedy(end, is_own=end.key.owner == principal.account),
                since=end.known_at if is_past else None,
            )


def _problem(end: KeyEnd, now: datetime) -> tuple[FindingCode, str]:
    if not end.stops and end.at > now:
        return FindingCode.API_KEY_ENDS, "is in use, and expires within a week"
    if not end.stops:
        return FindingCode.API_KEY_ENDED, "was in use, and has expired"
    if end.at > now:
        return (
            FindingCode.API_KEY_STOPS,
            "is in use, and will be suspended within a week without an SSO login",
        )
    cause = "its provider was deleted" if end.known_at is None else "the last SSO login is too old"
    return FindingCode.API_KEY_STOPPED, f"was in use, and is suspended: {cause}"


def _remedy(end: KeyEnd, *, is_own: bool) -> str:
    """Return what to do. A caller's own keys have their own text, and so their own finding."""
    if end.owner is None:
        return f"create another token (novacron init --new-admin-token), {_REPLACE}"
    if isinstance(end.owner, ServiceAccount):
        create = "novacron api-key create NAME --service-account ACCOUNT"
        return f"create another key ({create}), {_REPLACE}"
    if not end.stops:
        who = "create" if is_own else "have its owner create"
        return f"{who} another key (novacron api-key create NAME), {_REPLACE}"
    if end.known_at is None:
        return f"create a key for a service account, {_REPLACE}"
    who = "log in" if is_own else "have its owner log in"
    return (
        f"{who} again through SSO, in the console or with novacron login --provider PROVIDER; "
        "service account keys need no SSO login"
    )
