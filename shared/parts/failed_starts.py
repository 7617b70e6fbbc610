"""Defines what a VM's record keeps of starts that its nodes have refused."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct


class FailedStarts(Struct, frozen=True, kw_only=True, gc=False):
    """How often in a row a node has failed to start a VM, when it did last, and what it said."""

    node: str
    node_name: str
    count: int
    at: datetime
    detail: str = ""
