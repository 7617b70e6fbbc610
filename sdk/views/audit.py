"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime
from typing import Any

from msgspec import Struct, field


class AuditFault(Struct, frozen=True):
    seq: int = 0
    message: str = ""


class AuditVerification(Struct, frozen=True):
    complete: bool = False
    checked: int = 0
    from_: int = field(default=0, name="from")
    until: int = 0
    faults: tuple[AuditFault, ...] = ()
    chain: str = ""


class FieldChange(Struct, frozen=True):
    object: str = ""
    field: str = ""
    before: Any = None
    after: Any = None


class AuditView(Struct, frozen=True):
    id: str = ""
    seq: int = 0
    action: str = ""
    object: str = ""
    object_kind: str = ""
    object_name: str = ""
    tenant: str = ""
    at: datetime | None = None
    by: str = ""
    request_id: str = ""
    account: str = ""
    address: str = ""
    changes: tuple[FieldChange, ...] = ()
    refused: str = ""
    count: int = 0
    link: str = ""
    cause: str = ""
