"""Defines the answers about audit records."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from controlplane.commands.object_names import object_kind
from controlplane.services.revisions import event_id
from shared.parts.audit import FieldChange
from shared.records.history_entries import AuditRecord


class AuditView(Struct, frozen=True, kw_only=True):
    """``id`` is the position to continue from (``since``); ``action`` is the requested change.

    ``account`` is the id of the user or service account, ``address`` the client's. ``refused`` is
    the error code of ``count`` refused attempts; empty for a change. ``link`` is the record's hash
    in the chain; empty for records from before schema level 4. ``object_name`` is the object's name
    at that time; a refused attempt has a route as its object. ``cause`` says why a VM group or a
    schedule has acted.
    """

    id: str
    seq: int
    action: str
    object: str
    object_kind: str
    object_name: str
    tenant: str
    at: datetime
    by: str
    request_id: str
    account: str
    address: str
    changes: tuple[FieldChange, ...]
    refused: str
    count: int
    link: str
    cause: str


class AuditList(Struct, frozen=True, kw_only=True):
    items: tuple[AuditView, ...]
    next_cursor: str | None
    revision: str


def audit_view(record: AuditRecord, epoch: int) -> AuditView:
    return AuditView(
        id=event_id(epoch, record.seq),
        seq=record.seq,
        action=record.action,
        object=record.object,
        object_kind=object_kind(record.action),
        object_name=record.name,
        tenant=record.tenant,
        at=record.at,
        by=record.by,
        request_id=record.request_id,
        account=record.account,
        address=record.address,
        changes=record.changes,
        refused=record.refused,
        count=record.count,
        link=record.link.hex(),
        cause=record.cause,
    )
