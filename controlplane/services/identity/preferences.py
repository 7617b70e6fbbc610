"""Keeps the preferences of the web console's users: one JSON object for each account.

They are returned exactly as they were sent. A key of ``novacron init`` has its own. So has a key or
a trust's session that is limited to a tenant, since those of its account may name other tenants.
"""

from __future__ import annotations

from msgspec import Raw

from controlplane.commands.identity.preferences import NONE_YET, SetPreferences
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.etags import ANY, strong_tags
from controlplane.services.identity.logins import acts_as
from controlplane.services.schemas.requests import Document
from controlplane.services.scope import needs
from shared.errors import (
    FieldError,
    MalformedRequest,
    PayloadTooLarge,
    TextUnreadable,
    ValidationFailed,
)
from shared.records.identity import Preferences
from shared.text.documents import parse_json
from shared.text.text_files import decode_text
from shared.text.units import KIB

BYTES_MAX = 16 * KIB


@needs(Permission.ME_READ)
async def get_preferences(context: Context, principal: Principal) -> Raw:
    """Return the caller's preferences; an empty object if they have stored none."""
    owner = _owner(context, principal)
    stored = context.state.find(Preferences, owner)
    return Raw(NONE_YET.encode() if stored is None else stored.text.encode())


@needs(Permission.ME_READ)
async def set_preferences(context: Context, principal: Principal, document: Document) -> Raw:
    """Replace the caller's preferences, and return them.

    An API key may do so too, without ``me:write``: they give nobody access to anything. Raises
    MalformedRequest, PayloadTooLarge, ValidationFailed, PreconditionFailed, UpgradeUnfinished.
    """
    text = _checked(document.content)
    condition = document.if_match
    expected = None
    if condition is not None and condition.strip() != ANY:
        expected = tuple(tag.strip('"') for tag in strong_tags(condition))
    owner = _owner(context, principal)
    await context.execute(SetPreferences(owner=owner, text=text, expected=expected))
    return Raw(text.encode())


def _owner(context: Context, principal: Principal) -> str:
    account = "" if principal.scope.limit else principal.account
    return acts_as(context.state, account, principal.credential) or principal.credential


def _checked(content: bytes) -> str:
    """Return the text of a JSON object. Raises MalformedRequest, PayloadTooLarge,
    ValidationFailed.
    """
    if len(content) > BYTES_MAX:
        raise PayloadTooLarge(f"the preferences are {len(content)} bytes; the limit is {BYTES_MAX}")
    try:
        text = decode_text(content, "the body")
        value = parse_json(text, "the body")
    except TextUnreadable as error:
        raise MalformedRequest(str(error)[:300]) from error
    if not isinstance(value, dict):
        raise ValidationFailed((FieldError("", "wrong_type", "must be of type object"),))
    return text
