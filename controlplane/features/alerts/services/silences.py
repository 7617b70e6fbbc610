"""Serves silences."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Annotated

from msgspec import Meta, Struct

from controlplane.commands.upgrade import HARDWARE_LEVEL, require_level
from controlplane.features.alerts.commands.silences import AddSilence, EndSilence
from controlplane.features.alerts.services.alert_match import Match, match_faults
from controlplane.services.context import Context, Principal, write_permission
from controlplane.services.resources.named_resources import ResourceKind, item_after
from controlplane.services.schemas.record_views import view_from
from controlplane.services.scope import needs
from controlplane.services.spec.validation import name_faults
from shared.errors import FieldError, ValidationFailed
from shared.records.alerts import Silence
from shared.text.names import Name, OneLine

LIFETIME_MIN_S = 60
# Longer ones are forgotten, and hide a fault that nobody thinks of any more.
LIFETIME_MAX_S = 90 * 86400


class NewSilence(Struct, frozen=True, kw_only=True):
    """Alerts that ``match`` are not sent for ``lifetime_s`` from now on.

    A silence without a name is named after what it matches.
    """

    match: Match
    lifetime_s: Annotated[int, Meta(ge=LIFETIME_MIN_S, le=LIFETIME_MAX_S)]
    name: Name | None = None
    comment: OneLine = ""


class SilenceView(Struct, frozen=True, kw_only=True):
    """Alerts that ``match`` are not sent before ``until``; ``by`` is the user who silenced them."""

    id: str
    name: str
    created_at: datetime
    until: datetime
    match: dict[str, str]
    comment: str
    by: str


class SilenceList(Struct, frozen=True, kw_only=True):
    items: tuple[SilenceView, ...]
    next_cursor: str | None
    revision: str


@needs(write_permission(Silence))
async def add_silence(context: Context, principal: Principal, new: NewSilence) -> SilenceView:
    """Add a silence and return it.

    Raises Forbidden, ValidationFailed, NameTaken, StateConflict, UpgradeUnfinished, and what
    committing raises.
    """
    require_level(context.state, HARDWARE_LEVEL, "silences")
    faults = [] if new.name is None else list(name_faults(new.name))
    if not new.match:
        message = "would silence all alerts: specify a rule, a severity or a node"
        faults.append(FieldError("/match", "missing", message))
    faults += match_faults(context.state, new.match)
    if faults:
        raise ValidationFailed(tuple(faults))
    now = context.clock.now()
    silence = Silence(
        id="",
        name=new.name or "",
        created_at=now,
        until=now + timedelta(seconds=new.lifetime_s),
        match=new.match,
        comment=new.comment,
        by=principal.name,
    )
    silence_id = await context.execute(AddSilence(silence=silence, by=principal.author))
    return item_after(context, SILENCES, silence_id)


SILENCES = ResourceKind(
    record=Silence,
    item=SilenceView,
    listing=SilenceList,
    view=lambda _, stored: view_from(SilenceView, stored.record),
    delete=lambda silence_id, by: EndSilence(silence_id=silence_id, by=by),
    deletes="Remove a silence; matching alerts that are still firing are sent",
    create=add_silence,
    creates="Silence alerts for a while; they are still listed",
)
