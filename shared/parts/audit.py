"""Defines the parts of audit records: a changed field, and the end of the chain of records.

The chain's links are digests of the records' contents, so these Structs never get another field: a
new fact about a change becomes a field of ``AuditRecord``.
"""

from __future__ import annotations

from typing import Any

from msgspec import Struct


class FieldChange(Struct, frozen=True, kw_only=True, gc=False):
    """A field of an object before and after a change; None where it had no value.

    Secrets and long values are replaced by a text that says so.
    """

    object: str
    field: str
    before: Any = None
    after: Any = None


class ChainEnd(Struct, frozen=True, kw_only=True, gc=False):
    """The last audit record: its ``seq``, its number in the chain, and its link."""

    seq: int
    number: int
    link: bytes
