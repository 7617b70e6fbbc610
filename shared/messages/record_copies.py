"""Defines the encrypted copies of VM records that nodes store for a restore of the control plane.

A node can neither read nor change a copy: see docs/decisions/0085-record-copies.md.
"""

from __future__ import annotations

from msgspec import Struct

from shared.model import Term


class SealedCopy(Struct, frozen=True, kw_only=True, gc=False):
    """``stamp`` changes with the content. A copy without ``data`` is an order to delete it."""

    vm_id: str
    stamp: bytes = b""
    key_id: str = ""
    data: bytes = b""


class RecordCopies(Struct, frozen=True, kw_only=True, tag="record_copies"):
    """Changes of a node's copies; sent only to agents whose hello lists theirs."""

    term: Term
    copies: tuple[SealedCopy, ...]
