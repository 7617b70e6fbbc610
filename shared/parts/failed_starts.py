"""Defines what a VM's record keeps of starts that its nodes have refused."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct


class FailedStarts(Struct, frozen=True, kw_only=True, gc=False):
    """A node's consecutive failures to start a VM, with the time and error of the last one."""

    node: str
    node_name: str
    count: int
    at: datetime
    detail: str = ""
